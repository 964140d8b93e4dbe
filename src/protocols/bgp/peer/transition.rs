//! Logs, counts and publishes the state transitions and the messages of a peer.

use std::net::SocketAddr;

use super::Peer;
use super::repeated_failure::RepeatedFailure;
use super::status::{StatusMessage, StatusWriter};
use super::traffic::{Direction, Traffic};
use crate::base::time::Instant;
use crate::protocols::bgp::Mismatch;
use crate::protocols::bgp::fsm::{Input, Reason, SessionState, Side, StateName};
use crate::protocols::bgp::settings::{Connect, PeerSettings};
use crate::wire::bgp::error::BAD_PEER_AS;
use crate::wire::bgp::{Message, MessageType, Outcome, Outgoing};

/// A state transition of one connection, as it is logged and published.
pub(super) struct Transition {
    pub(super) side: Side,
    pub(super) from: StateName,
    pub(super) to: StateName,
    /// The reason, with any diagnosis.
    pub(super) text: String,
    /// Whether an attempt or a session has ended unintentionally.
    pub(super) is_failure: bool,
}

/// What a peer's reports remember across sessions.
#[derive(Debug)]
pub(super) struct Reporter {
    status: StatusWriter,
    traffic: Traffic,
    repeated_failure: RepeatedFailure,
}

impl Reporter {
    pub(super) fn new(status: StatusWriter) -> Self {
        Self { traffic: status.traffic(), status, repeated_failure: RepeatedFailure::default() }
    }

    /// Why either side has rejected an OPEN, if one has. `expected` is the configured AS of the peer.
    pub(super) fn mismatch(&self, reason: &Reason, local_as: u32, expected: Option<u32>) -> Option<Mismatch> {
        if let Reason::Sent(notification) = reason
            && notification.error() == BAD_PEER_AS
        {
            // An OPEN with an invalid AS is not recorded, so the last one may be that of an earlier session.
            let actual = self.traffic.remote_as().filter(|asn| Some(*asn) != expected)?;
            return Some(Mismatch::PeerAs { actual, expected });
        }
        let Reason::Received(notification) = reason else { return None };
        Mismatch::reported_by(notification, local_as)
    }

    pub(super) fn log_transition(&mut self, transition: &Transition, settings: &PeerSettings) {
        let Transition { side, from, to, ref text, is_failure } = *transition;
        let failure = if is_failure { Some(text.as_str()) } else { None };
        let should_log = self.repeated_failure.should_log(to, failure);

        let peer = settings.key();
        let description = settings.description();
        // Log the direction only if both are possible.
        let connection = if settings.connect == Connect::Both { Some(side.to_string()) } else { None };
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
    pub(super) fn report_state(
        &self,
        now: Instant,
        transition: Transition,
        state: &SessionState,
        local: Option<SocketAddr>,
    ) {
        let Transition { from, to, text, is_failure, .. } = transition;
        let negotiated = match state {
            SessionState::OpenConfirm { negotiated, .. } | SessionState::Established { negotiated, .. } => {
                Some(negotiated.clone())
            }
            SessionState::Idle { .. }
            | SessionState::Active
            | SessionState::Connect { .. }
            | SessionState::OpenSent { .. } => None,
        };

        let state = state.name();
        self.status.update(|status| {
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

    /// Updates the counters and the status from a received message.
    pub(super) fn record_received(&self, now: Instant, input: &Input, settings: &PeerSettings) {
        if let Input::Received(message) = input {
            self.traffic.record_received(now, message.kind());
            tracing::debug!(peer = %settings.key(), event = "bgp_received", "received {}", message.kind().name());
        }

        match input {
            Input::Received(Message::Open(open)) => self.traffic.record_remote_as(open.asn),
            Input::Received(Message::Update(update)) => log_malformed_update(settings, &update.outcome),
            Input::Received(Message::Notification(notification)) => {
                let record = StatusMessage { at: now, text: notification.to_string() };
                self.status.update(|status| status.last_received = Some(record));
                self.traffic.record_notification(Direction::Received, notification);
            }
            // The other inputs carry nothing to record.
            _ => {}
        }
    }

    /// Updates the counters and the status from a message of the state machine.
    pub(super) fn record_sent(&self, now: Instant, message: &Outgoing, settings: &PeerSettings) {
        if let Outgoing::Notification(notification) = message {
            let record = StatusMessage { at: now, text: notification.to_string() };
            self.status.update(|status| status.last_sent = Some(record));
            self.traffic.record_notification(Direction::Sent, notification);
        }
        self.traffic.record_sent(message.kind(), 1);
        tracing::debug!(peer = %settings.key(), event = "bgp_sent", "sent {}", message.kind().name());
    }

    pub(super) fn record_updates(&self, count: u64) {
        self.traffic.record_sent(MessageType::Update, count);
    }
}

/// Logs a malformed UPDATE for troubleshooting. Received routes are otherwise ignored.
fn log_malformed_update(settings: &PeerSettings, outcome: &Outcome) {
    let (outcome, reason) = match outcome {
        Outcome::Accepted => return,
        Outcome::AttributeDiscard(reason) => ("attribute discard", reason),
        Outcome::TreatAsWithdraw(reason) => ("treat as withdraw", reason),
    };
    tracing::debug!(
        peer = %settings.key(),
        outcome,
        %reason,
        event = "bgp_update_malformed",
        "received a malformed UPDATE"
    );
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
        let mut text = self.dialer.describe_reason(from, reason, self.settings.hops, &self.context.status);
        if let Some(hint) = self.conflict.track(now, to, self.fsm.state().name(), reason) {
            text = format!("{text}; {hint}");
        }
        let local = self.links[self.fsm.furthest()].local();
        if to == StateName::Established
            && let Some(local) = local
        {
            self.conflict.start_watch(local, self.dialer.target.peer);
        }

        if let Some(mismatch) = self.reporter.mismatch(reason, self.local_as, self.settings.asn) {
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
        self.reporter.log_transition(&transition, &self.settings);
        self.reporter.report_state(now, transition, self.fsm.state(), local);
    }
}
