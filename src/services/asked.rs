//! All Services together: who has which address, and what this node is to serve.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::Readiness;
use super::wanted::{ADDRESSES, OPTIONS, Object, Origin, Port, Wanted, read};
use crate::config::{Election, ServicesConfig};
use crate::vip::{Attributes, Claim, Interface, Nodes, ObjectName, Owner, PeerHost, Vip};

/// So many leases the Services share where each is to have one: what that costs the API does not grow with them.
const GROUPS: u64 = 8;

/// What of this host matters to Services.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Host {
    /// Its name.
    pub node: String,
    /// Its own addresses, and what was bound for Services.
    pub addresses: BTreeSet<IpAddr>,
    /// Those of its own that another program may have put there.
    pub floating: BTreeSet<IpAddr>,
    /// What is bound for Services.
    pub bound: BTreeSet<IpAddr>,
    /// Who is told of its routes.
    pub peers: BTreeSet<PeerHost>,
    /// The names of its interfaces.
    pub interfaces: BTreeSet<String>,
    /// Addresses that no Service can have.
    pub reserved: BTreeMap<IpAddr, Whose>,
    /// The addresses of all nodes, as the API tells them; `None`: not yet.
    pub nodes: Option<BTreeSet<IpAddr>>,
    /// Which another machine in the LAN answers for, and what is said of it: that turns out when they are to be bound.
    pub answered_elsewhere: BTreeMap<IpAddr, String>,
}

/// Whose an address is that no Service can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whose {
    /// An API server's: so all nodes see it.
    ApiServer,
    /// A Service's within the cluster, which all nodes see, too.
    ClusterIp,
    /// A router's of this node.
    Router,
    /// The control plane's, which nodes without one do not know.
    ControlPlane,
    /// A node's, or another machine's in the LAN.
    Node,
}

/// What becomes of one Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// It.
    pub name: ObjectName,
    /// What it asks for.
    pub wanted: Arc<Wanted>,
    /// The addresses it has.
    pub addresses: Vec<IpAddr>,
    /// Which interface has them.
    pub interface: Interface,
    /// Which nodes serve it.
    pub nodes: Nodes,
    /// Those of its addresses that this node can serve, whatever elections say.
    pub served: Vec<IpAddr>,
    /// Why these are not all, or none.
    pub why_not: Option<String>,
    /// Whether that is so on all nodes, and nothing else says it.
    pub is_general: bool,
    /// What of its words cannot be, a sentence each.
    pub refusals: Vec<String>,
    /// Whether its status says something else.
    pub is_status_wrong: bool,
    /// Whether this node has those that it can serve, where they are bound at all.
    pub is_here: bool,
    /// Whether it has no address, and may get one of the pool.
    pub needs_address: bool,
    /// Whether it is being deleted, and waits for a cloud provider, whose place we have taken.
    pub awaits_cleanup: bool,
}

/// All that Services ask for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Asked {
    /// What this node is to serve, where it may.
    pub claims: Vec<Claim>,
    /// The leases besides the one for all, and on which nodes there is something to serve by each; `None`: on any.
    pub leases: BTreeMap<ObjectName, Option<BTreeSet<String>>>,
    /// What becomes of each.
    pub verdicts: Vec<Verdict>,
    /// Addresses that no Service can have, as this host sees it.
    pub reserved: BTreeMap<IpAddr, Whose>,
    /// Whether not all were read yet.
    pub is_incomplete: bool,
}

/// The Services of the cluster, as the API tells them.
#[derive(Clone, Debug)]
pub struct Services {
    config: ServicesConfig,
    all: BTreeMap<ObjectName, Arc<Wanted>>,
    /// Of Services of every type.
    cluster_ips: BTreeMap<ObjectName, Vec<IpAddr>>,
    /// By Service, then by the object that says it.
    endpoints: BTreeMap<ObjectName, Vec<(String, Readiness)>>,
    /// What was a Service's at the last look: that the host has it is no news.
    had: BTreeSet<IpAddr>,
    /// What the host had while no Service had it: its own, whoever asks for it later.
    own: BTreeSet<IpAddr>,
    has_services: bool,
    endpoint_sync: EndpointSync,
}

