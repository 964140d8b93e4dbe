//! The life cycle of the daemon: start the components, run until a signal or a failure, and shut down in order.
//!
//! `wiring` connects the components, and `shutdown` stops them.

mod announcing;
mod channels;
mod cleanup;
mod identifier;
mod interface;
mod restart;
mod rlimit;
mod sharing;
mod shutdown;
mod summary;
mod systemd;
mod wiring;

use std::net::IpAddr;
use std::process::{Command, ExitCode};
use std::sync::Arc;

use crate::daemon::checks::mounts::{MountTable, MountedFiles};
use crate::daemon::control::endpoints::serve_endpoints;
use crate::daemon::control::starting::WaitingNode;
use crate::daemon::http::{self, Alive, NodeAddresses};
use crate::daemon::reload::{ConfigLoader, ReloadInputs, startup};
use crate::daemon::shutdown::{SignalStream, Signals, death_on_demand, die, hang_on_demand};
use restart::Restart;
use sharing::Sharing;
use shutdown::Daemon;
use vipcast_base::vip::Facts;
use vipcast_host::listen::wildcard;
use vipcast_host::net::{self, LinkWatch};
use vipcast_integrations::children::reap_orphans;
use vipcast_integrations::kube::nodes::NodeWatch;
use vipcast_integrations::provider::{self, Reported};
use vipcast_ownership::election::store;
use vipcast_protocols::bgp;
use vipcast_runtime::tasks::{self, Tasks};
use vipcast_runtime::{memory, publish};
use vipcast_settings::Config;
use wiring::start_components;

/// With two workers, routes can still be withdrawn if one hangs. If both hang, the watchdog thread closes the sessions.
pub(crate) const WORKER_THREADS: usize = 2;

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
    NoLanInterface,
    #[error("failed to restart: {0}")]
    Restart(std::io::Error),
    #[error("failed to {0}")]
    Store(#[from] store::OpenError),
    #[error(transparent)]
    Task(#[from] tasks::Error),
}

/// Why the running daemon shuts down.
enum Ending {
    Exit(Result<(), Error>),
    Restart,
}

/// Runs the daemon until a signal stops it. `loader` rebuilds the configuration on reload, and `own_command` replaces the
/// process on a restart.
pub(crate) fn run(config: Config, loader: ConfigLoader, own_command: Command) -> ExitCode {
    // The image runs the binary as /kube-vip. Set the name by which `ps` and `vipcast check` identify the process.
    let _ = rustix::thread::set_name(c"vipcast");
    rlimit::raise();

    match run_on_runtime(config, loader, own_command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(event = "fatal", "{error}");
            ExitCode::FAILURE
        }
    }
}

fn run_on_runtime(config: Config, loader: ConfigLoader, own_command: Command) -> Result<(), Error> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(WORKER_THREADS).enable_all().build()?;
    let result = runtime.block_on(run_daemon(config, loader, own_command));
    // Dropping the runtime would wait for blocking tasks, which may hang.
    runtime.shutdown_background();
    result
}

async fn run_daemon(config: Config, loader: ConfigLoader, own_command: Command) -> Result<(), Error> {
    let mut signals = Signals::new()?;
    let reload_signal = SignalStream::to_reload()?;
    let mut tasks = Tasks::default();
    // This starts first, so that the liveness probe succeeds while the node waits for its configuration.
    if let Some(port) = config.health_port {
        tasks.spawn("/healthz", http::serve(wildcard(port), "--healthCheckPort", None, Arc::new(Alive)));
    }
    if rustix::process::getpid().is_init() {
        tasks.spawn("orphan reaper", reap_orphans());
    }
    let vips = publish::Sender::new(config.vip_addresses());
    let (nodes, node_watch) = NodeWatch::new(config.node_name.clone());
    tasks.spawn("Node watch", node_watch);

    let startup = async {
        let mounts = MountTable::read();
        // An idle process needs no provider, which may know only the workers.
        let mut sharing = Sharing::new(&mut tasks, &config, vips.subscribe(), &nodes);
        let config = match &mut sharing {
            Some(sharing) => sharing.wait_while_idle(config, &loader, vips.subscribe()).await?,
            None => config,
        };
        let (config, reported) =
            wait_for_providers(config, &loader, &mounts, vips.subscribe(), &nodes, &mut tasks).await?;
        let mounted = MountedFiles::find(&mounts, &config, &loader);
        let inputs = ReloadInputs { loader, reported, reload_signal };
        start_components(config, inputs, mounted, vips, &nodes, sharing, &mut tasks).await
    };
    // Providers may never respond, so a signal must be able to interrupt startup.
    let daemon = tokio::select! {
        started = startup => started?,
        signal = signals.next() => {
            tracing::info!(signal, event = "shutdown_before_start", "shutting down before startup completed");
            systemd::stopping();
            tasks.abort_all().await;
            return Ok(());
        }
    };

    systemd::ready(&mut tasks);
    tokio::spawn(memory::release_after_changes());

    match wait_for_ending(&daemon, &mut signals, &mut tasks).await {
        Ending::Exit(result) => {
            systemd::stopping();
            tokio::spawn(signals.exit_at_next());
            shut_down(daemon, tasks).await;
            result
        }
        Ending::Restart => {
            let restart = Restart::begin(signals);
            shut_down(daemon, tasks).await;
            restart.finish(own_command).map_err(Error::Restart)
        }
    }
}

