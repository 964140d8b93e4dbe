//! Starts the tasks of the Service controller and supplies them with the state of this host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::base::clock::{now, sleep_until};
use crate::base::observed::AnnouncerState;
use crate::base::publish;
use crate::base::tasks::Tasks;
use crate::base::time::Instant;
use crate::base::vip::{Condition, Facts, NodeHealth, Nodes, ObjectName};
use crate::controller::effects::{Effects, Reporter};
use crate::controller::follow::run_reconciler;
use crate::controller::ipam::pool::Pool;
use crate::controller::ownership::Ownership;
use crate::controller::placement::{Channels, PlacementSetup};
use crate::controller::reconciled::Reconciled;
use crate::controller::writer::Reporting;
use crate::controller::{
    Allocator, DesiredServices, DhcpLeaser, HostState, ReservedBy, ServiceCache, ServiceWriter, egress, firewall,
    flush, owners, vlan, watch_pool,
};
use crate::host::net::{Link, Links, gateways};
use crate::integrations::kube::Endpoints;
use crate::integrations::kube::context::Kubernetes;
use crate::integrations::kube::nodes::{NodeAddresses, NodeWatch};
use crate::ownership::election::OtherNode;
use crate::ownership::election::groups::Leases;
use crate::ownership::election::store::SharedStore;
use crate::ownership::election::store::kubernetes::KubernetesStore;
use crate::ownership::election::store::owned::{OwnedStore, Owners};
use crate::ownership::node_state::{NodeState, status_page_at};
use crate::ownership::placement::Placements;
use crate::protocols::bgp::PeerHost;
use crate::settings::options::SERVICES_LEASE;
use crate::settings::{Config, Features, LeaseConfig, LeaseStoreKind, ServicesConfig};

/// Interval between reads of the default routes.
const GATEWAY_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// An address conflict that lasts this long is not caused by a handover.
const CONFLICT_GRACE: Duration = Duration::from_secs(5);

/// The outputs of the Service controller.
pub(crate) struct ControllerOutputs {
    pub(crate) asked: watch::Receiver<Arc<DesiredServices>>,
    pub(crate) placements: watch::Receiver<Arc<Placements>>,
    pub(crate) effects: watch::Receiver<Effects>,
    /// The leases that Services need.
    pub(crate) leases: watch::Receiver<Leases>,
    /// The other nodes, if no election reports them.
    pub(crate) neighbours: Option<watch::Receiver<Vec<OtherNode>>>,
    /// Placement, which starts after the elections. It adds the claims of Services to the facts.
    pub(crate) placement: Option<PlacementSetup>,
    /// The owners of this node's Leases and of per-Service leases.
    owners: watch::Receiver<Owners>,
}

impl ControllerOutputs {
    /// Completes once the first lists have been reconciled.
    pub(crate) fn listed(&self) -> impl Future<Output = ()> + use<> {
        let mut desired = self.asked.clone();
        async move {
            let _ = desired.wait_for(|desired| !desired.is_incomplete).await;
        }
    }

    /// Makes `store` set owner references if it is the Kubernetes API.
    pub(crate) fn with_owners(&self, config: &Config, store: SharedStore) -> SharedStore {
        if config.register != LeaseStoreKind::Kubernetes || self.placement.is_none() {
            return store;
        }
        Arc::new(OwnedStore::new(store.session("lease"), self.owners.clone()))
    }
}

