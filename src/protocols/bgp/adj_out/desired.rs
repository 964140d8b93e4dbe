//! The routes that one peer should have, and which of them a new route set affects. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use ipnetwork::IpNetwork;

use super::DeadlineCounts;
use super::path::{Path, Profile, Unsendable, with_graceful_shutdown};
use crate::bgp::RouteSet;
use vipcast_base::peer::PeerNames;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Deadline, Deadlines};

/// The inputs that affect every route of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Policy {
    pub(super) profile: Profile,
    /// The names by which routes select this session.
    pub(super) names: PeerNames,
    /// Whether the routes carry GRACEFUL_SHUTDOWN.
    pub(super) graceful_shutdown: bool,
}

/// A route as the peer should have it.
#[derive(Debug)]
pub(super) struct DesiredRoute {
    pub(super) path: Path,
    pub(super) deadline: Deadline,
    /// The leadership term that requests these attributes.
    pub(super) term: Option<u64>,
}

/// A route set as it applies to one session. It shares the set's storage, and computes attributes on demand.
#[derive(Clone, Debug)]
pub(super) struct DesiredRoutes {
    policy: Policy,
    set: RouteSet,
    /// When the set was applied. Routes that had expired by then are not desired. The initial set is empty, so the
    /// initial value has no effect.
    applied_at: Instant,
    /// The deadlines of all routes in the set.
    deadline_counts: DeadlineCounts,
    /// Whether the next update affects every route, whatever it changes.
    is_invalidated: bool,
}

impl DesiredRoutes {
    pub(super) fn new(policy: Policy) -> Self {
        Self {
            policy,
            set: RouteSet::default(),
            applied_at: Instant::from_boot(Duration::ZERO),
            deadline_counts: DeadlineCounts::default(),
            is_invalidated: false,
        }
    }

    /// Replaces the inputs, and returns the prefixes for which [`Self::get`] may now differ.
    pub(super) fn update(&mut self, now: Instant, policy: &Policy, set: &RouteSet) -> BTreeSet<IpNetwork> {
        let changes: Vec<_> = set.routes.changes_since(&self.set.routes).collect();
        for old in changes.iter().filter_map(|change| change.old) {
            self.deadline_counts.remove(&old.deadline);
        }
        // Only the unchanged routes are counted at this point. A deadline that appears or disappears together with its
        // routes therefore does not make every route count as affected.
        let has_expiry_change = self.has_expiry_change(now, &set.deadlines);
        for new in changes.iter().filter_map(|change| change.new) {
            self.deadline_counts.add(&new.deadline);
        }

        let mut affected_prefixes: BTreeSet<IpNetwork> = changes.iter().map(|change| *change.key).collect();
        // A next hop must not be a VIP, so a route for its address makes all routes with that next hop unsendable.
        let has_next_hop_change = policy.profile.next_hop_prefixes().any(|prefix| affected_prefixes.contains(&prefix));
        if self.is_invalidated || *policy != self.policy || has_expiry_change || has_next_hop_change {
            affected_prefixes.extend(set.routes.keys());
            self.policy.clone_from(policy);
        }

        self.set.clone_from(set);
        self.applied_at = now;
        self.is_invalidated = false;
        affected_prefixes
    }

    /// Whether a counted route has expired since the last update, or was renewed after it had expired.
    fn has_expiry_change(&self, now: Instant, deadlines: &Deadlines) -> bool {
        self.deadline_counts
            .in_use()
            .any(|deadline| self.had_expired(deadline) != deadlines.resolve(deadline).is_over(now))
    }

    /// Whether the deadline had passed at the last update.
    fn had_expired(&self, deadline: &Deadline) -> bool {
        self.set.deadlines.resolve(deadline).is_over(self.applied_at)
    }

    /// Makes the next update affect every route.
    pub(super) const fn invalidate(&mut self) {
        self.is_invalidated = true;
    }

    /// The desired route, or why it cannot be advertised. `None` if the set lacks it, or if it had expired.
    pub(super) fn get(&self, prefix: IpNetwork) -> Option<Result<DesiredRoute, Unsendable>> {
        let announcement = self.set.routes.get(&prefix)?;
        if self.had_expired(&announcement.deadline) {
            return None;
        }

        let mut path = match self.policy.profile.path(prefix, announcement, &self.set, &self.policy.names) {
            Ok(path) => path,
            Err(reason) => return Some(Err(reason)),
        };
        if self.policy.graceful_shutdown {
            path = with_graceful_shutdown(path);
        }
        Some(Ok(DesiredRoute { path, deadline: announcement.deadline.clone(), term: announcement.term }))
    }

    pub(super) const fn deadlines(&self) -> &Deadlines {
        &self.set.deadlines
    }
}
