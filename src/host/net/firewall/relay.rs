//! The nftables rules of the relay. `dup` exists only in the families `ip` and `ip6`, so each table exists twice.
//!
//! The *sender* passes the segments of clients into the tunnel, and ends soon after the process. The *receiver*
//! handles only what comes out of the tunnel, and stays while the process restarts.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use netlink_packet_netfilter::nftables::InetHookNumber::{Forward, LocalIn, PostRouting, PreRouting};
use rtnetlink::packet_core::NlasIterator;
use rtnetlink::sys::protocols::NETLINK_NETFILTER;

use super::batch::{Batch, ChainType, KeyType, element_dump};
use super::egress::DNAT;
use super::expr::{
    Field, IPPROTO_TCP, Statement, TCP_FIN, TCP_RST, TCP_SYN, duplicate_to, in_set, not_in_set, octets, reset,
    set_tcp_ttl, update_set, verdict,
};
use super::rules::{BEFORE_KUBE_PROXY, icmp};
use super::sets::add_addresses;
use super::{Firewall, POSTROUTING, PREROUTING};
use crate::host::net::conntrack::HEADER_LENGTH;
use crate::host::net::ip_version::IpVersion;
use crate::host::net::netlink::{Socket, nested_attribute};
use crate::host::net::relay::{Connection, NAME, Plan, RESTART_TABLE, gateway};
use crate::host::net::step::ignore_missing;
use crate::wire::udp::UDP;

/// The TTL with which a segment arrives at the last node that it may visit.
const LAST_TTL: u8 = 64;
/// The set of the connections whose segments have entered the tunnel. The kernel limits it to 65,535 elements.
const CONNECTIONS: &str = "connections";
const CONNECTION_LIFETIME: Duration = Duration::from_secs(300);
/// How long the sender works without a process, which would notice a dead node.
const RESTART_TIME: Duration = Duration::from_secs(60);
const INPUT: &str = "input";
const FORWARD: &str = "forward";

// The bits of `ct state`.
const INVALID: u32 = 1;
const ESTABLISHED: u32 = 2;
const NEW: u32 = 8;

const NFTA_SET_ELEM_LIST_ELEMENTS: u16 = 3;
/// `NFTA_SET_ELEM_KEY` and `NFTA_DATA_VALUE`.
const ELEMENT_KEY: [u16; 2] = [1, 1];

impl Firewall {
    /// Replaces the sender's rules. `index` is that of the tunnel.
    pub(in crate::host::net) fn send_to_relay(&self, plan: &Plan, index: u32) -> io::Result<()> {
        IpVersion::ALL.into_iter().try_for_each(|family| {
            let mut batch = Batch::begin_in(family.nfproto().into(), &self.name);
            batch.add_table();
            batch.flush_table();
            add_sender(&mut batch, family, plan, index, Statement::new());
            record_connections(&mut batch, family);
            self.commit(batch)
        })
    }

    /// Leaves a copy of the sender for [`RESTART_TIME`], because an address without another eligible node stays here.
    pub(in crate::host::net) fn leave_relay_sender(&self, plan: &Plan, index: u32) -> io::Result<()> {
        const ADDRESSES: &str = "addresses";
        let addresses: BTreeSet<IpAddr> = plan.received.iter().map(SocketAddr::ip).collect();
        IpVersion::ALL.into_iter().try_for_each(|family| {
            let mut batch = Batch::begin_in(family.nfproto().into(), RESTART_TABLE);
            batch.add_persistent_table();
            add_addresses(&mut batch, ADDRESSES, family, addresses.iter(), Some(RESTART_TIME));
            add_sender(&mut batch, family, plan, index, in_set(&[Field::Destination(family)], ADDRESSES));
            self.commit(batch)
        })
    }

    /// Replaces the receiver's rules. `port` and `index` are those of the tunnel.
    pub(in crate::host::net) fn receive_from_relay(&self, plan: &Plan, port: u16, index: u32) -> io::Result<()> {
        IpVersion::ALL.into_iter().try_for_each(|family| {
            let mut batch = Batch::begin_in(family.nfproto().into(), NAME);
            batch.add_persistent_table();
            batch.flush_table();
            add_receiver(&mut batch, family, plan, index);
            restrict_to_nodes(&mut batch, family, plan, port);
            self.commit(batch)
        })
    }

