//! Adds one VIP to the kernel, or corrects how it is bound.
//!
//! The host may already have entries for the VIP, from this process, an earlier one or kube-vip. An entry in the right
//! place is kept, and the others are removed once the new one exists.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;

use super::placement::{Placement, Topology};
use super::verification::LOCAL_ROUTE_TIMEOUT;
use super::{Addresses, Binding, BoundAddress, locked, record_expiry};
use crate::net::error::Error;
use crate::net::interface::LOOPBACK;
use crate::net::listed::{AddressEntry, AddressList, MarkedBy, entry_on};
use crate::net::mark::{host_prefix_length, mark};
use crate::net::routing::Uplinks;
use vipcast_base::ip_version::IpVersion;
use vipcast_base::time::{FOREVER, LATE, Until, lifetime};
use vipcast_runtime::clock;

const IPV4_HOST_LENGTH: u8 = IpVersion::V4.host_prefix_length();

impl Addresses {
    /// Finds the default routes and the node's own addresses, which decide where VIPs are placed.
    pub(super) async fn find_topology(&self, bindings: &[Binding], host_addresses: &AddressList) -> Topology {
        let uplinks = Uplinks::find(&self.handle).await;
        // A VIP left by an old kube-vip looks like a node address.
        let vips: BTreeSet<IpAddr> = bindings.iter().map(|binding| binding.address).collect();
        let non_vips = host_addresses.iter().filter(|(address, _)| !vips.contains(address));
        let entries = non_vips.flat_map(|(address, entries)| entries.iter().map(|entry| (*address, *entry)));
        Topology::new(uplinks, entries)
    }

    /// Where this process last bound the address.
    pub(super) fn placement(&self, address: IpAddr) -> Option<Placement> {
        locked(&self.bound).get(&address).map(|bound| bound.placement)
    }

    /// The prefix length for a VIP. An IPv4 VIP is a /32 unless the node has an address in the same subnet: as the
    /// primary address it would become the source address, and removing it would remove the secondary addresses too.
    pub(super) fn prefix_length_on(&self, address: IpAddr, index: u32, host_addresses: &AddressList) -> u8 {
        let length = self.configured_length(address);
        if address.is_ipv6() || length == IPV4_HOST_LENGTH {
            return length;
        }

        // Changing the prefix length would mean removing the address, so an existing /32 stays one.
        if entry_on(host_addresses.get(&address), index).is_some_and(|entry| entry.length == IPV4_HOST_LENGTH) {
            return IPV4_HOST_LENGTH;
        }

        let Ok(subnet) = IpNetwork::new(address, length) else { return IPV4_HOST_LENGTH };
        let in_subnet = host_addresses.iter().filter(|(other, _)| subnet.contains(**other));
        let mut entries = in_subnet.flat_map(|(_, entries)| entries);
        let has_node_address = entries.any(|entry| entry.index == index && entry.length == length && !entry.is_vip);
        if has_node_address { length } else { IPV4_HOST_LENGTH }
    }

    /// Binds a VIP for the interface with index `configured_index`. Returns whether the address was added.
    pub(super) async fn bind_one(
        &self,
        binding: &Binding,
        configured_index: u32,
        host_addresses: &AddressList,
        topology: &Topology,
    ) -> Result<bool, Error> {
        let address = binding.address;
        let entries = host_addresses.get(&address);
        let previous = self.placement(address);
        let is_relocated = topology.needs_loopback(address, configured_index, self.form.uses_arp);
        let placement = if is_relocated {
            topology.place(address, LOOPBACK, host_prefix_length(address))
        } else {
            topology.place(address, configured_index, self.prefix_length_on(address, configured_index, host_addresses))
        };

        // Add or update the entry on the chosen interface.
        let existing_entry = entry_on(entries, placement.index);
        let usable_entry = existing_entry.filter(|entry| is_usable(address, entry, placement, previous, topology));
        let is_up_to_date = usable_entry.is_some_and(|entry| entry.is_up_to_date(binding.until != Until::Forever));
        if !is_up_to_date {
            if let Some(entry) = usable_entry {
                // It may expire from now on.
                self.promote_secondaries_of(entry).await?;
            }
            // The kernel cannot change the scope, position or prefix length in place.
            let can_update = usable_entry.is_some_and(|entry| entry.length == placement.length);
            if existing_entry.is_some() && !can_update {
                self.remove_from_interface(address, placement.index, host_addresses).await?;
            }
            let is_as_recorded = can_update && previous == Some(placement);
            if !is_as_recorded || usable_entry.is_some_and(|entry| !entry.has_lifetime) {
                record_expiry(&self.bound, address, Until::Forever);
            }
            let is_bound = existing_entry.is_some_and(|entry| entry.marked_by == MarkedBy::ThisProcess);
            self.add(binding, placement, is_bound).await?;
        }
        self.relocated.update_if(|relocated| relocated.put(address, is_relocated));

        // Remove the address from other interfaces and its routes only now, so that it is never missing.
        for entry in entries.into_iter().flatten().filter(|entry| entry.index != placement.index) {
            if is_superseded(entry, configured_index, previous) {
                self.remove_stale(address, entry).await?;
            }
        }
        locked(&self.shared).routed.remove(&address);

        let is_new_entry = usable_entry.is_none();
        if is_new_entry && topology.hides_node_address(address, placement.index) {
            warn_node_address_hidden(address);
        }

        // An address that replaces this process's route has only changed its form.
        let was_route = entries.into_iter().flatten().any(AddressEntry::is_own_route);
        Ok(is_new_entry && !was_route)
    }

