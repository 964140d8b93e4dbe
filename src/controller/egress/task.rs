//! Keeps the kernel's egress state in line with the Services and their owners.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;

use super::plan::{Cluster, EgressOutcome};
use super::reachability::{PROBE_INTERVAL, Reachability};
use crate::base::clock::now;
use crate::base::publish;
use crate::base::time::Instant;
use crate::controller::effects::{EgressState, Feature, Problem, RETRY_INTERVAL, Reporter};
use crate::controller::needs::Needs;
use crate::controller::ownership::Ownership;
use crate::host::net::egress::{Egress, Plan, REFRESH_INTERVAL};
use crate::host::net::monitor::{Monitor, Subject};
use crate::host::net::{Link, Links, MarkMask, StepError, is_routable};
use crate::integrations::kube::inventory::Inventory;
use crate::integrations::kube::nodes::NodeAddresses;
use crate::settings::EgressConfig;

/// The delay before a new tunnel is configured again, because udev applies the host's sysctl settings to it.
const SETTLE_DELAY: Duration = Duration::from_secs(1);

pub(in crate::controller) struct EgressTask {
    pub(in crate::controller) config: EgressConfig,
    pub(in crate::controller) ownership: Ownership,
    pub(in crate::controller) nodes: publish::Receiver<NodeAddresses>,
    pub(in crate::controller) inventory: publish::Receiver<Option<Arc<Inventory>>>,
    pub(in crate::controller) links: publish::Receiver<Links>,
    pub(in crate::controller) reporter: Reporter,
}

impl EgressTask {
    /// Runs until the process exits.
    pub(in crate::controller) async fn run(mut self) -> io::Result<()> {
        self.clean_up().await?;
        let mut kernel = Egress::new(MarkMask::new(self.config.fwmark_mask));
        let mut applied = Plan::default();
        let mut errors = Vec::new();
        let mut refresh_at = None;
        let mut monitor = Monitor::default();
        let mut logged = Vec::new();
        let mut reachability = Reachability::default();
        let mut probe_at = None;
        loop {
            let needs = self.ownership.needs().await;
            let EgressOutcome { plan, states, mut problems, peers } =
                self.plan(&needs, reachability.silent_nodes(now()));

            if peers.is_empty() {
                reachability = Reachability::default();
                probe_at = None;
            } else if plan != applied || probe_at.is_none_or(|at| now() >= at) {
                // This precedes a change of the table, which forgets the senders.
                let results;
                (results, kernel) = spawn_blocking(move || (kernel.probe(&peers), kernel)).await?;
                reachability.record(now(), results);
                probe_at = Some(now() + PROBE_INTERVAL);
            }

            if plan != applied || refresh_at.is_some_and(|at| now() >= at) {
                let has_tunnel = plan.tunnel_port.is_some();
                let had_tunnel = applied.tunnel_port.is_some();
                // Without a tunnel there is only the owned table, which no other program can change.
                monitor.watch(has_tunnel.then_some(Subject::Egress));
                let result;
                (result, kernel, applied) = spawn_blocking(move || (kernel.apply(&plan), kernel, plan)).await?;
                self.reporter.flushed(result.flushed);
                errors = result.errors;

                let delay =
                    if errors.is_empty() { tunnel_refresh_delay(&applied, had_tunnel) } else { Some(RETRY_INTERVAL) };
                refresh_at = next_refresh(delay, refresh_at);
            }

            problems.extend(errors.iter().flat_map(|error| failures(&needs, error)));
            self.reporter.set_problems(Feature::Egress, problems);
            if errors.is_empty() && states != logged {
                log_changes(&states, &logged);
                logged.clone_from(&states);
            }
            self.reporter.change(|effects| effects.egress = states);

            let is_used = !needs.egress.is_empty();
            let wake_at = refresh_at.into_iter().chain(probe_at).min();
            tokio::select! {
                () = self.ownership.changed(wake_at) => {}
                () = monitor.changed() => refresh_at = Some(now()),
                Ok(()) = self.nodes.changed(), if is_used => {}
                Ok(()) = self.inventory.changed(), if is_used => {}
                Ok(()) = self.links.changed(), if is_used => {}
            }
        }
    }

