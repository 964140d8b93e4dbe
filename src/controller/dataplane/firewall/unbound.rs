//! Handles the packets for unbound Service addresses that the data plane does not translate.
//!
//! kube-proxy translates only the ports of Services, and the node forwards all other packets. For an address in one of
//! its subnets they end there. For any other they follow the default route, and the router sends them back, so they are
//! dropped. With `--servicesAnswerPing`, the node answers echo requests instead.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnetwork::IpNetwork;

use crate::inputs::host::GATEWAY_POLL_INTERVAL;
use crate::reconcile::DesiredServices;
use vipcast_base::findings::Findings;
use vipcast_base::keyed::Set;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Claim, Interface, Nodes, Owner, Role, Vip};
use vipcast_host::net::tcp_sockets::{self, Selector, TcpSocket, TcpState};
use vipcast_host::net::{
    Keeper, Link, Links, LoopLinks, Pings, Ruleset, index_of, is_routable, links_towards, uplinks,
};
use vipcast_protocols::bgp::{BGP_PORT, PeerHost, PeerKey, PeerStatus};
use vipcast_runtime::clock::{LazyTimer, now};
use vipcast_runtime::publish;

/// The least time between two updates, so that a burst of changes takes few transactions.
const UPDATE_INTERVAL: Duration = Duration::from_millis(500);

/// The networks that may reach an address. If there are none, every client may.
type Clients = BTreeSet<IpNetwork>;

/// The task that keeps the rules in step with the addresses, and its inputs.
pub(crate) struct UnboundTask {
    pub(crate) answers_ping: bool,
    pub(crate) desired: publish::Receiver<DesiredServices>,
    pub(crate) announcer: publish::Receiver<AnnouncerState>,
    pub(crate) links: publish::Receiver<Links>,
    pub(crate) control_plane: publish::Receiver<Vec<IpAddr>>,
    pub(crate) peers: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    pub(crate) findings: publish::Sender<Findings>,
}

impl UnboundTask {
    pub(crate) async fn run(mut self) {
        // The tables are separate, so that a kernel without NAT still stops the loop.
        let guard = Keeper::start(&self.findings);
        let ping = Keeper::start(&self.findings);
        let mut unbound = Unbound::default();
        let mut timer = LazyTimer::default();
        loop {
            unbound.update(Inputs {
                desired: self.desired.get_and_update(),
                present: self.announcer.get_and_update().bound.clone(),
                links: self.links.get_and_update(),
                control_plane: self.control_plane.get(),
            });
            let peers = self.peers.get_and_update();
            let rules = unbound.loop_guard(&peers).await;
            guard.set(rules);
            if self.answers_ping {
                ping.set(unbound.ping_redirect());
            }

            timer.until(Some(now() + UPDATE_INTERVAL)).await;
            let result = tokio::select! {
                result = self.desired.changed() => result,
                result = self.announcer.changed() => result,
                result = self.links.changed() => result,
                Ok(()) = self.peers.changed() => Ok(()),
                () = timer.until(unbound.lookup.as_ref().map(|lookup| lookup.expires_at)) => Ok(()),
            };
            if result.is_err() {
                return;
            }
        }
    }
}

/// What the rules are derived from.
#[derive(Clone, Default)]
struct Inputs {
    desired: Arc<DesiredServices>,
    /// The addresses that this node answers for.
    present: Set<Vip>,
    links: Arc<Links>,
    control_plane: Arc<Vec<IpAddr>>,
}

impl Inputs {
    /// The addresses whose claims, Services or presence differ from the `earlier` ones.
    fn changed_addresses(&self, earlier: &Self) -> BTreeSet<IpAddr> {
        let claims = self.desired.claims.changed_keys(&earlier.desired.claims);
        let vips = claims.chain(self.present.changed_keys(&earlier.present));
        let mut changed: BTreeSet<IpAddr> = vips.map(|vip| vip.address()).collect();
        let verdicts = self.desired.verdicts.changes_since(&earlier.desired.verdicts);
        for verdict in verdicts.filter_map(|change| change.new) {
            changed.extend(self.desired.claims_of(verdict).map(|claim| claim.vip.address()));
        }
        if self.control_plane != earlier.control_plane {
            changed.extend(self.control_plane.iter().chain(earlier.control_plane.iter()));
        }
        changed
    }

