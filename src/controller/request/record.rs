//! The allocation stored in a Service's annotations, and how later edits of the spec affect it. Performs no I/O.

use std::net::IpAddr;

use crate::base::annotations::{ADDRESSES, ALLOCATED, PINNED};
use crate::controller::request::{ServiceObject, ServiceRequest, has_family};
use crate::settings::{listed, virtual_ip};

/// An address annotation that the allocator wrote and may update.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    /// The addresses in the annotation.
    pub(crate) addresses: Vec<IpAddr>,
    /// The address that the owner requests in `spec.loadBalancerIP`.
    pub(crate) pinned: Option<IpAddr>,
    /// The allocated addresses that the status has not had yet. They may have come with a backup or a copy.
    pub(crate) unconfirmed: Vec<IpAddr>,
}

impl Record {
    /// Returns `None` if the annotation is missing, requests DHCP or was written by someone else.
    pub(crate) fn of(object: &ServiceObject) -> Option<Self> {
        let ServiceObject { annotations, spec, .. } = object;
        let text = annotations.get(ALLOCATED)?;
        if annotations.get(ADDRESSES) != Some(text) {
            return None;
        }

        let addresses: Vec<IpAddr> = listed(text).map(parse_address).collect::<Option<_>>()?;
        // The allocator writes one address per family.
        if !matches!(addresses.len(), 1 | 2) {
            return None;
        }

        // The allocator sets `loadBalancerIP` too, so an allocated address counts only if it was pinned before.
        let earlier_pin = annotations.get(PINNED).map(String::as_str).and_then(parse_address);
        let spec_address = spec.load_balancer_ip.as_deref().and_then(parse_address);
        let pinned = spec_address.filter(|address| !addresses.contains(address) || earlier_pin == Some(*address));
        let ingress = object.ingress();
        let mut unconfirmed = addresses.clone();
        unconfirmed.retain(|address| pinned != Some(*address) && !ingress.contains(address));
        Some(Self { addresses, pinned, unconfirmed })
    }

    /// Keeps what an `earlier` version of the Service has confirmed, because a conflict clears the status.
    pub(crate) fn keep_confirmations(&mut self, earlier: &Self) {
        self.unconfirmed
            .retain(|address| earlier.unconfirmed.contains(address) || !earlier.addresses.contains(address));
    }

    /// The addresses after applying `spec.loadBalancerIP` and `spec.ipFamilies`.
    pub(crate) fn effective(&self, families: &[bool]) -> Vec<IpAddr> {
        let mut addresses = self.addresses.clone();
        if let Some(pinned) = self.pinned {
            match addresses.iter_mut().find(|address| address.is_ipv6() == pinned.is_ipv6()) {
                Some(address) => *address = pinned,
                None => addresses.push(pinned),
            }
        }
        addresses.retain(|address| has_family(families, *address));
        addresses
    }

    /// Whether the allocator should store the `accepted` addresses and fill in the missing families. That discards the
    /// refused addresses. This is allowed for the `displaced` ones, and for one that is occupied on the LAN and was never
    /// announced or pinned.
    pub(crate) fn needs_update(
        &self,
        request: &ServiceRequest,
        accepted: &[IpAddr],
        displaced: &[IpAddr],
        is_occupied: impl Fn(&IpAddr) -> bool,
    ) -> bool {
        let is_replaceable =
            |address: &IpAddr| is_occupied(address) && request.vip_host.is_none() && self.pinned != Some(*address);
        let is_outdated = self.addresses != accepted || accepted.len() < request.families.len();
        let mut refused_addresses = request.addresses.iter().filter(|address| !accepted.contains(address));
        is_outdated && refused_addresses.all(|address| displaced.contains(address) || is_replaceable(address))
    }
}

/// `None` for anything but a valid VIP, which excludes the unspecified address that requests DHCP.
fn parse_address(text: &str) -> Option<IpAddr> {
    let vip = virtual_ip(text.trim()).ok()?;
    Some(vip.address())
}
