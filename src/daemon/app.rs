//! The composition root: starts the components, connects their channels, and shuts them down.

mod channels;
mod rlimit;
mod shutdown;
mod systemd;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use futures::TryFutureExt as _;

use crate::announcer::backends::{self, Backends};
use crate::announcer::{Announcer, ElasticIpStatuses, restart, return_path, speaker};
use crate::base::clock::now;
use crate::base::memory;
use crate::base::observed::AnnouncerState;
use crate::base::publish;
use crate::base::tasks::{self, Tasks};
use crate::base::time::Until;
use crate::base::vip::{Facts, Vip};
use crate::controller;
use crate::daemon::balance;
use crate::daemon::control::endpoints::serve_endpoints;
use crate::daemon::control::running::RunningNode;
use crate::daemon::control::starting::WaitingNode;
use crate::daemon::hooks;
use crate::daemon::http::{self, Alive};
use crate::daemon::reload::{ConfigLoader, ReloadInputs, ReloadTargets, Reloader, passwords, startup};
use crate::daemon::shutdown::{SignalStream, Signals, death_on_demand, die, hang_on_demand};
use crate::daemon::status::kube_events::EventRecorder;
use crate::daemon::status::snapshot::Sources;
use crate::daemon::status::{history, node_labels};
use crate::host::listen::wildcard;
use crate::host::net::{self, Addresses, FailureCount, Identity, Links, removals, router_id};
use crate::integrations::kube::context::Kubernetes;
use crate::integrations::kube::nodes::NodeWatch;
use crate::integrations::provider::{self, Reported};
use crate::ownership::claims;
use crate::ownership::drain::{self, DrainControl, cordon};
use crate::ownership::election::groups::ElectionsHandle;
use crate::ownership::election::store;
use crate::ownership::health::monitor;
use crate::protocols::bgp::{self, Speaker, SpeakerHandle};
use crate::settings::{Config, Election, LeaseStoreKind, PeerSettings};
use channels::{Channels, OtherSources};
use shutdown::{Cleanup, Daemon, SPEAKER_TASK};

/// The time from readiness until the memory that startup needed is released.
const MEMORY_RELEASE_DELAY: Duration = Duration::from_secs(3);

