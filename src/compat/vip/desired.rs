//! The VIPs to bind and advertise.
//!
//! Preserves these parts of the released `vipcast::vip`. [`Wish`] converts to the daemon's `DesiredVip`, and the other
//! types to those of the same name in `base::vip`, which makes the decisions.
//!
//! The released names cannot change. A *mandate* is what the daemon calls a grant: what an election allows this node to
//! do.

use std::collections::BTreeMap;

use super::{Claim, Mandate, Nodes, Preference, Tenure};
use crate::base::time::{Instant, Until};
use crate::base::vip::{self, Attributes, Deadline, Deadlines, DesiredVip, Interface, Leftovers, Owner, Vip};
use crate::compat::convert::Released;

/// The inputs that determine which VIPs are bound and advertised.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// The requested VIPs.
    pub claims: Vec<Claim>,
    /// This node's mandate in each election. A missing entry is unknown.
    pub mandates: BTreeMap<Nodes, Mandate>,
    /// Whether claims are still loading. Until they are complete, addresses from a previous run stay bound.
    pub is_incomplete: bool,
    /// Whether the process is shutting down, which overrides its mandates.
    pub is_leaving: bool,
}

impl Facts {
    /// This node's mandate for claims served by `nodes`.
    #[must_use]
    pub fn mandate(&self, nodes: &Nodes) -> Mandate {
        Mandate::from_internal(&self.without_claims().grant(&nodes.to_internal()))
    }

    /// Replaces all claims of these owners, keeping the control plane's first. `owners` selects them. Returns whether
    /// anything changed.
    pub fn replace(&mut self, owners: fn(&Owner) -> bool, claims: Vec<Claim>) -> bool {
        let current_claims = self.claims.iter().filter(|claim| owners(&claim.owner));
        if current_claims.eq(&claims) {
            return false;
        }
        self.claims.retain(|claim| !owners(&claim.owner));
        let position = if owners(&Owner::ControlPlane) { 0 } else { self.claims.len() };
        self.claims.splice(position..position, claims);
        true
    }

    /// What to do with the claim's address if it is bound but not wanted.
    #[must_use]
    pub fn leftovers(&self, claim: &Claim) -> Leftovers {
        self.without_claims().leftovers(&claim.to_internal())
    }

    /// Converts everything but the claims, for the queries that do not need them.
    fn without_claims(&self) -> vip::Facts {
        let grants = self.mandates.iter().map(|(nodes, mandate)| (nodes.to_internal(), mandate.to_internal()));
        vip::Facts {
            grants: grants.collect(),
            is_incomplete: self.is_incomplete,
            is_leaving: self.is_leaving,
            ..vip::Facts::default()
        }
    }
}

impl Released for Facts {
    type Internal = vip::Facts;

    fn from_internal(internal: &vip::Facts) -> Self {
        let mandates =
            internal.grants.iter().map(|(nodes, grant)| (Nodes::from_internal(nodes), Mandate::from_internal(grant)));
        Self {
            claims: internal.claims().map(Claim::from_internal).collect(),
            mandates: mandates.collect(),
            is_incomplete: internal.is_incomplete,
            is_leaving: internal.is_leaving,
        }
    }

    fn to_internal(&self) -> vip::Facts {
        let claims = self.claims.iter().map(Claim::to_internal);
        let (control_plane, services): (Vec<_>, Vec<_>) = claims.partition(|claim| claim.owner.is_control_plane());
        vip::Facts { control_plane: control_plane.into(), services: vip::by_address(services), ..self.without_claims() }
    }
}

/// The VIPs to bind and advertise at `now`, and when that next changes. Of two claims for one address, the one that
/// expires later wins.
#[must_use]
pub fn desired(facts: &Facts, now: Instant) -> (VipSet, Option<Instant>) {
    desired_of(facts, |_| true, now)
}

/// Like [`desired`], for the claims of these owners only.
#[must_use]
pub fn desired_of(facts: &Facts, owners: fn(&Owner) -> bool, now: Instant) -> (VipSet, Option<Instant>) {
    let facts = facts.to_internal();
    let deadlines = facts.deadlines();
    let (vips, next) = vip::desired_of(&facts, owners, now);
    let vips = vips.into_iter().map(|(vip, desired)| (vip, Wish::from_internal(&desired.fixed(&deadlines))));
    (vips.collect(), next)
}

/// The advertisement of a VIP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Announcement {
    /// When ownership expires. Nothing may refresh the advertisement after that.
    pub until: Until,
    /// The leader's term, or `None` if this node is not an elected leader.
    pub term: Option<u64>,
    /// The phase of the leadership.
    pub tenure: Tenure,
    /// The path attributes to use unless `attributes` overrides them.
    pub preference: Preference,
    /// The interface to bind on.
    pub interface: Interface,
    /// The configured route attributes.
    pub attributes: Attributes,
}

impl Announcement {
    /// An advertisement with default settings.
    #[must_use]
    pub fn new(until: Until) -> Self {
        Self::from_internal(&vip::Announcement::new(until))
    }
}

/// What this node should do with one VIP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wish {
    /// Bind it without advertising it.
    Bind {
        /// When the binding expires.
        until: Instant,
    },
    /// Bind it, then announce it.
    Announce(Announcement),
}

/// The complete desired state of this node's VIPs.
pub type VipSet = BTreeMap<Vip, Wish>;

impl Wish {
    /// When ownership expires.
    #[must_use]
    pub const fn until(&self) -> Until {
        match self {
            Self::Bind { until } => Until::At(*until),
            Self::Announce(Announcement { until, .. }) => *until,
        }
    }

    /// The interface to bind on.
    #[must_use]
    pub const fn interface(&self) -> &Interface {
        match self {
            Self::Bind { .. } => &Interface::Usual,
            Self::Announce(Announcement { interface, .. }) => interface,
        }
    }

    /// Whether it is to be bound here.
    #[must_use]
    pub fn is_bound(&self) -> bool {
        *self.interface() != Interface::None
    }
}

/// A shared deadline has to be [fixed](vip::Announcement::fixed) before the conversion; otherwise it counts as passed.
impl Released for Announcement {
    type Internal = vip::Announcement;

    fn from_internal(internal: &vip::Announcement) -> Self {
        Self {
            until: internal.until(&Deadlines::default()),
            term: internal.term,
            tenure: Tenure::from_internal(internal.tenure),
            preference: Preference::from_internal(internal.preference),
            interface: internal.interface.clone(),
            attributes: internal.attributes.clone(),
        }
    }

    fn to_internal(&self) -> vip::Announcement {
        vip::Announcement {
            deadline: Deadline::Fixed(self.until),
            term: self.term,
            tenure: self.tenure.to_internal(self.preference),
            preference: self.preference.to_internal(),
            interface: self.interface.clone(),
            attributes: self.attributes.clone(),
            via: vip::Via::Configured,
            weight: None,
        }
    }
}

impl Released for Wish {
    type Internal = DesiredVip;

    fn from_internal(internal: &DesiredVip) -> Self {
        match internal {
            DesiredVip::Bind { until } => Self::Bind { until: *until },
            DesiredVip::Announce(announcement) => Self::Announce(Announcement::from_internal(announcement)),
        }
    }

    fn to_internal(&self) -> DesiredVip {
        match self {
            Self::Bind { until } => DesiredVip::Bind { until: *until },
            Self::Announce(announcement) => DesiredVip::Announce(announcement.to_internal().into()),
        }
    }
}
