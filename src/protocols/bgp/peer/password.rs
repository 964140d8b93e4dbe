//! Rotates a peer's TCP-MD5 password without interrupting the session more than once.
//!
//! [`Keys`] decides which password to use. While a session runs with the old one, a
//! probe tests whether the peer accepts the new one, and only then is the session reset.

use std::net::IpAddr;
use std::time::Duration;

use secrecy::SecretString;

use super::dialer::Probe;
use crate::bgp::fsm::{Reason, StateName};
use crate::bgp::keys::Keys;
use crate::bgp::md5::ProbeResult;
use crate::bgp::settings::PeerSettings;
use crate::bgp::socket::Target;

/// The interval between probes with the new password while the session still uses the old one.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// A peer's passwords.
#[derive(Debug)]
pub(super) struct Rotation {
    keys: Keys,
    /// Tests the new password while the session uses the old one.
    probe: Option<(Probe, ProbeRound)>,
}

/// Whether the new password has been probed before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProbeRound {
    First,
    /// An earlier probe has failed, which was logged.
    Retry,
}

impl Rotation {
    pub(super) const fn new(password: Option<SecretString>) -> Self {
        Self { keys: Keys::new(password), probe: None }
    }

    /// The password of this connection, or of the next one.
    pub(super) const fn in_use(&self) -> Option<&SecretString> {
        self.keys.in_use()
    }

    /// Selects the configured password for the next attempt.
    pub(super) const fn use_configured(&mut self) {
        self.keys.use_configured();
    }

    /// Sets the configured password, and returns whether it changed.
    pub(super) fn change(&mut self, password: &SecretString, is_connected: bool) -> bool {
        let has_changed = self.keys.change(password, is_connected);
        if has_changed {
            self.cancel_probe();
        }
        has_changed
    }

    /// Follows a transition of the outgoing connection.
    pub(super) fn track_outgoing(&mut self, from: StateName, to: StateName, reason: &Reason) {
        match (from, to) {
            // A peer drops segments with a wrong key silently, so only a timeout suggests trying the other password.
            (StateName::Connect, StateName::Idle) if *reason == Reason::ConnectTimeout => self.keys.timed_out(),
            (StateName::Connect, StateName::Idle) => {}
            // The connection has closed, so nothing holds on to the previous password.
            (_, StateName::Idle) => {
                self.use_configured();
                self.cancel_probe();
            }
            // The TCP handshake proves that the peer accepts the password in use.
            (_, StateName::OpenSent) => self.keys.connected(),
            // No other transition shows which password the peer has.
            _ => {}
        }
    }

    /// Follows a transition of the incoming connection.
    pub(super) fn track_incoming(&mut self, from: StateName, to: StateName, is_outgoing_in_use: bool) {
        let has_closed = from.is_connected() && !to.is_connected();
        if to == StateName::OpenSent {
            // The listener has only the configured password, so the peer is known to use it.
            self.keys.accepted();
            self.cancel_probe();
        } else if has_closed && !is_outgoing_in_use {
            self.use_configured();
            self.cancel_probe();
        }
    }

    /// Starts a probe with the configured password if the connection still uses the previous one.
    pub(super) fn start_probe(
        &mut self,
        round: ProbeRound,
        target: &Target,
        is_vip: impl Fn(IpAddr) -> bool + Send + Sync + 'static,
    ) {
        if self.keys.uses_previous() {
            let delay = match round {
                ProbeRound::First => Duration::ZERO,
                ProbeRound::Retry => PROBE_INTERVAL,
            };
            let target = Target { password: self.keys.configured().cloned(), ..target.clone() };
            self.probe = Some((Probe::start(target, delay, is_vip), round));
        }
    }

    pub(super) fn cancel_probe(&mut self) {
        self.probe = None;
    }

    /// Waits for the result of the probe. Never completes if none is running.
    pub(super) async fn probe_result(&mut self) -> ProbeResult {
        match &mut self.probe {
            Some((probe, _)) => probe.wait().await,
            None => std::future::pending().await,
        }
    }

    /// Logs the result of the probe. Returns whether the session should be reset to use the new password.
    pub(super) fn finish_probe(&mut self, result: ProbeResult, settings: &PeerSettings) -> bool {
        let round = self.probe.take().map(|(_, round)| round);
        if !self.keys.uses_previous() {
            return false;
        }

        let peer = settings.key();
        let description = settings.description();
        if result == ProbeResult::Accepted {
            tracing::info!(
                %peer,
                description,
                event = "password_accepted",
                "the peer accepts the new password; resetting the session to use it"
            );
            return true;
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
        false
    }
}

#[cfg(test)]
mod tests {
    use secrecy::ExposeSecret as _;

    use super::*;
    use vipcast_base::peer::LocalEnd;

    #[tokio::test]
    async fn the_probe_and_the_old_password_end_with_the_last_connection_that_uses_it() {
        use StateName::{Active, Connect, Established, Idle, OpenSent};
        type Event = fn(&mut Rotation);
        // The event, the password in use after it, and whether the probe continues.
        let cases: [(Event, &str, bool); 7] = [
            (|rotation| rotation.track_incoming(Idle, Active, false), "old", true),
            (|rotation| assert!(!rotation.change(&"new".into(), true)), "old", true),
            (|rotation| rotation.track_outgoing(Established, Idle, &Reason::Stopped), "new", false),
            (|rotation| rotation.track_incoming(Established, Idle, false), "new", false),
            (|rotation| rotation.track_incoming(Established, Idle, true), "old", true),
            (|rotation| rotation.track_incoming(Active, OpenSent, true), "new", false),
            (|rotation| assert!(rotation.change(&"third".into(), true)), "old", false),
        ];
        let peer = "127.0.0.1:179".parse().unwrap();
        let target = Target { peer, password: None, ttl: 1, lowest_ttl: None, source: LocalEnd::Any, vrf: None };
        for (index, (event, password, is_probing)) in cases.into_iter().enumerate() {
            let mut rotation = Rotation::new(Some("old".into()));
            rotation.track_outgoing(Connect, OpenSent, &Reason::Connected);
            rotation.change(&"new".into(), true);
            rotation.start_probe(ProbeRound::Retry, &target, |_| false);
            event(&mut rotation);
            let state = (rotation.in_use().unwrap().expose_secret(), rotation.probe.is_some());
            assert_eq!(state, (password, is_probing), "case {index}");
        }
    }

    #[test]
    fn only_a_timeout_suggests_the_other_password() {
        let refused = Reason::Down("connection refused".to_owned());
        for (reason, password) in [(refused, "new"), (Reason::ConnectTimeout, "old")] {
            let mut rotation = Rotation::new(Some("old".into()));
            rotation.track_outgoing(StateName::Connect, StateName::OpenSent, &Reason::Connected);
            rotation.change(&"new".into(), false);
            rotation.track_outgoing(StateName::Connect, StateName::Idle, &reason);
            assert_eq!(rotation.in_use().unwrap().expose_secret(), password, "{reason}");
        }
    }
}
