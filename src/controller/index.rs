//! Finds the Services that an input affects. Pure.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::net::IpAddr;

use vipcast_base::vip::ObjectName;

/// Maps each key to its Services. Most keys have one, for which a sorted list is much smaller than a set.
#[derive(Clone, Debug)]
pub(super) struct Index<K>(BTreeMap<K, Vec<ObjectName>>);

impl<K> Default for Index<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> Index<K> {
    pub(super) fn insert(&mut self, key: K, service: &ObjectName) {
        let services = self.0.entry(key).or_insert_with(|| Vec::with_capacity(1));
        if let Err(position) = services.binary_search(service) {
            services.insert(position, service.clone());
        }
    }

    pub(super) fn remove(&mut self, key: &K, service: &ObjectName) {
        let Some(services) = self.0.get_mut(key) else { return };
        if let Ok(position) = services.binary_search(service) {
            services.remove(position);
        }
        if services.is_empty() {
            self.0.remove(key);
        }
    }

    /// The Services of a key, in the order of their names.
    pub(super) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> &[ObjectName]
    where
        K: Borrow<Q>,
    {
        self.0.get(key).map_or(&[], Vec::as_slice)
    }

    pub(super) fn contains(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &K> {
        self.0.keys()
    }
}

/// The addresses of each Service, and the Services of each address.
#[derive(Clone, Debug, Default)]
pub(super) struct AddressIndex {
    pub(super) by_address: Index<IpAddr>,
    by_service: BTreeMap<ObjectName, Box<[IpAddr]>>,
}

impl AddressIndex {
    /// Replaces the addresses of a Service. If they differ, returns the old and the new ones.
    pub(super) fn put(&mut self, service: &ObjectName, addresses: Vec<IpAddr>) -> Vec<IpAddr> {
        let current = self.by_service.get(service).map_or(&[][..], |current| current);
        if current == addresses.as_slice() {
            return Vec::new();
        }
        let mut affected = self.by_service.remove(service).map(Vec::from).unwrap_or_default();
        for address in &affected {
            self.by_address.remove(address, service);
        }
        for address in &addresses {
            self.by_address.insert(*address, service);
        }

        affected.extend(&addresses);
        if !addresses.is_empty() {
            self.by_service.insert(service.clone(), addresses.into());
        }
        affected
    }
}
