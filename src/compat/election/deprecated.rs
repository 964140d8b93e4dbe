//! The accessors of the election that only release `c922dc6` exported.
//!
//! Preserves them in `vipcast::election` by forwarding to the later release's methods.

#![allow(deprecated, reason = "the tests call the deprecated methods")]

use super::Candidate;
use super::candidates::Table;
use crate::base::time::Instant;

#[cfg(feature = "daemon")]
impl super::LeaseElection {
    /// The observed history of the lease.
    #[doc(hidden)]
    #[deprecated(note = "use `history`")]
    #[must_use]
    pub fn story(&self) -> tokio::sync::watch::Receiver<super::history::History> {
        self.history()
    }
}

impl Table {
    /// The healthy candidates, most preferred first.
    #[doc(hidden)]
    #[deprecated(note = "use `others(now).fit`")]
    #[must_use]
    pub fn fit(&self, now: Instant) -> Vec<Candidate> {
        self.others(now).fit
    }

    /// Whether no other node has written its candidate Lease recently.
    #[doc(hidden)]
    #[deprecated(note = "use `others(now).are_unknown`")]
    #[must_use]
    pub fn is_alone(&self, now: Instant) -> bool {
        self.others(now).are_unknown
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::compat::election::candidates::{GONE_AFTER, Note};
    use crate::compat::election::record::Version;
    use crate::compat::vip::Fitness;

    #[test]
    fn a_node_is_alone_once_the_last_candidate_expires() {
        let start = Instant::from_boot(Duration::ZERO);
        let candidate = Candidate { node: "node-b".to_owned(), instance: "b1".to_owned() };
        let record = Note {
            candidate: candidate.clone(),
            fitness: Fitness::Fit,
            reason: String::new(),
            heard_by: 1,
            page: None,
            renewed: None,
            version: Version::default(),
        };
        let mut table = Table::new(start, "node-a");
        table.set(start, record);

        assert_eq!(table.fit(start), [candidate]);
        assert!(!table.is_alone(start));
        assert!(table.fit(start + GONE_AFTER).is_empty());
        assert!(table.is_alone(start + GONE_AFTER));
    }
}
