//! Maintains the prepend count of each address, so that a new owner has a shorter AS path than a stale route.

use std::net::IpAddr;
use std::time::Duration;

use super::super::plan::{Entry, Phase};
use super::super::roster::Roster;
use super::{Planner, Round};

/// Whether the entry has a route with fewer prepends than `full_prepend`.
const fn is_shortened(entry: &Entry, full_prepend: u8) -> bool {
    entry.prepend < full_prepend && entry.destination().is_some()
}

impl Planner {
    /// Applies a change of the fence at once if no stale route can profit from it. The fence often turns on just after
    /// the first placement, when a node in another rack joins.
    pub(super) fn adjust_fence(&mut self, round: &Round<'_>, address: IpAddr, entry: Entry) -> Entry {
        let full_prepend = round.fence.full_prepend;
        if entry.prepend > 0 {
            self.unfenced.remove(&address);
        }
        let is_too_long = self.fence.is_some() && entry.prepend > full_prepend;
        if is_too_long || self.unfenced.contains(&address) { Entry { prepend: full_prepend, ..entry } } else { entry }
    }

    /// Keeps an address without a new owner in the plan, as released, while routers may have a stale route to it. Its
    /// next owner can then advertise a shorter path.
    pub(super) fn keep_fences(&mut self, round: &mut Round<'_>) {
        let now = round.inputs.at.now;
        let lifetime = self.stale_route_lifetime(round.inputs.roster);
        for &address in &round.visited {
            let vacant_since = self.vacant_since.remove(&address);
            let Some(mut entry) = round.orphans.remove(&address) else { continue };
            let is_fenced = round.fence.full_prepend > 0 || entry.prepend > 0;
            if !is_fenced || self.cache.ledger.entries().contains_key(&address) {
                continue;
            }

            let since = vacant_since.unwrap_or(now);
            self.vacant_since.insert(address, since);
            if self.is_due(now, address, since + lifetime) {
                continue;
            }
            if entry.destination().is_some() {
                entry.phase = Phase::Releasing { since: round.revision };
            }
            self.cache.ledger.put_vacant(address, &entry);
        }
    }

    /// How long routers may keep the route of a failed owner.
    pub(super) fn stale_route_lifetime(&self, roster: &Roster) -> Duration {
        let longest = roster.iter().map(|(_, member)| member.report.profile.stale_seconds).max();
        let seconds = longest.unwrap_or_default().min(u32::MAX.into());
        self.config.duration + Duration::from_secs(seconds)
    }

    /// Returns all routes to the full prepend count once routers have dropped those of previous owners.
    pub(super) fn restore_fence(&mut self, round: &mut Round<'_>) {
        let full_prepend = round.fence.full_prepend;
        if !self.cache.ledger.has_short_route(full_prepend) {
            self.stale_until = None;
            return;
        }

        let entries = self.cache.ledger.entries().clone();
        let has_new_owner = |address: &IpAddr| {
            let Some(entry) = entries.get(address) else { return false };
            if !is_shortened(entry, full_prepend) {
                return false;
            }
            round.stored.entries.get(address).is_none_or(|before| before.owner != entry.owner)
        };
        let until = match self.stale_until {
            Some(until) if !round.visited.iter().any(has_new_owner) => until,
            // Each new owner may leave another stale route.
            Some(_) | None => round.inputs.at.now + self.stale_route_lifetime(round.inputs.roster),
        };
        self.stale_until = Some(until);

        if round.is_due(until) {
            for (address, entry) in entries.iter().filter(|(_, entry)| is_shortened(entry, full_prepend)) {
                self.cache.ledger.put(*address, Some(Entry { prepend: full_prepend, ..entry.clone() }));
            }
        }
    }
}
