//! Keeps keys in the order of the time or revision at which they are due. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use crate::time::Instant;

/// The address that sorts before all others.
pub const FIRST_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// A priority queue in which each key appears once and can be moved or removed.
#[derive(Clone, Debug)]
pub struct Schedule<K, T = Instant> {
    times: BTreeMap<K, T>,
    order: BTreeSet<(T, K)>,
}

impl<K, T> Default for Schedule<K, T> {
    fn default() -> Self {
        Self { times: BTreeMap::new(), order: BTreeSet::new() }
    }
}

impl<K: Ord + Clone, T: Copy + Ord> Schedule<K, T> {
    pub fn get(&self, key: &K) -> Option<T> {
        self.times.get(key).copied()
    }

    /// Sets or replaces the time of a key.
    pub fn insert(&mut self, key: K, at: T) {
        self.remove(&key);
        self.times.insert(key.clone(), at);
        self.order.insert((at, key));
    }

    pub fn remove(&mut self, key: &K) {
        if let Some((key, at)) = self.times.remove_entry(key) {
            self.order.remove(&(at, key));
        }
    }

    /// Sets or removes the time of a key.
    pub fn put(&mut self, key: K, at: Option<T>) {
        match at {
            Some(at) => self.insert(key, at),
            None => self.remove(&key),
        }
    }

    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.times.keys()
    }

    /// The earliest time.
    pub fn next(&self) -> Option<T> {
        self.order.first().map(|(at, _)| *at)
    }

    /// The latest time.
    pub fn last(&self) -> Option<T> {
        self.order.last().map(|(at, _)| *at)
    }

    /// The keys whose time is at most `limit`.
    pub fn due(&self, limit: T) -> impl Iterator<Item = K> {
        self.order.iter().take_while(move |(at, _)| *at <= limit).map(|(_, key)| key.clone())
    }

    /// Removes the earliest key, if it is due.
    pub fn pop_due(&mut self, now: T) -> Option<K> {
        if now < self.next()? {
            return None;
        }
        let (_, key) = self.order.pop_first()?;
        self.times.remove(&key);
        Some(key)
    }
}

impl<T: Copy + Ord> Schedule<IpAddr, T> {
    /// The addresses whose time is in `low..=high`.
    pub fn between(&self, low: T, high: T) -> impl Iterator<Item = IpAddr> {
        let from_low = self.order.range((low, FIRST_ADDRESS)..);
        from_low.take_while(move |(at, _)| *at <= high).map(|(_, address)| *address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_due_once_at_its_latest_time_unless_it_is_removed() {
        let mut schedule = Schedule::default();
        for (key, at) in
            [("moved", Some(1)), ("removed", Some(2)), ("kept", Some(3)), ("moved", Some(4)), ("removed", None)]
        {
            schedule.put(key, at);
        }
        assert_eq!((schedule.next(), schedule.last()), (Some(3), Some(4)));
        assert_eq!(Vec::from_iter(schedule.due(3)), ["kept"]);
        assert_eq!([2, 3, 3, 4].map(|now| schedule.pop_due(now)), [None, Some("kept"), None, Some("moved")]);
        assert_eq!(schedule.keys().count(), 0);
    }
}
