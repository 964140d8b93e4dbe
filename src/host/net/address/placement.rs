//! Chooses the interface and scope of a VIP so that it never becomes the node's own IP.
//!
//! Without `--node-ip`, kubelet, kubeadm and the API server take the first global unicast address that the kernel lists
//! on the default route's interface, or on `lo` if that interface has none. They prefer IPv4 and ignore scope and flags
//! (`ChooseHostInterface` in k8s.io/apimachinery).
//!
//! - The kernel lists IPv4 addresses by scope, narrowest first, then oldest first. Source address selection uses the
//!   same order. A VIP therefore takes the scope of the node's address and is added after it.
//! - The kernel always lists the newest global IPv6 address first. If Kubernetes would choose it, the VIP goes on `lo`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use rtnetlink::packet_route::address::AddressScope;

use crate::net::interface::LOOPBACK;
use crate::net::listed::AddressEntry;
use crate::net::routing::Uplinks;
use vipcast_base::ip_version::IpVersion;

/// Where and how a VIP is bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Placement {
    /// The index of the interface.
    pub(super) index: u32,
    /// The prefix length.
    pub(super) length: u8,
    pub(super) scope: AddressScope,
}

/// The node's own addresses and default routes.
#[derive(Debug)]
pub(super) struct Topology {
    uplinks: Uplinks,
    /// The first node address by interface index and IP version.
    first_node_addresses: BTreeMap<(u32, IpVersion), AddressEntry>,
}

impl Topology {
    pub(super) fn new(uplinks: Uplinks, addresses: impl IntoIterator<Item = (IpAddr, AddressEntry)>) -> Self {
        let mut first_node_addresses = BTreeMap::new();
        for (address, entry) in addresses.into_iter().filter(|(_, entry)| entry.is_node_address) {
            let earliest = first_node_addresses.entry((entry.index, IpVersion::of(address))).or_insert(entry);
            if entry.position < earliest.position {
                *earliest = entry;
            }
        }
        Self { uplinks, first_node_addresses }
    }

    fn node_address(&self, vip: IpAddr, index: u32) -> Option<&AddressEntry> {
        self.first_node_addresses.get(&(index, IpVersion::of(vip)))
    }

    /// The interface on which Kubernetes looks for the node IP, if it chooses the family of `vip`.
    fn uplink(&self, vip: IpAddr) -> Option<u32> {
        match vip {
            IpAddr::V4(_) => self.uplinks.v4,
            // Kubernetes prefers IPv4.
            IpAddr::V6(_) if self.uplinks.v4.is_some() => None,
            IpAddr::V6(_) => self.uplinks.v6,
        }
    }

    /// Whether a VIP configured for interface `index` must be bound on `lo` instead.
    pub(super) fn needs_loopback(&self, vip: IpAddr, index: u32, uses_arp: bool) -> bool {
        // Kubernetes does not look at other interfaces.
        if self.uplink(vip) != Some(index) {
            return false;
        }
        let has_node_address = |index| self.node_address(vip, index).is_some();
        match vip {
            // On an uplink without an address, the VIP would be found before the node's address on `lo`. But with
            // `arp_ignore` the kernel would not answer ARP requests for an address on `lo`.
            IpAddr::V4(_) => !uses_arp && !has_node_address(index) && has_node_address(LOOPBACK),
            // The kernel would list the VIP ahead of the node's address.
            IpAddr::V6(_) => has_node_address(index),
        }
    }

    /// Whether Kubernetes would still choose a VIP bound on `index` over a node address on `lo`.
    pub(super) fn hides_node_address(&self, vip: IpAddr, index: u32) -> bool {
        let Some(uplink) = self.uplink(vip) else { return false };
        let node_ip_is_on_loopback =
            self.node_address(vip, uplink).is_none() && self.node_address(vip, LOOPBACK).is_some();
        // Kubernetes looks at the uplink first. On `lo`, only a new IPv6 address is listed ahead of the node's.
        let is_found_first = index == uplink || (index == LOOPBACK && vip.is_ipv6());
        node_ip_is_on_loopback && is_found_first
    }

    /// The node address that the VIP must follow. The order on `lo` is irrelevant while the uplink has an address.
    fn predecessor(&self, vip: IpAddr, index: u32) -> Option<&AddressEntry> {
        let has_node_address = self.uplink(vip).is_some_and(|uplink| self.node_address(vip, uplink).is_some());
        if index == LOOPBACK && has_node_address {
            return None;
        }
        self.node_address(vip, index)
    }

