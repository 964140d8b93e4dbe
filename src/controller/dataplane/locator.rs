//! Tells the egress, flush and VLAN tasks what Services need, and which node announces each address.
//!
//! A task loops over [`Locator::needs`], [`Locator::locate`] and [`Locator::changed`]. The inputs change with every
//! lease renewal and every Service, so the last step wakes the task only for a change that may concern its addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use futures::future::OptionFuture;

use crate::reconcile::{Reconciled, ReservedBy};
use crate::request::annotations::Ports;
use crate::request::needs::{Holder, Needs, Target};
use vipcast_base::keyed::{Map, Set};
use vipcast_base::observed::AnnouncerState;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Assignment, Facts, Grant, Nodes, Owner, Vip};
use vipcast_ownership::placement::Placements;
use vipcast_ownership_core::placement::plan::Node;
use vipcast_runtime::clock::sleep_until;
use vipcast_runtime::publish;

/// Where an address is announced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    /// On this node.
    Here,
    /// On this other node.
    On(String),
    /// On no node, as far as this one knows.
    Nowhere,
}

/// Follows the needs of Services and the owners of their addresses, on behalf of one task.
#[derive(Clone, Debug)]
pub(crate) struct Locator {
    node: String,
    reconciled: publish::Receiver<Reconciled>,
    placements: publish::Receiver<Placements>,
    facts: publish::Receiver<Facts>,
    announcer: publish::Receiver<AnnouncerState>,

    /// The needs as last read.
    needs: Arc<Needs>,
    /// The reserved addresses as last read.
    reserved: Map<IpAddr, ReservedBy>,
    /// The ownership as last read. Empty while no address is located.
    owners: OwnerState,
    /// Those of `reserved` that belong to the API servers or the control plane.
    control_plane: BTreeSet<IpAddr>,
    /// The addresses of the last call of [`Self::locate`].
    located_addresses: BTreeSet<IpAddr>,
}

impl Locator {
    pub(crate) fn new(
        node: &str,
        reconciled: &publish::Receiver<Reconciled>,
        placements: &publish::Receiver<Placements>,
        facts: publish::Receiver<Facts>,
        announcer: publish::Receiver<AnnouncerState>,
    ) -> Self {
        let reconciled = reconciled.clone();
        let placements = placements.clone();
        Self {
            node: node.to_owned(),
            reconciled,
            placements,
            facts,
            announcer,
            needs: Arc::default(),
            reserved: Map::new(),
            owners: OwnerState::default(),
            control_plane: BTreeSet::new(),
            located_addresses: BTreeSet::new(),
        }
    }

    pub(crate) fn node(&self) -> &str {
        &self.node
    }

    /// Waits for the first complete lists, before which nothing may be removed.
    pub(crate) async fn needs(&mut self) -> Arc<Needs> {
        if self.reconciled.wait_for(|all| !all.desired.is_incomplete).await.is_err() {
            return std::future::pending().await;
        }
        self.refresh_reconciled();
        self.needs.clone()
    }

    /// Where each of the addresses is announced.
    pub(crate) fn locate<'a>(&mut self, targets: impl Iterator<Item = &'a Target>) -> BTreeMap<IpAddr, Location> {
        let targets: BTreeMap<IpAddr, &Holder> = targets.map(|target| (target.address, &target.holder)).collect();
        self.located_addresses = targets.keys().copied().collect();
        if self.located_addresses.is_empty() {
            // A copy that is not followed would keep outdated claims in memory.
            self.owners = OwnerState::default();
        } else {
            self.refresh_owners();
        }

        let mut locations = BTreeMap::new();
        for (address, holder) in targets {
            locations.insert(address, self.location(address, holder));
        }
        locations
    }

    fn location(&self, address: IpAddr, holder: &Holder) -> Location {
        if self.owners.is_announced_locally(Vip::new(address)) {
            return Location::Here;
        }

        let named_owner = match holder {
            Holder::Elected(node) => node.as_deref(),
            Holder::Sole(node) => Some(node.as_str()),
            Holder::Several => None,
        };
        // The plan takes precedence over the annotation, which follows it with a delay.
        let planned_owner = self.owners.planned_owners.get(&address).map(|node| &**node);
        match planned_owner.or(named_owner) {
            Some(node) if node != self.node => Location::On(node.to_owned()),
            // There is no owner, or it is this node, which does not announce the address.
            Some(_) | None => Location::Nowhere,
        }
    }

    /// The ports of the Services at each address. A reserved address, such as a node's, has other listeners too, and is
    /// left out.
    pub(crate) fn service_ports<'a>(&self, targets: impl Iterator<Item = &'a Target>) -> BTreeMap<IpAddr, Ports> {
        let reconciled = self.reconciled.get();
        let desired = &reconciled.desired;
        let mut by_address = BTreeMap::<IpAddr, Ports>::new();
        for Target { service, address, .. } in targets {
            if address.is_unspecified() || desired.reserved.contains_key(address) {
                continue;
            }
            let mut names = vec![&service.name];
            for claim in desired.claims.get(&Vip::new(*address)).into_iter().flat_map(|claims| claims.iter()) {
                if let Owner::Service(name) = &claim.owner {
                    names.push(name);
                }
            }
            let verdicts = names.into_iter().filter_map(|name| desired.verdicts.get(name));
            let ports = verdicts.flat_map(|verdict| &verdict.request.ports);
            by_address.entry(*address).or_default().extend(ports.map(|port| (port.number(), port.port)));
        }
        by_address
    }

    /// The addresses of the API servers and of the control plane.
    pub(crate) const fn control_plane(&self) -> &BTreeSet<IpAddr> {
        &self.control_plane
    }

    /// Waits for new needs, for `deadline`, or for a change that may move one of the addresses that were last located.
    /// Neither a renewal nor a change of another address ends the wait. Cancel safe.
    pub(crate) async fn changed(&mut self, deadline: Option<Instant>) {
        loop {
            let follows_owners = !self.located_addresses.is_empty();
            let have_needs_changed = self.refresh_reconciled();
            if have_needs_changed {
                return;
            }
            if follows_owners {
                let have_owners_changed = self.refresh_owners();
                if have_owners_changed {
                    return;
                }
            }

            tokio::select! {
                Ok(()) = self.reconciled.changed() => {}
                Ok(()) = self.placements.changed(), if follows_owners => {}
                Ok(()) = self.facts.changed(), if follows_owners => {}
                Ok(()) = self.announcer.changed(), if follows_owners => {}
                Some(()) = OptionFuture::from(deadline.map(sleep_until)) => return,
                else => std::future::pending().await,
            }
        }
    }

    /// Adopts the latest reconciliation. Returns whether the needs or the control plane have changed.
    fn refresh_reconciled(&mut self) -> bool {
        let current = self.reconciled.get_and_update();
        let mut is_changed = !Arc::ptr_eq(&current.needs, &self.needs);
        for change in current.desired.reserved.changes_since(&self.reserved) {
            is_changed |= match change.new {
                Some(ReservedBy::ApiServer | ReservedBy::ControlPlane) => self.control_plane.insert(*change.key),
                Some(_) | None => self.control_plane.remove(change.key),
            };
        }
        self.needs = current.needs.clone();
        self.reserved = current.desired.reserved.clone();
        is_changed
    }

    /// Adopts the latest state of ownership. Returns whether it may differ for an address that was last located.
    fn refresh_owners(&mut self) -> bool {
        let announcer = self.announcer.get_and_update();
        let current = OwnerState {
            facts: Facts::clone(&self.facts.get_and_update()),
            bound: announcer.bound.clone(),
            outstanding: announcer.backend.outstanding.clone(),
            planned_owners: self.placements.get_and_update().owners.clone(),
        };
        let is_changed = current.differs_from(&self.owners, &self.located_addresses);
        self.owners = current;
        is_changed
    }
}

