//! Derives the verdict of one Service whose addresses have been admitted.
//!
//! Each step narrows the addresses: the *requested* ones that pass all rules are *admitted*, those of them that no
//! other host answers for are the verdict's `addresses`, and those that this node is eligible to announce are `served`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use super::ServiceCache;
use super::addresses::AdmittedService;
use super::endpoints::EndpointSync;
use super::results::Evaluation;
use super::serving::{ServiceClaimSet, ServiceContext};
use crate::base::annotations::{ADDRESSES, EGRESS, INTERFACE, PREFERRED_NODES, VLAN};
use crate::base::findings::{Finding, Kind, Severity};
use crate::base::message::Message;
use crate::base::vip::{Claim, Interface, Nodes, ObjectName, Vip};
use crate::controller::evidence::{Evidence, Unannounced};
use crate::controller::findings::{
    IGNORED_INPUT, NOT_ADVERTISED, OUTSIDE_POOL, OUTSIDE_SUBNET, ROUTED_IN_SUBNET, UNKNOWN_NODE, WRONG_INTERFACE,
    from_message, service_error, service_warning,
};
use crate::controller::ipam::choice::Applicant;
use crate::controller::ipam::renumbering::Renumbering;
use crate::controller::needs::{Holder, ServiceNeeds};
use crate::controller::reconciled::Remarks;
use crate::controller::{AddressSource, ReservedBy, ServiceRequest, ServiceVerdict, UnservedReason};
use crate::ownership::placement::demand::Demand;

/// How the status of a Service relates to its addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StatusState {
    /// It is right, or vipcast does not write it.
    Settled,
    /// It has to be written.
    Outdated,
    /// It is outdated, but the host that answers for one of its addresses may be the node that still serves it.
    ServedElsewhere,
}

impl ServiceCache {
    /// Computes the claims, the demands and the verdict of one Service.
    pub(super) fn evaluate_service(&self, service: &AdmittedService<'_>) -> Evaluation {
        let pooled = self.pooled.as_ref();
        let AdmittedService { name, request, addresses: ref admitted, ref on_nodes, .. } = *service;
        let pool_request = pooled.and_then(|pooled| pooled.requests.get(name));
        let (namespace, _) = name.parts();
        let applicant = pool_request.map(|pool_request| Applicant { namespace, request, pool_request, admitted });
        let is_only_on_nodes = !on_nodes.is_empty() && on_nodes == admitted;
        let advertisable = if is_only_on_nodes { None } else { pooled.zip(applicant.as_ref()) };
        let advertised = advertisable.map(|(pooled, one)| pooled.advertised(one, &self.host.node));

        // Any node may report on a Service that has nothing to announce, and routes need no election.
        let is_only_routed = advertised.as_ref().is_some_and(|advertised| !advertised.has_l2());
        let nodes =
            if admitted.is_empty() || is_only_on_nodes || is_only_routed { &Nodes::All } else { &service.nodes };
        let context = ServiceContext { name, request, nodes, advertised: advertised.as_ref() };
        let mut claim_set = self.build_claim_set(context, admitted);
        let ServiceClaimSet { claims, demands, .. } = &mut claim_set;
        defer_to_holders(claims, demands, &service.other_nodes, &service.joined, &service.guest_at);
        self.conclude(service, context, applicant, claim_set)
    }

