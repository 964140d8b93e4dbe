//! The rules that pass unknown segments, and the errors about their replies, into the tunnel.

use std::time::Duration;

use netlink_packet_netfilter::nftables::InetHookNumber::{LocalOut, PostRouting, PreRouting};

use super::matches::{accept, discard, is_for_address, is_for_any, is_not_tcp, is_too_big, unknown_segments};
use crate::net::firewall::batch::{Batch, ChainType, KeyType};
use crate::net::firewall::expr::{
    Field, INVALID, IPPROTO_TCP, Statement, TCP_SYN, UNTRACKED, duplicate_to, has_state, in_set, not_in_set, octets,
    padded_name, set_ttl, untrack, update_set,
};
use crate::net::firewall::rules::{BEFORE_KUBE_PROXY, icmp};
use crate::net::firewall::sets::intervals;
use crate::net::firewall::{OUTPUT, POSTROUTING};
use crate::net::interface::LOOPBACK_NAME;
use crate::net::relay::{LAST_TTL, NAME, Oversize, Plan, Start, gateway, probe_source};
use vipcast_base::ip_version::IpVersion;

const CHAIN: &str = "sender";

/// The set of the connections whose segments have entered the tunnel. The kernel limits it to 65,535 elements.
pub(super) const CONNECTIONS: &str = "connections";
const CONNECTION_LIFETIME: Duration = Duration::from_secs(300);

/// The set of the clients that were told the tunnel's MTU. It outlasts several retransmissions.
const NOTIFIED: &str = "notified";
const NOTIFIED_LIFETIME: Duration = Duration::from_secs(30);
/// The set of those among them whose larger segments may still be in flight.
const ADAPTING: &str = "adapting";
const ADAPTING_LIFETIME: Duration = Duration::from_millis(500);
/// The set of the clients that still sent larger segments after that.
const FRAGMENTED: &str = "fragmented";

/// Adds the sender. It passes on only the packets that meet `condition`.
pub(super) fn add(batch: &mut Batch, family: IpVersion, plan: &Plan, condition: &Statement) {
    batch.add_chain(OUTPUT, ChainType::Filter, LocalOut, libc::NF_IP_PRI_RAW);
    // The probes must meet the same firewall rules as the copies, which are untracked.
    batch.add_rule(OUTPUT, [is_relayed_segment(), untrack()]);
    detect_blocked_errors(batch, family);

    batch.add_chain(CHAIN, ChainType::Filter, PreRouting, BEFORE_KUBE_PROXY + 2);
    add_errors(batch, family, plan, condition);
    batch.add_rule(CHAIN, [is_not_tcp(), accept()]);
    batch.add_rule(CHAIN, [Field::TcpFlags.has_any(&[TCP_SYN]), accept()]);
    skip_other_clients(batch, family, plan);
    add_segments(batch, family, plan, condition);

    batch.add_chain(POSTROUTING, ChainType::Filter, PostRouting, libc::NF_IP_PRI_FILTER);
    drop_misrouted_copies(batch, family, plan);
    record_connections(batch, family);
}

/// Finds the clients that ignore "packet too big", or never receive it. Their uploads would hang without fragments.
fn detect_blocked_errors(batch: &mut Batch, family: IpVersion) {
    batch.add_dynamic_set(NOTIFIED, KeyType::address(family), NOTIFIED_LIFETIME);
    batch.add_dynamic_set(ADAPTING, KeyType::address(family), ADAPTING_LIFETIME);
    batch.add_dynamic_set(FRAGMENTED, KeyType::address(family), CONNECTION_LIFETIME);

    let client = Field::Destination(family);
    let notify = [update_set(ADAPTING, &[client]), update_set(NOTIFIED, &[client])].concat();
    batch.add_rule(OUTPUT, [is_too_big(family), not_in_set(client, NOTIFIED), notify]);
    batch.add_rule(OUTPUT, [is_too_big(family), not_in_set(client, ADAPTING), update_set(FRAGMENTED, &[client])]);
}

/// A router sends its error about a large reply to the Service's address, and so to the new owner.
fn add_errors(batch: &mut Batch, family: IpVersion, plan: &Plan, condition: &Statement) {
    for (start, destinations) in &plan.starts {
        let Some(is_selected) = is_for_address(batch, family, destinations) else { continue };
        let send = send(*start, family, icmp(family), Oversize::Fragment);
        batch.add_rule(CHAIN, [is_too_big(family), has_state(INVALID), condition.clone(), is_selected, send]);
    }
}

/// Leaves the clients outside `loadBalancerSourceRanges` to kube-proxy, which drops their packets.
fn skip_other_clients(batch: &mut Batch, family: IpVersion, plan: &Plan) {
    for (networks, destinations) in &plan.clients {
        let Some(is_selected) = is_for_any(batch, family, destinations) else { continue };
        let set = batch.add_anonymous_interval_set(KeyType::address(family), &intervals(family, networks));
        batch.add_rule(CHAIN, [is_selected, not_in_set(Field::Source(family), &set), accept()]);
    }
}

fn add_segments(batch: &mut Batch, family: IpVersion, plan: &Plan, condition: &Statement) {
    let needs_fragments = in_set(&[Field::Source(family)], FRAGMENTED);
    for (is_client, oversize) in [(needs_fragments, Oversize::Fragment), (Statement::new(), Oversize::Report)] {
        for is_unknown in unknown_segments() {
            for (start, destinations) in &plan.starts {
                let Some(is_selected) = is_for_any(batch, family, destinations) else { continue };
                let send = send(*start, family, IPPROTO_TCP, oversize);
                batch.add_rule(CHAIN, [is_unknown.clone(), condition.clone(), is_selected, is_client.clone(), send]);
            }
        }
    }
}

/// Moves a packet of this `protocol` into the tunnel.
fn send(start: Start, family: IpVersion, protocol: u8, oversize: Oversize) -> Statement {
    let ttl = set_ttl(family, protocol, LAST_TTL + start.visits);
    [ttl, duplicate_to(gateway(start.hop, family, oversize)), discard()].concat()
}

/// If another program removes the tunnel's routes, a copy takes the default route, and would return with a new TTL.
fn drop_misrouted_copies(batch: &mut Batch, family: IpVersion, plan: &Plan) {
    let Some(is_selected) = is_for_address(batch, family, &plan.received) else { return };
    let is_misrouted = [NAME, LOOPBACK_NAME].map(|name| Field::OutputName.is_not(&padded_name(name))).concat();
    batch.add_rule(POSTROUTING, [has_state(UNTRACKED), is_misrouted, is_selected, discard()]);
}

fn record_connections(batch: &mut Batch, family: IpVersion) {
    batch.add_dynamic_set(CONNECTIONS, KeyType::connection(family), CONNECTION_LIFETIME);
    let is_from_client = Field::Source(family).is_not(&octets(probe_source(family)));
    let key = [Field::Source(family), Field::SourcePort, Field::Destination(family), Field::DestinationPort];
    batch.add_rule(POSTROUTING, [is_relayed_segment(), is_from_client, update_set(CONNECTIONS, &key)]);
}

fn is_relayed_segment() -> Statement {
    [Field::OutputName.is_interface(NAME), Field::Protocol.is(&[IPPROTO_TCP])].concat()
}
