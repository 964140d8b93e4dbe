//! Diagnostics for failed connection attempts, and password rotation.

use std::net::IpAddr;
use std::time::Duration;

use ipnetwork::IpNetwork;

use super::Peer;
use super::probe::{PROBE_DELAY, Probe};
use crate::base::time::Instant;
use crate::base::vip::PeerHost;
use crate::protocols::bgp::fsm::{Input, Reason, Reset, Side, StateName};
use crate::protocols::bgp::gtsm;
use crate::protocols::bgp::md5::{Counters, Diagnosis, ProbeResult};
use crate::protocols::bgp::settings::{Connect, Hops};
use crate::protocols::bgp::socket::Target;

/// The interval between probes with the new password while the session still uses the old one.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// An attempt to connect.
#[derive(Debug)]
pub(super) struct Attempt {
    began: Instant,
    /// The TCP-MD5 counters at the start of the attempt.
    before: Option<Counters>,
    /// An unsigned probe, if the peer has a password.
    unsigned: Option<Probe>,
}

/// Tests whether the peer accepts the new password.
#[derive(Debug)]
pub(super) struct PasswordProbe {
    probe: Probe,
    round: ProbeRound,
}

/// Whether the new password has been probed before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProbeRound {
    First,
    /// An earlier probe has failed, which was logged.
    Retry,
}

impl PasswordProbe {
    /// Waits for the result. Never completes if no probe is running.
    pub(super) async fn answer(password_probe: &mut Option<Self>) -> ProbeResult {
        match password_probe {
            Some(password_probe) => password_probe.probe.wait().await,
            None => std::future::pending().await,
        }
    }
}

