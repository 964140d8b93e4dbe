//! Finds this node's *data path*: its attachment to the network that clients use.
//!
//! Heartbeats must use that network, because on another one they would hide its failure. The path consists of the
//! addresses for heartbeats, the node's rack, and its *witnesses*: the gateway or routers whose answers to ARP or NDP
//! show that the node's own link works. See "Paths" in docs/design/failover.md.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ipnetwork::IpNetwork;

use super::announce_mode::AnnounceMode;
use super::contact::MAX_ADDRESSES;
use super::evidence::Unreachable;
use super::rack::Rack;
use crate::base::publish::{Receiver, Sender};
use crate::host::net::{BEYOND_THE_GATEWAY, Identity, Link, Links, is_routable};
use crate::protocols::bgp::{PeerKey, PeerStatus};
use crate::settings::Config;

/// The maximum number of routers that serve as witnesses.
const MAX_ROUTERS: usize = 2;
/// The maximum number of node addresses in one family. The others on `lo` are usually anycast addresses.
const MAX_NODE_ADDRESSES: usize = 2;
/// A subnet with at most this many host bits connects a single node to its router.
const POINT_TO_POINT_BITS: u8 = 2;
/// How often a node without an address looks for one. Changes of the default route cause no event.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub(super) type PeerStatuses = BTreeMap<PeerKey, PeerStatus>;

/// This node's attachment to the network that clients use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DataPath {
    /// The addresses on which this node receives heartbeats, or why it has none.
    pub(super) addresses: Result<Vec<IpAddr>, Unreachable>,
    /// The addresses that attach the node to the data path, unlike an additional address on `lo`. If the last one
    /// disappears, the node cannot carry traffic.
    anchors: Vec<IpAddr>,
    pub(super) rack: Rack,
    /// In ARP mode, the index of the only interface on which probes count.
    pub(super) link: Option<u32>,
    /// Destinations whose next hop is a gateway or a router.
    pub(super) witnesses: BTreeSet<IpAddr>,
}

/// Keeps the [`DataPath`] up to date with the node's links and BGP sessions.
pub(super) struct PathFinder {
    /// The interface of the VIPs, in ARP mode.
    lan: Option<String>,
    /// Whether the first VIP is IPv6. In ARP mode, heartbeats use its family if the node has such an address.
    prefers_v6: bool,
    vips: Vec<IpAddr>,
    links: Receiver<Links>,
    peers: Receiver<PeerStatuses>,
}

impl PathFinder {
    /// `interface` carries the VIPs.
    pub(super) fn new(config: &Config, interface: &str, links: Receiver<Links>, peers: Receiver<PeerStatuses>) -> Self {
        Self {
            lan: AnnounceMode::of(config).uses_arp().then(|| interface.to_owned()),
            prefers_v6: config.vips.first().is_some_and(|vip| vip.address().is_ipv6()),
            vips: config.vip_addresses(),
            links,
            peers,
        }
    }

    /// The current path. It keeps as much of the `previous` one as it can, because other nodes know those addresses.
    pub(super) fn find(&self, previous: Option<&DataPath>) -> DataPath {
        if let Some(name) = &self.lan {
            return lan_path(&self.links.get(), name, self.prefers_v6, previous);
        }
        // Without peers and further addresses to choose from, this yields the source address of the default route.
        let default_source = Identity::find(&[], &BTreeSet::new(), &self.vips);
        bgp_path(&self.links.get(), &self.peers.get(), default_source, previous)
    }

    /// Publishes the path whenever the links or the sessions change.
    pub(super) async fn run(mut self, path: Sender<DataPath>) {
        loop {
            let previous = path.get();
            tokio::select! {
                () = tokio::time::sleep(RETRY_INTERVAL), if previous.addresses.is_err() => {}
                Ok(()) = self.links.changed() => {}
                Ok(()) = self.peers.changed() => {}
                else => return,
            }
            path.set(self.find(Some(&previous)));
        }
    }
}

