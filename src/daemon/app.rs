//! The composition root: starts the components, connects their `watch` channels, and shuts them down.

mod rlimit;
mod shutdown;
mod systemd;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use futures::TryFutureExt as _;
use tokio::sync::watch;

use crate::announcer::backends::{self, Backends};
use crate::announcer::return_path;
use crate::announcer::{Announcer, ElasticIpStatuses, restart, speaker};
use crate::base::clock::now;
use crate::base::memory;
use crate::base::observed::AnnouncerState;
use crate::base::publish;
use crate::base::tasks::Tasks;
use crate::base::time::Until;
use crate::base::vip::{Facts, Mandate, Vip};
use crate::controller;
use crate::daemon::balance;
use crate::daemon::control::endpoints::serve_endpoints;
use crate::daemon::control::running::RunningNode;
use crate::daemon::control::starting::WaitingNode;
use crate::daemon::hooks;
use crate::daemon::http::{self, Alive};
use crate::daemon::reload::ConfigLoader;
use crate::daemon::reload::{ReloadInputs, ReloadTargets, Reloader, passwords, startup};
use crate::daemon::shutdown::{SignalStream, Signals};
use crate::daemon::status::kube_events::EventRecorder;
use crate::daemon::status::snapshot::Sources;
use crate::daemon::status::{history, node_labels};
use crate::host::listen::wildcard;
use crate::host::net::{Addresses, Identity, Links, removals, router_id};
use crate::integrations::kube::context::Kubernetes;
use crate::integrations::kube::nodes::NodeWatch;
use crate::integrations::provider::{self, Reported};
use crate::ownership::claims;
use crate::ownership::drain::{self, DrainControl, cordon};
use crate::ownership::election::groups::ElectionsHandle;
use crate::ownership::election::store;
use crate::ownership::health;
use crate::ownership::liveness;
use crate::ownership::node_state::NodeState;
use crate::protocols::bgp::{Speaker, SpeakerHandle};
use crate::settings::{Config, Election, Features, LeaseStoreKind, PeerSettings};
use shutdown::{Cleanup, Daemon, SPEAKER};

/// The time from readiness until the memory that startup needed is released.
const MEMORY_RELEASE_DELAY: Duration = Duration::from_secs(3);

/// Why the daemon could not start, or had to stop.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("failed to {0}")]
    Net(#[from] crate::host::net::Error),
    #[error("failed to start the BGP speaker: {0}")]
    Bgp(#[from] crate::protocols::bgp::Error),
    #[error("failed to start: {0}")]
    Io(#[from] std::io::Error),
    #[error(
        "failed to find a router ID: this host has neither an IPv4 nor a global IPv6 address besides the VIPs; \
         set --bgpRouterID (bgp_routerid)"
    )]
    NoRouterId,
    #[error("failed to find a router ID: bgp_routerinterface {name:?} has no IPv4 address; set bgp_routerid")]
    NoRouterInterface { name: String },
    #[error("failed to detect the LAN interface: this host has no default route; set --interface (vip_interface)")]
    NoLan,
    #[error("failed to {0}")]
    Register(String),
    #[error(transparent)]
    Task(#[from] crate::base::tasks::Error),
}

/// Runs the daemon until a signal stops it. `loader` rebuilds the configuration on reload.
#[must_use]
pub fn run(config: Config, loader: ConfigLoader) -> ExitCode {
    // The image runs the binary as /kube-vip. Set the name by which `ps` and `vipcast check` identify the process.
    let _ = rustix::thread::set_name(c"vipcast");
    rlimit::raise();
    // With two workers, routes can still be withdrawn if one hangs. If both hang, the watchdog thread closes the
    // sessions.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let result = runtime.map_err(Error::Io).and_then(|runtime| {
        let result = runtime.block_on(daemon(config, loader));
        runtime.shutdown_background();
        result
    });
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(event = "fatal", "{error}");
            ExitCode::FAILURE
        }
    }
}

