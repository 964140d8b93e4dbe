//! Turns the agent's state into claims, mandates and the verdicts that the status and the Service writers use.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use crate::base::time::Instant;
use crate::base::vip::{Claim, Nodes, ObjectName, Owner, Tenure, Vip};
use crate::controller::reconciled::Reconciled;
use crate::controller::{DesiredServices, ServiceVerdict};
use crate::integrations::kube::inventory::Inventory;
use crate::ownership::placement::Placements;
use crate::ownership::placement::agent::{Agent, PlacementMode};
use crate::ownership::placement::demand::Demand;
use crate::ownership::placement::duties::Duty;
use crate::ownership::placement::eligibility::{Candidate, Obstacle, explain};
use crate::ownership::placement::hints::NODE_SELECTOR;
use crate::ownership::placement::plan::{Entry, Node, Phase};
use crate::ownership::placement::report::{Impairment, Penalty, Profile};
use crate::ownership::placement::role::Role;

/// The inputs of one rendering.
pub(crate) struct Renderer<'a> {
    pub(crate) now: Instant,
    pub(crate) agent: &'a Agent,
    pub(crate) reconciled: &'a Reconciled,
    pub(crate) inventory: &'a Inventory,
    pub(crate) profile: Option<&'a Profile>,
    /// Whether the claims with these nodes are placed. The others keep a dedicated lease.
    pub(crate) is_placed: &'a dyn Fn(&Nodes) -> bool,
}

/// Why this node does not advertise an address that needs no election.
struct Withheld {
    reason: String,
    /// Whether the reason applies to all nodes.
    is_general: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Output {
    pub(crate) desired: Arc<DesiredServices>,
    pub(crate) roles: BTreeMap<Nodes, Role>,
    pub(crate) placements: Placements,
}

impl Renderer<'_> {
    pub(crate) fn render(&self) -> Output {
        let desired = &self.reconciled.desired;
        let mut output = match (self.agent.settings().strategy, self.agent.mode()) {
            _ if desired.is_incomplete => Output { desired: desired.clone(), ..Output::default() },
            (None, _) => self.without_election(),
            (Some(_), PlacementMode::Leases) => self.with_leases(),
            (Some(_), PlacementMode::Pending | PlacementMode::Placed) => self.with_plan(),
        };

        let impairments = self.profile.map(|profile| &profile.impairments);
        output.placements.is_disconnected = impairments.is_none_or(|all| all.contains(&Impairment::Disconnected));
        output.placements.turn = self.turn();
        output
    }

    fn node(&self) -> &str {
        &self.agent.settings().node
    }

