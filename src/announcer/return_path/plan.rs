//! Decides which interfaces need a return path, and through which gateways. Performs no I/O.
//!
//! Without one, a reply follows the main table's default route, whichever interface the request arrived on. The gateway
//! of an interface is that of a default route through it, or else a directly connected BGP peer. See "Return path" in
//! docs/design/egress.md.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use vipcast_base::ip_version::IpVersion;
use vipcast_base::keyed::Set;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::vip::{Facts, Interface, Vip};
use vipcast_host::net::return_path::{DefaultRoute, Network};
use vipcast_host::net::{LOOPBACK, Link, Links};
use vipcast_protocols::bgp::{PeerHost, PeerKey, PeerStatus};

/// Everything that the plan depends on, except the default routes. The links of pods are left out, so that it does not
/// change when they do.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Topology {
    pub(super) vips: Set<IpAddr>,
    /// By interface index.
    uplinks: BTreeMap<u32, Uplink>,
}

impl Topology {
    pub(super) fn has_uplinks_of(&self, other: &Self) -> bool {
        self.uplinks == other.uplinks
    }

    pub(super) fn new(vips: &Vips, routers: &[Router], links: &Links) -> Self {
        let versions = ip_versions(vips.addresses());
        let mut uplinks = BTreeMap::new();
        for (index, link) in links {
            if *index == LOOPBACK || !link.has_carrier {
                continue;
            }

            let mut uplink = Uplink::new(link);
            uplink.expect_vips_in_subnets(vips.addresses());
            for (name, version) in vips.interfaces() {
                if link.is_named(name) {
                    uplink.request_versions.insert(*version);
                }
            }
            for router in routers {
                // A peer on this link receives the routes of all VIPs, so requests of any version may arrive here.
                let is_on_link = uplink.add_router(link, router);
                if is_on_link {
                    uplink.request_versions.extend(&versions);
                }
            }

            // The link of a pod has neither a subnet nor requests.
            if !uplink.subnets.is_empty() || !uplink.request_versions.is_empty() {
                uplinks.insert(*index, uplink);
            }
        }
        Self { vips: vips.addresses().clone(), uplinks }
    }

    /// The networks that need policy routing, and those that lack a gateway for it.
    pub(super) fn plan(&self, defaults: &[DefaultRoute]) -> (Vec<Network>, Vec<MissingGateway>) {
        let versions = ip_versions(&self.vips);
        let mut networks = Vec::new();
        let mut missing = Vec::new();
        for (&index, uplink) in &self.uplinks {
            let mut gateways = BTreeMap::new();
            for &version in versions.iter().filter(|version| !is_only_uplink(defaults, **version, index)) {
                let expects_requests = uplink.request_versions.contains(&version);
                if let Some(route) = best_default_route(defaults, version, index, expects_requests) {
                    gateways.insert(version, route.gateway);
                } else if let Some(router) = uplink.routers.get(&version) {
                    gateways.insert(version, Some(*router));
                } else if expects_requests {
                    // A link on which no request is expected needs no gateway.
                    missing.push(MissingGateway { interface: uplink.name.clone(), version });
                }
            }
            if !gateways.is_empty() {
                networks.push(Network { index, name: uplink.name.clone(), gateways });
            }
        }
        (networks, missing)
    }
}

/// An interface on which requests may arrive.
#[derive(Debug, PartialEq, Eq)]
struct Uplink {
    name: String,
    /// The subnets of the interface. They are part of the topology also because the kernel may have removed the routes
    /// through this interface when they change.
    subnets: Vec<IpNetwork>,
    /// The IP versions in which requests for a VIP are expected on this link.
    request_versions: BTreeSet<IpVersion>,
    /// The preferred BGP peer on this link.
    routers: BTreeMap<IpVersion, IpAddr>,
}

impl Uplink {
    fn new(link: &Link) -> Self {
        let mut subnets = link.addresses();
        // kube-proxy's IPVS mode binds Service addresses as host addresses, which are not subnets.
        subnets.retain(|subnet| {
            let is_link_local = matches!(subnet.ip(), IpAddr::V6(v6) if v6.is_unicast_link_local());
            let is_host = *subnet == IpNetwork::from(subnet.ip());
            !is_link_local && !is_host
        });
        Self { name: link.name.clone(), subnets, request_versions: BTreeSet::new(), routers: BTreeMap::new() }
    }

