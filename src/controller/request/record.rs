//! The allocation stored in a Service's annotations, and how later edits of the spec affect it. Performs no I/O.

use std::net::IpAddr;

use crate::request::evidence::Mark;
use crate::request::{ServiceObject, ServiceRequest, has_family};
use vipcast_base::annotations::{ADDRESSES, ALLOCATED, IGNORE, PINNED, REPLACED};
use vipcast_base::ip_version::IpVersion;
use vipcast_settings::{listed, virtual_ip};

/// The label of a Service that has its address from a pool, as kube-vip-cloud-provider writes it.
pub(crate) const IMPLEMENTATION: (&str, &str) = ("implementation", "kube-vip");

/// An address annotation that the allocator wrote and may update.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    /// The addresses in the annotation.
    pub(crate) addresses: Vec<IpAddr>,
    /// The address that the owner requests in `spec.loadBalancerIP`.
    pub(crate) pinned: Option<IpAddr>,
    /// The addresses that the Service holds, as its status shows. The others are only its preference.
    pub(crate) confirmed: Vec<IpAddr>,
    /// The addresses that it has returned to the pool, because it is or was ignored, or had another type.
    pub(crate) released: Vec<IpAddr>,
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
        let mut record = Self { addresses, pinned, confirmed: Vec::new(), released: Vec::new() };
        record.read_status(object);
        Some(record)
    }

    /// Finds the addresses that the status confirms, and those that are released.
    fn read_status(&mut self, object: &ServiceObject) {
        let ingress = object.ingress();
        let marks = Mark::all_of(object);
        let replaced = replaced_addresses(object);
        let is_status_ours = object.is_status_ours();
        // With a change of type, the API server clears the addresses and leaves the conditions.
        let is_away = ingress.is_empty() || object.is_enabled(IGNORE);
        for &address in &self.addresses {
            // The status says nothing about a backup that is applied again. Any other change is the owner's edit.
            let is_own = is_status_ours && !replaced.contains(&address);
            let has_family = ingress.iter().any(|used| used.is_ipv6() == address.is_ipv6());
            let is_running = ingress.contains(&address) || (is_own && has_family);
            if (is_away && is_own) || (!is_running && marks.contains(&Mark::Released(address))) {
                self.released.push(address);
            } else if is_running || marks.contains(&Mark::Confirmed(address)) {
                self.confirmed.push(address);
            }
        }
    }

    /// Whether an address is only an allocation that the Service does not hold.
    pub(crate) fn is_unconfirmed(&self, address: IpAddr) -> bool {
        self.addresses.contains(&address) && self.pinned != Some(address) && !self.confirmed.contains(&address)
    }

    /// Whether the owner requests the address of this family in `spec.loadBalancerIP`.
    pub(crate) fn pins_family(&self, family: IpVersion) -> bool {
        self.pinned.is_some_and(|pinned| IpVersion::of(pinned) == family)
    }

    /// The addresses after applying `spec.loadBalancerIP` and `spec.ipFamilies`.
    pub(crate) fn effective(&self, families: &[IpVersion]) -> Vec<IpAddr> {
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

/// The first address of each `OLD=NEW`. An owner who substitutes OLD for NEW in the whole object has asked for OLD.
fn replaced_addresses(object: &ServiceObject) -> Vec<IpAddr> {
    let entries = listed(object.annotation(REPLACED).unwrap_or_default());
    let pairs = entries.filter_map(|entry| entry.split_once('='));
    pairs.filter(|(old, new)| old != new).filter_map(|(old, _)| parse_address(old)).take(2).collect()
}

/// `None` for anything but a valid VIP, which excludes the unspecified address that requests DHCP.
fn parse_address(text: &str) -> Option<IpAddr> {
    let vip = virtual_ip(text.trim()).ok()?;
    Some(vip.address())
}