    /// Adds the verdict, the needs and the remarks of a Service to its claims.
    fn conclude(
        &self,
        service: &AdmittedService<'_>,
        context: ServiceContext<'_>,
        applicant: Option<Applicant<'_>>,
        claim_set: ServiceClaimSet,
    ) -> Evaluation {
        let AdmittedService { name, request, addresses: ref admitted, ref on_nodes, .. } = *service;
        let ServiceClaimSet { claims, demands, served, mut unserved_reason } = claim_set;
        let mut refusals = service.refusals.clone();

        // An address that is to be renumbered is outside its pool too, but has its own findings.
        let renumbering = self.renumbering(name, request, applicant);
        let mut settled = admitted.clone();
        settled.retain(|address| renumbering.as_ref().is_none_or(|renumbering| renumbering.old != *address));
        refusals.extend(self.admission.warnings(name, request, &settled));
        refusals.extend(self.pool_warnings(&settled));

        let addresses = self.without_conflicts(admitted, &mut refusals);
        settled.retain(|address| addresses.contains(address));
        if addresses.is_empty() {
            unserved_reason = Some(self.no_address_reason(request, refusals.is_empty()));
        }

        let mut needs = ServiceNeeds::default();
        let effective_request = if on_nodes.is_empty() {
            refusals.extend(self.add_needs(&mut needs, name, request, context.nodes, &addresses));
            request.clone()
        } else {
            self.confine_to_ports(name, request, &mut refusals)
        };

        let will_renumber = renumbering.as_ref().is_some_and(|renumbering| renumbering.new.is_ok());
        let needs_address = will_renumber || self.needs_address(name, request, applicant, &addresses);
        let is_down = addresses.is_empty() && !needs_address && request.dhcp_requests.is_empty();
        let mut remarks = self.remarks(context, &addresses, unserved_reason.as_ref());
        remarks.findings.extend(self.check_pool(context, &settled, renumbering));
        remarks.findings.extend(self.check_ignored_input(name, is_down));
        self.check_endpoints_on_nodes(context, on_nodes, &mut remarks);

        let eligible = self.eligible(name, request, context.nodes, admitted);
        let unannounced = self.unannounced(request, admitted, &claims);
        let interface = self.interface(context, addresses.first().copied());
        let is_bound = self.are_bound(&interface, &served);
        // Conflicts are detected while binding. Until then, the status must not make kube-proxy capture the traffic.
        let awaits_binding = !is_bound && served.iter().any(|address| !self.services.was_served(*address));
        let status = self.status_state(name, request, admitted, &addresses);

        let verdict = ServiceVerdict {
            name: name.clone(),
            request: effective_request,
            pool_request: self.pooled.as_ref().and_then(|pooled| pooled.requests.get(name)).cloned(),
            nodes: context.nodes.clone(),
            unserved_reason,
            refusals,
            evidence: Evidence { unannounced, joined: service.joined.clone(), on_nodes: on_nodes.as_slice().into() },
            is_status_wrong: status == StatusState::Outdated && !awaits_binding,
            is_served_here: !served.is_empty() && is_bound,
            has_local_endpoint: request.is_local && self.endpoints.is_serving_on(name, &self.host.node),
            needs_address,
            awaits_cleanup: request.awaits_cleanup && self.config.pool.is_some(),
            addresses,
            interface,
            served,
        };
        Evaluation { verdict, claims, demands, is_outdated: status != StatusState::Settled, eligible, needs, remarks }
    }

    /// The `admitted` addresses that have yet to be probed and announced, if this node is the one to announce them.
    fn unannounced(&self, request: &ServiceRequest, admitted: &[IpAddr], claims: &[Claim]) -> Vec<Unannounced> {
        if !self.admission.probes_lan || request.address_source == AddressSource::Status {
            return Vec::new();
        }
        let mut unannounced = Vec::new();
        for &address in admitted {
            let vip = Vip::new(address);
            // An admitted address is reserved if it is a shared control-plane VIP.
            if self.services.was_served(address)
                || self.host.bound.contains(&vip)
                || self.reserved_by(address).is_some()
            {
                continue;
            }
            let is_idle = claims.iter().all(|claim| claim.vip != vip);
            unannounced.push(Unannounced { address, is_idle, is_vacant: self.host.vacant.contains(&address) });
        }
        unannounced
    }