/// Starts the controller if Services are enabled. `interface` is the default interface.
pub(crate) fn start(
    tasks: &mut Tasks,
    (config, features): (&Config, &Features),
    kubernetes: Option<&Kubernetes>,
    nodes: &NodeWatch,
    facts: &watch::Sender<Facts>,
    node_state: &NodeState,
    interface: &str,
) -> ControllerOutputs {
    let initial = Arc::new(DesiredServices {
        is_incomplete: config.services.is_some() && kubernetes.is_some(),
        ..DesiredServices::default()
    });
    let desired = watch::Sender::new(initial.clone());
    let placements = watch::Sender::default();
    let leases = watch::Sender::default();
    let (owners, owners_rx) = watch::channel(Owners::new());
    let effects = watch::Sender::new(Effects::default());
    let mut outputs = ControllerOutputs {
        effects: effects.subscribe(),
        asked: desired.subscribe(),
        placements: placements.subscribe(),
        leases: leases.subscribe(),
        neighbours: None,
        placement: None,
        owners: owners_rx,
    };
    let (Some(services), Some(Kubernetes { api, notices })) = (&config.services, kubernetes.cloned()) else {
        return outputs;
    };

    let is_elected = config.election.is_some() || services.lease.is_some();
    outputs.neighbours = (!is_elected).then(|| neighbours(config, nodes.addresses(&api)));
    let controller = Controller { config, features, services, api: &api, nodes, node_state, interface };
    let pool = controller.watch_pool(tasks);
    let reconciled = controller.reconcile(tasks, initial, pool.clone(), &outputs.placements);

    if services.closes_ports {
        let filter = firewall::guard(outputs.asked.clone(), reconciled.clone(), node_state.served.clone());
        tasks.spawn("Service firewall", filter);
    }
    let ownership = Ownership::new(&config.node_name, &reconciled, &outputs.placements, node_state);
    let reporter = Reporter::new(config.node_name.clone(), effects, notices.clone());
    controller.fulfil_needs(tasks, ownership, reporter);

    let inventory = nodes.inventory(&api);
    let store = Arc::new(OwnedStore::new(Box::new(KubernetesStore::new(api.clone())), outputs.owners.clone()));
    let lease = services.lease.clone().or_else(|| features.services_lease.clone()).unwrap_or_else(default_lease);
    let channels = Channels {
        reconciled,
        inventory: inventory.clone(),
        desired,
        placements,
        leases,
        facts: facts.clone(),
        node_state: node_state.clone(),
    };
    let setup = PlacementSetup::new(config, features, services, &lease, interface, store, channels);
    tasks.spawn("Lease owners", owners::follow(config, setup.member_lease(), inventory, outputs.asked.clone(), owners));
    outputs.placement = Some(setup);

    let writer = ServiceWriter {
        api: api.clone(),
        node: config.node_name.clone(),
        asked: outputs.asked.clone(),
        facts: facts.subscribe(),
        notices,
    };
    controller.write(tasks, pool, writer, &outputs.placements);
    outputs
}

/// What the controller's tasks are built from.
struct Controller<'a> {
    config: &'a Config,
    features: &'a Features,
    services: &'a ServicesConfig,
    api: &'a Endpoints,
    nodes: &'a NodeWatch,
    node_state: &'a NodeState,
    /// The default interface.
    interface: &'a str,
}

