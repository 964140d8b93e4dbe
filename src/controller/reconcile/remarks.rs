//! Finds what is wrong with a Service apart from its refusals. Performs no I/O.
//!
//! Nothing here changes what is announced.

use std::net::IpAddr;

use super::output::Remarks;
use super::serving::ServiceContext;
use super::{ServiceCache, UnservedReason};
use crate::findings::{
    IGNORED_INPUT, NOT_ADVERTISED, OUTSIDE_POOL, OUTSIDE_SUBNET, ROUTED_IN_SUBNET, UNKNOWN_NODE, WRONG_INTERFACE,
    from_message, service_error, service_warning,
};
use crate::pools::renumbering::Renumbering;
use vipcast_base::annotations::{ADDRESSES, INTERFACE, PREFERRED_NODES};
use vipcast_base::findings::{Finding, Kind, Severity};
use vipcast_base::ip_version::IpVersion;
use vipcast_base::message::Message;
use vipcast_base::vip::{Interface, ObjectName};

impl ServiceCache {
    /// The remarks about a Service that has these `addresses`.
    pub(super) fn remarks(
        &self,
        service: ServiceContext<'_>,
        addresses: &[IpAddr],
        unserved_reason: Option<&UnservedReason>,
    ) -> Remarks {
        let ServiceContext { name, request, advertised, .. } = service;
        let mut remarks = Remarks { overwrites: self.overwrites.get(name).copied(), ..Remarks::default() };

        let mut unadvertised = advertised.and_then(|advertised| advertised.explain_unknown_peers());
        if let Some(advertised) = advertised
            && request.is_local
        {
            let mut nodes = self.readiness(name, addresses).nodes().clone();
            unadvertised = unadvertised.or_else(|| advertised.explain_excluded(&nodes));
            if !advertised.has_l2() {
                nodes.retain(|node| advertised.has_route_from(node));
                remarks.local_advertisers = Some(nodes);
            }
        }
        if let Some(reason) = unadvertised {
            remarks.findings.push(service_error(NOT_ADVERTISED, name, &reason));
        } else {
            remarks.findings.extend(unserved_reason.and_then(|reason| reason.finding(name)));
        }

        remarks.findings.extend(addresses.iter().filter_map(|address| self.check_subnet(service, *address)));
        remarks.findings.extend(addresses.iter().filter_map(|address| self.check_routed(service, *address)));
        remarks.findings.extend(self.check_preferred_nodes(name));
        remarks.reported_vips.extend(addresses.iter().filter(|address| self.is_reported_vip(service, **address)));
        remarks
    }

    /// Whether a Node reports an address that vipcast binds. It binds none of MetalLB's pools, and no reserved one.
    fn is_reported_vip(&self, service: ServiceContext<'_>, address: IpAddr) -> bool {
        self.host.is_in_node_status(address)
            && self.pooled.is_none()
            && self.interfaces.primary(service, Some(address)) != Interface::None
            && self.reserved().reserved_by(address).is_none()
    }

    /// Warns of the `settled` addresses that are outside the pools, and of one that cannot be renumbered.
    pub(super) fn check_pool(
        &self,
        service: ServiceContext<'_>,
        settled: &[IpAddr],
        renumbering: Option<Renumbering>,
    ) -> Vec<Finding> {
        let mut messages = self.outside_pool(service, settled);
        if let Some(Renumbering { old, new: Err(obstacle) }) = renumbering {
            messages.push(Renumbering::message(old, obstacle));
        }
        messages.iter().map(|text| service_warning(OUTSIDE_POOL, service.name, text)).collect()
    }

    pub(super) fn check_ignored_input(&self, name: &ObjectName, is_down: bool) -> impl Iterator<Item = Finding> {
        let severity = if is_down { Severity::Warning } else { Severity::Advice };
        let messages = self.options.ignored.get(name).into_iter().flatten();
        messages.map(move |text| from_message(severity, IGNORED_INPUT, Kind::Service.named(name), text))
    }

    /// Reports missing endpoints at the addresses of nodes. Only the diagnosis knows which node has each address.
    pub(super) fn check_endpoints_on_nodes(
        &self,
        service: ServiceContext<'_>,
        on_nodes: &[IpAddr],
        remarks: &mut Remarks,
    ) {
        for &address in on_nodes {
            let readiness = self.readiness(service.name, &[address]);
            let obstacle = self.obstacle(&readiness, service.request, address);
            if let Some(finding) = obstacle.and_then(|reason| reason.finding(service.name)) {
                remarks.findings.push(finding);
            } else if service.request.is_local {
                remarks.local_endpoints.push((address, readiness.nodes().clone()));
            }
        }
    }