    /// The addresses that no other host answers for. Each of the others adds a refusal, but stays claimed, because that
    /// host may release it.
    fn without_conflicts(&self, admitted: &[IpAddr], refusals: &mut Vec<Message>) -> Vec<IpAddr> {
        let mut addresses = Vec::with_capacity(admitted.len());
        for address in admitted {
            match self.host.answered_elsewhere.get(address) {
                Some(conflict) => refusals.push(decode_conflict(conflict)),
                None => addresses.push(*address),
            }
        }
        addresses
    }

    /// Whether this node has bound all `addresses`, or they need no binding.
    fn are_bound(&self, interface: &Interface, addresses: &[IpAddr]) -> bool {
        *interface == Interface::None || addresses.iter().all(|address| self.host.bound.contains(&Vip::new(*address)))
    }

    /// A warning for each address that a Service keeps although no pool object contains it.
    fn pool_warnings(&self, addresses: &[IpAddr]) -> Vec<Message> {
        let Some(pooled) = &self.pooled else { return Vec::new() };
        let outside = addresses.iter().filter(|address| pooled.model.pool_of(**address).is_none());
        outside
            .map(|address| {
                Message::new(format!("{address} is in no IPAddressPool but stays assigned"), "add it to a pool")
            })
            .collect()
    }

    /// The address that has to follow the prefix of its pool. `applicant` is set if the pools are MetalLB's objects.
    fn renumbering(
        &self,
        name: &ObjectName,
        request: &ServiceRequest,
        applicant: Option<Applicant<'_>>,
    ) -> Option<Renumbering> {
        let (namespace, _) = name.parts();
        match self.pooled.as_ref().zip(applicant) {
            Some((pooled, applicant)) => applicant.renumbering(&pooled.model),
            None => self.admission.pool.renumbering(namespace, request),
        }
    }

    /// Whether the allocator has to act. `applicant` is set if the pools are MetalLB's objects.
    fn needs_address(
        &self,
        name: &ObjectName,
        request: &ServiceRequest,
        applicant: Option<Applicant<'_>>,
        accepted: &[IpAddr],
    ) -> bool {
        if let (Some(pooled), Some(applicant)) = (&self.pooled, applicant) {
            return request.address_source != AddressSource::Withdrawn && applicant.needs_allocation(&pooled.model);
        }
        self.config.pool.is_some() && self.needs_allocation(name, request, accepted)
    }

    /// Whether the allocation of a Service from the ConfigMap is missing or outdated.
    fn needs_allocation(&self, name: &ObjectName, request: &ServiceRequest, accepted: &[IpAddr]) -> bool {
        // Without status updates, nothing records whether an address was ever announced.
        let is_occupied = |address: &IpAddr| {
            let has_conflict = self.host.answered_elsewhere.contains_key(address);
            self.config.writes_status && (has_conflict || self.is_removed_node_address(name, request, *address))
        };
        match request.address_source {
            AddressSource::None => true,
            AddressSource::Explicit => {
                self.records.get(name).is_some_and(|record| record.needs_update(request, accepted, is_occupied))
            }
            AddressSource::Status | AddressSource::Withdrawn => false,
        }
    }

    /// Adds the needs of one Service, and returns warnings.
    fn add_needs(
        &self,
        needs: &mut ServiceNeeds,
        name: &ObjectName,
        request: &ServiceRequest,
        nodes: &Nodes,
        addresses: &[IpAddr],
    ) -> Vec<Message> {
        let exclusion = self.excluded_interface_warning(name, request, &request.addresses);
        let is_excluded = exclusion.is_some();
        // A Service without an address has no advertisements yet.
        let mut warnings = if addresses.is_empty() { Vec::new() } else { Vec::from_iter(exclusion) };
        let Some(requests) = self.options.features.get(name) else { return warnings };
        let holder = |address| self.holder(name, request, nodes, address);
        let pods = self.egress_pods(name);
        let is_denied = pods.is_some() && self.endpoints.sync == EndpointSync::Denied;
        let egress_warnings = requests.add_to(needs, name, request, addresses, holder, &pods.unwrap_or_default());
        if is_excluded {
            needs.vlan = None;
        }
        warnings.extend(self.results.needs.vlan_warning(needs));
        warnings.extend(egress_warnings);
        if is_denied {
            warnings.push(Message::new(
                format!("{EGRESS} requires permission to list and watch endpointslices.discovery.k8s.io"),
                "grant it",
            ));
        }
        warnings
    }

