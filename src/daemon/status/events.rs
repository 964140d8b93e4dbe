//! A ring buffer of recent events. Pure.

use std::collections::{BTreeMap, VecDeque};

use vipcast_base::time::Instant;

/// The buffer's capacity. The oldest event is dropped first.
pub(crate) const CAPACITY: usize = 50;

/// An entry in the event history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Event {
    /// When the event occurred.
    pub(crate) at: Instant,
    /// The category.
    pub(crate) kind: EventKind,
    /// The message, without a final period.
    pub(crate) text: String,
}

/// An event category.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum EventKind {
    /// A leadership change.
    Lease,
    /// A session with a peer.
    Peer,
    /// An address was bound or unbound.
    Address,
    /// A route was advertised or withdrawn.
    Route,
    /// The node's health changed.
    Fitness,
    /// The node was drained or undrained.
    Drain,
    /// The configuration.
    Configuration,
}

impl EventKind {
    /// All categories.
    pub(crate) const ALL: [Self; 7] =
        [Self::Lease, Self::Peer, Self::Address, Self::Route, Self::Fitness, Self::Drain, Self::Configuration];

    /// The name used in the JSON document.
    #[must_use]
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Lease => "lease",
            Self::Peer => "peer",
            Self::Address => "address",
            Self::Route => "route",
            Self::Fitness => "fitness",
            Self::Drain => "drain",
            Self::Configuration => "configuration",
        }
    }
}

/// The last [`CAPACITY`] events, oldest first, and how many there were of each kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Events {
    last: VecDeque<Event>,
    counts: BTreeMap<EventKind, u64>,
}

impl Events {
    /// Appends an event.
    pub(crate) fn push(&mut self, event: Event) {
        *self.counts.entry(event.kind).or_default() += 1;
        if self.last.len() == CAPACITY {
            self.last.pop_front();
        }
        self.last.push_back(event);
    }

    /// The retained events, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Event> {
        self.last.iter()
    }

    /// The number of events of each kind, including dropped ones.
    #[must_use]
    pub(crate) const fn counts(&self) -> &BTreeMap<EventKind, u64> {
        &self.counts
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_oldest_event_is_dropped_first() {
        let mut events = Events::default();
        let event =
            |n: usize| Event { at: Instant::from_boot(Duration::ZERO), kind: EventKind::Peer, text: n.to_string() };
        for n in 0..CAPACITY + 3 {
            events.push(event(n));
        }
        let expected: Vec<Event> = (3..CAPACITY + 3).map(event).collect();
        assert_eq!(events.iter().cloned().collect::<Vec<_>>(), expected);
        assert_eq!(events.counts(), &[(EventKind::Peer, 53)].into());
    }
}