    /// A message for each address that an edit of the pools has left outside them.
    fn outside_pool(&self, service: ServiceContext<'_>, addresses: &[IpAddr]) -> Vec<Message> {
        let pool = &self.admission.pool;
        if self.pooled.is_some() {
            return self.pool_warnings(addresses);
        }
        if pool.is_strict() {
            return self.boundary_warnings(service.name, service.request, addresses);
        }

        // An address that the owner has chosen need not be in a pool.
        let Some(record) = self.records.get(service.name) else { return Vec::new() };
        let (namespace, _) = service.name.parts();
        let mut messages = Vec::new();
        for &address in addresses {
            if record.pinned != Some(address) && !pool.offers(namespace, address) && pool.lacks(address) {
                messages.push(Message::new(
                    format!("{address} is no longer in a pool but stays assigned"),
                    format!("add it to the pool, or remove {ADDRESSES} and spec.loadBalancerIP to get another address"),
                ));
            }
        }
        messages
    }

    /// Warns if no host would send ARP or NDP requests for an address to the interface that announces it.
    fn check_subnet(&self, service: ServiceContext<'_>, address: IpAddr) -> Option<Finding> {
        let default = self.interfaces.default_lan.as_ref()?;
        let has_route = service.advertised.is_some_and(|advertised| advertised.has_bgp());
        // A DHCP server knows its own subnet, and a reserved address is a shared control-plane VIP.
        if has_route || !service.request.dhcp_requests.is_empty() || self.reserved().reserved_by(address).is_some() {
            return None;
        }
        let interface = match self.interfaces.primary(service, Some(address)) {
            Interface::Named(name) => name,
            Interface::Usual => default.clone(),
            Interface::None => return None,
        };

        // An interface without a subnet of this family may be on any network.
        let is_numbered = self.interfaces.is_numbered(&interface, IpVersion::of(address));
        if !is_numbered || self.interfaces.attached(address, |name| *name == *interface).is_some() {
            return None;
        }

        if let Some(attached) = self.interfaces.attached(address, |_| true) {
            let remedy = match service.advertised {
                Some(_) if service.request.interface.is_none() => "list that in the L2Advertisement".to_owned(),
                Some(_) | None => format!("set {INTERFACE} to auto"),
            };
            let message =
                Message::new(format!("{address} is announced on {interface}, but its subnet is on {attached}"), remedy);
            return Some(service_warning(WRONG_INTERFACE, service.name, &message));
        }

        // Naming the interface confirms that a router delivers the address there.
        let subnets = &self.host.cluster.subnets;
        let may_be_attached = subnets.is_empty() || subnets.iter().any(|subnet| subnet.contains(address));
        if may_be_attached || service.request.interface.is_some() {
            return None;
        }
        let message = Message::new(
            format!("{address} is in no node's subnet, so clients send no ARP or NDP requests for it"),
            format!(
                "use an address of the nodes' subnet or, if a router delivers it, name the interface in {INTERFACE}"
            ),
        );
        Some(service_warning(OUTSIDE_SUBNET, service.name, &message))
    }

    /// Warns if nothing answers the ARP or NDP requests that the nodes' neighbours send for a routed address.
    fn check_routed(&self, service: ServiceContext<'_>, address: IpAddr) -> Option<Finding> {
        let (is_only_routed, alternative) = match service.advertised {
            Some(advertised) => (advertised.has_bgp() && !advertised.has_l2(), "add an L2Advertisement"),
            None => (
                self.config.interface == Interface::None,
                "announce Services with --arp, and set --interface to the LAN interface",
            ),
        };
        if !is_only_routed {
            return None;
        }
        let subnet = self.host.cluster.subnets.iter().find(|subnet| subnet.contains(address))?;
        // A reserved address is a shared control-plane VIP, or a node's own.
        if self.reserved().reserved_by(address).is_some() {
            return None;
        }
        let message = Message::new(
            format!(
                "{address} is only routed, but lies in the nodes' subnet {subnet}, whose hosts get no answer \
                 to ARP or NDP"
            ),
            format!("use addresses outside that subnet, or {alternative}"),
        );
        Some(service_warning(ROUTED_IN_SUBNET, service.name, &message))
    }

    fn check_preferred_nodes(&self, name: &ObjectName) -> Option<Finding> {
        let known = &self.host.cluster.node_names;
        let preferred = self.options.hints.get(name)?.preferred.iter().map(String::as_str);
        let unknown: Vec<&str> = preferred.filter(|node| !known.contains(*node)).collect();
        if known.is_empty() || unknown.is_empty() {
            return None;
        }
        let names = unknown.join(" or ");
        let message = Message::new(
            format!("{PREFERRED_NODES}: no Node is named {names}"),
            "use the names from kubectl get nodes",
        );
        Some(service_warning(UNKNOWN_NODE, name, &message))
    }
}
