//! Lets a Service keep its addresses while its request for others is invalid, refused or unprobed. Performs no I/O.
//!
//! Only the status records those *former* addresses, so they survive a restart. They are added to the request after
//! admission has shown that it fails. Services that swap their addresses therefore do not block each other.

use std::net::IpAddr;

use super::ServiceCache;
use super::addresses::AdmittedService;
use crate::request::evidence::Mark;
use crate::request::{MAX_ADDRESSES, ServiceObject, ServiceRequest, names_family};
use vipcast_base::ip_version::IpVersion;
use vipcast_base::message::Message;
use vipcast_base::vip::ObjectName;

/// Lets go of the addresses that an edit has only removed. An entry that was unusable `before` replaces none of them.
pub(super) fn release_removed(object: &ServiceObject, request: &mut ServiceRequest, before: &ServiceRequest) {
    let has_new_address = request.addresses.iter().any(|address| !before.addresses.contains(address));
    let has_new_error = request.errors.iter().any(|error| !before.errors.contains(error));
    let has_become_invalid = request.has_invalid_address && !before.has_invalid_address;
    if request.uid != before.uid || has_new_address || has_new_error || has_become_invalid {
        return;
    }
    let is_removed = |address: &IpAddr| before.ingress.contains(address) && !before.former_addresses.contains(address);
    let mut remaining = request.ingress.clone();
    remaining.retain(|address| request.addresses.contains(address) || !is_removed(address));
    if remaining.is_empty() {
        return;
    }

    // If a family has only unusable entries left, they are the replacement, which was added first.
    let awaits_replacement = |family: IpVersion| {
        names_family(object, family) && remaining.iter().all(|address| IpVersion::of(*address) != family)
    };
    let mut former = request.former_addresses.to_vec();
    former.retain(|address| !is_removed(address) || awaits_replacement(IpVersion::of(*address)));
    request.former_addresses = former.into();
}

/// Lets go of an address whose DHCP lease has ended, even if the Service gets no other.
pub(super) fn release_expired(request: &mut ServiceRequest, before: &ServiceRequest) {
    if request.uid != before.uid || request.dhcp_requests.is_empty() || before.dhcp_requests.is_empty() {
        return;
    }
    // The status may show it for several more versions of the Service.
    let was_leased = |address: &IpAddr| {
        let is_lease = before.dhcp_requests.iter().any(|lease| lease.preferred_address == Some(*address));
        let is_gone = before.ingress.contains(address) && !before.addresses.contains(address);
        (is_lease || is_gone) && !before.former_addresses.contains(address)
    };
    request.former_addresses =
        request.former_addresses.iter().copied().filter(|address| !was_leased(address)).collect();
}

impl ServiceCache {
    /// The request of a Service together with the former addresses that it keeps. `None` if there are none.
    pub(super) fn fallback_request(&self, service: &AdmittedService<'_>) -> Option<ServiceRequest> {
        let request = service.request;
        // Another controller may have replaced the addresses under vipcast's condition.
        let is_nodes = |address: &IpAddr| {
            self.host.is_in_node_status(*address) && !request.marks.contains(&Mark::OnNode(*address))
        };
        if request.former_addresses.is_empty() || request.former_addresses.iter().any(is_nodes) {
            return None;
        }

        let is_granted = |address: &IpAddr| {
            service.addresses.contains(address) && !self.host.answered_elsewhere.contains_key(address)
        };
        let new_addresses = request.addresses.iter().copied().filter(|address| !request.ingress.contains(address));
        let (mut granted, refused): (Vec<IpAddr>, Vec<IpAddr>) = new_addresses.partition(is_granted);
        let unprobed: Vec<IpAddr> = granted.extract_if(.., |address| self.awaits_probe(request, *address)).collect();
        let has_failed = !refused.is_empty() || request.has_invalid_address;
        if !has_failed && unprobed.is_empty() {
            return None;
        }

        // A new address replaces the former ones of its family, whatever else is wrong.
        let mut kept = request.former_addresses.to_vec();
        kept.retain(|former| granted.iter().all(|new| new.is_ipv6() != former.is_ipv6()));
        kept.retain(|former| has_failed || unprobed.iter().any(|new| new.is_ipv6() == former.is_ipv6()));
        kept.retain(|former| !self.may_be_reallocated(service.name, *former) && !self.is_taken_over(request, *former));
        kept.truncate(MAX_ADDRESSES.saturating_sub(request.addresses.len()));
        if kept.is_empty() {
            return None;
        }

        let mut fallback = ServiceRequest::clone(request);
        for address in kept {
            fallback.addresses.push(address);
            if has_failed {
                let cause = format!("{address} stays assigned, because the requested addresses are not all usable");
                fallback.errors.push(Message::new(cause, "correct the request"));
            }
        }
        // The first address selects the lease, so the order of the status stays.
        let position = |address: &IpAddr| request.ingress.iter().position(|listed| listed == address);
        fallback.addresses.sort_by_key(|address| position(address).unwrap_or(usize::MAX));
        Some(fallback)
    }

    /// Whether a Service keeps its former addresses until a probe has found no other host at a new one.
    fn awaits_probe(&self, request: &ServiceRequest, address: IpAddr) -> bool {
        let is_in_status = self.services.requests_with(address).any(|user| user.ingress.contains(&address));
        if !self.admission.probes_lan || is_in_status || self.reserved().reserved_by(address).is_some() {
            return false;
        }
        // One node serves all addresses of a Service. If none is on both LANs, the probe would never come.
        let is_attached = self.admission.subnets.iter().any(|subnet| subnet.contains(address));
        let mut lans = self.host.cluster.subnets.iter().filter(|subnet| subnet.contains(address));
        is_attached || lans.all(|lan| request.former_addresses.iter().any(|former| lan.contains(*former)))
    }

    /// Whether another Service already runs at a former address on one of the same ports, as during a swap.
    fn is_taken_over(&self, request: &ServiceRequest, former: IpAddr) -> bool {
        let mut requesters = self.services.requests_with(former).filter(|other| other.addresses.contains(&former));
        requesters.any(|other| other.ingress.contains(&former) && other.has_port_of(request))
    }

    /// Whether the allocator may have replaced a former address. It replaces none that is in the Service's pool.
    fn may_be_reallocated(&self, name: &ObjectName, former: IpAddr) -> bool {
        let Some(record) = self.records.get(name) else { return false };
        let (namespace, _) = name.parts();
        // Nor does it choose an address outside the pool. That one has come with another cluster's export.
        let mut successors = record.addresses.iter().filter(|new| new.is_ipv6() == former.is_ipv6());
        let is_imported = successors.any(|new| self.is_out_of_bounds(name, *new));
        !is_imported && !record.pins_family(IpVersion::of(former)) && !self.admission.pool.offers(namespace, former)
    }
}
