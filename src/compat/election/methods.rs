//! The released names of methods that have been renamed.

use crate::base::vip::Condition;
use crate::ownership::election::Others;
use crate::ownership::legacy::LeaseSpread;

impl LeaseSpread<'_> {
    /// Adjusts this node's `condition` for the lease, and ranks the other eligible candidates.
    #[must_use]
    pub fn stand(&self, condition: &Condition, others: &Others) -> (Condition, Others) {
        self.adjust(condition, others)
    }
}
