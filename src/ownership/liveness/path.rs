//! Finds this node's *data path*: its attachment to the network that clients use.
//!
//! Heartbeats must use that network, because on another one they would hide its failure. The path consists of the
//! addresses for heartbeats, the node's rack, and its *witnesses*: the gateway or routers whose answers to ARP or NDP
//! show that the node's own link works. See "Paths" in docs/design/failover.md.
//!
//! In ARP mode, the path is the node's own address on the interface of the VIPs, and the witness is the default
//! gateway. The other address family never replaces a lost address, so that the loss counts as a failure. A node only
//! [changes](super::family) to the preferred one.
//!
//! With BGP, heartbeats use two kinds of addresses. An *anchor* attaches the node to the data path, and is normally the
//! local address of a session. Only routing can reach a *node address*, which is usually on `lo`. All are of one
//! family, IPv4 if any peer has it, so that all nodes choose alike.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use ipnetwork::IpNetwork;

use super::client::Liveness;
use crate::peering::is_on_this_host;
use vipcast_base::ip_version::IpVersion;
use vipcast_host::net::{BEYOND_THE_GATEWAY, Identity, Link, Links, is_routable};
use vipcast_ownership_core::liveness::announce_mode::AnnounceMode;
use vipcast_ownership_core::liveness::contact::MAX_ADDRESSES;
use vipcast_ownership_core::liveness::evidence::Unreachable;
use vipcast_ownership_core::liveness::family;
use vipcast_ownership_core::liveness::rack::Rack;
use vipcast_protocols::bgp::{PeerKey, PeerStatus};
use vipcast_runtime::publish::{Receiver, Sender};
use vipcast_settings::Config;

/// How often a node without an address looks for one, or one in the other family considers a change. Changes of the
/// default route cause no event.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of routers that serve as witnesses.
const MAX_ROUTERS: usize = 2;
/// The maximum number of node addresses in one family. The others on `lo` are usually anycast addresses.
const MAX_NODE_ADDRESSES: usize = 2;
/// A subnet with at most this many host bits connects a single node to its router.
const POINT_TO_POINT_BITS: u8 = 2;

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
    /// Whether that interface leads to no other node.
    pub(super) is_off_lan: bool,
    /// Destinations whose next hop is a gateway or a router.
    pub(super) witnesses: BTreeSet<IpAddr>,
}

impl DataPath {
    /// In ARP mode, the IP family of the heartbeats. The witnesses remember that while the node has no address.
    fn family(&self) -> Option<IpVersion> {
        self.witnesses.first().copied().map(IpVersion::of)
    }
}

/// Keeps the [`DataPath`] up to date with the node's links and BGP sessions.
pub(super) struct PathFinder {
    /// The interface of the VIPs, in ARP mode.
    lan_interface: Option<String>,
    /// The family of the first VIP. In ARP mode, heartbeats use it if the node has such an address.
    preferred_family: IpVersion,
    /// The VIPs move between nodes, so none of them can be this node's address.
    vips: Vec<IpAddr>,
    links: Receiver<Links>,
    peers: Receiver<PeerStatuses>,
}

impl PathFinder {
    /// `interface` carries the VIPs.
    pub(super) fn new(config: &Config, interface: &str, links: Receiver<Links>, peers: Receiver<PeerStatuses>) -> Self {
        let lan_interface = if AnnounceMode::of(config).uses_arp() { Some(interface.to_owned()) } else { None };
        Self {
            lan_interface,
            preferred_family: config.vips.first().map_or(IpVersion::V4, |vip| IpVersion::of(vip.address())),
            vips: config.vip_addresses(),
            links,
            peers,
        }
    }

    /// The current path. It keeps as much of the `previous` one as it can, because other nodes know those addresses.
    pub(super) fn find(&self, previous: Option<&DataPath>) -> DataPath {
        if let Some(name) = &self.lan_interface {
            return lan_path(&self.links.get(), name, self.preferred_family, previous);
        }
        // Without peers and further addresses to choose from, this yields the source address of the default route.
        let default_source = Identity::find(&[], &BTreeSet::new(), &self.vips);
        bgp_path(&self.links.get(), &self.peers.get(), default_source, previous)
    }

