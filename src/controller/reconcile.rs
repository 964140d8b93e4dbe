//! Reconciles all Services: resolves address conflicts and decides which addresses this node serves.

mod needs;
mod verdict;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use super::Readiness;
use super::admission::Admission;
use super::demand::{Demand, Reconciled};
use super::hints::Hints;
use super::ipam::record::Record;
use super::limits::{MAX_ADDRESSES, MAX_ELECTED_ADDRESSES};
use super::names::Names;
use super::needs::{Needs, PodCache, Requests};
use super::request::{ADDRESSES, Object, Origin, Port, Wanted, read};
use crate::base::vip::{Claim, Interface, Nodes, ObjectName, PeerHost};
use crate::settings::{Election, ServicesConfig};

/// Number of leases that `--servicesElection` spreads Services over, which bounds the load on the API.
const SHARED_LEASES: u64 = 8;

/// The host state that reconciliation depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Host {
    /// The node name.
    pub node: String,
    /// All addresses on the host, including those bound for Services.
    pub addresses: BTreeSet<IpAddr>,
    /// Addresses that another program may have added as VIPs.
    pub floating: BTreeSet<IpAddr>,
    /// Addresses bound for Services.
    pub bound: BTreeSet<IpAddr>,
    /// The BGP peers.
    pub peers: BTreeSet<PeerHost>,
    /// The names of its interfaces.
    pub interfaces: BTreeSet<String>,
    /// Addresses that no Service can have.
    pub reserved: BTreeMap<IpAddr, Whose>,
    /// The addresses of all nodes; `None` until the Nodes are listed.
    pub nodes: Option<BTreeSet<IpAddr>>,
    /// Address conflicts detected on the LAN while binding, each with its error message.
    pub answered_elsewhere: BTreeMap<IpAddr, String>,
}

/// The owner of a reserved address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whose {
    /// An API server. All nodes know these addresses.
    ApiServer,
    /// A Service, as its ClusterIP. All nodes know these addresses.
    ClusterIp,
    /// A BGP peer or gateway of this node.
    Router,
    /// The control plane. Workers may not know its VIPs.
    ControlPlane,
    /// A node, or another host on the LAN.
    Node,
}

/// The result of reconciling one Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The namespace and name.
    pub name: ObjectName,
    /// The parsed request.
    pub wanted: Arc<Wanted>,
    /// The addresses it has.
    pub addresses: Vec<IpAddr>,
    /// Which interface has them.
    pub interface: Interface,
    /// Which nodes serve it.
    pub nodes: Nodes,
    /// The addresses that this node is eligible to serve, before leader election.
    pub served: Vec<IpAddr>,
    /// Why some or all addresses are not served.
    pub why_not: Option<String>,
    /// Whether `why_not` applies to all nodes and is not reported elsewhere.
    pub is_general: bool,
    /// Validation errors.
    pub refusals: Vec<String>,
    /// Whether the status needs an update.
    pub is_status_wrong: bool,
    /// Whether all `served` addresses are bound on this node, or need no binding.
    pub is_here: bool,
    /// Whether the allocator has to create or update its allocation.
    pub needs_address: bool,
    /// Whether it is being deleted, and waits for a cloud provider, whose place we have taken.
    pub awaits_cleanup: bool,
}

/// The desired state of all Services on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Asked {
    /// The VIPs that this node serves if it is elected.
    pub claims: Vec<Claim>,
    /// The leases besides the global one, each with its eligible nodes; `None` if all nodes are eligible.
    pub leases: BTreeMap<ObjectName, Option<BTreeSet<String>>>,
    /// The result for each Service.
    pub verdicts: Vec<Verdict>,
    /// Addresses that no Service can have, as this host sees it.
    pub reserved: BTreeMap<IpAddr, Whose>,
    /// Whether an initial list is still outstanding.
    pub is_incomplete: bool,
}

