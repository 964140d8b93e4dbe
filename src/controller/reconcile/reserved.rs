//! Decides which addresses no Service can have: those of API servers, routers, nodes, the control plane and ClusterIPs.
//! Pure.
//!
//! Announcing one would divert its traffic. Node addresses are the hard case, because a Service address is on a node
//! too once it is bound, and a kubelet may report it as its own.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;

use super::admission::{Admission, ClusterNetwork};
use super::advertised::PoolObjects;
use super::results::AddressState;
use super::services::ServiceTable;
use super::{Dirty, HostState, ReservedBy};
use crate::index::AddressIndex;
use crate::request::evidence::Mark;
use vipcast_base::vip::{Interface, ObjectName, Vip};
use vipcast_settings::ServicesConfig;

/// The state that only reservations depend on. An edit marks the addresses that it affects.
#[derive(Clone, Debug, Default)]
pub(super) struct Reservations {
    /// The ClusterIPs of all Services, of every type.
    cluster_ips: AddressIndex,
    api_servers: BTreeSet<IpAddr>,
    /// The Service addresses of the previous reconciliation, which may still be bound.
    previous_addresses: BTreeSet<IpAddr>,
    /// Addresses that the host had while no Service used them. They stay reserved if a Service requests them later.
    host_addresses: BTreeSet<IpAddr>,
}

impl Reservations {
    pub(super) fn set_cluster_ips(&mut self, service: &ObjectName, texts: &[String], dirty: &mut Dirty) {
        // A headless Service has no ClusterIP.
        let cluster_ips = texts.iter().filter_map(|text| text.parse().ok());
        let changed = self.cluster_ips.put(service, cluster_ips.collect());
        dirty.addresses.extend(changed);
    }

    pub(super) fn set_api_servers(&mut self, api_servers: BTreeSet<IpAddr>, dirty: &mut Dirty) {
        dirty.addresses.extend(api_servers.symmetric_difference(&self.api_servers));
        self.api_servers = api_servers;
    }

    /// Remembers an address that the host has while it is in no Service's status, which shows that it is the host's own.
    pub(super) fn note_host_address(&mut self, address: IpAddr, host: &HostState, services: &ServiceTable) {
        let is_in_status = services.requests_with(address).any(|request| request.ingress.contains(&address));
        if host.addresses.contains(&address) && !is_in_status {
            self.host_addresses.insert(address);
        }
    }

    /// Remembers for the next reconciliation whether a Service has been granted an address that vipcast may bind.
    pub(super) fn note_accepted(&mut self, address: IpAddr, is_accepted: bool, host: &HostState, next: &mut Dirty) {
        let previous = &mut self.previous_addresses;
        let is_changed = if is_accepted { previous.insert(address) } else { previous.remove(&address) };
        // `is_node_address` depends on this, so the next reconciliation has to check the address again.
        if is_changed && (host.addresses.contains(&address) || host.is_in_node_status(address)) {
            next.addresses.insert(address);
        }
    }
}

/// Everything that decides whether an address is reserved.
pub(super) struct Reserved<'a> {
    pub(super) state: &'a Reservations,
    pub(super) config: &'a ServicesConfig,
    pub(super) host: &'a HostState,
    pub(super) services: &'a ServiceTable,
    pub(super) admission: &'a Admission,
    pub(super) pooled: Option<&'a PoolObjects>,
}