    /// Chooses the scope of a VIP on interface `index`. Only an IPv4 /32 can have a narrower one than global.
    pub(super) fn place(&self, vip: IpAddr, index: u32, length: u8) -> Placement {
        if vip.is_ipv6() || length < IpVersion::V4.host_prefix_length() {
            return Placement { index, length, scope: AddressScope::Universe };
        }

        let scope = match self.predecessor(vip, index) {
            // Within one scope, the kernel lists the older address first.
            Some(node) => node.scope,
            // With no node address ahead of it, only scope host keeps the VIP from being a source address.
            None => AddressScope::Host,
        };
        Placement { index, length, scope }
    }

    /// Whether a bound VIP must be removed and added again: the kernel cannot change scope or order in place.
    pub(super) fn is_misplaced(&self, vip: IpAddr, entry: &AddressEntry, desired: Placement) -> bool {
        // The newest IPv6 address is always listed first, so adding it again would not help.
        if vip.is_ipv6() {
            return false;
        }
        match self.predecessor(vip, entry.index) {
            Some(node) => entry.position < node.position,
            None => entry.scope != desired.scope,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use super::*;

    const V4: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
    const V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1));
    // Interface indexes.
    const ETH: u32 = 2;
    const OTHER_ETH: u32 = 3;
    /// The position of the node's addresses in the kernel's list.
    const NODE_POSITION: usize = 5;
    // The values of `uses_arp`.
    const WITH_ARP: bool = true;
    const WITHOUT_ARP: bool = false;

    /// A node with addresses of both families on `index`. Its IPv6 default route uses [`ETH`].
    fn node(index: u32, v4_uplink: Option<u32>) -> Topology {
        let entry = AddressEntry { index, position: NODE_POSITION, is_node_address: true, ..AddressEntry::default() };
        Topology::new(Uplinks { v4: v4_uplink, v6: Some(ETH) }, [(V4, entry), (V6, entry)])
    }

    #[test]
    fn an_ipv4_vip_follows_the_node_address_or_has_scope_host() {
        use AddressScope::{Host, Universe};
        let node = node(ETH, Some(ETH));
        assert_eq!([ETH, LOOPBACK].map(|index| node.place(V4, index, 32).scope), [Universe, Host]);
        let is_misplaced = |(index, position, scope)| {
            node.is_misplaced(
                V4,
                &AddressEntry { index, position, scope, ..AddressEntry::default() },
                node.place(V4, index, 32),
            )
        };
        let (before_node, after_node) = (NODE_POSITION - 1, NODE_POSITION + 1);
        assert_eq!(
            [(ETH, before_node, Host), (ETH, before_node, Universe), (LOOPBACK, 1, Universe)].map(is_misplaced),
            [true; 3]
        );
        assert_eq!([(ETH, after_node, Universe), (LOOPBACK, 1, Host)].map(is_misplaced), [false; 2]);
    }

    #[test]
    fn a_vip_on_loopback_has_scope_host_unless_the_node_ip_is_there() {
        let entry = |index| (V4, AddressEntry { index, is_node_address: true, ..AddressEntry::default() });
        let numbered = Topology::new(Uplinks { v4: Some(ETH), v6: None }, [LOOPBACK, ETH].map(entry));
        let scopes = [numbered, node(LOOPBACK, Some(ETH))].map(|node| node.place(V4, LOOPBACK, 32).scope);
        assert_eq!(scopes, [AddressScope::Host, AddressScope::Universe]);
    }

    #[test]
    fn a_vip_moves_to_loopback_only_if_kubernetes_would_choose_it() {
        let moves = |node: Topology, index, arp| [V4, V6].map(|vip| node.needs_loopback(vip, index, arp));
        assert_eq!(moves(node(ETH, Some(ETH)), ETH, WITHOUT_ARP), [false, false]);
        assert_eq!(moves(node(ETH, None), ETH, WITH_ARP), [false, true]);
        assert_eq!(moves(node(OTHER_ETH, None), OTHER_ETH, WITH_ARP), [false, false]);
        assert_eq!(moves(node(LOOPBACK, Some(ETH)), ETH, WITHOUT_ARP), [true, false]);
        assert_eq!(moves(node(LOOPBACK, Some(ETH)), ETH, WITH_ARP), [false, false]);
    }

    #[test]
    fn unsafe_placements_on_unnumbered_nodes_are_detected() {
        let hides = |node: Topology, vip| [LOOPBACK, ETH, OTHER_ETH].map(|index| node.hides_node_address(vip, index));
        assert_eq!(hides(node(LOOPBACK, None), V6), [true, true, false]);
        assert_eq!(hides(node(LOOPBACK, Some(ETH)), V4), [false, true, false]);
        assert_eq!(hides(node(ETH, None), V6), [false; 3]);
    }
}