async fn wait_for_ending(daemon: &Daemon, signals: &mut Signals, tasks: &mut Tasks) -> Ending {
    tokio::select! {
        signal = signals.next() => {
            tracing::info!(
                signal,
                event = "shutdown_started",
                "shutting down gracefully; a second signal forces an immediate exit"
            );
            Ending::Exit(Ok(()))
        }
        error = tasks.next_failure() => {
            tracing::error!(event = "task_failed", "{error}");
            Ending::Exit(Err(error.into()))
        }
        reason = daemon.restart.reason() => {
            tracing::info!(reason, event = "restart_started", "restarting gracefully");
            Ending::Restart
        }
        // These two inject faults in test builds, and never return.
        () = hang_on_demand() => Ending::Exit(Ok(())),
        () = exit_when_leading(daemon.facts.subscribe()) => Ending::Exit(Ok(())),
    }
}

async fn shut_down(mut daemon: Daemon, mut tasks: Tasks) {
    let return_path = daemon.return_path.take();
    daemon.shut_down(&mut tasks).await;
    // Replies need the return path until nothing attracts traffic.
    if let Some(return_path) = return_path {
        return_path.remove().await;
    }
    tasks.abort_all().await;
    tracing::info!(event = "shutdown_complete", "shutdown complete");
}

/// Waits for providers to complete the initial configuration, and returns it with a channel of their updates. Meanwhile
/// the control socket reports what is missing. Providers supply settings at run time, such as Node annotations and the
/// addresses of VIP host names.
async fn wait_for_providers(
    config: Config,
    loader: &ConfigLoader,
    mounts: &MountTable,
    vips: publish::Receiver<Vec<IpAddr>>,
    nodes: &NodeWatch,
    tasks: &mut Tasks,
) -> Result<(Config, publish::Receiver<Reported>), Error> {
    let (providers, mut reported) = provider::watch(&config, vips.clone(), nodes);
    let needs_providers = config.is_learned();
    if !needs_providers {
        return Ok((config, reported));
    }
    tasks.spawn("configuration providers", providers);
    let (wait_reason, wait_reason_rx) = publish::channel(startup::WaitReason::default());
    let (link_watch, links) = LinkWatch::new().await?;
    let addresses = NodeAddresses::new(&config, links, vips);
    let endpoints = serve_endpoints(&config, addresses, Arc::new(WaitingNode::new(&config, wait_reason_rx)));
    let mounted = MountedFiles::find(mounts, &config, loader);
    let config = tokio::select! {
        error = mounted.rejection_at_start(wait_reason.subscribe()) => return Err(error.into()),
        config = startup::wait_for_config(loader, &mut reported, &wait_reason) => config,
        ((), never) = futures::future::join(link_watch.run(), endpoints) => match never {},
    };
    Ok((config, reported))
}

/// Fault injection for test builds: once armed, exits as soon as this node is the leader.
async fn exit_when_leading(mut facts: publish::Receiver<Facts>) {
    death_on_demand().await;
    let _ = facts.wait_for(|facts| facts.all_grants().any(|(_, grant)| grant.term().is_some())).await;
    die()
}
