//! A claim is a request to serve one address: who needs it, which nodes may serve it, and how.

use std::num::NonZeroU32;
use std::sync::Arc;

use super::{Assignment, Attributes, GrantKey, ObjectName, Via, Vip};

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
    /// How it attracts traffic.
    pub via: Via,
    /// This node's share of the traffic in a weighted ECMP group: its number of ready endpoints.
    pub weight: Option<NonZeroU32>,
}

impl Claim {
    /// A control-plane claim with default settings.
    pub fn new(vip: Vip, nodes: Nodes) -> Self {
        let owner = Owner::ControlPlane;
        let interface = Interface::Usual;
        let attributes = Attributes::default();
        Self { vip, owner, nodes, interface, attributes, is_new: false, via: Via::Configured, weight: None }
    }
}

/// The source of a claim. It is not the node that serves the address.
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
    Healthy,
    /// Every node that is not drained.
    All,
    /// The node that placement has chosen. The assignment holds this node's part, as owner or otherwise.
    Placed(Assignment),
}

impl Nodes {
    /// Whether placement decides.
    pub const fn is_placed(&self) -> bool {
        matches!(self, Self::Placed(_))
    }

    /// The lease, if there is one.
    pub const fn lease(&self) -> Option<&ObjectName> {
        match self {
            Self::Holder(lease) => Some(lease),
            Self::Healthy | Self::All | Self::Placed(_) => None,
        }
    }

    /// The grant that governs these claims. All placed addresses with one role share a grant.
    pub fn grant_key(&self) -> GrantKey {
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
