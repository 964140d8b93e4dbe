//! The kernel state that passes the TCP segments of unknown connections from node to node, until one knows them.
//!
//! ```text
//! client ─► owner ─► tunnel ─► previous owner ─► tunnel ─► the one before ─► reset
//! client ◄──────────────────── its pod
//! ```
//!
//! A node that knows the connection has its conntrack entry, translates the segment, and replies directly.

mod packets;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self as unix, UnixDatagram};

use rtnetlink::packet_route::RouteNetlinkMessage::{DelRule, NewRoute, NewRule};
use rtnetlink::packet_route::route::{RouteAttribute, RouteMetric};
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use rtnetlink::sys::protocols::NETLINK_ROUTE;

pub(crate) use self::packets::{Connection, Probe, prompt};
use super::mark::PROTOCOL;
use super::netlink::Socket;
use super::step::StepError;
use super::vxlan::{Device, Hop, REQUIRES, RouteKey, encapsulated_route, path_mtu};
use super::{Firewall, IpVersion, conntrack};

/// The name of the tunnel interface, of the receiver's tables, and of the socket that reserves them.
pub(crate) const NAME: &str = "vipcast-relay";
/// The tables with the sender of a process that has exited.
pub(super) const RESTART_TABLE: &str = "vipcast-relay-restart";
const DEVICE: Device = Device { name: NAME, address: Ipv4Addr::new(127, 118, 0, 3) };
/// An open connection has chosen its segment size, so the tunnel takes any packet and fragments the outer one.
const MTU: u16 = 65_000;
/// The routing table with a route to each node, and the priority of its rule. Both precede those of egress.
const TABLE: u32 = 117_999;
const PRIORITY: u32 = 1177;
/// What the kernel needs for the nftables rules, as shown in errors.
const NFTABLES: &str = "version 5.12 or later, with the modules nf_tables, nft_ct, nft_dup_ipv4, nft_dup_ipv6, \
                        nft_reject_ipv4 and nft_reject_ipv6";

/// The desired state on this node, by the addresses and ports of Services.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    /// Where the unknown segments of clients go first.
    pub(crate) starts: BTreeMap<Start, BTreeSet<SocketAddr>>,
    /// What may come out of the tunnel.
    pub(crate) received: BTreeSet<SocketAddr>,
    /// Where the unknown segments from the tunnel go next.
    pub(crate) onward: BTreeMap<Hop, BTreeSet<SocketAddr>>,
    /// The nodes that are probed, which include all that segments go to.
    pub(crate) peers: BTreeSet<Hop>,
    /// The addresses that may send into the tunnel.
    pub(crate) nodes: BTreeSet<IpAddr>,
}

/// The beginning of a segment's way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Start {
    pub(crate) hop: Hop,
    /// How many nodes the segment may visit. The TTL counts them.
    pub(crate) visits: u8,
}

/// The kernel state, which only one process on a host can have. All methods block.
#[derive(Debug)]
pub(crate) struct Relay {
    port: u16,
    firewall: Firewall,
    /// The last plan that was applied, with the index of the tunnel.
    applied: Option<(Plan, u32)>,
    /// Whether the state stays when this value is dropped.
    pub(crate) outlives_process: bool,
    /// An abstract Unix socket, which disappears with the process.
    _claim: UnixDatagram,
}

impl Relay {
    /// Takes over what an earlier process has left. `port` is the tunnel's.
    pub(crate) fn claim(port: u16) -> Result<Self, StepError> {
        let claim = unix::SocketAddr::from_abstract_name(NAME).and_then(|name| UnixDatagram::bind_addr(&name));
        let step = format!("reserve the interface {NAME}, which only one vipcast on a node can use");
        let claim = claim.map_err(StepError::of(step, "Unix sockets"))?;
        Ok(Self {
            port,
            firewall: Firewall::new().map_err(nftables_error)?,
            applied: None,
            outlives_process: false,
            _claim: claim,
        })
    }

    /// Removes what an earlier process has left, unless a running one uses it.
    pub(crate) fn remove_leftovers() {
        if Socket::open(NETLINK_ROUTE).is_ok_and(|mut socket| DEVICE.index(&mut socket).is_ok()) {
            drop(Self::claim(0));
        }
    }

    /// Tests whether the kernel has what the relay needs, without changing anything.
    pub(crate) fn check() -> Result<(), StepError> {
        Firewall::new().and_then(|firewall| firewall.check_relay()).map_err(nftables_error)?;
        let support = Socket::open(NETLINK_ROUTE).and_then(|mut socket| Device::check(&mut socket));
        support.map_err(StepError::of(format!("create the interface {NAME}"), REQUIRES))?;
        conntrack::open_connections(|_| false).map(drop)
    }

