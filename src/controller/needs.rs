//! What Services need from a node's kernel besides their addresses: egress, flushes and VLANs. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use super::annotations::Annotations;
use super::egress::{self, Assignment, Pods};
use super::flush::Flush;
use super::request::{ServiceObject, ServiceRequest};
use super::vlan::{MAX_VLANS, VLAN, Vlan};
use crate::base::vip::{Interface, ObjectName};
use crate::settings::{Election, ServicesConfig};

/// The needs of all Services, oldest first. They are the same on every node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Needs {
    pub(super) egress: Vec<Assignment>,
    pub(super) flushes: Vec<(Target, Flush)>,
    /// Each VLAN with the oldest Service that requests it.
    pub(super) vlans: Vec<(Vlan, ServiceRef)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ServiceRef {
    pub(super) name: ObjectName,
    pub(super) uid: String,
}

/// An address of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) service: ServiceRef,
    pub(super) address: IpAddr,
    pub(super) holder: Holder,
}

/// Who announces an address, as far as the Service and its endpoints tell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Holder {
    /// One elected node, which the `vipHost` annotation may name.
    Elected(Option<String>),
    /// There is no election, but only this node has an endpoint.
    Sole(String),
    /// Any number of nodes, by ECMP.
    Several,
}

/// The annotations of one Service that lead to needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Requests {
    pub(super) egress: Option<Arc<egress::EgressRequest>>,
    flush: Option<Flush>,
    vlan: Option<Vlan>,
}

impl Requests {
    /// Parses the annotations, and applies their effects on the interface and the election to `wanted`.
    pub(super) fn read(
        object: &ServiceObject,
        previous: Self,
        config: &ServicesConfig,
        wanted: &mut ServiceRequest,
    ) -> Self {
        let mut annotations = Annotations { object, errors: &mut wanted.refusals };
        let mut requests = Self {
            egress: egress::EgressRequest::read(&mut annotations, previous.egress),
            flush: Flush::read(&mut annotations, previous.flush),
            vlan: Vlan::read(&mut annotations, previous.vlan),
        };
        if config.interface == Interface::None && requests.vlan.take().is_some() {
            let remedy = "set --bgpAttachIPToInterface, or remove the annotation";
            wanted.refusals.push(format!("{VLAN} has no effect because Service addresses are not bound; {remedy}"));
        }
        if let Some(vlan) = &requests.vlan {
            wanted.interface = Some(Interface::Named(vlan.name()));
        }
        // Replies must reach the node that translated the connection.
        wanted.own_election |= requests.egress.is_some() && config.election == Election::None;
        requests
    }

    /// Adds the needs of a Service that has these `addresses`, and returns warnings.
    pub(super) fn add_to(
        &self,
        needs: &mut Needs,
        name: &ObjectName,
        wanted: &ServiceRequest,
        addresses: &[IpAddr],
        holder: impl Fn(IpAddr) -> Holder,
        pods: &Pods,
    ) -> Vec<String> {
        let service = ServiceRef { name: name.clone(), uid: wanted.uid.clone() };
        let target = |address: IpAddr| Target { service: service.clone(), address, holder: holder(address) };
        let mut warnings = Vec::new();
        if let Some(flush) = &self.flush {
            needs.flushes.extend(addresses.iter().map(|address| (target(*address), flush.clone())));
        }

        // A Service whose addresses were all refused gets no interface. One that waits for DHCP needs it first.
        let is_refused = addresses.is_empty() && !wanted.addresses.is_empty();
        if let Some(vlan) = &self.vlan
            && !is_refused
            && needs.vlans.iter().all(|(known, _)| known != vlan)
        {
            if needs.vlans.len() < MAX_VLANS {
                needs.vlans.push((vlan.clone(), service.clone()));
            } else {
                warnings.push(format!(
                    "{VLAN}: {} would exceed the limit of {MAX_VLANS} VLANs; create the interface on the nodes",
                    vlan.name()
                ));
            }
        }

        let Some(request) = &self.egress else { return warnings };
        let mut families: BTreeSet<bool> = wanted.addresses.iter().map(IpAddr::is_ipv6).collect();
        warnings.extend(request.family_refusal(&families));
        if wanted.addresses.is_empty() {
            families.extend(&wanted.families);
        }

        let mut is_shared = false;
        for is_v6 in families.into_iter().filter(|is_v6| request.covers(*is_v6)) {
            let unspecified = if is_v6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
            let target = target(addresses.iter().copied().find(|one| one.is_ipv6() == is_v6).unwrap_or(unspecified));
            is_shared |= target.holder == Holder::Several;
            let pods = pods.iter().filter(|(pod, _)| pod.is_ipv6() == is_v6).map(|(pod, node)| (*pod, node.clone()));
            needs.egress.push(Assignment { target, request: request.clone(), pods: pods.collect() });
        }
        if is_shared {
            let remedy = "set --servicesElection or --perServiceElectionOnDemand";
            warnings.push(format!("{} needs a single announcing node; {remedy}", egress::EGRESS));
        }
        warnings
    }
}

/// The addresses of endpoints. Only egress needs them, so they are kept only while a Service uses it.
#[derive(Clone, Debug)]
pub(super) struct PodCache {
    /// By Service, then by EndpointSlice or Endpoints name. `None` while they are not needed.
    all: Option<BTreeMap<ObjectName, BTreeMap<String, Pods>>>,
}

impl PodCache {
    /// The cache starts enabled, because the endpoints may be listed before the Services.
    pub(super) const fn new() -> Self {
        Self { all: Some(BTreeMap::new()) }
    }

    /// Returns whether the cache was off until now, so that the endpoints have to be listed again.
    pub(super) fn enable(&mut self, is_needed: bool) -> bool {
        let was_off = self.all.is_none();
        self.all = is_needed.then(|| self.all.take().unwrap_or_default());
        is_needed && was_off
    }

    pub(super) fn clear(&mut self) {
        if let Some(all) = &mut self.all {
            all.clear();
        }
    }

    /// Replaces the pods of one EndpointSlice or Endpoints object.
    pub(super) fn apply(&mut self, service: &ObjectName, object: &str, pods: impl FnOnce() -> Pods) {
        let Some(all) = &mut self.all else { return };
        let objects = all.entry(service.clone()).or_default();
        objects.insert(object.to_owned(), pods());
        objects.retain(|_, pods| !pods.is_empty());
        if objects.is_empty() {
            all.remove(service);
        }
    }

    pub(super) fn of(&self, service: &ObjectName) -> Pods {
        let objects = self.all.iter().filter_map(|all| all.get(service)).flat_map(BTreeMap::values);
        objects.flatten().map(|(pod, node)| (*pod, node.clone())).collect()
    }
}
