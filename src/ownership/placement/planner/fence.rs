//! Maintains the *AS path fence*: the prepend count of each address, by which a new owner's route beats the stale route
//! of a failed one.
//!
//! An address normally has the full count. Each change of owner lowers it by one step, and it returns to the full count
//! once routers have dropped the previous owners' routes. An address that gets no new owner stays in the plan until
//! then, as a *vacant* entry. See "Ownership" in docs/design/placement.md.

use std::net::IpAddr;
use std::time::Duration;

use super::super::plan::{Entry, Phase};
use super::super::roster::Roster;
use super::{Planner, Round};

/// Limits the stale route time that a member reports, so that adding the lease duration cannot overflow.
const MAX_STALE_SECONDS: u32 = u32::MAX;

/// Whether the entry has a route with fewer prepends than `full_prepend`.
const fn is_shortened(entry: &Entry, full_prepend: u8) -> bool {
    entry.prepend < full_prepend && !entry.is_releasing()
}

impl Planner {
    /// Applies a change of the fence at once if no stale route can profit from it. The fence often turns on just after
    /// the first placement, when a node in another rack joins.
    pub(super) fn adjust_fence(&mut self, round: &Round<'_>, address: IpAddr, entry: Entry) -> Entry {
        let full_prepend = round.fence.full_prepend;

        // An unfenced address has no stale route that a longer path could lose to. It stays in the set until the stored
        // plan has its prepends, because this round's plan may never be stored.
        if entry.prepend > 0 {
            self.unfenced_addresses.remove(&address);
        }
        let is_unfenced = self.unfenced_addresses.contains(&address);

        // Only an explicit setting shortens existing routes. They keep their count if the automatic fence turns off.
        let exceeds_configured = self.configured_fence.is_some() && entry.prepend > full_prepend;

        if exceeds_configured || is_unfenced { Entry { prepend: full_prepend, ..entry } } else { entry }
    }

    /// Keeps an address without a new owner in the plan, as released, while routers may have a stale route to it. Its
    /// next owner can then advertise a shorter path.
    pub(super) fn keep_vacant_entries(&mut self, round: &mut Round<'_>) {
        let now = round.inputs.at.now;
        let lifetime = self.stale_route_lifetime(round.inputs.roster);
        for &address in &round.visited {
            // The timer is reset unless the address turns out to be vacant still.
            let vacant_since = self.vacant_since.remove(&address);
            // Only an entry that has lost its owner can become vacant.
            let Some(mut entry) = round.orphans.remove(&address) else { continue };
            let is_fenced = round.fence.full_prepend > 0 || entry.prepend > 0;
            let has_owner = self.cache.ledger.entries().contains_key(&address);
            if !is_fenced || has_owner {
                continue;
            }

            let since = vacant_since.unwrap_or(now);
            self.vacant_since.insert(address, since);
            let has_route_expired = self.poll_address_deadline(now, address, since + lifetime);
            if has_route_expired {
                continue;
            }
            // The entry of a failed owner still assigns the address to it, which a vacant one must not.
            if !entry.is_releasing() {
                entry.phase = Phase::Releasing { since: round.revision };
            }
            self.cache.ledger.put_vacant(address, &entry);
        }
    }

    /// How long routers may keep the route of a failed owner.
    pub(super) fn stale_route_lifetime(&self, roster: &Roster) -> Duration {
        let longest_seconds = roster.iter().map(|(_, member)| member.report.profile.stale_seconds).max();
        let seconds = longest_seconds.unwrap_or_default().min(MAX_STALE_SECONDS.into());
        self.config.duration + Duration::from_secs(seconds)
    }

    /// Returns all routes to the full prepend count once routers have dropped those of previous owners.
    pub(super) fn restore_fence(&mut self, round: &mut Round<'_>) {
        let full_prepend = round.fence.full_prepend;
        if !self.cache.ledger.has_short_route(full_prepend) {
            self.stale_routes_until = None;
            return;
        }

        let entries = self.cache.ledger.entries().clone();
        let expires_at = match self.stale_routes_until {
            Some(until) if !self.has_new_short_route(round) => until,
            // Each new owner may leave another stale route.
            Some(_) | None => round.inputs.at.now + self.stale_route_lifetime(round.inputs.roster),
        };
        self.stale_routes_until = Some(expires_at);

        let have_routes_expired = round.poll_deadline(expires_at);
        if have_routes_expired {
            for (address, entry) in entries.iter().filter(|(_, entry)| is_shortened(entry, full_prepend)) {
                self.cache.ledger.put(*address, Some(Entry { prepend: full_prepend, ..entry.clone() }));
            }
        }
    }

    /// Whether this round has given an address to a new owner, with less than the full prepend count.
    fn has_new_short_route(&self, round: &Round<'_>) -> bool {
        round.visited.iter().any(|address| {
            let Some(entry) = self.cache.ledger.entries().get(address) else { return false };
            if !is_shortened(entry, round.fence.full_prepend) {
                return false;
            }
            round.stored.entries.get(address).is_none_or(|stored_entry| stored_entry.owner != entry.owner)
        })
    }
}