    /// Expects requests in the IP version of each subnet that contains a VIP.
    fn expect_vips_in_subnets(&mut self, vips: &Set<IpAddr>) {
        for subnet in &self.subnets {
            // The VIPs are sorted, so if any is in the subnet, the first one from its start is.
            let lowest = vips.range(subnet.network()..).next();
            if lowest.is_some_and(|vip| subnet.contains(*vip)) {
                self.request_versions.insert(IpVersion::of(subnet.ip()));
            }
        }
    }

    /// Uses a peer as the gateway unless an earlier one was chosen. Returns whether the peer is on this link.
    fn add_router(&mut self, link: &Link, router: &Router) -> bool {
        let versions = match &router.interface {
            // An unnumbered peer is the next hop for both versions.
            Some(name) if link.is_named(name) => &IpVersion::ALL[..],
            None if self.subnets.iter().any(|subnet| subnet.contains(router.address)) => {
                &[IpVersion::of(router.address)]
            }
            Some(_) | None => return false,
        };
        for version in versions {
            self.routers.entry(*version).or_insert(router.address);
        }
        true
    }
}

/// An interface that receives requests but has no gateway.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MissingGateway {
    pub(super) interface: String,
    pub(super) version: IpVersion,
}

/// A BGP peer, which is a gateway if it is directly connected.
#[derive(Clone, Debug)]
pub(super) struct Router {
    address: IpAddr,
    /// The interface of an unnumbered peer.
    interface: Option<String>,
}

/// The peers, those with an established session first.
pub(super) fn routers(peers: &BTreeMap<PeerKey, PeerStatus>) -> Vec<Router> {
    let (established, down): (Vec<_>, Vec<_>) = peers.iter().partition(|(_, status)| status.established());
    established.into_iter().chain(down).filter_map(|(key, status)| router_of(key, status)).collect()
}

/// `None` for an unnumbered peer whose link-local address has not been discovered.
fn router_of(key: &PeerKey, status: &PeerStatus) -> Option<Router> {
    match &key.host {
        PeerHost::Address(address) => Some(Router { address: *address, interface: None }),
        PeerHost::Interface(name) => {
            let link_local = status.found?;
            Some(Router { address: link_local.into(), interface: Some(name.clone()) })
        }
    }
}

/// The default route through an interface: from the main table if possible, and then by lowest metric.
///
/// The other tables also hold the default routes of VPNs and CNI plugins, so they count only if `expects_requests`.
fn best_default_route(
    defaults: &[DefaultRoute],
    version: IpVersion,
    index: u32,
    expects_requests: bool,
) -> Option<&DefaultRoute> {
    let routes = defaults.iter().filter(|route| route.version == version && route.index == index);
    let best_in_main = routes.clone().filter(|route| route.is_main).min_by_key(|route| route.metric);
    if best_in_main.is_some() || !expects_requests {
        return best_in_main;
    }
    routes.min_by_key(|route| route.metric)
}

/// The IP versions of these addresses, of which the IPv4 ones sort first.
fn ip_versions(vips: &Set<IpAddr>) -> BTreeSet<IpVersion> {
    vips.get_min().into_iter().chain(vips.get_max()).copied().map(IpVersion::of).collect()
}

/// Whether replies leave through this interface anyway, because it has all the preferred default routes.
fn is_only_uplink(defaults: &[DefaultRoute], version: IpVersion, index: u32) -> bool {
    let main = defaults.iter().filter(|route| route.is_main && route.version == version);
    let Some(best_metric) = main.clone().map(|route| route.metric).min() else { return false };
    main.filter(|route| route.metric == best_metric).all(|route| route.index == index)
}

/// The VIPs and their interfaces. Those that other nodes serve count too, so that the rules precede a failover.
#[derive(Debug)]
pub(super) struct Vips {
    default_interface: Arc<str>,
    facts: Facts,
    state: AnnouncerState,
    carried: BTreeSet<IpAddr>,
    addresses: Set<IpAddr>,
    /// The addresses that are configured for each interface.
    by_interface: BTreeMap<(Arc<str>, IpVersion), BTreeSet<IpAddr>>,
}

impl Vips {
    pub(super) fn new(default_interface: &str) -> Self {
        Self {
            default_interface: default_interface.into(),
            facts: Facts::default(),
            state: AnnouncerState::default(),
            carried: BTreeSet::new(),
            addresses: Set::new(),
            by_interface: BTreeMap::new(),
        }
    }

    const fn addresses(&self) -> &Set<IpAddr> {
        &self.addresses
    }

    /// The interfaces for which a VIP is configured, once for each IP version.
    fn interfaces(&self) -> impl Iterator<Item = &(Arc<str>, IpVersion)> {
        self.by_interface.keys()
    }