impl Reserved<'_> {
    /// Marks the addresses whose reservation may differ on `host`. `new_addresses` are those that no status has yet.
    pub(super) fn mark_changes(&self, host: &HostState, new_addresses: &BTreeSet<IpAddr>, dirty: &mut Dirty) {
        let before = self.host;
        for subnet in host.cluster.subnets.changed_keys(&before.cluster.subnets) {
            dirty.addresses.extend(self.services.by_address().keys().filter(|address| subnet.contains(**address)));
        }
        let nodes = host.nodes.clone().unwrap_or_default();
        dirty.addresses.extend(nodes.changed_keys(&before.nodes.clone().unwrap_or_default()));
        dirty.addresses.extend(host.addresses.changed_keys(&before.addresses));
        dirty.addresses.extend(host.floating.changed_keys(&before.floating));
        dirty.addresses.extend(host.loopback.changed_keys(&before.loopback));
        dirty.addresses.extend(host.vacant_vips.changed_keys(&before.vacant_vips));
        dirty.addresses.extend(host.bound.changed_keys(&before.bound).map(|vip| vip.address()));
        dirty.addresses.extend(host.cluster.addresses.changed_keys(&before.cluster.addresses));
        dirty.addresses.extend(host.cluster.floating.changed_keys(&before.cluster.floating));
        dirty.addresses.extend(host.cluster.shared_loopback.changed_keys(&before.cluster.shared_loopback));
        // The addresses of Nodes decide which parts of a pod network are a LAN.
        let has_other_lans = host.nodes != before.nodes && !host.cluster.networks.is_empty();
        if has_other_lans || host.cluster.networks != before.cluster.networks {
            dirty.addresses.extend(new_addresses);
        }
        dirty.addresses.extend(host.reserved.changed_keys(&before.reserved));
        dirty.addresses.extend(host.answered_elsewhere.changed_keys(&before.answered_elsewhere));
    }

    /// Why no Service can have an address.
    pub(super) fn reserved_by(&self, address: IpAddr) -> Option<ReservedBy> {
        let is_kept = || self.services.address_state(address) == AddressState::Kept;
        // These come from the node's run-time state, such as its routers.
        let on_host = self.host.reserved.get(&address).copied();
        if self.state.api_servers.contains(&address) || on_host == Some(ReservedBy::ApiServer) {
            // A kubeconfig or an API server may name the VIP that a Service shares.
            let is_shared_vip = self.is_named_as_vip(address) && is_kept();
            return Some(if is_shared_vip { ReservedBy::ControlPlane } else { ReservedBy::ApiServer });
        }
        if on_host.is_some() {
            return on_host;
        }
        // If nobody else announces the address, it is an ordinary one of the Service that has it.
        if self.config.reserved.contains(&address) && !(self.host.vacant_vips.contains(&address) && is_kept()) {
            return Some(ReservedBy::ControlPlane);
        }
        if let Some(reserved_by) = self.cluster_reservation(address) {
            return Some(reserved_by);
        }
        // A pool must avoid all ClusterIPs. Without one, only those that a Service requests matter.
        let has_pools = self.config.pool.is_some() || self.pooled.is_some();
        if self.state.cluster_ips.by_address.contains(&address)
            && (has_pools || self.services.address_state(address) != AddressState::Unused)
        {
            return Some(ReservedBy::ClusterIp);
        }
        if self.admission.is_broadcast(address) || self.is_marked_on_node(address) || self.is_node_address(address) {
            return Some(ReservedBy::Node);
        }
        None
    }

    /// Whether the options of any process name an address as a control-plane VIP.
    fn is_named_as_vip(&self, address: IpAddr) -> bool {
        let reasons = [self.host.reserved.get(&address), self.host.cluster.addresses.get(&address)];
        reasons.contains(&Some(&ReservedBy::ControlPlane)) || self.config.reserved.contains(&address)
    }

    /// Why every node refuses an address, according to the cluster-wide list.
    pub(super) fn cluster_reservation(&self, address: IpAddr) -> Option<ReservedBy> {
        let reserved_by = *self.host.cluster.addresses.get(&address)?;
        // A node cannot tell its own addresses from those that kube-vip has bound for a Service.
        if reserved_by == ReservedBy::Node
            && (self.services.address_state(address) == AddressState::Kept
                || self.is_pooled_floating_ip(address)
                || self.is_on_loopback_for_services(address))
        {
            return None;
        }
        Some(reserved_by)
    }

    /// Refuses a new address in a pod or Service network, unless the administrator has put it into the Service's pool.
    pub(super) fn network_refusal(&self, service: &ObjectName, address: IpAddr) -> Option<String> {
        if self.services.address_state(address) == AddressState::Kept {
            return None;
        }
        let mut covering = self.host.cluster.networks.iter().filter(|(network, _)| network.contains(address));
        let (network, kind) = covering.find(|(network, kind)| !self.is_overridden(**network, **kind, address))?;
        let (namespace, _) = service.parts();
        if self.admission.pool.offers(namespace, address) {
            return None;
        }
        Some(match kind {
            ClusterNetwork::Pods | ClusterNetwork::PodCidr => format!("is in the pod network {network}"),
            ClusterNetwork::Services => format!("is in the Service network {network}"),
        })
    }

    /// Whether an address of `network` belongs to the nodes' LAN instead. kubeadm's pod network often covers that.
    fn is_overridden(&self, network: IpNetwork, kind: ClusterNetwork, address: IpAddr) -> bool {
        let Some(lan) = self.lan_of(address) else { return false };
        match kind {
            ClusterNetwork::PodCidr => true,
            // The administrator can set a part of the LAN aside for pods.
            ClusterNetwork::Pods => network.prefix() <= lan.prefix(),
            ClusterNetwork::Services => false,
        }
    }

    /// The most specific subnet of any node that contains an address, if a Node's own address is in it too. That
    /// rules out the subnet of a bridge for pods.
    fn lan_of(&self, address: IpAddr) -> Option<IpNetwork> {
        let subnets = self.host.cluster.subnets.iter().filter(|subnet| subnet.contains(address));
        let subnet = *subnets.max_by_key(|subnet| subnet.prefix())?;
        let has_node = self.host.nodes.as_ref()?.iter().any(|node| subnet.contains(*node));
        has_node.then_some(subnet)
    }

    /// Whether the administrator has both configured a floating IP on nodes and put it into an IPAddressPool.
    fn is_pooled_floating_ip(&self, address: IpAddr) -> bool {
        let is_floating = self.host.floating.contains(&address) || self.host.cluster.floating.contains(&address);
        // In another form it is not allocated, but stays with a Service that has it.
        let is_inherited =
            self.services.address_state(address) == AddressState::Kept && !self.host.is_in_node_status(address);
        (is_floating || is_inherited) && self.pooled.is_some_and(|pooled| pooled.model.pool_of(address).is_some())
    }

    /// Whether the administrator has put an address on the hosts' `lo` for Services, as hosting providers ask for with
    /// BGP. A node's own address looks the same, but is in no status, and no other node has it.
    fn is_on_loopback_for_services(&self, address: IpAddr) -> bool {
        let is_shared = self.host.cluster.shared_loopback.contains(&address);
        if !(is_shared || self.host.loopback.contains(&address)) || self.host.is_in_node_status(address) {
            return false;
        }
        let is_kept = self.services.address_state(address) == AddressState::Kept;
        if let Some(pooled) = self.pooled {
            return is_kept || (is_shared && pooled.model.pool_of(address).is_some());
        }

        // Binding the address would replace the administrator's, and unbinding would remove it.
        if self.config.interface != Interface::None {
            return false;
        }
        is_kept || (is_shared && self.admission.pool.all().iter().any(|pool| pool.spans(address)))
    }

    /// Like [`Self::reserved_by`], but includes the addresses that only the pool has to avoid.
    pub(super) fn published_reservation(&self, address: IpAddr, is_incomplete: bool) -> Option<ReservedBy> {
        // A Service may still request these: another host answers for them, another controller's Service has them, or
        // they name a subnet. They are left out until all initial lists have arrived.
        let is_unavailable =
            self.host.answered_elsewhere.contains_key(&address) || self.admission.is_unavailable(address);
        if is_unavailable && !is_incomplete {
            return Some(ReservedBy::Node);
        }
        self.reserved_by(address)
    }

    /// Every address that may be reserved.
    pub(super) fn reservable_addresses(&self) -> Vec<IpAddr> {
        let host = self.host;
        let mut addresses: Vec<IpAddr> = self.admission.broadcasts().chain(self.admission.unavailable()).collect();
        addresses.extend(&self.state.api_servers);
        addresses.extend(&self.config.reserved);
        addresses.extend(self.state.cluster_ips.by_address.keys());
        addresses.extend(&host.addresses);
        addresses.extend(host.nodes.iter().flatten());
        addresses.extend(host.cluster.addresses.keys());
        addresses.extend(host.reserved.keys());
        addresses.extend(host.answered_elsewhere.keys());
        addresses
    }

    /// Whether an address belongs to this host or to a Node, and not to a Service.
    fn is_node_address(&self, address: IpAddr) -> bool {
        let host = self.host;
        // vipcast has bound it for a Service, or may have done so since `host` was read.
        if host.bound.contains(&Vip::new(address)) || self.state.previous_addresses.contains(&address) {
            return false;
        }

        if self.is_on_loopback_for_services(address) {
            return false;
        }

        // Addresses left by kube-vip carry no mark. One counts as left over if it looks like a VIP, has been in a
        // Service's status whenever the host had it, and is reported by no Node. Any other address of the host is its own.
        let is_in_node_status = self.host.is_in_node_status(address);
        let is_leftover =
            host.floating.contains(&address) && !self.state.host_addresses.contains(&address) && !is_in_node_status;
        if host.addresses.contains(&address) && !is_leftover && !self.is_pooled_floating_ip(address) {
            return true;
        }

        // An assigned address stays with its Service even if a kubelet reports it as a node address.
        is_in_node_status && !self.is_assigned_to_service(address)
    }

    /// Whether vipcast or a pool has assigned an address. Other controllers, such as k3s's, put the addresses of nodes
    /// into a status.
    fn is_assigned_to_service(&self, address: IpAddr) -> bool {
        let mut assigned_requests = self
            .services
            .requests_with(address)
            .filter(|request| request.is_status_ours || self.is_pooled_floating_ip(address));
        assigned_requests.any(|request| request.addresses.contains(&address) && request.ingress.contains(&address))
    }

    /// Whether the status of any Service records that an address is a node's.
    pub(super) fn is_marked_on_node(&self, address: IpAddr) -> bool {
        self.services.requests_with(address).any(|request| request.marks.contains(&Mark::OnNode(address)))
    }

    /// Whether an address is reserved only because a node has it. The API server of a node shares its address.
    pub(super) fn is_only_a_nodes(&self, address: IpAddr) -> bool {
        let Some(reserved_by) = self.reserved_by(address) else { return false };
        let host = self.host;
        let reasons = [Some(&reserved_by), host.reserved.get(&address), host.cluster.addresses.get(&address)];
        let mut reasons = reasons.into_iter().flatten();
        reasons.all(|reason| matches!(reason, ReservedBy::Node | ReservedBy::ApiServer))
            && !self.config.reserved.contains(&address)
    }

    /// Whether the allocator may consider an address for the pools that list ports.
    pub(super) fn is_allocatable_node_address(&self, address: IpAddr) -> bool {
        self.host.is_in_node_status(address) && self.is_only_a_nodes(address) && !self.admission.is_unavailable(address)
    }
}