    /// Removes what earlier processes left, once it is known that no Service needs it.
    async fn clean_up(&mut self) -> io::Result<()> {
        let needs = self.ownership.needs().await;
        if needs.egress.iter().all(|assignment| !assignment.request.covers_all_nodes)
            && let Err(error) = spawn_blocking(Egress::remove_leftovers).await?
        {
            // Without the capability or the kernel features there are no leftovers either.
            tracing::debug!(event = "egress_cleanup_failed", "failed to {error}");
        }
        let instance = self.config.kube_vip_instance.clone();
        if self.config.removes_kube_vip_tables
            && let Err(error) = spawn_blocking(move || Egress::remove_kube_vip_tables(instance.as_deref())).await?
        {
            tracing::warn!(event = "egress_cleanup_failed", "failed to {error}");
        }
        Ok(())
    }

    fn plan(&mut self, needs: &Needs, silent: BTreeSet<String>) -> EgressOutcome {
        // This also selects the addresses that `Ownership::changed` follows, so it is needed even without any.
        let locations = self.ownership.locate(needs.egress.iter().map(|assignment| &assignment.target));
        if needs.egress.is_empty() {
            return EgressOutcome::default();
        }
        let inventory = Option::clone(&self.inventory.get_and_update()).unwrap_or_default();
        let nodes = Option::clone(&self.nodes.get_and_update()).unwrap_or_default();
        let own = self.links.get_and_update().values().flat_map(Link::own).filter(is_routable).collect();
        let has_ipvs = self.links.get().values().any(Link::is_for_ipvs);

        let cluster = Cluster {
            node: self.ownership.node(),
            config: &self.config,
            nodes,
            pod_networks: inventory.iter().map(|(name, node)| (name.clone(), node.pod_networks.clone())).collect(),
            own,
            has_ipvs,
            silent,
            control_plane: self.ownership.control_plane().clone(),
        };
        cluster.plan(&needs.egress, &locations)
    }
}

/// The delay before a plan that was applied successfully is applied again. `None` if it has no tunnel.
const fn tunnel_refresh_delay(applied: &Plan, had_tunnel: bool) -> Option<Duration> {
    match applied.tunnel_port {
        Some(_) if had_tunnel => Some(REFRESH_INTERVAL),
        Some(_) => Some(SETTLE_DELAY),
        None => None,
    }
}

/// When the plan is applied again: after `delay`, or as `scheduled` if that is earlier and still outstanding.
fn next_refresh(delay: Option<Duration>, scheduled: Option<Instant>) -> Option<Instant> {
    let next = delay.map(|delay| now() + delay);
    let outstanding = scheduled.filter(|at| now() < *at);
    next.into_iter().chain(outstanding).min()
}

/// All Services share the kernel state, so a failure concerns each of them.
fn failures(needs: &Needs, error: &StepError) -> Vec<Problem> {
    let mut all: Vec<Problem> =
        needs.egress.iter().map(|assignment| Problem::failure(&assignment.target.service, error)).collect();
    all.dedup();
    if all.is_empty() {
        all.push(Problem { service: None, text: format!("failed to {error}") });
    }
    all
}

fn log_changes(states: &[EgressState], logged: &[EgressState]) {
    for state in states {
        if state.pods > 0 && !logged.contains(state) {
            log(state);
        }
    }
}

fn log(EgressState { service, address, owner, treatment, pods }: &EgressState) {
    tracing::info!(
        service = %service,
        vip = address.map(tracing::field::display),
        holder = owner.as_deref(),
        state = treatment.name(),
        count = pods,
        event = "egress_changed",
        "egress rules updated"
    );
}
