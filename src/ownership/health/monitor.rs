//! Starts the health check, and the tasks that derive this node's conditions.
//!
//! A [`Condition`] says whether the node is healthy enough to serve. There is one for the control plane, which depends
//! on the local API server, and one for Services, which does not.

use std::collections::BTreeMap;

use super::checker::{Checker, other_server_ready};
pub use super::coverage::CoverageTracker;
use super::path::PathTracker;
use super::probe;
use super::vip_port::{VipCheck, VipPort};
use crate::liveness::Liveness;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::provider::{ProviderStatus, ProviderStatuses};
use vipcast_base::time::Instant;
use vipcast_base::vip::{Condition, Facts, HealthCause, Interface, NodeHealth, Owner};
use vipcast_host::net::Links;
use vipcast_integrations::kube::context::Kubernetes;
use vipcast_integrations::kube::{Endpoints, Vips};
use vipcast_ownership_core::health::{
    CheckPolicy, ConditionTracker, Coverage, Failure, Health, Observation, TimedGate, Timeout,
};
use vipcast_ownership_core::liveness::Evidence;
use vipcast_protocols::bgp::{PeerKey, PeerStatus};
use vipcast_runtime::clock::{Timer, now};
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::{Config, HealthTarget, ServicesConfig};

type PeerStatuses = BTreeMap<PeerKey, PeerStatus>;

/// The node's state from which the conditions are derived.
#[derive(Clone)]
pub struct Subscriptions {
    /// The addresses that the node is asked to serve.
    pub facts: publish::Receiver<Facts>,
    /// The addresses that it has bound and announced.
    pub announcer: publish::Receiver<AnnouncerState>,
    /// Whether the provider of Elastic IPs lets it serve.
    pub provider: publish::Receiver<ProviderStatuses>,
    pub links: publish::Receiver<Links>,
    pub peers: publish::Receiver<PeerStatuses>,
    /// Like `peers`, but a route wakes nobody.
    pub sessions: publish::Receiver<PeerStatuses>,
    /// The virtual IPs of the control plane.
    pub vips: Vips,
    /// Whether the node is drained.
    pub drained: publish::Receiver<bool>,
    /// The failure detector, which knows whether the data path is dead.
    pub liveness: Liveness,
}

/// How the health check has last failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LastFailure {
    /// See [`Observation::has_timed_out`].
    has_timed_out: bool,
    cause: HealthCause,
}

impl LastFailure {
    const INITIAL: Self = Self { has_timed_out: false, cause: HealthCause::CheckFailed };
}

/// The VIPs that a condition applies to.
struct MonitorScope {
    /// Selects the claims for those VIPs.
    selects_owner: fn(&Owner) -> bool,
    /// Selects the state of the provider for them.
    selects_provider: fn(&ProviderStatuses) -> &ProviderStatus,
    /// What the node needs in order to announce them.
    path: PathTracker,
    /// Whether another node may take over.
    is_elected: bool,
    last_failure: publish::Receiver<LastFailure>,
    /// Whether changes are logged.
    logs_changes: bool,
}

/// This node's conditions for the control plane and for Services.
pub struct Conditions {
    pub for_control_plane: publish::Receiver<Condition>,
    pub for_services: publish::Receiver<Condition>,
    /// The one of the two that `status` shows.
    pub shown: publish::Receiver<Condition>,
    /// The state of the API server health check.
    pub health: publish::Receiver<Health>,
}

/// Starts the health check and the monitors. `interface` carries the VIPs, and `services_listed` completes once the
/// initial list of Services has arrived.
pub fn watch(
    tasks: &mut Tasks,
    config: &Config,
    kubernetes: Option<&Kubernetes>,
    services_listed: impl Future<Output = ()> + Send + 'static,
    inputs: Subscriptions,
    interface: &str,
) -> Conditions {
    let api = kubernetes.map(|kubernetes| kubernetes.api.clone());
    let (failure_tx, last_failure) = publish::channel(LastFailure::INITIAL);
    let health = spawn_health_check(tasks, config, api, inputs.vips.clone(), failure_tx);
    let for_services = match &config.services {
        Some(services) => watch_for_services(tasks, config, services, services_listed, &inputs, interface),
        None => publish::constant(Condition::default()),
    };

    let has_control_plane = !config.vips.is_empty();
    let scope = MonitorScope {
        selects_owner: Owner::is_control_plane,
        selects_provider: |statuses| &statuses.control_plane,
        path: required_path(config, interface),
        // Without an election no other node can take over.
        is_elected: config.election.is_some(),
        last_failure,
        logs_changes: has_control_plane,
    };
    let for_control_plane = spawn_monitor(tasks, health.clone(), &inputs, scope);

    let shown = if has_control_plane { for_control_plane.clone() } else { for_services.clone() };
    Conditions { for_control_plane, for_services, shown, health }
}

