//! Per-peer message counters. Updating them wakes no watcher.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::time::Instant;
use crate::wire::bgp::{MessageType, Notification};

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
pub struct Counts {
    /// Messages by direction and type.
    pub messages: BTreeMap<(Direction, MessageType), u64>,
    /// NOTIFICATIONs by code and subcode.
    pub notifications: BTreeMap<(Direction, (u8, u8)), u64>,
    /// When the last message was received.
    pub heard: Option<Instant>,
}

/// The counts of one peer.
#[derive(Clone, Debug, Default)]
pub struct Traffic(Arc<Mutex<Counts>>);

/// Always equal, so that counter updates do not count as status changes.
impl PartialEq for Traffic {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Traffic {}

impl Traffic {
    /// Returns a snapshot of the counters.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.lock().clone()
    }

    pub(super) fn sent(&self, kind: MessageType, count: u64) {
        *self.lock().messages.entry((Direction::Sent, kind)).or_default() += count;
    }

    pub(super) fn received(&self, now: Instant, kind: MessageType) {
        let mut counts = self.lock();
        counts.heard = Some(now);
        *counts.messages.entry((Direction::Received, kind)).or_default() += 1;
    }

    pub(super) fn notified(&self, direction: Direction, notification: &Notification) {
        let code = (notification.code, notification.subcode);
        *self.lock().notifications.entry((direction, code)).or_default() += 1;
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
