//! Computes the output for one address or one Service.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use super::planned::ServiceOwner;
use super::{RenderMode, RenderPass};
use crate::base::vip::{Claim, Nodes, ObjectName, Vip};
use crate::controller::ServiceVerdict;
use crate::ownership::placement::demand::Demand;
use crate::ownership::placement::eligibility::Candidate;
use crate::ownership::placement::plan::Node;
use crate::ownership::placement::report::Profile;

/// The output for one Service.
pub(super) struct RenderedService {
    pub(super) verdict: Arc<ServiceVerdict>,
    /// Whether the plan decides where it is served.
    pub(super) is_placed: bool,
    /// Its owner in the plan.
    pub(super) owner: Option<ServiceOwner>,
}

impl RenderPass<'_> {
    /// The claims for one address.
    pub(super) fn claims(&self, address: IpAddr) -> Option<Arc<[Claim]>> {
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
    pub(super) fn service(&self, name: &ObjectName) -> Option<RenderedService> {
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
    pub(super) fn address_owner(&self, address: IpAddr) -> Option<Node> {
        let entry = self.entry(address)?;
        let is_owned = matches!(self.context.mode, RenderMode::Plan { .. }) && !entry.is_releasing();
        if is_owned { Some(entry.owner.clone()) } else { None }
    }

    /// Whether this node takes part in the election for a lease that Services need.
    pub(super) fn keeps_lease(&self, lease: &ObjectName) -> bool {
        match self.context.mode {
            // A node that has not seen the plan yet would acquire a released lease, and serve its addresses.
            RenderMode::Plan { has_lease_follower, .. } => {
                has_lease_follower || !(self.is_placed)(&Nodes::Holder(lease.clone()))
            }
            RenderMode::Incomplete | RenderMode::Ecmp | RenderMode::Leases => true,
        }
    }

    pub(super) fn node(&self) -> &str {
        &self.agent.settings().node
    }

    fn coordinator(&self) -> Nodes {
        Nodes::Holder(self.agent.settings().lease.lease())
    }

    pub(super) fn labels(&self, node: &str) -> Option<&BTreeMap<String, String>> {
        self.inventory.get(node).map(|node| &node.labels)
    }

    pub(super) fn demands_at(&self, address: IpAddr) -> &[Demand] {
        self.tables.reconciled.demands.get(&address).map_or(&[], |demands| demands)
    }

    /// Whether a node meets the requirements of a demand, wherever its subnet is attached.
    pub(super) fn can_serve(&self, node: &str, profile: &Profile, demand: &Demand) -> bool {
        // Only the coordinator knows the subnets of all nodes.
        let is_on_a_lan = || false;
        let candidate = Candidate { name: node, profile, labels: self.labels(node) };
        candidate.obstacle(demand, is_on_a_lan).is_none()
    }
}
