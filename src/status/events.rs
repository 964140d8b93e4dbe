//! A ring buffer of recent events. Pure.

use std::collections::{BTreeMap, VecDeque};

use crate::time::Instant;

/// So many are kept; the oldest goes first.
pub const KEPT: usize = 50;

/// Something that happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// When.
    pub at: Instant,
    /// What it is about.
    pub kind: Kind,
    /// What, as a sentence without its full stop.
    pub text: String,
}

/// What an event is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// Who holds the lease.
    Lease,
    /// A session with a peer.
    Peer,
    /// An address that is bound, or not any more.
    Address,
    /// A route that a peer was told, or not any more.
    Route,
    /// Whether this node is fit.
    Fitness,
    /// Whether it is drained.
    Drain,
    /// The configuration.
    Configuration,
}

impl Kind {
    /// Each of them.
    pub const ALL: [Self; 7] =
        [Self::Lease, Self::Peer, Self::Address, Self::Route, Self::Fitness, Self::Drain, Self::Configuration];

    /// As the document has it.
    #[must_use]
    pub const fn name(self) -> &'static str {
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

/// The last [`KEPT`] events, oldest first, and how many there were of each kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Events {
    last: VecDeque<Event>,
    counts: BTreeMap<Kind, u64>,
}

impl Events {
    /// Adds one.
    pub fn push(&mut self, event: Event) {
        *self.counts.entry(event.kind).or_default() += 1;
        if self.last.len() == KEPT {
            self.last.pop_front();
        }
        self.last.push_back(event);
    }

    /// All that are kept, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &Event> {
        self.last.iter()
    }

    /// How many there were, those that are not kept too.
    #[must_use]
    pub const fn counts(&self) -> &BTreeMap<Kind, u64> {
        &self.counts
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_oldest_goes_first() {
        let mut events = Events::default();
        let event = |n: usize| Event { at: Instant::from_boot(Duration::ZERO), kind: Kind::Peer, text: n.to_string() };
        (0..KEPT + 3).for_each(|n| events.push(event(n)));
        let expected: Vec<Event> = (3..KEPT + 3).map(event).collect();
        assert_eq!(events.iter().cloned().collect::<Vec<_>>(), expected);
        assert_eq!(events.counts(), &[(Kind::Peer, 53)].into());
    }
}