/// The state of the endpoint cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EndpointSync {
    Pending,
    Synced,
    /// The account cannot list endpoints, so the cache is empty or stale.
    Denied,
}

/// Who has an address already: the older Services, as the others see them.
struct Holding<'a> {
    first: &'a ObjectName,
    wanted: &'a Wanted,
    nodes: Nodes,
    ports: BTreeMap<&'a Port, &'a ObjectName>,
}

/// By address.
type Holdings<'a> = BTreeMap<IpAddr, Holding<'a>>;

impl<'a> Holding<'a> {
    /// A Service has an address, maybe beside others.
    fn add(all: &mut Holdings<'a>, address: IpAddr, (name, wanted): (&'a ObjectName, &'a Wanted), nodes: &Nodes) {
        let new = || Holding { first: name, wanted, nodes: nodes.clone(), ports: BTreeMap::new() };
        let holding = all.entry(address).or_insert_with(new);
        holding.ports.extend(wanted.ports.iter().map(|port| (port, name)));
    }

    /// Why a Service cannot share it, if so; stands after the address.
    fn refusal(&self, wanted: &Wanted) -> Option<String> {
        let taken = wanted.ports.iter().find_map(|port| Some((port, self.ports.get(port)?)));
        let has = |address: &IpAddr| self.wanted.ingress.contains(address);
        match taken {
            Some((Port { protocol, port }, other)) => Some(format!("is {other}'s at port {port}/{protocol}")),
            None if self.wanted.is_local != wanted.is_local => {
                Some(format!("is {}'s too, whose externalTrafficPolicy is another one", self.first))
            }
            // Who shares it already goes on, as with kube-vip.
            None if self.wanted.selector != wanted.selector && !wanted.ingress.iter().any(has) => {
                Some(format!("is {}'s too, which has externalTrafficPolicy Local and other pods", self.first))
            }
            None => None,
        }
    }
}

impl Services {
    /// None yet.
    #[must_use]
    pub fn new(config: ServicesConfig) -> Self {
        let (all, endpoints, had, own) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
        let cluster_ips = BTreeMap::new();
        Self {
            config,
            all,
            cluster_ips,
            endpoints,
            had,
            own,
            has_services: false,
            endpoint_sync: EndpointSync::Pending,
        }
    }

    /// These are all there are.
    pub fn replace(&mut self, all: impl Iterator<Item = Object>) {
        let mut cluster_ips = BTreeMap::new();
        let read = |object: Object| {
            cluster_ips.insert(object.full_name(), in_cluster(&object));
            self.read(&object)
        };
        self.all = all.filter_map(read).collect();
        self.cluster_ips = cluster_ips;
        self.has_services = true;
    }

    /// This one came or changed.
    pub fn see(&mut self, object: &Object) {
        self.cluster_ips.insert(object.full_name(), in_cluster(object));
        match self.read(object) {
            Some((name, wanted)) => drop(self.all.insert(name, wanted)),
            None => drop(self.all.remove(&object.full_name())),
        }
    }

    /// What a Service asks for. Options that cannot be read change nothing: its routes carry what they did.
    fn read(&self, object: &Object) -> Option<(ObjectName, Arc<Wanted>)> {
        let name = object.full_name();
        let mut wanted = read(object, &self.config)?;
        if wanted.attributes.is_none() {
            wanted.attributes = self.all.get(&name).and_then(|before| before.attributes.clone());
        }
        Some((name, Arc::new(wanted)))
    }

    /// There is no such Service any more.
    pub fn forget(&mut self, name: &ObjectName) {
        self.all.remove(name);
        self.cluster_ips.remove(name);
    }