    /// The clients of an address, if this node may attract its traffic without binding it.
    fn clients_if_unbound(&self, address: IpAddr) -> Option<Clients> {
        let vip = Vip::new(address);
        let claims = self.desired.claims.get(&vip)?;
        let is_unbound =
            |claim: &Claim| if claim.via.is_lan() { self.present.contains(&vip) } else { is_routed(claim) };
        if self.control_plane.contains(&address) || !claims.iter().any(is_unbound) {
            return None;
        }
        Some(clients(&self.desired, claims))
    }

    /// The primary interface on which ARP or NDP is answered for an address. The secondary ones may lead to pods.
    fn lan_interface(&self, address: IpAddr) -> Option<Arc<str>> {
        let claims = self.desired.claims.get(&Vip::new(address))?;
        let claim = claims.iter().find(|claim| claim.via.is_lan())?;
        match &claim.interface {
            Interface::Named(name) => Some(name.clone()),
            Interface::None | Interface::Usual => None,
        }
    }
}

/// The links of the loop guard, and what they were looked up for.
struct Lookup {
    uplinks: LoopLinks,
    links: Arc<Links>,
    lans: Vec<u32>,
    peers: Vec<(PeerKey, bool)>,
    /// A routing daemon can change the default route, and its own sessions.
    expires_at: Instant,
}

/// The unbound addresses. An update visits only those whose inputs have changed.
#[derive(Default)]
struct Unbound {
    inputs: Inputs,
    subnets: Vec<IpNetwork>,
    addresses: BTreeMap<IpAddr, Clients>,
    /// Those of them that are in none of the `subnets`.
    guarded: Set<IpAddr>,
    /// The guarded addresses that are answered on each interface.
    by_lan: BTreeMap<Arc<str>, BTreeSet<IpAddr>>,
    pings: Pings,
    /// `None` while no address is guarded.
    lookup: Option<Lookup>,
}

impl Unbound {
    fn update(&mut self, inputs: Inputs) {
        let mut changed = inputs.changed_addresses(&self.inputs);
        if !Arc::ptr_eq(&inputs.links, &self.inputs.links) {
            self.pings.targets = ping_targets(&inputs.links);
            let subnets: Vec<_> = inputs.links.values().flat_map(Link::subnet_addresses).collect();
            if subnets != self.subnets {
                self.subnets = subnets;
                changed.extend(self.addresses.keys());
            }
        }
        self.inputs = inputs;
        for address in changed {
            self.update_address(address);
        }
    }

    fn update_address(&mut self, address: IpAddr) {
        let clients = self.inputs.clients_if_unbound(address);
        let is_in_subnet = self.subnets.iter().any(|subnet| subnet.contains(address));
        self.guarded.put(address, clients.is_some() && !is_in_subnet);
        self.update_lan(address);

        if let Some(former) = self.addresses.remove(&address)
            && let Some(group) = self.pings.by_clients.get_mut(&former)
        {
            group.remove(&address);
            if group.is_empty() {
                self.pings.by_clients.remove(&former);
            }
        }
        if let Some(clients) = clients {
            self.pings.by_clients.entry(clients.clone()).or_default().insert(address);
            self.addresses.insert(address, clients);
        }
    }

    fn update_lan(&mut self, address: IpAddr) {
        for addresses in self.by_lan.values_mut() {
            addresses.remove(&address);
        }
        self.by_lan.retain(|_, addresses| !addresses.is_empty());
        if self.guarded.contains(&address)
            && let Some(interface) = self.inputs.lan_interface(address)
        {
            self.by_lan.entry(interface).or_default().insert(address);
        }
    }

    /// A change of the addresses alone needs no route lookups.
    async fn loop_guard(&mut self, statuses: &BTreeMap<PeerKey, PeerStatus>) -> Option<Ruleset> {
        let earlier = self.lookup.take();
        if self.guarded.is_empty() {
            return None;
        }
        let links = self.inputs.links.clone();
        let lans: Vec<u32> = self.by_lan.keys().filter_map(|name| index_of(&links, name)).collect();
        let peers: Vec<_> = statuses.iter().map(|(key, peer)| (key.clone(), peer.established())).collect();
        let is_current = |lookup: &Lookup| {
            now() < lookup.expires_at
                && Arc::ptr_eq(&lookup.links, &links)
                && lookup.lans == lans
                && lookup.peers == peers
        };
        let lookup = match earlier.filter(is_current) {
            Some(lookup) => lookup,
            None => {
                let uplinks = loop_links(&links, lans.clone(), statuses).await;
                Lookup { uplinks, links, lans, peers, expires_at: now() + GATEWAY_POLL_INTERVAL }
            }
        };
        let uplinks = self.lookup.insert(lookup).uplinks.clone();
        Some(Ruleset::LoopGuard { addresses: self.guarded.clone(), uplinks })
    }

