//! Tracks which VIPs with hooks this node owns and has bound. Pure.

use super::schedule::Ownership;
use vipcast_announcer::desired::DesiredVips;
use vipcast_base::keyed::{Map, Set};
use vipcast_base::time::{Instant, Until};
use vipcast_base::vip::{Announcement, Deadline, DesiredVip, Facts, Owner, Tenure, Vip};
use vipcast_settings::hooks::Hooks;

/// The owned VIPs. Standby routes and the local binding during bootstrap are not ownership.
#[derive(Debug, Default)]
pub(super) struct OwnedVips {
    /// What this node should do with each VIP, updated incrementally.
    desired: DesiredVips,
    /// The bound VIPs at the last update.
    bound: Set<Vip>,
    /// The result: each owned VIP that the hooks cover.
    owned: Map<Vip, Ownership>,
}

impl OwnedVips {
    pub(super) fn all(&self) -> Map<Vip, Ownership> {
        self.owned.clone()
    }

    /// When the next grant expires, which ends ownership even if the facts do not change.
    pub(super) fn next_end(&self) -> Option<Instant> {
        self.desired.next_end()
    }

    /// Evaluates the VIPs that the inputs and the time have affected, and returns their number.
    pub(super) fn update(&mut self, now: Instant, facts: &Facts, bound: &Set<Vip>, hooks: &Hooks) -> usize {
        let mut affected = self.desired.update(facts, now).vips;
        affected.extend(bound.changed_keys(&self.bound));
        self.bound = bound.clone();
        for vip in affected.iter().filter(|vip| hooks.covers(vip.address())) {
            let ownership = self.ownership(*vip, facts);
            self.owned.put(*vip, ownership);
        }
        affected.len()
    }

    /// The term and Services of a VIP, or `None` if this node does not own it.
    fn ownership(&self, vip: Vip, facts: &Facts) -> Option<Ownership> {
        let announcement = self.owned_announcement(vip);
        // A VIP that this node advertises through the routes of its claims is owned too, without a term.
        if announcement.is_none() && facts.routed(vip).next().is_none() {
            return None;
        }

        let mut services = Vec::new();
        for claim in facts.claims_of(vip) {
            // A Service has two claims if it uses both ARP and BGP.
            if let Owner::Service(name) = &claim.owner
                && !services.contains(&name)
            {
                services.push(name);
            }
        }
        let term = announcement.and_then(|announcement| announcement.term);
        Some(Ownership { term, services: services.iter().map(ToString::to_string).collect() })
    }

    /// The announcement of a VIP that this node owns and serves.
    fn owned_announcement(&self, vip: Vip) -> Option<&Announcement> {
        let desired = self.desired.vips().get(&vip)?;
        let DesiredVip::Announce(announcement) = desired else { return None };
        // Only a standby has a deadline without leading.
        let is_leader = announcement.term.is_some() || announcement.tenure == Tenure::InitialHoldover;
        let is_owner = is_leader || announcement.deadline == Deadline::Fixed(Until::Forever);
        let needs_binding = desired.is_bound();
        let is_serving = self.bound.contains(&vip) || !needs_binding;
        if is_owner && is_serving { Some(announcement) } else { None }
    }
}

#[cfg(test)]
mod tests;