async fn daemon(config: Config, mut loader: ConfigLoader) -> Result<(), Error> {
    let mut signals = Signals::new()?;
    let reload_signal = SignalStream::to_reload()?;
    let mut tasks = Tasks::default();
    if let Some(port) = config.health_port {
        tasks.spawn("/healthz", http::serve(wildcard(port), "--healthCheckPort", Arc::new(Alive)));
    }
    let vips = watch::Sender::new(config.vip_addresses());
    let (nodes, node_watch) = NodeWatch::new(config.node_name.clone());
    tasks.spawn("Node watch", node_watch);

    // Providers may never respond, so a signal must be able to interrupt startup.
    let mut node = tokio::select! {
        started = async {
            let (config, reported) = wait_for_providers(config, &mut loader, vips.subscribe(), &nodes, &mut tasks).await;
            let features = loader.features().clone();
            let inputs = ReloadInputs { loader, reported, reload_signal };
            build(config, &features, inputs, vips, &nodes, &mut tasks).await
        } => started?,
        signal = signals.next() => {
            tracing::info!(signal, event = "shutdown_before_start", "shutting down before startup completed");
            systemd::stopping();
            tasks.end().await;
            return Ok(());
        }
    };

    systemd::ready(&mut tasks);
    tokio::spawn(async {
        tokio::time::sleep(MEMORY_RELEASE_DELAY).await;
        memory::release();
    });

    let ended = tokio::select! {
        signal = signals.next() => {
            tracing::info!(signal, event = "shutdown_started", "shutting down gracefully; a second signal forces an immediate exit");
            Ok(())
        }
        error = tasks.ended() => {
            tracing::error!(event = "task_failed", "{error}");
            Err(error.into())
        }
        () = crate::daemon::shutdown::hang_on_demand() => Ok(()),
        () = exit_when_leading(node.facts.subscribe()) => Ok(()),
    };

    systemd::stopping();
    tokio::spawn(signals.exit_at_next());
    let return_path = node.return_path.take();
    node.drain(&mut tasks).await;
    // Replies need the return path until nothing attracts traffic.
    if let Some(return_path) = return_path {
        return_path.remove().await;
    }
    tasks.end().await;
    tracing::info!(event = "shutdown_complete", "shutdown complete");
    ended
}

/// Waits for providers to complete the initial configuration, and returns it with a channel of their updates. Meanwhile
/// the control socket reports what is missing.
async fn wait_for_providers(
    config: Config,
    loader: &mut ConfigLoader,
    vips: watch::Receiver<Vec<IpAddr>>,
    nodes: &NodeWatch,
    tasks: &mut Tasks,
) -> (Config, watch::Receiver<Reported>) {
    let (providers, mut reported) = provider::watch(&config, vips, nodes);
    if !config.is_learned() {
        return (config, reported);
    }
    tasks.spawn("configuration providers", providers);
    let (missing, missing_rx) = watch::channel(String::new());
    let endpoints = serve_endpoints(&config, Arc::new(WaitingNode::new(&config, missing_rx)));
    let config = tokio::select! {
        config = startup::complete(loader, &mut reported, &missing) => config,
        never = endpoints => match never {},
    };
    (config, reported)
}

/// Fault injection for test builds: once armed, exits as soon as this node is the leader.
async fn exit_when_leading(mut facts: watch::Receiver<Facts>) {
    crate::daemon::shutdown::death_on_demand().await;
    let is_leading = |mandate: &Mandate| matches!(mandate, Mandate::Speak { term: Some(_), .. });
    let _ = facts.wait_for(|facts| facts.mandates.values().any(is_leading)).await;
    crate::daemon::shutdown::die()
}

/// Logs a one-line summary of the configuration.
fn log_start(config: &Config, interface: &str, router_id: Ipv4Addr) {
    let list = |items: Vec<String>| items.join(",");
    let election = match &config.election {
        Some(lease) => match &config.register {
            LeaseStoreKind::Kubernetes => format!("lease {}", lease.lease()),
            LeaseStoreKind::Etcd(_) => format!("lease {} in etcd", lease.lease()),
            LeaseStoreKind::Members(members) => format!("a majority of {} members", members.others.len() + 1),
        },
        None => "none: every node announces".to_owned(),
    };
    let services = config.services.as_ref().map(|services| match (&services.election, &services.lease) {
        (Election::One, Some(lease)) => format!("by the holder of {}", lease.lease()),
        (Election::Each, Some(_)) => "spread over the nodes".to_owned(),
        _ => "by every node".to_owned(),
    });
    let bgp = config.bgp.is_on.then_some(&config.bgp);
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        node = config.node_name,
        vips = list(config.vips.iter().map(ToString::to_string).collect()),
        interface,
        arp = config.arp.is_some().then_some("on"),
        table = config.table.as_ref().map(|table| table.id),
        local_as = bgp.map(|bgp| bgp.local_as),
        router_id = bgp.map(|_| tracing::field::display(router_id)),
        peers = bgp.map(|bgp| list(bgp.peers.iter().map(PeerSettings::name).collect())),
        election = (!config.vips.is_empty()).then_some(election),
        services,
        health_check = config.health.as_ref().map_or_else(|| "off".to_owned(), |check| check.target.url()),
        event = "starting",
        "starting"
    );
}

/// The IPv4 address of an interface that the configuration names for our BGP Identifier.
async fn router_interface(addresses: &Addresses, name: &str, vips: &[IpAddr]) -> Result<Ipv4Addr, Error> {
    let found = addresses.ipv4_of(name, vips).await?;
    found.ok_or_else(|| Error::NoRouterInterface { name: name.to_owned() })
}

