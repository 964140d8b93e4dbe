//! Per-peer message counters. Updating them wakes no watcher.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::base::time::Instant;
use crate::wire::bgp::{ErrorCode, MessageType, Notification};

/// The direction of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    /// Sent to the peer.
    Sent,
    /// Received from the peer.
    Received,
}

/// Message counters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// Messages by direction and type.
    pub(crate) messages: BTreeMap<(Direction, MessageType), u64>,
    /// NOTIFICATIONs by code and subcode.
    pub(crate) notifications: BTreeMap<(Direction, ErrorCode), u64>,
    /// When the last message was received.
    pub(crate) last_received_at: Option<Instant>,
}

/// The message counters of one peer. Clones share them, so the published status shows new counts without an update.
#[derive(Clone, Debug, Default)]
pub(crate) struct Traffic(Arc<Mutex<TrafficState>>);

#[derive(Debug, Default)]
struct TrafficState {
    counts: Counts,
    /// The AS number in the last OPEN that was received.
    remote_as: Option<u32>,
}

/// Always equal, so that counter updates do not count as status changes.
impl PartialEq for Traffic {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Traffic {}

impl Traffic {
    /// Returns a snapshot of the counters.
    pub(crate) fn counts(&self) -> Counts {
        self.lock().counts.clone()
    }

    pub(super) fn remote_as(&self) -> Option<u32> {
        self.lock().remote_as
    }

    pub(super) fn record_remote_as(&self, asn: u32) {
        self.lock().remote_as = Some(asn);
    }

    pub(super) fn record_sent(&self, kind: MessageType, count: u64) {
        *self.lock().counts.messages.entry((Direction::Sent, kind)).or_default() += count;
    }

    pub(super) fn record_received(&self, now: Instant, kind: MessageType) {
        let counts = &mut self.lock().counts;
        counts.last_received_at = Some(now);
        *counts.messages.entry((Direction::Received, kind)).or_default() += 1;
    }

    pub(super) fn record_notification(&self, direction: Direction, notification: &Notification) {
        *self.lock().counts.notifications.entry((direction, notification.error())).or_default() += 1;
    }

    fn lock(&self) -> MutexGuard<'_, TrafficState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
