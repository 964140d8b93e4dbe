//! Divides the packet marks, routing tables and rule priorities among the networks of all processes on a host.

use std::io::{self, ErrorKind};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use crate::net::MarkMask;

const MAX_SLOTS: u32 = 16;
/// The first routing table and the first rule priority.
pub(super) const BASE_NUMBER: u32 = 1180;
const RULES_PER_SLOT: u32 = 4;

/// A small number that identifies one network on this host. Its packet marks, routing table and rule priorities are
/// derived from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::net) struct Slot(u32);

impl Slot {
    /// The slot that uses this routing table, if any.
    pub(super) fn of_table(table: u32) -> Option<Self> {
        Self::from_number(table.checked_sub(BASE_NUMBER)?)
    }

    /// The slot that uses this rule priority, if any.
    pub(super) fn of_priority(priority: u32) -> Option<Self> {
        Self::from_number(priority.checked_sub(BASE_NUMBER)? / RULES_PER_SLOT)
    }

    const fn from_number(number: u32) -> Option<Self> {
        if number < MAX_SLOTS { Some(Self(number)) } else { None }
    }

    pub(super) const fn table(self) -> u32 {
        BASE_NUMBER + self.0
    }

    pub(super) const fn first_priority(self) -> u32 {
        BASE_NUMBER + self.0 * RULES_PER_SLOT
    }

    pub(in crate::net) const fn number(self) -> u32 {
        self.0
    }
}

/// Exclusive use of a slot. It is an abstract Unix socket, which all pods in the host's network namespace see and which
/// disappears with the process.
#[derive(Debug)]
pub(super) struct Claim {
    slot: Slot,
    _socket: UnixDatagram,
}

impl Claim {
    pub(super) fn new(slot: Slot) -> io::Result<Self> {
        let name = SocketAddr::from_abstract_name(format!("vipcast-return-path-{}", slot.0))?;
        Ok(Self { slot, _socket: UnixDatagram::bind_addr(&name)? })
    }

    /// Claims the first free slot for which `mask` has a mark.
    pub(super) fn first_free(mask: MarkMask) -> io::Result<Self> {
        let count = mask.networks().min(MAX_SLOTS);
        for slot in (0..count).map(Slot) {
            match Self::new(slot) {
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                result => return result,
            }
        }
        let remedy = if count < MAX_SLOTS { "; add a free bit to --fwmarkMask" } else { "" };
        Err(io::Error::other(format!("all {count} are in use on this node{remedy}")))
    }

    pub(super) const fn slot(&self) -> Slot {
        self.slot
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reserved_tables_and_priorities_belong_to_a_slot() {
        let first = Some(Slot(0));
        let last = Some(Slot(15));
        assert_eq!([1179, 1180, 1195, 1196].map(Slot::of_table), [None, first, last, None]);
        assert_eq!([1179, 1183, 1243, 1244, u32::MAX].map(Slot::of_priority), [None, first, last, None, None]);
    }
}
