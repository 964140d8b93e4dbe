//! The rules for what comes out of the tunnel. They accept the packets of known connections, and pass the others on.
//! The last node resets them.

use netlink_packet_netfilter::nftables::InetHookNumber::{Forward, PreRouting};

use super::matches::{
    accept, discard, is_among, is_for_address, is_for_any, is_icmp, is_not_tcp, is_too_big, unknown_segments,
    unknown_states,
};
use crate::net::firewall::batch::{Batch, ChainType};
use crate::net::firewall::egress::DNAT;
use crate::net::firewall::expr::{
    ESTABLISHED, Field, INVALID, RELATED, Statement, duplicate_to, has_state, octets, padded_name, reset,
};
use crate::net::firewall::rules::BEFORE_KUBE_PROXY;
use crate::net::firewall::tunnel::{ACCEPTED, add_gate_chains, admit};
use crate::net::relay::{LAST_TTL, NAME, Oversize, Plan, echo_request, gateway, probe_source};
use crate::net::vxlan::Hop;
use vipcast_base::ip_version::IpVersion;
use vipcast_wire::udp::UDP;

pub(super) const CHAIN: &str = "receiver";
const FORWARD: &str = "forward";

/// Adds the receiver. The tunnel on `port` admits the packets of nodes that meet `condition`.
pub(super) fn add(batch: &mut Batch, family: IpVersion, plan: &Plan, port: u16, condition: Statement) {
    admit_nodes(batch, family, plan, port, condition);

    batch.add_chain(CHAIN, ChainType::Filter, PreRouting, BEFORE_KUBE_PROXY + 1);
    batch.add_rule(CHAIN, [Field::InputName.is_not(&padded_name(NAME)), accept()]);
    add_probes(batch, family, plan);
    add_errors(batch, family, plan);
    batch.add_rule(CHAIN, [is_not_tcp(), discard()]);
    add_segments(batch, family, plan);
    batch.add_rule(CHAIN, [discard()]);

    // A segment that is still addressed to the Service would be routed back to the owner.
    batch.add_chain(FORWARD, ChainType::Filter, Forward, libc::NF_IP_PRI_MANGLE);
    batch.add_rule(FORWARD, [Field::InputName.is_interface(NAME), Field::Status.lacks(DNAT), discard()]);
}

fn admit_nodes(batch: &mut Batch, family: IpVersion, plan: &Plan, port: u16, condition: Statement) {
    add_gate_chains(batch, NAME);
    // `meta nfproto` must not be used here: in an `ip` table it makes `nft list` abort.
    let is_tunnel = [Field::Protocol.is(&[UDP]), Field::DestinationPort.is(&port.to_be_bytes())].concat();
    // A pod's own node drops only its packets to Nodes' addresses, so no other address may lead here, such as a VIP.
    let is_from_node = is_among(batch, family, Field::Source(family), &plan.nodes);
    let is_to_node = is_among(batch, family, Field::Destination(family), &plan.nodes);
    if let (Some(is_from_node), Some(is_to_node)) = (is_from_node, is_to_node) {
        batch.add_rule(ACCEPTED, [is_tunnel.clone(), is_from_node, is_to_node, condition, admit(), accept()]);
    }
    batch.add_rule(ACCEPTED, [is_tunnel, discard()]);
}

fn add_probes(batch: &mut Batch, family: IpVersion, plan: &Plan) {
    batch.add_rule(CHAIN, [Field::Source(family).is(&octets(probe_source(family))), discard()]);
    if let Some(is_from_node) = is_among(batch, family, Field::Source(family), &plan.nodes) {
        batch.add_rule(CHAIN, [is_icmp(family, echo_request(family)), is_from_node, accept()]);
    }
}

/// An error about a reply visits the nodes as a segment does, until conntrack relates it to a connection.
fn add_errors(batch: &mut Batch, family: IpVersion, plan: &Plan) {
    if let Some(is_selected) = is_for_address(batch, family, &plan.received) {
        batch.add_rule(CHAIN, [is_too_big(family), is_selected, has_state(RELATED), accept()]);
    }
    for (hop, destinations) in &plan.onward {
        let Some(is_selected) = is_for_address(batch, family, destinations) else { continue };
        batch.add_rule(CHAIN, [is_too_big(family), is_selected, has_state(INVALID), pass_on(*hop, family)]);
    }
}

fn add_segments(batch: &mut Batch, family: IpVersion, plan: &Plan) {
    let mut add_rule = |destinations, statements: &[Statement]| {
        if let Some(is_selected) = is_for_any(batch, family, destinations) {
            batch.add_rule(CHAIN, [is_selected, statements.concat()]);
        }
    };
    add_rule(&plan.received, &[has_state(ESTABLISHED), accept()]);
    for is_unknown in unknown_segments() {
        for (hop, destinations) in &plan.onward {
            add_rule(destinations, &[is_unknown.clone(), pass_on(*hop, family)]);
        }
    }
    add_rule(&plan.received, &[has_state(unknown_states()), reset()]);
}

/// Sends a packet to the next node, unless this is its last visit. The first node has dealt with its size.
fn pass_on(hop: Hop, family: IpVersion) -> Statement {
    let may_continue = Field::Ttl(family).is_not(&[LAST_TTL]);
    [may_continue, duplicate_to(gateway(hop, family, Oversize::Fragment)), discard()].concat()
}
