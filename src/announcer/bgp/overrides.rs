//! The settings that change the preference of every route, whichever election or plan has chosen it.

use crate::base::vip::Preference;
use crate::settings::Config;
use crate::wire::bgp::Origin;

/// Just below the LOCAL_PREF that routers give to routes from eBGP peers.
const YIELDING_LOCAL_PREF: u32 = 99;

/// How the settings change the preference of routes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::announcer) enum Overrides {
    #[default]
    None,
    /// `--bgpOrigin` is set.
    PinOrigin(Origin),
    /// The AS-path fence is on. iBGP carries no prepends, so a leaf would prefer its failed node's route to any from the
    /// spine. A route that beats no stale one therefore gets a LOCAL_PREF that loses to those.
    YieldAtRest,
}

impl Overrides {
    pub(in crate::announcer) const fn of(config: &Config) -> Self {
        match config.bgp_origin {
            Some(origin) => Self::PinOrigin(origin),
            // A leader must not yield to another rack's standby route.
            None if config.bgp.as_path_fence.is_some() && !config.bgp.standby => Self::YieldAtRest,
            None => Self::None,
        }
    }

    pub(super) fn apply(self, preference: Preference) -> Preference {
        match self {
            Self::PinOrigin(origin) => Preference { origin, ..preference },
            // Within one AS the ORIGIN is IGP, and the term's LOCAL_PREF is the fence.
            Self::YieldAtRest if preference.origin == Origin::Incomplete => {
                let local_pref = preference.local_pref.min(Some(YIELDING_LOCAL_PREF));
                Preference { local_pref, ..preference }
            }
            Self::YieldAtRest | Self::None => preference,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::vip::FenceAttributes;
    use crate::settings::tests::config;

    #[test]
    fn only_a_resting_route_under_the_as_path_fence_yields_to_ebgp_routes() {
        let sent = |flags: &[(&str, &str)], origin| {
            let overrides = Overrides::of(&config(&[&[("leaderElection", "true")], flags].concat(), &[]));
            let sent = overrides.apply(Preference::of_term(5000, FenceAttributes { prepend: 0, origin }));
            (sent.origin, sent.local_pref.unwrap())
        };
        let fence = ("bgpASPathFence", "3");
        assert_eq!(sent(&[], Origin::Incomplete), (Origin::Incomplete, 5000));
        assert_eq!(sent(&[fence], Origin::Incomplete), (Origin::Incomplete, 99));
        assert_eq!(sent(&[fence], Origin::Egp), (Origin::Egp, 5000));
        assert_eq!(sent(&[fence], Origin::Igp), (Origin::Igp, 5000));
        assert_eq!(sent(&[fence, ("bgpStandby", "true")], Origin::Incomplete), (Origin::Incomplete, 5000));
        assert_eq!(sent(&[fence, ("bgpOrigin", "igp")], Origin::Incomplete), (Origin::Igp, 5000));
        assert_eq!(sent(&[fence, ("bgpOrigin", "incomplete")], Origin::Igp), (Origin::Incomplete, 5000));
    }
}
