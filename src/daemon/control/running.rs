//! Serves control requests for a running node.

use super::{CommandError, Controllable};
use crate::daemon::checks::agreement::drain_losses;
use crate::daemon::status::document::{DrainCheck, NodeStatus, Pool, known_build};
use crate::daemon::status::failover::{Failover, RouterDetection};
use crate::daemon::status::features::{Hooks, Priority};
use crate::daemon::status::history::EventLog;
use crate::daemon::status::metrics;
use crate::daemon::status::report::{Report, moment};
use crate::daemon::status::service_features::ServiceFeatures;
use crate::daemon::status::settings::RunningSettings;
use crate::daemon::status::snapshot::{Snapshot, Sources};
use crate::daemon::status::timestamps::Moment;
use vipcast_base::findings::Finding;
use vipcast_base::time::Instant;
use vipcast_base::vip::Nodes;
use vipcast_controller::report::DrainSurvey;
use vipcast_host::net::FailureCount;
use vipcast_ownership::drain::DrainControl;
use vipcast_protocols::bgp::SpeakerHandle;
use vipcast_runtime::publish;
use vipcast_settings::{Config, has_unelected_services};

/// Implements the control requests of a running node.
#[derive(Debug)]
pub(crate) struct RunningNode {
    /// When the components were started.
    pub(crate) started: Instant,
    /// The channels from which each status takes its snapshot.
    pub(crate) sources: Sources,
    /// The event history.
    pub(crate) log: publish::Receiver<EventLog>,
    pub(crate) speaker: SpeakerHandle,
    /// Applies and stores drain requests.
    pub(crate) drain_control: DrainControl,
    pub(crate) netlink_failures: FailureCount,
    /// The configuration at startup.
    pub(crate) config: Config,
    /// The configuration with the reloads since.
    pub(crate) current: publish::Receiver<Config>,
}

impl Controllable for RunningNode {
    fn status(&self) -> NodeStatus {
        let snapshot = self.sources.snapshot();
        self.report(&snapshot, moment(), |report| self.with_features(report, report.document()))
    }

    fn settings(&self) -> RunningSettings {
        let reload = self.sources.reload.get();
        RunningSettings {
            needs_restart: reload.needs_restart.clone(),
            reload_failed: reload.rejected.is_some(),
            ..RunningSettings::new(&self.current.get()).with_peers(&self.speaker.config().get())
        }
    }

    /// This builds one VIP at a time, so that a scrape needs little more memory than its answer.
    fn metrics(&self) -> String {
        let snapshot = self.sources.snapshot();
        let route_counts: Vec<usize> = snapshot.peers.values().map(|peer| peer.announced.len()).collect();
        self.report(&snapshot, moment(), |report| {
            let status = self.with_features(report, report.outline());
            metrics::render_parts(&status, report.vips(), &route_counts)
        })
    }

    /// The kubelet probes every few seconds, so this visits no VIP or Service.
    fn unready_reason(&self) -> Option<String> {
        let snapshot = self.sources.snapshot();
        let health = self.report(&snapshot, moment(), |report| report.health());
        let status = NodeStatus { node: self.config.node_name.clone(), health, ..NodeStatus::default() };
        status.unready_reason()
    }

    fn drain(&self, persistent: bool) -> Result<(), CommandError> {
        tracing::info!(persistent, event = "drained", "drain requested");
        self.drain_control.drain(persistent).map_err(CommandError::failed)
    }

    fn undrain(&self) -> Result<(), CommandError> {
        tracing::info!(event = "undrained", "undrain requested");
        self.drain_control.undrain().map_err(CommandError::failed)
    }
}