    pub(in crate::host::net) fn remove_relay_table(&self, name: &str) -> io::Result<()> {
        IpVersion::ALL.into_iter().try_for_each(|family| {
            let mut batch = Batch::begin_in(family.nfproto().into(), name);
            batch.delete_table();
            ignore_missing(self.commit(batch))
        })
    }

    /// Sends the expressions that the relay depends on, in a transaction that is never committed.
    pub(in crate::host::net) fn check_relay(&self) -> io::Result<()> {
        IpVersion::ALL.into_iter().try_for_each(|family| {
            let mut batch = Batch::begin_in(family.nfproto().into(), &self.name);
            batch.add_table();
            add_sender(&mut batch, family, &Plan::default(), 0, Statement::new());
            record_connections(&mut batch, family);
            batch.add_rule(PREROUTING, [has_state(NEW), duplicate_to(family.unspecified(), 0), reset()]);
            self.socket.send(&batch.dry_run())?;
            self.drain_replies()
        })
    }

    /// The connections that have recently sent a segment into the tunnel.
    pub(in crate::host::net) fn relayed_connections(&self) -> io::Result<Vec<Connection>> {
        let mut socket = Socket::open(NETLINK_NETFILTER)?;
        let mut connections = Vec::new();
        for family in IpVersion::ALL {
            let request = element_dump(family.nfproto().into(), &self.name, CONNECTIONS);
            connections.extend(socket.dump(request, parse_connections)?.into_iter().flatten());
        }
        Ok(connections)
    }
}

/// Passes the unknown segments that meet `condition` into the tunnel.
fn add_sender(batch: &mut Batch, family: IpVersion, plan: &Plan, index: u32, condition: Statement) {
    batch.add_chain(PREROUTING, ChainType::Filter, PreRouting, BEFORE_KUBE_PROXY + 2);
    batch.add_rule(PREROUTING, [is_not_tcp(), accept()]);
    batch.add_rule(PREROUTING, [Field::TcpFlags.has_any(&[TCP_SYN]), accept()]);

    for is_unknown in unknown_segments() {
        for (start, destinations) in &plan.starts {
            let Some(is_selected) = is_for_any(batch, family, destinations) else { continue };
            let ttl = set_tcp_ttl(family, LAST_TTL + start.visits);
            let copy = duplicate_to(gateway(start.hop, family), index);
            batch.add_rule(PREROUTING, [is_unknown.clone(), condition.clone(), is_selected, ttl, copy, discard()]);
        }
    }
}

fn record_connections(batch: &mut Batch, family: IpVersion) {
    batch.add_chain(POSTROUTING, ChainType::Filter, PostRouting, libc::NF_IP_PRI_FILTER);
    batch.add_dynamic_set(CONNECTIONS, KeyType::connection(family), CONNECTION_LIFETIME);
    let key = [Field::Source(family), Field::SourcePort, Field::Destination(family), Field::DestinationPort];
    let is_relayed = [Field::OutputName.is_interface(NAME), Field::Protocol.is(&[IPPROTO_TCP])].concat();
    batch.add_rule(POSTROUTING, [is_relayed, update_set(CONNECTIONS, &key)]);
}

/// Accepts the segments of known connections, and passes the others on. The last node resets them.
fn add_receiver(batch: &mut Batch, family: IpVersion, plan: &Plan, index: u32) {
    batch.add_chain(PREROUTING, ChainType::Filter, PreRouting, BEFORE_KUBE_PROXY + 1);
    let is_probe = [Field::Protocol.is(&[icmp(family)]), in_set(&[Field::Source(family)], &nodes(batch, family, plan))];
    batch.add_rule(PREROUTING, [from_tunnel(), is_probe.concat(), accept()]);
    batch.add_rule(PREROUTING, [from_tunnel(), is_not_tcp(), discard()]);

    let mut add_rule = |destinations, statements: &[Statement]| {
        if let Some(is_selected) = is_for_any(batch, family, destinations) {
            batch.add_rule(PREROUTING, [from_tunnel(), is_selected, statements.concat()]);
        }
    };
    add_rule(&plan.received, &[has_state(ESTABLISHED), accept()]);
    for is_unknown in unknown_segments() {
        for (hop, destinations) in &plan.onward {
            let may_continue = Field::Ttl(family).is_not(&[LAST_TTL]);
            add_rule(
                destinations,
                &[is_unknown.clone(), may_continue, duplicate_to(gateway(*hop, family), index), discard()],
            );
        }
    }
    add_rule(&plan.received, &[has_state(unknown_states()), reset()]);
    batch.add_rule(PREROUTING, [from_tunnel(), discard()]);

    // A segment that is still addressed to the Service would be routed back to the owner.
    batch.add_chain(FORWARD, ChainType::Filter, Forward, libc::NF_IP_PRI_MANGLE);
    batch.add_rule(FORWARD, [from_tunnel(), Field::Status.lacks(DNAT), discard()]);
}