/// In ARP mode, the node's address on the VIPs' interface. The family never changes, so that losing the address counts
/// as a failure.
fn lan_path(links: &Links, name: &str, prefers_v6: bool, previous: Option<&DataPath>) -> DataPath {
    let link = links.iter().find(|(_, link)| link.is_named(name));
    let networks = link.into_iter().flat_map(|(_, link)| link.subnet_addresses());
    let own_addresses: Vec<IpAddr> = networks.map(|network| network.ip()).collect();

    // The witnesses remember the family while the node has no address.
    let was_v6 = previous.and_then(|path| path.witnesses.first()).map(IpAddr::is_ipv6);
    let previous_address = previous.and_then(|path| path.anchors.first().copied());
    let address = match (previous_address, was_v6) {
        // Other nodes know this address.
        (Some(previous_address), _) if own_addresses.contains(&previous_address) => Some(previous_address),
        (_, Some(was_v6)) => first_of_family(&own_addresses, was_v6),
        // The node has never had an address, so either family will do.
        (_, None) => first_of_family(&own_addresses, prefers_v6).or(own_addresses.first().copied()),
    };

    let is_v6 = address.map(|ip| ip.is_ipv6()).or(was_v6);
    let addresses = match address {
        Some(address) => Ok(vec![address]),
        None => Err(Unreachable::NoLanAddress { interface: name.to_owned() }),
    };
    DataPath {
        anchors: address.into_iter().collect(),
        rack: Rack::default(),
        addresses,
        link: link.map(|(index, _)| *index),
        witnesses: BEYOND_THE_GATEWAY.into_iter().filter(|ip| Some(ip.is_ipv6()) == is_v6).collect(),
    }
}

fn first_of_family(addresses: &[IpAddr], is_v6: bool) -> Option<IpAddr> {
    addresses.iter().copied().find(|ip| ip.is_ipv6() == is_v6)
}

/// With BGP, the local addresses of the sessions and the node address. An address stays in use if its session goes
/// down.
///
/// All are of one family, IPv4 if any peer has it, so that all nodes choose alike. `default_source` is the source
/// address of the default route.
fn bgp_path(links: &Links, peers: &PeerStatuses, default_source: Identity, previous: Option<&DataPath>) -> DataPath {
    let established: Vec<(&PeerKey, &PeerStatus)> = peers.iter().filter(|(_, peer)| peer.established()).collect();
    let sockets = established.iter().filter_map(|(_, peer)| peer.local);
    let session_addresses: Vec<IpAddr> = sockets.map(|local| local.ip().to_canonical()).collect();

    let sources = [default_source.v4.map(IpAddr::V4), default_source.v6.map(IpAddr::V6)];
    let sources: Vec<IpAddr> = sources.into_iter().flatten().collect();
    let node_addresses = find_node_addresses(links, &sources);

    let mut anchors = session_anchors(links, peers, &session_addresses, previous);
    // An unnumbered session, or one with a daemon on this host, has no address that other nodes could reach.
    if anchors.is_empty() && session_addresses.iter().any(|ip| !is_routable(ip)) {
        // A router on this host hides the uplinks, so the default route is the best guess at the data path.
        let has_local_router = session_addresses.iter().any(IpAddr::is_loopback);
        let fallback = if has_local_router { sources.first() } else { None };
        anchors.extend(node_addresses.first().or(fallback));
    }
    let anchors = distinct_of_one_family(anchors);

    // Older releases use only the first address. Node addresses alone do not attach the node to the data path.
    let mut addresses = Vec::new();
    if let Some(first) = anchors.first() {
        addresses.push(*first);
        addresses.extend(&node_addresses);
        addresses.extend(&anchors);
    }
    let addresses = distinct_of_one_family(addresses);

    let witnesses = select_witnesses(&established, previous);
    let rack = identify_rack(links, peers, &addresses);
    let addresses = if addresses.is_empty() { Err(Unreachable::NoRoutableAddress) } else { Ok(addresses) };
    DataPath { addresses, anchors, link: None, witnesses, rack }
}

/// The previous anchors and the routable local addresses of the established sessions, as long as a link has them.
fn session_anchors(
    links: &Links,
    peers: &PeerStatuses,
    session_addresses: &[IpAddr],
    previous: Option<&DataPath>,
) -> Vec<IpAddr> {
    let routers = peers.keys().filter_map(|key| key.host.address());
    let has_v4_router = routers.filter(|ip| !ip.is_loopback()).any(|ip| ip.is_ipv4());

    let mut anchors: Vec<IpAddr> = previous.map(|path| path.anchors.clone()).unwrap_or_default();
    let routable = session_addresses.iter().filter(|ip| is_routable(ip));
    // An IPv6 session that comes up first must not decide the family.
    anchors.extend(routable.filter(|ip| ip.is_ipv4() || !has_v4_router));
    anchors.retain(|ip| links.values().any(|link| link.has(*ip)));
    anchors
}