impl Peer {
    /// Returns a predicate that matches VIPs, which must not be used as the source address.
    pub(super) fn is_vip(&self) -> impl Fn(IpAddr) -> bool + Send + Sync + 'static {
        let routes = self.context.routes.clone();
        let avoided = self.settings.avoid_source.clone();
        move |address| avoided.contains(&address) || routes.get().routes.contains_key(&IpNetwork::from(address))
    }

    /// Selects the password for an outgoing attempt, and prepares the diagnosis of a timeout.
    pub(super) fn begin_attempt(&mut self, now: Instant) {
        self.target.password = self.keys.in_use().cloned();
        let unsigned = if self.target.password.is_some() {
            let target = Target { password: None, ..self.target.clone() };
            Some(Probe::start(target, self.options.vrf.clone(), PROBE_DELAY, self.is_vip()))
        } else {
            None
        };

        let netstat = netstat();
        self.ttl_drops_before = gtsm::dropped(&netstat);
        let before = Counters::parse(&netstat);
        self.attempt = Some(Attempt { began: now, before, unsigned });
    }

    /// Collects TCP-MD5 diagnostics for an attempt that timed out.
    pub(super) fn md5_diagnosis(&mut self, reason: &Reason) -> Option<Diagnosis> {
        if *reason != Reason::ConnectTimeout {
            return None;
        }
        let Attempt { began, before, unsigned } = self.attempt.as_mut()?;
        let counters = match (*before, Counters::parse(&netstat())) {
            (Some(before), Some(after)) => after.since(before),
            _ => Counters::default(),
        };
        let has_password = self.target.password.is_some();
        Some(Diagnosis {
            has_password,
            counters,
            unsigned: unsigned.as_mut().and_then(Probe::answer),
            others: self.context.report.unresponsive_since(*began, has_password),
        })
    }

    /// Collects GTSM diagnostics. If the router's listener always sends TTL 255 (FRR, OpenBGPD), the TCP handshake
    /// succeeds and only later segments are dropped.
    pub(super) fn ttl_diagnosis(&self, from: StateName, reason: &Reason) -> Option<gtsm::Diagnosis> {
        let Hops::Security(hops) = self.settings.hops else { return None };
        let dropped = self.ttl_drops_before.zip(gtsm::dropped(&netstat()));
        let dropped = dropped.map(|(before, after)| after.saturating_sub(before));
        let may_be_ttl_mismatch = match from {
            StateName::Connect => *reason == Reason::ConnectTimeout,
            StateName::OpenSent | StateName::OpenConfirm => dropped.is_some_and(|dropped| dropped > 0),
            StateName::Idle | StateName::Active | StateName::Established => false,
        };
        may_be_ttl_mismatch.then_some(gtsm::Diagnosis { hops, dropped })
    }

    /// Updates password rotation after a state transition.
    pub(super) fn track_password(&mut self, side: Side, from: StateName, to: StateName, reason: &Reason) {
        if side == Side::Incoming {
            return self.track_incoming(from, to);
        }

        if from == StateName::Connect {
            self.attempt = None;
        }
        match (from, to) {
            // A peer drops segments with a wrong key silently, so only a timeout suggests trying the other password.
            (StateName::Connect, StateName::Idle) if *reason == Reason::ConnectTimeout => self.keys.timed_out(),
            (StateName::Connect, StateName::Idle) => {}
            (_, StateName::Idle) => {
                self.keys.use_configured();
                self.password_probe = None;
            }
            // The TCP handshake proves that the peer accepts the password in use.
            (_, StateName::OpenSent) => {
                self.keys.connected();
                self.probe_new_password(ProbeRound::First);
            }
            _ => {}
        }
    }

    /// Updates password rotation after a transition of the incoming connection.
    fn track_incoming(&mut self, from: StateName, to: StateName) {
        let connected = |state| state >= StateName::OpenSent;
        if to == StateName::OpenSent {
            self.keys.accepted();
            self.password_probe = None;
        } else if connected(from) && !connected(to) {
            // An outgoing attempt or connection keeps its key.
            if self.attempt.is_none() && !connected(self.fsm.side(Side::Outgoing).name()) {
                self.keys.use_configured();
                self.password_probe = None;
            }
        }
    }

    /// Applies a password change. Without a connection, reconnects immediately. An existing connection keeps its
    /// password until the peer accepts the new one.
    pub(super) fn on_password_change(&mut self, now: Instant) {
        let password = self.context.passwords.get_and_update().get(&self.settings.key()).cloned();
        let Some(password) = &password else { return };
        let connected = self.fsm.state().name() >= StateName::OpenSent;
        if !self.keys.change(password, connected) {
            return;
        }

        if let (Some(listener), PeerHost::Address(address)) = (&self.context.listener, &self.settings.host) {
            // This affects only new connections.
            if let Err(error) = listener.set(*address, password) {
                tracing::error!(
                    peer = %self.settings.key(),
                    reason = %error,
                    event = "password_install_failed",
                    "failed to set the new TCP-MD5 key on the BGP listener"
                );
            }
        }

        self.drop_queued();
        let peer = self.settings.key();
        let description = self.settings.description();
        tracing::info!(%peer, description, event = "password_changed", "TCP-MD5 password changed");
        self.password_probe = None;

        // In passive mode, the peer reconnects by itself once it has the new password.
        if self.stopping.is_some() || self.settings.connect == Connect::Passive {
            return;
        }

        if connected {
            self.probe_new_password(ProbeRound::First);
        } else {
            self.reconnect(now);
        }
    }

    /// Starts a probe with the configured password if the connection still uses the previous one.
    fn probe_new_password(&mut self, round: ProbeRound) {
        if self.keys.uses_previous() {
            let delay = match round {
                ProbeRound::First => Duration::ZERO,
                ProbeRound::Retry => PROBE_INTERVAL,
            };
            let target = Target { password: self.keys.configured().cloned(), ..self.target.clone() };
            let probe = Probe::start(target, self.options.vrf.clone(), delay, self.is_vip());
            self.password_probe = Some(PasswordProbe { probe, round });
        }
    }

    pub(super) fn on_probe_result(&mut self, now: Instant, answer: ProbeResult) {
        let round = self.password_probe.take().map(|finished| finished.round);
        // The result matters only if the session uses the old password and is not shutting down.
        if !self.keys.uses_previous() || self.stopping.is_some() {
            return;
        }

        let peer = self.settings.key();
        let description = self.settings.description();
        if answer == ProbeResult::Accepted {
            tracing::info!(
                %peer,
                description,
                event = "password_accepted",
                "the peer accepts the new password; resetting the session to use it"
            );
            return self.reconnect(now);
        }

        if round != Some(ProbeRound::Retry) {
            tracing::warn!(
                %peer,
                description,
                event = "password_pending",
                "the peer does not accept the new password yet; keeping the session with the previous one"
            );
        }
        self.probe_new_password(ProbeRound::Retry);
    }

    /// Resets the session and reconnects immediately. An open connection cannot be rekeyed: the kernel would accept the
    /// key and then drop every incoming segment.
    fn reconnect(&mut self, now: Instant) {
        self.keys.use_configured();
        self.fsm.handle_both(now, &Input::Reset(Reset::ConfigChange));
    }
}

/// Reads the counters of this thread's network namespace. Returns an empty string on error.
fn netstat() -> String {
    std::fs::read_to_string("/proc/thread-self/net/netstat").unwrap_or_default()
}
