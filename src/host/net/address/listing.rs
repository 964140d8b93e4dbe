//! Finds out how addresses are bound now, and by whom.
//!
//! A [`Record`] is what the kernel reports. It becomes an [`AddressEntry`] once it is known whether it looks like a VIP,
//! and whether the process that marked it, its [`Owner`], is still running.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::{Addresses, Binding, locked};
use crate::net::address_cache::{self, AddressCache, Record};
use crate::net::error::Error;
use crate::net::interface::{LOOPBACK, list_interfaces, name_of};
use crate::net::links;
use crate::net::listed::{AddressEntry, AddressList, MarkedBy};
use crate::net::owner::Owner;

/// Caches which owners are running, because one owner may have thousands of addresses.
#[derive(Default)]
struct OwnerCache(BTreeMap<u32, bool>);

impl OwnerCache {
    fn is_alive(&mut self, owner: u32) -> bool {
        *self.0.entry(owner).or_insert_with(|| Owner::is_alive(owner))
    }
}

/// The addresses that other vipcast processes on this host have bound.
#[derive(Debug, Default)]
pub struct BoundByOthers {
    pub running: BTreeSet<IpAddr>,
    pub exited: BTreeSet<IpAddr>,
}

impl Addresses {
    /// Those of `addresses` that another vipcast has bound. Before Linux 5.18, only running ones are recognized.
    pub async fn bound_by_others(&self, addresses: &BTreeSet<IpAddr>) -> Result<BoundByOthers, Error> {
        let mut bound = BoundByOthers::default();
        if addresses.is_empty() {
            return Ok(bound);
        }
        let mut records = self.records(addresses).await?;
        records.retain(|record| addresses.contains(&record.address));

        let mut owners = OwnerCache::default();
        for record in records {
            let Some(number) = record.metric.filter(|number| !self.owner.is(*number)) else { continue };
            if owners.is_alive(number) {
                bound.running.insert(record.address);
            } else if record.owner.is_some() {
                bound.exited.insert(record.address);
            }
        }
        Ok(bound)
    }

    /// The VIPs left by a previous run: `configured` addresses on the interface, and marked addresses and local routes
    /// that no other running vipcast owns.
    ///
    /// # Errors
    /// When the kernel refuses the dump, or one of `configured` is an address of the node itself.
    pub async fn leftovers(&self, configured: &BTreeSet<IpAddr>) -> Result<BTreeSet<IpAddr>, Error> {
        let mut records = address_cache::list().await?;
        self.recognize_kube_vip(&mut records, configured).await?;
        self.find_leftovers(&records, configured).await
    }

    /// Like [`Self::leftovers`], but considers only `configured`. A preferred address on `lo` or a dummy interface is no
    /// leftover here, because hosting providers have the administrator put a Service's address there.
    pub async fn leftovers_among(&self, configured: &BTreeSet<IpAddr>) -> Result<BTreeSet<IpAddr>, Error> {
        let mut records = self.records(configured).await?;
        records.retain(|record| configured.contains(&record.address));
        if records.is_empty() {
            return Ok(BTreeSet::new());
        }
        let reopened = self.reopened()?;
        let is_preferred = |record: &Record| record.entry.is_node_address && !record.entry.is_never_source;
        if records.iter().any(is_preferred)
            && let Some(index) = reopened.local_only_index().await?
        {
            records.retain(|record| record.entry.index != index || !is_preferred(record));
        }
        reopened.find_leftovers(&records, configured).await
    }

    /// The index of the default interface, if that is `lo` or a dummy interface.
    async fn local_only_index(&self) -> Result<Option<u32>, Error> {
        let Some(index) = self.index_of(&self.name).await? else { return Ok(None) };
        let link = self.link(index).await?.as_ref().and_then(links::parse_link);
        Ok(link.filter(|(_, link)| link.is_local_only()).map(|(index, _)| index))
    }

