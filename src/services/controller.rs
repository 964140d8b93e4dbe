//! Services of type LoadBalancer: what follows them and writes to them, and what of this host they must know.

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
use crate::services::ipam::pool::Pool;
use crate::services::{Asked, Assigner, Host, Leaser, Whose, Writer, follow, follow_pool};
use crate::tasks::Tasks;
use crate::time::Instant;
use crate::vip::{Condition, Facts, Fitness, Nodes, Owner};

/// How often the default routes are looked at.
const LOOK: Duration = Duration::from_secs(60);
/// After so long an address that another machine answers for is not on its way from a former holder.
const MOVED: Duration = Duration::from_secs(5);

/// What Services ask for, as the rest of the program sees it.
pub(crate) struct Services {
    pub(crate) asked: watch::Receiver<Arc<Asked>>,
    /// The leases that they hang on.
    pub(crate) leases: watch::Receiver<Leases>,
    /// The other nodes, where no election tells of them.
    pub(crate) neighbours: Option<watch::Receiver<Vec<Neighbour>>>,
}

/// Follows them where that is asked for; what they ask for flows into the facts. `interface`: the usual one.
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
    let seeing = see_host(config.node_name.clone(), kubernetes.api.clone(), nodes_rx, node_state.clone(), host);
    tasks.spawn("the watch over this host's addresses", seeing);
    let following = follow(services.clone(), kubernetes.api.clone(), host_rx, asked);
    tasks.spawn("the watch over Services", following);
    let (leases, leases_rx) = watch::channel(always(services));
    tasks.spawn("the claims of Services", take_up(services.clone(), asked_rx.clone(), facts.clone(), leases));
    let Kubernetes { api, notices } = kubernetes.clone();
    let writer =
        Writer { api, node: config.node_name.clone(), asked: asked_rx.clone(), facts: facts.subscribe(), notices };
    let nodes = services.for_all().map_or(Nodes::All, |lease| Nodes::Holder(lease.lease()));
    let leaser = Leaser { nodes, interface: interface.into(), writer: writer.clone() };
    tasks.spawn("the addresses that Services have by DHCP", leaser.run());
    write(tasks, services, writer);
    if services.closes_ports {
        tasks.spawn("the ports of Services", firewall::guard(asked_rx.clone(), node_state.served.clone()));
    }
    Services { asked: asked_rx, leases: leases_rx, neighbours }
}

/// What is written to the API: addresses, the status, Events.
fn write(tasks: &mut Tasks, services: &ServicesConfig, writer: Writer) {
    let informing = writer.clone().keep_people_informed();
    tasks.spawn("what is said of Services", informing);
    if let (Some(name), Some(lease)) = (&services.pool, &services.lease) {
        let (pool, pool_rx) = watch::channel(Pool::default());
        let following = follow_pool(name.clone(), writer.api.clone(), pool);
        tasks.spawn("the watch over the pool", following);
        let assigner = Assigner {
            lease: lease.lease(),
            config: services.clone(),
            pool: pool_rx,
            writer: writer.clone(),
            refused: BTreeMap::new(),
        };
        tasks.spawn("addresses for Services", assigner.run());
    }
    if services.writes_status {
        tasks.spawn("the status of Services", writer.keep_statuses());
    }
}

/// The lease that is stood for whatever Services there are.
fn always(services: &ServicesConfig) -> Leases {
    services.for_all().into_iter().map(|lease| (lease.lease(), None)).collect()
}

/// Takes up what Services ask for.
async fn take_up(
    services: ServicesConfig,
    mut asked: watch::Receiver<Arc<Asked>>,
    facts: watch::Sender<Facts>,
    leases: watch::Sender<Leases>,
) {
    loop {
        {
            let asked = asked.borrow_and_update();
            let mut needed = always(&services);
            needed.extend(asked.leases.clone());
            publish::set(&leases, needed);
            facts.send_if_modified(|facts| {
                let is_news = facts.is_incomplete != asked.is_incomplete;
                facts.is_incomplete = asked.is_incomplete;
                facts.replace(Owner::is_service, asked.claims.clone()) || is_news
            });
        }
        if asked.changed().await.is_err() {
            return;
        }
    }
}

/// The other nodes, with the page that each has if vipcast runs there as it does here.
fn neighbours(config: &Config, mut nodes: watch::Receiver<NodeAddresses>) -> watch::Receiver<Vec<Neighbour>> {
    let (neighbours, neighbours_rx) = watch::channel(Vec::new());
    let (own, port) =
        (config.node_name.clone(), config.http.filter(|http| !http.ip().is_loopback()).map(|http| http.port()));
    let of = move |(node, addresses): (String, Vec<IpAddr>)| {
        let reason = "without an election its own page says how it is".to_owned();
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

/// Says which addresses are not for Services.
async fn see_host(
    node: String,
    mut api: Endpoints,
    mut nodes: watch::Receiver<NodeAddresses>,
    NodeState { mut links, mut served, vips: mut own, mut peers, .. }: NodeState,
    host: watch::Sender<Host>,
) {
    let (mut routes, mut look_at, mut since) = (BTreeSet::new(), now(), BTreeMap::new());
    loop {
        if now() >= look_at {
            // Where that is not known a Service is given what it asks for.
            routes = gateways().await.unwrap_or_default();
            look_at = now() + LOOK;
        }
        let (addresses, floating, interfaces) = {
            let links = links.borrow_and_update();
            let names = links.values().flat_map(Link::names).cloned().collect();
            (links.values().flat_map(Link::own).collect(), links.values().flat_map(Link::floating).collect(), names)
        };
        let (bound, answered_elsewhere) = of_services(&served.borrow_and_update(), &mut since);
        let next = since.values().map(|since| *since + MOVED).filter(|at| *at > now()).min();
        let peers_now: BTreeSet<PeerHost> = peers.borrow_and_update().keys().map(|key| key.host.clone()).collect();
        let routers = peers_now.iter().filter_map(PeerHost::address);
        let vips = own.borrow_and_update().clone().into_iter().map(|vip| (vip, Whose::ControlPlane));
        let routers = routers.chain(routes.iter().copied()).map(|router| (router, Whose::Router));
        // The watch over one namespace does not show them.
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
                look_at = now();
                more
            }
            more = served.changed() => more,
            more = nodes.changed() => more,
            more = own.changed() => more,
            more = peers.changed() => more,
            more = api.changed() => more,
            () = sleep_until(next.map_or(look_at, |next| next.min(look_at))) => Ok(()),
        };
        if more.is_err() {
            return;
        }
    }
}

/// What is bound, and which addresses were to be and are another machine's, with why. `since`: when that was seen.
fn of_services(served: &State, since: &mut BTreeMap<IpAddr, Instant>) -> (BTreeSet<IpAddr>, BTreeMap<IpAddr, String>) {
    let all = served.failures.iter().filter(|(_, why)| why.is_everywhere);
    let all: BTreeMap<IpAddr, String> = all.map(|(vip, why)| (vip.address(), format!("failed to {why}"))).collect();
    since.retain(|address, _| all.contains_key(address));
    for address in all.keys() {
        since.entry(*address).or_insert_with(now);
    }
    let is_so = |address: &IpAddr| since.get(address).is_some_and(|since| now() >= *since + MOVED);
    let elsewhere = all.into_iter().filter(|(address, _)| is_so(address)).collect();
    (served.bound.iter().map(|vip| vip.address()).collect(), elsewhere)
}