    fn candidate<'n>(&'n self, name: &'n str, profile: &'n Profile) -> Candidate<'n> {
        Candidate { name, profile, labels: self.inventory.get(name).map(|node| &node.labels) }
    }

    /// Nodes write in the order of their names, ready ones first.
    fn turn(&self) -> Option<usize> {
        let is_ready = self.inventory.get(self.node())?.is_ready;
        let precedes = |name: &str, other_is_ready: bool| {
            if other_is_ready == is_ready { name < self.node() } else { other_is_ready }
        };
        Some(self.inventory.iter().filter(|(name, node)| precedes(name, node.is_ready)).count())
    }

    /// Every node advertises, unless the Service does not select it or a healthier node can serve instead.
    fn without_election(&self) -> Output {
        let desired = &self.reconciled.desired;
        // Another node may not have the peers that such a Service selects.
        let selects_peers =
            |one: &&ServiceVerdict| one.wanted.attributes.as_ref().is_some_and(|all| all.peers.is_some());
        let kept: BTreeSet<&ObjectName> = desired.verdicts.iter().filter(selects_peers).map(|one| &one.name).collect();
        let mut withheld = BTreeMap::new();
        for demand in &self.reconciled.demands {
            if let Some(reason) = self.withhold(demand, !kept.contains(&demand.service)) {
                withheld.insert((&demand.service, demand.address), reason);
            }
        }
        if withheld.is_empty() {
            return Output { desired: desired.clone(), ..Output::default() };
        }

        let mut desired = DesiredServices::clone(desired);
        desired.claims.retain(|claim| match &claim.owner {
            Owner::Service(name) if claim.nodes == Nodes::All => !withheld.contains_key(&(name, claim.vip.address())),
            Owner::Service(_) | Owner::ControlPlane => true,
        });
        for verdict in desired.verdicts.iter_mut().filter(|verdict| verdict.nodes == Nodes::All) {
            let name = &verdict.name;
            let Some(first) = verdict.addresses.iter().find_map(|address| withheld.get(&(name, *address))) else {
                continue;
            };
            verdict.why_not = Some(first.reason.clone());
            verdict.is_general = first.is_general;
            verdict.served.retain(|address| !withheld.contains_key(&(name, *address)));
            verdict.is_here &= !verdict.served.is_empty();
            verdict.is_status_wrong = self.reconciled.outdated.contains(name);
        }
        Output { desired: Arc::new(desired), ..Output::default() }
    }

    fn withhold(&self, demand: &Demand, may_yield: bool) -> Option<Withheld> {
        let selector = &demand.hints.selector;
        if !selector.matches(self.inventory.get(self.node()).map(|node| &node.labels)) {
            if self.inventory.values().any(|node| selector.matches(Some(&node.labels))) {
                return Some(Withheld {
                    reason: format!("this node does not match {NODE_SELECTOR}"),
                    is_general: false,
                });
            }
            return Some(Withheld { reason: explain(demand, Some(&Obstacle::NotSelected)), is_general: true });
        }

        if !may_yield {
            return None;
        }
        let node = self.substitute(demand)?;
        Some(Withheld { reason: format!("this node is unhealthy and {node} is not"), is_general: false })
    }

    /// A healthier node that advertises the address, so that this node can yield.
    fn substitute(&self, demand: &Demand) -> Option<&Node> {
        // Draining and lost sessions withdraw the routes anyway, and say nothing about the other nodes.
        let is_relevant = |one: &&Impairment| **one <= Impairment::NotReady;
        let own = self.profile?.impairments.iter().filter(is_relevant).fold(Penalty::NONE, |all, one| all.with(*one));
        let mut healthier = self.agent.roster().alive(self.now).filter(|(_, one)| one.report.profile.penalty() < own);
        let can_serve = |node: &str, profile| self.candidate(node, profile).obstacle(demand, || false).is_none();
        let is_other = |node: &str| node != self.node();
        healthier.find(|(node, one)| is_other(node) && can_serve(node, &one.report.profile)).map(|(node, _)| node)
    }

    /// Leases decide. Addresses that this node had by the plan stay for the overlap.
    fn with_leases(&self) -> Output {
        let desired = &self.reconciled.desired;
        if self.agent.duties().is_empty() {
            return Output { desired: desired.clone(), ..Output::default() };
        }

        let mut output = Output::default();
        let mut desired = DesiredServices::clone(desired);
        let verdicts = self.placed_verdicts();
        for demand in &self.reconciled.demands {
            if let (Some(verdict), Some(duty)) =
                (verdicts.get(&demand.service), self.agent.duties().get(&demand.address))
            {
                desired.claims.push(claim(demand, verdict, output.key(Role::Serve(*duty))));
            }
        }
        Output { desired: Arc::new(desired), ..output }
    }

    fn placed_verdicts(&self) -> BTreeMap<&ObjectName, &ServiceVerdict> {
        let placed = self.reconciled.desired.verdicts.iter().filter(|verdict| (self.is_placed)(&verdict.nodes));
        placed.map(|verdict| (&verdict.name, verdict)).collect()
    }

    fn with_plan(&self) -> Output {
        let desired = &self.reconciled.desired;
        let placed = self.placed_verdicts();
        let mut output = Output::default();
        let mut claims: Vec<Claim> =
            desired.claims.iter().filter(|claim| !(self.is_placed)(&claim.nodes)).cloned().collect();
        let mut addresses: BTreeMap<&ObjectName, Vec<IpAddr>> = BTreeMap::new();
        // Consecutive addresses mostly have the same role, and formatting its key is costly.
        let mut last: Option<(Role, Nodes)> = None;
        for demand in &self.reconciled.demands {
            let Some(verdict) = placed.get(&demand.service) else { continue };
            let role = self.role(demand);
            let key = match last {
                Some((last_role, key)) if last_role == role => key,
                Some(_) | None => output.key(role),
            };
            claims.push(claim(demand, verdict, key.clone()));
            addresses.entry(&demand.service).or_default().push(demand.address);
            last = Some((role, key));
        }

        // The coordinator alone reports on placed Services, and on those without an address.
        let coordinator = Nodes::Holder(self.agent.settings().lease.lease());
        let mut verdicts = desired.verdicts.clone();
        for verdict in &mut verdicts {
            if placed.contains_key(&verdict.name) {
                verdict.nodes = coordinator.clone();
                verdict.served = addresses.remove(&verdict.name).unwrap_or_default();
                let owner = self.apply_plan(verdict);
                output.placements.services.insert(verdict.name.clone(), owner);
            } else if verdict.nodes == Nodes::All {
                verdict.nodes = coordinator.clone();
            }
        }

        let entries = self.agent.plan().into_iter().flat_map(|plan| &plan.entries);
        let entries = entries.filter(|(_, entry)| entry.destination().is_some());
        output.placements.owners = entries.map(|(address, entry)| (*address, entry.owner.clone())).collect();
        let members = self.agent.roster().alive(self.now);
        output.placements.conflicts = members.flat_map(|(_, one)| one.report.progress.conflicts.clone()).collect();

        let leases = self.remaining_leases();
        let desired =
            DesiredServices { claims, leases, verdicts, reserved: desired.reserved.clone(), is_incomplete: false };
        Output { desired: Arc::new(desired), ..output }
    }

    /// The per-Service leases that this node keeps while the plan is in force.
    fn remaining_leases(&self) -> BTreeMap<ObjectName, Option<BTreeSet<String>>> {
        let mut leases = self.reconciled.desired.leases.clone();
        // A node that has not seen the plan yet would acquire a released lease, and serve its addresses.
        let is_lagging =
            self.agent.roster().alive(self.now).any(|(_, one)| one.report.progress.follows_leases.is_some());
        if !is_lagging {
            leases.retain(|lease, _| !(self.is_placed)(&Nodes::Holder(lease.clone())));
        }
        leases
    }

    fn entry(&self, address: IpAddr) -> Option<&Entry> {
        self.agent.plan()?.entries.get(&address)
    }

    fn role(&self, demand: &Demand) -> Role {
        let is_eligible = |profile| self.candidate(self.node(), profile).obstacle(demand, || false).is_none();
        if let Some(interim) = self.agent.interim().get(&demand.address) {
            return Role::Interim { term: interim.term, is_defended: interim.is_defended };
        }
        match (self.agent.duties().get(&demand.address), self.entry(demand.address)) {
            (Some(duty), _) if demand.local_problem.is_none() => Role::Serve(*duty),
            (_, None) => Role::Await,
            (None, Some(entry)) if *entry.owner == *self.node() && entry.destination().is_some() => Role::Await,
            (None, Some(entry)) if entry.destination().is_some() && self.profile.is_some_and(is_eligible) => {
                Role::Standby
            }
            (_, Some(_)) => Role::Idle,
        }
    }

    /// Replaces what this node alone concluded about a Service with what the plan says. Returns its owner and term.
    fn apply_plan(&self, verdict: &mut ServiceVerdict) -> Option<(Node, u64)> {
        let unserved = self.agent.unserved().get(&verdict.name);
        let is_conflicting = verdict.served.iter().any(|address| !verdict.addresses.contains(address));

        // Until the LAN is probed, the status must not make kube-proxy capture the address's traffic.
        let uses_arp = self.agent.settings().announce_mode.uses_arp();
        let is_unprobed = |address: &IpAddr| self.entry(*address).map_or(uses_arp, |entry| entry.needs_probe);
        let awaits_probe = unserved.is_none() && !is_conflicting && verdict.served.iter().any(is_unprobed);
        verdict.is_status_wrong = self.reconciled.outdated.contains(&verdict.name) && !awaits_probe;

        if let Some(reason) = unserved {
            verdict.why_not = Some(reason.clone());
            verdict.is_general = true;
        } else if !verdict.is_general && !verdict.served.is_empty() && !is_conflicting {
            let lacks_entry = verdict.served.iter().any(|address| self.entry(*address).is_none());
            let is_unplaced = self.agent.plan().is_some() && lacks_entry;
            verdict.why_not = is_unplaced.then(|| "not assigned to any node; see the Service's Events".to_owned());
        }

        let owner = if unserved.is_some() { None } else { self.owner(verdict) };
        verdict.served.retain(|address| verdict.addresses.contains(address));
        verdict.is_here = owner.as_ref().is_some_and(|(node, _)| **node == *self.node());
        owner
    }

    /// The owner of a Service and its term, once it announces all addresses that have no conflict.
    fn owner(&self, verdict: &ServiceVerdict) -> Option<(Node, u64)> {
        let is_announced = |address: &&IpAddr| self.entry(**address).is_some_and(|entry| entry.phase == Phase::Settled);
        if verdict.served.iter().any(|address| !is_announced(&address) && verdict.addresses.contains(address)) {
            return None;
        }
        let entry = self.entry(*verdict.served.iter().filter(is_announced).min()?)?;
        Some((entry.owner.clone(), entry.term))
    }
}

impl Output {
    fn key(&mut self, role: Role) -> Nodes {
        let key = role.key();
        self.roles.insert(key.clone(), role);
        key
    }

    /// Whether this node has an address that it is not handing over.
    pub(crate) fn is_serving(&self) -> bool {
        self.roles.values().any(|role| matches!(role, Role::Serve(Duty { tenure: Tenure::Settled, limit: None, .. })))
    }
}

fn claim(demand: &Demand, verdict: &ServiceVerdict, nodes: Nodes) -> Claim {
    Claim {
        owner: Owner::Service(demand.service.clone()),
        interface: demand.binding.clone(),
        attributes: verdict.wanted.attributes.clone().unwrap_or_default(),
        ..Claim::new(Vip::new(demand.address), nodes)
    }
}
