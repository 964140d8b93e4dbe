//! Logs, counts and publishes the state transitions, messages and routes of a peer.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use ipnetwork::IpNetwork;

use super::status::{Direction, StatusMessage, StatusWriter, Traffic};
use crate::bgp::adj_out::{AdjOut, PendingUpdate, Unsendable};
use crate::bgp::fsm::{Input, Reason, SessionState, Side, StateName, families_of};
use crate::bgp::settings::{Connect, PeerSettings};
use crate::bgp::{Mismatch, Obstacle};
use vipcast_base::keyed::{Change, Map};
use vipcast_base::message;
use vipcast_base::time::Instant;
use vipcast_wire::bgp::error::{BAD_IDENTIFIER, BAD_PEER_AS, CEASE_ADMINISTRATIVE_SHUTDOWN};
use vipcast_wire::bgp::{Family, Message, MessageType, Outcome, Outgoing, Route, Update};

/// How many consecutive attempts with the same failure are logged.
const LOGGED_REPEATS: u8 = 3;

/// The maximum number of routes logged individually per iteration. The rest are logged as a count.
const MAX_LOGGED_ROUTES: usize = 50;

/// What a peer's reports remember across sessions.
#[derive(Debug)]
pub(super) struct Reporter {
    status: StatusWriter,
    traffic: Traffic,
    repeated_failure: RepeatedFailure,
    /// The address families in the last OPEN that was sent.
    offered: BTreeSet<Family>,
    /// The hold time in that OPEN.
    offered_hold_time: Duration,
}

impl Reporter {
    pub(super) fn new(status: StatusWriter) -> Self {
        Self {
            traffic: status.traffic(),
            status,
            repeated_failure: RepeatedFailure::default(),
            offered: BTreeSet::new(),
            offered_hold_time: Duration::ZERO,
        }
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
        if let Reason::Sent(notification) = reason
            && notification.error() == BAD_IDENTIFIER
        {
            // Only zero and this node's own ID are rejected.
            return self.traffic.remote_id().filter(|id| !id.is_unspecified()).map(Mismatch::SameRouterId);
        }
        let Reason::Received(notification) = reason else { return None };
        let mismatch = Mismatch::reported_by(notification, local_as, self.offered_hold_time, &self.offered)?;
        // The router may accept the next offer.
        if mismatch.next_hold_time().is_some() { None } else { Some(mismatch) }
    }