    async fn find_leftovers(
        &self,
        records: &[Record],
        configured: &BTreeSet<IpAddr>,
    ) -> Result<BTreeSet<IpAddr>, Error> {
        // An address of the node itself must never be managed as a VIP.
        let mut configured_records = records.iter().filter(|record| configured.contains(&record.address));
        if let Some(node_address) = configured_records.find(|record| !self.is_vip(record)) {
            let interfaces = list_interfaces().await?;
            let interface = name_of(&interfaces, node_address.entry.index).unwrap_or_default().to_owned();
            return Err(Error::OwnAddress {
                address: node_address.address,
                length: node_address.entry.length,
                interface,
            });
        }

        let interfaces = self.index_of(&self.name).await?.into_iter().collect();
        let mut owners = OwnerCache::default();
        let mut leftovers = BTreeSet::new();
        for record in records {
            let entry = self.classify(record, &mut owners);
            // kube-vip and old kernels leave no mark, so a configured VIP on the interface counts too.
            let is_configured_vip = entry.is_vip_on(&interfaces) && configured.contains(&record.address);
            if entry.is_ours_or_abandoned() || is_configured_vip {
                leftovers.insert(record.address);
            }
        }
        Ok(leftovers)
    }

    /// The entries of these addresses, and of the node's addresses that decide how they are bound.
    pub(super) async fn list_entries(&self, addresses: &BTreeSet<IpAddr>) -> Result<AddressList, Error> {
        let mut entries = AddressList::new();
        let mut owners = OwnerCache::default();
        for record in self.records(addresses).await? {
            let entry = self.classify(&record, &mut owners);
            entries.entry(record.address).or_default().push(entry);
        }
        Ok(entries)
    }

    /// Like [`Self::list_entries`], but does not rely on notifications.
    pub(super) async fn list_uncached(&self, addresses: &BTreeSet<IpAddr>) -> Result<AddressList, Error> {
        locked(&self.cache).take();
        self.list_entries(addresses).await
    }

    /// Lists the entries that these bindings depend on.
    ///
    /// Binding an address again is how the caller verifies it. The cache is bypassed in that case, because the kernel
    /// does not report every change.
    pub(super) async fn list_for_binding(&self, bindings: &[Binding]) -> Result<AddressList, Error> {
        let addresses: BTreeSet<IpAddr> = bindings.iter().map(|binding| binding.address).collect();
        let is_any_bound =
            addresses.iter().any(|&address| self.placement(address).is_some() || self.is_shared(address));
        if is_any_bound {
            return self.list_uncached(&addresses).await;
        }
        self.list_entries(&addresses).await
    }

    /// The records that [`Self::list_entries`] needs, from the address cache.
    async fn records(&self, addresses: &BTreeSet<IpAddr>) -> Result<Vec<Record>, Error> {
        // The cache is taken out, so that the lock is not held while it loads.
        let previous = locked(&self.cache).take();
        let cache = match previous.and_then(AddressCache::refresh) {
            Some(cache) => cache,
            None => AddressCache::load(self.owner.number()).await.map_err(|error| self.failures.record(error))?,
        };
        let mut records = cache.select(addresses);
        *locked(&self.cache) = Some(cache);
        self.recognize_kube_vip(&mut records, addresses).await?;
        Ok(records)
    }

    /// Marks those of `addresses` that kube-vip has left with a subnet's prefix length. That depends on the other
    /// addresses of their links, which are listed only if there is a candidate.
    async fn recognize_kube_vip(&self, records: &mut [Record], addresses: &BTreeSet<IpAddr>) -> Result<(), Error> {
        let is_candidate = |record: &Record| {
            record.is_deprecated && !record.is_host && record.metric.is_none() && addresses.contains(&record.address)
        };
        if !records.iter().any(is_candidate) {
            return Ok(());
        }

        let mut leftovers = BTreeSet::new();
        for (index, link) in &links::list().await? {
            leftovers.extend(link.kube_vip_leftovers(&self.kube_vip_masks).map(|address| (*index, address)));
        }
        for record in records.iter_mut().filter(|record| is_candidate(record)) {
            record.entry.is_left_by_kube_vip = leftovers.contains(&(record.entry.index, record.address));
        }
        Ok(())
    }

