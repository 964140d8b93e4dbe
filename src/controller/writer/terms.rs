//! Derives from the grants which groups of Services this node serves. Pure.
//!
//! The Services of a group have the same [`Nodes`]: they follow one lease, or all nodes announce them.

use vipcast_base::keyed::Map;
use vipcast_base::vip::{Grant, Nodes};

/// The groups that this node serves, with their lease terms. Unlike the grants, this does not change on each renewal.
///
/// The term is `None` for [`Nodes::All`], which has no election. A term therefore means that this node is the leader.
pub(crate) type Terms = Map<Nodes, Option<u64>>;

/// Keeps the [`Terms`] in line with the grants.
#[derive(Clone, Debug, Default)]
pub(crate) struct TermTracker {
    grants: Map<Nodes, Grant>,
    terms: Terms,
}

impl TermTracker {
    /// Returns whether the terms have changed.
    pub(crate) fn update(&mut self, grants: &Map<Nodes, Grant>) -> bool {
        let mut is_changed = false;
        for change in grants.changes_since(&self.grants) {
            let term = match change.new {
                // The outer option tells whether this node serves the group, and the inner one is its term. Under a
                // lease, a route without a term is a standby route, which does not count.
                Some(Grant::Advertise { term, .. }) if term.is_some() || *change.key == Nodes::All => Some(*term),
                Some(_) | None => None,
            };
            is_changed |= self.terms.put(change.key.clone(), term);
        }
        self.grants = grants.clone();
        is_changed
    }

    pub(crate) const fn terms(&self) -> &Terms {
        &self.terms
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use vipcast_base::time::{Instant, Until};
    use vipcast_base::vip::{ObjectName, Preference, Tenure};

    #[test]
    fn a_renewal_changes_no_term() {
        let nodes = Nodes::Holder(ObjectName::new("a", "lock"));
        let mut tracker = TermTracker::default();
        let mut update = |second, term| {
            let until = Until::At(Instant::from_boot(Duration::from_secs(second)));
            let grant = Grant::Advertise { until, term, tenure: Tenure::Settled, preference: Preference::worst(0) };
            tracker.update(&[(nodes.clone(), grant)].into())
        };
        assert!(!update(1, None));
        assert!(update(2, Some(1)));
        assert!(!update(3, Some(1)));
        assert!(update(4, None));
    }
}
