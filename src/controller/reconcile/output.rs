//! The output of reconciliation. A copy of it is cheap. Pure.
//!
//! It has three readers. The announcer gets *claims*: the addresses that this node can serve. Placement gets *demands*:
//! what each address requires of a node. The tasks that write statuses and Events get one *verdict* per Service.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use super::UnservedReason;
use crate::pools::node_addresses::NodeAddresses;
use crate::request::ServiceRequest;
use crate::request::evidence::{Evidence, Mark};
use crate::request::needs::Needs;
use crate::request::pooled::PoolRequest;
use vipcast_base::findings::Finding;
use vipcast_base::ip_version::IpVersion;
use vipcast_base::keyed::{Map, Set};
use vipcast_base::message::Message;
use vipcast_base::vip::{Claim, Interface, Nodes, ObjectName, Owner, ServiceClaims, Vip};
use vipcast_ownership_core::placement::demand::{Age, Demands};

/// The complete result of one reconciliation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reconciled {
    /// The result if addresses follow leases, and no node yields.
    pub(crate) desired: DesiredServices,
    pub(crate) demands: Demands,
    /// The Services whose status needs an update, possibly after an address conflict probe.
    pub(crate) outdated: Set<ObjectName>,
    pub(crate) needs: Arc<Needs>,
    /// The remarks of the Services that have any.
    pub(crate) remarks: Map<ObjectName, Arc<Remarks>>,
}

/// What the diagnosis of a Service needs besides its verdict and its demands.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Remarks {
    pub(crate) findings: Vec<Finding>,
    /// The nodes that should advertise it, if it has only BGPAdvertisements and policy Local.
    pub(crate) local_advertisers: Option<BTreeSet<String>>,
    /// Each node's address that it has, with the nodes of its endpoints, if it has policy Local.
    pub(crate) local_endpoints: Vec<(IpAddr, BTreeSet<String>)>,
    /// The addresses that vipcast binds for it, and that a Node reports.
    pub(crate) reported_vips: Vec<IpAddr>,
    pub(crate) overwrites: Option<Overwrites>,
}

/// How another controller has replaced the status of a Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Overwrites {
    pub(crate) count: u32,
    /// What it wrote last. `None` if it removed all addresses.
    pub(crate) address: Option<IpAddr>,
}

/// The desired state of all Services on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DesiredServices {
    /// The VIPs that this node serves if it is elected.
    pub claims: ServiceClaims,
    /// The leases besides the global one, each with its eligible nodes; `None` if all nodes are eligible.
    pub leases: Map<ObjectName, Option<BTreeSet<String>>>,
    /// The result for each Service.
    pub verdicts: Map<ObjectName, Arc<ServiceVerdict>>,
    /// Addresses that no Service can have, as this host sees it.
    pub reserved: Map<IpAddr, ReservedBy>,
    /// Those of them that a pool can open to Services.
    pub node_addresses: NodeAddresses,
    /// Whether an initial list is still outstanding.
    pub is_incomplete: bool,
}

impl DesiredServices {
    /// All verdicts, the oldest Service's first.
    pub fn by_age(&self) -> Vec<&Arc<ServiceVerdict>> {
        let mut all: Vec<_> = self.verdicts.values().collect();
        // The sort is stable, so Services of the same age stay in the order of their names.
        all.sort_by_key(|verdict| verdict.request.created);
        all
    }

    /// The claims of one Service, in the order of its addresses.
    pub(crate) fn claims_of<'a>(&'a self, verdict: &'a ServiceVerdict) -> impl Iterator<Item = &'a Claim> {
        let shared = verdict.request.addresses.iter().filter_map(|address| self.claims.get(&Vip::new(*address)));
        let is_own = |claim: &&Claim| matches!(&claim.owner, Owner::Service(name) if *name == verdict.name);
        shared.flat_map(|claims| claims.iter()).filter(is_own)
    }
}

/// The owner of a reserved address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReservedBy {
    /// An API server. All nodes know these addresses.
    ApiServer,
    /// A Service, as its ClusterIP. All nodes know these addresses.
    ClusterIp,
    /// A BGP peer or gateway of this node.
    Router,
    /// The control plane. Workers may not know its VIPs.
    ControlPlane,
    /// A node, or another host on the LAN.
    Node,
}

impl ReservedBy {
    /// A phrase that follows the address.
    pub(crate) const fn phrase(self) -> &'static str {
        match self {
            Self::ApiServer => "belongs to an API server",
            Self::ClusterIp => "is a Service's ClusterIP",
            Self::Router => "belongs to a router",
            Self::ControlPlane => "is a control-plane VIP",
            Self::Node => "belongs to a node",
        }
    }
}

/// The result of reconciling one Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceVerdict {
    /// The namespace and name.
    pub name: ObjectName,
    /// The parsed request.
    pub request: Arc<ServiceRequest>,
    /// What it asks of the pools, if they are declared by objects.
    pub pool_request: Option<Arc<PoolRequest>>,
    /// The accepted addresses.
    pub addresses: Vec<IpAddr>,
    /// The interface that they are bound to.
    pub interface: Interface,
    /// Which nodes serve it.
    pub nodes: Nodes,
    /// The addresses that this node is eligible to serve, before leader election.
    pub served: Vec<IpAddr>,
    /// Why some or all addresses are not served.
    pub unserved_reason: Option<UnservedReason>,
    /// Validation errors.
    pub refusals: Vec<Message>,
    pub evidence: Evidence,
    /// Whether the status needs an update.
    pub is_status_wrong: bool,
    /// Whether all `served` addresses are bound on this node, or need no binding.
    pub is_served_here: bool,
    /// Whether it has policy Local, and an endpoint on this node that is serving, even if it is terminating.
    pub has_local_endpoint: bool,
    /// Whether the allocator has to create or update its allocation.
    pub needs_address: bool,
    /// Whether it is being deleted, and waits for the cloud provider that vipcast replaces.
    pub awaits_cleanup: bool,
}