    pub(super) fn log_transition(&mut self, transition: &Transition, settings: &PeerSettings) {
        let Transition { side, from, to, ref text, is_failure, .. } = *transition;
        let text = text.to_string();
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
        let Transition { from, to, text, is_failure, obstacle, .. } = transition;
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
                status.obstacle = None;
                status.shutdown_note = None;
            }
            if from == StateName::Established && state != StateName::Established {
                status.last_down = Some(StatusMessage { at: now, text: text.to_string() });
            }
            if is_failure {
                status.last_error = Some(text);
                let is_explained =
                    status.obstacle.zip(obstacle).is_some_and(|(earlier, later)| earlier.explains(later));
                if !is_explained {
                    status.obstacle = obstacle;
                }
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
            Input::Received(Message::Open(open)) => self.traffic.record_open(open.asn, open.id),
            Input::Received(Message::Update(update)) => log_malformed_update(settings, &update.outcome),
            Input::Received(Message::Notification(notification)) => {
                let record = StatusMessage { at: now, text: notification.to_string() };
                let is_shutdown = notification.error() == CEASE_ADMINISTRATIVE_SHUTDOWN;
                let note = notification.text().filter(|text| is_shutdown && !text.is_empty());
                self.status.update(|status| {
                    status.last_received = Some(record);
                    if let Some(note) = note {
                        status.shutdown_note = Some(note.to_owned());
                    }
                });
                self.traffic.record_notification(Direction::Received, notification);
            }
            // The other inputs carry nothing to record.
            _ => {}
        }
    }

    /// Updates the counters and the status from a message of the state machine.
    pub(super) fn record_sent(&mut self, now: Instant, message: &Outgoing, settings: &PeerSettings) {
        if let Outgoing::Open(open) = message {
            self.offered = families_of(open);
            self.offered_hold_time = Duration::from_secs(open.hold_time.into());
        }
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

/// A state transition of one connection, as it is logged and published.
pub(super) struct Transition {
    pub(super) side: Side,
    pub(super) from: StateName,
    pub(super) to: StateName,
    /// The reason, with any diagnosis.
    pub(super) text: message::Message,
    /// Whether an attempt or a session has ended unintentionally.
    pub(super) is_failure: bool,
    pub(super) obstacle: Option<Obstacle>,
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

/// The failure of the latest attempts.
#[derive(Debug, Default)]
struct RepeatedFailure {
    reason: String,
    /// How many consecutive attempts have failed with `reason`.
    count: u8,
}

impl RepeatedFailure {
    /// Records a transition to `to`, with the reason if it is a failure. Returns whether to log it.
    fn should_log(&mut self, to: StateName, failure: Option<&str>) -> bool {
        if to == StateName::Established {
            *self = Self::default();
        }

        // The transitions that lead up to a failure are suppressed along with it.
        let Some(reason) = failure else { return self.count < LOGGED_REPEATS };
        if reason != self.reason {
            *self = Self { reason: reason.to_owned(), count: 0 };
        }
        self.count = self.count.saturating_add(1);
        self.count <= LOGGED_REPEATS
    }
}

/// Logs one batch of updates.
pub(super) struct UpdateLog<'a> {
    settings: &'a PeerSettings,
    /// The number of updates in the batch so far.
    updates: usize,
    /// The route changes beyond [`MAX_LOGGED_ROUTES`].
    unlogged_changes: usize,
}

impl<'a> UpdateLog<'a> {
    pub(super) const fn new(settings: &'a PeerSettings) -> Self {
        Self { settings, updates: 0, unlogged_changes: 0 }
    }

    pub(super) fn record(&mut self, update: &PendingUpdate) {
        self.updates += 1;
        if self.updates <= MAX_LOGGED_ROUTES {
            log_update(self.settings, update);
        } else if update.is_change() {
            self.unlogged_changes += 1;
        }
    }

    /// Logs how many changes were left out. Returns the number of updates in the batch.
    pub(super) fn finish(self) -> usize {
        if self.unlogged_changes > 0 {
            log_truncation(self.settings, self.unlogged_changes);
        }
        self.updates
    }
}

/// Logs an update. Re-advertisements use debug level, because a peer can request any number of route refreshes.
fn log_update(settings: &PeerSettings, pending: &PendingUpdate) {
    let peer = settings.key();
    let description = settings.description();
    match &pending.update {
        Update::Announce(Route { prefix, .. }) if pending.is_repeated => {
            tracing::debug!(%peer, description, %prefix, event = "route_readvertised", "route re-advertised");
        }
        Update::Announce(Route { prefix, origin, next_hop, as_path, med, communities, .. }) => {
            let communities = if communities.is_empty() { None } else { Some(tracing::field::display(communities)) };
            tracing::info!(
                %peer,
                description,
                %prefix,
                %next_hop,
                %origin,
                as_path_length = as_path.len(),
                med,
                communities,
                event = "route_advertised",
                "route advertised"
            );
        }
        Update::Withdraw(prefix) => {
            tracing::info!(%peer, description, %prefix, event = "route_withdrawn", "route withdrawn")
        }
        Update::EndOfRib(family) => {
            tracing::debug!(%peer, description, ?family, event = "end_of_rib", "initial route advertisement complete")
        }
    }
}

fn log_truncation(settings: &PeerSettings, count: usize) {
    let peer = settings.key();
    let description = settings.description();
    tracing::info!(
        %peer,
        description,
        count,
        event = "route_log_truncated",
        "further route changes are not logged individually"
    );
}

/// Warns about the routes that have become unsendable since `before`.
pub(super) fn log_newly_unsendable(settings: &PeerSettings, adj_out: &AdjOut, before: &Map<IpNetwork, Unsendable>) {
    for change in adj_out.unsendable().changes_since(before) {
        let Change { key: prefix, old: None, new: Some(reason) } = change else { continue };
        // A restriction to other peers is intended.
        if *reason == Unsendable::OtherPeers {
            continue;
        }
        let peer = settings.key();
        let description = settings.description();
        tracing::warn!(
            %peer,
            description,
            %prefix,
            %reason,
            event = "route_not_advertised",
            "route not advertised"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_are_logged_three_times_per_reason_and_again_after_a_session() {
        let mut repeated_failure = RepeatedFailure::default();
        let attempt = |repeated_failure: &mut RepeatedFailure, reason| {
            [
                repeated_failure.should_log(StateName::Connect, None),
                repeated_failure.should_log(StateName::Idle, Some(reason)),
            ]
        };
        let logged = ["refused"; 5].map(|reason| attempt(&mut repeated_failure, reason));
        assert_eq!(logged, [[true; 2], [true; 2], [true; 2], [false; 2], [false; 2]]);
        let logged = ["timed out"; 4].map(|reason| attempt(&mut repeated_failure, reason));
        assert_eq!(logged, [[false, true], [true; 2], [true; 2], [false; 2]]);
        assert!(repeated_failure.should_log(StateName::Established, None));
        assert_eq!(attempt(&mut repeated_failure, "timed out"), [true; 2]);
    }
}