/// The addresses that only routing can reach: those on `lo`, and a default source that belongs to no subnet.
fn find_node_addresses(links: &Links, sources: &[IpAddr]) -> Vec<IpAddr> {
    let mut candidates = sources.to_vec();
    candidates.retain(|ip| {
        let host_prefix = IpNetwork::from(*ip);
        links.values().flat_map(Link::addresses).any(|network| network == host_prefix)
    });
    let loopback = links.values().filter(|link| link.name == "lo");
    candidates.extend(loopback.flat_map(Link::own).filter(is_routable));

    // All nodes must choose the same family.
    candidates.sort_by_key(IpAddr::is_ipv6);
    let mut kept: Vec<IpAddr> = Vec::new();
    for ip in candidates {
        let of_family = kept.iter().filter(|other| other.is_ipv4() == ip.is_ipv4()).count();
        if of_family < MAX_NODE_ADDRESSES && !kept.contains(&ip) {
            kept.push(ip);
        }
    }
    kept
}

/// Removes duplicates and the addresses of another family than the first, and limits their number.
fn distinct_of_one_family(addresses: Vec<IpAddr>) -> Vec<IpAddr> {
    let mut kept: Vec<IpAddr> = Vec::new();
    for ip in addresses {
        let is_same_family = kept.first().is_none_or(|first| first.is_ipv4() == ip.is_ipv4());
        if is_same_family && !kept.contains(&ip) && kept.len() < MAX_ADDRESSES {
            kept.push(ip);
        }
    }
    kept
}

/// The routers, or the gateway in place of a router on this host. They stay when the last session goes down.
fn select_witnesses(established: &[(&PeerKey, &PeerStatus)], previous: Option<&DataPath>) -> BTreeSet<IpAddr> {
    let mut witnesses = BTreeSet::new();
    for router in established.iter().filter_map(|(key, _)| key.host.address()).take(MAX_ROUTERS) {
        if router.is_loopback() {
            witnesses.extend(BEYOND_THE_GATEWAY);
        } else {
            witnesses.insert(router);
        }
    }
    match previous {
        Some(previous) if witnesses.is_empty() => previous.witnesses.clone(),
        Some(_) | None => witnesses,
    }
}

/// Identifies this node's rack by the ASes of its routers and the subnets that it shares with other nodes.
fn identify_rack(links: &Links, peers: &PeerStatuses, addresses: &[IpAddr]) -> Rack {
    let external_peers = peers.iter().filter(|(key, _)| !key.host.is_loopback());
    let router_as = external_peers.filter_map(|(_, peer)| peer.remote_as()).collect();

    let networks = links.values().flat_map(Link::subnet_addresses).filter(|net| addresses.contains(&net.ip()));
    let shared_networks = networks.filter(|net| !is_point_to_point(*net));
    let subnets = shared_networks.map(|net| (net.network(), net.prefix())).collect();
    Rack { router_as, subnets }
}

