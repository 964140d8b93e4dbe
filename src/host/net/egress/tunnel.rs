//! The VXLAN-GPE interface between pods' nodes and owners, and the routes through it.
//!
//! The interface carries IP packets without an Ethernet header, and each route names its remote node. There are no
//! neighbor or forwarding entries, so a failover replaces one route.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;
use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE, Parseable as _};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::RouteNetlinkMessage::{
    DelLink, DelRoute, GetLink, GetRoute, NewAddress, NewLink, NewRoute, SetLink,
};
use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage, AddressScope};
use rtnetlink::packet_route::link::{InfoData, InfoKind, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage};
use rtnetlink::packet_route::route::{
    RouteAttribute, RouteIp6Tunnel, RouteIp6TunnelFlags, RouteIpTunnel, RouteIpTunnelFlags, RouteLwEnCapType,
    RouteLwTunnelEncap, RouteMessage, RouteProtocol, RouteType,
};
use rtnetlink::sys::protocols::NETLINK_ROUTE;

use super::policy_rules::{self, REPLY_TABLE};
use super::{Hop, NAME, Plan, Route};
use crate::host::net::MarkMask;
use crate::host::net::interface::{family_of, link_lookup, set_ipv4_option};
use crate::host::net::mark::PROTOCOL;
use crate::host::net::netlink::Socket;
use crate::host::net::step::{StepError, removed};

/// Below this MTU the kernel disables IPv6 on an interface.
pub(super) const MIN_MTU: u16 = 1280;
const VNI: u64 = 118;
const TTL: u8 = 64;
/// `TUNNEL_CSUM`: IPv6 requires the UDP checksum, and receive offload depends on it.
const CHECKSUM: u16 = 1;
/// `rp_filter` drops all packets on an interface without an IPv4 address. This one is never a source or a node IP.
pub(in crate::host::net) const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 118, 0, 2);
/// From linux/ip.h.
const IPV4_DEVCONF_RP_FILTER: u16 = 8;
/// Loose mode is the highest value, so it overrides `all.rp_filter`.
const RP_FILTER_LOOSE: u32 = 2;
const REQUIRES: &str = "the module vxlan and CONFIG_LWTUNNEL";

/// Identifies a route through the tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RouteKey {
    table: u32,
    destination: IpNetwork,
}

/// All methods block.
#[derive(Debug, Default)]
pub(super) struct Tunnel {
    /// `None` until this process has created the interface.
    mtu: Option<u16>,
    /// The routing table of each forwarded address.
    tables: BTreeMap<IpAddr, u32>,
    routes: BTreeSet<RouteKey>,
}

impl Tunnel {
    pub(super) fn mtu(&self) -> u16 {
        self.mtu.unwrap_or(MIN_MTU)
    }

    pub(super) fn synchronize(&mut self, plan: &Plan, port: u16, mask: MarkMask) -> Result<(), StepError> {
        let mut socket = open()?;
        let (routes, rules) = self.desired_routing(plan, mask);
        let hops: BTreeSet<Hop> = routes.values().copied().collect();
        let smallest_mtu = hops.into_iter().filter_map(|hop| path_mtu(&mut socket, hop)).min();
        let mtu = smallest_mtu.unwrap_or(MIN_MTU).max(MIN_MTU);

        let index = self.set_up(&mut socket, port, mtu).map_err(|error| {
            let what = match error.kind() {
                io::ErrorKind::AddrInUse => format!("open UDP port {port} for egress; change --egressTunnelPort"),
                _ => format!("set up the interface {NAME}"),
            };
            StepError::of(what, REQUIRES)(error)
        })?;

        // One family may be disabled, so a failed route does not hold up the other routes or the rules.
        let routes_result = self.synchronize_routes(&mut socket, index, routes);
        let rules_result = policy_rules::synchronize(&mut socket, &rules);
        routes_result.and(rules_result)
    }

    /// Replaces the routes through interface `index`. Continues after an error, and returns the first one.
    fn synchronize_routes(
        &mut self,
        socket: &mut Socket,
        index: u32,
        routes: BTreeMap<RouteKey, Hop>,
    ) -> Result<(), StepError> {
        let mut result = Ok(());
        let previous = std::mem::take(&mut self.routes);
        for key in previous.into_iter().filter(|key| !routes.contains_key(key)) {
            let outcome = removed(socket.request(DelRoute(selector(key)), 0, |_| ()));
            // A route that could not be removed is tried again next time.
            if outcome.is_err() {
                self.routes.insert(key);
            }
            let what = format!("remove the route to {}", key.destination);
            result = result.and(outcome.map_err(StepError::of(what, REQUIRES)));
        }

        for (key, hop) in routes {
            let outcome = socket.request(NewRoute(route(key, index, hop)), NLM_F_CREATE | NLM_F_REPLACE, |_| ());
            self.routes.insert(key);
            let what = format!("route {} through {NAME}", key.destination);
            result = result.and(outcome.map_err(StepError::of(what, REQUIRES)));
        }
        result
    }

