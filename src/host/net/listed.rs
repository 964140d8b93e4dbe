//! Decides whether an address in the kernel's list may be updated or removed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use rtnetlink::packet_route::address::AddressScope;

/// The kernel's entries for each address. An address can be on several interfaces, and can also be a local route.
pub(super) type AddressList = BTreeMap<IpAddr, Vec<AddressEntry>>;

/// A compact summary of an address in the kernel's list.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct AddressEntry {
    pub(super) index: u32,
    pub(super) length: u8,
    pub(super) scope: AddressScope,
    /// The position in the kernel's address list.
    pub(super) position: usize,
    pub(super) is_node_address: bool,
    /// It has the prefix length and flags of a vipcast or kube-vip VIP.
    pub(super) is_vip: bool,
    /// This process bound it.
    pub(super) is_this_process: bool,
    /// Another running vipcast bound it.
    pub(super) has_other_owner: bool,
    /// This process bound it, or a vipcast that has exited.
    pub(super) is_ours: bool,
    pub(super) is_never_source: bool,
    /// It is on `lo` with the metric of a process that has exited. Before Linux 5.18, only this identifies a relocated
    /// VIP.
    pub(super) is_left_on_loopback: bool,
    /// It is a local route with this owner, and on no interface.
    pub(super) route_of: Option<u32>,
}

impl AddressEntry {
    /// Whether it is a VIP on one of these interfaces, or one that an earlier process relocated to `lo`.
    pub(super) fn is_vip_on(&self, interfaces: &BTreeSet<u32>) -> bool {
        self.is_vip && (interfaces.contains(&self.index) || self.is_left_on_loopback)
    }

    /// Whether a correctly bound address needs no update. Another running vipcast's address is never changed. An
    /// expiring address is renewed even without a mark, because kernels before 5.18 do not store one.
    pub(super) const fn is_up_to_date(&self, expires: bool) -> bool {
        if self.has_other_owner {
            return true;
        }
        // The address of a vipcast that has exited must get this process's mark.
        let has_stale_mark = self.is_ours && !self.is_this_process;
        !expires && !has_stale_mark
    }

    /// Whether it is a local route of this process.
    pub(super) const fn is_own_route(&self) -> bool {
        self.is_this_process && self.route_of.is_some()
    }

    /// Whether the address may be removed. Another running vipcast's address never is.
    pub(super) fn is_removable(&self, interfaces: &BTreeSet<u32>) -> bool {
        self.is_ours || (!self.has_other_owner && self.is_vip_on(interfaces))
    }
}

/// The entry on the interface with this index.
pub(super) fn entry(listed: Option<&Vec<AddressEntry>>, index: u32) -> Option<&AddressEntry> {
    listed.into_iter().flatten().find(|entry| entry.index == index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiring_address_is_renewed_with_or_without_a_mark() {
        let index = 1;
        let length = 32;
        let is_vip = true;
        let is_never_source = true;
        let is_current = |is_this_process, has_other_owner, is_ours| {
            let listed = AddressEntry {
                index,
                length,
                is_vip,
                is_this_process,
                has_other_owner,
                is_ours,
                is_never_source,
                ..AddressEntry::default()
            };
            [false, true].map(|expires| listed.is_up_to_date(expires))
        };
        // Owned by this process, by a running one, by a dead one, and unmarked.
        assert_eq!([is_current(true, false, true), is_current(false, true, false)], [[true, false], [true, true]]);
        assert_eq!([is_current(false, false, true), is_current(false, false, false)], [[false, false], [true, false]]);
    }

    #[test]
    fn an_address_of_another_running_process_is_not_removed() {
        let index = 1;
        let length = 32;
        let is_vip = true;
        let is_never_source = true;
        let is_this_process = false;
        let is_removable = |has_other_owner, is_ours| {
            let listed = AddressEntry {
                index,
                length,
                is_vip,
                is_this_process,
                has_other_owner,
                is_ours,
                is_never_source,
                ..AddressEntry::default()
            };
            [1, 2].map(|place| listed.is_removable(&[place].into()))
        };
        // Owned by a running process, by a dead one, and unmarked.
        assert_eq!(
            [is_removable(true, false), is_removable(false, true), is_removable(false, false)],
            [[false; 2], [true; 2], [true, false]]
        );
    }
}