impl Controller<'_> {
    /// Starts the watch of the address pool, if there is one.
    fn watch_pool(&self, tasks: &mut Tasks) -> Option<watch::Receiver<Pool>> {
        let name = self.services.pool.clone()?;
        let (pool_tx, pool) = watch::channel(Pool::default());
        tasks.spawn("address pool watch", watch_pool(name, self.api.clone(), pool_tx));
        Some(pool)
    }

    /// Starts reconciliation and the watch of this host's state.
    fn reconcile(
        &self,
        tasks: &mut Tasks,
        initial: Arc<DesiredServices>,
        pool: Option<watch::Receiver<Pool>>,
        placements: &watch::Receiver<Arc<Placements>>,
    ) -> watch::Receiver<Arc<Reconciled>> {
        let (host_tx, host) = watch::channel(HostState::default());
        let node = self.config.node_name.clone();
        let nodes = self.nodes.addresses(self.api);
        let host_watch =
            watch_host(node, self.api.clone(), nodes, placements.clone(), self.node_state.clone(), host_tx);
        tasks.spawn("host address watch", host_watch);

        let (reconciled_tx, reconciled) =
            watch::channel(Arc::new(Reconciled { desired: initial, ..Reconciled::default() }));
        let links = self.node_state.links.clone();
        tasks.spawn("Service watch", run_reconciler(self.cache(), self.api.clone(), host, links, pool, reconciled_tx));
        reconciled
    }

    /// An empty cache with the optional features applied.
    fn cache(&self) -> ServiceCache {
        let Self { config, features, services, .. } = *self;
        let mut cache = ServiceCache::new(services.clone());
        cache.selects_interface = features.selects_interface;
        let ports = config.balancers.iter().map(|balancer| balancer.port).chain([config.api_port]);
        cache.admission.control_plane_ports = features.shares_control_plane_vip.then(|| ports.collect());
        cache
    }

    /// Starts the tasks for egress, conntrack flushes and VLANs. They sleep until a Service requests one.
    fn fulfil_needs(&self, tasks: &mut Tasks, ownership: Ownership, reporter: Reporter) {
        let Self { features, services, api, nodes, node_state, .. } = *self;
        let selection = ObjectName::new(services.namespace.as_deref().unwrap_or_default(), &services.class.name);
        let vlans =
            vlan::task::run(selection.hash_with(""), ownership.clone(), node_state.links.clone(), reporter.clone());
        tasks.spawn("VLANs", vlans);
        tasks.spawn("conntrack flush", flush::task::run(ownership.clone(), reporter.clone()));

        let egress = egress::task::EgressTask {
            config: features.egress.clone(),
            ownership,
            inventory: nodes.inventory(api),
            nodes: nodes.addresses(api),
            links: node_state.links.clone(),
            reporter,
        };
        tasks.spawn("egress", egress.run());
    }

    /// Starts the tasks that write addresses, statuses and Events.
    fn write(
        &self,
        tasks: &mut Tasks,
        pool: Option<watch::Receiver<Pool>>,
        writer: ServiceWriter,
        placements: &watch::Receiver<Arc<Placements>>,
    ) {
        let services = self.services;
        let nodes = services.for_all().map_or(Nodes::All, |lease| Nodes::Holder(lease.lease()));
        let leaser = DhcpLeaser { nodes, interface: self.interface.into(), writer: writer.clone() };
        tasks.spawn("Service DHCP client", leaser.run());

        if let (Some(pool), Some(lease)) = (pool, &services.lease) {
            let allocator = Allocator {
                lease: lease.lease(),
                config: services.clone(),
                pool,
                writer: writer.clone(),
                refused: BTreeMap::new(),
            };
            tasks.spawn("IP allocator", allocator.run());
        }

        let reporting = Reporting::new(placements.clone());
        tasks.spawn("Service Event recorder", writer.clone().record_events(reporting.clone()));
        if services.writes_status {
            tasks.spawn("Service status writer", writer.write_statuses(reporting));
        }
    }
}

/// Names the member Leases if the lease settings are unused and invalid.
fn default_lease() -> LeaseConfig {
    LeaseConfig {
        name: SERVICES_LEASE.default.to_owned(),
        namespace: "kube-system".to_owned(),
        duration: Duration::from_secs(5),
        renew_deadline: Duration::from_secs(3),
        retry_period: Duration::from_secs(1),
    }
}

/// The other nodes with their status page URLs, assuming that they use the same port as this node.
fn neighbours(config: &Config, mut nodes: watch::Receiver<NodeAddresses>) -> watch::Receiver<Vec<OtherNode>> {
    let (neighbours, neighbours_rx) = watch::channel(Vec::new());
    let own = config.node_name.clone();
    let port = config.http.filter(|http| !http.ip().is_loopback()).map(|http| http.port());
    let neighbour = move |(node, addresses): (String, Vec<IpAddr>)| {
        let reason = "leader election is disabled; see the node's status page".to_owned();
        let page = addresses.first().zip(port).map(|(ip, port)| status_page_at(SocketAddr::new(*ip, port)));
        OtherNode { node, condition: Condition { fitness: NodeHealth::Unknown, reason, ..Condition::default() }, page }
    };
    tokio::spawn(async move {
        while nodes.changed().await.is_ok() {
            let others = nodes.borrow_and_update().clone().unwrap_or_default();
            publish::set(&neighbours, others.into_iter().filter(|(node, _)| *node != own).map(&neighbour).collect());
        }
    });
    neighbours_rx
}

