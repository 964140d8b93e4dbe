//! Turns the agent's state into claims, roles and the verdicts that the status and the Service writers use. Pure.
//!
//! Reconciliation derives claims and verdicts as if each address followed a lease, or were announced by all nodes.
//! *Rendering* corrects them: it applies the plan, which names one node per address, and withholds the addresses that
//! an unhealthy or unselected node should not announce.
//!
//! The output is kept between renderings. The [`Renderer`] collects the inputs, and a [`RenderPass`] applies what has
//! changed in them.

mod pass;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use self::pass::RenderPass;
use crate::reconcile::{DesiredServices, Reconciled, ServiceVerdict};
use vipcast_base::inventory::Inventory;
use vipcast_base::keyed::Map;
use vipcast_base::message::Message;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Claim, Nodes, ObjectName, Role, Tenure, Vip};
use vipcast_ownership::placement::Placements;
use vipcast_ownership_core::placement::agent::{Agent, PlacementMode};
use vipcast_ownership_core::placement::duties::Duty;
use vipcast_ownership_core::placement::plan::{Entry, Node};
use vipcast_ownership_core::placement::report::{Impairment, Penalty, Profile};
use vipcast_ownership_core::placement::succession::Interim;

/// The result of the last rendering, together with the inputs that it was derived from.
#[derive(Clone, Debug, Default)]
pub struct Output {
    /// The claims, leases and verdicts after placement has corrected them.
    pub(crate) desired: DesiredServices,
    /// The owners of addresses and Services, for the status and the Service writers.
    pub(crate) placements: Placements,
    /// The number of claims with each role.
    pub roles: BTreeMap<Role, usize>,
    /// The inputs of the last rendering.
    tables: InputTables,
    context: Context,
    inventory: Inventory,
}

impl Output {
    /// The roles that the claims have.
    pub fn roles(&self) -> impl Iterator<Item = Role> {
        self.roles.keys().copied()
    }

    /// Whether this node has an address that it is not handing over.
    pub(crate) fn is_serving(&self) -> bool {
        self.roles.contains_key(&Role::Serve { tenure: Tenure::Settled, limit: None })
    }

    /// Replaces the claims of an address, and keeps the count of their roles.
    fn put_claims(&mut self, vip: Vip, claims: Option<Arc<[Claim]>>) {
        for role in roles_of(claims.as_ref()) {
            *self.roles.entry(role).or_default() += 1;
        }
        for role in roles_of(self.desired.claims.get(&vip)) {
            match self.roles.get_mut(&role) {
                Some(count) if *count > 1 => *count -= 1,
                Some(_) | None => {
                    self.roles.remove(&role);
                }
            }
        }
        self.desired.claims.put(vip, claims);
    }

    fn put_service(&mut self, name: ObjectName, service: Option<RenderedService>) {
        // Only placed Services have an entry, and it is empty until they have an owner.
        let placed = service.as_ref().filter(|service| service.is_placed);
        let owner = placed.map(|service| service.owner.clone().map(|owner| (owner.node, owner.term)));
        self.placements.services.put(name.clone(), owner);
        self.desired.verdicts.put(name, service.map(|service| service.verdict));
    }
}

fn roles_of(claims: Option<&Arc<[Claim]>>) -> impl Iterator<Item = Role> {
    claims.into_iter().flat_map(|claims| claims.iter()).filter_map(|claim| match &claim.nodes {
        Nodes::Placed(assignment) => Some(assignment.role),
        Nodes::Holder(_) | Nodes::Healthy | Nodes::All => None,
    })
}

/// The output for one Service.
struct RenderedService {
    verdict: Arc<ServiceVerdict>,
    /// Whether the plan decides where it is served.
    is_placed: bool,
    /// Its owner in the plan.
    owner: Option<ServiceOwner>,
}

/// The node that announces a placed Service.
#[derive(Clone, Debug)]
struct ServiceOwner {
    node: Node,
    term: u64,
}

/// The inputs that are indexed by address or Service, so that a change affects only some of them.
#[derive(Clone, Debug, Default)]
struct InputTables {
    reconciled: Reconciled,
    /// The plan: the owner of each address.
    entries: Map<IpAddr, Entry>,
    /// The addresses that this node has to serve by the plan.
    duties: Map<IpAddr, Duty>,
    /// The addresses that this node serves in place of a failed owner during an API outage.
    interim: Map<IpAddr, Interim>,
    /// Why no node can serve a Service.
    unserved: Map<ObjectName, Message>,
}

/// The inputs in which a change affects all addresses and Services.
#[derive(Clone, Debug, Default, PartialEq)]
struct Context {
    mode: RenderMode,
    profile: Option<Profile>,
    /// Without an election: the other nodes that this one can yield to.
    healthier: Vec<(Node, Profile)>,
}

/// What decides where addresses are served.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum RenderMode {
    /// The Services are not listed yet.
    #[default]
    Incomplete,
    /// There is no election.
    Ecmp,
    /// Placement is suspended, and addresses follow their leases.
    Leases,
    /// The plan decides.
    Plan {
        /// Whether it has been read.
        is_known: bool,
        /// Whether another node still follows the leases.
        has_lease_follower: bool,
    },
}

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
        output.placements.is_drained = impairments.is_some_and(|all| all.contains(&Impairment::Drained));
        output.placements.conflicts = self.conflicts(&context);

        let Self { inventory, agent, is_placed, .. } = *self;
        let coordinator = Nodes::Holder(agent.settings().lease.lease());
        RenderPass { tables: self.input_tables(), context, inventory, agent, coordinator, is_placed }.render(output);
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
        let worse = profile.impairments.iter().filter(|impairment| **impairment > Impairment::NotReady);
        let own_penalty = worse.copied().fold(profile.penalty(), Penalty::without);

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

#[cfg(test)]
mod tests;
