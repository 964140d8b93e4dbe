//! The attributes by which a new owner's route beats stale ones. The caller keeps track of which routes may be stale.
//!
//! An owner sends the worst attributes that beat all of them. With the recommended AS-path step, these are:
//!
//! | Route | MED | ORIGIN fence | AS-path fence |
//! |---|---|---|---|
//! | An owner that follows others | 7 down to 0 | EGP, and then IGP | 9, 6, 3 and finally 0 prepends |
//! | An owner at rest, while no route is stale | 8 | INCOMPLETE | 12 |
//! | An owner in holdover | 9 | | 15 |
//! | An owner in holdover that was handing over | 9 | INCOMPLETE | 18 |
//! | A standby node | the highest | INCOMPLETE | 15 |

use std::time::Duration;

use vipcast_base::vip::{FenceAttributes, RESTING_MED, Tenure};
use vipcast_settings::{Config, FenceMode, OriginFence};
use vipcast_wire::bgp::Origin;

/// The number of steps that a leader prepends at rest, and thus of stale routes that the AS path can beat.
pub(crate) const MARGIN: u8 = 4;
/// The recommended step. A route through another leaf and a spine is 2 ASes longer than a direct one.
pub(crate) const DEFAULT_STEP: u8 = 3;

/// The prepend count of a route that must lose to all routes without prepends. It exceeds the difference in path length
/// between two nodes of a fabric.
pub(crate) const BACKUP_PREPEND: u8 = 6;

/// An owner raises its MED at once only from this value down. Routers that damp flaps count each change.
const RESET_MED: u8 = RESTING_MED / 2;
/// After this long, an owner raises any other MED too, unless a route is stale. Another cluster may share the address
/// by ECMP, and gets no clients meanwhile. With the usual half-life of 15 minutes, most of a flap's penalty has decayed.
pub(crate) const REST_DELAY: Duration = Duration::from_secs(20 * 60);

/// How long a failed node's route counts as stale, unless the node confirms that it is gone. A router's default hold
/// time reaches 240 s, BIRD takes up to twice as long to act, and vipcast sees only the first session of the path.
pub const STALE_ROUTE_LIFETIME: Duration = Duration::from_secs(600);
/// How long an update takes from a node's own routers to all others.
pub(crate) const SPREAD_TIME: Duration = Duration::from_secs(3);

/// The prepend count of standby routes under the AS-path fence: one step more than any leader's. `None` stands for
/// [`DEFAULT_STEP`].
#[must_use]
pub(crate) fn standby_prepend(step: Option<u8>) -> u8 {
    step.unwrap_or(DEFAULT_STEP).saturating_mul(MARGIN + 1)
}

/// The fence by MED and LOCAL_PREF, which move together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum MedFence {
    #[default]
    Off,
    /// All peers are external, and get no LOCAL_PREF. No step beats a route without a MED, so it costs none.
    Ebgp,
    /// A step beats a route without a MED by its LOCAL_PREF.
    Ibgp,
}

/// Which fences are on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Fences {
    pub(crate) med: MedFence,
    pub(crate) origin: OriginFence,
    /// How much shorter the path of each new owner is. `None` if the AS-path fence is off.
    pub(crate) step: Option<u8>,
}

impl Fences {
    pub fn of(config: &Config) -> Self {
        let med = match config.bgp_fence {
            FenceMode::None => MedFence::Off,
            FenceMode::Med | FenceMode::Origin if config.bgp.has_ibgp_peer() => MedFence::Ibgp,
            FenceMode::Med | FenceMode::Origin => MedFence::Ebgp,
        };
        Self { med, origin: config.origin_fence(), step: config.bgp.as_path_fence }
    }

    pub(crate) fn is_any_on(self) -> bool {
        self.med != MedFence::Off || self.crosses_ases()
    }

    /// Whether a fence is on that routers compare between ASes.
    pub(crate) const fn crosses_ases(self) -> bool {
        self.step.is_some() || matches!(self.origin, OriginFence::On { .. })
    }

    /// Turns an automatic ORIGIN fence on for good. Returns whether that is a change.
    pub(crate) const fn require_origin(&mut self) -> bool {
        let is_waiting = matches!(self.origin, OriginFence::Auto);
        if is_waiting {
            self.origin = OriginFence::On { at_rest: Origin::Incomplete };
        }
        is_waiting
    }

    /// The attributes while routers have no stale route.
    pub(crate) fn at_rest(self) -> FenceAttributes {
        let prepend = self.step.unwrap_or_default().saturating_mul(MARGIN);
        let origin = match self.origin {
            OriginFence::Off | OriginFence::Auto => Origin::Igp,
            OriginFence::On { at_rest: origin } | OriginFence::Pinned(origin) => origin,
        };
        let med = if self.med == MedFence::Off { None } else { Some(RESTING_MED) };
        FenceAttributes { prepend, origin, med }
    }

