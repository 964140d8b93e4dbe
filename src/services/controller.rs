//! Starts the tasks of the Service controller and supplies them with the state of this host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::announce::State;
use crate::bgp::PeerHost;
use crate::clock::{now, sleep_until};
use crate::config::{Config, ServicesConfig};
use crate::election::Neighbour;
use crate::election::groups::Leases;
use crate::kube::Endpoints;
use crate::kube::context::Kubernetes;
use crate::kube::nodes::{NodeAddresses, NodeWatch};
use crate::net::{Link, gateways};
use crate::node_state::{NodeState, page_at};
use crate::publish;
use crate::services::firewall;
use crate::services::follow::reconcile;
use crate::services::ipam::pool::Pool;
use crate::services::{Asked, Assigner, Host, Leaser, Whose, Writer, follow_pool};
use crate::tasks::Tasks;
use crate::time::Instant;
use crate::vip::{Condition, Facts, Fitness, Nodes, Owner};

/// Interval between reads of the default routes.
const GATEWAY_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// An address conflict that lasts this long is not caused by a handover.
const CONFLICT_GRACE: Duration = Duration::from_secs(5);

/// The outputs of the Service controller.
pub(crate) struct Services {
    pub(crate) asked: watch::Receiver<Arc<Asked>>,
    /// The leases that Services need.
    pub(crate) leases: watch::Receiver<Leases>,
    /// The other nodes, if no election reports them.
    pub(crate) neighbours: Option<watch::Receiver<Vec<Neighbour>>>,
}

/// Starts the controller if Services are enabled. It adds their claims to `facts`. `interface` is the default
/// interface.
pub(crate) fn start(
    tasks: &mut Tasks,
    config: &Config,
    kubernetes: Option<&Kubernetes>,
    nodes: &NodeWatch,
    facts: &watch::Sender<Facts>,
    node_state: &NodeState,
    interface: &str,
) -> Services {
    let (asked, asked_rx) = watch::channel(Arc::new(Asked { is_incomplete: true, ..Asked::default() }));
    let (Some(services), Some(kubernetes)) = (&config.services, kubernetes) else {
        let leases = watch::channel(Leases::new()).1;
        return Services { asked: watch::channel(Arc::default()).1, leases, neighbours: None };
    };
    let host = watch::Sender::new(Host::default());
    let host_rx = host.subscribe();
    let nodes_rx = nodes.addresses(&kubernetes.api);
    let is_elected = config.election.is_some() || services.lease.is_some();
    let neighbours = (!is_elected).then(|| neighbours(config, nodes_rx.clone()));
    let seeing = watch_host(config.node_name.clone(), kubernetes.api.clone(), nodes_rx, node_state.clone(), host);
    tasks.spawn("host address watch", seeing);
    let pool = services.pool.as_ref().map(|name| {
        let (pool, pool_rx) = watch::channel(Pool::default());
        tasks.spawn("address pool watch", follow_pool(name.clone(), kubernetes.api.clone(), pool));
        pool_rx
    });
    let following =
        reconcile(services.clone(), kubernetes.api.clone(), host_rx, node_state.links.clone(), pool.clone(), asked);
    tasks.spawn("Service watch", following);
    let (leases, leases_rx) = watch::channel(global_leases(services));
    tasks.spawn("Service claims", publish_claims(services.clone(), asked_rx.clone(), facts.clone(), leases));
    let Kubernetes { api, notices } = kubernetes.clone();
    let writer =
        Writer { api, node: config.node_name.clone(), asked: asked_rx.clone(), facts: facts.subscribe(), notices };
    let nodes = services.for_all().map_or(Nodes::All, |lease| Nodes::Holder(lease.lease()));
    let leaser = Leaser { nodes, interface: interface.into(), writer: writer.clone() };
    tasks.spawn("Service DHCP client", leaser.run());
    write(tasks, services, pool, writer);
    if services.closes_ports {
        tasks.spawn("Service firewall", firewall::guard(asked_rx.clone(), node_state.served.clone()));
    }
    Services { asked: asked_rx, leases: leases_rx, neighbours }
}

/// Starts the tasks that write addresses, statuses and Events.
fn write(tasks: &mut Tasks, services: &ServicesConfig, pool: Option<watch::Receiver<Pool>>, writer: Writer) {
    let informing = writer.clone().keep_people_informed();
    tasks.spawn("Service Event recorder", informing);
    if let (Some(pool), Some(lease)) = (pool, &services.lease) {
        let assigner = Assigner {
            lease: lease.lease(),
            config: services.clone(),
            pool,
            writer: writer.clone(),
            refused: BTreeMap::new(),
        };
        tasks.spawn("IP allocator", assigner.run());
    }
    if services.writes_status {
        tasks.spawn("Service status writer", writer.keep_statuses());
    }
}

/// The lease that is needed even if there are no Services.
fn global_leases(services: &ServicesConfig) -> Leases {
    services.for_all().into_iter().map(|lease| (lease.lease(), None)).collect()
}

