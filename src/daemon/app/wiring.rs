//! The composition root: starts each component and connects its channels. docs/architecture.md shows the data flow.
//!
//! The components share one [`Facts`] value. The configuration and the controller write the requested addresses to
//! it, the elections and placement write what this node may do with them, and the announcer acts on both.

use std::net::IpAddr;
use std::sync::Arc;

use super::announcing::{AnnouncerHandles, start_announcer};
use super::channels::{Channels, OtherSources};
use super::cleanup::Cleanup;
use super::restart::RestartRequest;
use super::sharing::{self, Sharing};
use super::shutdown::{Daemon, GracefulRestart};
use super::{Error, interface};
use crate::daemon::checks::Checks;
use crate::daemon::checks::mounts::MountedFiles;
use crate::daemon::control::endpoints::serve_endpoints;
use crate::daemon::control::running::RunningNode;
use crate::daemon::reload::{ReloadInputs, ReloadTargets, Reloader, passwords};
use crate::daemon::status::kube_events::EventRecorder;
use crate::daemon::status::snapshot::Sources;
use crate::daemon::status::{findings, history, node_labels};
use crate::daemon::{balance, hooks};
use vipcast_announcer::return_path;
use vipcast_base::vip::Facts;
use vipcast_controller as controller;
use vipcast_host::net::FailureCount;
use vipcast_integrations::kube::context::Kubernetes;
use vipcast_integrations::kube::nodes::NodeWatch;
use vipcast_ownership::drain::{self, DrainControl, cordon};
use vipcast_ownership::election::groups::ElectionsHandle;
use vipcast_ownership::election::store;
use vipcast_ownership::health::monitor;
use vipcast_ownership::{claims, stale_routes};
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::Config;

/// Starts all components, each after those whose output it reads. Returns the handles that shutdown needs.
pub(super) async fn start_components(
    config: Config,
    reload_inputs: ReloadInputs,
    mounted: MountedFiles,
    vips: publish::Sender<Vec<IpAddr>>,
    nodes: &NodeWatch,
    mut sharing: Option<Sharing>,
    tasks: &mut Tasks,
) -> Result<Daemon, Error> {
    // The announcer binds and advertises whatever the other components write to `facts`.
    vips.send(config.vip_addresses());
    let facts = publish::Sender::new(initial_facts(&config));
    let relay = sharing::choose_relay(sharing.as_mut(), &config).await;
    let handles = start_announcer(tasks, &config, &config.vip_addresses(), relay, facts.subscribe()).await?;

    // Handles and channels that several components share.
    let drain_control = DrainControl::new(config.control_socket.as_deref());
    let drained = publish::Sender::new(drain_control.drains().get().is_effective);
    let kubernetes = sharing::connect(sharing.as_ref(), tasks, &config, vips.subscribe());
    let api = kubernetes.as_ref();
    let channels = Channels::new(tasks, &config, &handles, &facts, vips.subscribe(), drained.subscribe());
    let AnnouncerHandles { interface, speaker, state: announcer, elastic_ips, is_clean, netlink_failures, .. } =
        handles;

    // The targets of a reload. The reloader itself starts last.
    let targets = ReloadTargets::new(&config, speaker.clone(), facts.clone(), vips, announcer.clone());
    tasks.spawn("password file watcher", passwords::follow(targets.current.subscribe(), speaker.clone()));

    // The inputs of ownership: the addresses of Services, this node's health and drain state, and the lease store.
    let (inputs, registry) = (channels.for_controller(&facts), prometheus::default_registry());
    let mut controller = controller::task::start(tasks, &config, api, nodes, inputs, &interface, registry);
    let return_path = start_return_path(tasks, &config, &channels, &controller, &interface);
    let conditions = monitor::watch(tasks, &config, api, controller.listed(), channels.for_health(), &interface);
    tasks.spawn("draining", drain::run(drain_control.drains(), speaker.clone(), drained));
    let (store, member) = store::open(tasks, &config, api, &channels.vips, is_clean)?;
    cordon::watch(tasks, &config, api, nodes, drain_control.drains());
    let labels_removed = node_labels::watch(tasks, &config, api, channels.for_labels(controller.desired.clone()));

    // Ownership decides which addresses this node serves.
    let store = store.map(|store| controller.with_owners(&config, store));
    let leases = controller.leases.clone();
    let is_synced = stale_routes::watch(&config, channels.for_stale_routes(&conditions), facts.clone());
    let election_inputs = channels.for_elections(targets.current.subscribe(), member.as_ref(), is_synced.clone());
    let elections = ElectionsHandle::start(tasks, &config, &facts, store, leases, &conditions, election_inputs);
    let setup = controller.placement.take();
    let placement = setup.map(|setup| setup.start(tasks, conditions.for_services.clone(), is_synced, &elections));

    // Hooks, load balancers and the status only observe the components above.
    let hooks = hooks::start(tasks, &config, facts.subscribe(), announcer.clone());
    let others = OtherSources {
        member,
        has_services: config.services.is_some(),
        balancers: balance::setup::start(tasks, &config, api, &channels.vips, &announcer, &channels.findings),
        hooks: hooks.as_ref().map(|hooks| hooks.progress.clone()),
        elastic_ips: elastic_ips.clone(),
        drains: drain_control.drains().subscribe(),
        reload: targets.status.subscribe(),
    };
    let sources = channels.for_status(controller, &elections, conditions, others);
    let checks = channels.for_checks(targets.current.subscribe(), interface, sources.clone());
    let restart = start_checks(tasks, checks, api, mounted, sharing);
    let node = record_history(tasks, &targets, sources, kubernetes, drain_control, netlink_failures);
    tasks.spawn("status endpoints", serve_endpoints(&config, channels.for_endpoints(&config), node));

    let graceful_restart = GracefulRestart::of(&config);
    let reloader = Reloader::new(reload_inputs, config, handles.router_id, targets);
    Ok(Daemon {
        facts,
        announcer,
        speaker,
        reloader: tasks.spawn("configuration reloader", reloader.run()),
        elections,
        liveness: channels.liveness,
        placement,
        graceful_restart,
        return_path,
        cleanup: Cleanup { elastic_ips, labels_removed, hooks },
        restart,
    })
}

