//! The pending events, ordered by simulated time.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use crate::clock::Ms;
use crate::event::Event;

/// A priority queue. Simultaneous events leave it in the order in which they were added, which makes runs repeatable.
#[derive(Default)]
pub(crate) struct EventQueue {
    entries: BinaryHeap<Reverse<Entry>>,
    /// The number of events added so far.
    sequence: u64,
}

impl EventQueue {
    pub(crate) fn push(&mut self, time: Ms, event: Event) {
        self.sequence += 1;
        self.entries.push(Reverse(Entry { time, sequence: self.sequence, event }));
    }

    /// Removes the earliest event, and returns it with its time.
    pub(crate) fn pop(&mut self) -> Option<(Ms, Event)> {
        let Reverse(entry) = self.entries.pop()?;
        Some((entry.time, entry.event))
    }
}

/// An event that is compared by its position in the queue alone.
struct Entry {
    time: Ms,
    sequence: u64,
    event: Event,
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Entry {}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.time.cmp(&other.time).then(self.sequence.cmp(&other.sequence))
    }
}