    /// These are all endpoints there are: by Service, what each object says.
    pub fn replace_endpoints(&mut self, all: impl Iterator<Item = (ObjectName, String, Readiness)>) {
        self.endpoints.clear();
        all.for_each(|(service, object, readiness)| self.see_endpoints(service, object, Some(readiness)));
        self.endpoint_sync = EndpointSync::Synced;
    }

    /// Continues without endpoint updates until the next [`Self::replace_endpoints`]. Services with policy Cluster are
    /// assumed to be ready; those with policy Local stay on the nodes that last had an endpoint.
    #[cfg(any(feature = "daemon", test))]
    pub(super) const fn mark_endpoints_denied(&mut self) {
        self.endpoint_sync = EndpointSync::Denied;
    }

    /// An object with endpoints of this Service came or changed; `None`: it went.
    pub fn see_endpoints(&mut self, service: ObjectName, object: String, readiness: Option<Readiness>) {
        let slices = self.endpoints.entry(service.clone()).or_default();
        slices.retain(|(name, _)| *name != object);
        slices.extend(readiness.map(|readiness| (object, readiness)));
        if slices.is_empty() {
            self.endpoints.remove(&service);
        }
    }

    /// What all of them ask for on this host.
    pub fn asked(&mut self, host: &Host) -> Asked {
        let is_incomplete = !self.has_services || self.endpoint_sync == EndpointSync::Pending || host.nodes.is_none();
        if self.has_services {
            let served: BTreeSet<&IpAddr> = self.all.values().flat_map(|wanted| &wanted.ingress).collect();
            self.own.extend(host.addresses.iter().filter(|address| !served.contains(address)));
        }
        let mut asked = Asked { is_incomplete, reserved: self.reserved(host), ..Asked::default() };
        if is_incomplete {
            return asked;
        }
        let (mut holdings, mut kept) = (Holdings::new(), Holdings::new());
        let mut order: Vec<(&ObjectName, &Arc<Wanted>)> = self.all.iter().collect();
        order.sort_by_key(|(name, wanted)| (wanted.created, *name));
        // Who has an address keeps it; else the older one gets it.
        for &(name, wanted) in &order {
            let has = wanted.addresses.iter().filter(|address| wanted.ingress.contains(address));
            has.for_each(|address| Holding::add(&mut kept, *address, (name, wanted), &Nodes::All));
        }
        for (name, wanted) in order {
            let holding = |address: &IpAddr| holdings.get(address).filter(|holding| holding.refusal(wanted).is_none());
            // Who shares an address is served by the same nodes.
            let shared = wanted.addresses.iter().find_map(holding);
            let nodes = shared.map_or_else(|| self.nodes(name, wanted), |holding| holding.nodes.clone());
            let (mut addresses, mut refusals) = (Vec::new(), wanted.refusals.clone());
            for address in &wanted.addresses {
                let why_not = whose(*address, &asked.reserved).or_else(|| {
                    let kept = kept.get(address).filter(|_| !wanted.ingress.contains(address));
                    if let Some(refusal) = kept.and_then(|holding| holding.refusal(wanted)) {
                        return Some(refusal);
                    }
                    let holding = holdings.get(address)?;
                    let other = || format!("is {}'s too, which other nodes serve", holding.first);
                    holding.refusal(wanted).or_else(|| (holding.nodes != nodes).then(other))
                });
                match why_not {
                    Some(why_not) => refusals.push(format!("{address} {why_not}; give this Service another address")),
                    None => addresses.push(*address),
                }
            }
            addresses.iter().for_each(|address| Holding::add(&mut holdings, *address, (name, wanted), &nodes));
            self.ask(&mut asked, (name, wanted), host, nodes, (addresses, refusals));
        }
        // Nor does the pool give away what another machine answers for.
        asked.reserved.extend(host.answered_elsewhere.keys().map(|address| (*address, Whose::Node)));
        // What no node can serve none stands for.
        asked.leases.retain(|_, able| able.as_ref().is_none_or(|able| !able.is_empty()));
        self.had = asked.verdicts.iter().flat_map(|verdict| verdict.addresses.iter().copied()).collect();
        asked
    }