/// The cache of Services and their endpoints.
#[derive(Clone, Debug)]
pub struct Services {
    config: ServicesConfig,
    all: BTreeMap<ObjectName, Arc<Wanted>>,
    /// For each Service, the sequence number of the last observed change to its ports or traffic policy.
    edits: BTreeMap<ObjectName, u64>,
    /// The allocations that follow edits of their Service.
    records: BTreeMap<ObjectName, Record>,
    hints: BTreeMap<ObjectName, Arc<Hints>>,
    /// Shared by the Services without placement annotations.
    no_hints: Arc<Hints>,
    /// Only the Services that have any.
    requests: BTreeMap<ObjectName, Requests>,
    pub(super) pods: PodCache,
    pub(super) names: Names,
    /// The interface that is attached to each of this host's subnets.
    pub(super) attachments: BTreeMap<IpNetwork, Arc<str>>,
    /// Whether Services that name no interface use the one that is attached to their subnet.
    pub(super) selects_interface: bool,
    /// Of Services of every type.
    cluster_ips: BTreeMap<ObjectName, Vec<IpAddr>>,
    /// By Service, then by EndpointSlice or Endpoints name.
    endpoints: BTreeMap<ObjectName, Vec<(String, Readiness)>>,
    /// The Service addresses of the previous reconciliation, which may still be bound.
    had: BTreeSet<IpAddr>,
    /// Addresses that the host had while no Service used them. They stay reserved if a Service requests them later.
    own: BTreeSet<IpAddr>,
    pub(super) admission: Admission,
    has_services: bool,
    endpoint_sync: EndpointSync,
}

/// A reconciliation in progress.
struct Outcome {
    asked: Asked,
    demands: Vec<Demand>,
    outdated: BTreeSet<ObjectName>,
    needs: Needs,
}

/// The state of the endpoint cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EndpointSync {
    Pending,
    Synced,
    /// The account cannot list endpoints, so the cache is empty or stale.
    Denied,
}

/// The Services that already use an address.
struct Usage<'a> {
    first: &'a ObjectName,
    users: Vec<&'a ObjectName>,
    wanted: &'a Wanted,
    nodes: Nodes,
    ports: BTreeMap<&'a Port, &'a ObjectName>,
}

/// By address.
type Usages<'a> = BTreeMap<IpAddr, Usage<'a>>;

impl<'a> Usage<'a> {
    /// Records that a Service uses an address.
    fn add(all: &mut Usages<'a>, address: IpAddr, (name, wanted): (&'a ObjectName, &'a Wanted), nodes: &Nodes) {
        let new = || Usage { first: name, users: Vec::new(), wanted, nodes: nodes.clone(), ports: BTreeMap::new() };
        let usage = all.entry(address).or_insert_with(new);
        usage.users.push(name);
        usage.ports.extend(wanted.ports.iter().map(|port| (port, name)));
    }

    /// Why a Service cannot share the address, as a phrase that follows the address.
    fn refusal(&self, wanted: &Wanted) -> Option<String> {
        let taken = wanted.ports.iter().find_map(|port| Some((port, self.ports.get(port)?)));
        let has = |address: &IpAddr| self.wanted.ingress.contains(address);
        match taken {
            Some((Port { protocol, port }, other)) => {
                Some(format!("is already used by {other} on port {port}/{protocol}"))
            }
            None if self.wanted.is_local != wanted.is_local => {
                Some(format!("cannot be shared with {}, which has a different externalTrafficPolicy", self.first))
            }
            // Services that already share the address keep it, as with kube-vip.
            None if self.wanted.selector != wanted.selector && !wanted.ingress.iter().any(has) => Some(format!(
                "cannot be shared with {}, which has externalTrafficPolicy Local and a different selector",
                self.first
            )),
            None => None,
        }
    }
}

impl Services {
    /// Creates an empty cache.
    #[must_use]
    pub fn new(config: ServicesConfig) -> Self {
        let (all, endpoints, had, own) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
        let cluster_ips = BTreeMap::new();
        Self {
            config,
            all,
            edits: BTreeMap::new(),
            records: BTreeMap::new(),
            hints: BTreeMap::new(),
            no_hints: Arc::default(),
            requests: BTreeMap::new(),
            pods: PodCache::new(),
            names: Names::default(),
            attachments: BTreeMap::new(),
            selects_interface: false,
            cluster_ips,
            endpoints,
            had,
            own,
            admission: Admission::default(),
            has_services: false,
            endpoint_sync: EndpointSync::Pending,
        }
    }