/// Services do not depend on the local API server, but a node cannot serve them before it has listed them.
fn watch_for_services(
    tasks: &mut Tasks,
    config: &Config,
    services: &ServicesConfig,
    services_listed: impl Future<Output = ()> + Send + 'static,
    inputs: &Subscriptions,
    default_interface: &str,
) -> publish::Receiver<Condition> {
    // The initial list stands in for the health check, so the node's health is unknown until it arrives.
    let pending = Failure::new(now(), &"waiting for the initial list of Services".into());
    let (sender, health) = publish::channel(Health { last_error: Some(pending), ..Health::UNKNOWN });
    tokio::spawn(async move {
        services_listed.await;
        sender.send(Health::OFF);
    });

    let path = required_path_for_services(config, services, default_interface);
    // If the node also serves the control plane, that monitor does the logging.
    let logs_changes = config.vips.is_empty();
    let scope = MonitorScope {
        selects_owner: Owner::is_service,
        selects_provider: |statuses| &statuses.services,
        path,
        is_elected: true,
        last_failure: publish::constant(LastFailure::INITIAL),
        logs_changes,
    };
    spawn_monitor(tasks, health, inputs, scope)
}

fn required_path_for_services(config: &Config, services: &ServicesConfig, default_interface: &str) -> PathTracker {
    // With MetalLB's resources only L2 addresses are elected, and placement checks the interface of each.
    if config.metallb_namespace.is_some() {
        let lan_interface = None;
        let needs_session = false;
        return PathTracker::new(lan_interface, needs_session);
    }
    match &services.interface {
        Interface::Named(name) => required_path(config, name),
        // The Services have no interface of their own.
        Interface::Usual | Interface::None => required_path(config, default_interface),
    }
}

/// ARP needs carrier on `interface`, and BGP needs a session.
fn required_path(config: &Config, interface: &str) -> PathTracker {
    let lan_interface = if config.arp.is_some() { Some(interface.to_owned()) } else { None };
    PathTracker::new(lan_interface, config.bgp.is_on)
}

fn spawn_monitor(
    tasks: &mut Tasks,
    health: publish::Receiver<Health>,
    inputs: &Subscriptions,
    scope: MonitorScope,
) -> publish::Receiver<Condition> {
    let (condition_tx, condition) = publish::channel(Condition::default());
    let monitor = Monitor::new(health, inputs.clone(), scope, condition_tx);
    tasks.spawn("node health monitor", monitor.run());
    condition
}

/// Starts the health check, if there is one.
fn spawn_health_check(
    tasks: &mut Tasks,
    config: &Config,
    api: Option<Endpoints>,
    vips: Vips,
    last_failure: publish::Sender<LastFailure>,
) -> publish::Receiver<Health> {
    let (tx, health) = publish::channel(Health::OFF);
    let Some(check) = config.health.clone() else {
        // The sender is dropped, so the state stays `Off`.
        return health;
    };

    tx.send(Health::UNKNOWN);
    let vip_port = VipPort::new(config, vips.clone());
    let check_with_vips = VipCheck { check: Checker::new(&check, config, vips), vip_port };

    let policy = CheckPolicy { period: check.period, fall: check.fall, rise: check.rise };
    // The log names a subject only for the backends of a load balancer.
    let subject = None;
    let timeout = Timeout::of(&check);
    let other_answer = move |_| other_server_ready(api.clone(), timeout);
    let is_custom = !matches!(check.target, HealthTarget::Own { .. });
    let publish = move |gate: &TimedGate| {
        // The health goes last, because it wakes the monitor.
        last_failure.set(LastFailure { has_timed_out: gate.has_timed_out() && !is_custom, cause: gate.cause() });
        tx.send(gate.health().clone());
    };
    tasks.spawn("health check", probe(policy, timeout, check_with_vips, other_answer, publish, subject));
    health
}

/// Waits for changes of its inputs, and publishes the condition that follows from them.
struct Monitor {
    /// The state of the health check, or of the initial list of Services.
    health: publish::Receiver<Health>,
    last_failure: publish::Receiver<LastFailure>,
    inputs: Subscriptions,
    /// Whether the links and BGP sessions that advertise the VIPs work.
    path: PathTracker,
    selects_provider: fn(&ProviderStatuses) -> &ProviderStatus,
    /// How many of its VIPs the node serves. `None` if no other node could take them over.
    coverage: Option<CoverageTracker>,
    /// Combines and debounces the observations.
    tracker: ConditionTracker,
    logs_changes: bool,
    condition: publish::Sender<Condition>,
}

