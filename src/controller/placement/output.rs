//! Turns the agent's state into claims, roles and the verdicts that the status and the Service writers use.
//!
//! Reconciliation derives claims and verdicts as if each address followed a lease, or were announced by all nodes.
//! *Rendering* corrects them: it applies the plan, which names one node per address, and withholds the addresses that
//! an unhealthy or unselected node should not announce.
//!
//! The output is kept between renderings. This file finds the addresses and Services whose inputs have changed, and
//! computes each of them again.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use crate::base::annotations::NODE_SELECTOR;
use crate::base::keyed::Map;
use crate::base::time::Instant;
use crate::base::vip::{Assignment, Claim, Nodes, ObjectName, Owner, Role, Tenure, Vip};
use crate::controller::reconciled::Reconciled;
use crate::controller::{DesiredServices, ServiceVerdict};
use crate::integrations::kube::inventory::Inventory;
use crate::ownership::placement::Placements;
use crate::ownership::placement::agent::{Agent, PlacementMode};
use crate::ownership::placement::demand::Demand;
use crate::ownership::placement::duties::Duty;
use crate::ownership::placement::eligibility::{Candidate, Obstacle, explain};
use crate::ownership::placement::plan::{Entry, Node, Phase};
use crate::ownership::placement::report::{Impairment, Penalty, Profile};
use crate::ownership::placement::succession::Interim;

/// The result of the last rendering, together with the inputs that it was derived from.
#[derive(Debug, Default)]
pub(crate) struct Output {
    /// The claims, leases and verdicts after placement has corrected them.
    pub(crate) desired: DesiredServices,
    /// The owners of addresses and Services, for the status and the Service writers.
    pub(crate) placements: Placements,
    /// The number of claims with each role.
    roles: BTreeMap<Role, usize>,
    /// The inputs of the last rendering.
    tables: InputTables,
    context: Context,
    inventory: Inventory,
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
    unserved: Map<ObjectName, String>,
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

/// The keys to render again.
#[derive(Debug, Default)]
struct Dirty {
    addresses: BTreeSet<IpAddr>,
    services: BTreeSet<ObjectName>,
    leases: BTreeSet<ObjectName>,
}

/// The inputs of one rendering, in the form in which they are compared with those of the last.
struct RenderPass<'a> {
    tables: InputTables,
    context: Context,
    inventory: &'a Inventory,
    /// Supplies only what never changes, such as the settings. Everything else is copied into `tables` and `context`,
    /// where changes are detected.
    agent: &'a Agent,
    /// Whether the plan decides the claims with these nodes.
    is_placed: &'a dyn Fn(&Nodes) -> bool,
}

impl RenderPass<'_> {
    /// Renders the keys that are affected by changes since the last rendering of `output`, and returns their number.
    fn render(self, output: &mut Output) -> usize {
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
        verdict.unserved_reason = Some(withheld.reason);
        verdict.is_reason_cluster_wide = withheld.is_cluster_wide;
        verdict.is_served_here &= !served.is_empty();
        verdict.served = served;
        // The reconciler delays the status until the addresses are bound, which a withheld one never is.
        verdict.is_status_wrong = self.tables.reconciled.outdated.contains(&verdict.name);
    }

    /// Every node advertises, unless the Service does not select it or a healthier node can serve instead.
    fn withholding_reason(&self, verdict: &ServiceVerdict, address: IpAddr) -> Option<WithholdingReason> {
        let demand = self.demands_at(address).iter().find(|demand| demand.service == verdict.name)?;
        if let Some(withheld) = self.selector_mismatch(demand) {
            return Some(withheld);
        }

        // Another node may not have the peers that such a Service selects.
        if verdict.request.attributes.as_ref().is_some_and(|attributes| attributes.peers.is_some()) {
            return None;
        }
        let (node, _) = self.context.healthier.iter().find(|(node, profile)| self.can_serve(node, profile, demand))?;
        Some(WithholdingReason { reason: format!("this node is unhealthy and {node} is not"), is_cluster_wide: false })
    }

    /// Withholds an address whose node selector excludes this node.
    fn selector_mismatch(&self, demand: &Demand) -> Option<WithholdingReason> {
        let selector = &demand.hints.selector;
        if selector.matches(self.labels(self.node())) {
            return None;
        }
        if self.inventory.values().any(|node| selector.matches(Some(&node.labels))) {
            return Some(WithholdingReason {
                reason: format!("this node does not match {NODE_SELECTOR}"),
                is_cluster_wide: false,
            });
        }
        Some(WithholdingReason { reason: explain(demand, Some(&Obstacle::NotSelected)), is_cluster_wide: true })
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
        verdict.served = demanded.into_iter().filter(|address| verdict.addresses.contains(address)).collect();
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
            verdict.unserved_reason = Some(reason.clone());
            verdict.is_reason_cluster_wide = true;
            return;
        }
        // In these cases the reason does not depend on the node.
        if verdict.is_reason_cluster_wide || demanded.is_empty() || has_conflict(verdict, demanded) {
            return;
        }

        // Any other reason describes this node only, and another node may serve the Service.
        let has_plan = matches!(self.context.mode, RenderMode::Plan { is_known: true, .. });
        let lacks_entry = demanded.iter().any(|address| self.entry(*address).is_none());
        verdict.unserved_reason = if has_plan && lacks_entry { Some(UNPLACED.to_owned()) } else { None };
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
                placed.nodes = self.coordinator();
                service.owner = self.apply_plan(placed);
                service.is_placed = true;
            }
            RenderMode::Plan { .. } if verdict.nodes == Nodes::All && verdict.addresses.is_empty() => {
                Arc::make_mut(&mut service.verdict).nodes = self.coordinator();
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

    fn coordinator(&self) -> Nodes {
        Nodes::Holder(self.agent.settings().lease.lease())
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

impl Output {
    /// The roles that the claims have.
    pub(crate) fn roles(&self) -> impl Iterator<Item = Role> {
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

// Decides which addresses this node withholds although no election restricts them.
//
// Without an election, every node advertises every address, and routers spread the traffic by ECMP. A node leaves an
// address out if the Service does not select it, or if it is unhealthy while another node that can serve it is not.

/// Why this node does not advertise an address that needs no election.
struct WithholdingReason {
    reason: String,
    /// Whether the reason applies to all nodes.
    is_cluster_wide: bool,
}

// Applies the plan to the claims of an address and to the verdict of a Service.
//
// Every node keeps a claim for every placed address, with a [`Role`] that says what it may do: the owner serves, and
// the others wait, advertise a standby route, or do nothing. A *duty* is an address that the plan tells this node to
// serve. A *demand* is the request of one Service for one address, and the plan has an *entry* for each placed address.

/// The reason for a Service that has an address without an entry in the plan.
const UNPLACED: &str = "not assigned to any node; see the Service's Events";

/// The node that announces a placed Service.
#[derive(Clone, Debug)]
struct ServiceOwner {
    node: Node,
    term: u64,
}

/// Whether another host answers for an address that the Service still demands.
fn has_conflict(verdict: &ServiceVerdict, demanded: &[IpAddr]) -> bool {
    demanded.iter().any(|address| !verdict.addresses.contains(address))
}

/// The output for one Service.
struct RenderedService {
    verdict: Arc<ServiceVerdict>,
    /// Whether the plan decides where it is served.
    is_placed: bool,
    /// Its owner in the plan.
    owner: Option<ServiceOwner>,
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

#[cfg(test)]
mod tests;