    /// Replaces all Services.
    pub fn replace(&mut self, all: impl Iterator<Item = Object>) {
        let mut deleted: BTreeSet<ObjectName> = self.cluster_ips.keys().cloned().collect();
        for object in all {
            deleted.remove(&object.full_name());
            self.see(&object);
        }
        deleted.iter().for_each(|name| self.forget(name));
        self.has_services = true;
    }

    /// Adds or updates a Service.
    pub fn see(&mut self, object: &Object) {
        self.cluster_ips.insert(object.full_name(), in_cluster(object));
        self.records.remove(&object.full_name());
        self.records.extend(Record::of(object).map(|record| (object.full_name(), record)));
        let managed = self.read(object);
        self.admission.see(object, managed.is_some());
        match managed {
            Some((name, wanted)) => {
                let before = self.all.insert(name.clone(), wanted.clone());
                if before.is_some_and(|before| before.ports != wanted.ports || before.is_local != wanted.is_local) {
                    let next = self.edits.values().max().map_or(0, |last| last + 1);
                    self.edits.insert(name, next);
                }
            }
            None => drop(self.all.remove(&object.full_name())),
        }
    }

    /// Parses a Service. If its BGP options are invalid, its routes keep their previous attributes.
    fn read(&mut self, object: &Object) -> Option<(ObjectName, Arc<Wanted>)> {
        let name = object.full_name();
        let previous = self.hints.remove(&name).unwrap_or_default();
        let requests = self.requests.remove(&name).unwrap_or_default();
        let mut wanted = self.read_with_names(object)?;
        if wanted.origin != Origin::Over {
            let requests = Requests::read(object, requests, &self.config, &mut wanted);
            self.requests.extend((requests != Requests::default()).then(|| (name.clone(), requests)));
        }
        let hints = Hints::read(object, &previous, &mut wanted.refusals);
        self.hints.extend((hints != Hints::default()).then(|| (name.clone(), Arc::new(hints))));
        if wanted.attributes.is_none() {
            wanted.attributes = self.all.get(&name).and_then(|before| before.attributes.clone());
        }
        if wanted.origin == Origin::None && !wanted.addresses.is_empty() && wanted.interface.is_none() {
            // The pool's interface annotation was dropped together with the allocation.
            wanted.interface = self.all.get(&name).and_then(|before| before.interface.clone());
        }
        Some((name, Arc::new(wanted)))
    }

    /// Parses a Service with the addresses of its DNS names. Only the names of managed Services are resolved.
    fn read_with_names(&mut self, object: &Object) -> Option<Wanted> {
        let wanted = read(object, &self.config);
        if wanted.as_ref().is_none_or(|wanted| wanted.origin == Origin::Over) {
            self.names.forget(&object.full_name());
            return wanted;
        }
        let Some((resolved, warnings)) = self.names.substitute(object) else { return wanted };
        let mut wanted = read(&resolved, &self.config)?;
        wanted.refusals.extend(warnings);
        Some(wanted)
    }

    /// Removes a Service.
    pub fn forget(&mut self, name: &ObjectName) {
        self.all.remove(name);
        self.edits.remove(name);
        self.hints.remove(name);
        self.records.remove(name);
        self.requests.remove(name);
        self.names.forget(name);
        self.admission.forget(name);
        self.cluster_ips.remove(name);
    }

    /// Replaces all endpoints. Each item has the Service, the name of the object, and its readiness.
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

    /// Adds or updates an EndpointSlice or Endpoints object, or removes it if `readiness` is `None`.
    pub fn see_endpoints(&mut self, service: ObjectName, object: String, readiness: Option<Readiness>) {
        let slices = self.endpoints.entry(service.clone()).or_insert_with(|| Vec::with_capacity(1));
        slices.retain(|(name, _)| *name != object);
        slices.extend(readiness.map(|readiness| (object, readiness)));
        if slices.is_empty() {
            self.endpoints.remove(&service);
        }
    }

