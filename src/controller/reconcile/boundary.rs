//! Confines a Service to what the pool ConfigMap allows it, which is *strict mode*. Performs no I/O.
//!
//! | Request | Without a [`Permit`] | Unless |
//! |---|---|---|
//! | An address outside the pool | refused | the status has it, or the Service has a [title](super::titles) |
//! | An address of another namespace | refused | the status has it, or the holder consents |
//! | DHCP | no lease is requested | the status has the leased address |
//! | A VLAN | no interface is created | it exists |
//! | A route option | left out | it only narrows the route |
//!
//! Each message ends with the command that sets the permit.

use std::fmt::Display;
use std::net::IpAddr;
use std::sync::Arc;

use super::addresses::AdmittedService;
use super::sharing::{FOREIGN_SERVICE, Occupants};
use super::{ReservedBy, ServiceCache};
use crate::pools::config_map::permits::{Permit, RouteOption};
use crate::pools::config_map::{PoolError, Strictness};
use crate::request::{DhcpRequest, ServiceRequest};
use vipcast_base::annotations::{OPTIONS, SHARE_WITH, VLAN};
use vipcast_base::ip_version::IpVersion;
use vipcast_base::message::Message;
use vipcast_base::text::{MAX_CELL, elide};
use vipcast_base::vip::{Attributes, ObjectName};
use vipcast_settings::shortened;

/// What a route has without the option (RFC 4271 leaves it open, but all routers agree).
const DEFAULT_LOCAL_PREF: u32 = 100;
const OTHER_ADDRESS: &str = "choose a different address";

/// The addresses of a Service.
impl ServiceCache {
    /// Why strict mode denies a Service an address that nothing else keeps from it.
    pub(super) fn boundary_refusal(
        &self,
        service: &AdmittedService<'_>,
        address: IpAddr,
        occupants: &Occupants<'_>,
    ) -> Option<Message> {
        let AdmittedService { name, request, .. } = *service;
        // An assigned address is not checked, so that an error in the ConfigMap cannot take a Service down.
        if request.ingress.contains(&address) {
            return None;
        }
        let has_title = self.titles.of(name).any(|title| title == address) || service.inherited.contains(&address);
        if !has_title && let Some(phrase) = self.outside_phrase(name, request, address) {
            return Some(Message::new(format!("{address} {phrase}"), self.address_remedy(name, request)));
        }
        let phrase = self.consent_phrase(name, address, occupants)?;
        Some(Message::new(format!("{address} {phrase}"), self.join_remedy(name, request)))
    }

    /// The warning for a shared address that a Service keeps, although it could not join it again.
    pub(super) fn consent_warning(
        &self,
        service: &AdmittedService<'_>,
        address: IpAddr,
        occupants: &Occupants<'_>,
    ) -> Option<Message> {
        let AdmittedService { name, request, .. } = *service;
        let holder = occupants.holder(address)?;
        if self.has_consent(name, holder, address, occupants) {
            return None;
        }
        let cause = format!("{address} {} but stays assigned", without_consent(name));
        Some(Message::new(cause, self.join_remedy(name, request)))
    }

    /// A warning for each address that a Service keeps although strict mode would no longer admit it.
    pub(super) fn boundary_warnings(
        &self,
        name: &ObjectName,
        request: &ServiceRequest,
        addresses: &[IpAddr],
    ) -> Vec<Message> {
        let (namespace, _) = name.parts();
        let mut warnings = Vec::new();
        for &address in addresses {
            let Some(phrase) = self.outside_phrase(name, request, address) else { continue };
            // A lease and an invalid pool have warnings of their own.
            let is_invalid = matches!(self.admission.pool.pool_name(namespace), Err(PoolError::Invalid { .. }));
            if !is_invalid && !is_leased(request, address) {
                let cause = format!("{address} {phrase} but stays assigned");
                warnings.push(Message::new(cause, self.address_remedy(name, request)));
            }
        }
        warnings
    }

    /// Whether strict mode is on, and an address is neither in the pool of a Service nor allowed to it.
    pub(super) fn is_out_of_bounds(&self, name: &ObjectName, address: IpAddr) -> bool {
        let pool = &self.admission.pool;
        let (namespace, _) = name.parts();
        pool.is_strict()
            && !pool.has_range_with(namespace, address)
            && !pool.permits_address(Permit::Addresses, name, address)
            && !self.is_control_plane_vip(address)
    }

    /// `--servicesShareControlPlaneVIP` alone decides who may use such an address.
    fn is_control_plane_vip(&self, address: IpAddr) -> bool {
        self.reserved().reserved_by(address) == Some(ReservedBy::ControlPlane)
    }

