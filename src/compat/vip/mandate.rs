//! What a node may do with the addresses of one lease.
//!
//! Preserves these parts of the released `vipcast::vip`. [`Mandate`] converts to the daemon's `Grant`, and the other
//! types to those of the same name.
//!
//! The released names cannot change. To *speak* is to advertise, and to be *silent* is to withdraw.

use crate::base::time::{Instant, Until};
use crate::base::vip::{self, Grant, Leftovers};
use crate::compat::convert::Released;
use crate::wire::bgp::Origin;

/// The path attributes by which routers choose between nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Preference {
    /// MULTI_EXIT_DISC (RFC 4271 §5.1.4): the lower wins. `None` sends none.
    pub med: Option<u32>,
    /// LOCAL_PREF on iBGP sessions (RFC 4271 §5.1.5): the higher wins. `None` sends 100.
    pub local_pref: Option<u32>,
    /// The number of AS path prepends in addition to the configured ones, for routers that do not compare MED. eBGP
    /// only.
    pub prepend: u8,
}

/// The released type has no ORIGIN, and stands for IGP.
impl Preference {
    pub(super) const fn from_internal(internal: vip::Preference) -> Self {
        Self { med: internal.med, local_pref: internal.local_pref, prepend: internal.prepend }
    }

    pub(super) const fn to_internal(self) -> vip::Preference {
        vip::Preference { med: self.med, local_pref: self.local_pref, prepend: self.prepend, origin: Origin::Igp }
    }
}

/// What this node may do, according to an election or, without one, its health.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mandate {
    /// Bind and advertise.
    Speak {
        /// When the mandate expires unless it is renewed.
        until: Until,
        /// The leader's term, which increases with each new leader; `None` if this node is not an elected leader.
        term: Option<u64>,
        /// The phase of the leadership.
        tenure: Tenure,
        /// The path attributes by which routers choose between nodes.
        preference: Preference,
    },
    /// Bind without advertising. Used during `kubeadm init`, while the API still denies access to the Lease.
    Bind {
        /// When the mandate expires unless it is renewed.
        until: Instant,
    },
    /// Neither bind nor advertise.
    Silent(Leftovers),
}

impl Mandate {
    pub(in crate::compat) const fn from_grant(grant: Grant) -> Self {
        match grant {
            Grant::Advertise { until, term, tenure, preference } => {
                let preference = Preference::from_internal(preference);
                Self::Speak { until, term, tenure: Tenure::from_internal(tenure), preference }
            }
            Grant::Bind { until } => Self::Bind { until },
            Grant::Withdraw(leftovers) => Self::Silent(leftovers),
        }
    }

    /// Before anything is known.
    pub const UNKNOWN: Self = Self::Silent(Leftovers::Keep);

    /// The term, if this node is the leader.
    #[must_use]
    pub const fn term(self) -> Option<u64> {
        match self {
            Self::Speak { term, .. } => term,
            Self::Bind { .. } | Self::Silent(_) => None,
        }
    }

    /// Sets the phase of a leader's mandate.
    #[must_use]
    pub const fn at(self, tenure: Tenure) -> Self {
        match self {
            Self::Speak { until, term: term @ Some(_), preference, .. } => {
                Self::Speak { until, term, tenure, preference }
            }
            Self::Speak { .. } | Self::Bind { .. } | Self::Silent(_) => self,
        }
    }
}

/// The phase of a leadership, which decides how an address conflict on the LAN is handled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tenure {
    /// The cluster has never owned the address, so a conflicting host keeps it.
    First,
    /// The address is defended against previous leaders and unknown hosts.
    #[default]
    Settled,
    /// A handover is in progress, so the address is yielded to the successor.
    Ending,
}

impl Tenure {
    /// The released type has no variant for holdover, and expresses it as `Ending` with the worst preference.
    pub(super) fn to_internal(self, preference: Preference) -> vip::Tenure {
        match self {
            Self::First => vip::Tenure::First,
            Self::Settled => vip::Tenure::Settled,
            // The worst MED is the same for any prepend count.
            Self::Ending if preference.med == vip::Preference::worst(0).med => vip::Tenure::Holdover,
            Self::Ending => vip::Tenure::Ending,
        }
    }

    pub(in crate::compat) const fn from_internal(internal: vip::Tenure) -> Self {
        match internal {
            vip::Tenure::First => Self::First,
            vip::Tenure::Settled => Self::Settled,
            vip::Tenure::Ending | vip::Tenure::Holdover => Self::Ending,
        }
    }
}

impl Released for Mandate {
    type Internal = Grant;

    fn from_internal(internal: &Grant) -> Self {
        Self::from_grant(*internal)
    }

    fn to_internal(&self) -> Grant {
        match *self {
            Self::Speak { until, term, tenure, preference } => Grant::Advertise {
                until,
                term,
                tenure: tenure.to_internal(preference),
                preference: preference.to_internal(),
            },
            Self::Bind { until } => Grant::Bind { until },
            Self::Silent(leftovers) => Grant::Withdraw(leftovers),
        }
    }
}