fn restrict_to_nodes(batch: &mut Batch, family: IpVersion, plan: &Plan, port: u16) {
    batch.add_chain(INPUT, ChainType::Filter, LocalIn, libc::NF_IP_PRI_FILTER);
    let is_foreign = not_in_set(Field::Source(family), &nodes(batch, family, plan));
    // `meta nfproto` must not be used here: in an `ip` table it makes `nft list` abort.
    let is_tunnel = [Field::Protocol.is(&[UDP]), Field::DestinationPort.is(&port.to_be_bytes())].concat();
    batch.add_rule(INPUT, [is_tunnel, is_foreign, discard()]);
}

/// Conntrack never adopts a connection by a FIN or RST. Other invalid segments are outside the window of a known
/// connection, or their replies bypass conntrack. Another node would reset them.
fn unknown_segments() -> [Statement; 2] {
    [has_state(unknown_states()), [has_state(INVALID), Field::TcpFlags.has_any(&[TCP_FIN | TCP_RST])].concat()]
}

/// The states of a segment in the middle of a connection that conntrack does not know.
fn unknown_states() -> u32 {
    let setting = std::fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_tcp_loose");
    if setting.is_ok_and(|text| text.trim() == "0") { NEW | INVALID } else { NEW }
}

/// Matches the `destinations` of one family. `None` if there are none.
fn is_for_any(batch: &mut Batch, family: IpVersion, destinations: &BTreeSet<SocketAddr>) -> Option<Statement> {
    let mut of_family = destinations.iter().filter(|to| IpVersion::of(to.ip()) == family).peekable();
    of_family.peek()?;
    let keys = of_family.map(|to| [&octets(to.ip())[..], &to.port().to_be_bytes(), &[0; 2]].concat());
    let set = batch.add_anonymous_set(KeyType::socket_address(family), keys);
    Some(in_set(&[Field::Destination(family), Field::DestinationPort], &set))
}

/// Adds a set of the nodes' addresses for one rule.
fn nodes(batch: &mut Batch, family: IpVersion, plan: &Plan) -> String {
    let addresses = plan.nodes.iter().copied().filter(|address| IpVersion::of(*address) == family);
    batch.add_anonymous_set(KeyType::address(family), addresses.map(octets))
}

fn parse_connections(message: &[u8]) -> Option<Vec<Connection>> {
    let elements = nested_attribute(message.get(HEADER_LENGTH..)?, &[NFTA_SET_ELEM_LIST_ELEMENTS])?;
    let connections = NlasIterator::new(elements).map_while(Result::ok).filter_map(|element| {
        let key = nested_attribute(element.value(), &ELEMENT_KEY)?;
        let (client, service) = key.split_at(key.len() / 2);
        Some(Connection { client: parse_socket_address(client)?, service: parse_socket_address(service)? })
    });
    Some(connections.collect())
}

fn parse_socket_address(key: &[u8]) -> Option<SocketAddr> {
    let (address, &[high, low, _, _]) = key.split_last_chunk()?;
    let address = match <[u8; 4]>::try_from(address) {
        Ok(v4) => IpAddr::from(v4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(address).ok()?),
    };
    Some(SocketAddr::new(address, u16::from_be_bytes([high, low])))
}

fn from_tunnel() -> Statement {
    Field::InputName.is_interface(NAME)
}

fn has_state(states: u32) -> Statement {
    Field::State.has_any(&states.to_ne_bytes())
}

fn is_not_tcp() -> Statement {
    Field::Protocol.is_not(&[IPPROTO_TCP])
}

fn accept() -> Statement {
    verdict(libc::NF_ACCEPT)
}

fn discard() -> Statement {
    verdict(libc::NF_DROP)
}