    /// The path in the preferred family, if `current` is in the other one although the node has both now.
    fn preferred_path(&self, current: &DataPath) -> Option<DataPath> {
        let name = self.lan_interface.as_ref()?;
        if current.family()? == self.preferred_family {
            return None;
        }
        let fresh = lan_path(&self.links.get(), name, self.preferred_family, None);
        (fresh.family()? == self.preferred_family).then_some(fresh)
    }

    fn should_change_family(&self, liveness: &Liveness) -> bool {
        let Some(own) = liveness.evidence.get().own.as_ref().map(|own| own.key) else {
            // Without a socket the node has no heartbeats to lose.
            return true;
        };
        let has_successors = liveness.summary().get().leases.values().any(|lease| !lease.successors.is_empty());
        family::should_change(own, self.preferred_family, &liveness.interest(), has_successors)
    }

    /// Publishes the path whenever the links or the sessions change.
    pub(super) async fn run(mut self, path: Sender<DataPath>, liveness: Liveness) {
        loop {
            let previous = path.get();
            let preferred = self.preferred_path(&previous);
            let may_change_family = preferred.is_some();
            if let Some(preferred) = preferred
                && self.should_change_family(&liveness)
            {
                let family = self.preferred_family;
                tracing::info!(event = "heartbeat_family_changed", "heartbeats now use this node's {family} address");
                path.set(preferred);
                continue;
            }

            tokio::select! {
                () = tokio::time::sleep(RETRY_INTERVAL), if previous.addresses.is_err() || may_change_family => {}
                Ok(()) = self.links.changed() => {}
                Ok(()) = self.peers.changed() => {}
                // No input can change any more.
                else => return,
            }
            path.set(self.find(Some(&previous)));
        }
    }
}

/// The path over the links of the BGP sessions. `default_source` is the source address of the default route.
fn bgp_path(links: &Links, peers: &PeerStatuses, default_source: Identity, previous: Option<&DataPath>) -> DataPath {
    let session_addresses = local_addresses(peers);
    let source_by_family = [default_source.v4.map(IpAddr::V4), default_source.v6.map(IpAddr::V6)];
    let default_sources: Vec<IpAddr> = source_by_family.into_iter().flatten().collect();
    let node_addresses = find_node_addresses(links, &default_sources);

    let mut anchors = session_anchors(links, peers, &session_addresses, previous);
    // An unnumbered session, or one with a daemon on this host, has no address that other nodes could reach.
    if anchors.is_empty() && session_addresses.iter().any(|ip| !is_routable(ip)) {
        // A router on this host hides the uplinks, so the default route is the best guess at the data path.
        let has_local_router = session_addresses.iter().any(IpAddr::is_loopback);
        let fallback = if has_local_router { default_sources.first() } else { None };
        anchors.extend(node_addresses.first().or(fallback));
    }
    let anchors = distinct_of_one_family(anchors);

    let addresses = heartbeat_addresses(&anchors, &node_addresses);
    let witnesses = select_witnesses(peers, previous);
    let rack = identify_rack(links, peers, &addresses);
    let addresses = if addresses.is_empty() { Err(Unreachable::NoRoutableAddress) } else { Ok(addresses) };
    DataPath { addresses, anchors, link: None, is_off_lan: false, witnesses, rack }
}

/// The local addresses of the established sessions.
fn local_addresses(peers: &PeerStatuses) -> Vec<IpAddr> {
    let sessions = peers.values().filter(|peer| peer.established());
    sessions.filter_map(|session| session.local).map(|local| local.ip().to_canonical()).collect()
}

/// The addresses to publish, in order of preference.
fn heartbeat_addresses(anchors: &[IpAddr], node_addresses: &[IpAddr]) -> Vec<IpAddr> {
    // Node addresses alone do not attach the node to the data path.
    let Some(first_anchor) = anchors.first() else { return Vec::new() };
    // Older releases use only the first address, so that is an anchor.
    let mut addresses = vec![*first_anchor];
    addresses.extend(node_addresses);
    addresses.extend(anchors);
    distinct_of_one_family(addresses)
}

