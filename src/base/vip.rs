//! The desired state: which VIPs this node should bind and advertise, and until when. Performs no I/O.

mod attributes;
mod condition;
mod desired;
mod lifetimes;
#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon has BGP sessions"))]
mod peering;

pub use attributes::{Attributes, PeerHost, Preference};
pub use condition::{Condition, NodeHealth};
pub use desired::{Facts, WITHDRAW_LEAD, desired, desired_of};
pub use lifetimes::Lifetimes;
#[cfg(feature = "daemon")]
pub(crate) use peering::Peering;

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use crate::base::time::{Instant, Until};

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
        let owner = Owner::ControlPlane;
        let interface = Interface::Usual;
        let attributes = Attributes::default();
        Self { vip, owner, nodes, interface, attributes, is_new: false }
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
pub enum Nodes {
    /// The holder of this lease.
    Holder(ObjectName),
    /// Every node with a healthy API server.
    Fit,
    /// Every node that is not drained.
    All,
}

impl Nodes {
    /// The key of a mandate that comes from Service placement. No Lease has this name, because it has no namespace.
    #[cfg(feature = "daemon")]
    pub(crate) fn placed(name: &str) -> Self {
        Self::Holder(ObjectName::new("", name))
    }

    /// Whether this is a key of [`Self::placed`].
    #[cfg(feature = "daemon")]
    pub(crate) fn is_placed(&self) -> bool {
        self.lease().is_some_and(|lease| lease.0.starts_with('/'))
    }

    /// The lease, if there is one.
    #[must_use]
    pub const fn lease(&self) -> Option<&ObjectName> {
        match self {
            Self::Holder(lease) => Some(lease),
            Self::Fit | Self::All => None,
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

/// What to do with addresses that are bound but not wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leftovers {
    /// Remove them.
    Remove,
    /// Keep those from a previous run, because no other owner is known.
    Keep,
    /// Keep all of them, because another vipcast or kube-vip on this node holds the lease.
    Foreign,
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
        Self {
            until,
            term: None,
            tenure: Tenure::default(),
            preference: Preference::default(),
            interface: Interface::default(),
            attributes: Attributes::default(),
        }
    }
}

/// What this node should do with one VIP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DesiredVip {
    /// Bind it without advertising it.
    Bind {
        /// When the binding expires.
        until: Instant,
    },
    /// Bind it, then announce it.
    Announce(Announcement),
}

/// The complete desired state of this node's VIPs.
pub type VipSet = BTreeMap<Vip, DesiredVip>;
