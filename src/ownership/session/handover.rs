//! The end of a planned move. The old owner serves until its successor has confirmed its announcement, and a little
//! longer. The elector learns of that from its Lease, and placement from the plan.

use std::time::Duration;

use crate::base::time::Instant;
use crate::base::vip::WITHDRAW_LEAD;

/// How long routers may need to select the successor's route.
const ROUTE_SELECTION_TIME: Duration = Duration::from_millis(500);

/// When the old owner's grant ends at the latest, if the successor's announcement is confirmed at `confirmed_at`.
pub(crate) fn overlap_end(confirmed_at: Instant) -> Instant {
    // The withdrawal starts before the grant ends.
    confirmed_at + ROUTE_SELECTION_TIME + WITHDRAW_LEAD
}
