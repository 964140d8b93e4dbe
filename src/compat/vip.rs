//! The desired state: requests to serve an address, what a node may do with them, its health, and the VIPs that result.
//!
//! Preserves the released `vipcast::vip`. It re-exports the types of `base::vip` that are unchanged, and converts the
//! others, because `base::vip` makes the decisions. [`Wish`] converts to the daemon's `DesiredVip`, [`Mandate`] to
//! `Grant`, [`Fitness`] to `NodeHealth`, and each other type to that of the same name. The daemon's `Claim` and `Nodes`
//! also cover placed addresses. [`Lifetimes`] wraps the daemon's type, and reduces a [`VipSet`] to its deadlines.
//!
//! The released names cannot change. A *mandate* is what the daemon calls a grant: what an election allows this node to
//! do with the addresses of one lease. To *speak* is to advertise, and to be *silent* is to withdraw. *Fit* means
//! healthy, and a node is *heard* by the routers to which it is connected.

mod deprecated;

use std::collections::BTreeMap;

use crate::base::time::{Instant, Until};
use crate::base::vip::{self, Deadline, Deadlines, DesiredVip, Grant, NodeHealth};
pub use crate::base::vip::{Attributes, Interface, Leftovers, ObjectName, Owner, PeerHost, Vip, WITHDRAW_LEAD};
use crate::compat::convert::{Released, convert_fields};
use crate::wire::bgp::Origin;

#[doc(hidden)]
#[allow(deprecated, reason = "re-exports deprecated items")]
pub use deprecated::{Holder, Standing};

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

/// The complete desired state of this node's VIPs.
pub type VipSet = BTreeMap<Vip, Wish>;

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

/// A shared deadline has to be [fixed](vip::Announcement::fixed) before the conversion; otherwise it counts as passed.
impl Released for Announcement {
    type Internal = vip::Announcement;

    fn from_internal(internal: &vip::Announcement) -> Self {
        Self {
            until: internal.until(&Deadlines::default()),
            term: internal.term,
            tenure: Tenure::from_internal(internal.tenure),
            preference: Preference::from_internal(internal.preference, internal.tenure),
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

/// A request to serve an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The address.
    pub vip: Vip,
    /// The source of the request.
    pub owner: Owner,
    /// Which nodes serve it.
    pub nodes: Nodes,
    /// The interface to bind on.
    pub interface: Interface,
    /// The configured route attributes.
    pub attributes: Attributes,
    /// Whether no node is known to have served the address before.
    pub is_new: bool,
}

impl Claim {
    /// A control-plane claim with default settings.
    #[must_use]
    pub fn new(vip: Vip, nodes: Nodes) -> Self {
        Self::from_internal(&vip::Claim::new(vip, nodes.to_internal()))
    }
}

impl Released for Claim {
    type Internal = vip::Claim;

    fn from_internal(internal: &vip::Claim) -> Self {
        let vip::Claim { vip, owner, nodes, interface, attributes, is_new, .. } = internal.clone();
        Self { vip, owner, nodes: Nodes::from_internal(&nodes), interface, attributes, is_new }
    }

    fn to_internal(&self) -> vip::Claim {
        let Self { vip, owner, nodes, interface, attributes, is_new } = self.clone();
        vip::Claim { owner, interface, attributes, is_new, ..vip::Claim::new(vip, nodes.to_internal()) }
    }
}

/// Which nodes serve a claim.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Nodes {
    /// The holder of this lease.
    Holder(ObjectName),
    /// Every node with a healthy API server.
    Fit,
    /// Every node that is not drained.
    All,
}

impl Nodes {
    /// The lease, if there is one.
    #[must_use]
    pub const fn lease(&self) -> Option<&ObjectName> {
        match self {
            Self::Holder(lease) => Some(lease),
            Self::Fit | Self::All => None,
        }
    }
}

impl Released for Nodes {
    type Internal = vip::Nodes;

    fn from_internal(internal: &vip::Nodes) -> Self {
        match internal {
            vip::Nodes::Holder(lease) => Self::Holder(lease.clone()),
            vip::Nodes::Healthy => Self::Fit,
            vip::Nodes::All => Self::All,
            // No released function places addresses. No Lease has this name, because it has no namespace.
            vip::Nodes::Placed(_) => Self::Holder(ObjectName::new("", "placed")),
        }
    }

