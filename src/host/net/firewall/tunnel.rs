//! The rules that admit packets to a tunnel. Its tc filter drops all others.

use std::collections::BTreeSet;
use std::net::IpAddr;

use netlink_packet_netfilter::nftables::InetHookNumber::{Forward, LocalIn, PreRouting};

use super::batch::{Batch, ChainType};
use super::expr::{Field, Statement, in_family, in_set, set_packet_mark, verdict};
use super::sets::{add_addresses, family_set_name};
use crate::net::vxlan::ADMITTED;
use vipcast_base::ip_version::IpVersion;
use vipcast_wire::udp::UDP;

/// The chain that sees only the packets that every filter has accepted.
pub(super) const ACCEPTED: &str = "accepted";
const DECAPSULATED: &str = "decapsulated";
const TUNNEL_GUARD: &str = "tunnel-guard";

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

pub(super) fn to_tunnel_port(family: IpVersion, port: u16) -> Statement {
    [Field::Protocol.is(&[UDP]), Field::DestinationPort.is(&port.to_be_bytes()), in_family(family)].concat()
}

/// Drops a packet for the tunnel of a node in the set `nodes`. It belongs in a forward chain, because masquerading would
/// then give a pod's packet the address of this node.
pub(super) fn drop_forwarded(family: IpVersion, port: u16, nodes: &str) -> Statement {
    [to_tunnel_port(family, port), in_set(&[Field::Destination(family)], nodes), verdict(libc::NF_DROP)].concat()
}

/// Keeps this node from forwarding packets to the tunnels of the `nodes`.
pub(super) fn add_tunnel_guard(batch: &mut Batch, nodes: &BTreeSet<IpAddr>, port: u16) {
    batch.add_chain(TUNNEL_GUARD, ChainType::Filter, Forward, libc::NF_IP_PRI_MANGLE);
    for family in IpVersion::ALL {
        let set = &family_set_name("nodes", family);
        add_addresses(batch, set, family, nodes.iter(), None);
        batch.add_rule(TUNNEL_GUARD, [drop_forwarded(family, port, set)]);
    }
}