    fn slices(&self, service: &ObjectName) -> impl Iterator<Item = &Readiness> {
        self.endpoints.get(service).into_iter().flatten().map(|(_, readiness)| readiness)
    }

    /// Who stands behind a Service at these addresses: each family has endpoints of its own.
    fn behind(&self, service: &ObjectName, addresses: &[IpAddr]) -> Readiness {
        let has = |is_v6: bool| addresses.iter().any(|address| address.is_ipv6() == is_v6);
        Readiness::join(self.slices(service).filter(|slice| slice.is_v6.is_none_or(has)))
    }

    /// Addresses that no Service can have.
    fn reserved(&self, host: &Host) -> BTreeMap<IpAddr, Whose> {
        let is_services = |address: &&IpAddr| host.bound.contains(*address) || self.had.contains(*address);
        // Nor is what a kube-vip left here, which says nothing of whose it is: only Services' statuses do.
        let is_nodes = |address: &IpAddr| host.nodes.as_ref().is_some_and(|nodes| nodes.contains(address));
        let is_left =
            |address: &IpAddr| host.floating.contains(address) && !self.own.contains(address) && !is_nodes(address);
        let own = host.addresses.iter().filter(|address| !is_services(address) && !is_left(address));
        // What a Service was given stays its own: a kubelet may find it on an interface, and say that it is the node's.
        let assigned = self.all.values().filter(|wanted| wanted.is_assigned || wanted.vip_host.is_some());
        let assigned = assigned.flat_map(|wanted| wanted.addresses.iter().filter(|one| wanted.ingress.contains(one)));
        let assigned: BTreeSet<&IpAddr> = assigned.collect();
        let nodes = host.nodes.iter().flatten().filter(|address| !is_services(address) && !assigned.contains(address));
        let api = ObjectName::new("default", "kubernetes");
        let servers = self.slices(&api).flat_map(|slice| &slice.servers);
        let asked: BTreeSet<&IpAddr> = self.all.values().flat_map(|wanted| &wanted.addresses).collect();
        let cluster_ips = self.cluster_ips.values().flatten().filter(|address| asked.contains(address));
        let cluster_ips = cluster_ips.map(|address| (*address, Whose::ClusterIp));
        let plane = self.config.reserved.iter().map(|address| (*address, Whose::ControlPlane));
        let nodes = own.chain(nodes).map(|address| (*address, Whose::Node));
        let others = plane.chain(host.reserved.clone()).chain(servers.map(|address| (*address, Whose::ApiServer)));
        nodes.chain(cluster_ips).chain(others).collect()
    }