/// Handles to the announcer and its backends.
struct AnnouncerHandles {
    /// Our BGP Identifier.
    id: Ipv4Addr,
    /// Where virtual IPs are bound.
    interface: String,
    speaker: SpeakerHandle,
    links: watch::Receiver<Links>,
    served: watch::Receiver<AnnouncerState>,
    moves: Option<watch::Receiver<ElasticIpStatuses>>,
    /// Whether no earlier process left a virtual IP bound.
    is_clean: bool,
    /// Until when a lease was fenced, so that unbinding does not reset connections at once.
    fenced: watch::Sender<Option<Until>>,
}

/// Starts the tasks that bind and announce VIPs according to `facts`.
async fn announce(
    tasks: &mut Tasks,
    config: &Config,
    features: &Features,
    vips: &[IpAddr],
    facts: watch::Receiver<Facts>,
) -> Result<AnnouncerHandles, Error> {
    let addresses = backends::addresses(config).await?;
    if config.arp.is_some() && config.interface.is_none() && addresses.interface() == "lo" {
        return Err(Error::NoLan);
    }
    let leftover: BTreeSet<Vip> =
        addresses.leftovers(&vips.iter().copied().collect()).await?.into_iter().map(Vip::new).collect();
    let is_clean = leftover.is_empty();
    let fenced = addresses.fenced();
    let id = choose_router_id(config, &addresses, vips).await?;
    let interface = addresses.interface().to_owned();
    log_start(config, &interface, id);

    let (speaker, handle) = Speaker::new(speaker::settings(config, id))?;
    let (links, own) = speaker::watch_links(tasks).await;
    let Backends { backend, routes, moves } =
        backends::all(tasks, config, features, &addresses, &handle, links.clone(), facts.clone())?;
    let gives_way = config.arp.as_ref().is_some_and(|arp| !arp.take_address);
    let (announcer, served) = Announcer::new(addresses, leftover, gives_way, facts.clone(), backend, removals()?);
    let speaker = restart::enable(tasks, speaker, features.graceful_restart, &facts, &served, &routes);
    tasks.spawn("announcer", announcer.run());
    tasks.spawn(SPEAKER, speaker.run(routes, own).map_err(std::io::Error::other));
    if let Some(lease) = config.election.clone() {
        tasks.spawn("hold time check", speaker::warn_of_long_holds(handle.status(), lease, config));
    }
    Ok(AnnouncerHandles { id, interface, speaker: handle, links, served, moves, is_clean, fenced })
}

/// The initial facts, before any Service has been listed.
fn initial_facts(config: &Config) -> Facts {
    let is_incomplete = config.services.is_some();
    Facts { claims: claims::of_control_plane(config), is_incomplete, ..Facts::default() }
}

/// Builds all parts and starts them.
async fn build(
    config: Config,
    features: &Features,
    reload_inputs: ReloadInputs,
    vips_tx: watch::Sender<Vec<IpAddr>>,
    nodes: &NodeWatch,
    tasks: &mut Tasks,
) -> Result<Daemon, Error> {
    vips_tx.send_replace(config.vip_addresses());
    let (facts, facts_rx) = watch::channel(initial_facts(&config));
    let announcer = announce(tasks, &config, features, &config.vip_addresses(), facts_rx).await?;

    let switch = DrainControl::new(config.control_socket.as_deref());
    let drained = watch::Sender::new(publish::get(&switch.drains().subscribe()).is_effective);
    let kubernetes = Kubernetes::connect(tasks, &config, vips_tx.subscribe());
    let node_state = node_state(tasks, &config, features, &announcer, &facts, &vips_tx, &drained);
    let AnnouncerHandles { id, interface, speaker, served, moves, is_clean, .. } = announcer;
    let targets = ReloadTargets::new(&config, speaker.clone(), facts.clone(), vips_tx, served.clone());
    tasks.spawn("password file watcher", passwords::follow(targets.current.subscribe(), speaker.clone()));

    let settings = (&config, features);
    let api = kubernetes.as_ref();
    let services = controller::task::start(tasks, settings, api, nodes, &facts, &node_state, &interface);
    let return_path = features
        .symmetric_return_path
        .then(|| return_path::start(tasks, return_path_inputs(&node_state), &interface, features.egress.fwmark_mask));
    let conditions = health::monitor::watch(tasks, &config, services.listed(), &node_state, &interface);
    tasks.spawn("draining", drain::run(switch.drains(), speaker.clone(), drained.clone()));
    let (register, member) = store::open(tasks, &config, api, &node_state.vips, is_clean)
        .map_err(|error| Error::Register(error.to_string()))?;
    cordon::watch(tasks, &config, api, nodes, switch.drains());
    let labels_removed = node_labels::watch(tasks, &config, api, &node_state, services.asked.clone());
    let store = register.map(|store| services.with_owners(&config, store));
    let elections = ElectionsHandle::start(tasks, settings, &facts, store, services.leases, &conditions, &node_state);
    let placement = services.placement.map(|it| it.start(tasks, conditions.for_services.clone(), &elections));
    let liveness = node_state.liveness.clone();

    let hooks = features.hooks.as_ref().map(|hooks| hooks::start(tasks, hooks, &config.node_name, &node_state));
    let sources = Sources {
        hooks: hooks.as_ref().map(|hooks| hooks.progress.clone()),
        elections: elections.elections.clone(),
        neighbours: services.neighbours.unwrap_or_else(|| elections.other_nodes.clone()),
        member,
        balancers: balance::setup::start(tasks, &config, api, &node_state),
        services: services.asked,
        placements: services.placements,
        effects: services.effects,
        condition: conditions.shown,
        for_services: conditions.for_services,
        health: conditions.health,
        moves: moves.clone(),
        drains: switch.drains().subscribe(),
        reload: targets.status.subscribe(),
        failover: liveness.summary(),
        node_state,
    };
    serve_status(tasks, &config, features, sources, kubernetes, speaker.clone(), switch);

    let reloader = tasks.spawn("configuration reloader", Reloader::new(reload_inputs, config, id, targets).run());
    let cleanup = Cleanup { moves, labels_removed, hooks };
    let may_restart = features.graceful_restart.is_some();
    Ok(Daemon { facts, served, speaker, reloader, elections, liveness, placement, may_restart, return_path, cleanup })
}

