//! Decides whether an address may be bound: its interface must exist, and nobody else may use a new address.
//!
//! The second condition applies only to bindings that ask for conflict detection with [`Binding::gives_way`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use futures::future::try_join_all;
use ipnetwork::IpNetwork;

use super::{Addresses, Binding, locked};
use crate::net::error::Error;
use crate::net::interface::{list_interfaces, names};
use crate::net::lan::Lan;
use crate::net::links::mac_of;
use crate::net::listed::{AddressList, MarkedBy};
use vipcast_runtime::clock::now;
use vipcast_wire::arp::Mac;

/// How long to wait for replies to conflict probes.
const PROBE_TIMEOUT: Duration = Duration::from_millis(60);
/// The number of probes sent in that time.
const PROBE_COUNT: u32 = 3;
/// How long the packet budget may delay one call's probes, and one round of them. Renewals wait meanwhile.
const MAX_PROBE_DELAY: Duration = Duration::from_millis(100);

impl Addresses {
    /// The number of addresses that one call can probe within the packet budget.
    pub fn max_probes(&self) -> usize {
        self.pacer.packets_in(MAX_PROBE_DELAY / PROBE_COUNT).max(1)
    }

    /// For each binding, the index of its interface or the reason why it must not be bound.
    pub(super) async fn admit(
        &self,
        bindings: &[Binding],
        host_addresses: &AddressList,
    ) -> Result<Vec<Result<u32, Error>>, Error> {
        // Unbinding looks for unmarked VIPs on these interfaces.
        let interfaces: BTreeSet<&str> = bindings.iter().map(|binding| self.interface_of(binding)).collect();
        locked(&self.used_interfaces).extend(interfaces.into_iter().map(str::to_owned));
        self.check(bindings, host_addresses).await
    }

    /// Probes for addresses that will not be bound. Each has consecutive `bindings`, one per interface, and one result.
    /// Only its first interface must exist.
    pub async fn probe(&self, bindings: &[Binding]) -> Result<Vec<Result<bool, Error>>, Error> {
        let addresses = bindings.iter().map(|binding| binding.address).collect();
        let host_addresses = self.list_entries(&addresses).await?;
        let results = self.reopened()?.check(bindings, &host_addresses).await?;

        // A conflict on any interface fails all bindings of the address.
        let mut results: Vec<_> = bindings.iter().zip(results).collect();
        results.dedup_by_key(|(binding, _)| binding.address);
        Ok(results.into_iter().map(|(_, result)| result.map(|_| false)).collect())
    }

    async fn check(
        &self,
        bindings: &[Binding],
        host_addresses: &AddressList,
    ) -> Result<Vec<Result<u32, Error>>, Error> {
        let interfaces: BTreeSet<&str> = bindings.iter().map(|binding| self.interface_of(binding)).collect();
        let silent_link = self.silent_ipvs_link(bindings, host_addresses).await?;
        let mut indexes = BTreeMap::new();
        let mut targets_by_link = BTreeMap::<u32, BTreeSet<IpAddr>>::new();
        for &name in &interfaces {
            let Some(index) = self.index_of(name).await? else { continue };
            for address in self.probe_targets(name, bindings, host_addresses, silent_link) {
                // A Service can choose an interface on which the address's user would not receive the probe.
                for link in attached_links(address, host_addresses).chain([index]) {
                    targets_by_link.entry(link).or_default().insert(address);
                }
            }
            indexes.insert(name, index);
        }
        let probes = targets_by_link.into_iter().map(|(link, ips)| self.probe_conflicts(link, Vec::from_iter(ips)));
        let conflicts: BTreeMap<_, _> = try_join_all(probes).await?.into_iter().flatten().collect();

        // List the interfaces once for all error messages.
        let is_any_missing = indexes.len() < interfaces.len();
        let available_names = if is_any_missing { names(list_interfaces().await?) } else { Vec::new() };
        let results = bindings.iter().map(|binding| {
            // The replies may include addresses that were not probed, so they count only if `gives_way` is set.
            if binding.gives_way {
                check_unused(binding.address, &conflicts, host_addresses)?;
            }
            let name = self.interface_of(binding);
            indexes.get(name).copied().ok_or_else(|| Error::NoInterface(name.to_owned(), available_names.clone()))
        });
        Ok(results.collect())
    }