/// Why the daemon could not start, or had to stop.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("failed to {0}")]
    Net(#[from] net::Error),
    #[error("failed to start the BGP speaker: {0}")]
    Bgp(#[from] bgp::Error),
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
    Store(#[from] store::OpenError),
    #[error(transparent)]
    Task(#[from] tasks::Error),
}

/// Runs the daemon until a signal stops it. `loader` rebuilds the configuration on reload.
pub(crate) fn run(config: Config, loader: ConfigLoader) -> ExitCode {
    // The image runs the binary as /kube-vip. Set the name by which `ps` and `vipcast check` identify the process.
    let _ = rustix::thread::set_name(c"vipcast");
    rlimit::raise();

    match run_on_runtime(config, loader) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(event = "fatal", "{error}");
            ExitCode::FAILURE
        }
    }
}

fn run_on_runtime(config: Config, loader: ConfigLoader) -> Result<(), Error> {
    // With two workers, routes can still be withdrawn if one hangs. If both hang, the watchdog thread closes the
    // sessions.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let result = runtime.block_on(run_daemon(config, loader));
    // Dropping the runtime would wait for blocking tasks, which may hang.
    runtime.shutdown_background();
    result
}

async fn run_daemon(config: Config, loader: ConfigLoader) -> Result<(), Error> {
    let mut signals = Signals::new()?;
    let reload_signal = SignalStream::to_reload()?;
    let mut tasks = Tasks::default();
    if let Some(port) = config.health_port {
        tasks.spawn("/healthz", http::serve(wildcard(port), "--healthCheckPort", Arc::new(Alive)));
    }
    let vips = publish::Sender::new(config.vip_addresses());
    let (nodes, node_watch) = NodeWatch::new(config.node_name.clone());
    tasks.spawn("Node watch", node_watch);

    // Providers may never respond, so a signal must be able to interrupt startup.
    let mut node = tokio::select! {
        started = async {
            let (config, reported) = wait_for_providers(config, &loader, vips.subscribe(), &nodes, &mut tasks).await;
            let inputs = ReloadInputs { loader, reported, reload_signal };
            build(config, inputs, vips, &nodes, &mut tasks).await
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
            tracing::info!(
                signal,
                event = "shutdown_started",
                "shutting down gracefully; a second signal forces an immediate exit"
            );
            Ok(())
        }
        error = tasks.ended() => {
            tracing::error!(event = "task_failed", "{error}");
            Err(error.into())
        }
        () = hang_on_demand() => Ok(()),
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
    loader: &ConfigLoader,
    vips: publish::Receiver<Vec<IpAddr>>,
    nodes: &NodeWatch,
    tasks: &mut Tasks,
) -> (Config, publish::Receiver<Reported>) {
    let (providers, mut reported) = provider::watch(&config, vips, nodes);
    if !config.is_learned() {
        return (config, reported);
    }
    tasks.spawn("configuration providers", providers);
    let (missing, missing_rx) = publish::channel(String::new());
    let endpoints = serve_endpoints(&config, Arc::new(WaitingNode::new(&config, missing_rx)));
    let config = tokio::select! {
        config = startup::complete(loader, &mut reported, &missing) => config,
        never = endpoints => match never {},
    };
    (config, reported)
}

/// Fault injection for test builds: once armed, exits as soon as this node is the leader.
async fn exit_when_leading(mut facts: publish::Receiver<Facts>) {
    death_on_demand().await;
    let _ = facts.wait_for(|facts| facts.all_grants().any(|(_, grant)| grant.term().is_some())).await;
    die()
}

/// Logs a one-line summary of the configuration. Fields that are `None` are left out.
fn log_start(config: &Config, interface: &str, router_id: Ipv4Addr) {
    let election = describe_election(config);
    let services = describe_services(config);
    let bgp = config.bgp.is_on.then_some(&config.bgp);

    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        node = config.node_name,
        vips = comma_separated(config.vips.iter().map(ToString::to_string)),
        interface,
        arp = config.arp.is_some().then_some("on"),
        table = config.table.as_ref().map(|table| table.id),
        local_as = bgp.map(|bgp| bgp.local_as),
        router_id = bgp.map(|_| tracing::field::display(router_id)),
        peers = bgp.map(|bgp| comma_separated(bgp.peers.iter().map(PeerSettings::name))),
        election = (!config.vips.is_empty()).then_some(election),
        services,
        health_check = config.health.as_ref().map_or_else(|| "off".to_owned(), |check| check.target.url()),
        event = "starting",
        "starting"
    );
}

fn comma_separated(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(",")
}

/// How the node that announces the control-plane VIPs is chosen.
fn describe_election(config: &Config) -> String {
    let Some(lease) = &config.election else { return "none: every node announces".to_owned() };
    match &config.lease_store {
        LeaseStoreKind::Kubernetes => format!("lease {}", lease.lease()),
        LeaseStoreKind::Etcd(_) => format!("lease {} in etcd", lease.lease()),
        LeaseStoreKind::Members(members) => format!("a majority of {} members", members.others.len() + 1),
    }
}

/// Which nodes announce the Services. `None` if Services are disabled.
fn describe_services(config: &Config) -> Option<String> {
    let services = config.services.as_ref()?;
    let description = match (&services.election, &services.lease) {
        (Election::One, Some(lease)) => format!("by the holder of {}", lease.lease()),
        (Election::Each, Some(_)) => "spread over the nodes".to_owned(),
        _ => "by every node".to_owned(),
    };
    Some(description)
}

/// The IPv4 address of an interface that the configuration names for our BGP Identifier.
async fn router_id_of_interface(addresses: &Addresses, name: &str, vips: &[IpAddr]) -> Result<Ipv4Addr, Error> {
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
    links: publish::Receiver<Links>,
    state: publish::Receiver<AnnouncerState>,
    elastic_ips: Option<publish::Receiver<ElasticIpStatuses>>,
    /// Whether no earlier process left a virtual IP bound.
    is_clean: bool,
    /// Until when a lease was fenced, so that unbinding does not reset connections at once.
    fenced: publish::Sender<Option<Until>>,
    netlink_failures: FailureCount,
}

/// Starts the tasks that bind and announce VIPs according to `facts`.
async fn start_announcer(
    tasks: &mut Tasks,
    config: &Config,
    vips: &[IpAddr],
    facts: publish::Receiver<Facts>,
) -> Result<AnnouncerHandles, Error> {
    let addresses = backends::addresses(config).await?;
    // Without a default route, interface detection falls back to loopback, where ARP reaches no other host.
    if config.arp.is_some() && config.interface.is_none() && addresses.interface() == "lo" {
        return Err(Error::NoLan);
    }

    let leftover = addresses.leftovers(&vips.iter().copied().collect()).await?;
    let leftover: BTreeSet<Vip> = leftover.into_iter().map(Vip::new).collect();
    let is_clean = leftover.is_empty();

    let fenced = addresses.fenced();
    let netlink_failures = addresses.failures();
    let id = choose_router_id(config, &addresses, vips).await?;
    let interface = addresses.interface().to_owned();
    log_start(config, &interface, id);

    let (speaker, handle) = Speaker::new(speaker::settings(config, id))?;
    let (links, own) = speaker::watch_links(tasks).await;
    let Backends { backend, routes, moves: elastic_ips } =
        backends::all(tasks, config, &addresses, &handle, links.clone(), facts.clone())?;
    let policy = backends::bind_policy(config);
    let (announcer, state) = Announcer::with_policy(addresses, leftover, policy, facts.clone(), backend, removals()?);
    let speaker = restart::enable(tasks, speaker, config, &facts, &state, &routes);

    tasks.spawn("announcer", announcer.run());
    tasks.spawn(SPEAKER_TASK, speaker.run(routes, own).map_err(std::io::Error::other));
    if let Some(lease) = config.election.clone() {
        tasks.spawn("hold time check", speaker::warn_of_long_holds(handle.status(), lease, config));
    }

    Ok(AnnouncerHandles {
        id,
        interface,
        speaker: handle,
        links,
        state,
        elastic_ips,
        is_clean,
        fenced,
        netlink_failures,
    })
}

/// The initial facts, before any Service has been listed.
fn initial_facts(config: &Config) -> Facts {
    // Until the Services are listed, an address that an earlier process left may still be needed.
    let is_incomplete = config.services.is_some();
    Facts { control_plane: claims::of_control_plane(config).into(), is_incomplete, ..Facts::default() }
}

/// Builds all parts and starts them.
async fn build(
    config: Config,
    reload_inputs: ReloadInputs,
    vips: publish::Sender<Vec<IpAddr>>,
    nodes: &NodeWatch,
    tasks: &mut Tasks,
) -> Result<Daemon, Error> {
    vips.send(config.vip_addresses());
    let facts = publish::Sender::new(initial_facts(&config));
    let handles = start_announcer(tasks, &config, &config.vip_addresses(), facts.subscribe()).await?;

    let drain_control = DrainControl::new(config.control_socket.as_deref());
    let drained = publish::Sender::new(drain_control.drains().get().is_effective);
    let kubernetes = Kubernetes::connect(tasks, &config, vips.subscribe());
    let api = kubernetes.as_ref();
    let channels = Channels::new(tasks, &config, &handles, &facts, vips.subscribe(), drained.subscribe());
    let AnnouncerHandles { id, interface, speaker, state: announcer, elastic_ips, is_clean, netlink_failures, .. } =
        handles;

    let targets = ReloadTargets::new(&config, speaker.clone(), facts.clone(), vips, announcer.clone());
    tasks.spawn("password file watcher", passwords::follow(targets.current.subscribe(), speaker.clone()));

    let mut services = controller::task::start(tasks, &config, api, nodes, channels.for_controller(&facts), &interface);
    let return_path = start_return_path(tasks, &config, &channels, &interface);
    let conditions = monitor::watch(tasks, &config, services.listed(), channels.for_health(), &interface);
    tasks.spawn("draining", drain::run(drain_control.drains(), speaker.clone(), drained));
    let (store, member) = store::open(tasks, &config, api, &channels.vips, is_clean)?;
    cordon::watch(tasks, &config, api, nodes, drain_control.drains());
    let labels_removed = node_labels::watch(tasks, &config, api, channels.for_labels(services.desired.clone()));

    let store = store.map(|store| services.with_owners(&config, store));
    let leases = services.leases.clone();
    let elections =
        ElectionsHandle::start(tasks, &config, &facts, store, leases, &conditions, channels.for_elections());
    let placement =
        services.placement.take().map(|setup| setup.start(tasks, conditions.for_services.clone(), &elections));

    let hooks = hooks::start(tasks, &config, facts.subscribe(), announcer.clone());
    let others = OtherSources {
        member,
        balancers: balance::setup::start(tasks, &config, api, &channels.vips, &announcer),
        hooks: hooks.as_ref().map(|hooks| hooks.progress.clone()),
        elastic_ips: elastic_ips.clone(),
        drains: drain_control.drains().subscribe(),
        reload: targets.status.subscribe(),
    };
    let sources = channels.for_status(services, &elections, conditions, others);
    serve_status(tasks, &config, sources, kubernetes, speaker.clone(), drain_control, netlink_failures);

    let may_restart = config.graceful_restart.is_some();
    let may_retain_routes = may_restart || restart::is_allowed_for_declared_peers(&config);
    let reloader = tasks.spawn("configuration reloader", Reloader::new(reload_inputs, config, id, targets).run());
    let cleanup = Cleanup { elastic_ips, labels_removed, hooks };
    Ok(Daemon {
        facts,
        announcer,
        speaker,
        reloader,
        elections,
        liveness: channels.liveness,
        placement,
        may_restart,
        may_retain_routes,
        return_path,
        cleanup,
    })
}

fn start_return_path(
    tasks: &mut Tasks,
    config: &Config,
    channels: &Channels,
    interface: &str,
) -> Option<return_path::Handle> {
    if !config.symmetric_return_path {
        return None;
    }
    Some(return_path::start(tasks, channels.for_return_path(), interface, config.egress.fwmark_mask))
}

/// Starts the event history and the status endpoints.
fn serve_status(
    tasks: &mut Tasks,
    config: &Config,
    sources: Sources,
    kubernetes: Option<Kubernetes>,
    speaker: SpeakerHandle,
    drain_control: DrainControl,
    netlink_failures: FailureCount,
) {
    let recorder = kubernetes.map(|kubernetes| EventRecorder::new(config.node_name.clone(), kubernetes.notices));
    let (log_tx, log) = history::channel();
    tasks.spawn("event history", history::record_events(sources.clone(), log_tx, recorder));

    let source = Arc::new(RunningNode {
        started: now(),
        sources,
        log,
        speaker,
        drain_control,
        netlink_failures,
        config: config.clone(),
    });
    let endpoints = serve_endpoints(config, source);
    tasks.spawn("status endpoints", endpoints);
}

/// Our BGP Identifier.
async fn choose_router_id(config: &Config, addresses: &Addresses, vips: &[IpAddr]) -> Result<Ipv4Addr, Error> {
    let peers: Vec<IpAddr> = config.bgp.peers.iter().filter_map(|peer| peer.host.address()).collect();
    let identity = Identity::find(&peers, &addresses.all().await?, vips);

    let configured = match &config.bgp.router_interface {
        Some(name) if config.bgp.router_id.is_none() => Some(router_id_of_interface(addresses, name, vips).await?),
        _ => config.bgp.router_id,
    };
    if let Some(id) = configured.or_else(|| router_id(identity)) {
        return Ok(id);
    }

    // Without BGP the router ID is never sent, so a placeholder is enough.
    let may_peer = config.bgp.is_on || config.metallb_namespace.is_some();
    if may_peer { Err(Error::NoRouterId) } else { Ok(Ipv4Addr::LOCALHOST) }
}
