//! One rendering: finds the addresses and Services whose inputs have changed, and computes each of them again. Pure.
//!
//! Without an election, every node advertises every address, and routers spread the traffic by ECMP. A node *withholds*
//! an address if the Service does not select it, or if it is unhealthy while another node that can serve it is not.
//!
//! With a plan, every node keeps a claim for every placed address, with a [`Role`] that says what it may do: the owner
//! serves, and the others wait, advertise a standby route, or do nothing. A *duty* is an address that the plan tells
//! this node to serve. A *demand* is the request of one Service for one address, and the plan has an *entry* for each
//! placed address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::{Context, InputTables, Output, RenderMode, RenderedService, ServiceOwner};
use crate::findings::NO_ELIGIBLE_NODE;
use crate::reconcile::{ServiceVerdict, UnservedReason};
use vipcast_base::annotations::NODE_SELECTOR;
use vipcast_base::inventory::Inventory;
use vipcast_base::vip::{Assignment, Claim, Nodes, ObjectName, Owner, Role, Vip};
use vipcast_ownership_core::placement::agent::Agent;
use vipcast_ownership_core::placement::demand::Demand;
use vipcast_ownership_core::placement::eligibility::{Candidate, Obstacle, explain};
use vipcast_ownership_core::placement::plan::{Entry, Node, Phase};
use vipcast_ownership_core::placement::report::{Impairment, Profile};

/// The keys to render again.
#[derive(Debug, Default)]
struct Dirty {
    addresses: BTreeSet<IpAddr>,
    services: BTreeSet<ObjectName>,
    leases: BTreeSet<ObjectName>,
}

impl Dirty {
    fn add_changes(&mut self, current: &InputTables, earlier: &InputTables) {
        let desired = &current.reconciled.desired;
        let earlier_desired = &earlier.reconciled.desired;
        self.addresses.extend(desired.claims.changed_keys(&earlier_desired.claims).map(|vip| vip.address()));
        self.addresses.extend(current.entries.changed_keys(&earlier.entries));
        self.addresses.extend(current.duties.changed_keys(&earlier.duties));
        self.addresses.extend(current.interim.changed_keys(&earlier.interim));
        for change in current.reconciled.demands.changes_since(&earlier.reconciled.demands) {
            self.addresses.insert(*change.key);
            let former = change.old.into_iter().flat_map(|demands| demands.iter());
            self.services.extend(former.map(|demand| demand.service.clone()));
        }

        self.services.extend(desired.verdicts.changed_keys(&earlier_desired.verdicts).cloned());
        self.services.extend(current.reconciled.outdated.changed_keys(&earlier.reconciled.outdated).cloned());
        self.services.extend(current.unserved.changed_keys(&earlier.unserved).cloned());
        self.leases.extend(desired.leases.changed_keys(&earlier_desired.leases).cloned());
    }
}

/// The inputs of one rendering, in the form in which they are compared with those of the last.
pub(super) struct RenderPass<'a> {
    pub(super) tables: InputTables,
    pub(super) context: Context,
    pub(super) inventory: &'a Inventory,
    /// Supplies only what never changes, such as the settings. Everything else is copied into `tables` and `context`,
    /// where changes are detected.
    pub(super) agent: &'a Agent,
    /// The holder of the Services lease.
    pub(super) coordinator: Nodes,
    /// Whether the plan decides the claims with these nodes.
    pub(super) is_placed: &'a dyn Fn(&Nodes) -> bool,
}

