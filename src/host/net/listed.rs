//! The entries of the kernel's address list, and the rules for which of them vipcast may update or remove.
//!
//! Several vipcast processes and kube-vip can share a host. Each vipcast [marks](super::mark) its addresses, so an
//! entry shows whose it is.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use rtnetlink::packet_route::address::AddressScope;

/// The kernel's entries for each address. An address can be on several interfaces, and can also be a local route.
pub(super) type AddressList = BTreeMap<IpAddr, Vec<AddressEntry>>;

/// The vipcast process whose mark an address carries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum MarkedBy {
    /// Another program bound the address, or the kernel does not store marks.
    #[default]
    Nobody,
    ThisProcess,
    /// Another vipcast that is running.
    OtherProcess,
    /// A vipcast that has exited, whose addresses any other may adopt or remove.
    ExitedProcess,
}

/// A compact summary of an address in the kernel's list.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct AddressEntry {
    /// The index of the interface.
    pub(super) index: u32,
    /// The prefix length.
    pub(super) length: u8,
    pub(super) scope: AddressScope,
    /// The position in the kernel's address list.
    pub(super) position: usize,
    /// Whether the address could be the node's own IP, which a VIP never is.
    pub(super) is_node_address: bool,
    /// Whether the address has the prefix length and flags of a vipcast or kube-vip VIP.
    pub(super) is_vip: bool,
    pub(super) marked_by: MarkedBy,
    /// Whether the address is bound in a way that keeps the kernel from choosing it as a source address.
    pub(super) is_never_source: bool,
    /// Whether it is the primary IPv4 address of a subnet, with which the kernel may remove the others.
    pub(super) is_primary: bool,
    /// Whether the kernel will remove the address.
    pub(super) has_lifetime: bool,
    /// Whether the address is on `lo` with the metric of a process that has exited. Before Linux 5.18, only this
    /// identifies a relocated VIP.
    pub(super) is_left_on_loopback: bool,
    /// Whether kube-vip has left the address with a subnet's prefix length.
    pub(super) is_left_by_kube_vip: bool,
    /// If the entry is a local route instead of an address on an interface, the number of the process that owns it.
    pub(super) route_of: Option<u32>,
}

impl AddressEntry {
    /// Whether it is a VIP on one of these interfaces, or one that is recognized wherever an earlier process left it.
    pub(super) fn is_vip_on(&self, interfaces: &BTreeSet<u32>) -> bool {
        self.is_vip && (interfaces.contains(&self.index) || self.is_left_on_loopback || self.is_left_by_kube_vip)
    }

    /// Whether a correctly bound address needs no update. Another running vipcast's address is never changed. An
    /// expiring address is renewed even without a mark, because kernels before 5.18 do not store one. A
    /// permanent one must lose the lifetime that it has got while it was retained.
    pub(super) const fn is_up_to_date(&self, expires: bool) -> bool {
        match self.marked_by {
            MarkedBy::OtherProcess => true,
            // The address must get this process's mark.
            MarkedBy::ExitedProcess => false,
            MarkedBy::ThisProcess | MarkedBy::Nobody => !expires && !self.has_lifetime,
        }
    }

    /// Whether this process has marked it, or a vipcast that has exited.
    pub(super) const fn is_ours_or_abandoned(&self) -> bool {
        matches!(self.marked_by, MarkedBy::ThisProcess | MarkedBy::ExitedProcess)
    }

    /// Whether it is a local route of this process.
    pub(super) const fn is_own_route(&self) -> bool {
        matches!(self.marked_by, MarkedBy::ThisProcess) && self.route_of.is_some()
    }

    /// Whether the address may be removed. Without a mark, it must look like a VIP on one of `interfaces`.
    pub(super) fn is_removable(&self, interfaces: &BTreeSet<u32>) -> bool {
        match self.marked_by {
            MarkedBy::ThisProcess | MarkedBy::ExitedProcess => true,
            MarkedBy::OtherProcess => false,
            MarkedBy::Nobody => self.is_vip_on(interfaces),
        }
    }
}

/// The entry on the interface with this index.
pub(super) fn entry_on(listed: Option<&Vec<AddressEntry>>, index: u32) -> Option<&AddressEntry> {
    listed.into_iter().flatten().find(|entry| entry.index == index)
}

#[cfg(test)]
mod tests {
    use super::*;

    // Interface indexes.
    const ETH: u32 = 2;
    const OTHER_ETH: u32 = 3;

    /// A correctly bound VIP on [`ETH`].
    fn vip(marked_by: MarkedBy) -> AddressEntry {
        AddressEntry { index: ETH, length: 32, is_vip: true, marked_by, is_never_source: true, ..Default::default() }
    }

    #[test]
    fn an_expiring_address_is_renewed_with_or_without_a_mark() {
        // As a permanent address, and as one that expires.
        let is_up_to_date = |marked_by| [false, true].map(|expires| vip(marked_by).is_up_to_date(expires));
        assert_eq!(is_up_to_date(MarkedBy::ThisProcess), [true, false]);
        assert_eq!(is_up_to_date(MarkedBy::OtherProcess), [true, true]);
        assert_eq!(is_up_to_date(MarkedBy::ExitedProcess), [false, false]);
        assert_eq!(is_up_to_date(MarkedBy::Nobody), [true, false]);
        assert!(!AddressEntry { has_lifetime: true, ..vip(MarkedBy::ThisProcess) }.is_up_to_date(false));
    }

    #[test]
    fn an_address_of_another_running_process_is_not_removed() {
        // If its interface is the configured one, and if it is not.
        let is_removable = |marked_by| [ETH, OTHER_ETH].map(|index| vip(marked_by).is_removable(&[index].into()));
        assert_eq!(is_removable(MarkedBy::OtherProcess), [false, false]);
        assert_eq!(is_removable(MarkedBy::ExitedProcess), [true, true]);
        assert_eq!(is_removable(MarkedBy::Nobody), [true, false]);
    }
}