    /// What reconciliation reads from the endpoints of a Service. If it stays the same, so does the result.
    #[cfg(feature = "daemon")]
    pub(super) fn endpoint_summary(&self, service: &ObjectName) -> impl PartialEq + use<> {
        let pods = self.egress_pods(service);
        let family = |wanted: &Arc<Wanted>, address: &IpAddr| {
            let readiness = self.readiness(service, &[*address]);
            (readiness.is_there(), (wanted.is_local || pods.is_some()).then(|| readiness.nodes().clone()))
        };
        let wanted = self.all.get(service);
        let families = wanted.map(|wanted| wanted.addresses.iter().map(|one| family(wanted, one)).collect::<Vec<_>>());
        let servers: BTreeSet<IpAddr> = self.slices(service).flat_map(|slice| slice.servers.clone()).collect();
        (families, servers, pods)
    }

    /// Computes the desired state for this host.
    pub fn asked(&mut self, host: &Host) -> Asked {
        Arc::unwrap_or_clone(self.reconcile(host).asked)
    }

    /// Like [`Self::asked`], with what placement needs.
    pub(super) fn reconcile(&mut self, host: &Host) -> Reconciled {
        let is_incomplete = !self.has_services
            || self.endpoint_sync == EndpointSync::Pending
            || host.nodes.is_none()
            || self.admission.awaits_pool;
        if self.has_services {
            let served: BTreeSet<&IpAddr> = self.all.values().flat_map(|wanted| &wanted.ingress).collect();
            self.own.extend(host.addresses.iter().filter(|address| !served.contains(address)));
        }
        let asked = Asked { is_incomplete, reserved: self.reserved(host), ..Asked::default() };
        let mut outcome = Outcome { asked, demands: Vec::new(), outdated: BTreeSet::new(), needs: Needs::default() };
        if !is_incomplete {
            outcome.asked.verdicts.reserve_exact(self.all.len());
            self.add_services(&mut outcome, host);
            let asked = &mut outcome.asked;
            // The pool must not allocate an address that has a conflict.
            let unavailable = host.answered_elsewhere.keys().copied().chain(self.admission.unavailable());
            asked.reserved.extend(unavailable.map(|address| (address, Whose::Node)));
            // Hold no election for a lease without eligible nodes.
            asked.leases.retain(|_, able| able.as_ref().is_none_or(|able| !able.is_empty()));
            self.had = asked.verdicts.iter().flat_map(|verdict| verdict.addresses.iter().copied()).collect();
        }
        let Outcome { asked, demands, outdated, needs } = outcome;
        Reconciled { asked: Arc::new(asked), demands, outdated, needs: Arc::new(needs) }
    }

    /// Resolves address conflicts between Services, and adds each Service with the addresses that it keeps.
    fn add_services(&self, outcome: &mut Outcome, host: &Host) {
        let mut usages = Usages::new();
        let mut order: Vec<(&ObjectName, &Arc<Wanted>)> = self.all.iter().collect();
        order.sort_by_key(|(name, wanted)| (wanted.created, *name));
        // A Service keeps the address in its status; otherwise the oldest Service wins.
        let kept = self.holders(&order);
        let limit = if self.config.election == Election::None { MAX_ADDRESSES } else { MAX_ELECTED_ADDRESSES };
        let mut room = limit.saturating_sub(kept.len());
        for (name, wanted) in order {
            let usage = |address: &IpAddr| usages.get(address).filter(|usage| usage.refusal(wanted).is_none());
            // Services that share an address are served by the same nodes.
            let shared = wanted.addresses.iter().find_map(usage);
            let nodes = shared.map_or_else(|| self.nodes(name, wanted), |usage| usage.nodes.clone());
            let (mut addresses, mut refusals) = (Vec::new(), wanted.refusals.clone());
            for address in &wanted.addresses {
                let reserved = || self.reservation(*address, wanted, &outcome.asked.reserved);
                let why_not = self.admission.refusal(wanted, *address).or_else(reserved);
                let users = kept.get(address).or(usages.get(address)).map(|usage| usage.users.as_slice());
                let why_not = why_not
                    .or_else(|| self.admission.strict_refusal((name, wanted), *address, users.unwrap_or_default()));
                let why_not = why_not.or_else(|| {
                    let kept = kept.get(address).filter(|usage| !usage.users.contains(&name));
                    if let Some(refusal) = kept.and_then(|usage| usage.refusal(wanted)) {
                        return Some(refusal);
                    }
                    let usage = usages.get(address)?;
                    let other =
                        || format!("cannot be shared with {}, which is announced from different nodes", usage.first);
                    usage.refusal(wanted).or_else(|| (usage.nodes != nodes).then(other))
                });
                match why_not {
                    Some(why_not) => refusals.push(format!("{address} {why_not}; choose a different address")),
                    None if users.is_none() && room == 0 => refusals.push(format!(
                        "{address} would exceed the limit of {limit} Service addresses; delete a Service, or share an \
                         address"
                    )),
                    None => {
                        room -= usize::from(users.is_none());
                        addresses.push(*address);
                    }
                }
            }
            addresses.iter().for_each(|address| Usage::add(&mut usages, *address, (name, wanted), &nodes));
            refusals.extend(self.admission.warnings(name, wanted, &addresses));
            self.add_service(outcome, (name, wanted), host, nodes, (addresses, refusals));
        }
    }

