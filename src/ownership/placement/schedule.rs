//! Addresses ordered by a time or a revision, so that those that are due are found without a scan.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

/// The address that sorts before all others.
pub(crate) const FIRST_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// A map from addresses to values that can also be searched by value.
#[derive(Clone, Debug)]
pub(crate) struct Schedule<T> {
    by_address: BTreeMap<IpAddr, T>,
    by_value: BTreeSet<(T, IpAddr)>,
}

impl<T> Default for Schedule<T> {
    fn default() -> Self {
        Self { by_address: BTreeMap::new(), by_value: BTreeSet::new() }
    }
}

impl<T: Copy + Ord> Schedule<T> {
    pub(crate) fn get(&self, address: IpAddr) -> Option<T> {
        self.by_address.get(&address).copied()
    }

    /// Sets or removes the value of `address`.
    pub(crate) fn put(&mut self, address: IpAddr, value: Option<T>) {
        if let Some(old) = self.by_address.remove(&address) {
            self.by_value.remove(&(old, address));
        }
        if let Some(value) = value {
            self.by_address.insert(address, value);
            self.by_value.insert((value, address));
        }
    }

    /// The lowest value.
    pub(crate) fn first(&self) -> Option<T> {
        self.by_value.first().map(|(value, _)| *value)
    }

    /// The highest value.
    pub(crate) fn last(&self) -> Option<T> {
        self.by_value.last().map(|(value, _)| *value)
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.by_address.keys().copied()
    }

    /// The addresses whose value is at most `limit`.
    pub(crate) fn due(&self, limit: T) -> impl Iterator<Item = IpAddr> {
        self.by_value.iter().take_while(move |(value, _)| *value <= limit).map(|(_, address)| *address)
    }

    /// The addresses whose value is in `low..=high`.
    pub(crate) fn between(&self, low: T, high: T) -> impl Iterator<Item = IpAddr> {
        let from_low = self.by_value.range((low, FIRST_ADDRESS)..);
        from_low.take_while(move |(value, _)| *value <= high).map(|(_, address)| *address)
    }
}