/// The previous anchors and the routable local addresses of the established sessions, as long as a link has them. An
/// anchor outlasts its session, because other nodes know the address.
fn session_anchors(
    links: &Links,
    peers: &PeerStatuses,
    session_addresses: &[IpAddr],
    previous: Option<&DataPath>,
) -> Vec<IpAddr> {
    let routers = peers.keys().filter_map(|key| key.host.address());
    let has_v4_router = routers.filter(|ip| !ip.is_loopback()).any(|ip| ip.is_ipv4());

    let mut anchors: Vec<IpAddr> = previous.map(|path| path.anchors.clone()).unwrap_or_default();
    let routable_addresses = session_addresses.iter().filter(|ip| is_routable(ip));
    // An IPv6 session that comes up first must not decide the family.
    anchors.extend(routable_addresses.filter(|ip| ip.is_ipv4() || !has_v4_router));
    anchors.retain(|ip| links.values().any(|link| link.has(*ip)));
    anchors
}

/// The addresses that only routing can reach: those on `lo`, and a default source that belongs to no subnet.
fn find_node_addresses(links: &Links, default_sources: &[IpAddr]) -> Vec<IpAddr> {
    let mut candidates = default_sources.to_vec();
    candidates.retain(|ip| {
        let host_prefix = IpNetwork::from(*ip);
        links.values().flat_map(Link::addresses).any(|network| network == host_prefix)
    });
    let loopback = links.values().filter(|link| link.name == "lo");
    candidates.extend(loopback.flat_map(Link::own).filter(is_routable));

    // IPv4 comes first, so that all nodes choose the same family.
    candidates.sort_by_key(IpAddr::is_ipv6);
    let mut node_addresses: Vec<IpAddr> = Vec::new();
    for ip in candidates {
        let family_count = node_addresses.iter().filter(|other| other.is_ipv4() == ip.is_ipv4()).count();
        if family_count < MAX_NODE_ADDRESSES && !node_addresses.contains(&ip) {
            node_addresses.push(ip);
        }
    }
    node_addresses
}

/// Removes duplicates and the addresses of another family than the first, and limits their number.
fn distinct_of_one_family(addresses: Vec<IpAddr>) -> Vec<IpAddr> {
    let mut distinct_addresses: Vec<IpAddr> = Vec::new();
    for ip in addresses {
        let is_same_family = distinct_addresses.first().is_none_or(|first| first.is_ipv4() == ip.is_ipv4());
        if is_same_family && !distinct_addresses.contains(&ip) && distinct_addresses.len() < MAX_ADDRESSES {
            distinct_addresses.push(ip);
        }
    }
    distinct_addresses
}

