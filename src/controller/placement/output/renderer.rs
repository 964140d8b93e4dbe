//! Collects the inputs of a rendering from the agent, in the form in which they can be compared with the last ones.

use std::net::IpAddr;

use super::{Context, InputTables, Output, RenderMode, RenderPass};
use crate::base::keyed::Map;
use crate::base::time::Instant;
use crate::base::vip::Nodes;
use crate::controller::reconciled::Reconciled;
use crate::integrations::kube::inventory::Inventory;
use crate::ownership::placement::agent::{Agent, PlacementMode};
use crate::ownership::placement::plan::Node;
use crate::ownership::placement::report::{Impairment, Penalty, Profile};

/// The inputs of one rendering.
pub(crate) struct Renderer<'a> {
    pub(crate) now: Instant,
    pub(crate) agent: &'a Agent,
    pub(crate) reconciled: &'a Reconciled,
    pub(crate) inventory: &'a Inventory,
    pub(crate) profile: Option<&'a Profile>,
    /// Whether the claims with these nodes are placed. The others keep a dedicated lease. It must not change.
    pub(crate) is_placed: &'a dyn Fn(&Nodes) -> bool,
}

impl Renderer<'_> {
    /// Brings `output` up to date.
    pub(crate) fn render(&self, output: &mut Output) {
        let context = self.context();
        let impairments = self.profile.map(|profile| &profile.impairments);
        output.placements.is_disconnected = impairments.is_none_or(|all| all.contains(&Impairment::Disconnected));
        output.placements.conflicts = self.conflicts(&context);

        let Self { inventory, agent, is_placed, .. } = *self;
        RenderPass { tables: self.input_tables(), context, inventory, agent, is_placed }.render(output);
    }

    fn input_tables(&self) -> InputTables {
        InputTables {
            reconciled: self.reconciled.clone(),
            entries: self.agent.plan().map(|plan| plan.entries.clone()).unwrap_or_default(),
            duties: self.agent.duties().clone(),
            interim: self.agent.interim().clone(),
            unserved: self.agent.unserved().clone(),
        }
    }

    fn context(&self) -> Context {
        let mode = self.mode();
        let healthier = if mode == RenderMode::Ecmp { self.healthier_nodes() } else { Vec::new() };
        Context { mode, profile: self.profile.cloned(), healthier }
    }

    fn mode(&self) -> RenderMode {
        if self.reconciled.desired.is_incomplete {
            return RenderMode::Incomplete;
        }
        if self.agent.settings().strategy.is_none() {
            return RenderMode::Ecmp;
        }
        if self.agent.mode() == PlacementMode::Leases {
            return RenderMode::Leases;
        }
        let mut members = self.agent.roster().alive(self.now);
        let has_lease_follower = members.any(|(_, member)| member.report.progress.follows_leases.is_some());
        RenderMode::Plan { is_known: self.agent.plan().is_some(), has_lease_follower }
    }

    /// The other live members whose penalty is lower than this node's.
    fn healthier_nodes(&self) -> Vec<(Node, Profile)> {
        let Some(profile) = self.profile else { return Vec::new() };
        // Impairments are ordered by severity. The worse ones, such as draining and lost sessions, withdraw the routes
        // anyway, and say nothing about the other nodes.
        let relevant = profile.impairments.iter().filter(|impairment| **impairment <= Impairment::NotReady);
        let own_penalty = relevant.fold(Penalty::NONE, |penalty, impairment| penalty.with(*impairment));

        let mut healthier = Vec::new();
        for (node, member) in self.agent.roster().alive(self.now) {
            let is_other_node = **node != *self.agent.settings().node;
            if is_other_node && member.report.profile.penalty() < own_penalty {
                healthier.push((node.clone(), member.report.profile.clone()));
            }
        }
        healthier
    }

    /// The address conflicts that members report.
    fn conflicts(&self, context: &Context) -> Map<IpAddr, String> {
        if !matches!(context.mode, RenderMode::Plan { .. }) {
            return Map::new();
        }
        self.agent.roster().alive(self.now).flat_map(|(_, member)| member.report.progress.conflicts.clone()).collect()
    }
}
