//! Turns the agent's state into claims, mandates and the verdicts that the status and the Service writers use.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use crate::base::time::Instant;
use crate::base::vip::{Claim, Nodes, ObjectName, Owner, Tenure, Vip};
use crate::controller::reconciled::Reconciled;
use crate::controller::{Asked, Verdict};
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
pub(super) struct Renderer<'a> {
    pub(super) now: Instant,
    pub(super) agent: &'a Agent,
    pub(super) reconciled: &'a Reconciled,
    pub(super) inventory: &'a Inventory,
    pub(super) profile: Option<&'a Profile>,
    /// Whether the claims with these nodes are placed. The others keep a dedicated lease.
    pub(super) is_placed: &'a dyn Fn(&Nodes) -> bool,
}

#[derive(Debug, Default)]
pub(super) struct Output {
    pub(super) asked: Arc<Asked>,
    pub(super) roles: BTreeMap<Nodes, Role>,
    pub(super) placements: Placements,
}

impl Renderer<'_> {
    pub(super) fn render(&self) -> Output {
        let asked = &self.reconciled.asked;
        let mut output = match (self.agent.settings().strategy, self.agent.mode()) {
            _ if asked.is_incomplete => Output { asked: asked.clone(), ..Output::default() },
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
        let own = (!self.inventory.get(self.node())?.is_ready, self.node());
        Some(self.inventory.iter().filter(|(name, node)| (!node.is_ready, name.as_str()) < own).count())
    }

    /// Every node advertises, unless the Service does not select it or a healthier node can serve instead.
    fn without_election(&self) -> Output {
        let asked = &self.reconciled.asked;
        let mut absent: BTreeMap<(&ObjectName, IpAddr), (String, bool)> = BTreeMap::new();
        let own = self.inventory.get(self.node()).map(|node| &node.labels);
        // Another node may not have the peers that such a Service selects.
        let selects_peers = |one: &&Verdict| one.wanted.attributes.as_ref().is_some_and(|all| all.peers.is_some());
        let kept: BTreeSet<&ObjectName> = asked.verdicts.iter().filter(selects_peers).map(|one| &one.name).collect();
        for demand in &self.reconciled.demands {
            let selector = &demand.hints.selector;
            let reason = match selector.matches(own) {
                true if kept.contains(&demand.service) => None,
                true => {
                    self.substitute(demand).map(|node| (format!("this node is unhealthy and {node} is not"), false))
                }
                false if self.inventory.values().any(|node| selector.matches(Some(&node.labels))) => {
                    Some((format!("this node does not match {NODE_SELECTOR}"), false))
                }
                false => Some((explain(demand, Some(&Obstacle::NotSelected)), true)),
            };
            absent.extend(reason.map(|reason| ((&demand.service, demand.address), reason)));
        }
        if absent.is_empty() {
            return Output { asked: asked.clone(), ..Output::default() };
        }
        let mut asked = Asked::clone(asked);
        asked.claims.retain(|claim| match &claim.owner {
            Owner::Service(name) if claim.nodes == Nodes::All => !absent.contains_key(&(name, claim.vip.address())),
            Owner::Service(_) | Owner::ControlPlane => true,
        });
        for verdict in asked.verdicts.iter_mut().filter(|verdict| verdict.nodes == Nodes::All) {
            let name = verdict.name.clone();
            let reason = |address: &IpAddr| absent.get(&(&name, *address)).cloned();
            if let Some((reason, is_general)) = verdict.addresses.iter().find_map(reason) {
                verdict.served.retain(|address| !absent.contains_key(&(&name, *address)));
                (verdict.why_not, verdict.is_general) = (Some(reason), is_general);
                verdict.is_here &= !verdict.served.is_empty();
                verdict.is_status_wrong = self.reconciled.outdated.contains(&name);
            }
        }
        Output { asked: Arc::new(asked), ..Output::default() }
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
        let asked = &self.reconciled.asked;
        if self.agent.duties().is_empty() {
            return Output { asked: asked.clone(), ..Output::default() };
        }
        let (mut output, mut asked) = (Output::default(), Asked::clone(asked));
        let verdicts = self.placed_verdicts();
        for demand in &self.reconciled.demands {
            if let (Some(verdict), Some(duty)) =
                (verdicts.get(&demand.service), self.agent.duties().get(&demand.address))
            {
                asked.claims.push(claim(demand, verdict, output.key(Role::Serve(*duty))));
            }
        }
        Output { asked: Arc::new(asked), ..output }
    }

    fn placed_verdicts(&self) -> BTreeMap<&ObjectName, &Verdict> {
        let placed = self.reconciled.asked.verdicts.iter().filter(|verdict| (self.is_placed)(&verdict.nodes));
        placed.map(|verdict| (&verdict.name, verdict)).collect()
    }

    fn with_plan(&self) -> Output {
        let Reconciled { asked, demands, .. } = self.reconciled;
        let (mut output, verdicts) = (Output::default(), self.placed_verdicts());
        let mut claims: Vec<Claim> =
            asked.claims.iter().filter(|claim| !(self.is_placed)(&claim.nodes)).cloned().collect();
        let mut addresses: BTreeMap<&ObjectName, Vec<IpAddr>> = BTreeMap::new();
        let mut last: Option<(Role, Nodes)> = None;
        for (demand, verdict) in demands.iter().filter_map(|demand| Some((demand, verdicts.get(&demand.service)?))) {
            let role = self.role(demand);
            let key = last.take().filter(|(known, _)| *known == role).map_or_else(|| output.key(role), |(_, key)| key);
            claims.push(claim(demand, verdict, key.clone()));
            addresses.entry(&demand.service).or_default().push(demand.address);
            last = Some((role, key));
        }
        let main = Nodes::Holder(self.agent.settings().lease.lease());
        let mut verdict = |verdict: &Verdict| match verdicts.contains_key(&verdict.name) {
            true => {
                let served = addresses.remove(&verdict.name).unwrap_or_default();
                let (verdict, owner) = self.verdict(Verdict { nodes: main.clone(), served, ..verdict.clone() });
                output.placements.services.insert(verdict.name.clone(), owner);
                verdict
            }
            // The coordinator alone reports on a Service without an address.
            false if verdict.nodes == Nodes::All => Verdict { nodes: main.clone(), ..verdict.clone() },
            false => verdict.clone(),
        };
        let verdicts = asked.verdicts.iter().map(&mut verdict).collect();
        let mut leases = asked.leases.clone();
        // A node that has not seen the plan yet would acquire a released lease, and serve its addresses.
        let is_lagging =
            self.agent.roster().alive(self.now).any(|(_, one)| one.report.progress.follows_leases.is_some());
        leases.retain(|lease, _| is_lagging || !(self.is_placed)(&Nodes::Holder(lease.clone())));
        let entries = self.agent.plan().into_iter().flat_map(|plan| &plan.entries);
        let entries = entries.filter(|(_, entry)| entry.destination().is_some());
        output.placements.owners = entries.map(|(address, entry)| (*address, entry.owner.clone())).collect();
        let members = self.agent.roster().alive(self.now);
        output.placements.conflicts = members.flat_map(|(_, one)| one.report.progress.conflicts.clone()).collect();
        let asked = Asked { claims, leases, verdicts, reserved: asked.reserved.clone(), is_incomplete: false };
        Output { asked: Arc::new(asked), ..output }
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

    /// Replaces what this node alone concluded about a Service with what the plan says. Also returns its owner.
    fn verdict(&self, mut verdict: Verdict) -> (Verdict, Option<(Node, u64)>) {
        let unserved = self.agent.unserved().get(&verdict.name);
        let entries: Vec<Option<&Entry>> = verdict.served.iter().map(|address| self.entry(*address)).collect();
        // Until the LAN is probed, the status must not make kube-proxy capture the address's traffic.
        let is_unprobed =
            |entry: &Option<&Entry>| entry.map_or(self.agent.settings().medium.uses_arp(), |one| one.needs_probe);
        let is_conflicting = verdict.served.iter().any(|address| !verdict.addresses.contains(address));
        let is_awaited = unserved.is_none() && !is_conflicting && entries.iter().any(is_unprobed);
        verdict.is_status_wrong = self.reconciled.outdated.contains(&verdict.name) && !is_awaited;
        if let Some(reason) = unserved {
            (verdict.why_not, verdict.is_general) = (Some(reason.clone()), true);
        } else if !verdict.is_general && !verdict.served.is_empty() && !is_conflicting {
            let is_unplaced = self.agent.plan().is_some() && entries.iter().any(Option::is_none);
            verdict.why_not = is_unplaced.then(|| "not assigned to any node; see the Service's Events".to_owned());
        }
        let settled = |entry: &&Entry| entry.phase == Phase::Settled && unserved.is_none();
        let announced: BTreeSet<IpAddr> =
            verdict.served.iter().copied().filter(|address| self.entry(*address).filter(settled).is_some()).collect();
        let is_complete = verdict.served.iter().all(|one| announced.contains(one) || !verdict.addresses.contains(one));
        let first = announced.first().and_then(|address| self.entry(*address)).filter(|_| is_complete);
        let owner = first.map(|entry| (entry.owner.clone(), entry.term));
        verdict.served.retain(|address| verdict.addresses.contains(address));
        verdict.is_here = owner.as_ref().is_some_and(|(node, _)| **node == *self.node());
        (verdict, owner)
    }
}

impl Output {
    fn key(&mut self, role: Role) -> Nodes {
        let key = role.key();
        self.roles.insert(key.clone(), role);
        key
    }

    /// Whether this node has an address that it is not handing over.
    pub(super) fn is_serving(&self) -> bool {
        self.roles.values().any(|role| matches!(role, Role::Serve(Duty { tenure: Tenure::Settled, limit: None, .. })))
    }
}

fn claim(demand: &Demand, verdict: &Verdict, nodes: Nodes) -> Claim {
    Claim {
        owner: Owner::Service(demand.service.clone()),
        interface: demand.binding.clone(),
        attributes: verdict.wanted.attributes.clone().unwrap_or_default(),
        ..Claim::new(Vip::new(demand.address), nodes)
    }
}