    /// Whether the address has the form of a vipcast or kube-vip VIP. A shorter prefix than a host's is also that of
    /// the node's own addresses, so it counts only if the address is marked, or deprecated as a VIP is.
    fn is_vip(&self, record: &Record) -> bool {
        let has_vip_length = record.entry.length == self.configured_length(record.address);
        let is_deprecated_vip = record.is_deprecated && !record.has_foreign_lifetime;
        let has_vip_form = has_vip_length && (is_deprecated_vip || record.owner.is_some());
        record.is_host || has_vip_form || record.entry.is_left_by_kube_vip
    }

    /// Completes a record's entry with what depends on the configuration and on which processes are running.
    fn classify(&self, record: &Record, owners: &mut OwnerCache) -> AddressEntry {
        let marked_by = match record.owner {
            None => MarkedBy::Nobody,
            Some(owner) if self.owner.is(owner) => MarkedBy::ThisProcess,
            Some(owner) if owners.is_alive(owner) => MarkedBy::OtherProcess,
            Some(_) => MarkedBy::ExitedProcess,
        };

        // Before Linux 5.18, only the metric names the process that relocated a VIP to `lo`.
        let looks_relocated = record.entry.index == LOOPBACK && record.entry.is_never_source;
        let is_left_on_loopback = looks_relocated && record.metric.is_some_and(|number| !owners.is_alive(number));

        AddressEntry { is_vip: self.is_vip(record), marked_by, is_left_on_loopback, ..record.entry }
    }
}

#[cfg(test)]
mod tests {
    use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage, CacheInfo};

    use super::*;
    use crate::net::Form;

    // Interface indexes.
    const ETH: u32 = 2;
    const OTHER_ETH: u32 = 3;

    #[tokio::test]
    async fn a_relocated_vip_is_found_and_removable_without_a_mark() {
        let addresses = Addresses::open(Some("lo"), &[]).await.unwrap();
        let running = Owner::new().unwrap();
        // No socket has this number.
        let exited = running.number() ^ 1;
        let configured = BTreeSet::from([ETH]);
        let classify = |index, metric: Option<u32>| {
            let mut message = AddressMessage::default();
            message.header.index = index;
            message.header.prefix_len = 128;
            message.header.flags = AddressHeaderFlags::Deprecated;
            message.attributes.push(AddressAttribute::Address("2001:db8::75".parse().unwrap()));
            message.attributes.extend(metric.map(AddressAttribute::RoutePriority));
            let entry = addresses.classify(&Record::of_address(&message).unwrap(), &mut OwnerCache::default());
            [entry.is_vip_on(&configured), entry.is_removable(&configured)]
        };
        assert_eq!(classify(LOOPBACK, Some(exited)), [true; 2]);
        for (index, metric) in [(LOOPBACK, Some(running.number())), (LOOPBACK, None), (OTHER_ETH, Some(exited))] {
            assert_eq!(classify(index, metric), [false; 2], "{index} {metric:?}");
        }
    }

    #[tokio::test]
    async fn the_address_of_an_expired_prefix_is_no_vip() {
        let form = Form { lengths: (24, 64), uses_arp: true };
        let addresses = Addresses::open(Some("lo"), &[]).await.unwrap().in_form(form);
        let is_vip = |valid_lifetime, metric: Option<u32>| {
            let mut lifetimes = CacheInfo::default();
            lifetimes.ifa_valid = valid_lifetime;
            let mut message = AddressMessage::default();
            message.header.prefix_len = 64;
            message.header.flags = AddressHeaderFlags::Deprecated;
            message.attributes.push(AddressAttribute::Address("2001:db8::75".parse().unwrap()));
            message.attributes.push(AddressAttribute::CacheInfo(lifetimes));
            message.attributes.extend(metric.map(AddressAttribute::RoutePriority));
            addresses.is_vip(&Record::of_address(&message).unwrap())
        };
        assert!(!is_vip(7200, None));
        assert!(is_vip(i32::MAX.unsigned_abs(), None));
        // kube-vip's address, that of its host name, and vipcast's on an old kernel.
        assert_eq!([is_vip(u32::MAX, None), is_vip(60, None), is_vip(120, Some(7))], [true; 3]);
    }
}