    /// Makes the kernel state match `plan`, and restores what another program has removed.
    pub(crate) fn apply(&mut self, plan: &Plan) -> Result<(), StepError> {
        packets::check().map_err(StepError::of("open a raw socket, which needs CAP_NET_RAW", "IPv4"))?;
        let tunnel_error = || StepError::of(format!("set up the interface {NAME} on UDP port {}", self.port), REQUIRES);
        let mut socket = Socket::open(NETLINK_ROUTE).map_err(tunnel_error())?;
        let index = self.create_interface(&mut socket).map_err(tunnel_error())?;
        // A new interface is still down, so nothing comes out of it unfiltered.
        self.firewall.receive_from_relay(plan, self.port, index).map_err(nftables_error)?;
        DEVICE.configure(&mut socket, MTU).map_err(tunnel_error())?;
        add_routes(&mut socket, plan, index).map_err(StepError::routing(format!("add the routes through {NAME}")))?;
        self.firewall.send_to_relay(plan, index).map_err(nftables_error)?;
        if self.applied.is_none() {
            self.firewall.remove_relay_table(RESTART_TABLE).map_err(nftables_error)?;
        }
        self.applied = Some((plan.clone(), index));
        Ok(())
    }

    /// The connections whose segments this node has recently passed on.
    pub(crate) fn connections(&self) -> Result<Vec<Connection>, StepError> {
        self.firewall.relayed_connections().map_err(StepError::of("list the forwarded connections", NFTABLES))
    }

    /// Removes all state.
    pub(crate) fn discard(mut self) {
        self.outlives_process = false;
    }

    fn create_interface(&self, socket: &mut Socket) -> io::Result<u32> {
        if !DEVICE.exists(socket, self.port) {
            DEVICE.delete(socket)?;
            DEVICE.create(socket, self.port)?;
        }
        DEVICE.index(socket)
    }

    fn remove(&self) -> io::Result<()> {
        let mut socket = Socket::open(NETLINK_ROUTE)?;
        DEVICE.delete(&mut socket)?;
        for family in IpVersion::ALL {
            // The rule or its whole family may be missing, and without the interface it has no effect.
            let _ = socket.execute(DelRule(policy_rule(family)));
        }
        [RESTART_TABLE, NAME].into_iter().try_for_each(|name| self.firewall.remove_relay_table(name))
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        let result = match &self.applied {
            Some((plan, index)) if self.outlives_process => self.firewall.leave_relay_sender(plan, *index),
            Some(_) | None => self.remove(),
        };
        if let Err(error) = result {
            tracing::debug!(event = "relay_cleanup_failed", "failed to release {NAME}: {error}");
        }
    }
}

/// The destination of the route that leads packets of `family` to a node. It appears only in probes.
pub(super) fn gateway(hop: Hop, family: IpVersion) -> IpAddr {
    /// 100::/64 (RFC 6666) and 240.0.0.0/5 are no node's addresses.
    const DISCARD_PREFIX: u128 = 0x100 << 112;
    const RESERVED_PREFIX: u32 = 240 << 24;
    match (hop.to, family) {
        (IpAddr::V4(v4), IpVersion::V6) => Ipv6Addr::from_bits(DISCARD_PREFIX | u128::from(v4.to_bits())).into(),
        (IpAddr::V6(v6), IpVersion::V4) => {
            let hash =
                v6.octets().iter().fold(0_u32, |hash, octet| hash.wrapping_mul(257).wrapping_add((*octet).into()));
            Ipv4Addr::from_bits(RESERVED_PREFIX | (hash & (u32::MAX >> 5))).into()
        }
        (address, _) => address,
    }
}

/// Adds a route to each peer in each family in use. Unused routes do no harm, and go with the interface.
fn add_routes(socket: &mut Socket, plan: &Plan, index: u32) -> io::Result<()> {
    /// `1 << RTAX_MTU`. The tunnel would otherwise lower the route's MTU to avoid fragments.
    const LOCK_MTU: u32 = 4;

    let addresses = plan.received.iter().map(SocketAddr::ip).chain(plan.peers.iter().map(|hop| hop.to));
    for family in BTreeSet::from_iter(addresses.map(IpVersion::of)) {
        match socket.create(NewRule(policy_rule(family))) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            result => result?,
        }
        for &hop in &plan.peers {
            // Linux does not fragment the outer packets of an IPv6 tunnel, so the client has to learn the path MTU.
            let mtu = if hop.to.is_ipv4() { MTU } else { path_mtu(socket, hop).unwrap_or(MTU) };
            let key = RouteKey { table: TABLE, destination: gateway(hop, family).into() };
            let mut route = encapsulated_route(key, index, hop);
            let metrics = vec![RouteMetric::Lock(LOCK_MTU), RouteMetric::Mtu(mtu.into())];
            route.attributes.push(RouteAttribute::Metrics(metrics));
            socket.replace(NewRoute(route))?;
        }
    }
    Ok(())
}

/// `oif TUNNEL lookup TABLE`. It applies only to the copies and the probes, which name the interface.
fn policy_rule(family: IpVersion) -> RuleMessage {
    use RuleAttribute::{Oifname, Priority, Protocol, Table};
    let mut rule = RuleMessage::default();
    rule.header.family = family.family();
    rule.header.action = RuleAction::ToTable;
    rule.attributes = vec![Priority(PRIORITY), Protocol(PROTOCOL.into()), Table(TABLE), Oifname(NAME.to_owned())];
    rule
}

fn nftables_error(source: io::Error) -> StepError {
    StepError::of("install the nftables rules that forward open connections", NFTABLES)(source)
}
