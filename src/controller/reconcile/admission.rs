//! Decides whether a Service may use an address, apart from port conflicts. Performs no I/O.
//!
//! A *refusal* is the reason why it may not, worded to follow the address in an Event. There are two sets of rules:
//!
//! - Addresses that would break the LAN or another load balancer are always refused.
//! - A control-plane VIP may be shared only on other ports, and by a new Service only if that is enabled.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;

use super::ReservedBy;
use super::sharing::shown_to;
use crate::index::AddressIndex;
use crate::pools::config_map::Pool;
use crate::request::evidence::Mark;
use crate::request::{ServiceObject, ServiceRequest, TCP};
use vipcast_base::annotations::SHARE_WITH;
use vipcast_base::keyed::{Map, Set};
use vipcast_base::vip::ObjectName;
use vipcast_settings::listed;

/// The prefix lengths of point-to-point subnets (RFC 3021, RFC 6164).
const POINT_TO_POINT_V4: u8 = 31;
const POINT_TO_POINT_V6: u8 = 127;

/// What the nodes and the cluster's networks use. All nodes have the same list. A copy is cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterReserved {
    /// The addresses and routers of all nodes, and the control-plane VIPs.
    pub(crate) addresses: Map<IpAddr, ReservedBy>,
    /// The addresses of nodes that look like a provider's floating IP.
    pub(crate) floating: Set<IpAddr>,
    /// The addresses on `lo` or a dummy interface that identify no single node, because several or all have them.
    pub(crate) shared_loopback: Set<IpAddr>,
    pub(crate) networks: Map<IpNetwork, ClusterNetwork>,
    /// The subnets that any node is attached to.
    pub(crate) subnets: Set<IpNetwork>,
    /// The names and host names of the Nodes. Empty if the account cannot list them.
    pub(crate) node_names: Set<String>,
    /// Whether any node implements Services with IPVS.
    pub(crate) has_ipvs: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClusterNetwork {
    /// A network that the administrator has configured.
    Pods,
    /// The `podCIDR` of a Node. A CNI plugin with its own ranges does not use it.
    PodCidr,
    Services,
}

/// The cluster and host state that restricts addresses.
#[derive(Clone, Debug, Default)]
pub(crate) struct Admission {
    /// The subnets that this host is attached to.
    pub(crate) subnets: BTreeSet<IpNetwork>,
    /// The TCP ports in use on the control-plane VIPs.
    pub(crate) control_plane_ports: BTreeSet<u16>,
    /// Whether a new Service may use the other ports.
    pub(crate) shares_control_plane_vip: bool,
    /// Whether a new address has to pass a conflict probe before it appears in a status.
    pub(crate) probes_lan: bool,
    /// The pool ConfigMap, which enables strict mode.
    pub(crate) pool: Pool,
    /// Whether the first read of the pool is still outstanding.
    pub(crate) awaits_pool: bool,
    /// The value of the [`SHARE_WITH`] annotation of each Service that has one.
    share_annotations: BTreeMap<ObjectName, String>,
    /// The status addresses of Services that vipcast does not manage.
    foreign_addresses: AddressIndex,
}

impl Admission {
    /// Adds or updates a Service. Returns the addresses that another load balancer has gained or lost.
    pub(crate) fn apply(&mut self, name: &ObjectName, object: &ServiceObject, is_managed: bool) -> Vec<IpAddr> {
        match object.annotations.get(SHARE_WITH) {
            Some(namespaces) => self.share_annotations.insert(name.clone(), namespaces.clone()),
            None => self.share_annotations.remove(name),
        };
        let foreign = if is_managed { Vec::new() } else { object.ingress() };
        self.foreign_addresses.put(name, foreign)
    }

    /// Removes a Service. Returns the addresses that another load balancer has lost.
    pub(crate) fn remove(&mut self, name: &ObjectName) -> Vec<IpAddr> {
        self.share_annotations.remove(name);
        self.foreign_addresses.put(name, Vec::new())
    }

    /// The Services to which another load balancer has assigned an address.
    pub(super) fn foreign_users(&self, address: IpAddr) -> &[ObjectName] {
        self.foreign_addresses.by_address.get(&address)
    }

