//! Compares the health of nodes as owners of one unit, the demands that must be served by one node.
//!
//! A node's [`Penalty`] sums up the impairments that it reports, and a failure to announce the unit. An impaired owner
//! loses the unit only to a node that does not share its fault; see [`recovery`].

use super::super::demand::Demand;
use super::super::eligibility::Obstacle;
use super::super::plan::Node;
use super::super::recovery;
use super::super::report::{Impairment, Penalty};
use super::super::roster::Member;
use super::{Chooser, Members, is_unserved};

/// An owner that is less healthy than another eligible node, or has lost its carrier.
pub(super) struct ImpairedOwner<'a> {
    member: &'a Member,
    lacks_carrier: bool,
}

impl<'a> Chooser<'a> {
    /// The unit's owner, if its health or its carrier is about to cost it the unit.
    pub(super) fn impaired_owner(
        &self,
        node: &Node,
        unit: &[&Demand],
        eligible_nodes: &Members<'a>,
        unserved: &[(&Demand, String)],
    ) -> Option<ImpairedOwner<'a>> {
        if !self.is_candidate(node) {
            return None;
        }
        let member = self.inputs.roster.get(node)?;
        let lowest_penalty = eligible_nodes.iter().map(|(_, other)| self.penalty(other, unit)).min()?;

        let mut lacks_carrier = false;
        for demand in unit.iter().filter(|demand| !is_unserved(unserved, demand)) {
            match self.obstacle(node, member, demand) {
                None => {}
                Some(Obstacle::NoCarrier(_)) => lacks_carrier = true,
                // The owner is no longer eligible, so the unit has to move whatever the other nodes' health.
                Some(
                    Obstacle::NoEndpoint
                    | Obstacle::NotAdvertised
                    | Obstacle::NotSelected
                    | Obstacle::NoVlanParent(_)
                    | Obstacle::NoInterface(_)
                    | Obstacle::OtherNetwork,
                ) => {
                    return None;
                }
            }
        }
        let is_outranked = lacks_carrier || lowest_penalty < self.penalty(member, unit);
        if is_outranked { Some(ImpairedOwner { member, lacks_carrier }) } else { None }
    }

    /// Whether `other` is healthier than `owner`, apart from the faults that they share.
    pub(super) fn is_healthier_than(&self, other: &Member, owner: &ImpairedOwner<'_>, unit: &[&Demand]) -> bool {
        // Until the grace period ends, reports may have been delayed by an API outage.
        let shared_faults = recovery::shared(owner.member, other, self.inputs.grace.until());
        // An owner without carrier serves nothing, so any node is better that has not just lost its connection too.
        if owner.lacks_carrier && !shared_faults.contains(&Impairment::Disconnected) {
            return true;
        }

        // Doubt favors the owner: the other node's suspicions count as faults, and the owner's shared faults do not.
        let suspicions = other.report.profile.suspected.iter().copied();
        let other_penalty = suspicions.fold(self.penalty(other, unit), Penalty::with);
        let owner_penalty = shared_faults.into_iter().fold(self.penalty(owner.member, unit), Penalty::without);
        other_penalty < owner_penalty
    }

    /// Whether the member has failed to announce the whole unit, or an address of its oldest Service.
    fn has_failed_to_announce(&self, member: &Member, unit: &[&Demand]) -> bool {
        let failed_addresses = &member.report.progress.failed;
        if unit.iter().all(|demand| failed_addresses.contains(&demand.address)) {
            return true;
        }

        // Otherwise a move also interrupts the working addresses of the unit, so it is tried only once. If a second
        // node fails too, the fault is probably not the node's.
        let Some(oldest) = unit.first() else { return false };
        let mut oldest_service_demands = unit.iter().filter(|demand| demand.service == oldest.service);
        oldest_service_demands
            .any(|demand| failed_addresses.contains(&demand.address) && !self.fails_on_several_nodes(demand))
    }

    /// The member's penalty as the owner of `unit`.
    pub(super) fn penalty(&self, member: &Member, unit: &[&Demand]) -> Penalty {
        let penalty = member.report.profile.penalty();
        if self.has_failed_to_announce(member, unit) { penalty.with(Impairment::Failed) } else { penalty }
    }

    fn fails_on_several_nodes(&self, demand: &Demand) -> bool {
        let failing_nodes =
            self.candidates.iter().filter(|(_, member)| member.report.progress.failed.contains(&demand.address));
        failing_nodes.count() > 1
    }
}