/// The initial facts, before any Service has been listed.
fn initial_facts(config: &Config) -> Facts {
    // Until the Services are listed, an address that an earlier process left may still be needed.
    let is_incomplete = config.services.is_some();
    Facts { control_plane: claims::of_control_plane(config).into(), is_incomplete, ..Facts::default() }
}

fn start_return_path(
    tasks: &mut Tasks,
    config: &Config,
    channels: &Channels,
    controller: &controller::task::ControllerOutputs,
    interface: &str,
) -> Option<return_path::Handle> {
    if !config.symmetric_return_path {
        return None;
    }
    let inputs = channels.for_return_path(controller.carried.subscribe());
    Some(return_path::start(tasks, inputs, interface, config.egress.fwmark_mask))
}

/// Starts the checks, and watches whether a decision of the start must be made again.
fn start_checks(
    tasks: &mut Tasks,
    checks: Checks,
    api: Option<&Kubernetes>,
    mounted: MountedFiles,
    sharing: Option<Sharing>,
) -> RestartRequest {
    let restart = RestartRequest::default();
    let Checks { config, links, sources, .. } = &checks;
    if interface::is_detected(&config.get()) {
        let cause = interface::wait_for_lan(checks.interface.clone(), config.clone(), links.clone(), sources.clone());
        tasks.spawn("interface watch", restart.after(cause));
    }
    if let Some(sharing) = sharing {
        tasks.spawn("control-plane watch", restart.after(sharing.wait_for_change(config.clone(), sources.clone())));
    }
    checks.start(tasks, api.map(|kubernetes| kubernetes.api.clone()), mounted);
    restart
}

/// Starts the event history. Returns what the status endpoints serve.
fn record_history(
    tasks: &mut Tasks,
    targets: &ReloadTargets,
    sources: Sources,
    kubernetes: Option<Kubernetes>,
    drain_control: DrainControl,
    netlink_failures: FailureCount,
) -> Arc<RunningNode> {
    let config = Config::clone(&targets.current.get());
    let notices = kubernetes.map(|kubernetes| kubernetes.notices);
    tasks.spawn("findings log", findings::report(sources.findings.clone(), config.node_name.clone(), notices.clone()));
    let recorder = notices.map(|notices| EventRecorder::new(config.node_name.clone(), notices));
    let (log_tx, log) = history::channel();
    tasks.spawn("event history", history::record_events(sources.clone(), log_tx, recorder));

    Arc::new(RunningNode {
        started: now(),
        sources,
        log,
        speaker: targets.speaker.clone(),
        drain_control,
        netlink_failures,
        config,
        current: targets.current.subscribe(),
    })
}
