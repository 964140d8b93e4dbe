//! Rotates a peer's TCP-MD5 password without interrupting the session more than once.
//!
//! [`Keys`](crate::protocols::bgp::keys::Keys) decides which password to use. While a session runs with the old one, a
//! probe tests whether the peer accepts the new one, and only then is the session reset.

use std::time::Duration;

use secrecy::SecretString;

use super::Peer;
use super::probe::Probe;
use crate::base::time::Instant;
use crate::base::vip::PeerHost;
use crate::protocols::bgp::fsm::{Input, Reason, Reset, Side, StateName};
use crate::protocols::bgp::md5::ProbeResult;
use crate::protocols::bgp::settings::Connect;
use crate::protocols::bgp::socket::Target;

/// The interval between probes with the new password while the session still uses the old one.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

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
    pub(super) async fn wait(password_probe: &mut Option<Self>) -> ProbeResult {
        match password_probe {
            Some(password_probe) => password_probe.probe.wait().await,
            None => std::future::pending().await,
        }
    }
}

impl Peer {
    /// Updates password rotation after a state transition.
    pub(super) fn track_password(&mut self, side: Side, from: StateName, to: StateName, reason: &Reason) {
        if side == Side::Incoming {
            return self.track_incoming(from, to);
        }

        // The attempt has ended, and with it the unsigned probe.
        if from == StateName::Connect {
            self.attempt = None;
        }
        match (from, to) {
            // A peer drops segments with a wrong key silently, so only a timeout suggests trying the other password.
            (StateName::Connect, StateName::Idle) if *reason == Reason::ConnectTimeout => self.keys.timed_out(),
            (StateName::Connect, StateName::Idle) => {}
            // The connection has closed, so nothing holds on to the previous password.
            (_, StateName::Idle) => {
                self.keys.use_configured();
                self.password_probe = None;
            }
            // The TCP handshake proves that the peer accepts the password in use.
            (_, StateName::OpenSent) => {
                self.keys.connected();
                self.probe_new_password(ProbeRound::First);
            }
            // No other transition shows which password the peer has.
            _ => {}
        }
    }

    /// Updates password rotation after a transition of the incoming connection.
    fn track_incoming(&mut self, from: StateName, to: StateName) {
        if to == StateName::OpenSent {
            // The listener has only the configured password, so the peer is known to use it.
            self.keys.accepted();
            self.password_probe = None;
        } else if from.is_connected() && !to.is_connected() {
            // The connection has closed. Switch to the configured password, unless the outgoing side is in use.
            let is_outgoing_in_use = self.attempt.is_some() || self.fsm.side(Side::Outgoing).name().is_connected();
            if !is_outgoing_in_use {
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
        let is_connected = self.fsm.state().name().is_connected();
        let has_changed = self.keys.change(password, is_connected);
        if !has_changed {
            return;
        }

        self.set_listener_key(password);
        self.drop_queued();
        let peer = self.settings.key();
        let description = self.settings.description();
        tracing::info!(%peer, description, event = "password_changed", "TCP-MD5 password changed");
        self.password_probe = None;

        // A session that is shutting down needs no new connection. In passive mode, the peer reconnects by itself.
        if self.shutdown.is_some() || self.settings.connect == Connect::Passive {
            return;
        }

        if is_connected {
            self.probe_new_password(ProbeRound::First);
        } else {
            self.reconnect(now);
        }
    }

    /// Gives the listener the new password. This affects only new connections.
    fn set_listener_key(&self, password: &SecretString) {
        let Some(listener) = &self.context.listener else { return };
        let PeerHost::Address(address) = self.settings.host else { return };
        if let Err(error) = listener.set(address, password) {
            tracing::error!(
                peer = %self.settings.key(),
                reason = %error,
                event = "password_install_failed",
                "failed to set the new TCP-MD5 key on the BGP listener"
            );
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
            let probe = Probe::start(target, delay, self.is_vip());
            self.password_probe = Some(PasswordProbe { probe, round });
        }
    }

    /// Resets the session if the peer accepts the new password, and otherwise probes again.
    pub(super) fn on_probe_result(&mut self, now: Instant, result: ProbeResult) {
        let round = self.password_probe.take().map(|finished| finished.round);
        // The result matters only if the session uses the old password and is not shutting down.
        if !self.keys.uses_previous() || self.shutdown.is_some() {
            return;
        }

        let peer = self.settings.key();
        let description = self.settings.description();
        if result == ProbeResult::Accepted {
            tracing::info!(
                %peer,
                description,
                event = "password_accepted",
                "the peer accepts the new password; resetting the session to use it"
            );
            return self.reconnect(now);
        }

        // Only the first failure is logged.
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