    /// Removes the interface, and with it the routes.
    pub(super) fn remove(&mut self) -> Result<(), StepError> {
        let mut socket = open()?;
        *self = Self::default();
        delete(&mut socket).map_err(StepError::of(format!("remove the interface {NAME}"), REQUIRES))?;
        policy_rules::synchronize(&mut socket, &BTreeSet::new())
    }

    /// An address keeps its table while it is forwarded, so that a failover changes no rule.
    fn desired_routing(
        &mut self,
        plan: &Plan,
        mask: MarkMask,
    ) -> (BTreeMap<RouteKey, Hop>, BTreeSet<policy_rules::Rule>) {
        let mut routes = BTreeMap::new();
        let mut rules = BTreeSet::new();
        self.tables.retain(|address, _| plan.policies.iter().any(|policy| policy.address == *address));
        for policy in &plan.policies {
            // Local pods reach a remote owner by the default route in the address's table.
            let any =
                if policy.address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
            if let (Route::Via(hop), Ok(default)) = (policy.route, IpNetwork::new(any, 0)) {
                let table = self.assign_table(policy.address);
                routes.insert(RouteKey { table, destination: default }, hop);
                rules.extend(policy.local_pods.iter().map(|pod| policy_rules::Rule::to_owner(*pod, mask, table)));
            }

            // The owner returns replies by a host route to each remote pod.
            for (pod, hop) in &policy.remote_pods {
                routes.insert(RouteKey { table: REPLY_TABLE, destination: (*pod).into() }, *hop);
            }
            rules.extend(policy.remote_pods.keys().map(|pod| policy_rules::Rule::to_pods(*pod, mask)));
        }
        (routes, rules)
    }

    /// Returns the routing table of a forwarded address. A new address gets the lowest free one.
    fn assign_table(&mut self, address: IpAddr) -> u32 {
        let is_free = |table: &u32| !self.tables.values().any(|used| used == table);
        let free = (REPLY_TABLE + 1..u32::MAX).find(is_free).unwrap_or(u32::MAX);
        *self.tables.entry(address).or_insert(free)
    }

    /// Returns the index. An interface from an earlier process is replaced, because its port and routes are unknown.
    fn set_up(&mut self, socket: &mut Socket, port: u16, mtu: u16) -> io::Result<u32> {
        if self.mtu.is_none() || find(socket, link_lookup(NAME)).is_err() {
            delete(socket)?;
            create(socket, port)?;
        }

        self.mtu = Some(mtu);
        let index = find(socket, link_lookup(NAME))?.header.index;

        let mut address = AddressMessage::default();
        address.header.family = AddressFamily::Inet;
        address.header.index = index;
        address.header.prefix_len = 32;
        address.header.scope = AddressScope::Host;
        address.attributes.push(AddressAttribute::Local(ADDRESS.into()));
        socket.request(NewAddress(address), NLM_F_CREATE | NLM_F_REPLACE, |_| ())?;

        let mut link = set_ipv4_option(NAME, IPV4_DEVCONF_RP_FILTER, RP_FILTER_LOOSE);
        link.header.flags = LinkFlags::Up;
        link.header.change_mask = LinkFlags::Up;
        link.attributes.push(LinkAttribute::Mtu(mtu.into()));
        socket.request(SetLink(link), 0, |_| ())?;
        Ok(index)
    }
}

fn open() -> Result<Socket, StepError> {
    Socket::open(NETLINK_ROUTE).map_err(StepError::routing("open a netlink socket"))
}

/// Creates the interface in metadata mode, in which each route names its remote node.
fn create(socket: &mut Socket, port: u16) -> io::Result<()> {
    let data =
        vec![InfoVxlan::CollectMetadata(true), InfoVxlan::Gpe, InfoVxlan::Learning(false), InfoVxlan::Port(port)];
    let mut link = link_lookup(NAME);
    let info = vec![LinkInfo::Kind(InfoKind::Vxlan), LinkInfo::Data(InfoData::Vxlan(data))];
    link.attributes.push(LinkAttribute::LinkInfo(info));
    socket.request(NewLink(link), NLM_F_CREATE | NLM_F_EXCL, |_| ())
}