    /// Who announces an address, as far as the Service and its endpoints tell.
    fn holder(&self, name: &ObjectName, request: &ServiceRequest, nodes: &Nodes, address: IpAddr) -> Holder {
        // Egress uses the unspecified address while the Service has none, and no node announces that.
        if address.is_unspecified() {
            return Holder::Elected(None);
        }
        if nodes.lease().is_some() {
            return Holder::Elected(request.vip_host.clone());
        }
        if !request.is_local {
            return Holder::Several;
        }
        match Vec::from_iter(self.readiness(name, &[address]).nodes()).as_slice() {
            [] => Holder::Elected(None),
            [only] => Holder::Sole((*only).clone()),
            [_, _, ..] => Holder::Several,
        }
    }

    /// The warning for a Service that names an interface or a VLAN which its advertisements exclude.
    fn excluded_interface_warning(
        &self,
        name: &ObjectName,
        request: &ServiceRequest,
        admitted: &[IpAddr],
    ) -> Option<Message> {
        request.interface.as_ref()?;
        let pooled = self.pooled.as_ref()?;
        let (namespace, _) = name.parts();
        let applicant = Applicant { namespace, request, pool_request: pooled.requests.get(name)?, admitted };
        let interface = pooled.advertised(&applicant, &self.host.node).excluded_interface(request)?;
        Some(Message::new(
            format!("ignoring the interface {interface}, which no L2Advertisement for this Service allows"),
            format!("remove {INTERFACE} or {VLAN}, or add it to the advertisement's interfaces"),
        ))
    }
}

/// Decides whether the load balancer status of a Service has to be written.
///
/// Every node decides this alone. It must leave a status alone if another node or controller would write it back.
impl ServiceCache {
    /// Compares the status with `usable_addresses`: those of the `admitted_addresses` that no other host answers for.
    fn status_state(
        &self,
        name: &ObjectName,
        request: &ServiceRequest,
        admitted_addresses: &[IpAddr],
        usable_addresses: &[IpAddr],
    ) -> StatusState {
        if !self.config.writes_status {
            return StatusState::Settled;
        }
        if self.has_revoked_node_address(name, request) {
            return StatusState::Outdated;
        }
        // The host that answers may be another load balancer, whose status vipcast must not retract.
        let has_conflict = usable_addresses != admitted_addresses;
        if has_conflict && !request.is_status_ours {
            return StatusState::Settled;
        }
        if !self.is_status_wrong(request, usable_addresses) {
            return StatusState::Settled;
        }

        let names_other_node = request.vip_host.as_ref().is_some_and(|node| *node != self.host.node);
        let mut conflicting = admitted_addresses.iter().filter(|address| !usable_addresses.contains(address));
        if names_other_node && conflicting.any(|address| request.was_served_at(*address)) {
            StatusState::ServedElsewhere
        } else {
            StatusState::Outdated
        }
    }

    /// Whether the status of a Service that has these `addresses` needs an update.
    fn is_status_wrong(&self, request: &ServiceRequest, addresses: &[IpAddr]) -> bool {
        match request.address_source {
            // The status is the input here, and belongs to whoever wrote it.
            AddressSource::Status => false,
            // No address is requested, so the status has to be cleared if vipcast wrote it.
            AddressSource::Withdrawn => request.is_status_ours,
            AddressSource::None if request.addresses.is_empty() => request.is_status_ours,
            // A Service without a source has addresses if it has lost its allocation, but not its status.
            AddressSource::Explicit | AddressSource::None => self.status_differs_from(request, addresses),
        }
    }