    /// Why an address is reserved, as a phrase that follows the address.
    fn reservation(&self, address: IpAddr, wanted: &Wanted, reserved: &BTreeMap<IpAddr, Whose>) -> Option<String> {
        let whose = match reserved.get(&address)? {
            Whose::ApiServer => "belongs to an API server",
            Whose::ClusterIp => "is a Service's ClusterIP",
            Whose::Router => "belongs to a router",
            Whose::ControlPlane => return self.admission.control_plane_refusal(wanted),
            Whose::Node => "belongs to a node",
        };
        Some(whose.to_owned())
    }

    /// The Services that keep the addresses in their status. If two of them conflict, the one edited last loses.
    fn holders<'a>(&self, by_age: &[(&'a ObjectName, &'a Arc<Wanted>)]) -> Usages<'a> {
        let mut order = by_age.to_vec();
        order.sort_by_key(|(name, _)| self.edits.get(*name).copied());
        let mut holders = Usages::new();
        for (name, wanted) in order {
            for address in wanted.addresses.iter().filter(|address| wanted.ingress.contains(address)) {
                if holders.get(address).is_none_or(|usage| usage.refusal(wanted).is_none()) {
                    Usage::add(&mut holders, *address, (name, wanted), &Nodes::All);
                }
            }
        }
        holders
    }

