//! Chooses the candidates for this node's *successors*: the members that receive its heartbeats, and may take over its
//! addresses when those stop. The session names the best candidates in the member Lease.
//!
//! In a large cluster they come from the node's *cell*, the few members whose Leases it watches. See "Cells" in
//! docs/design/failover.md.

use super::super::demand::Demand;
use super::super::eligibility::Candidate;
use super::super::planner::SMALL_CLUSTER;
use super::super::report::Profile;
use super::super::succession::rank_candidates;
use super::{Agent, AgentInputs};
use crate::ownership::liveness::AnnounceMode;

/// The number of this node's demands by which the candidates are ranked. It bounds the cost of an evaluation.
const SAMPLE_SIZE: usize = 32;

impl Agent {
    /// Passes the members that could succeed this node to the session, best first, and sets `is_unmonitored`.
    pub(super) fn choose_candidates(&mut self, inputs: &AgentInputs<'_>, profile: &Profile) {
        let own_demands = self.duties().keys().filter_map(|address| inputs.demands.get(address));
        let sample: Vec<_> = own_demands.flat_map(|demands| demands.iter()).take(SAMPLE_SIZE).collect();
        let count_servable = |name: &str, profile: &Profile| count_servable_demands(&sample, name, profile, inputs);

        // A node without addresses has candidates too, so that it can name successors with its first one.
        let is_owner = !sample.is_empty();
        let may_own = is_owner || profile.is_available();
        let node = &self.settings.node;
        let mut candidates = Vec::new();
        // The coordinator prefers its cell too, which goes on watching it after it has lost that role.
        if may_own && let Some(cell) = self.membership.cell() {
            let members = self.roster.iter().filter(|(_, member)| member.report.cell() == Some(cell));
            candidates = rank_candidates(node, profile, members, count_servable);
        }

        // During an API outage, holdover needs successors in a cluster of any size.
        self.is_unmonitored = candidates.is_empty() && self.would_overload_coordinator() && !self.was_api_failing;
        // Without a usable cell, any member that the watch shows will do. In a large cluster that is the
        // coordinator, which only owners may burden.
        let is_large = self.plan().is_some_and(|plan| plan.is_large);
        let accepts_any = is_owner || (may_own && !is_large);
        if accepts_any && candidates.is_empty() && !self.is_unmonitored {
            candidates = rank_candidates(node, profile, self.roster.iter(), count_servable);
        }
        self.membership.session_mut().set_candidates(candidates);
    }

    /// Whether this node must not name the coordinator as its successor. In a large cluster an owner without a cell
    /// knows no other member.
    fn would_overload_coordinator(&self) -> bool {
        let Some(plan) = self.plan() else { return false };
        if !plan.is_large || self.is_coordinator {
            return false;
        }
        // The coordinator cannot monitor many nodes all the time, and its failure must not fence all routes.
        let has_many_owners = plan.epochs.len() > SMALL_CLUSTER;
        let advertises_routes = self.settings.announce_mode != AnnounceMode::Arp;
        has_many_owners || advertises_routes
    }
}

/// How many of `demands` the node with this name and profile could serve.
fn count_servable_demands(demands: &[&Demand], name: &str, profile: &Profile, inputs: &AgentInputs<'_>) -> usize {
    let labels = inputs.inventory.get(name).map(|node| &node.labels);
    let candidate = Candidate { name, profile, labels };
    // This is only a ranking, so it does not search all members for the address's subnet.
    let is_on_a_lan = || false;
    demands.iter().filter(|demand| candidate.obstacle(demand, is_on_a_lan).is_none()).count()
}
