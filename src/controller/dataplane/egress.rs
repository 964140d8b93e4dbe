//! Keeps the kernel's egress state in line with the Services and their owners.
//!
//! Each iteration makes a [`Plan`], probes the tunnel if there is one, applies the plan, and reports the result.

mod plan;
mod reachability;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;

use self::plan::{Cluster, EgressOutcome};
use self::reachability::{PROBE_INTERVAL, Reachability};
use super::effects::{EgressState, Feature, Problem, RETRY_INTERVAL, Reporter};
use super::locator::Locator;
use crate::request::needs::Needs;
use vipcast_base::inventory::Inventory;
use vipcast_base::time::Instant;
use vipcast_host::net::egress::{Egress, Peer, Plan, REFRESH_INTERVAL};
use vipcast_host::net::monitor::{Monitor, Subject};
use vipcast_host::net::{Link, Links, MarkMask, StepError, is_routable};
use vipcast_integrations::kube::nodes::NodeAddresses;
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;
use vipcast_settings::EgressConfig;

/// The delay before a new tunnel is configured again, because udev applies the host's sysctl settings to it.
const SETTLE_DELAY: Duration = Duration::from_secs(1);

/// The task and its inputs.
pub(crate) struct EgressTask {
    pub(crate) config: EgressConfig,
    /// Provides the Services' needs and the owner of each address.
    pub(crate) locator: Locator,
    pub(crate) nodes: publish::Receiver<NodeAddresses>,
    /// Provides the pod networks of the Nodes.
    pub(crate) inventory: publish::Receiver<Option<Arc<Inventory>>>,
    /// Provides this host's addresses, and shows whether it uses IPVS.
    pub(crate) links: publish::Receiver<Links>,
    pub(crate) reporter: Reporter,
}

impl EgressTask {
    /// Runs until the process exits.
    pub(crate) async fn run(mut self) -> io::Result<()> {
        self.clean_up().await?;
        let mut kernel = Egress::new(MarkMask::new(self.config.fwmark_mask));
        let mut installed = InstalledPlan::default();
        let mut probes = TunnelProbes::default();
        let mut logged_states = Vec::new();
        loop {
            let needs = self.locator.needs().await;
            let silent_nodes = probes.reachability.silent_nodes(now());
            let EgressOutcome { plan, states, mut problems, peers } =
                self.plan(&needs, silent_nodes, kernel.can_probe());
            let is_new_plan = plan != installed.plan;

            if peers.is_empty() {
                probes = TunnelProbes::default();
            } else if is_new_plan || probes.is_due() {
                // The nftables table records which peers have sent packets. A new plan replaces the table, so the
                // probes run before it is applied.
                kernel = probes.run(kernel, peers).await?;
            }
            if is_new_plan || installed.needs_refresh() {
                kernel = installed.apply(kernel, plan, &self.reporter).await?;
            }

            problems.extend(installed.errors.iter().flat_map(|error| problems_of(&needs, error)));
            self.reporter.set_problems(Feature::Egress, problems);
            // The log says that the rules were updated, so it waits until they are in the kernel.
            if installed.errors.is_empty() && states != logged_states {
                log_changes(&states, &logged_states);
                logged_states.clone_from(&states);
            }
            self.reporter.update(|effects| effects.egress = states);

            // Without egress Services the plan is empty, whatever the Nodes and links are.
            let has_egress = !needs.egress.is_empty();
            let wake_at = installed.refresh_at.into_iter().chain(probes.next_at).min();
            tokio::select! {
                () = self.locator.changed(wake_at) => {}
                () = installed.monitor.changed() => installed.refresh_at = Some(now()),
                Ok(()) = self.nodes.changed(), if has_egress => {}
                Ok(()) = self.inventory.changed(), if has_egress => {}
                Ok(()) = self.links.changed(), if has_egress => {}
            }
        }
    }

    /// Removes what earlier processes left, once it is known that no Service needs it.
    async fn clean_up(&mut self) -> io::Result<()> {
        let needs = self.locator.needs().await;
        let needs_tunnel = needs.egress.iter().any(|assignment| assignment.request.covers_all_nodes);
        if !needs_tunnel {
            let result = spawn_blocking(Egress::remove_leftovers).await?;
            if let Err(error) = result {
                // Without the capability or the kernel features there are no leftovers either.
                tracing::debug!(event = "egress_cleanup_failed", "failed to {error}");
            }
        }

        if self.config.removes_kube_vip_tables {
            let instance = self.config.kube_vip_instance.clone();
            let result = spawn_blocking(move || Egress::remove_kube_vip_tables(instance.as_deref())).await?;
            if let Err(error) = result {
                tracing::warn!(event = "egress_cleanup_failed", "failed to {error}");
            }
        }
        Ok(())
    }