/// The routers, or the gateway in place of a router on this host. They stay when the last session goes down.
fn select_witnesses(peers: &PeerStatuses, previous: Option<&DataPath>) -> BTreeSet<IpAddr> {
    let sessions = peers.iter().filter(|(_, peer)| peer.established());
    let routers = sessions.filter_map(|(key, peer)| Some((key.host.address()?, is_on_this_host(key, peer))));
    let mut witnesses = BTreeSet::new();
    for (router, is_local) in routers.take(MAX_ROUTERS) {
        if is_local {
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
    // A router on this host says nothing about the rack.
    let external_peers = peers.iter().filter(|(key, peer)| !is_on_this_host(key, peer));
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

/// The path over the interface `name`. It has the preferred family, unless the `previous` path had one.
fn lan_path(links: &Links, name: &str, preferred_family: IpVersion, previous: Option<&DataPath>) -> DataPath {
    let link = links.iter().find(|(_, link)| link.is_named(name));
    let networks = link.into_iter().flat_map(|(_, link)| link.subnet_addresses());
    let own_addresses: Vec<IpAddr> = networks.map(|network| network.ip()).collect();

    let previous_family = previous.and_then(DataPath::family);
    let previous_address = previous.and_then(|path| path.anchors.first().copied());
    let address = match (previous_address, previous_family) {
        // Other nodes know this address.
        (Some(previous_address), _) if own_addresses.contains(&previous_address) => Some(previous_address),
        (_, Some(previous_family)) => first_of_family(&own_addresses, previous_family),
        // The node has never had an address, so either family will do.
        (_, None) => first_of_family(&own_addresses, preferred_family).or(own_addresses.first().copied()),
    };

    let family = address.map(IpVersion::of).or(previous_family);
    // The witness is the default gateway of that family.
    let witnesses = BEYOND_THE_GATEWAY.into_iter().filter(|ip| Some(IpVersion::of(*ip)) == family).collect();
    let is_off_lan = link.is_some_and(|(_, link)| link.is_local_only());
    let addresses = match address {
        Some(address) => Ok(vec![address]),
        None if is_off_lan => Err(Unreachable::NoLan { interface: name.to_owned() }),
        None => Err(Unreachable::NoLanAddress { interface: name.to_owned() }),
    };
    DataPath {
        anchors: address.into_iter().collect(),
        // All nodes are on one LAN, so no racks are told apart.
        rack: Rack::default(),
        addresses,
        link: link.map(|(index, _)| *index),
        is_off_lan,
        witnesses,
    }
}

fn first_of_family(addresses: &[IpAddr], family: IpVersion) -> Option<IpAddr> {
    addresses.iter().copied().find(|ip| IpVersion::of(*ip) == family)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use ipnetwork::IpNetwork;

    use super::*;
    use vipcast_base::peer::BGP_PORT;
    use vipcast_base::time::Instant;
    use vipcast_host::net::Link;
    use vipcast_protocols::bgp::PeerStatus;
    use vipcast_protocols::bgp::fsm::StateName;
    use vipcast_runtime::publish::constant;

    const INTERFACE: &str = "eth0";
    const INTERFACE_INDEX: u32 = 2;
    const V6_NETWORK: &str = "2001:db8::1/64";

    fn ips(addresses: &[&str]) -> Vec<IpAddr> {
        addresses.iter().map(|text| text.parse().unwrap()).collect()
    }

    /// Links that have carrier, each given as its name and its one address.
    fn links(interfaces: &[(&str, &str)]) -> Links {
        let has_carrier = true;
        let links = interfaces.iter().map(|(name, network)| Link::new(name, has_carrier, &[network.parse().unwrap()]));
        (1..).zip(links).collect()
    }

    /// Established sessions, each given as its local address and its router.
    fn sessions(endpoints: &[(&str, &str)]) -> PeerStatuses {
        let socket_address = |ip: &str| SocketAddr::new(ip.parse().unwrap(), BGP_PORT);
        let mut peers = PeerStatuses::new();
        for (local, router) in endpoints {
            let mut status = PeerStatus::unknown(Instant::from_boot(Duration::ZERO), false);
            status.state = StateName::Established;
            status.local = Some(socket_address(local));
            peers.insert(socket_address(router).into(), status);
        }
        peers
    }

    #[test]
    fn a_dual_homed_node_publishes_both_links_and_its_node_address() {
        let loopback = ("lo", "10.9.0.1/32");
        let second_uplink = ("up2", "10.2.0.1/31");
        let all_links = links(&[loopback, ("up1", "10.1.0.1/31"), second_uplink, ("mgmt", "10.3.0.1/24")]);
        // The default route leads to the management LAN, which heartbeats must not use.
        let default_source = Identity { v4: Some([10, 3, 0, 1].into()), v6: None };
        let peers = sessions(&[("10.1.0.1", "10.1.0.0"), ("10.2.0.1", "10.2.0.0")]);
        let initial_path = bgp_path(&all_links, &peers, default_source, None);
        assert_eq!(initial_path.addresses, Ok(ips(&["10.1.0.1", "10.9.0.1", "10.2.0.1"])));
        assert_eq!(initial_path.rack, Rack::default());

        // An address stays without its session, but not without its link.
        let no_peers = sessions(&[]);
        assert_eq!(bgp_path(&all_links, &no_peers, default_source, Some(&initial_path)), initial_path);
        let one_uplink = bgp_path(&links(&[loopback, second_uplink]), &no_peers, default_source, Some(&initial_path));
        assert_eq!(one_uplink.addresses, Ok(ips(&["10.2.0.1", "10.9.0.1"])));
        let no_uplink = bgp_path(&links(&[loopback]), &no_peers, default_source, Some(&one_uplink));
        assert!(no_uplink.addresses.is_err());
    }

    #[test]
    fn an_ipv6_session_that_comes_up_first_does_not_decide_the_family() {
        let links = links(&[("bond0", "10.66.0.1/31"), ("bond0", "2001:db8::1/127")]);
        let mut peers = sessions(&[("2001:db8::1", "2001:db8::"), ("10.66.0.1", "169.254.255.1")]);
        assert_eq!(bgp_path(&links, &peers, Identity::default(), None).addresses, Ok(ips(&["10.66.0.1"])));

        // IPv4 peers sort first.
        let mut v4_peer = peers.first_entry().unwrap();
        v4_peer.get_mut().state = StateName::Connect;
        assert!(bgp_path(&links, &peers, Identity::default(), None).addresses.is_err());
    }

    #[test]
    fn with_a_router_on_the_host_heartbeats_use_the_node_address_or_the_default_route() {
        let peers = sessions(&[("127.0.0.2", "127.0.0.1")]);
        let default_source = Identity { v4: Some([10, 1, 0, 5].into()), v6: None };

        let without_node_address = links(&[("lo", "127.0.0.1/8"), ("eth0", "10.1.0.5/24")]);
        let path = bgp_path(&without_node_address, &peers, default_source, None);
        assert_eq!(path.addresses, Ok(ips(&["10.1.0.5"])));
        assert_eq!(path.rack.subnets, [([10, 1, 0, 0].into(), 24)].into());
        assert_eq!(path.witnesses, BEYOND_THE_GATEWAY.into());

        let with_node_address = links(&[("lo", "10.9.0.1/32"), ("eth0", "10.1.0.5/31")]);
        let path = bgp_path(&with_node_address, &peers, default_source, None);
        assert_eq!(path.addresses, Ok(ips(&["10.9.0.1"])));
    }

    /// The path of a node with an IPv4 VIP, whose interface has these addresses.
    fn path_with(networks: &[&str], previous: Option<&DataPath>) -> DataPath {
        let networks: Vec<IpNetwork> = networks.iter().map(|text| text.parse().unwrap()).collect();
        let has_carrier = true;
        let links = [(INTERFACE_INDEX, Link::new(INTERFACE, has_carrier, &networks))].into();
        lan_path(&links, INTERFACE, IpVersion::V4, previous)
    }

    fn only(address: &str) -> Vec<IpAddr> {
        vec![address.parse().unwrap()]
    }

    #[test]
    fn the_other_family_does_not_replace_a_lost_address() {
        // Neither a link-local address nor a host prefix, as a VIP has, is chosen.
        let initial_path = path_with(&["fe80::1/64", V6_NETWORK, "10.0.0.9/32", "10.0.0.1/24"], None);
        assert_eq!(initial_path.addresses, Ok(only("10.0.0.1")));

        let lost_path = path_with(&[V6_NETWORK], Some(&initial_path));
        assert!(lost_path.addresses.is_err());
        assert!(path_with(&[V6_NETWORK], Some(&lost_path)).addresses.is_err());
        assert_eq!(path_with(&["10.0.0.2/24"], Some(&lost_path)).addresses, Ok(only("10.0.0.2")));
    }

    #[test]
    fn a_node_that_never_had_an_address_takes_either_family() {
        let empty_path = path_with(&[], None);
        assert_eq!(path_with(&[V6_NETWORK], Some(&empty_path)).addresses, Ok(only("2001:db8::1")));
    }

    #[test]
    fn only_a_node_in_the_other_family_has_a_preferred_path() {
        let preferred = |networks: &[&str], current: &DataPath| {
            let networks: Vec<IpNetwork> = networks.iter().map(|text| text.parse().unwrap()).collect();
            let finder = PathFinder {
                lan_interface: Some(INTERFACE.to_owned()),
                preferred_family: IpVersion::V4,
                vips: Vec::new(),
                links: constant([(INTERFACE_INDEX, Link::new(INTERFACE, true, &networks))].into()),
                peers: constant(PeerStatuses::new()),
            };
            finder.preferred_path(current)
        };
        let both = [V6_NETWORK, "10.0.0.1/24"];
        let early_path = path_with(&[V6_NETWORK], None);
        let usual_path = path_with(&both, None);
        assert_eq!(preferred(&both, &early_path), Some(usual_path.clone()));
        assert_eq!(preferred(&[V6_NETWORK], &early_path), None);
        assert_eq!(preferred(&both, &usual_path), None);
        assert_eq!(preferred(&[V6_NETWORK], &usual_path), None);
    }

    #[test]
    fn no_address_is_advised_for_an_interface_without_a_lan() {
        let links = links(&[("lo", "127.0.0.1/8"), (INTERFACE, "fe80::1/64")]);
        let advice = |name| {
            let path = lan_path(&links, name, IpVersion::V4, None);
            (path.is_off_lan, path.addresses.unwrap_err().message().remedy.is_some())
        };
        assert_eq!(["lo", INTERFACE].map(advice), [(true, false), (false, true)]);
    }
}
