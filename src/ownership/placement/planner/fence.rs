//! Maintains the prepend count of each address, so that a new owner has a shorter AS path than a stale route.

use std::net::IpAddr;
use std::time::Duration;

use super::super::plan::{Entry, Phase, Plan};
use super::super::roster::Roster;
use super::{Planner, Round};

impl Planner {
    /// Applies a change of the fence at once if no stale route can profit from it. The fence often turns on just after the
    /// first placement, when a node in another rack joins.
    pub(super) fn adjust_fence(&mut self, round: &mut Round<'_>) {
        let full = round.fence.full;
        let entries = &mut round.decision.plan.entries;
        if self.term != round.inputs.term {
            // Owners may have failed under another coordinator.
            self.unfenced.clear();
            self.term = round.inputs.term;
        }

        self.unfenced.retain(|address| entries.get(address).is_some_and(|entry| entry.prepend == 0));
        for (address, entry) in entries {
            let is_too_long = self.fence.is_some() && entry.prepend > full;
            if is_too_long || self.unfenced.contains(address) {
                entry.prepend = full;
            }
        }
    }

    /// Keeps an address without a new owner in the plan, as released, while routers may have a stale route to it. Its
    /// next owner can then advertise a shorter path.
    pub(super) fn keep_fences(&mut self, round: &mut Round<'_>) {
        let before = std::mem::take(&mut self.vacant_since);
        let lifetime = self.stale_route_lifetime(round.inputs.roster);
        for (address, mut entry) in std::mem::take(&mut round.orphans) {
            let is_fenced = round.fence.full > 0 || entry.prepend > 0;
            if !is_fenced || round.decision.plan.entries.contains_key(&address) {
                continue;
            }

            let since = before.get(&address).copied().unwrap_or(round.inputs.at.now);
            self.vacant_since.insert(address, since);
            if round.is_due(since + lifetime) {
                continue;
            }
            if entry.destination().is_some() {
                entry.phase = Phase::Releasing { since: round.revision };
            }
            round.decision.plan.entries.insert(address, entry);
        }
    }

    /// How long routers may keep the route of a failed owner.
    fn stale_route_lifetime(&self, roster: &Roster) -> Duration {
        let longest = roster.iter().map(|(_, member)| member.report.profile.stale_seconds).max();
        self.config.duration + Duration::from_secs(longest.unwrap_or_default().min(u32::MAX.into()))
    }

    /// Returns all routes to the full prepend count once routers have dropped those of previous owners.
    pub(super) fn restore_fence(&mut self, round: &mut Round<'_>, current: Option<&Plan>) {
        let full = round.fence.full;
        let plan = &round.decision.plan;
        let is_short = |entry: &Entry| entry.prepend < full && entry.destination().is_some();
        let short = || plan.entries.iter().filter(|(_, entry)| is_short(entry));
        if short().next().is_none() {
            self.stale_until = None;
            return;
        }

        let is_new = |(address, entry): (&IpAddr, &Entry)| {
            current.and_then(|plan| plan.entries.get(address)).is_none_or(|before| before.owner != entry.owner)
        };
        let lifetime = self.stale_route_lifetime(round.inputs.roster);
        let until = match self.stale_until {
            Some(until) if !short().any(is_new) => until,
            // Each new owner may leave another stale route.
            Some(_) | None => round.inputs.at.now + lifetime,
        };
        self.stale_until = Some(until);

        if round.is_due(until) {
            for entry in round.decision.plan.entries.values_mut().filter(|entry| is_short(entry)) {
                entry.prepend = full;
            }
        }
    }
}
