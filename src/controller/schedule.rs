//! Keeps keys in the order of the time at which they are due.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::time::Instant;

/// A priority queue by time, in which each key appears once and can be moved or removed.
#[derive(Clone, Debug)]
pub(super) struct Schedule<K> {
    times: BTreeMap<K, Instant>,
    order: BTreeSet<(Instant, K)>,
}

impl<K> Default for Schedule<K> {
    fn default() -> Self {
        Self { times: BTreeMap::new(), order: BTreeSet::new() }
    }
}

impl<K: Ord + Clone> Schedule<K> {
    pub(super) fn get(&self, key: &K) -> Option<Instant> {
        self.times.get(key).copied()
    }

    /// Sets or replaces the time of a key.
    pub(super) fn insert(&mut self, key: K, at: Instant) {
        self.remove(&key);
        self.times.insert(key.clone(), at);
        self.order.insert((at, key));
    }

    pub(super) fn remove(&mut self, key: &K) {
        if let Some((key, at)) = self.times.remove_entry(key) {
            self.order.remove(&(at, key));
        }
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &K> {
        self.times.keys()
    }

    /// The earliest time.
    pub(super) fn next(&self) -> Option<Instant> {
        self.order.first().map(|(at, _)| *at)
    }

    /// Removes the earliest key, if it is due.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<K> {
        if now < self.next()? {
            return None;
        }
        let (_, key) = self.order.pop_first()?;
        self.times.remove(&key);
        Some(key)
    }
}
