//! Requests to serve an address.
//!
//! Preserves `Claim` and `Nodes` in the released `vipcast::vip`. They convert to the daemon's types of the same names,
//! which also cover placed addresses.

use crate::base::vip::{self, Attributes, Interface, ObjectName, Owner, Vip};
use crate::compat::convert::Released;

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