    /// Why an address is out of bounds, as a phrase that follows the address.
    fn outside_phrase(&self, name: &ObjectName, request: &ServiceRequest, address: IpAddr) -> Option<String> {
        let pool = &self.admission.pool;
        if !self.is_out_of_bounds(name, address) || self.is_credible_lease(name, request, address) {
            return None;
        }
        let (namespace, _) = name.parts();
        Some(match pool.pool_name(namespace) {
            Ok(key) => format!("is outside pool {key} (strict mode)"),
            Err(PoolError::Missing { .. }) => {
                format!("is not allowed, as namespace {namespace} has no pool (strict mode)")
            }
            Err(error) => format!("is not allowed in strict mode ({error})"),
        })
    }

    /// Whether a DHCP server can have leased an address to a Service. The tenant can write the annotation that says so.
    fn is_credible_lease(&self, name: &ObjectName, request: &ServiceRequest, address: IpAddr) -> bool {
        let pool = &self.admission.pool;
        if !is_leased(request, address) || !pool.permits_dhcp(name) {
            return false;
        }
        // The nodes may have no address on a network that the administrator has chosen.
        let (namespace, _) = name.parts();
        let vlan = self.options.features.get(name).and_then(|features| features.vlan.as_ref());
        if pool.names_interface(namespace) || vlan.is_some_and(|vlan| pool.permits_vlan(name, &vlan.name())) {
            return true;
        }
        let subnets = &self.host.cluster.subnets;
        let is_family_known = subnets.iter().any(|subnet| subnet.is_ipv6() == address.is_ipv6());
        !is_family_known || subnets.iter().any(|subnet| subnet.contains(address))
    }

    /// Why a Service may not join the users of an address, as a phrase that follows the address.
    fn consent_phrase(&self, name: &ObjectName, address: IpAddr, occupants: &Occupants<'_>) -> Option<String> {
        let holder = occupants.holder(address)?;
        let (namespace, _) = name.parts();
        let has_neighbor = occupants.users(address).iter().any(|user| user.parts().0 == namespace);
        if has_neighbor || self.has_consent(name, holder, address, occupants) {
            return None;
        }
        Some(without_consent(name))
    }

    /// Only the holder's namespace and the administrator can consent. A guest cannot invite further ones.
    fn has_consent(&self, name: &ObjectName, holder: &ObjectName, address: IpAddr, occupants: &Occupants<'_>) -> bool {
        let pool = &self.admission.pool;
        let (namespace, _) = name.parts();
        let (host_namespace, _) = holder.parts();
        let is_shared_by_pool = match pool.strictness() {
            Strictness::Off => true,
            Strictness::Default => pool.may_share(namespace) || pool.may_share(host_namespace),
            Strictness::Explicit => false,
        };
        let mut hosts = occupants.users(address).iter().filter(|user| user.parts().0 == host_namespace);
        is_shared_by_pool
            || namespace == host_namespace
            || hosts.any(|host| self.admission.shares_with(host, namespace))
            || pool.permits_address(Permit::Join, name, address)
            || self.is_control_plane_vip(address)
    }

    /// The command replaces the key of the Service, so it lists all the addresses that need it.
    fn address_remedy(&self, name: &ObjectName, request: &ServiceRequest) -> String {
        let (namespace, _) = name.parts();
        let mut outside = request.addresses.clone();
        outside.retain(|address| !self.admission.pool.has_range_with(namespace, *address));
        self.remedy(OTHER_ADDRESS, Permit::Addresses, name, &outside)
    }

    fn join_remedy(&self, name: &ObjectName, request: &ServiceRequest) -> String {
        self.remedy(OTHER_ADDRESS, Permit::Join, name, &request.addresses)
    }

    /// What the owner of a Service can do, and the administrator's alternative.
    fn remedy(&self, owners_step: &str, permit: Permit, name: &ObjectName, items: &[impl Display]) -> String {
        let Some(config_map) = &self.config.pool else { return owners_step.to_owned() };
        format!("{owners_step}, or have an administrator run: {}", permit.command(config_map, name, items))
    }
}

/// What a Service requests besides its addresses.
impl ServiceCache {
    /// A request without what strict mode refuses, and with an error for each such part. `None` if that is the same.
    pub(super) fn confined_request(&self, name: &ObjectName) -> Option<Arc<ServiceRequest>> {
        let request = self.services.request(name)?;
        let has_options = request.attributes.as_ref().is_some_and(|own| *own != Attributes::default());
        let may_need_permit = has_options || !request.dhcp_requests.is_empty() || request.interface.is_some();
        if !may_need_permit || !self.admission.pool.is_strict() {
            return None;
        }
        let mut confined = ServiceRequest::clone(request);
        self.confine_dhcp(name, &mut confined);
        self.confine_vlan(name, &mut confined);
        self.confine_route_options(name, &mut confined);
        if confined == **request { None } else { Some(Arc::new(confined)) }
    }