    /// kube-proxy's IPVS link, if `strictARP` keeps the nodes from answering for the addresses on it.
    async fn silent_ipvs_link(&self, bindings: &[Binding], host_addresses: &AddressList) -> Result<Option<u32>, Error> {
        if !bindings.iter().any(|binding| binding.gives_way && host_addresses.contains_key(&binding.address)) {
            return Ok(None);
        }
        let arp_ignore = std::fs::read_to_string("/proc/sys/net/ipv4/conf/all/arp_ignore").unwrap_or_default();
        if matches!(arp_ignore.trim(), "1" | "2") { self.index_of("kube-ipvs0").await } else { Ok(None) }
    }

    /// The addresses to probe on `interface`: those that need conflict detection and are new on this host.
    fn probe_targets(
        &self,
        interface: &str,
        bindings: &[Binding],
        host_addresses: &AddressList,
        silent_link: Option<u32>,
    ) -> Vec<IpAddr> {
        let mut targets = Vec::new();
        for binding in bindings {
            let mut entries = host_addresses.get(&binding.address).into_iter().flatten();
            let is_new = entries.all(|entry| Some(entry.index) == silent_link);
            if binding.gives_way && is_new && self.interface_of(binding) == interface {
                targets.push(binding.address);
            }
        }
        targets
    }

    /// Probes the link and returns the hosts that answer for these addresses.
    async fn probe_conflicts(&self, index: u32, addresses: Vec<IpAddr>) -> Result<BTreeMap<IpAddr, Vec<Mac>>, Error> {
        if addresses.is_empty() {
            return Ok(BTreeMap::new());
        }
        let link = self.link(index).await?;
        // Without a MAC address, the link has no ARP or NDP.
        let Some(mac) = link.as_ref().and_then(mac_of) else { return Ok(BTreeMap::new()) };

        // Without sockets the address is bound unprobed. The ARP backend gets the same errors and reports them.
        let Ok(lan) = Lan::on_link(index, mac) else { return Ok(BTreeMap::new()) };
        if lan.listen_for(&addresses).is_err() {
            return Ok(BTreeMap::new());
        }

        let mut conflicts = BTreeMap::new();
        // Probes may be lost. A send error counts as no conflict.
        for _ in 0..PROBE_COUNT {
            let unanswered: Vec<IpAddr> = addresses.iter().filter(|ip| !conflicts.contains_key(*ip)).copied().collect();
            // Charging before the wait puts the probes ahead of queued announcements.
            let delay = self.pacer.delay(index, now());
            self.pacer.charge(index, u32::try_from(unanswered.len()).unwrap_or(u32::MAX), now());
            if let Some(delay) = delay {
                tokio::time::sleep(delay.min(MAX_PROBE_DELAY)).await;
            }
            for address in unanswered {
                let _ = lan.probe(address);
            }
            conflicts.extend(lan.collect_claims(PROBE_TIMEOUT / PROBE_COUNT).await);
        }
        Ok(conflicts)
    }
}

/// The links with a subnet that contains `address`.
fn attached_links(address: IpAddr, host_addresses: &AddressList) -> impl Iterator<Item = u32> {
    host_addresses.iter().flat_map(move |(own, entries)| {
        let contains = move |length| IpNetwork::new(*own, length).is_ok_and(|subnet| subnet.contains(address));
        entries.iter().filter(move |entry| entry.route_of.is_none() && contains(entry.length)).map(|entry| entry.index)
    })
}

/// Fails if another host or another running vipcast has the address.
fn check_unused(
    address: IpAddr,
    conflicts: &BTreeMap<IpAddr, Vec<Mac>>,
    host_addresses: &AddressList,
) -> Result<(), Error> {
    // The lowest MAC address keeps the message the same from one probe to the next.
    if let Some(mac) = conflicts.get(&address).into_iter().flatten().min() {
        return Err(Error::Taken(address, *mac));
    }
    if host_addresses.get(&address).into_iter().flatten().any(|entry| entry.marked_by == MarkedBy::OtherProcess) {
        // The other process is on this host, so no probe would reveal it.
        return Err(Error::Anothers(address));
    }
    Ok(())
}
