//! The task that derives one condition of the node from the health check, BGP sessions, links and drain state.

use super::super::coverage::CoverageTracker;
use super::super::path::PathTracker;
use super::super::{ConditionTracker, Coverage, Health, Observation};
use super::{MonitorScope, Subscriptions};
use crate::base::clock::{Timer, now};
use crate::base::publish;
use crate::base::time::Instant;
use crate::base::vip::{Condition, NodeHealth};
use crate::ownership::liveness::Evidence;

/// Waits for changes of its inputs, and publishes the condition that follows from them.
pub(super) struct Monitor {
    /// The state of the health check, or of the initial list of Services.
    health: publish::Receiver<Health>,
    inputs: Subscriptions,
    /// Whether the links and BGP sessions that advertise the VIPs work.
    path: PathTracker,
    /// How many of its VIPs the node serves. `None` if no other node could take them over.
    coverage: Option<CoverageTracker>,
    /// Combines and debounces the observations.
    tracker: ConditionTracker,
    logs_changes: bool,
    condition: publish::Sender<Condition>,
}

impl Monitor {
    pub(super) fn new(
        health: publish::Receiver<Health>,
        inputs: Subscriptions,
        scope: MonitorScope,
        condition: publish::Sender<Condition>,
    ) -> Self {
        let coverage = if scope.is_elected { Some(CoverageTracker::new(scope.selects_owner)) } else { None };
        Self {
            health,
            inputs,
            path: scope.path,
            coverage,
            tracker: ConditionTracker::new(now(), scope.is_elected),
            logs_changes: scope.logs_changes,
            condition,
        }
    }

    pub(super) async fn run(mut self) -> std::io::Result<()> {
        let mut timer = Timer::new()?;
        let mut evidence = self.inputs.liveness.evidence.clone();
        self.update_links();
        self.update_peers();
        loop {
            let outage = evidence.get_and_update().outage();
            let at = now();
            self.evaluate(at, outage);

            // Only the coverage depends on the claims and the announcer.
            let tracks_coverage = self.coverage.is_some();
            tokio::select! {
                Ok(()) = self.inputs.links.changed() => self.update_links(),
                Ok(()) = self.inputs.peers.changed() => self.update_peers(),
                Ok(()) = self.health.changed() => {}
                Ok(()) = self.inputs.drained.changed() => {}
                Some(()) = outage_changed(&mut evidence, outage) => {}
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
        let observation = Observation { health: &health, path: self.path.state(), outage, is_drained, coverage };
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