    fn confine_dhcp(&self, name: &ObjectName, request: &mut ServiceRequest) {
        if request.dhcp_requests.is_empty() || self.admission.pool.permits_dhcp(name) {
            return;
        }
        // The tenant can write the annotation of a lease, so an address of the pool does not pass for one.
        let (namespace, _) = name.parts();
        let is_running = |lease: &DhcpRequest| {
            lease.preferred_address.is_some_and(|address| {
                let is_assigned = request.ingress.contains(&address) && request.addresses.contains(&address);
                is_assigned && !self.admission.pool.has_range_with(namespace, address)
            })
        };
        let (running, refused): (Vec<_>, Vec<_>) = request.dhcp_requests.iter().cloned().partition(is_running);
        request.dhcp_requests = running;

        let cause = if refused.is_empty() {
            "the pool does not allow DHCP (strict mode), so the address stays only as long as its lease"
        } else {
            request.has_invalid_address = true;
            "the pool does not allow DHCP (strict mode)"
        };
        let remedy = self.remedy("request an address of the pool", Permit::Dhcp, name, &["true"]);
        request.errors.push(Message::new(cause, remedy));
    }

    /// Whether strict mode keeps this node from creating the VLAN interface of a Service.
    pub(super) fn is_vlan_refused(&self, name: &ObjectName) -> bool {
        self.unpermitted_vlan(name).is_some_and(|interface| !self.host.interfaces.contains(&*interface))
    }

    fn unpermitted_vlan(&self, name: &ObjectName) -> Option<Arc<str>> {
        let pool = &self.admission.pool;
        let interface = self.options.features.get(name)?.vlan.as_ref()?.name();
        if pool.is_strict() && !pool.permits_vlan(name, &interface) { Some(interface) } else { None }
    }

    fn confine_vlan(&self, name: &ObjectName, request: &mut ServiceRequest) {
        let Some(interface) = self.unpermitted_vlan(name) else { return };
        let is_refused = self.is_vlan_refused(name);
        // vipcast adds no subnet, so this interface is the administrator's.
        if !is_refused && IpVersion::ALL.into_iter().any(|family| self.interfaces.is_numbered(&interface, family)) {
            return;
        }

        let shown = shortened(&interface);
        let cause = if is_refused {
            format!("{VLAN}: the pool does not allow the new VLAN {shown} (strict mode)")
        } else {
            format!("{VLAN}: the pool does not allow {shown} (strict mode), so a node that loses it does not create it")
        };
        request
            .errors
            .push(Message::new(cause, self.remedy("remove the annotation", Permit::Vlans, name, &[interface])));

        // Another interface is no substitute for the VLAN, unless the addresses are reachable there.
        let is_routed = self.interfaces.default_lan.is_none();
        let is_reachable = |address: &IpAddr| is_routed || self.interfaces.attached(*address, |_| true).is_some();
        if is_refused && !request.addresses.is_empty() && request.addresses.iter().all(is_reachable) {
            let features = self.options.features.get(name);
            request.interface = features.and_then(|features| features.overridden_interface.clone());
        }
    }

    fn confine_route_options(&self, name: &ObjectName, request: &mut ServiceRequest) {
        let Some(attributes) = &mut request.attributes else { return };
        let requested = widening_options(attributes);
        let refused = self.admission.pool.refused_options(name, &requested);
        if refused.is_empty() {
            return;
        }
        let communities = attributes.communities.iter();
        attributes.communities = communities.filter(|one| !refused.contains(&RouteOption::Community(*one))).collect();
        if refused.contains(&RouteOption::LocalPref) {
            attributes.local_pref = None;
        }

        let names: Vec<String> = refused.iter().map(ToString::to_string).collect();
        let names = names.join(" ");
        let shown = elide(&names, MAX_CELL);
        let cause = format!("{OPTIONS}: the pool does not allow {shown} (strict mode), so the route goes without");
        let remedy = self.remedy("correct the annotation", Permit::RouteOptions, name, &requested);
        request.errors.push(Message::new(cause, remedy));
    }
}

/// The options that need a permit. A MED, prepends and a choice of peers make no route better than a plain one.
fn widening_options(attributes: &Attributes) -> Vec<RouteOption> {
    let communities = attributes.communities.iter().filter(|community| !community.only_narrows());
    let mut options: Vec<RouteOption> = communities.map(RouteOption::Community).collect();
    if attributes.local_pref.is_some_and(|preference| preference > DEFAULT_LOCAL_PREF) {
        options.push(RouteOption::LocalPref);
    }
    options
}

fn is_leased(request: &ServiceRequest, address: IpAddr) -> bool {
    request.dhcp_requests.iter().any(|lease| lease.preferred_address == Some(address))
}

fn without_consent(guest: &ObjectName) -> String {
    let (namespace, _) = guest.parts();
    format!("is used by {FOREIGN_SERVICE}, which does not list {namespace} in {SHARE_WITH} (strict mode)")
}