    /// Evaluates the VIPs that have changed since the last call. The `carried` ones still have open connections here.
    pub(super) fn update(&mut self, facts: &Facts, state: &AnnouncerState, carried: &BTreeSet<IpAddr>) {
        let mut changed: BTreeSet<Vip> = facts.changed_vips(&self.facts).collect();
        changed.extend(state.bound.changed_keys(&self.state.bound));
        changed.extend(state.backend.outstanding.changed_keys(&self.state.backend.outstanding));
        changed.extend(carried.symmetric_difference(&self.carried).copied().map(Vip::new));

        for vip in changed {
            let address = vip.address();
            self.by_interface.retain(|_, addresses| {
                addresses.remove(&address);
                !addresses.is_empty()
            });

            // A claim that yields only BGP routes decides the interface only if there is no other.
            let deciding_claim = facts.claims_of(vip).max_by_key(|claim| !claim.via.is_routes());
            if let Some(claim) = deciding_claim {
                self.insert(address, self.name_of(&claim.interface));
            } else {
                // An address that is no longer claimed attracts traffic until it is withdrawn.
                let attracts = state.bound.contains(&vip) || state.backend.outstanding.contains(&vip);
                self.addresses.put(address, attracts || carried.contains(&address));
            }
        }
        self.facts = facts.clone();
        self.state = state.clone();
        self.carried.clone_from(carried);
    }

    fn insert(&mut self, address: IpAddr, interface: Option<Arc<str>>) {
        self.addresses.insert(address);
        if let Some(name) = interface {
            self.by_interface.entry((name, IpVersion::of(address))).or_default().insert(address);
        }
    }