    fn slices(&self, service: &ObjectName) -> impl Iterator<Item = &Readiness> + use<'_> {
        self.endpoints.get(service).into_iter().flatten().map(|(_, readiness)| readiness)
    }

    /// The readiness of a Service in the IP families of these addresses.
    fn readiness(&self, service: &ObjectName, addresses: &[IpAddr]) -> Cow<'_, Readiness> {
        let has = |is_v6: bool| addresses.iter().any(|address| address.is_ipv6() == is_v6);
        let mut slices = self.slices(service).filter(|slice| slice.is_v6.is_none_or(has));
        let mut readiness = match (slices.next(), slices.next()) {
            (Some(only), None) => Cow::Borrowed(only),
            (first, second) => Cow::Owned(Readiness::join(first.into_iter().chain(second).chain(slices))),
        };
        if !readiness.is_there() {
            // A pod may need its egress address to become ready.
            for (_, node) in self.egress_pods(service).iter().flatten().filter(|(pod, _)| has(pod.is_ipv6())) {
                readiness.to_mut().see(Some(node), false, true);
            }
        }
        readiness
    }

    /// Addresses that no Service can have.
    fn reserved(&self, host: &Host) -> BTreeMap<IpAddr, Whose> {
        let is_services = |address: &&IpAddr| host.bound.contains(*address) || self.had.contains(*address);
        // Addresses left by kube-vip carry no mark. Only a Service's status shows that they are not the host's own.
        let is_nodes = |address: &IpAddr| host.nodes.as_ref().is_some_and(|nodes| nodes.contains(address));
        let is_left =
            |address: &IpAddr| host.floating.contains(address) && !self.own.contains(address) && !is_nodes(address);
        let own = host.addresses.iter().filter(|address| !is_services(address) && !is_left(address));
        // An assigned address stays with its Service even if a kubelet reports it as a node address.
        let assigned = self.all.values().filter(|wanted| wanted.is_assigned || wanted.vip_host.is_some());
        let assigned = assigned.flat_map(|wanted| wanted.addresses.iter().filter(|one| wanted.ingress.contains(one)));
        let assigned: BTreeSet<&IpAddr> = assigned.collect();
        let nodes = host.nodes.iter().flatten().filter(|address| !is_services(address) && !assigned.contains(address));
        let api = ObjectName::new("default", "kubernetes");
        let servers = self.slices(&api).flat_map(|slice| &slice.servers);
        let asked: BTreeSet<&IpAddr> = self.all.values().flat_map(|wanted| &wanted.addresses).collect();
        let is_relevant = |address: &&IpAddr| self.config.pool.is_some() || asked.contains(address);
        let cluster_ips = self.cluster_ips.values().flatten().filter(is_relevant);
        let cluster_ips = cluster_ips.map(|address| (*address, Whose::ClusterIp));
        let plane = self.config.reserved.iter().map(|address| (*address, Whose::ControlPlane));
        let nodes = own.chain(nodes).copied().chain(self.admission.broadcasts()).map(|address| (address, Whose::Node));
        let others = plane.chain(host.reserved.clone()).chain(servers.map(|address| (*address, Whose::ApiServer)));
        nodes.chain(cluster_ips).chain(others).collect()
    }

    /// Whether the allocation of a Service is missing or outdated.
    fn needs_allocation(&self, name: &ObjectName, wanted: &Wanted, accepted: &[IpAddr], host: &Host) -> bool {
        // Without status updates, nothing records whether an address was ever announced.
        let is_occupied = |address: &IpAddr| self.config.writes_status && host.answered_elsewhere.contains_key(address);
        match wanted.origin {
            Origin::None => true,
            Origin::Words => self.records.get(name).is_some_and(|one| one.needs_update(wanted, accepted, is_occupied)),
            Origin::Status | Origin::Over => false,
        }
    }

    /// Joins the election for a per-Service or shared lease.
    fn join_election(
        &self,
        asked: &mut Asked,
        (name, wanted): (&ObjectName, &Wanted),
        nodes: &Nodes,
        addresses: &[IpAddr],
    ) {
        let Nodes::Holder(lease) = nodes else { return };
        if self.config.for_all().is_none_or(|for_all| for_all.lease() != *lease) {
            let able = wanted.is_local.then(|| self.readiness(name, addresses).nodes().clone());
            // A node is eligible for a shared lease if it can serve any of its Services.
            let known = asked.leases.entry(lease.clone()).or_insert_with(|| able.clone().map(|_| BTreeSet::new()));
            *known = known.take().zip(able).map(|(known, able)| known.union(&able).cloned().collect());
        }
    }

    /// Why a Service has no address, and whether that is not reported elsewhere.
    fn no_address_reason(&self, wanted: &Wanted, is_good: bool) -> (String, bool) {
        let why = match wanted.origin {
            _ if !wanted.by_dhcp.is_empty() && is_good => "waiting for a DHCP lease",
            Origin::Over => "the Service is being deleted or is ignored",
            Origin::Words | Origin::Status => "none of the requested addresses is usable",
            Origin::None if self.config.pool.is_some() => "waiting for an address from the pool",
            Origin::None => {
                let remedy =
                    format!("set the annotation {ADDRESSES}, or configure a pool with --servicesPool (svc_pool)");
                return (format!("no address assigned; {remedy}"), true);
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
                // The eligible nodes differ from Service to Service.
                None if wanted.is_local || wanted.own_election => own(),
                // Hash the address, so that Services that share it keep their lease when one of them is deleted.
                None => {
                    let address = wanted.addresses.first().map(ToString::to_string).unwrap_or_default();
                    let group = lease.lease().hash_with(&address) % SHARED_LEASES;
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

#[cfg(test)]
pub(super) mod tests;
