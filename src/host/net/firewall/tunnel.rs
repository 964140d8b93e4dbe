//! The rules that admit packets to a tunnel. Its tc filter drops all others.

use netlink_packet_netfilter::nftables::InetHookNumber::{LocalIn, PreRouting};

use super::batch::{Batch, ChainType};
use super::expr::{Field, Statement, set_packet_mark};
use crate::host::net::vxlan::ADMITTED;

/// The chain that sees only the packets that every filter has accepted.
pub(super) const ACCEPTED: &str = "accepted";
const DECAPSULATED: &str = "decapsulated";

/// Only the confirmation of conntrack entries comes later.
const AFTER_ALL_FILTERS: i32 = libc::NF_IP_PRI_LAST - 1;
/// Precedes the earliest standard priority, that of `raw` before defragmentation.
const BEFORE_ALL_FILTERS: i32 = -500;

/// Adds the chain [`ACCEPTED`], and one that clears the mark of the packets from the tunnel `interface`.
pub(super) fn add_gate_chains(batch: &mut Batch, interface: &str) {
    batch.add_chain(ACCEPTED, ChainType::Filter, LocalIn, AFTER_ALL_FILTERS);
    batch.add_chain(DECAPSULATED, ChainType::Filter, PreRouting, BEFORE_ALL_FILTERS);
    batch.add_rule(DECAPSULATED, [Field::InputName.is_interface(interface), set_packet_mark(0)]);
}

/// Lets an outer packet through the tc filter. It belongs in the chain [`ACCEPTED`].
pub(super) fn admit() -> Statement {
    set_packet_mark(ADMITTED)
}
