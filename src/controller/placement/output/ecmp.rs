//! Decides which addresses this node withholds although no election restricts them.
//!
//! Without an election, every node advertises every address, and routers spread the traffic by ECMP. A node leaves an
//! address out if the Service does not select it, or if it is unhealthy while another node that can serve it is not.

use std::net::IpAddr;
use std::sync::Arc;

use super::RenderPass;
use crate::base::vip::{Claim, Nodes, Owner};
use crate::controller::ServiceVerdict;
use crate::ownership::placement::demand::Demand;
use crate::ownership::placement::eligibility::{Obstacle, explain};
use crate::ownership::placement::hints::NODE_SELECTOR;

/// Why this node does not advertise an address that needs no election.
struct WithholdingReason {
    reason: String,
    /// Whether the reason applies to all nodes.
    is_cluster_wide: bool,
}

impl RenderPass<'_> {
    pub(super) fn is_withheld(&self, claim: &Claim) -> bool {
        let Owner::Service(name) = &claim.owner else { return false };
        let Some(verdict) = self.tables.reconciled.desired.verdicts.get(name) else { return false };
        claim.nodes == Nodes::All && self.withholding_reason(verdict, claim.vip.address()).is_some()
    }

    /// Takes the addresses that this node withholds out of a verdict.
    pub(super) fn apply_withholding(&self, verdict: &mut Arc<ServiceVerdict>) {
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
}