    fn name_of(&self, interface: &Interface) -> Option<Arc<str>> {
        match interface {
            Interface::None => None,
            Interface::Usual => Some(self.default_interface.clone()),
            Interface::Named(name) => Some(name.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use vipcast_base::vip::{Claim, Nodes};

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    const ETH0: u32 = 2;
    const ETH1: u32 = 3;
    /// The metric of the default routes through eth0.
    const ETH0_METRIC: u32 = 100;

    /// A default route in the main table.
    fn main_route(index: u32, gateway: &str, metric: u32) -> DefaultRoute {
        DefaultRoute { version: IpVersion::of(ip(gateway)), is_main: true, metric, index, gateway: Some(ip(gateway)) }
    }

    /// A default route with the best metric, in another table.
    fn other_table_route(index: u32, gateway: &str) -> DefaultRoute {
        DefaultRoute { is_main: false, ..main_route(index, gateway, 0) }
    }

    fn router(address: &str) -> Router {
        Router { address: ip(address), interface: None }
    }

    fn link(name: &str, subnets: &[&str]) -> Link {
        let subnets: Vec<IpNetwork> = subnets.iter().map(|subnet| subnet.parse().unwrap()).collect();
        Link::new(name, true, &subnets)
    }

    /// The plan as text, on a host that has default routes through eth0 and the `extra_routes`. Each VIP is given with
    /// the interface on which it is bound.
    fn plan(addresses: &[(&str, Option<&str>)], routers: &[Router], extra_routes: &[DefaultRoute]) -> Vec<String> {
        let links = [
            (LOOPBACK, link("lo", &["127.0.0.1/8"])),
            (ETH0, link("eth0", &["10.0.0.5/24", "fd00::5/64"])),
            (ETH1, link("eth1", &["10.1.0.5/24", "fd01::5/64"])),
            (4, link("eth2", &["fe80::5/64"])),
            (5, link("kube-ipvs0", &["10.1.0.40/32"])),
        ];
        let mut vips = Vips::new("eth0");
        for (address, interface) in addresses {
            vips.insert(ip(address), interface.map(Into::into));
        }
        let mut defaults = vec![main_route(ETH0, "10.0.0.1", ETH0_METRIC), main_route(ETH0, "fe80::1", ETH0_METRIC)];
        defaults.extend_from_slice(extra_routes);

        let (networks, missing) = Topology::new(&vips, routers, &links.into()).plan(&defaults);

        let mut lines = Vec::new();
        for Network { name, gateways, .. } in networks {
            lines.extend(gateways.iter().map(|(version, gateway)| format!("{name} {version} {}", gateway.unwrap())));
        }
        for MissingGateway { interface, version } in missing {
            lines.push(format!("{interface} {version} missing"));
        }
        lines
    }

    #[test]
    fn a_vip_on_the_only_uplink_needs_nothing() {
        let vips = [("10.0.0.40", Some("eth0")), ("10.9.0.1", Some("lo"))];
        let vpn = other_table_route(ETH1, "10.1.0.1");
        assert_eq!(plan(&vips, &[router("10.0.0.1")], &[vpn]), [""; 0]);
    }

    #[test]
    fn a_second_network_takes_its_gateway_from_a_default_route_in_any_table() {
        let vips = [("10.1.0.40", None), ("fd99::40", Some("eth1"))];
        assert_eq!(plan(&vips, &[], &[]), ["eth1 IPv4 missing", "eth1 IPv6 missing"]);

        // The main table takes precedence over a better metric elsewhere, and over a BGP peer.
        let routes = [
            other_table_route(ETH1, "10.1.0.2"),
            main_route(ETH1, "10.1.0.1", 200),
            other_table_route(ETH1, "fd01::1"),
        ];
        assert_eq!(plan(&vips, &[router("10.1.0.3")], &routes), ["eth1 IPv4 10.1.0.1", "eth1 IPv6 fd01::1"]);
    }

    #[test]
    fn a_directly_connected_peer_is_a_gateway() {
        let vips = [("10.9.0.1", None), ("fd99::1", None)];
        let multihop = router("10.7.0.1");
        let unnumbered = Router { interface: Some("eth2".to_owned()), ..router("fe80::9") };
        // Of two peers on one link, the first is chosen.
        let routers = [multihop, router("10.1.0.3"), router("10.1.0.2"), unnumbered];
        let expected = ["eth1 IPv4 10.1.0.3", "eth2 IPv4 fe80::9", "eth2 IPv6 fe80::9", "eth1 IPv6 missing"];
        assert_eq!(plan(&vips, &routers, &[]), expected);
    }

    #[test]
    fn equal_default_routes_all_need_a_return_path() {
        let equal_route = main_route(ETH1, "fe80::2", ETH0_METRIC);
        assert_eq!(plan(&[("fd99::1", None)], &[], &[equal_route]), ["eth0 IPv6 fe80::1", "eth1 IPv6 fe80::2"]);
    }

    #[test]
    fn updates_agree_with_a_fresh_instance() {
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        let interfaces = [Interface::None, Interface::Usual, Interface::Named("eth1".into())];
        let mut facts = Facts::default();
        let mut state = AnnouncerState::default();
        let mut vips = Vips::new("eth0");
        let mut carried = BTreeSet::new();
        for step in 0..1000 {
            let vip = Vip::new([192, 0, 2, random.random_range(0..4)].into());
            let interface = interfaces[random.random_range(0..3)].clone();
            let claims = Arc::from([Claim { interface, ..Claim::new(vip, Nodes::All) }]);
            match random.random_range(0..3) {
                0 => facts.services.put(vip, random.random_bool(0.5).then_some(claims)),
                1 => state.bound.put(vip, random.random_bool(0.3)),
                _ => state.backend.outstanding.put(vip, random.random_bool(0.3)),
            };

            if random.random_bool(0.2) && !carried.remove(&vip.address()) {
                carried.insert(vip.address());
            }

            let mut fresh = Vips::new("eth0");
            fresh.update(&facts, &state, &carried);
            vips.update(&facts, &state, &carried);
            assert!(carried.iter().all(|address| vips.addresses.contains(address)), "step {step}");
            assert_eq!(vips.addresses, fresh.addresses, "step {step}");
            assert_eq!(vips.by_interface, fresh.by_interface, "step {step}");
        }
    }

    #[test]
    fn established_peers_come_first_and_an_unnumbered_one_counts_once_it_is_discovered() {
        let down = PeerStatus::unknown(vipcast_runtime::clock::now(), false);
        let up = PeerStatus { state: vipcast_protocols::bgp::fsm::StateName::Established, ..down.clone() };
        let peers = [
            (PeerHost::Address(ip("10.0.0.1")), down.clone()),
            (PeerHost::Address(ip("10.0.0.2")), up),
            (PeerHost::Interface("eth1".to_owned()), PeerStatus { found: "fe80::1".parse().ok(), ..down.clone() }),
            (PeerHost::Interface("eth2".to_owned()), down),
        ];
        let routers = routers(&peers.map(|(host, status)| (PeerKey { host, port: 179 }, status)).into());
        let routers = Vec::from_iter(routers.iter().map(|router| (router.address, router.interface.as_deref())));
        assert_eq!(routers, [(ip("10.0.0.2"), None), (ip("10.0.0.1"), None), (ip("fe80::1"), Some("eth1"))]);
    }
}