    /// Adds one Service to what is asked for.
    fn ask(
        &self,
        asked: &mut Asked,
        (name, wanted): (&ObjectName, &Arc<Wanted>),
        host: &Host,
        nodes: Nodes,
        (mut addresses, mut refusals): (Vec<IpAddr>, Vec<String>),
    ) {
        // What nobody serves anybody speaks of.
        let nodes = if addresses.is_empty() { Nodes::All } else { nodes };
        self.stand(asked, (name, wanted), &nodes, &addresses);
        let (mut served, mut why_not) = (Vec::new(), None);
        for address in &addresses {
            match absent(&self.behind(name, &[*address]), self.endpoint_sync, wanted, host, *address) {
                None => served.push(*address),
                Some(_) if host.answered_elsewhere.contains_key(address) => {}
                Some(absence) => drop(why_not.get_or_insert(absence)),
            }
        }
        let interface = wanted.interface.clone().unwrap_or_else(|| self.config.interface.clone());
        if let Some(attributes) = &wanted.attributes {
            asked.claims.extend(served.iter().map(|address| Claim {
                owner: Owner::Service(name.clone()),
                interface: interface.clone(),
                attributes: attributes.clone(),
                is_new: self.config.writes_status && !wanted.was_served_at(*address),
                ..Claim::new(Vip::new(*address), nodes.clone())
            }));
        }
        // What another machine answers for is left to it. It stays claimed, as that machine may go; and of its status only our
        // own word is taken back, as that machine may be who wrote it, or the node that serves it still.
        let others = addresses.iter().filter_map(|address| host.answered_elsewhere.get(address));
        let is_ours = wanted.is_assigned && wanted.vip_host.as_ref().is_none_or(|node| *node == host.node);
        let is_ours_to_say = self.config.writes_status && (others.clone().next().is_none() || is_ours);
        refusals.extend(others.cloned());
        for all in [&mut addresses, &mut served] {
            all.retain(|address| !host.answered_elsewhere.contains_key(address));
        }
        if addresses.is_empty() {
            why_not = Some(self.unaddressed(wanted, refusals.is_empty()));
        }
        let (why_not, is_general) = why_not.unzip();
        let is_bound = || interface == Interface::None || served.iter().all(|address| host.bound.contains(address));
        // Whether it is free turns out when it is bound: until then kube-proxy is not to take its traffic.
        let is_awaited = !is_bound() && served.iter().any(|address| !wanted.was_served_at(*address));
        asked.verdicts.push(Verdict {
            name: name.clone(),
            wanted: wanted.clone(),
            nodes,
            why_not,
            is_general: is_general == Some(true),
            refusals,
            is_status_wrong: is_ours_to_say && !is_awaited && is_status_wrong(wanted, &addresses, &asked.reserved),
            is_here: !served.is_empty() && is_bound(),
            needs_address: wanted.origin == Origin::None && self.config.pool.is_some(),
            awaits_cleanup: wanted.awaits_cleanup && self.config.pool.is_some(),
            addresses,
            interface,
            served,
        });
    }

    /// Stands for the lease of a Service that has one of its own or shares it with some.
    fn stand(&self, asked: &mut Asked, (name, wanted): (&ObjectName, &Wanted), nodes: &Nodes, addresses: &[IpAddr]) {
        let Nodes::Holder(lease) = nodes else { return };
        if self.config.for_all().is_none_or(|for_all| for_all.lease() != *lease) {
            let able = wanted.is_local.then(|| self.behind(name, addresses).nodes().clone());
            // Of several that share a lease whoever has something to serve may hold it.
            let known = asked.leases.entry(lease.clone()).or_insert_with(|| able.clone().map(|_| BTreeSet::new()));
            *known = known.take().zip(able).map(|(known, able)| known.union(&able).cloned().collect());
        }
    }

    /// Why a Service has no address, and whether nothing else says so.
    fn unaddressed(&self, wanted: &Wanted, is_good: bool) -> (String, bool) {
        let why = match wanted.origin {
            _ if !wanted.by_dhcp.is_empty() && is_good => "it has got no address by DHCP yet",
            Origin::Over => "it is being deleted, or to be left alone",
            Origin::Words | Origin::Status => "none of its addresses can be used",
            Origin::None if self.config.pool.is_some() => "it has no address from the pool yet",
            Origin::None => {
                let remedy = format!("name one in {ADDRESSES}, or give vipcast a pool by --servicesPool (svc_pool)");
                return (format!("it has no address; {remedy}"), true);
            }
        };
        (why.to_owned(), false)
    }

    /// Which nodes serve a Service.
    fn nodes(&self, name: &ObjectName, wanted: &Wanted) -> Nodes {
        let own = || {
            let (namespace, name) = name.parts();
            ObjectName::new(namespace, &format!("kubevip-{name}"))
        };
        Nodes::Holder(match (self.config.election, &self.config.lease) {
            (Election::Each, Some(lease)) => match &wanted.lease {
                Some(named) => named.clone(),
                // Only nodes with an endpoint can serve it, which are others than of the next Service.
                None if wanted.is_local || wanted.own_election => own(),
                // By address: whoever shares it has the same one, whichever of them goes.
                None => {
                    let address = wanted.addresses.first().map(ToString::to_string).unwrap_or_default();
                    let group = lease.lease().hash_with(&address) % GROUPS;
                    ObjectName::new(&lease.namespace, &format!("{}-{group}", lease.name))
                }
            },
            (_, Some(_)) if wanted.own_election && self.config.leases_on_demand => own(),
            (Election::One, Some(lease)) => lease.lease(),
            (Election::None, _) | (_, None) => return Nodes::All,
        })
    }
}