impl RunningNode {
    /// Collects the inputs of a report, and lets `render` build the part that is needed.
    fn report<T>(&self, snapshot: &Snapshot, moment: Moment, render: impl FnOnce(&Report<'_>) -> T) -> T {
        render(&Report {
            node: &self.config.node_name,
            started: self.started,
            snapshot,
            log: &self.log.get(),
            speaker: &self.speaker.config().get(),
            netlink_failures: self.netlink_failures.get(),
            has_only_routed_peers: self.config.metallb_namespace.is_some() && !self.config.bgp.is_on,
            moment,
        })
    }

    /// Adds the findings, failover and the optional features to a document of `report`.
    fn with_features(&self, report: &Report<'_>, document: NodeStatus) -> NodeStatus {
        let snapshot = report.snapshot;
        let now = report.moment.now;
        let (advice, findings) = snapshot.findings.iter().cloned().partition(Finding::is_advice);
        NodeStatus {
            build: known_build(),
            failover: self.failover(snapshot),
            priority: Priority::new(self.config.priority, &snapshot.elections, now),
            drain_losses: drain_losses(&self.sources.candidate_settings.get(), snapshot, now),
            drain_check: drain_check(snapshot),
            ignores_services: self.config.services.is_none() && self.config.needs_kubernetes(),
            hooks: self.hooks(),
            pool: self.pool(),
            pools: self.pools(),
            findings,
            advice,
            metallb_namespace: self.config.metallb_namespace.clone(),
            standby: standby_vips(snapshot),
            service_features: ServiceFeatures::new(&self.sources.effects.get(), *self.sources.data_plane.get()),
            ..document
        }
    }

    /// How the leases and routes of this node fail over. `None` without an election and without BGP Services.
    fn failover(&self, snapshot: &Snapshot) -> Option<Failover> {
        let has_bgp_services = has_unelected_services(&self.config) && !snapshot.peers.is_empty();
        if !snapshot.elections.is_enabled && !has_bgp_services {
            return None;
        }
        let evidence = self.sources.evidence.get();
        let has_heartbeats = self.config.heartbeat_interval.is_some();
        let mut failover = Failover::new(&snapshot.failover, &evidence, has_heartbeats);
        if has_bgp_services {
            failover.bgp_services = RouterDetection::slowest(&snapshot.peers);
        }
        Some(failover)
    }

    /// The ConfigMap with the address pools, as `NAMESPACE/NAME`.
    fn pool(&self) -> Option<String> {
        let pool = self.config.services.as_ref()?.pool.as_ref()?;
        Some(format!("{}/{}", pool.namespace, pool.name))
    }

    fn pools(&self) -> Vec<Pool> {
        let saturate = |count: u128| u64::try_from(count).unwrap_or(u64::MAX);
        let mut pools = Vec::new();
        for (name, usage) in self.sources.pool_usage.get().iter() {
            let families = [(4, usage.assigned_v4, usage.available_v4), (6, usage.assigned_v6, usage.available_v6)];
            for (ip_version, assigned, available) in families {
                let size = saturate(assigned.saturating_add(available));
                if size > 0 {
                    pools.push(Pool { name: name.to_string(), ip_version, assigned: saturate(assigned), size });
                }
            }
        }
        pools
    }

    fn hooks(&self) -> Option<Hooks> {
        let settings = self.config.hooks.as_ref()?;
        let progress = self.sources.hooks.as_ref()?.get();
        Some(Hooks::new(settings, &progress))
    }
}

/// Only a Service without an owner can lose its last node, because an owner waits for its successor.
fn drain_check(snapshot: &Snapshot) -> Option<DrainCheck> {
    let mut verdicts = snapshot.services.verdicts.values();
    if !snapshot.drains.is_wanted() || verdicts.all(|verdict| verdict.nodes != Nodes::All) {
        return None;
    }
    match snapshot.drain_survey {
        DrainSurvey::NotNeeded | DrainSurvey::Due(_) => Some(DrainCheck::Pending),
        DrainSurvey::Failed => Some(DrainCheck::Failed),
        DrainSurvey::Done => None,
    }
}

/// The VIPs for which this node advertises standby routes.
fn standby_vips(snapshot: &Snapshot) -> Vec<String> {
    let mut addresses = Vec::new();
    for claim in snapshot.claims() {
        if snapshot.facts.grant(&claim.nodes).standby_until().is_some() {
            addresses.push(claim.vip.address().to_string());
        }
    }
    addresses
}