impl RenderPass<'_> {
    /// Renders the keys that are affected by changes since the last rendering of `output`, and returns their number.
    pub(super) fn render(self, output: &mut Output) -> usize {
        let Dirty { addresses, services, leases } = self.find_dirty(output);
        let count = addresses.len() + services.len() + leases.len();
        for address in addresses {
            output.put_claims(Vip::new(address), self.claims(address));
            output.placements.owners.put(address, self.address_owner(address));
        }
        for name in services {
            output.put_service(name.clone(), self.service(&name));
        }

        let desired = &self.tables.reconciled.desired;
        for lease in leases {
            let eligible = if self.keeps_lease(&lease) { desired.leases.get(&lease) } else { None };
            output.desired.leases.put(lease, eligible.cloned());
        }
        output.desired.reserved = desired.reserved.clone();
        output.desired.node_addresses = desired.node_addresses.clone();
        output.desired.is_incomplete = desired.is_incomplete;

        if *self.inventory != output.inventory {
            output.inventory.clone_from(self.inventory);
            output.placements.write_position = write_position(&self.agent.settings().node, self.inventory);
        }
        output.tables = self.tables;
        output.context = self.context;
        count
    }

    fn find_dirty(&self, output: &Output) -> Dirty {
        let mut dirty = Dirty::default();
        dirty.add_changes(&self.tables, &output.tables);
        // Of the inventory only the labels count, so the failure of a Node renders just its addresses.
        if self.context != output.context || node_labels(self.inventory).ne(node_labels(&output.inventory)) {
            // Compared with empty tables, every key has changed.
            dirty.add_changes(&self.tables, &InputTables::default());
        }

        // A claim depends on the verdict of its Service, and a verdict on the state of its addresses.
        let verdicts = dirty.services.iter().filter_map(|name| self.tables.reconciled.desired.verdicts.get(name));
        let requested: Vec<IpAddr> = verdicts.flat_map(|verdict| &verdict.request.addresses).copied().collect();
        let demands = dirty.addresses.iter().flat_map(|address| self.demands_at(*address));
        dirty.services.extend(demands.map(|demand| demand.service.clone()));
        dirty.addresses.extend(requested);
        dirty
    }

    fn is_withheld(&self, claim: &Claim) -> bool {
        let Owner::Service(name) = &claim.owner else { return false };
        let Some(verdict) = self.tables.reconciled.desired.verdicts.get(name) else { return false };
        claim.nodes == Nodes::All && self.withholding_reason(verdict, claim.vip.address()).is_some()
    }

    /// Takes the addresses that this node withholds out of a verdict.
    fn apply_withholding(&self, verdict: &mut Arc<ServiceVerdict>) {
        let Some(withheld) = verdict.addresses.iter().find_map(|address| self.withholding_reason(verdict, *address))
        else {
            return;
        };
        let mut served = verdict.served.clone();
        served.retain(|address| self.withholding_reason(verdict, *address).is_none());

        let verdict = Arc::make_mut(verdict);
        verdict.unserved_reason = Some(withheld);
        verdict.is_served_here &= !served.is_empty();
        verdict.served = served;
        // The reconciler delays the status until the addresses are bound, which a withheld one never is.
        verdict.is_status_wrong = self.tables.reconciled.outdated.contains(&verdict.name);
    }

    /// Every node advertises, unless the Service does not select it or a healthier node can serve instead.
    fn withholding_reason(&self, verdict: &ServiceVerdict, address: IpAddr) -> Option<UnservedReason> {
        let demand = self.demands_at(address).iter().find(|demand| demand.service == verdict.name)?;
        if let Some(withheld) = self.selector_mismatch(demand) {
            return Some(withheld);
        }

        // Another node may not have the peers that such a Service selects.
        if verdict.request.attributes.as_ref().is_some_and(|attributes| attributes.peers.is_some()) {
            return None;
        }
        let (node, _) = self.context.healthier.iter().find(|(node, profile)| self.can_serve(node, profile, demand))?;
        let own = self.context.profile.as_ref();
        if own.is_some_and(|own| own.impairments.iter().eq([&Impairment::Excluded])) {
            return Some(UnservedReason::excluded());
        }
        Some(UnservedReason::YieldsTo(node.to_string()))
    }

    /// Withholds an address whose node selector excludes this node.
    fn selector_mismatch(&self, demand: &Demand) -> Option<UnservedReason> {
        let selector = &demand.hints.selector;
        if selector.matches(self.labels(self.node())) {
            return None;
        }
        if self.inventory.values().any(|node| selector.matches(Some(&node.labels))) {
            return Some(UnservedReason::Ineligible(format!("this node does not match {NODE_SELECTOR}")));
        }
        Some(UnservedReason::everywhere(NO_ELIGIBLE_NODE, explain(demand, Some(&Obstacle::NotSelected))))
    }

    /// A claim for each placed Service that has this address.
    fn placed_claims(&self, address: IpAddr, assignment: impl Fn(&Demand) -> Assignment) -> Vec<Claim> {
        let mut claims = Vec::new();
        for demand in self.demands_at(address) {
            if let Some(verdict) = self.tables.reconciled.desired.verdicts.get(&demand.service)
                && (self.is_placed)(&verdict.nodes)
            {
                claims.push(Claim {
                    owner: Owner::Service(demand.service.clone()),
                    interface: demand.binding.clone(),
                    attributes: verdict.request.attributes.clone().unwrap_or_default(),
                    via: demand.via.clone(),
                    ..Claim::new(Vip::new(address), Nodes::Placed(assignment(demand)))
                });
            }
        }
        claims
    }

    fn entry(&self, address: IpAddr) -> Option<&Entry> {
        self.tables.entries.get(&address)
    }

    /// This node's part in a placed address.
    fn assignment(&self, demand: &Demand) -> Assignment {
        // This node replaces a failed owner during an API outage. It keeps that term, so any later owner outranks it.
        if let Some(interim) = self.tables.interim.get(&demand.address) {
            let role = Role::Interim { is_defended: interim.is_defended };
            return Assignment { term: interim.term, ..Assignment::passive(role) };
        }
        if let Some(duty) = self.tables.duties.get(&demand.address)
            && demand.local_problem.is_none()
        {
            return self.agent.assignment(*duty);
        }
        Assignment::passive(self.passive_role(demand))
    }

    /// The role for an address that this node does not serve.
    fn passive_role(&self, demand: &Demand) -> Role {
        // An address that is not placed yet may come to this node.
        let Some(entry) = self.entry(demand.address) else { return Role::Pending };
        // This node has a duty that it cannot fulfil.
        if self.tables.duties.contains_key(&demand.address) {
            return Role::Idle;
        }
        // The address is being released, so no route may remain.
        if entry.is_releasing() {
            return Role::Idle;
        }
        // The plan names this node, but the duty has not begun.
        if *entry.owner == *self.node() {
            return Role::Pending;
        }

        let profile = self.context.profile.as_ref();
        let is_eligible = profile.is_some_and(|profile| self.can_serve(self.node(), profile, demand));
        if is_eligible { Role::Standby } else { Role::Idle }
    }

    /// Replaces what this node alone concluded about a Service with what the plan says. Returns its owner.
    fn apply_plan(&self, verdict: &mut ServiceVerdict) -> Option<ServiceOwner> {
        let demanded = self.demanded_addresses(verdict);
        let is_outdated = self.tables.reconciled.outdated.contains(&verdict.name);
        verdict.is_status_wrong = is_outdated && !self.awaits_probe(verdict, &demanded);
        self.apply_probes(verdict, &demanded);
        self.apply_reason(verdict, &demanded);

        let owner = self.service_owner(verdict, &demanded);
        verdict.is_served_here = owner.as_ref().is_some_and(|owner| *owner.node == *self.node());
        verdict.served.clone_from(&demanded);
        verdict.served.retain(|address| verdict.addresses.contains(address));
        owner
    }

    /// The addresses of a Service that any node can serve, including those with a conflict.
    fn demanded_addresses(&self, verdict: &ServiceVerdict) -> Vec<IpAddr> {
        // Other Services may share these addresses.
        let all_demands = verdict.request.addresses.iter().flat_map(|address| self.demands_at(*address));
        let own_demands = all_demands.filter(|demand| demand.service == verdict.name);
        own_demands.map(|demand| demand.address).collect()
    }

    /// Whether the LAN has yet to be probed for an address of the Service. Until then, the status must not make
    /// kube-proxy capture its traffic.
    fn awaits_probe(&self, verdict: &ServiceVerdict, demanded: &[IpAddr]) -> bool {
        // No owner's probe is coming, or it has already found another host.
        if self.tables.unserved.contains_key(&verdict.name) || has_conflict(verdict, demanded) {
            return false;
        }
        // An address that is not placed yet may still be probed, but only if it is announced by ARP or NDP.
        let uses_arp = self.agent.settings().announce_mode.uses_arp();
        demanded.iter().any(|address| self.entry(*address).map_or(uses_arp, |entry| entry.needs_probe))
    }

    /// Applies which addresses their owner has probed, and which have no owner that will.
    fn apply_probes(&self, verdict: &mut ServiceVerdict, demanded: &[IpAddr]) {
        let is_unserved = self.tables.unserved.contains_key(&verdict.name);
        verdict.evidence.unannounced.retain_mut(|unannounced| {
            if !demanded.contains(&unannounced.address) {
                return true;
            }
            let entry = self.entry(unannounced.address);
            unannounced.is_idle = is_unserved && entry.is_none();
            entry.is_none_or(|entry| entry.needs_probe)
        });
    }

    /// Sets why the Service is not served.
    fn apply_reason(&self, verdict: &mut ServiceVerdict, demanded: &[IpAddr]) {
        if let Some(reason) = self.tables.unserved.get(&verdict.name) {
            verdict.unserved_reason = Some(UnservedReason::everywhere(NO_ELIGIBLE_NODE, reason.clone()));
            return;
        }
        // In these cases the reason does not depend on the node.
        if verdict.is_reason_cluster_wide() || demanded.is_empty() || has_conflict(verdict, demanded) {
            return;
        }

        // Any other reason describes this node only, and another node may serve the Service.
        let has_plan = matches!(self.context.mode, RenderMode::Plan { is_known: true, .. });
        let lacks_entry = demanded.iter().any(|address| self.entry(*address).is_none());
        verdict.unserved_reason = if has_plan && lacks_entry { Some(UnservedReason::Unplaced) } else { None };
    }

    /// The owner of a Service, once it announces all addresses that have no conflict.
    fn service_owner(&self, verdict: &ServiceVerdict, demanded: &[IpAddr]) -> Option<ServiceOwner> {
        if self.tables.unserved.contains_key(&verdict.name) {
            return None;
        }
        let mut usable_addresses = demanded.iter().filter(|address| verdict.addresses.contains(address));
        if !usable_addresses.all(|address| self.is_announced(*address)) {
            return None;
        }

        // The lowest address decides, so that all nodes name the same owner.
        let lowest_address = demanded.iter().filter(|address| self.is_announced(**address)).min()?;
        let entry = self.entry(*lowest_address)?;
        Some(ServiceOwner { node: entry.owner.clone(), term: entry.term })
    }

    fn is_announced(&self, address: IpAddr) -> bool {
        self.entry(address).is_some_and(|entry| entry.phase == Phase::Settled)
    }

    /// The claims for one address.
    fn claims(&self, address: IpAddr) -> Option<Arc<[Claim]>> {
        let reconciled = self.tables.reconciled.desired.claims.get(&Vip::new(address));
        let mut claims = reconciled.map(|claims| claims.to_vec()).unwrap_or_default();
        match self.context.mode {
            RenderMode::Incomplete => {}
            RenderMode::Ecmp => claims.retain(|claim| !self.is_withheld(claim)),
            // An address that this node still has to serve by the plan stays claimed while the leases take over.
            RenderMode::Leases => {
                if let Some(duty) = self.tables.duties.get(&address) {
                    claims.extend(self.placed_claims(address, |_| self.agent.assignment(*duty)));
                }
            }
            RenderMode::Plan { .. } => {
                claims.retain(|claim| !(self.is_placed)(&claim.nodes));
                claims.extend(self.placed_claims(address, |demand| self.assignment(demand)));
            }
        }

        if claims.is_empty() {
            return None;
        }
        // Unchanged claims share their memory with those of the reconciler.
        match reconciled {
            Some(original) if **original == *claims => Some(original.clone()),
            Some(_) | None => Some(claims.into()),
        }
    }

    /// The verdict and the owner of one Service.
    fn service(&self, name: &ObjectName) -> Option<RenderedService> {
        let verdict = self.tables.reconciled.desired.verdicts.get(name)?;
        let mut service = RenderedService { verdict: verdict.clone(), is_placed: false, owner: None };
        match self.context.mode {
            RenderMode::Ecmp if verdict.nodes == Nodes::All => self.apply_withholding(&mut service.verdict),
            // The coordinator alone reports on placed Services, and on those without an address.
            RenderMode::Plan { .. } if (self.is_placed)(&verdict.nodes) => {
                let placed = Arc::make_mut(&mut service.verdict);
                placed.nodes = self.coordinator.clone();
                service.owner = self.apply_plan(placed);
                service.is_placed = true;
            }
            RenderMode::Plan { .. } if verdict.nodes == Nodes::All && verdict.addresses.is_empty() => {
                Arc::make_mut(&mut service.verdict).nodes = self.coordinator.clone();
            }
            RenderMode::Incomplete | RenderMode::Ecmp | RenderMode::Leases | RenderMode::Plan { .. } => {}
        }
        Some(service)
    }

    /// The node that the plan names for an address, unless the address is being released.
    fn address_owner(&self, address: IpAddr) -> Option<Node> {
        let entry = self.entry(address)?;
        let is_owned = matches!(self.context.mode, RenderMode::Plan { .. }) && !entry.is_releasing();
        if is_owned { Some(entry.owner.clone()) } else { None }
    }

    /// Whether this node takes part in the election for a lease that Services need.
    fn keeps_lease(&self, lease: &ObjectName) -> bool {
        match self.context.mode {
            // A node that has not seen the plan yet would acquire a released lease, and serve its addresses.
            RenderMode::Plan { has_lease_follower, .. } => {
                has_lease_follower || !(self.is_placed)(&Nodes::Holder(lease.clone()))
            }
            RenderMode::Incomplete | RenderMode::Ecmp | RenderMode::Leases => true,
        }
    }

    fn node(&self) -> &str {
        &self.agent.settings().node
    }

    fn labels(&self, node: &str) -> Option<&BTreeMap<String, String>> {
        self.inventory.get(node).map(|node| &node.labels)
    }

    fn demands_at(&self, address: IpAddr) -> &[Demand] {
        self.tables.reconciled.demands.get(&address).map_or(&[], |demands| demands)
    }

    /// Whether a node meets the requirements of a demand, wherever its subnet is attached.
    fn can_serve(&self, node: &str, profile: &Profile, demand: &Demand) -> bool {
        // Only the coordinator knows the subnets of all nodes.
        let is_on_a_lan = || false;
        let candidate = Candidate { name: node, profile, labels: self.labels(node) };
        candidate.obstacle(demand, is_on_a_lan).is_none()
    }
}

fn node_labels(inventory: &Inventory) -> impl Iterator<Item = (&String, &BTreeMap<String, String>)> {
    inventory.iter().map(|(name, node)| (name, &node.labels))
}

/// The position of a node among those that write to Services: ready nodes first, then by name.
fn write_position(node: &str, inventory: &Inventory) -> Option<usize> {
    let (own_name, own) = inventory.get_key_value(node)?;
    let mut position = 0;
    for (name, other) in inventory.iter() {
        let precedes = if other.is_ready == own.is_ready { name < own_name } else { other.is_ready };
        if precedes {
            position += 1;
        }
    }
    Some(position)
}

/// Whether another host answers for an address that the Service still demands.
fn has_conflict(verdict: &ServiceVerdict, demanded: &[IpAddr]) -> bool {
    demanded.iter().any(|address| !verdict.addresses.contains(address))
}