    /// Removes an address that is about to be added again. Its connections are not reset, so they survive.
    async fn remove_from_interface(
        &self,
        address: IpAddr,
        index: u32,
        host_addresses: &AddressList,
    ) -> Result<(), Error> {
        let mut entries = host_addresses.get(&address).cloned().unwrap_or_default();
        entries.retain(|entry| entry.route_of.is_none() && entry.is_removable(&[index].into()));
        self.remove_entries(address, entries).await?;
        Ok(())
    }

    /// Removes an entry that the newly bound address replaces.
    async fn remove_stale(&self, address: IpAddr, entry: &AddressEntry) -> Result<(), Error> {
        // The kernel adds the local route of an IPv6 address asynchronously. Until then, ours carries the traffic.
        if entry.route_of.is_some() && address.is_ipv6() {
            self.wait_local_route(address, clock::now() + LOCAL_ROUTE_TIMEOUT).await;
        }
        self.remove_entry(address, entry).await
    }

    /// Adds the address, or updates its mark and lifetime. `is_bound` is set if this process has already bound it, in
    /// which case it is removed if the deadline has passed, or if it could outlast that and no shorter lifetime fits.
    async fn add(&self, binding: &Binding, placement: Placement, mut is_bound: bool) -> Result<(), Error> {
        let address = binding.address;
        let Placement { index, length, scope } = placement;
        let until = binding.until;
        // The netlink thread sends what is queued without reading the clock, even after a pause of the process.
        let _slot = if until == Until::Forever { None } else { self.lifetime_slot.acquire().await.ok() };

        loop {
            let sent_at = clock::now();
            let Some(lifetime) = lifetime(until, sent_at) else {
                // The lifetime cannot be extended any more, but the lease may yet be renewed before it ends.
                let expires_in_time = locked(&self.bound).get(&address).is_some_and(|bound| bound.expires_by <= until);
                if expires_in_time && !until.is_over(sent_at) {
                    return Ok(());
                }
                // A delayed request may have extended the lifetime beyond the lease.
                if is_bound {
                    self.delete_address(address, index, length).await?;
                }
                return Err(Error::TooLate(address));
            };

            let mut request = self.handle.address().add(index, address, length).replace();
            request.message_mut().header.scope = scope;
            mark(request.message_mut(), &self.owner, lifetime);
            record_expiry(&self.bound, address, Until::Forever);
            request.execute().await.map_err(self.on_rejection("bind", address))?;
            is_bound = true;

            let interface = self.interface_of(binding).to_owned();
            locked(&self.bound).insert(address, BoundAddress { interface, placement, expires_by: Until::Forever });

            // The lifetime starts when the kernel processes the request, and allows only for a delay of `LATE`. A slower
            // request is repeated with a shorter lifetime.
            if lifetime == FOREVER || clock::now() < sent_at + LATE {
                record_expiry(&self.bound, address, until);
                return Ok(());
            }
        }
    }
}

/// Whether an existing entry can stay, given the `desired` placement and the one that this process last used.
fn is_usable(
    address: IpAddr,
    entry: &AddressEntry,
    desired: Placement,
    previous: Option<Placement>,
    topology: &Topology,
) -> bool {
    // Another running vipcast's address is never changed.
    if entry.marked_by == MarkedBy::OtherProcess {
        return true;
    }

    // Its prefix length may be wrong, and the link watch would list it as the node's own until it is removed.
    if entry.is_left_by_kube_vip {
        return false;
    }

    // Any other entry must be safe from source address selection, and in the right position.
    let has_safe_form = entry.is_never_source || previous == Some(desired);
    has_safe_form && !topology.is_misplaced(address, entry, desired)
}

/// Whether an entry on another interface, or a local route, is an earlier form of the VIP that has just been bound.
fn is_superseded(entry: &AddressEntry, configured_index: u32, previous: Option<Placement>) -> bool {
    // Before Linux 5.18 an address has no mark, so this process recognizes its own by where it has placed it.
    let was_placed_here = previous.is_some_and(|previous| previous.index == entry.index);
    let is_foreign = entry.marked_by == MarkedBy::OtherProcess;
    entry.is_removable(&[configured_index].into()) || (was_placed_here && !is_foreign)
}

fn warn_node_address_hidden(address: IpAddr) {
    tracing::warn!(
        vip = %address,
        event = "node_address_hidden",
        "Kubernetes may detect this VIP as the node IP; set --node-ip for kubelet, or bind VIPs on a dummy interface"
    );
}