impl Monitor {
    fn new(
        health: publish::Receiver<Health>,
        inputs: Subscriptions,
        scope: MonitorScope,
        condition: publish::Sender<Condition>,
    ) -> Self {
        let coverage = if scope.is_elected { Some(CoverageTracker::new(scope.selects_owner)) } else { None };
        Self {
            health,
            last_failure: scope.last_failure,
            inputs,
            path: scope.path,
            selects_provider: scope.selects_provider,
            coverage,
            tracker: ConditionTracker::new(now(), scope.is_elected),
            logs_changes: scope.logs_changes,
            condition,
        }
    }

    async fn run(mut self) -> std::io::Result<()> {
        let mut timer = Timer::new()?;
        let mut evidence = self.inputs.liveness.evidence.clone();
        self.update_links();
        self.update_peers();
        loop {
            let outage = evidence.get_and_update().outage();
            let at = now();
            self.evaluate(at, outage);

            // Only the coverage depends on the routes, the claims and the announcer.
            let tracks_coverage = self.coverage.is_some();
            tokio::select! {
                Ok(()) = self.inputs.links.changed() => self.update_links(),
                Ok(()) = self.inputs.sessions.changed(), if !tracks_coverage => self.update_peers(),
                Ok(()) = self.health.changed() => {}
                Ok(()) = self.inputs.provider.changed() => {}
                Ok(()) = self.inputs.drained.changed() => {}
                Some(()) = outage_changed(&mut evidence, outage) => {}
                Ok(()) = self.inputs.peers.changed(), if tracks_coverage => self.update_peers(),
                Ok(()) = self.inputs.facts.changed(), if tracks_coverage => {}
                Ok(()) = self.inputs.announcer.changed(), if tracks_coverage => {}
                () = timer.until(self.tracker.next_deadline(at)) => {}
            }
        }
    }

    fn update_links(&mut self) {
        self.path.set_links(&self.inputs.links.get_and_update());
    }

    fn update_peers(&mut self) {
        self.path.set_peers(&self.inputs.peers.get_and_update(), &self.inputs.links.get());
    }

    /// Publishes the condition if it has changed. `outage` is why the failure detector considers the data path dead.
    fn evaluate(&mut self, now: Instant, outage: Option<&str>) {
        let coverage = self.update_coverage(now);
        let health = self.health.get_and_update();
        let is_drained = *self.inputs.drained.get_and_update();
        let provider_statuses = self.inputs.provider.get_and_update();
        let provider = (self.selects_provider)(&provider_statuses);
        let observation = Observation {
            health: &health,
            has_timed_out: self.last_failure.get().has_timed_out,
            check_cause: self.last_failure.get().cause,
            path: self.path.state(),
            provider,
            outage,
            is_drained,
            coverage,
            lacks_family: self.coverage.as_ref().is_some_and(CoverageTracker::lacks_family),
        };
        let has_changed = self.tracker.update(now, observation);
        if !has_changed {
            return;
        }

        let condition = self.tracker.condition().clone();
        if self.logs_changes {
            log_change(self.condition.get().health, &condition);
        }
        self.condition.send(condition);
    }

    /// Passes the current claims and routes to the coverage tracker, and returns its result.
    fn update_coverage(&mut self, now: Instant) -> Option<Coverage> {
        let tracker = self.coverage.as_mut()?;
        let facts = self.inputs.facts.get_and_update();
        let announcer = self.inputs.announcer.get_and_update();
        tracker.update(now, &facts, &announcer, &self.inputs.peers.get());
        tracker.coverage()
    }
}

/// Waits until the failure detector's verdict on the data path differs from `outage`. The rest of its evidence does not
/// affect the condition. `None` if no detector runs.
async fn outage_changed(evidence: &mut publish::Receiver<Evidence>, outage: Option<&str>) -> Option<()> {
    evidence.wait_for(|evidence| evidence.outage() != outage).await.ok()?;
    Some(())
}

/// Logs the start and the end of a degradation. The health check logs its own changes.
fn log_change(before: NodeHealth, condition: &Condition) {
    match (before, condition.health) {
        // This state also stands for a node that serves only some of its VIPs.
        (_, NodeHealth::Disconnected) => {
            tracing::warn!(reason = condition.reason, event = "serving_degraded", "node is degraded")
        }
        (NodeHealth::Disconnected, NodeHealth::Healthy) => {
            tracing::info!(event = "serving_recovered", "node is no longer degraded")
        }
        (_, NodeHealth::Healthy) => {}
        (_, NodeHealth::Unknown | NodeHealth::Starting | NodeHealth::Unhealthy | NodeHealth::Drained) => {}
    }
}