    /// The subnets that have a network and a broadcast address. Point-to-point subnets have neither.
    fn broadcast_subnets(&self) -> impl Iterator<Item = &IpNetwork> {
        self.subnets.iter().filter(|subnet| {
            let point_to_point_prefix = if subnet.is_ipv4() { POINT_TO_POINT_V4 } else { POINT_TO_POINT_V6 };
            subnet.prefix() < point_to_point_prefix
        })
    }

    /// The broadcast addresses of this host's subnets.
    pub(crate) fn broadcasts(&self) -> impl Iterator<Item = IpAddr> {
        self.broadcast_subnets().filter(|subnet| subnet.is_ipv4()).map(|subnet| subnet.broadcast())
    }

    pub(crate) fn is_broadcast(&self, address: IpAddr) -> bool {
        self.broadcasts().any(|broadcast| broadcast == address)
    }

    fn is_network_address(&self, address: IpAddr) -> bool {
        self.broadcast_subnets().any(|subnet| subnet.network() == address)
    }

    /// The addresses that are not assigned to any further Service.
    pub(crate) fn unavailable(&self) -> impl Iterator<Item = IpAddr> {
        self.broadcast_subnets().map(|subnet| subnet.network()).chain(self.foreign_addresses.by_address.keys().copied())
    }

    /// Whether an address is among [`Self::unavailable`].
    pub(crate) fn is_unavailable(&self, address: IpAddr) -> bool {
        self.is_network_address(address) || self.foreign_addresses.by_address.contains(&address)
    }

    /// Whether `service` lets the Services in `namespace` share its addresses.
    pub(super) fn shares_with(&self, service: &ObjectName, namespace: &str) -> bool {
        let allowed = self.share_annotations.get(service).map_or("", String::as_str);
        listed(allowed).any(|entry| entry == namespace || entry == "*")
    }

    /// Why a Service cannot share a control-plane VIP, as a phrase that follows the address. kube-vip has no such
    /// rules, so only the ports count for a Service that has the VIP in its status.
    pub(crate) fn control_plane_refusal(&self, request: &ServiceRequest, address: IpAddr) -> Option<String> {
        let is_new = !has_vip(request, address);
        if is_new && !self.shares_control_plane_vip {
            return Some("is a control-plane VIP".to_owned());
        }
        if is_new && request.is_local {
            return Some(
                "is a control-plane VIP, which cannot follow the pods of externalTrafficPolicy Local".to_owned(),
            );
        }
        let used_ports = &self.control_plane_ports;
        let port = request.ports.iter().find(|port| port.protocol == TCP && used_ports.contains(&port.port))?;
        Some(format!("is a control-plane VIP that already uses port {}/TCP", port.port))
    }

    /// The remedy for a refused address.
    pub(crate) fn remedy(
        &self,
        reserved_by: Option<ReservedBy>,
        request: &ServiceRequest,
        address: IpAddr,
    ) -> &'static str {
        let is_new_vip = reserved_by == Some(ReservedBy::ControlPlane) && !has_vip(request, address);
        let needs_sharing = is_new_vip && !self.shares_control_plane_vip;
        match (needs_sharing, request.is_local) {
            (false, _) => "choose a different address",
            (true, false) => "choose a different address, or set svc_share_control_plane_vip=true on all nodes",
            (true, true) => {
                "choose a different address, or set svc_share_control_plane_vip=true on all nodes and use \
                 externalTrafficPolicy Cluster"
            }
        }
    }

    /// Why a Service cannot use an address, as a phrase that follows the address.
    pub(crate) fn refusal(&self, name: &ObjectName, request: &ServiceRequest, address: IpAddr) -> Option<String> {
        if self.is_broadcast(address) {
            return Some("is the broadcast address of a node's subnet".to_owned());
        }

        // The remaining rules apply only to new addresses: a Service keeps one that is already in its status.
        if request.ingress.contains(&address) {
            return None;
        }
        if self.is_network_address(address) {
            return Some("is the network address of a node's subnet".to_owned());
        }
        let other = shown_to(name, self.foreign_users(address).first()?);
        Some(format!("is assigned to {other} by another load balancer"))
    }
}

/// Whether a Service has a control-plane VIP in its status, and has not got it as the address of a node.
fn has_vip(request: &ServiceRequest, address: IpAddr) -> bool {
    request.ingress.contains(&address) && !request.marks.contains(&Mark::OnNode(address))
}