    /// Plans with the current inputs. `silent_nodes` are the nodes whose tunnel packets do not arrive.
    fn plan(&mut self, needs: &Needs, silent_nodes: BTreeSet<String>, can_probe: bool) -> EgressOutcome {
        // This also selects the addresses that `Locator::changed` follows, so it is needed even without any.
        let locations = self.locator.locate(needs.egress.iter().map(|assignment| &assignment.target));
        if needs.egress.is_empty() {
            return EgressOutcome::default();
        }
        let inventory = Option::clone(&self.inventory.get_and_update()).unwrap_or_default();
        let nodes = Option::clone(&self.nodes.get_and_update()).unwrap_or_default();
        let own_addresses = self.links.get_and_update().values().flat_map(Link::own).filter(is_routable).collect();
        let has_ipvs = self.links.get().values().any(Link::is_for_ipvs);

        let cluster = Cluster {
            node: self.locator.node(),
            config: &self.config,
            nodes,
            pod_networks: inventory.iter().map(|(name, node)| (name.clone(), node.pod_networks.clone())).collect(),
            own_addresses,
            has_ipvs,
            silent_nodes,
            can_probe,
            control_plane: self.locator.control_plane().clone(),
        };
        let mut outcome = cluster.plan(&needs.egress, &locations);
        let forwarded = needs.egress.iter().filter(|assignment| assignment.request.covers_all_nodes);
        outcome.plan.service_ports = self.locator.service_ports(forwarded.map(|assignment| &assignment.target));
        outcome
    }
}

/// The probes of the tunnel.
#[derive(Default)]
struct TunnelProbes {
    reachability: Reachability,
    /// `None` before the first round.
    next_at: Option<Instant>,
}

impl TunnelProbes {
    fn is_due(&self) -> bool {
        self.next_at.is_none_or(|at| now() >= at)
    }

    /// Runs one round. The requests block, so `kernel` moves to a thread and back.
    async fn run(&mut self, kernel: Egress, peers: BTreeMap<String, Peer>) -> io::Result<Egress> {
        let (results, kernel) = spawn_blocking(move || (kernel.probe(&peers), kernel)).await?;
        self.reachability.record(now(), results);
        self.next_at = Some(now() + PROBE_INTERVAL);
        Ok(kernel)
    }
}

/// The plan that was last given to the kernel.
#[derive(Default)]
struct InstalledPlan {
    plan: Plan,
    /// The steps of it that failed.
    errors: Vec<StepError>,
    /// When it is applied again although it has not changed.
    refresh_at: Option<Instant>,
    /// Reports changes that other programs make.
    monitor: Monitor,
}

impl InstalledPlan {
    fn needs_refresh(&self) -> bool {
        self.refresh_at.is_some_and(|at| now() >= at)
    }

    /// Applies a plan. The requests block, so `kernel` moves to a thread and back.
    async fn apply(&mut self, mut kernel: Egress, plan: Plan, reporter: &Reporter) -> io::Result<Egress> {
        let had_tunnel = self.plan.tunnel_port.is_some();
        // Without a tunnel there is only the owned table, which no other program can change.
        self.monitor.watch(plan.tunnel_port.map(|_| Subject::Egress));

        self.plan = plan.clone();
        let (result, kernel) = spawn_blocking(move || (kernel.apply(&plan), kernel)).await?;
        reporter.record_flush(result.flushed);
        self.errors = result.errors;

        let delay =
            if self.errors.is_empty() { tunnel_refresh_delay(&self.plan, had_tunnel) } else { Some(RETRY_INTERVAL) };
        self.refresh_at = next_refresh(delay, self.refresh_at);
        Ok(kernel)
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
    let after_delay = delay.map(|delay| now() + delay);
    let earlier_deadline = scheduled.filter(|at| now() < *at);
    after_delay.into_iter().chain(earlier_deadline).min()
}

/// All Services share the kernel state, so a failure concerns each of them.
fn problems_of(needs: &Needs, error: &StepError) -> Vec<Problem> {
    let mut problems: Vec<Problem> =
        needs.egress.iter().map(|assignment| Problem::failure(&assignment.target.service, error)).collect();
    // A dual-stack Service has two adjacent assignments.
    problems.dedup();
    // Removing the state of the last Service can fail too.
    if problems.is_empty() {
        problems.push(Problem { service: None, text: error.message().prefixed("failed to ") });
    }
    problems
}

fn log_changes(states: &[EgressState], logged_states: &[EgressState]) {
    for state in states {
        if state.pods > 0 && !logged_states.contains(state) {
            log_state(state);
        }
    }
}

fn log_state(EgressState { service, address, owner, treatment, pods }: &EgressState) {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_with_a_tunnel_is_refreshed_and_no_change_postpones_that() {
        let tunnel = Plan { tunnel_port: Some(7480), ..Plan::default() };
        assert_eq!(tunnel_refresh_delay(&tunnel, false), Some(SETTLE_DELAY));
        assert_eq!(tunnel_refresh_delay(&tunnel, true), Some(REFRESH_INTERVAL));
        assert_eq!(tunnel_refresh_delay(&Plan::default(), true), None);

        let hour = Duration::from_secs(3600);
        let outstanding = now() + hour;
        assert_eq!(next_refresh(Some(hour * 2), Some(outstanding)), Some(outstanding));
        assert!(next_refresh(Some(hour / 2), Some(outstanding)).unwrap() < outstanding);
        assert_eq!(next_refresh(None, Some(now())), None);
    }
}