fn is_point_to_point(network: IpNetwork) -> bool {
    let host_prefix = IpNetwork::from(network.ip()).prefix();
    network.prefix() + POINT_TO_POINT_BITS >= host_prefix
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;
    use crate::base::time::Instant;
    use crate::protocols::bgp::fsm::StateName;

    fn ips(all: &[&str]) -> Vec<IpAddr> {
        all.iter().map(|text| text.parse().unwrap()).collect()
    }

    /// Links by name, each with one address.
    fn links(all: &[(&str, &str)]) -> Links {
        (1..).zip(all).map(|(index, (name, net))| (index, Link::new(name, true, &[net.parse().unwrap()]))).collect()
    }

    /// Established sessions, each from a local address to a router.
    fn sessions(all: &[(&str, &str)]) -> PeerStatuses {
        let end = |ip: &str| SocketAddr::new(ip.parse().unwrap(), 179);
        let session = |(local, router): &(&str, &str)| {
            let idle = PeerStatus::unknown(Instant::from_boot(Duration::ZERO), false);
            (end(router).into(), PeerStatus { state: StateName::Established, local: Some(end(local)), ..idle })
        };
        all.iter().map(session).collect()
    }

    #[test]
    fn a_dual_homed_node_publishes_both_links_and_its_node_address() {
        let all = [("lo", "10.9.0.1/32"), ("up1", "10.1.0.1/31"), ("up2", "10.2.0.1/31"), ("mgmt", "10.3.0.1/24")];
        let management = Identity { v4: Some([10, 3, 0, 1].into()), v6: None };
        let both = sessions(&[("10.1.0.1", "10.1.0.0"), ("10.2.0.1", "10.2.0.0")]);
        let first = bgp_path(&links(&all), &both, management, None);
        assert_eq!(first.addresses, Ok(ips(&["10.1.0.1", "10.9.0.1", "10.2.0.1"])));
        assert_eq!(first.rack, Rack::default());

        let without_sessions = bgp_path(&links(&all), &sessions(&[]), management, Some(&first));
        assert_eq!(without_sessions, first);
        let one_link = bgp_path(&links(&[all[0], all[2]]), &sessions(&[]), management, Some(&first));
        assert_eq!(one_link.addresses, Ok(ips(&["10.2.0.1", "10.9.0.1"])));
        let no_link = bgp_path(&links(&[all[0]]), &sessions(&[]), management, Some(&one_link));
        assert!(no_link.addresses.is_err());
    }

    #[test]
    fn an_ipv6_session_that_comes_up_first_does_not_decide_the_family() {
        let all = links(&[("bond0", "10.66.0.1/31"), ("bond0", "2001:db8::1/127")]);
        let mut peers = sessions(&[("2001:db8::1", "2001:db8::"), ("10.66.0.1", "169.254.255.1")]);
        let both = bgp_path(&all, &peers, Identity::default(), None);
        assert_eq!(both.addresses, Ok(ips(&["10.66.0.1"])));
        peers.first_entry().unwrap().get_mut().state = StateName::Connect;
        assert!(bgp_path(&all, &peers, Identity::default(), None).addresses.is_err());
    }

    #[test]
    fn with_a_router_on_the_host_heartbeats_use_the_node_address_or_the_default_route() {
        let local = sessions(&[("127.0.0.2", "127.0.0.1")]);
        let source = Identity { v4: Some([10, 1, 0, 5].into()), v6: None };
        let on_lan = bgp_path(&links(&[("lo", "127.0.0.1/8"), ("eth0", "10.1.0.5/24")]), &local, source, None);
        assert_eq!(on_lan.addresses, Ok(ips(&["10.1.0.5"])));
        assert_eq!(on_lan.rack.subnets, [([10, 1, 0, 0].into(), 24)].into());
        assert_eq!(on_lan.witnesses, BEYOND_THE_GATEWAY.into());
        let routed = bgp_path(&links(&[("lo", "10.9.0.1/32"), ("eth0", "10.1.0.5/31")]), &local, source, None);
        assert_eq!(routed.addresses, Ok(ips(&["10.9.0.1"])));
    }

    #[test]
    fn the_other_family_does_not_replace_a_lost_address() {
        let with = |all: &[&str], before: Option<&DataPath>| {
            let networks: Vec<IpNetwork> = all.iter().map(|text| text.parse().unwrap()).collect();
            lan_path(&[(2, Link::new("eth0", true, &networks))].into(), "eth0", false, before)
        };
        let first = with(&["fe80::1/64", "2001:db8::1/64", "10.0.0.9/32", "10.0.0.1/24"], None);
        assert_eq!(first.addresses, Ok(ips(&["10.0.0.1"])));
        let lost = with(&["2001:db8::1/64"], Some(&first));
        assert!(lost.addresses.is_err() && with(&["2001:db8::1/64"], Some(&lost)).addresses.is_err());
        assert_eq!(with(&["10.0.0.2/24"], Some(&lost)).addresses, Ok(ips(&["10.0.0.2"])));
        assert_eq!(with(&["2001:db8::1/64"], Some(&with(&[], None))).addresses, Ok(ips(&["2001:db8::1"])));
    }
}
