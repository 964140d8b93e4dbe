//! The prepend counts of the AS-path fence. The caller keeps track of which routes may be stale.
//!
//! Routers prefer the shortest AS path. Each new owner therefore prepends its AS one *step* less often than the route
//! that it must beat. With the default step, the counts are:
//!
//! | Route | Prepend count |
//! |---|---|
//! | An owner that follows failed ones | 9, 6, 3 and finally 0 |
//! | An owner while no route is stale | 12 |
//! | A standby node, or an owner in holdover | 15 |
//! | An owner in holdover that was handing over | 18 |

use crate::base::vip::Tenure;

/// The number of steps that the first leader prepends, and thus of rapid failovers that can be fenced.
pub const MARGIN: u8 = 4;
/// The step used if fencing is needed but not configured. A route through another leaf and a spine is 2 ASes longer
/// than a direct one.
pub const DEFAULT_STEP: u8 = 3;
/// The largest step that can be configured. A standby route prepends [`MARGIN`] steps and one more.
pub const LONGEST_STEP: u8 = 10;

/// The prepend count of standby routes: one step more than any leader's. It also applies while fencing is off, because
/// any leader may enable it.
#[must_use]
pub fn standby_prepend(step: Option<u8>) -> u8 {
    FenceStep::new(step).standby()
}

/// How much shorter the path of each new owner is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FenceStep(u8);

impl FenceStep {
    /// `configured` is the step that the operator has set.
    pub(crate) fn new(configured: Option<u8>) -> Self {
        Self(configured.unwrap_or(DEFAULT_STEP))
    }

    /// The prepend count while routers have no stale route.
    pub(crate) const fn full_prepend(self) -> u8 {
        self.0.saturating_mul(MARGIN)
    }

    /// The prepend count that beats a stale route with the count `stale`, as far as any can.
    pub(crate) const fn shorten(self, stale: u8) -> u8 {
        stale.saturating_sub(self.0)
    }

    /// One step more than any owner prepends.
    const fn standby(self) -> u8 {
        self.full_prepend().saturating_add(self.0)
    }

    /// The prepend count of a route that no Lease protects. It loses to any owner's, even if the fence is off.
    pub(crate) fn holdover(self, tenure: Tenure) -> u8 {
        // A step of zero turns the fence off, and would not make this path longer than any other.
        let step = if self.0 == 0 { Self(DEFAULT_STEP) } else { self };
        // If the outage has interrupted a move, the successor may be in holdover too, and its route must win.
        if tenure == Tenure::Ending { step.standby().saturating_add(step.0) } else { step.standby() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_later_claim_to_an_address_has_a_shorter_path() {
        let step = FenceStep::new(None);
        let counts = [
            step.holdover(Tenure::Ending),
            step.holdover(Tenure::Settled),
            step.full_prepend(),
            step.shorten(step.full_prepend()),
        ];
        assert_eq!(counts, [18, 15, 12, 9]);
        assert_eq!(step.shorten(2), 0);
    }

    #[test]
    fn a_route_in_holdover_is_prepended_even_if_the_fence_is_off() {
        let off = FenceStep::new(Some(0));
        assert_eq!([off.full_prepend(), off.holdover(Tenure::Settled)], [0, 15]);
    }
}