    fn ping_redirect(&self) -> Option<Ruleset> {
        if self.addresses.is_empty() { None } else { Some(Ruleset::Ping(self.pings.clone())) }
    }
}

/// Packets leave by a default route. They can also arrive on one of the `lans`, or from a BGP peer.
async fn loop_links(links: &Links, lans: Vec<u32>, peers: &BTreeMap<PeerKey, PeerStatus>) -> LoopLinks {
    let outputs = uplinks().await;
    let mut inputs = outputs.clone();
    inputs.extend(lans);
    let mut addresses = Vec::new();
    for peer in peers.keys() {
        match &peer.host {
            PeerHost::Address(address) => addresses.push(*address),
            PeerHost::Interface(name) => inputs.extend(index_of(links, name)),
        }
    }
    let peer_links = links_towards(&addresses).await;
    inputs.extend(peer_links);

    // A routing daemon on the node advertises the addresses, so packets arrive from its peers. Those may be pods.
    let has_local_peer = addresses.iter().any(|address| is_local(links, *address));
    let transit_inputs = if has_local_peer { &session_links().await - &inputs } else { BTreeSet::new() };
    LoopLinks {
        inputs: link_names(links, &inputs),
        transit_inputs: link_names(links, &transit_inputs),
        outputs: link_names(links, &outputs),
    }
}

/// The interfaces that lead to the peers of all BGP speakers on the node.
async fn session_links() -> BTreeSet<u32> {
    let mut indexes = BTreeSet::new();
    let mut addresses = Vec::new();
    for session in bgp_sessions().await {
        if is_routable(&session.remote.ip()) || session.interface == 0 {
            addresses.push(session.remote.ip());
        } else {
            indexes.insert(session.interface);
        }
    }
    indexes.extend(links_towards(&addresses).await);
    indexes
}

fn is_local(links: &Links, address: IpAddr) -> bool {
    address.is_loopback() || links.values().any(|link| link.has(address))
}

/// The BGP connections of all processes on the node. There are none if the kernel cannot list them.
async fn bgp_sessions() -> Vec<TcpSocket> {
    let mut sockets = Vec::new();
    for selector in [Selector::RemotePort(BGP_PORT), Selector::LocalPort(BGP_PORT)] {
        if let Ok(Ok(listed)) = tokio::task::spawn_blocking(move || tcp_sockets::list(selector)).await {
            sockets.extend(listed);
        }
    }
    sockets.retain(|socket| socket.state == TcpState::Established);
    sockets
}

fn link_names(links: &Links, indexes: &BTreeSet<u32>) -> Vec<String> {
    indexes.iter().filter_map(|index| links.get(index)).map(|link| link.name.clone()).collect()
}

/// Whether this node may advertise the address of a claim without binding it.
fn is_routed(claim: &Claim) -> bool {
    let is_idle = matches!(&claim.nodes, Nodes::Placed(assignment) if assignment.role == Role::Idle);
    claim.interface == Interface::None && !is_idle
}

/// The clients that any Service at an address admits.
fn clients(desired: &DesiredServices, claims: &[Claim]) -> Clients {
    let mut all = Clients::new();
    for claim in claims {
        let Owner::Service(name) = &claim.owner else { continue };
        let Some(verdict) = desired.verdicts.get(name) else { continue };
        // As in kube-proxy, the ranges of one family do not restrict the other.
        let is_ipv4 = claim.vip.address().is_ipv4();
        let ranges: Clients =
            verdict.request.source_ranges.iter().copied().filter(|range| range.is_ipv4() == is_ipv4).collect();
        if ranges.is_empty() {
            return ranges;
        }
        all.extend(ranges);
    }
    all
}

