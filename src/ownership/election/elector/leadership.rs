//! Derives this node's role, leader or follower, from the elector's state.

use super::types::Holding;
use super::{Elector, View};
use crate::base::time::Instant;
use crate::ownership::election::Leadership;
use crate::ownership::election::record::Record;

impl Elector {
    /// This node's leadership state at `now`.
    pub(crate) fn leadership(&self, now: Instant) -> Leadership {
        // During a handover the record names the successor, but this node still announces in its own term.
        if let Some(overlap) = &self.overlap
            && now < overlap.until
        {
            let successor = Some(overlap.to.node.clone());
            let prepend = self.fence.attributes().prepend;
            return Leadership::Held { until: overlap.until, term: overlap.term, prepend, successor };
        }

        match &self.view {
            View::Ours(holding) => self.own_leadership(now, holding),
            View::Theirs { record, .. } if !self.is_own_leftover(record) => {
                let holder = self.holder_of(record);
                Leadership::Follower { holder, standby_until: self.standby_until }
            }
            View::Absent { .. } => Leadership::Follower { holder: None, standby_until: self.standby_until },
            // This node's own name is not reported as the holder, because it would mean another process on this node.
            View::Unknown | View::Theirs { .. } => Leadership::UNKNOWN,
        }
    }

    /// The role of the stored holder. It leads only while its entitlement lasts and no release has begun.
    fn own_leadership(&self, now: Instant, holding: &Holding) -> Leadership {
        let is_withdrawing = holding.release_at.is_some() || self.shutdown.has_withdrawn();
        match self.session.until() {
            Some(until) if now < until && !is_withdrawing => Leadership::Held {
                until,
                term: holding.term,
                prepend: self.fence.attributes().prepend,
                successor: None,
            },
            Some(_) | None => Leadership::UNKNOWN,
        }
    }

    /// Whether the record was left by this node, rather than by a running process with the same name.
    fn is_own_leftover(&self, record: &Record) -> bool {
        self.last_duplicate.is_none() && record.spec.holder() == Some(&self.author.identity)
    }
}