/// Publishes the host state, including the addresses that Services must not use.
async fn watch_host(
    node: String,
    mut api: Endpoints,
    mut nodes: watch::Receiver<NodeAddresses>,
    mut placements: watch::Receiver<Arc<Placements>>,
    NodeState { mut links, mut served, vips: mut own, mut peers, .. }: NodeState,
    host: watch::Sender<HostState>,
) {
    let mut routes = BTreeSet::new();
    let mut poll_at = now();
    let mut since = BTreeMap::new();
    loop {
        if now() >= poll_at {
            // If the gateways cannot be read, they are not reserved.
            routes = gateways().await.unwrap_or_default();
            poll_at = now() + GATEWAY_POLL_INTERVAL;
        }

        let mut state = link_state(&links.borrow_and_update());
        state.node.clone_from(&node);
        state.nodes = nodes.borrow_and_update().as_ref().map(|nodes| nodes.values().flatten().copied().collect());
        state.peers = peers.borrow_and_update().keys().map(|key| key.host.clone()).collect();
        let remote = placements.borrow_and_update().conflicts.clone();
        (state.bound, state.answered_elsewhere) =
            bindings_and_conflicts(&served.borrow_and_update(), remote, &mut since);

        // A namespaced endpoint watch does not include the API servers.
        let servers = api.servers().into_iter().filter_map(|server| server.parse::<SocketAddr>().ok());
        state.reserved.extend(servers.map(|server| (server.ip(), ReservedBy::ApiServer)));
        let routers = state.peers.iter().filter_map(PeerHost::address).chain(routes.iter().copied());
        state.reserved.extend(routers.map(|router| (router, ReservedBy::Router)));
        state.reserved.extend(own.borrow_and_update().iter().map(|vip| (*vip, ReservedBy::ControlPlane)));
        publish::set(&host, state);

        let next = since.values().map(|since| *since + CONFLICT_GRACE).filter(|at| *at > now()).min();
        let more = tokio::select! {
            more = links.changed() => {
                poll_at = now();
                more
            }
            more = served.changed() => more,
            more = nodes.changed() => more,
            more = placements.changed() => more,
            more = own.changed() => more,
            more = peers.changed() => more,
            more = api.changed() => more,
            () = sleep_until(next.map_or(poll_at, |next| next.min(poll_at))) => Ok(()),
        };
        if more.is_err() {
            return;
        }
    }
}

/// The part of the host state that comes from the interfaces.
fn link_state(links: &Links) -> HostState {
    HostState {
        addresses: links.values().flat_map(Link::own).collect(),
        floating: links.values().flat_map(Link::floating).collect(),
        interfaces: links.values().flat_map(Link::names).cloned().collect(),
        ..HostState::default()
    }
}

/// Returns the bound addresses and the lasting address conflicts. `all` holds the conflicts that other nodes have
/// detected, and `since` tracks when each conflict began.
fn bindings_and_conflicts(
    served: &AnnouncerState,
    mut all: BTreeMap<IpAddr, String>,
    since: &mut BTreeMap<IpAddr, Instant>,
) -> (BTreeSet<IpAddr>, BTreeMap<IpAddr, String>) {
    let local = served.failures.iter().filter(|(_, why)| why.is_everywhere);
    all.extend(local.map(|(vip, why)| (vip.address(), format!("failed to {why}"))));
    since.retain(|address, _| all.contains_key(address));
    for address in all.keys() {
        since.entry(*address).or_insert_with(now);
    }
    let is_lasting = |address: &IpAddr| since.get(address).is_some_and(|since| now() >= *since + CONFLICT_GRACE);
    let elsewhere = all.into_iter().filter(|(address, _)| is_lasting(address)).collect();
    (served.bound.iter().map(|vip| vip.address()).collect(), elsewhere)
}
