//! Applies the plan to the claims of an address and to the verdict of a Service.
//!
//! Every node keeps a claim for every placed address, with a [`Role`] that says what it may do: the owner serves, and
//! the others wait, advertise a standby route, or do nothing. A *duty* is an address that the plan tells this node to
//! serve. A *demand* is the request of one Service for one address, and the plan has an *entry* for each placed address.

use std::net::IpAddr;

use super::{RenderMode, RenderPass};
use crate::base::vip::{Assignment, Claim, Nodes, Owner, Role, Vip};
use crate::controller::ServiceVerdict;
use crate::ownership::placement::demand::Demand;
use crate::ownership::placement::plan::{Entry, Node, Phase};

/// The reason for a Service that has an address without an entry in the plan.
const UNPLACED: &str = "not assigned to any node; see the Service's Events";

/// The node that announces a placed Service.
#[derive(Clone, Debug)]
pub(super) struct ServiceOwner {
    pub(super) node: Node,
    pub(super) term: u64,
}

impl RenderPass<'_> {
    /// A claim for each placed Service that has this address.
    pub(super) fn placed_claims(&self, address: IpAddr, assignment: impl Fn(&Demand) -> Assignment) -> Vec<Claim> {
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

    pub(super) fn entry(&self, address: IpAddr) -> Option<&Entry> {
        self.tables.entries.get(&address)
    }

    /// This node's part in a placed address.
    pub(super) fn assignment(&self, demand: &Demand) -> Assignment {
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
    pub(super) fn apply_plan(&self, verdict: &mut ServiceVerdict) -> Option<ServiceOwner> {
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
}

/// Whether another host answers for an address that the Service still demands.
fn has_conflict(verdict: &ServiceVerdict, demanded: &[IpAddr]) -> bool {
    demanded.iter().any(|address| !verdict.addresses.contains(address))
}