fn delete(socket: &mut Socket) -> io::Result<()> {
    // A lookup needs no capability, so a process that never uses the tunnel reports no error.
    let result = match find(socket, link_lookup(NAME)) {
        Ok(_) => socket.request(DelLink(link_lookup(NAME)), 0, |_| ()),
        Err(error) => Err(error),
    };
    removed(result)
}

fn find(socket: &mut Socket, lookup: LinkMessage) -> io::Result<LinkMessage> {
    let mut found = None;
    socket.request(GetLink(lookup), 0, |payload| found = LinkMessage::parse(payload).ok())?;
    found.ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// The largest inner packet that fits the interface towards a node; `None` if the node is unreachable.
fn path_mtu(socket: &mut Socket, hop: Hop) -> Option<u16> {
    const IPV4_HEADER: u16 = 20;
    const IPV6_HEADER: u16 = 40;
    const UDP_HEADER: u16 = 8;
    const VXLAN_HEADER: u16 = 8;

    let mut lookup = LinkMessage::default();
    lookup.header.index = interface_towards(socket, hop.to)?;
    let link = find(socket, lookup).ok()?;
    let mtu = link.attributes.into_iter().find_map(|attribute| match attribute {
        LinkAttribute::Mtu(mtu) => Some(mtu),
        _ => None,
    })?;

    let ip_header = if hop.to.is_ipv4() { IPV4_HEADER } else { IPV6_HEADER };
    let overhead = ip_header + UDP_HEADER + VXLAN_HEADER;
    u16::try_from(mtu).unwrap_or(u16::MAX).checked_sub(overhead)
}

/// The index of the interface through which `node` is routed.
fn interface_towards(socket: &mut Socket, node: IpAddr) -> Option<u32> {
    let request = GetRoute(route_to(node.into()));
    let mut route = None;
    socket.request(request, 0, |payload| route = RouteMessage::parse(payload).ok()).ok()?;
    route?.attributes.into_iter().find_map(|attribute| match attribute {
        RouteAttribute::Oif(index) => Some(index),
        _ => None,
    })
}

fn route_to(destination: IpNetwork) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = family_of(destination.ip());
    route.header.destination_prefix_length = destination.prefix();
    route.attributes.push(RouteAttribute::Destination(destination.ip().into()));
    route
}

fn selector(key: RouteKey) -> RouteMessage {
    let mut route = route_to(key.destination);
    route.header.protocol = RouteProtocol::from(PROTOCOL);
    route.header.kind = RouteType::Unicast;
    route.attributes.push(RouteAttribute::Table(key.table));
    route
}

fn route(key: RouteKey, index: u32, hop: Hop) -> RouteMessage {
    let mut route = selector(key);
    let (kind, encapsulation) = match (hop.from, hop.to) {
        (IpAddr::V4(from), IpAddr::V4(to)) => (RouteLwEnCapType::Ip, encapsulation_v4(from, to)),
        (from, to) => (RouteLwEnCapType::Ip6, encapsulation_v6(to_ipv6(from), to_ipv6(to))),
    };

    let encapsulation = RouteAttribute::Encap(encapsulation);
    route.attributes.extend([RouteAttribute::Oif(index), RouteAttribute::EncapType(kind), encapsulation]);
    route
}

fn encapsulation_v4(from: Ipv4Addr, to: Ipv4Addr) -> Vec<RouteLwTunnelEncap> {
    use RouteIpTunnel::{Destination, Flags, Id, Source, Ttl};

    let flags = Flags(RouteIpTunnelFlags::from_bits_retain(CHECKSUM));
    let attributes = [Id(VNI), Source(from), Destination(to), Ttl(TTL), flags];
    attributes.map(RouteLwTunnelEncap::Ip).into()
}

fn encapsulation_v6(from: Ipv6Addr, to: Ipv6Addr) -> Vec<RouteLwTunnelEncap> {
    use RouteIp6Tunnel::{Destination, Flags, Hoplimit, Id, Source};

    let flags = Flags(RouteIp6TunnelFlags::from_bits_retain(CHECKSUM));
    let attributes = [Id(VNI), Source(from), Destination(to), Hoplimit(TTL), flags];
    attributes.map(RouteLwTunnelEncap::Ip6).into()
}

fn to_ipv6(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(v4) => v4.to_ipv6_mapped(),
        IpAddr::V6(v6) => v6,
    }
}