/// One address of the node for each family. Any will do, because the reply is translated back.
fn ping_targets(links: &Links) -> Vec<IpAddr> {
    let usable = links.values().filter(|link| link.has_carrier && !link.is_for_ipvs());
    let own: Vec<IpAddr> = usable.flat_map(Link::addresses).map(|network| network.ip()).filter(is_routable).collect();
    let ipv4 = own.iter().find(|address| address.is_ipv4());
    let ipv6 = own.iter().find(|address| address.is_ipv6());
    ipv4.into_iter().chain(ipv6).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reconcile::tests::{host, object, services};
    use vipcast_base::vip::{Assignment, Via};
    use vipcast_settings::Election;

    fn networks(texts: &[&str]) -> Vec<IpNetwork> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    fn address() -> IpAddr {
        [10, 0, 0, 1].into()
    }

    /// Two Services in BGP mode that share [`address`], each with its source ranges.
    fn desired(web: &[&str], ssh: &[&str]) -> DesiredServices {
        let mut cache = services(Election::None, &[], &[("web", &["n1"]), ("ssh", &["n1"])]);
        let services = [(object("web", 1, 1, 80, "Cluster"), web), (object("ssh", 2, 1, 22, "Cluster"), ssh)];
        for (mut service, ranges) in services {
            service.spec.source_ranges = ranges.iter().map(ToString::to_string).collect();
            cache.apply(&service);
        }
        cache.reconcile(&host()).desired
    }

    #[test]
    fn a_client_may_ping_an_address_if_any_of_its_services_admits_it() {
        let mut unbound = Unbound::default();
        let mut clients = |web: &[&str], ssh: &[&str]| {
            unbound.update(Inputs { desired: Arc::new(desired(web, ssh)), ..Inputs::default() });
            Vec::from_iter(unbound.pings.by_clients.keys().flatten().copied())
        };
        assert_eq!(clients(&["10.1.0.0/16"], &["10.2.0.0/16", "fd00::/8"]), networks(&["10.1.0.0/16", "10.2.0.0/16"]));
        assert_eq!(clients(&["10.1.0.0/16"], &[]), networks(&[]));
        assert_eq!(clients(&["10.1.0.0/16"], &["fd00::/8"]), networks(&[]));
    }

    #[test]
    fn only_an_unbound_address_that_the_node_may_attract_gets_rules() {
        let vip = Vip::new(address());
        let routed = Claim { interface: Interface::None, ..Claim::new(vip, Nodes::All) };
        let placed = |role| Claim { nodes: Nodes::Placed(Assignment::passive(role)), ..routed.clone() };
        let answered = Claim { via: Via::Lan(Arc::default()), ..Claim::new(vip, Nodes::All) };
        let cases = [
            (routed.clone(), Set::new(), 1),
            (placed(Role::Standby), Set::new(), 1),
            (placed(Role::Idle), Set::new(), 0),
            (Claim::new(vip, Nodes::All), Set::from([vip]), 0),
            (answered.clone(), Set::from([vip]), 1),
            (answered, Set::new(), 0),
        ];
        let mut unbound = Unbound::default();
        for (claim, present, count) in cases {
            let mut desired = DesiredServices::default();
            desired.claims.insert(vip, vec![claim.clone()].into());
            unbound.update(Inputs { desired: Arc::new(desired), present, ..Inputs::default() });
            assert_eq!(unbound.guarded.len(), count, "{claim:?}");
        }
    }

    #[test]
    fn pings_go_to_an_address_of_the_node_and_only_other_subnets_loop() {
        let links = Links::from([
            (1, Link::new("lo", true, &networks(&["127.0.0.1/8", "::1/128"]))),
            (2, Link::new("kube-ipvs0", true, &networks(&["10.96.0.1/32"]))),
            (3, Link::new("eth0", false, &networks(&["10.3.0.11/24"]))),
            (4, Link::new("eth1", true, &networks(&["10.0.0.11/24", "fe80::1/64", "fd00::11/64"]))),
        ]);
        let routed = IpAddr::from([10, 88, 0, 1]);
        let mut desired = DesiredServices::default();
        for vip in [address(), routed].map(Vip::new) {
            desired
                .claims
                .insert(vip, vec![Claim { interface: Interface::None, ..Claim::new(vip, Nodes::All) }].into());
        }
        let inputs = Inputs { desired: Arc::new(desired), links: Arc::new(links), ..Inputs::default() };
        let mut unbound = Unbound::default();
        unbound.update(inputs.clone());
        assert_eq!(unbound.guarded, Set::from([routed]));
        let by_clients = BTreeMap::from([(Clients::new(), Set::from([address(), routed]))]);
        let targets = vec!["10.0.0.11".parse().unwrap(), "fd00::11".parse().unwrap()];
        assert_eq!(unbound.ping_redirect(), Some(Ruleset::Ping(Pings { by_clients, targets })));

        unbound.update(Inputs { control_plane: Arc::new(vec![routed]), ..inputs.clone() });
        assert_eq!(unbound.guarded, Set::new());
        unbound.update(Inputs { links: Arc::default(), ..inputs });
        assert_eq!(unbound.guarded, Set::from([address(), routed]));
        unbound.update(Inputs::default());
        assert_eq!(unbound.ping_redirect(), None);
    }
}