    fn to_internal(&self) -> vip::Nodes {
        match self {
            Self::Holder(lease) => vip::Nodes::Holder(lease.clone()),
            Self::Fit => vip::Nodes::Healthy,
            Self::All => vip::Nodes::All,
        }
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
    pub(super) const fn from_grant(grant: Grant) -> Self {
        match grant {
            Grant::Advertise { until, term, tenure, preference } => {
                let preference = Preference::from_internal(preference, tenure);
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
    /// Only the worst preference tells holdover from the end of a leadership: see [`Tenure::to_internal`].
    const fn from_internal(internal: vip::Preference, tenure: vip::Tenure) -> Self {
        let is_holdover = matches!(tenure, vip::Tenure::Holdover);
        let internal = if is_holdover { vip::Preference::worst(internal.prepend) } else { internal };
        Self { med: internal.med, local_pref: internal.local_pref, prepend: internal.prepend }
    }

    const fn to_internal(self) -> vip::Preference {
        vip::Preference { med: self.med, local_pref: self.local_pref, prepend: self.prepend, origin: Origin::Igp }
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
    fn to_internal(self, preference: Preference) -> vip::Tenure {
        match self {
            Self::First => vip::Tenure::First,
            Self::Settled => vip::Tenure::Settled,
            // The worst MED is the same for any prepend count.
            Self::Ending if preference.med == vip::Preference::worst(0).med => vip::Tenure::Holdover,
            Self::Ending => vip::Tenure::Ending,
        }
    }

    pub(super) const fn from_internal(internal: vip::Tenure) -> Self {
        match internal {
            vip::Tenure::First => Self::First,
            vip::Tenure::Settled => Self::Settled,
            vip::Tenure::Ending | vip::Tenure::Holdover | vip::Tenure::InitialHoldover => Self::Ending,
        }
    }
}

/// The node's health, which decides whether it may advertise VIPs or hold a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Fitness {
    /// Not checked yet. The node neither acquires nor releases anything.
    #[default]
    Unknown,
    /// The API server is healthy and a router is connected.
    Fit,
    /// The API server is healthy, but no router has connected yet. The node acquires free leases but accepts no
    /// handover.
    Starting,
    /// The API server is healthy, but no router is connected or some VIP cannot be served. Healthy nodes take
    /// precedence.
    Unheard,
    /// The API server is unhealthy. The node acquires only a lease that has been free for a long time.
    Unfit,
    /// The node is drained and its API server is healthy. It acquires only a lease that no other node takes.
    Drained,
}

impl Fitness {
    pub(super) const fn into_internal(self) -> NodeHealth {
        match self {
            Self::Unknown => NodeHealth::Unknown,
            Self::Fit => NodeHealth::Healthy,
            Self::Starting => NodeHealth::Starting,
            Self::Unheard => NodeHealth::Disconnected,
            Self::Unfit => NodeHealth::Unhealthy,
            Self::Drained => NodeHealth::Drained,
        }
    }
}

impl Released for Fitness {
    type Internal = NodeHealth;

    fn from_internal(internal: &NodeHealth) -> Self {
        match internal {
            NodeHealth::Unknown => Self::Unknown,
            NodeHealth::Healthy => Self::Fit,
            NodeHealth::Starting => Self::Starting,
            NodeHealth::Disconnected => Self::Unheard,
            NodeHealth::Unhealthy => Self::Unfit,
            NodeHealth::Drained => Self::Drained,
        }
    }

    fn to_internal(&self) -> NodeHealth {
        self.into_internal()
    }
}

/// The health that a node reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Condition {
    /// The health state.
    pub fitness: Fitness,
    /// Why the node is unhealthy; empty if it is healthy.
    pub reason: String,
    /// The number of connected routers.
    pub heard_by: usize,
}

convert_fields! {
    Condition => vip::Condition,
    cloned: [reason],
    renamed: [heard_by = established_sessions],
    converted: [fitness = health],
    newer: |_| { impairment: None, cause: None }
}

/// The earliest time at which the kernel expires each address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lifetimes(vip::Lifetimes);

impl Lifetimes {
    /// Records that the lifetime is being set now.
    pub fn tell(&mut self, vip: Vip, until: Until, now: Instant) {
        self.0.record(vip, until, now);
    }

    /// Forgets an address that was removed or whose lifetime is unknown.
    pub fn forget(&mut self, vip: &Vip) {
        self.0.forget(vip);
    }

    /// The addresses whose lifetime can be extended. Those of a few other leases are renewed with them.
    #[must_use]
    pub fn due(&self, wanted: &VipSet, now: Instant) -> Vec<Vip> {
        self.0.due(&deadlines(wanted), now)
    }

    /// When a final extension is due if the lease is not renewed.
    #[must_use]
    pub fn next(&self, wanted: &VipSet, now: Instant) -> Option<Instant> {
        self.0.next(&deadlines(wanted), now)
    }
}

fn deadlines(wanted: &VipSet) -> BTreeMap<Vip, Until> {
    wanted.iter().map(|(vip, wish)| (*vip, wish.until())).collect()
}
