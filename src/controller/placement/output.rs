//! Turns the agent's state into claims, roles and the verdicts that the status and the Service writers use.
//!
//! Reconciliation derives claims and verdicts as if each address followed a lease, or were announced by all nodes.
//! *Rendering* corrects them: [`planned`] applies the plan, which names one node per address, and [`ecmp`] withholds
//! the addresses that an unhealthy or unselected node should not announce.
//!
//! The output is kept between renderings. This file finds the addresses and Services whose inputs have changed, and
//! [`render`] computes each of them again.

mod ecmp;
mod planned;
mod render;
mod renderer;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

pub(crate) use self::renderer::Renderer;
use crate::base::keyed::Map;
use crate::base::vip::{Claim, Nodes, ObjectName, Role, Tenure, Vip};
use crate::controller::DesiredServices;
use crate::controller::reconciled::Reconciled;
use crate::integrations::kube::inventory::Inventory;
use crate::ownership::placement::Placements;
use crate::ownership::placement::agent::Agent;
use crate::ownership::placement::duties::Duty;
use crate::ownership::placement::plan::{Entry, Node};
use crate::ownership::placement::report::Profile;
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

    fn put_service(&mut self, name: ObjectName, service: Option<render::RenderedService>) {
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

#[cfg(test)]
mod tests;