impl ServiceVerdict {
    /// The addresses that no other Service may be given. If the status is their record, that includes refused ones.
    pub(crate) fn assigned(&self) -> Vec<IpAddr> {
        if self.pool_request.is_some() && !self.lists_nodes() {
            return self.request.ingress.clone();
        }
        // The probe of a new address may still fail.
        let former = self.request.former_addresses.iter().filter(|address| !self.addresses.contains(address));
        self.addresses.iter().chain(former).copied().collect()
    }

    /// Whether its status is another controller's list of nodes, which an allocation replaces.
    pub(crate) fn lists_nodes(&self) -> bool {
        !self.evidence.listed_nodes.is_empty()
    }

    /// Whether `unserved_reason` applies to all nodes.
    pub(crate) fn is_reason_cluster_wide(&self) -> bool {
        self.unserved_reason.as_ref().is_some_and(UnservedReason::is_cluster_wide)
    }

    pub(crate) fn age(&self) -> Age {
        Age { created: Some(self.request.created), service: self.name.clone() }
    }
}

impl ServiceVerdict {
    /// The addresses to write to the status, unless it stays as it is. kube-proxy captures the traffic of each, so one
    /// that has not been probed is left out.
    pub(crate) fn new_ingress(&self) -> Option<Vec<IpAddr>> {
        if !self.is_status_wrong {
            return None;
        }
        let request = &self.request;
        let mut ingress = self.addresses.clone();
        for unprobed in self.evidence.unannounced.iter().filter(|one| !(one.is_idle && one.is_vacant)) {
            if !request.ingress.contains(&unprobed.address) {
                ingress.retain(|address| *address != unprobed.address);
            } else if !request.is_status_ours {
                // To adopt another controller's status would vouch for the address.
                return None;
            }
        }
        // A former address leaves the status when a new one of its family enters it.
        let added: Vec<IpAddr> = ingress.iter().copied().filter(|address| !request.ingress.contains(address)).collect();
        ingress.retain(|old| !request.falls_back_to(*old) || added.iter().all(|new| new.is_ipv6() != old.is_ipv6()));
        let is_only_waiting = ingress != self.addresses && ingress == request.ingress;
        if is_only_waiting { None } else { Some(ingress) }
    }

    /// The marks of a status that has these addresses.
    pub(crate) fn marks(&self, ingress: &[IpAddr]) -> BTreeSet<Mark> {
        let mut marks: BTreeSet<Mark> = self.evidence.joined.iter().copied().map(Mark::Joined).collect();
        marks.extend(self.evidence.on_nodes.iter().copied().map(Mark::OnNode));
        marks.extend(self.evidence.listed_nodes.iter().copied().map(Mark::Listed));
        for unannounced in &self.evidence.unannounced {
            let mark = Mark::Unannounced(unannounced.address);
            if unannounced.is_idle || self.request.marks.contains(&mark) {
                marks.insert(mark);
            }
        }
        // The verdict has no evidence about an address that is on its way out, and the Service may ask for it again.
        marks.extend(self.request.marks.iter().filter(|mark| !self.addresses.contains(&mark.address())));
        let listed = marks.iter().copied().find(|mark| matches!(mark, Mark::Listed(_)));
        marks.retain(|mark| {
            ingress.contains(&mark.address()) && !matches!(mark, Mark::Confirmed(_) | Mark::Released(_))
        });
        marks.extend(IpVersion::ALL.into_iter().flat_map(|family| self.stand_ins(family, ingress)));
        // With MetalLB's objects, one mark outlasts a node list. Nothing else shows that the finalizer is ServiceLB's.
        if self.pool_request.is_some() && self.request.has_cleanup_finalizer {
            marks.extend(listed);
        }
        marks
    }

    /// The marks that stand in for the allocated address of a family while `ingress` lacks it.
    fn stand_ins(&self, family: IpVersion, ingress: &[IpAddr]) -> Vec<Mark> {
        let is_of_family = |address: &IpAddr| IpVersion::of(*address) == family;
        // Another controller's addresses are no evidence.
        let is_own = |address: &IpAddr| self.request.is_status_ours || self.addresses.contains(address);
        if ingress.iter().any(|address| is_of_family(address) && is_own(address)) {
            return Vec::new();
        }
        let mut stored = self.request.marks.iter().copied();
        let earlier = stored.find(|mark| matches!(mark, Mark::Confirmed(address) if is_of_family(address)));
        let confirmed = self.evidence.confirmed.iter().copied().find(is_of_family).map(Mark::Confirmed);
        let released = self.evidence.released.iter().copied().find(is_of_family).map(Mark::Released);
        earlier.or(confirmed).into_iter().chain(released).collect()
    }
}
