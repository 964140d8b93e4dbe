//! Numbers the packet marks, routing tables and rule priorities, and shares them among the processes on a host.

use std::io::{self, ErrorKind};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The bits of the packet and connection marks that vipcast changes.
pub(in crate::net) const MARK_MASK: u32 = 0x7e;
/// Set in every mark, so that the small numbers that administrators choose never match.
const MARKED: u32 = 0x40;
/// Set if the packet's other endpoint is also reached through the network's interface.
const HAIRPIN: u32 = 0x20;
const SLOTS: u32 = 16;
/// The first routing table and the first rule priority.
pub(super) const FIRST: u32 = 1180;
const RULES_PER_SLOT: u32 = 4;

/// The numbers of one network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::net) struct Slot(u32);

impl Slot {
    pub(super) fn of_table(table: u32) -> Option<Self> {
        table.checked_sub(FIRST).filter(|number| *number < SLOTS).map(Self)
    }

    pub(super) fn of_priority(priority: u32) -> Option<Self> {
        Self::of_table(FIRST + priority.checked_sub(FIRST)? / RULES_PER_SLOT)
    }

    pub(super) const fn table(self) -> u32 {
        FIRST + self.0
    }

    pub(super) const fn first_priority(self) -> u32 {
        FIRST + self.0 * RULES_PER_SLOT
    }

    pub(in crate::net) const fn mark(self) -> u32 {
        MARKED | self.0 << 1
    }

    pub(in crate::net) const fn hairpin_mark(self) -> u32 {
        self.mark() | HAIRPIN
    }

    /// The mask under which both marks equal [`Self::mark`].
    pub(super) const fn either_mask() -> u32 {
        MARK_MASK & !HAIRPIN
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

    pub(super) fn first_free() -> io::Result<Self> {
        let is_taken =
            |claim: &io::Result<Self>| claim.as_ref().is_err_and(|error| error.kind() == ErrorKind::AddrInUse);
        let free = (0..SLOTS).map(Slot).map(Self::new).find(|claim| !is_taken(claim));
        free.unwrap_or_else(|| Err(io::Error::other(format!("all {SLOTS} are in use on this node"))))
    }

    pub(super) const fn slot(&self) -> Slot {
        self.slot
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn marks_are_distinct_and_avoid_the_bits_of_other_programs() {
        let marks: BTreeSet<u32> = (0..SLOTS).map(Slot).flat_map(|slot| [slot.mark(), slot.hairpin_mark()]).collect();
        assert_eq!((marks.len(), marks.iter().fold(0, |all, mark| all | mark)), (32, MARK_MASK));
        let (kube_proxy, calico, cilium_magic, portmap, aws) = (0xc000, 0xffff_0000, 0x0f00, 0x2000, 0x80);
        assert_eq!(MARK_MASK & (kube_proxy | calico | cilium_magic | portmap | aws), 0);
    }

    #[test]
    fn only_reserved_tables_and_priorities_belong_to_a_slot() {
        let (first, last) = (Some(Slot(0)), Some(Slot(15)));
        assert_eq!([1179, 1180, 1195, 1196].map(Slot::of_table), [None, first, last, None]);
        assert_eq!([1179, 1183, 1243, 1244, u32::MAX].map(Slot::of_priority), [None, first, last, None, None]);
    }
}