    /// The worst attributes that beat all `stale` routes, as far as any can.
    pub(crate) fn beating(self, stale: impl IntoIterator<Item = FenceAttributes>) -> FenceAttributes {
        let step = self.step.unwrap_or_default();
        let mut attributes = self.at_rest();
        for route in stale {
            attributes.prepend = attributes.prepend.min(route.prepend.saturating_sub(step));
            if matches!(self.origin, OriginFence::On { .. }) {
                attributes.origin = attributes.origin.min(route.origin.better());
            }
            let stale_med = if self.med == MedFence::Ibgp { route.med.or(Some(RESTING_MED)) } else { route.med };
            if let Some(stale_med) = stale_med {
                attributes.med = attributes.med.min(Some(stale_med.saturating_sub(1)));
            }
        }
        attributes
    }

    /// Like [`Self::beating`], for an owner that already sends `current`. It keeps a MED that leaves enough steps.
    pub(crate) fn relaxed(
        self,
        current: FenceAttributes,
        stale: impl IntoIterator<Item = FenceAttributes>,
    ) -> FenceAttributes {
        let mut attributes = self.beating(stale);
        if current.med > Some(RESET_MED) {
            attributes.med = attributes.med.min(current.med);
        }
        attributes
    }

    /// Whether the MED has yet to return to rest.
    pub(crate) fn has_lowered_med(self, attributes: FenceAttributes) -> bool {
        attributes.med.is_some() && attributes.med < self.at_rest().med
    }

    /// Whether an owner keeps these attributes for the [`REST_DELAY`], even if no route is stale.
    pub(crate) fn is_settled(self, attributes: FenceAttributes) -> bool {
        self.relaxed(attributes, []) == attributes
    }

    /// Whether the fences have no step left by which `attributes` could beat the `stale` route.
    pub(crate) fn is_exhausted(self, attributes: FenceAttributes, stale: FenceAttributes) -> bool {
        if self.crosses_ases() {
            return stale.across_ases() <= attributes.across_ases();
        }
        stale.med.is_some() && stale.med <= attributes.med
    }
}

/// What only placement needs.
impl Fences {
    /// What an owner sends for the attributes in a plan. A coordinator with another release or other settings may have
    /// planned no MED, or one that is not wanted.
    pub(crate) fn sent(self, planned: FenceAttributes) -> FenceAttributes {
        let med = self.at_rest().med.map(|resting| planned.med.unwrap_or(resting));
        FenceAttributes { med, ..planned }
    }

    /// The best stale route that `attributes` may have been meant to beat. `None` if they are those of an owner at rest.
    pub(crate) fn beaten_by(self, attributes: FenceAttributes) -> Option<FenceAttributes> {
        let at_rest = self.at_rest();
        // The MED can outlast the stale routes, but the other attributes return to rest with the last one.
        let is_at_rest = if self.crosses_ases() {
            attributes.across_ases() == at_rest.across_ases()
        } else {
            self.sent(attributes).med == at_rest.med
        };
        if is_at_rest {
            return None;
        }
        let prepend = attributes.prepend.saturating_add(self.step.unwrap_or_default());
        let med = self.sent(attributes).med.map(|med| med + 1);
        Some(FenceAttributes { prepend, origin: attributes.origin.worse(), med })
    }

    /// The attributes of a route that no Lease protects, which lose to any successor's. It may be the only route to its
    /// address, so it must pass the same filters as any other: only the fences that are on make it worse.
    pub(crate) fn holdover(self, tenure: Tenure) -> FenceAttributes {
        let prepend = match self.step {
            None => 0,
            // If the outage has interrupted a move, the successor may be in holdover too, and its route must win.
            Some(step) if tenure == Tenure::Ending => standby_prepend(self.step).saturating_add(step),
            Some(_) => standby_prepend(self.step),
        };
        let origin = if self.origin == OriginFence::Off { Origin::Igp } else { Origin::Incomplete };
        FenceAttributes { prepend, origin, med: self.at_rest().med.map(|med| med + 1) }
    }
}

