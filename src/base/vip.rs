//! The desired state: which VIPs this node should bind and advertise, and until when. Performs no I/O.

mod attributes;
mod condition;
mod deadline;
mod desired;
mod facts;
mod grant;
mod lifetimes;
mod peering;
mod role;
mod via;

pub use attributes::{Attributes, PeerHost, Preference};
pub(crate) use condition::{Condition, NodeHealth};
pub(crate) use deadline::{Deadline, Deadlines, GrantKey};
pub(crate) use desired::{Announcement, DesiredVip, VipSet, desired_of};
pub(crate) use facts::{Facts, ServiceClaims, by_address};
pub(crate) use grant::{Grant, Tenure};
pub use grant::{Leftovers, WITHDRAW_LEAD};
pub(crate) use lifetimes::Lifetimes;
#[cfg(feature = "daemon")]
pub(crate) use peering::Peering;
pub(crate) use role::{Assignment, Rank, Role, RoleGrant};
pub(crate) use via::{Route, Via};

use std::fmt;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::Arc;

use ipnetwork::IpNetwork;

/// A virtual IP: announced as a host route, /32 or /128.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Vip(IpAddr);

impl Vip {
    /// The VIP of this address.
    #[must_use]
    pub const fn new(address: IpAddr) -> Self {
        Self(address)
    }

    /// Its address.
    #[must_use]
    pub const fn address(self) -> IpAddr {
        self.0
    }

    /// Its host route: /32 or /128.
    #[must_use]
    pub fn network(self) -> IpNetwork {
        IpNetwork::from(self.0)
    }
}

impl fmt::Display for Vip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.network())
    }
}

/// The `namespace/name` of a Lease or Service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectName(Arc<str>);

impl ObjectName {
    /// The object of this name in this namespace.
    #[must_use]
    pub fn new(namespace: &str, name: &str) -> Self {
        Self(format!("{namespace}/{name}").into())
    }

    /// Its namespace and its name alone.
    #[must_use]
    pub fn parts(&self) -> (&str, &str) {
        self.0.split_once('/').unwrap_or(("", &self.0))
    }

    /// A hash of this name and `other` (FNV-1a) that is the same on every node.
    #[must_use]
    pub fn hash_with(&self, other: &str) -> u64 {
        const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
        const FNV_PRIME: u64 = 0x0100_0000_01b3;

        let bytes = self.0.bytes().chain(" ".bytes()).chain(other.bytes());
        let hash = bytes.fold(FNV_OFFSET_BASIS, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME));
        // Mix the result, because the last bytes affect few of its bits.
        (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 8
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A request to serve an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    /// The address.
    pub(crate) vip: Vip,
    /// The source of the request.
    pub(crate) owner: Owner,
    /// Which nodes serve it.
    pub(crate) nodes: Nodes,
    /// The interface to bind on.
    pub(crate) interface: Interface,
    /// The configured route attributes.
    pub(crate) attributes: Attributes,
    /// Whether no node is known to have served the address before.
    pub(crate) is_new: bool,
    /// How it attracts traffic.
    pub(crate) via: Via,
    /// This node's share of the traffic in a weighted ECMP group: its number of ready endpoints.
    pub(crate) weight: Option<NonZeroU32>,
}

impl Claim {
    /// A control-plane claim with default settings.
    pub(crate) fn new(vip: Vip, nodes: Nodes) -> Self {
        let owner = Owner::ControlPlane;
        let interface = Interface::Usual;
        let attributes = Attributes::default();
        Self { vip, owner, nodes, interface, attributes, is_new: false, via: Via::Flags, weight: None }
    }
}

/// The source of a claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owner {
    /// The configuration, for the control plane.
    ControlPlane,
    /// This Service of type LoadBalancer.
    Service(ObjectName),
}

impl Owner {
    /// Whether it is the control plane.
    #[must_use]
    pub fn is_control_plane(&self) -> bool {
        *self == Self::ControlPlane
    }

    /// Whether it is a Service.
    #[must_use]
    pub fn is_service(&self) -> bool {
        !self.is_control_plane()
    }
}

/// Which nodes serve a claim.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Nodes {
    /// The holder of this lease.
    Holder(ObjectName),
    /// Every node with a healthy API server.
    Healthy,
    /// Every node that is not drained.
    All,
    /// The node that the plan names. This node's part is in the assignment.
    Placed(Assignment),
}

impl Nodes {
    /// Whether the plan decides.
    pub(crate) const fn is_placed(&self) -> bool {
        matches!(self, Self::Placed(_))
    }

    /// The lease, if there is one.
    pub(crate) const fn lease(&self) -> Option<&ObjectName> {
        match self {
            Self::Holder(lease) => Some(lease),
            Self::Healthy | Self::All | Self::Placed(_) => None,
        }
    }

    /// The grant that governs these claims. All placed addresses with one role share a grant.
    pub(crate) fn grant_key(&self) -> GrantKey {
        match self {
            Self::Holder(lease) => GrantKey::Lease(lease.clone()),
            Self::Healthy => GrantKey::Healthy,
            Self::All => GrantKey::All,
            Self::Placed(assignment) => GrantKey::Role(assignment.role),
        }
    }
}

/// The interface on which a VIP is bound.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Interface {
    /// The VIP is not bound; kube-proxy handles its traffic.
    None,
    /// The default interface, configured or detected.
    #[default]
    Usual,
    /// The named interface.
    Named(Arc<str>),
}
