//! Reads the egress, flush and VLAN annotations of one Service, and turns them into its needs.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use super::{FlushNeed, Holder, ServiceNeeds, ServiceRef, Target, VlanNeed};
use crate::base::vip::{Interface, ObjectName};
use crate::controller::annotations::Annotations;
use crate::controller::egress::{self, Assignment, Pods};
use crate::controller::flush::Flush;
use crate::controller::request::{ServiceObject, ServiceRequest};
use crate::controller::vlan::{VLAN, Vlan};
use crate::settings::{Election, ServicesConfig};

/// The annotations of one Service that lead to needs: state that a node keeps besides the address itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::controller) struct FeatureRequests {
    pub(in crate::controller) egress: Option<Arc<egress::EgressRequest>>,
    pub(in crate::controller) flush: Option<Flush>,
    pub(in crate::controller) vlan: Option<Vlan>,
    /// Whether the Service names a VLAN, but no valid one is known.
    pub(in crate::controller) has_invalid_vlan: bool,
}

impl FeatureRequests {
    /// Parses the annotations, and applies their effects on the interface and the election to `request`.
    pub(in crate::controller) fn read(
        object: &ServiceObject,
        previous: Self,
        config: &ServicesConfig,
        request: &mut ServiceRequest,
    ) -> Self {
        let mut annotations = Annotations { object, errors: &mut request.errors };
        let mut requests = Self {
            egress: egress::EgressRequest::read(&mut annotations, previous.egress),
            flush: Flush::read(&mut annotations, previous.flush),
            vlan: Vlan::read(&mut annotations, previous.vlan),
            has_invalid_vlan: false,
        };

        // An invalid VLAN does not fall back to the default interface, which is on another network.
        let binds_addresses = config.interface != Interface::None;
        let names_vlan = !annotations.text(VLAN).is_empty();
        requests.has_invalid_vlan = binds_addresses && names_vlan && requests.vlan.is_none();
        // A VLAN interface exists only to carry the addresses.
        if !binds_addresses && requests.vlan.is_some() {
            requests.vlan = None;
            let remedy = "set --bgpAttachIPToInterface, or remove the annotation";
            request.errors.push(format!("{VLAN} has no effect because Service addresses are not bound; {remedy}"));
        }
        if let Some(vlan) = &requests.vlan {
            request.interface = Some(Interface::Named(vlan.name()));
        }

        // Replies must reach the node that translated the connection.
        if requests.egress.is_some() && config.election == Election::None {
            request.wants_dedicated_lease = true;
        }
        requests
    }

    /// Adds the needs of a Service that has these `addresses`, and returns warnings.
    pub(in crate::controller) fn add_to(
        &self,
        needs: &mut ServiceNeeds,
        name: &ObjectName,
        request: &ServiceRequest,
        addresses: &[IpAddr],
        holder: impl Fn(IpAddr) -> Holder,
        pods: &Pods,
    ) -> Vec<String> {
        let service = ServiceRef { name: name.clone(), uid: request.uid.clone() };
        if let Some(flush) = &self.flush {
            for &address in addresses {
                let target = Target { service: service.clone(), address, holder: holder(address) };
                needs.flushes.push(FlushNeed { target, flush: flush.clone() });
            }
        }

        // A Service whose addresses were all refused gets no interface. One that waits for DHCP needs it first.
        let is_refused = addresses.is_empty() && !request.addresses.is_empty();
        if !is_refused {
            needs.vlan = self.vlan.clone().map(|vlan| VlanNeed { vlan, service: service.clone() });
        }

        self.add_egress(needs, &service, request, addresses, holder, pods)
    }

    /// Adds the egress assignments of a Service, if it asks for any, and returns warnings.
    fn add_egress(
        &self,
        needs: &mut ServiceNeeds,
        service: &ServiceRef,
        request: &ServiceRequest,
        addresses: &[IpAddr],
        holder: impl Fn(IpAddr) -> Holder,
        pods: &Pods,
    ) -> Vec<String> {
        let Some(egress) = &self.egress else { return Vec::new() };
        // Egress has one assignment per IP family, even while the Service waits for its address.
        let mut families: BTreeSet<bool> = request.addresses.iter().map(IpAddr::is_ipv6).collect();
        let mut warnings = Vec::from_iter(egress.family_refusal(&families));
        if request.addresses.is_empty() {
            families.extend(&request.families);
        }

        let mut has_several_holders = false;
        for is_v6 in families.into_iter().filter(|is_v6| egress.covers(*is_v6)) {
            let address = egress_address(addresses, is_v6);
            let target = Target { service: service.clone(), address, holder: holder(address) };
            has_several_holders |= target.holder == Holder::Several;

            let mut pods = pods.clone();
            pods.retain(|pod, _| pod.is_ipv6() == is_v6);
            needs.egress.push(Assignment { target, request: egress.clone(), pods });
        }
        if has_several_holders {
            let remedy = "set --servicesElection or --perServiceElectionOnDemand";
            warnings.push(format!("{} needs a single announcing node; {remedy}", egress::EGRESS));
        }
        warnings
    }
}

/// The first address of a family, or the unspecified one if the Service has none yet.
fn egress_address(addresses: &[IpAddr], is_v6: bool) -> IpAddr {
    let unspecified = if is_v6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    addresses.iter().copied().find(|address| address.is_ipv6() == is_v6).unwrap_or(unspecified)
}