/// The prepend count of standby routes. Without the AS-path fence, a short path is enough to lose to the leader's.
pub fn configured_standby_prepend(step: Option<u8>) -> u8 {
    if step.is_some() { standby_prepend(step) } else { BACKUP_PREPEND }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Origin::{Egp, Igp, Incomplete};
    use vipcast_settings::testing::config;

    const ORIGIN: (&str, &str) = ("bgpFence", "origin");
    const AS_PATH: (&str, &str) = ("bgpASPathFence", "3");
    const IBGP: (&str, &str) = ("bgppeers", "10.0.0.1:65000");

    fn fences(flags: &[(&str, &str)]) -> Fences {
        Fences::of(&config(&[&[("leaderElection", "true")], flags].concat(), &[]))
    }

    /// The attributes of successive owners, each of which leaves a stale route.
    fn successive<const N: usize>(fences: Fences) -> [FenceAttributes; N] {
        let mut stale = Vec::new();
        std::array::from_fn(|_| {
            let attributes = fences.beating(stale.clone());
            stale.push(attributes);
            attributes
        })
    }

    fn with_med(med: u8) -> FenceAttributes {
        FenceAttributes { med: Some(med), ..FenceAttributes::BEST }
    }

    #[test]
    fn each_owner_beats_all_stale_routes_until_the_margin_is_exhausted() {
        assert_eq!(successive(fences(&[])), [8, 7, 6, 5, 4, 3, 2, 1, 0, 0].map(with_med));
        assert_eq!(successive(fences(&[("bgpFence", "none")])), [FenceAttributes::BEST; 3]);

        let across_ases = |flags| successive(fences(flags)).map(FenceAttributes::across_ases);
        assert_eq!(across_ases(&[ORIGIN]), [(0, Incomplete), (0, Egp), (0, Igp), (0, Igp), (0, Igp), (0, Igp)]);
        assert_eq!(across_ases(&[AS_PATH]), [(12, Igp), (9, Igp), (6, Igp), (3, Igp), (0, Igp), (0, Igp)]);
        assert_eq!(
            across_ases(&[AS_PATH, ORIGIN]),
            [(12, Incomplete), (9, Egp), (6, Igp), (3, Igp), (0, Igp), (0, Igp)]
        );
        assert_eq!(across_ases(&[("bgpOrigin", "incomplete")]), [(0, Incomplete); 6]);
    }

    #[test]
    fn only_an_automatic_origin_fence_follows_the_topology() {
        let required = |flags: &[(&str, &str)]| {
            let mut fences = fences(flags);
            (fences.require_origin(), fences.at_rest().origin)
        };
        assert_eq!(required(&[]), (false, Igp));
        assert_eq!(required(&[("bgpASPathFence", "off")]), (false, Igp));
        assert_eq!(required(&[("bgpOrigin", "auto")]), (true, Incomplete));
        assert_eq!(required(&[AS_PATH]), (true, Incomplete));
        assert_eq!(required(&[AS_PATH, ("bgpOrigin", "igp")]), (false, Igp));
        assert_eq!(required(&[ORIGIN, ("bgpOrigin", "auto")]), (false, Incomplete));
    }

    #[test]
    fn a_leader_rests_at_egp_if_only_the_origin_can_tell_it_from_a_standby() {
        let standby = ("bgpStandby", "true");
        let origins = [&[ORIGIN, standby, IBGP][..], &[ORIGIN, standby], &[ORIGIN, IBGP], &[standby, IBGP]];
        assert_eq!(origins.map(|flags| fences(flags).at_rest().origin), [Egp, Incomplete, Incomplete, Igp]);
    }

    #[test]
    fn a_route_of_kube_vip_costs_a_step_only_if_that_beats_it() {
        assert_eq!(fences(&[]).beating([FenceAttributes::BEST]), with_med(8));
        assert_eq!(fences(&[]).beating([FenceAttributes::BEST, with_med(6)]), with_med(5));
        assert_eq!(fences(&[IBGP]).beating([FenceAttributes::BEST]), with_med(7));
        assert!(!fences(&[]).is_exhausted(with_med(8), FenceAttributes::BEST));
    }

    #[test]
    fn the_med_returns_to_rest_once_half_of_its_steps_are_used() {
        let fences = fences(&[]);
        assert_eq!([8, 7, 5, 4, 0].map(|med| fences.relaxed(with_med(med), [])), [8, 7, 5, 8, 8].map(with_med));
        assert_eq!(fences.relaxed(with_med(2), [with_med(7)]), with_med(6));
    }

    #[test]
    fn only_the_fences_that_are_on_change_a_route_in_holdover() {
        let routes = |flags| [Tenure::Settled, Tenure::Ending].map(|tenure| fences(flags).holdover(tenure));
        assert_eq!(routes(&[]), [with_med(9); 2]);
        assert_eq!(routes(&[("bgpFence", "none")]), [FenceAttributes::BEST; 2]);
        assert_eq!(routes(&[AS_PATH]).map(FenceAttributes::across_ases), [(15, Incomplete), (18, Incomplete)]);
        assert_eq!([None, Some(1), Some(10)].map(configured_standby_prepend), [6, 5, 50]);
    }
}