/// Publishes the claims and leases of each reconciliation.
async fn publish_claims(
    services: ServicesConfig,
    mut asked: watch::Receiver<Arc<Asked>>,
    facts: watch::Sender<Facts>,
    leases: watch::Sender<Leases>,
) {
    loop {
        {
            let asked = asked.borrow_and_update();
            let mut needed = global_leases(&services);
            needed.extend(asked.leases.clone());
            publish::set(&leases, needed);
            facts.send_if_modified(|facts| {
                let is_changed = facts.is_incomplete != asked.is_incomplete;
                facts.is_incomplete = asked.is_incomplete;
                facts.replace(Owner::is_service, asked.claims.clone()) || is_changed
            });
        }
        if asked.changed().await.is_err() {
            return;
        }
    }
}

/// The other nodes with their status page URLs, assuming that they use the same port as this node.
fn neighbours(config: &Config, mut nodes: watch::Receiver<NodeAddresses>) -> watch::Receiver<Vec<Neighbour>> {
    let (neighbours, neighbours_rx) = watch::channel(Vec::new());
    let (own, port) =
        (config.node_name.clone(), config.http.filter(|http| !http.ip().is_loopback()).map(|http| http.port()));
    let of = move |(node, addresses): (String, Vec<IpAddr>)| {
        let reason = "leader election is disabled; see the node's status page".to_owned();
        let page = addresses.first().zip(port).map(|(ip, port)| page_at(SocketAddr::new(*ip, port)));
        Neighbour { node, condition: Condition { fitness: Fitness::Unknown, reason, ..Condition::default() }, page }
    };
    tokio::spawn(async move {
        while nodes.changed().await.is_ok() {
            let others = nodes.borrow_and_update().clone().unwrap_or_default();
            publish::set(&neighbours, others.into_iter().filter(|(node, _)| *node != own).map(&of).collect());
        }
    });
    neighbours_rx
}

/// Publishes the host state, including the addresses that Services must not use.
async fn watch_host(
    node: String,
    mut api: Endpoints,
    mut nodes: watch::Receiver<NodeAddresses>,
    NodeState { mut links, mut served, vips: mut own, mut peers, .. }: NodeState,
    host: watch::Sender<Host>,
) {
    let (mut routes, mut poll_at, mut since) = (BTreeSet::new(), now(), BTreeMap::new());
    loop {
        if now() >= poll_at {
            // If the gateways cannot be read, they are not reserved.
            routes = gateways().await.unwrap_or_default();
            poll_at = now() + GATEWAY_POLL_INTERVAL;
        }
        let (addresses, floating, interfaces) = {
            let links = links.borrow_and_update();
            let names = links.values().flat_map(Link::names).cloned().collect();
            (links.values().flat_map(Link::own).collect(), links.values().flat_map(Link::floating).collect(), names)
        };
        let (bound, answered_elsewhere) = bindings_and_conflicts(&served.borrow_and_update(), &mut since);
        let next = since.values().map(|since| *since + CONFLICT_GRACE).filter(|at| *at > now()).min();
        let peers_now: BTreeSet<PeerHost> = peers.borrow_and_update().keys().map(|key| key.host.clone()).collect();
        let routers = peers_now.iter().filter_map(PeerHost::address);
        let vips = own.borrow_and_update().clone().into_iter().map(|vip| (vip, Whose::ControlPlane));
        let routers = routers.chain(routes.iter().copied()).map(|router| (router, Whose::Router));
        // A namespaced endpoint watch does not include the API servers.
        let servers = api.servers().into_iter().filter_map(|server| server.parse().ok());
        let servers = servers.map(|server: SocketAddr| (server.ip(), Whose::ApiServer));
        let reserved = servers.chain(routers).chain(vips).collect();
        let all = Host {
            node: node.clone(),
            addresses,
            floating,
            bound,
            peers: peers_now,
            interfaces,
            reserved,
            nodes: nodes.borrow_and_update().as_ref().map(|nodes| nodes.values().flatten().copied().collect()),
            answered_elsewhere,
        };
        publish::set(&host, all);
        let more = tokio::select! {
            more = links.changed() => {
                poll_at = now();
                more
            }
            more = served.changed() => more,
            more = nodes.changed() => more,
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

/// Returns the bound addresses and the lasting address conflicts. `since` tracks when each conflict began.
fn bindings_and_conflicts(
    served: &State,
    since: &mut BTreeMap<IpAddr, Instant>,
) -> (BTreeSet<IpAddr>, BTreeMap<IpAddr, String>) {
    let all = served.failures.iter().filter(|(_, why)| why.is_everywhere);
    let all: BTreeMap<IpAddr, String> = all.map(|(vip, why)| (vip.address(), format!("failed to {why}"))).collect();
    since.retain(|address, _| all.contains_key(address));
    for address in all.keys() {
        since.entry(*address).or_insert_with(now);
    }
    let is_so = |address: &IpAddr| since.get(address).is_some_and(|since| now() >= *since + CONFLICT_GRACE);
    let elsewhere = all.into_iter().filter(|(address, _)| is_so(address)).collect();
    (served.bound.iter().map(|vip| vip.address()).collect(), elsewhere)
}