    /// Whether the status has other addresses than these, or is wrong about the `vipcast.io/Assigned` condition.
    fn status_differs_from(&self, request: &ServiceRequest, addresses: &[IpAddr]) -> bool {
        // Other nodes may accept an address that this one refuses, and would write it back. It is not compared.
        let refused_addresses = request.addresses.iter().filter(|address| !addresses.contains(address));
        let local_refusals: Vec<_> = refused_addresses.filter(|address| self.is_reserved_locally(**address)).collect();
        let compared_ingress = request.ingress.iter().filter(|address| !local_refusals.contains(address));
        if !compared_ingress.eq(addresses) {
            return true;
        }

        // The condition has to be present if and only if the Service has an address.
        let has_condition = request.is_status_ours;
        if !addresses.is_empty() {
            return !has_condition;
        }
        // After a local refusal, the Service may still have an address on other nodes, so the condition stays.
        has_condition && local_refusals.is_empty()
    }

    /// Whether an address is reserved for a reason that other nodes may not know.
    fn is_reserved_locally(&self, address: IpAddr) -> bool {
        if self.cluster_reservation(address).is_some() || self.is_marked_on_node(address) {
            return false;
        }
        match self.reserved_by(address) {
            Some(ReservedBy::Router | ReservedBy::ControlPlane | ReservedBy::Node) => true,
            Some(ReservedBy::ApiServer | ReservedBy::ClusterIp) | None => false,
        }
    }
}

/// Finds what is wrong with a Service apart from its refusals. Nothing here changes what is announced.
impl ServiceCache {
    /// The remarks about a Service that has these `addresses`.
    fn remarks(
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
        remarks
    }

