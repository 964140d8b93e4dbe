//! The nftables tables of the relay. `dup` exists only in the families `ip` and `ip6`, so each table exists twice.
//!
//! The [`sender`] passes the segments of clients into the tunnel, and the [`receiver`] handles what comes out of it.
//! Both are in a table that belongs to the process. At an exit, a copy whose rules expire can take its place.

mod matches;
mod receiver;
mod sender;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rtnetlink::packet_core::NlasIterator;
use rtnetlink::sys::protocols::NETLINK_NETFILTER;

use self::sender::CONNECTIONS;
use super::Firewall;
use super::batch::{Batch, element_dump};
use super::expr::{Field, Statement, duplicate_to, in_set, nfproto, reset};
use super::sets::add_addresses;
use crate::net::conntrack::HEADER_LENGTH;
use crate::net::netlink::{Socket, nested_attribute};
use crate::net::relay::{Connection, NAME, Plan};
use crate::net::step::ignore_missing;
use vipcast_base::ip_version::IpVersion;

/// How long the sender works without a process, which would notice a dead node.
const RESTART_TIME: Duration = Duration::from_secs(60);
/// A second table that release 17bd208 leaves at an exit.
const LEGACY_TABLE: &str = "vipcast-relay-restart";

const NFTA_SET_ELEM_LIST_ELEMENTS: u16 = 3;
/// `NFTA_SET_ELEM_KEY` and `NFTA_DATA_VALUE`.
const ELEMENT_KEY: [u16; 2] = [1, 1];

impl Firewall {
    /// Replaces the rules. `port` is that of the tunnel.
    pub(in crate::net) fn relay(&self, plan: &Plan, port: u16) -> io::Result<()> {
        IpVersion::ALL.into_iter().try_for_each(|family| self.commit(self.relay_batch(family, plan, port)))
    }

    fn relay_batch(&self, family: IpVersion, plan: &Plan, port: u16) -> Batch {
        let mut batch = Batch::begin_in(nfproto(family).into(), &self.name);
        batch.add_table();
        batch.flush_table();
        receiver::add(&mut batch, family, plan, port, Statement::new());
        sender::add(&mut batch, family, plan, &Statement::new());
        batch
    }

    /// Leaves a copy of the rules for the time until the next process. The tunnel closes after `retention`.
    ///
    /// That includes the sender, because an address without another eligible node stays here.
    pub(in crate::net) fn leave_relay(&self, plan: &Plan, port: u16, retention: Duration) -> io::Result<()> {
        const ADDRESSES: &str = "addresses";
        const NODES: &str = "nodes";
        let addresses = Vec::from_iter(matches::addresses(&plan.received));
        IpVersion::ALL.into_iter().try_for_each(|family| {
            let mut batch = Batch::begin_in(nfproto(family).into(), NAME);
            batch.add_persistent_table();
            add_addresses(&mut batch, NODES, family, plan.nodes.iter(), Some(retention));
            add_addresses(&mut batch, ADDRESSES, family, addresses.iter(), Some(RESTART_TIME));
            receiver::add(&mut batch, family, plan, port, in_set(&[Field::Source(family)], NODES));
            sender::add(&mut batch, family, plan, &in_set(&[Field::Destination(family)], ADDRESSES));
            self.commit(batch)
        })
    }

    /// Removes the tables that an earlier process has left.
    pub(in crate::net) fn remove_left_relay(&self) -> io::Result<()> {
        for name in [LEGACY_TABLE, NAME] {
            for family in IpVersion::ALL {
                let mut batch = Batch::begin_in(nfproto(family).into(), name);
                batch.delete_table();
                ignore_missing(self.commit(batch))?;
            }
        }
        Ok(())
    }

    /// Sends the expressions that the relay depends on, in a transaction that is never committed.
    pub(in crate::net) fn check_relay(&self) -> io::Result<()> {
        IpVersion::ALL.into_iter().try_for_each(|family| {
            let mut batch = self.relay_batch(family, &Plan::default(), 0);
            batch.add_rule(receiver::CHAIN, [duplicate_to(family.unspecified()), reset()]);
            self.socket.send(&batch.dry_run())?;
            self.drain_replies()
        })
    }

    /// The connections that have recently sent a segment into the tunnel.
    pub(in crate::net) fn relayed_connections(&self) -> io::Result<Vec<Connection>> {
        let mut socket = Socket::open(NETLINK_NETFILTER)?;
        let mut connections = Vec::new();
        for family in IpVersion::ALL {
            let request = element_dump(nfproto(family).into(), &self.name, CONNECTIONS);
            connections.extend(socket.dump(request, parse_connections)?.into_iter().flatten());
        }
        Ok(connections)
    }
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