/// Starts the failure detector, and collects the subscriptions that most parts need.
fn node_state(
    tasks: &mut Tasks,
    config: &Config,
    features: &Features,
    announcer: &AnnouncerHandles,
    facts: &watch::Sender<Facts>,
    vips: &watch::Sender<Vec<IpAddr>>,
    drained: &watch::Sender<bool>,
) -> NodeState {
    let links = announcer.links.clone();
    let peers = announcer.speaker.status();
    let fenced = announcer.fenced.clone();
    NodeState {
        liveness: liveness::start(tasks, config, features, &announcer.interface, links.clone(), peers.clone(), fenced),
        facts: facts.subscribe(),
        served: announcer.served.clone(),
        links,
        peers,
        vips: vips.subscribe(),
        drained: drained.subscribe(),
    }
}

/// Starts the event history and the status endpoints.
fn serve_status(
    tasks: &mut Tasks,
    config: &Config,
    features: &Features,
    sources: Sources,
    kubernetes: Option<Kubernetes>,
    speaker: SpeakerHandle,
    switch: DrainControl,
) {
    let recorder = kubernetes.map(|kubernetes| EventRecorder::new(config.node_name.clone(), kubernetes.notices));
    let (log_tx, log) = history::channel();
    tasks.spawn("event history", history::record_events(sources.clone(), log_tx, recorder));

    let node = config.node_name.clone();
    let features = features.clone();
    let pool = config.services.as_ref().and_then(|services| services.pool.as_ref());
    let pool = pool.map(|pool| format!("{}/{}", pool.namespace, pool.name));
    let source = Arc::new(RunningNode { node, started: now(), sources, log, speaker, switch, features, pool });
    let endpoints = serve_endpoints(config, source);
    tasks.spawn("status endpoints", endpoints);
}

/// Our BGP Identifier.
async fn choose_router_id(config: &Config, addresses: &Addresses, vips: &[IpAddr]) -> Result<Ipv4Addr, Error> {
    let peers: Vec<IpAddr> = config.bgp.peers.iter().filter_map(|peer| peer.host.address()).collect();
    let identity = Identity::find(&peers, &addresses.all().await?, vips);
    // Without BGP the router ID is never sent, so a placeholder is enough.
    let placeholder = (!config.bgp.is_on).then_some(Ipv4Addr::LOCALHOST);
    let configured = match &config.bgp.router_interface {
        Some(name) if config.bgp.router_id.is_none() => Some(router_interface(addresses, name, vips).await?),
        _ => config.bgp.router_id,
    };
    configured.or_else(|| router_id(identity)).or(placeholder).ok_or(Error::NoRouterId)
}

/// The part of the node's state from which the return paths are derived.
fn return_path_inputs(node: &NodeState) -> return_path::Subscriptions {
    return_path::Subscriptions {
        facts: node.facts.clone(),
        served: node.served.clone(),
        links: node.links.clone(),
        peers: node.peers.clone(),
    }
}
