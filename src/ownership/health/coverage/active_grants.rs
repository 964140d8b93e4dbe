//! Follows which grants allow this node to advertise, and finds those that run out without a search of all.
//!
//! A *grant* is the permission, for example from a lease, to serve some addresses until a deadline. It is identified by
//! the [`Nodes`] that may serve under it.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::time::Instant;
use crate::base::vip::{Grant, Nodes};

/// The grants that allow advertising. One that allows only binding does not count, because no other node could take its
/// addresses over.
#[derive(Default)]
pub(super) struct ActiveGrants {
    /// When each ends, if ever.
    ends: BTreeMap<Nodes, Option<Instant>>,
    /// The grants that have an end, ordered by it.
    by_end: BTreeSet<(Instant, Nodes)>,
}

impl ActiveGrants {
    pub(super) fn contains(&self, nodes: &Nodes) -> bool {
        self.ends.contains_key(nodes)
    }

    /// The grants that have run out since they were set.
    pub(super) fn ended(&self, now: Instant) -> Vec<Nodes> {
        let ended_grants = self.by_end.iter().take_while(|(end, _)| *end <= now);
        ended_grants.map(|(_, nodes)| nodes.clone()).collect()
    }

    /// Applies the current `grant` for `nodes`. Returns whether it has become active or inactive.
    pub(super) fn set(&mut self, now: Instant, nodes: &Nodes, grant: Grant) -> bool {
        let was_active = self.contains(nodes);
        let old_end = self.ends.remove(nodes).flatten();
        if let Some(end) = old_end {
            self.by_end.remove(&(end, nodes.clone()));
        }

        let is_active = matches!(grant, Grant::Advertise { .. }) && grant.is_active(now);
        if is_active {
            self.ends.insert(nodes.clone(), grant.end());
            if let Some(end) = grant.end() {
                self.by_end.insert((end, nodes.clone()));
            }
        }
        is_active != was_active
    }
}
