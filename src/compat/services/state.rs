//! The input and the result of reconciliation.
//!
//! Preserves these parts of the released `vipcast::services`. [`Host`] converts to the daemon's `HostState`,
//! [`Verdict`] to `ServiceVerdict`, and [`Asked`] to `DesiredServices`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::{Wanted, Whose};
use crate::base::vip::{Interface, ObjectName, PeerHost, Vip};
use crate::compat::convert::Released;
use crate::compat::vip::{Claim, Nodes};
use crate::controller::evidence::Evidence;
use crate::controller::{DesiredServices, HostState, ServiceVerdict};

/// The host state that reconciliation depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Host {
    /// The node name.
    pub node: String,
    /// All addresses on the host, including those bound for Services.
    pub addresses: BTreeSet<IpAddr>,
    /// Addresses that another program may have added as VIPs.
    pub floating: BTreeSet<IpAddr>,
    /// Addresses bound for Services.
    pub bound: BTreeSet<IpAddr>,
    /// The BGP peers.
    pub peers: BTreeSet<PeerHost>,
    /// The names of its interfaces.
    pub interfaces: BTreeSet<String>,
    /// Addresses that no Service can have.
    pub reserved: BTreeMap<IpAddr, Whose>,
    /// The addresses of all nodes; `None` until the Nodes are listed.
    pub nodes: Option<BTreeSet<IpAddr>>,
    /// Address conflicts detected on the LAN while binding, each with its error message.
    pub answered_elsewhere: BTreeMap<IpAddr, String>,
}

/// The result of reconciling one Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The namespace and name.
    pub name: ObjectName,
    /// The parsed request.
    pub wanted: Arc<Wanted>,
    /// The accepted addresses.
    pub addresses: Vec<IpAddr>,
    /// The interface that they are bound to.
    pub interface: Interface,
    /// Which nodes serve it.
    pub nodes: Nodes,
    /// The addresses that this node is eligible to serve, before leader election.
    pub served: Vec<IpAddr>,
    /// Why some or all addresses are not served.
    pub why_not: Option<String>,
    /// Whether `why_not` applies to all nodes and is not reported elsewhere.
    pub is_general: bool,
    /// Validation errors.
    pub refusals: Vec<String>,
    /// Whether the status needs an update.
    pub is_status_wrong: bool,
    /// Whether all `served` addresses are bound on this node, or need no binding.
    pub is_here: bool,
    /// Whether the allocator has to create or update its allocation.
    pub needs_address: bool,
    /// Whether it is being deleted, and waits for the cloud provider that vipcast replaces.
    pub awaits_cleanup: bool,
}

/// The desired state of all Services on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Asked {
    /// The VIPs that this node serves if it is elected.
    pub claims: Vec<Claim>,
    /// The leases besides the global one, each with its eligible nodes; `None` if all nodes are eligible.
    pub leases: BTreeMap<ObjectName, Option<BTreeSet<String>>>,
    /// The result for each Service.
    pub verdicts: Vec<Verdict>,
    /// Addresses that no Service can have, as this host sees it.
    pub reserved: BTreeMap<IpAddr, Whose>,
    /// Whether an initial list is still outstanding.
    pub is_incomplete: bool,
}

impl Host {
    pub(super) fn to_internal(&self) -> HostState {
        HostState {
            node: self.node.clone(),
            addresses: self.addresses.iter().copied().collect(),
            floating: self.floating.iter().copied().collect(),
            bound: self.bound.iter().copied().map(Vip::new).collect(),
            peers: self.peers.clone(),
            interfaces: self.interfaces.iter().cloned().collect(),
            reserved: self.reserved.clone().into_iter().collect(),
            nodes: self.nodes.as_ref().map(|nodes| nodes.iter().copied().collect()),
            answered_elsewhere: self.answered_elsewhere.clone().into_iter().collect(),
            ..HostState::default()
        }
    }
}

impl Released for Verdict {
    type Internal = ServiceVerdict;

    fn from_internal(internal: &ServiceVerdict) -> Self {
        let ServiceVerdict {
            request,
            pool_request: _,
            evidence: _,
            name,
            addresses,
            interface,
            nodes,
            served,
            unserved_reason: why_not,
            is_reason_cluster_wide: is_general,
            refusals,
            is_status_wrong,
            is_served_here: is_here,
            needs_address,
            awaits_cleanup,
        } = internal.clone();
        Self {
            wanted: Arc::new(Wanted::from_internal(&request)),
            nodes: Nodes::from_internal(&nodes),
            name,
            addresses,
            interface,
            served,
            why_not,
            is_general,
            refusals,
            is_status_wrong,
            is_here,
            needs_address,
            awaits_cleanup,
        }
    }

    fn to_internal(&self) -> ServiceVerdict {
        let Self {
            wanted,
            name,
            addresses,
            interface,
            nodes,
            served,
            why_not,
            is_general,
            refusals,
            is_status_wrong,
            is_here,
            needs_address,
            awaits_cleanup,
        } = self.clone();
        ServiceVerdict {
            request: Arc::new(wanted.to_internal()),
            pool_request: None,
            evidence: Evidence::default(),
            nodes: nodes.to_internal(),
            name,
            addresses,
            interface,
            served,
            unserved_reason: why_not,
            is_reason_cluster_wide: is_general,
            refusals,
            is_status_wrong,
            is_served_here: is_here,
            needs_address,
            awaits_cleanup,
        }
    }
}

impl Released for Asked {
    type Internal = DesiredServices;

    fn from_internal(internal: &DesiredServices) -> Self {
        let verdicts = internal.by_age();
        Self {
            claims: verdicts.iter().flat_map(|verdict| internal.claims_of(verdict)).map(Claim::from_internal).collect(),
            leases: internal.leases.clone().into_iter().collect(),
            verdicts: verdicts.iter().map(|verdict| Verdict::from_internal(verdict)).collect(),
            reserved: internal.reserved.clone().into_iter().collect(),
            is_incomplete: internal.is_incomplete,
        }
    }

    fn to_internal(&self) -> DesiredServices {
        let mut claims = BTreeMap::<Vip, Vec<_>>::new();
        for claim in &self.claims {
            claims.entry(claim.vip).or_default().push(claim.to_internal());
        }
        let verdicts = self.verdicts.iter().map(|verdict| (verdict.name.clone(), Arc::new(verdict.to_internal())));
        DesiredServices {
            claims: claims.into_iter().map(|(vip, claims)| (vip, claims.into())).collect(),
            leases: self.leases.clone().into_iter().collect(),
            verdicts: verdicts.collect(),
            reserved: self.reserved.clone().into_iter().collect(),
            is_incomplete: self.is_incomplete,
        }
    }
}