/// What decides where addresses are announced.
#[derive(Clone, Debug, Default)]
struct OwnerState {
    facts: Facts,
    bound: Set<Vip>,
    /// The VIPs that may still attract traffic.
    outstanding: Set<Vip>,
    /// The owner of each address in the placement plan.
    planned_owners: Map<IpAddr, Node>,
}

impl OwnerState {
    /// Whether this node announces an address. A standby route does not count.
    fn is_announced_locally(&self, vip: Vip) -> bool {
        let is_active = self.bound.contains(&vip) || self.outstanding.contains(&vip);
        is_active && self.facts.claims_of(vip).any(|claim| may_announce(&self.facts, &claim.nodes))
    }

    /// Whether one of `addresses` may be announced elsewhere than `earlier`.
    fn differs_from(&self, earlier: &Self, addresses: &BTreeSet<IpAddr>) -> bool {
        let is_shutdown_changed = self.facts.is_leaving != earlier.facts.is_leaving;
        if is_shutdown_changed || self.facts.control_plane != earlier.facts.control_plane {
            return true;
        }

        // A grant that begins or ends may concern any address. A renewal concerns none.
        let leases = self.facts.grants.changed_keys(&earlier.facts.grants).cloned();
        let roles = self.facts.roles.changed_keys(&earlier.facts.roles);
        let mut groups = leases.chain(roles.map(|role| Nodes::Placed(Assignment::passive(*role))));
        if groups.any(|nodes| may_announce(&self.facts, &nodes) != may_announce(&earlier.facts, &nodes)) {
            return true;
        }

        // All other inputs name the addresses that they concern.
        let claims = self.facts.services.changed_keys(&earlier.facts.services);
        let bound = self.bound.changed_keys(&earlier.bound);
        let vips = claims.chain(bound).chain(self.outstanding.changed_keys(&earlier.outstanding));
        let mut changed =
            vips.map(|vip| vip.address()).chain(self.planned_owners.changed_keys(&earlier.planned_owners).copied());
        changed.any(|address| addresses.contains(&address))
    }
}

/// Whether the grant of these nodes lets this one announce addresses as their owner.
fn may_announce(facts: &Facts, nodes: &Nodes) -> bool {
    match facts.grant(nodes) {
        // Under a lease, a route without a term is a standby route.
        Grant::Advertise { term, .. } => term.is_some() || *nodes == Nodes::All,
        Grant::Bind { .. } | Grant::Withdraw(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use vipcast_base::vip::{Rank, Role, RoleGrant, Tenure};

    #[test]
    fn neither_a_renewal_nor_another_address_moves_an_address() {
        let role = Role::Serve { tenure: Tenure::Settled, limit: None };
        let renewed = |second| {
            let until = Instant::from_boot(Duration::from_secs(second));
            let roles = [(role, RoleGrant::Own { until, tenure: Tenure::Settled, rank: Rank::Term })].into();
            OwnerState { facts: Facts { roles, ..Facts::default() }, ..OwnerState::default() }
        };
        let [located, other] = [1, 2].map(|last| IpAddr::from([10, 0, 0, last]));
        let binding = |address| OwnerState { bound: [Vip::new(address)].into(), ..renewed(1) };
        let differs = |owners: OwnerState| owners.differs_from(&renewed(1), &[located].into());
        assert_eq!([renewed(2), binding(other)].map(differs), [false, false]);
        assert_eq!([OwnerState::default(), binding(located)].map(differs), [true, true]);
    }
}
