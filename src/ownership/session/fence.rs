//! The attributes by which a new owner's route beats stale ones at routers that do not compare MED. The caller keeps
//! track of which routes may be stale.
//!
//! An owner sends the worst attributes that beat all of them. With the recommended step, these are:
//!
//! | Route | ORIGIN fence | AS-path fence |
//! |---|---|---|
//! | An owner that follows failed ones | EGP, and then IGP | 9, 6, 3 and finally 0 prepends |
//! | An owner at rest, while no route is stale | INCOMPLETE | 12 |
//! | A standby node, or an owner in holdover | | 15 |
//! | An owner in holdover that was handing over | | 18 |

use std::time::Duration;

use crate::base::vip::FenceAttributes;
#[cfg(feature = "daemon")]
use crate::base::vip::Tenure;
use crate::wire::bgp::Origin;

/// The number of steps that a leader prepends at rest, and thus of stale routes that the AS path can beat.
pub const MARGIN: u8 = 4;
/// The recommended step. A route through another leaf and a spine is 2 ASes longer than a direct one.
pub const DEFAULT_STEP: u8 = 3;
/// The largest step that can be configured. A standby route prepends [`MARGIN`] steps and one more.
pub const LONGEST_STEP: u8 = 10;

/// The prepend count of a route that must lose to all routes without prepends. It exceeds the difference in path length
/// between two nodes of a fabric.
pub(crate) const BACKUP_PREPEND: u8 = 6;

/// How long a failed node's route counts as stale, unless the node confirms that it is gone. A router's default hold
/// time reaches 240 s, BIRD takes up to twice as long to act, and vipcast sees only the first session of the path.
#[cfg(feature = "daemon")]
pub(crate) const STALE_ROUTE_LIFETIME: Duration = Duration::from_secs(600);
/// How long an update takes from a node's own routers to all others.
pub(crate) const SPREAD_TIME: Duration = Duration::from_secs(3);

/// The prepend count of standby routes under the AS-path fence: one step more than any leader's. `None` stands for
/// [`DEFAULT_STEP`].
#[must_use]
pub fn standby_prepend(step: Option<u8>) -> u8 {
    step.unwrap_or(DEFAULT_STEP).saturating_mul(MARGIN + 1)
}

/// Which fences are on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Fences {
    /// How much shorter the path of each new owner is. `None` if the AS-path fence is off.
    pub(crate) step: Option<u8>,
    pub(crate) uses_origin: bool,
}

impl Fences {
    pub(crate) const fn is_any_on(self) -> bool {
        self.step.is_some() || self.uses_origin
    }

    /// The attributes while routers have no stale route.
    pub(crate) fn at_rest(self) -> FenceAttributes {
        let prepend = self.step.unwrap_or_default().saturating_mul(MARGIN);
        let origin = if self.uses_origin { Origin::Incomplete } else { Origin::Igp };
        FenceAttributes { prepend, origin }
    }

    /// The worst attributes that beat all `stale` routes, as far as any can.
    pub(crate) fn beating(self, stale: impl IntoIterator<Item = FenceAttributes>) -> FenceAttributes {
        let step = self.step.unwrap_or_default();
        let mut attributes = self.at_rest();
        for route in stale {
            attributes.prepend = attributes.prepend.min(route.prepend.saturating_sub(step));
            attributes.origin = attributes.origin.min(route.origin.better());
        }
        attributes
    }

    /// The best stale route that `attributes` were meant to beat.
    #[cfg(feature = "daemon")]
    pub(crate) fn beaten_by(self, attributes: FenceAttributes) -> FenceAttributes {
        let prepend = attributes.prepend.saturating_add(self.step.unwrap_or_default());
        FenceAttributes { prepend, origin: attributes.origin.worse() }
    }
}

/// The prepend count of standby routes. Without the AS-path fence, a short path is enough to lose to the leader's.
#[cfg(feature = "daemon")]
pub(crate) fn configured_standby_prepend(step: Option<u8>) -> u8 {
    if step.is_some() { standby_prepend(step) } else { BACKUP_PREPEND }
}

/// The prepend count of a route that no Lease protects. It is the only route to its address, so it must pass the same
/// filters as any other, and is prepended only under the AS-path fence.
#[cfg(feature = "daemon")]
pub(crate) fn holdover_prepend(step: Option<u8>, tenure: Tenure) -> u8 {
    let Some(step) = step else { return 0 };
    let standby = standby_prepend(Some(step));
    // If the outage has interrupted a move, the successor may be in holdover too, and its route must win.
    if tenure == Tenure::Ending { standby.saturating_add(step) } else { standby }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The attributes of successive owners, each of which leaves a stale route.
    fn successive(fences: Fences) -> Vec<(u8, Origin)> {
        let mut stale = Vec::new();
        for _ in 0..6 {
            stale.push(fences.beating(stale.clone()));
        }
        stale.into_iter().map(|route| (route.prepend, route.origin)).collect()
    }

    #[test]
    fn each_owner_beats_all_stale_routes_until_the_margin_is_exhausted() {
        use Origin::{Egp, Igp, Incomplete};
        assert_eq!(successive(Fences::default()), [(0, Igp); 6]);
        assert_eq!(
            successive(Fences { step: None, uses_origin: true }),
            [(0, Incomplete), (0, Egp), (0, Igp), (0, Igp), (0, Igp), (0, Igp)]
        );
        assert_eq!(
            successive(Fences { step: Some(3), uses_origin: false }),
            [(12, Igp), (9, Igp), (6, Igp), (3, Igp), (0, Igp), (0, Igp)]
        );
        assert_eq!(
            successive(Fences { step: Some(3), uses_origin: true }),
            [(12, Incomplete), (9, Egp), (6, Igp), (3, Igp), (0, Igp), (0, Igp)]
        );
    }

    #[test]
    #[cfg(feature = "daemon")]
    fn a_route_in_holdover_is_prepended_only_under_the_as_path_fence() {
        let counts = |step| [Tenure::Settled, Tenure::Ending].map(|tenure| holdover_prepend(step, tenure));
        assert_eq!(counts(Some(3)), [15, 18]);
        assert_eq!(counts(None), [0, 0]);
        assert_eq!([None, Some(1), Some(LONGEST_STEP)].map(configured_standby_prepend), [6, 5, 50]);
    }
}