/// Its addresses within the cluster; a headless Service has none.
fn in_cluster(object: &Object) -> Vec<IpAddr> {
    object.spec.cluster_ips.iter().filter_map(|text| text.parse().ok()).collect()
}

/// Why no Service can have an address, if so; stands after it.
fn whose(address: IpAddr, reserved: &BTreeMap<IpAddr, Whose>) -> Option<String> {
    let whose = match reserved.get(&address)? {
        Whose::ApiServer => "is an API server's",
        Whose::ClusterIp => "is a Service's ClusterIP",
        Whose::Router => "is a router's",
        Whose::ControlPlane => "is a virtual IP of the control plane",
        Whose::Node => "is a node's",
    };
    Some(whose.to_owned())
}

/// Why nobody is reached at an address by this node, if so; and whether by no node.
fn absent(
    readiness: &Readiness,
    sync: EndpointSync,
    wanted: &Wanted,
    host: &Host,
    address: IpAddr,
) -> Option<(String, bool)> {
    let is_denied = sync == EndpointSync::Denied;
    if is_denied && wanted.is_local && !readiness.is_there() {
        let reason =
            "externalTrafficPolicy Local requires permission to list and watch endpointslices.discovery.k8s.io";
        return Some((reason.to_owned(), true));
    }
    if !is_denied && !readiness.is_there() && (wanted.is_local || !wanted.without_endpoints) {
        let family = if address.is_ipv6() { "IPv6" } else { "IPv4" };
        return Some((format!("it has no ready {family} endpoint"), true));
    }
    let why = match (&wanted.interface, &wanted.attributes) {
        (Some(Interface::Named(name)), _) if !host.interfaces.contains(&**name) => {
            format!("this node has no interface {name}")
        }
        (_, None) => format!("its {OPTIONS} cannot be read"),
        (_, Some(Attributes { peers: Some(peers), .. }))
            if !host.peers.is_empty() && peers.is_disjoint(&host.peers) =>
        {
            format!("its {OPTIONS} name none of this node's peers")
        }
        _ if wanted.is_local && !readiness.nodes().contains(&host.node) => {
            let nodes: Vec<&str> = readiness.nodes().iter().take(3).map(String::as_str).collect();
            let more = if readiness.nodes().len() > 3 { " and others" } else { "" };
            format!("its traffic policy is Local, and its endpoints are on {}{more}", nodes.join(", "))
        }
        _ => return None,
    };
    Some((why, false))
}

/// Whether the status of a Service is to be written. What another program wrote there is left alone; and nothing is said of an
/// address that the Service asks for and this host alone may refuse, as other nodes would write it back.
fn is_status_wrong(wanted: &Wanted, addresses: &[IpAddr], reserved: &BTreeMap<IpAddr, Whose>) -> bool {
    match wanted.origin {
        Origin::Words => {
            let is_refused = |address| {
                reserved.get(address).is_some_and(|whose| ![Whose::ApiServer, Whose::ClusterIp].contains(whose))
            };
            let disputed: Vec<&IpAddr> = wanted.addresses.iter().filter(|address| is_refused(address)).collect();
            let there = wanted.ingress.iter().filter(|address| !disputed.contains(address));
            let is_mark_wrong = wanted.is_assigned == addresses.is_empty();
            !there.eq(addresses) || (is_mark_wrong && (!addresses.is_empty() || disputed.is_empty()))
        }
        Origin::Status => false,
        Origin::None | Origin::Over => wanted.is_assigned,
    }
}

#[cfg(test)]
pub(super) mod tests;
