//! Logs and publishes the state transitions of a peer, with a diagnosis of failed attempts.

use super::Peer;
use super::status::StatusMessage;
use crate::base::time::Instant;
use crate::protocols::bgp::Mismatch;
use crate::protocols::bgp::fsm::{Reason, SessionState, Side, StateName};
use crate::protocols::bgp::settings::{Connect, Hops};
use crate::wire::bgp::error::BAD_PEER_AS;

/// The hint for an eBGP peer that is not directly connected (RFC 4271 §5.1.3).
const HINT_MULTIHOP_OFF: &str = "the peer is not directly connected, and multihop is off";
/// The hint for a peer that is farther away than ttl-security allows.
const HINT_TOO_MANY_HOPS: &str = "the peer is not directly connected, so it is more than 1 hop away";

/// A state transition of one connection, as it is logged and published.
struct Transition {
    side: Side,
    from: StateName,
    to: StateName,
    /// The reason, with any diagnosis.
    text: String,
    /// Whether an attempt or a session has ended unintentionally.
    is_failure: bool,
}

impl Peer {
    /// Publishes the local address of the connection that is closest to Established.
    pub(super) fn report_local(&self) {
        let local = self.links[self.fsm.furthest()].local();
        self.context.status.update(|status| status.local = local);
    }

    /// Updates conflict detection and password rotation, and then logs and publishes the transition.
    pub(super) fn on_state_change(
        &mut self,
        now: Instant,
        side: Side,
        from: StateName,
        to: StateName,
        reason: &Reason,
    ) {
        let mut text = self.describe_reason(from, reason);
        if let Some(hint) = self.track_conflict(now, to, reason) {
            text = format!("{text}; {hint}");
        }

        if let Some(mismatch) = self.mismatch(reason) {
            text = format!("{text}; the peer {}", mismatch.cause());
            self.context.status.update(|status| status.mismatch = Some(mismatch));
        } else if to == StateName::Established || *reason == Reason::ConfigChanged {
            self.context.status.update(|status| status.mismatch = None);
        }

        self.track_password(side, from, to, reason);
        let is_intended = matches!(reason, Reason::Stopped | Reason::ConfigChanged) || self.shutdown.is_some();
        // Losing collision resolution is not a failure.
        let has_other_connection = self.fsm.state().name() >= StateName::OpenConfirm;
        let is_failure = to == StateName::Idle && !is_intended && !has_other_connection;

        let transition = Transition { side, from, to, text, is_failure };
        self.log_transition(&transition);
        self.report_state(now, transition);
    }

    fn mismatch(&self, reason: &Reason) -> Option<Mismatch> {
        if let Reason::Sent(notification) = reason
            && notification.error() == BAD_PEER_AS
        {
            // An OPEN with an invalid AS is not recorded, so the last one may be that of an earlier session.
            let expected = self.settings.asn;
            let actual = self.traffic.remote_as().filter(|asn| Some(*asn) != expected)?;
            return Some(Mismatch::PeerAs { actual, expected });
        }
        let Reason::Received(notification) = reason else { return None };
        Mismatch::reported_by(notification, self.local_as)
    }

    fn log_transition(&mut self, transition: &Transition) {
        let Transition { side, from, to, ref text, is_failure } = *transition;
        let failure = if is_failure { Some(text.as_str()) } else { None };
        let should_log = self.repeated_failure.should_log(to, failure);

        let peer = self.settings.key();
        let description = self.settings.description();
        // Log the direction only if both are possible.
        let connection = if self.settings.connect == Connect::Both { Some(side.to_string()) } else { None };
        // A failure that repeats on every attempt drops to debug level. `tracing` needs one call site per level.
        if !should_log {
            tracing::debug!(
                %peer,
                description,
                connection,
                %from,
                %to,
                reason = %text,
                event = "session_state",
                "session state changed"
            );
        } else if is_failure {
            tracing::warn!(
                %peer,
                description,
                connection,
                %from,
                %to,
                reason = %text,
                event = "session_state",
                "session state changed"
            );
        } else {
            tracing::info!(
                %peer,
                description,
                connection,
                %from,
                %to,
                reason = %text,
                event = "session_state",
                "session state changed"
            );
        }
    }

    /// Publishes the peer's state, which is that of the connection closest to Established and so may differ from `to`.
    fn report_state(&self, now: Instant, transition: Transition) {
        let Transition { from, to, text, is_failure, .. } = transition;
        let negotiated = match self.fsm.state() {
            SessionState::OpenConfirm { negotiated, .. } | SessionState::Established { negotiated, .. } => {
                Some(negotiated.clone())
            }
            SessionState::Idle { .. }
            | SessionState::Active
            | SessionState::Connect { .. }
            | SessionState::OpenSent { .. } => None,
        };

        let state = self.fsm.state().name();
        let local = self.links[self.fsm.furthest()].local();
        self.context.status.update(|status| {
            // A session on the other connection can replace one without a visible change of state.
            if status.state != state || to == StateName::Established {
                status.since = now;
            }
            status.state = state;
            status.local = local;
            status.negotiated = negotiated;
            if to == StateName::Established {
                status.established_count += 1;
            }
            if from == StateName::Established && state != StateName::Established {
                status.last_down = Some(StatusMessage { at: now, text: text.clone() });
            }
            if is_failure {
                status.last_error = Some(text);
            }
        });
    }

    /// Formats the reason, with any diagnostics for a failed attempt.
    fn describe_reason(&mut self, from: StateName, reason: &Reason) -> String {
        let mut parts = vec![reason.to_string()];

        let ttl = self.ttl_diagnosis(from, reason);
        // TTL drops already explain the failure, so do not suggest a missing password.
        let has_ttl_drops = ttl.is_some_and(|ttl| ttl.dropped.is_some_and(|dropped| dropped > 0));
        if let Some(md5) = self.md5_diagnosis(reason)
            && (md5.has_password || !has_ttl_drops)
        {
            parts.push(md5.to_string());
        }

        if let Some(ttl) = ttl {
            parts.push(ttl.to_string());
        }

        let is_unreachable = from == StateName::Connect && matches!(reason, Reason::ConnectTimeout | Reason::Down(_));
        // An unnumbered peer is always directly connected.
        let is_unnumbered = self.discovery.is_some();
        if is_unreachable && !is_unnumbered && self.target.is_out_of_reach() {
            let hint = match self.settings.hops {
                Hops::Security(_) => HINT_TOO_MANY_HOPS,
                Hops::Default | Hops::Multihop => HINT_MULTIHOP_OFF,
            };
            parts.push(hint.to_owned());
        }

        parts.join("; ")
    }
}
