//! The settings that choose the attributes by which a new owner's route beats a stale one.

use super::Config;
use vipcast_wire::bgp::Origin;

/// The value of `--bgpFence`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceMode {
    /// MED and LOCAL_PREF.
    Med,
    /// Also ORIGIN.
    Origin,
    /// kube-vip's attributes.
    None,
}

/// The value of `--bgpOrigin`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OriginSetting {
    Unset,
    Auto,
    /// All routes have this ORIGIN.
    Pinned(Origin),
}

/// What decides the ORIGIN of elected routes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum OriginFence {
    /// It is IGP.
    #[default]
    Off,
    /// It is IGP until routers are found unable to compare the MEDs of two nodes. The fence then turns on.
    Auto,
    /// It is `at_rest`, or as much better as it takes to beat the stale routes.
    On {
        at_rest: Origin,
    },
    Pinned(Origin),
}

impl Config {
    /// The combined effect of the options on the ORIGIN.
    pub fn origin_fence(&self) -> OriginFence {
        // iBGP carries no prepends, so beyond its own AS a standby route loses only by being INCOMPLETE.
        let has_ibgp_standbys = self.bgp.standby && self.bgp.has_ibgp_peer();
        match (self.bgp_fence, self.bgp_origin) {
            (_, OriginSetting::Pinned(origin)) => OriginFence::Pinned(origin),
            (FenceMode::Origin, _) if has_ibgp_standbys => OriginFence::On { at_rest: Origin::Egp },
            (FenceMode::Origin, _) => OriginFence::On { at_rest: Origin::Incomplete },
            (FenceMode::Med, OriginSetting::Auto) => OriginFence::Auto,
            (FenceMode::Med, OriginSetting::Unset) if self.bgp.as_path_fence.is_some() => OriginFence::Auto,
            (FenceMode::Med | FenceMode::None, _) => OriginFence::Off,
        }
    }
}