    /// Warns of the `settled` addresses that are outside the pools, and of one that cannot be renumbered.
    fn check_pool(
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

    fn check_ignored_input(&self, name: &ObjectName, is_down: bool) -> impl Iterator<Item = Finding> {
        let severity = if is_down { Severity::Warning } else { Severity::Advice };
        let messages = self.options.ignored.get(name).into_iter().flatten();
        messages.map(move |text| from_message(severity, IGNORED_INPUT, Kind::Service.named(name), text))
    }

    /// Reports missing endpoints at the addresses of nodes. Only the diagnosis knows which node has each address.
    fn check_endpoints_on_nodes(&self, service: ServiceContext<'_>, on_nodes: &[IpAddr], remarks: &mut Remarks) {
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
            return self.admission.warnings(service.name, service.request, addresses);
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
        let default = self.lan_interface.as_ref()?;
        let has_route = service.advertised.is_some_and(|advertised| advertised.has_bgp());
        // A DHCP server knows its own subnet, and a reserved address is a shared control-plane VIP.
        if has_route || !service.request.dhcp_requests.is_empty() || self.reserved_by(address).is_some() {
            return None;
        }
        let interface = match self.interface(service, Some(address)) {
            Interface::Named(name) => name,
            Interface::Usual => default.clone(),
            Interface::None => return None,
        };

        // An interface without a subnet of this family may be on any network.
        let mut attachments = self.attachments.iter();
        let is_numbered = attachments.any(|(subnet, name)| *name == interface && subnet.is_ipv6() == address.is_ipv6());
        if !is_numbered || self.attached_interface(address, |name| *name == *interface).is_some() {
            return None;
        }

        if let Some(attached) = self.attached_interface(address, |_| true) {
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
            None => (self.config.interface == Interface::None, "announce Services with --arp"),
        };
        if !is_only_routed {
            return None;
        }
        let subnet = self.host.cluster.subnets.iter().find(|subnet| subnet.contains(address))?;
        // A reserved address is a shared control-plane VIP, or a node's own.
        if self.reserved_by(address).is_some() {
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

/// Reads a conflict as the member Leases of all releases store it: `CAUSE; REMEDY`.
fn decode_conflict(stored: &str) -> Message {
    let (cause, remedy) = stored.rsplit_once("; ").unzip();
    Message { cause: cause.unwrap_or(stored).to_owned(), remedy: remedy.map(str::to_owned) }
}

/// Leaves the lease and the placement of shared addresses to the Services that had them first.
fn defer_to_holders(
    claims: &mut [Claim],
    demands: &mut [Demand],
    other_nodes: &BTreeMap<IpAddr, Nodes>,
    joined: &[IpAddr],
    guest_at: &[IpAddr],
) {
    for claim in claims.iter_mut().filter(|claim| !claim.via.is_routes()) {
        if let Some(nodes) = other_nodes.get(&claim.vip.address()) {
            claim.nodes = nodes.clone();
        }
    }
    for demand in demands {
        if let Some(nodes) = other_nodes.get(&demand.address) {
            demand.lease = nodes.lease().cloned();
        }
        if guest_at.contains(&demand.address) {
            Arc::make_mut(&mut demand.hints).is_guest = true;
        }
        // Placement serves the oldest demand first, which has to be the holder's.
        if joined.contains(&demand.address) {
            demand.age.created = Some(i64::MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::egress::Pods;
    use crate::controller::reconcile::tests::{host, name, object, services};
    use crate::controller::reconciled::Reconciled;
    use crate::settings::Election;

    /// An egress Service with an unready pod on each of these nodes.
    fn reconcile(election: Election, policy: &str, nodes: &[&str]) -> Reconciled {
        let mut web = object("web", 0, 1, 80, policy);
        web.annotations.insert(EGRESS.to_owned(), "true".to_owned());
        let mut all = services(election, &[web], &[]);
        let pods = nodes.iter().zip(1..).map(|(node, last)| ([10, 244, 0, last].into(), (*node).to_owned()));
        all.pods.apply(&name("web"), "slice", || pods.collect());
        all.reconcile(&host())
    }

    #[test]
    fn unready_pods_attract_the_address() {
        let local = reconcile(Election::One, "Local", &["n2"]);
        let address = IpAddr::from([10, 0, 0, 1]);
        assert_eq!(local.demands[&address][0].endpoints, Some(["n2".to_owned()].into()));
        let cluster = reconcile(Election::One, "Cluster", &["n2"]);
        let hints = &cluster.demands[&address][0].hints;
        assert!(cluster.demands[&address][0].endpoints.is_none() && hints.preference("n2") < hints.preference("n1"));
        assert_eq!(reconcile(Election::One, "Cluster", &[]).demands.len(), 0);
    }

    #[test]
    fn with_ecmp_only_a_single_announcing_node_translates() {
        let of = |policy, nodes| {
            let all = reconcile(Election::None, policy, nodes);
            (all.needs.egress[0].target.holder.clone(), all.desired.verdicts[&name("web")].refusals.clone())
        };
        let refusal = Message::new(
            "kube-vip.io/egress needs a single announcing node",
            "set --servicesElection or --perServiceElectionOnDemand",
        );
        let shared = (Holder::Several, vec![refusal]);
        assert_eq!(of("Local", &["n2", "n2"]), (Holder::Sole("n2".to_owned()), Vec::new()));
        assert_eq!([of("Local", &["n1", "n2"]), of("Cluster", &["n2"])], [shared.clone(), shared]);
    }

    #[test]
    fn pod_addresses_are_kept_only_while_a_service_has_egress() {
        let mut web = object("web", 0, 1, 80, "Local");
        let mut all = services(Election::One, std::slice::from_ref(&web), &[]);
        assert!(!all.update_pod_cache());
        all.pods.apply(&name("web"), "slice", || [([10, 244, 0, 1].into(), "n1".to_owned())].into());
        assert_eq!(all.pods.of(&name("web")), Pods::new());
        web.annotations.insert(EGRESS.to_owned(), "true".to_owned());
        all.apply(&web);
        assert_eq!([all.update_pod_cache(), all.update_pod_cache()], [true, false]);
    }
}
