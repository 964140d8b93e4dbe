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
use crate::ownership::placement::demand::Age;
use crate::settings::{Election, ServicesConfig};

/// The needs of all Services, oldest first. They are the same on every node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Needs {
    pub(super) egress: Vec<Assignment>,
    pub(super) flushes: Vec<(Target, Flush)>,
    /// Each VLAN with the oldest Service that requests it.
    pub(super) vlans: Vec<(Vlan, ServiceRef)>,
}

/// The needs of one Service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ServiceNeeds {
    egress: Vec<Assignment>,
    flushes: Vec<(Target, Flush)>,
    vlan: Option<(Vlan, ServiceRef)>,
}

/// Collects the needs of all Services.
#[derive(Clone, Debug, Default)]
pub(super) struct NeedsTable {
    /// The Services with egress or a flush.
    rules: BTreeMap<Age, ServiceNeeds>,
    vlan_of: BTreeMap<Age, (Vlan, ServiceRef)>,
    vlan_users: BTreeMap<Vlan, BTreeSet<Age>>,
    /// The requested VLANs beyond [`MAX_VLANS`].
    excess: BTreeSet<Vlan>,
    is_changed: bool,
}

impl NeedsTable {
    pub(super) fn put(&mut self, age: &Age, mut needs: ServiceNeeds) {
        self.put_vlan(age, needs.vlan.take());
        let is_empty = needs == ServiceNeeds::default();
        if is_empty {
            self.is_changed |= self.rules.remove(age).is_some();
        } else if self.rules.get(age) != Some(&needs) {
            self.rules.insert(age.clone(), needs);
            self.is_changed = true;
        }
    }

    fn put_vlan(&mut self, age: &Age, vlan: Option<(Vlan, ServiceRef)>) {
        if self.vlan_of.get(age) == vlan.as_ref() {
            return;
        }
        self.is_changed = true;
        if let Some((former, _)) = self.vlan_of.remove(age)
            && let Some(users) = self.vlan_users.get_mut(&former)
        {
            users.remove(age);
            if users.is_empty() {
                self.vlan_users.remove(&former);
            }
        }
        if let Some((vlan, service)) = vlan {
            self.vlan_users.entry(vlan.clone()).or_default().insert(age.clone());
            self.vlan_of.insert(age.clone(), (vlan, service));
        }
    }

    /// Brings `needs` up to date. Returns the Services whose VLAN has crossed the limit in either direction.
    pub(super) fn merge_into(&mut self, needs: &mut Arc<Needs>) -> Vec<ObjectName> {
        if !self.is_changed {
            return Vec::new();
        }
        self.is_changed = false;

        // VLANs rank by their oldest Service. Those beyond the limit stay in the iterator, and become the excess.
        let oldest: BTreeSet<&Age> = self.vlan_users.values().filter_map(BTreeSet::first).collect();
        let mut vlans = oldest.into_iter().filter_map(|age| self.vlan_of.get(age)).cloned();
        let merged = Needs {
            egress: self.rules.values().flat_map(|needs| &needs.egress).cloned().collect(),
            flushes: self.rules.values().flat_map(|needs| &needs.flushes).cloned().collect(),
            vlans: vlans.by_ref().take(MAX_VLANS).collect(),
        };
        if merged != **needs {
            *needs = Arc::new(merged);
        }

        let excess = vlans.map(|(vlan, _)| vlan).collect();
        let former = std::mem::replace(&mut self.excess, excess);
        let crossed = former.symmetric_difference(&self.excess).filter_map(|vlan| self.vlan_users.get(vlan));
        crossed.flatten().map(|age| age.service.clone()).collect()
    }

    /// A warning if the VLAN of a Service is beyond the limit.
    pub(super) fn vlan_warning(&self, needs: &ServiceNeeds) -> Option<String> {
        let (vlan, _) = needs.vlan.as_ref()?;
        if !self.excess.contains(vlan) {
            return None;
        }
        let remedy = "create the interface on the nodes";
        Some(format!("{VLAN}: {} would exceed the limit of {MAX_VLANS} VLANs; {remedy}", vlan.name()))
    }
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
    /// Whether the Service names a VLAN, but no valid one is known.
    pub(super) has_invalid_vlan: bool,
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
            has_invalid_vlan: false,
        };

        // The default interface is on another network than the one that the Service asks for.
        let binds_addresses = config.interface != Interface::None;
        let names_vlan = !annotations.text(VLAN).is_empty();
        requests.has_invalid_vlan = binds_addresses && names_vlan && requests.vlan.is_none();
        if !binds_addresses && requests.vlan.is_some() {
            requests.vlan = None;
            let remedy = "set --bgpAttachIPToInterface, or remove the annotation";
            wanted.refusals.push(format!("{VLAN} has no effect because Service addresses are not bound; {remedy}"));
        }
        if let Some(vlan) = &requests.vlan {
            wanted.interface = Some(Interface::Named(vlan.name()));
        }

        // Replies must reach the node that translated the connection.
        if requests.egress.is_some() && config.election == Election::None {
            wanted.own_election = true;
        }
        requests
    }

    /// Adds the needs of a Service that has these `addresses`, and returns warnings.
    pub(super) fn add_to(
        &self,
        needs: &mut ServiceNeeds,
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
        if !is_refused {
            needs.vlan = self.vlan.clone().map(|vlan| (vlan, service.clone()));
        }

        let Some(request) = &self.egress else { return warnings };
        let mut families: BTreeSet<bool> = wanted.addresses.iter().map(IpAddr::is_ipv6).collect();
        warnings.extend(request.family_refusal(&families));
        if wanted.addresses.is_empty() {
            families.extend(&wanted.families);
        }

        let mut has_several_holders = false;
        for is_v6 in families.into_iter().filter(|is_v6| request.covers(*is_v6)) {
            let target = target(egress_address(addresses, is_v6));
            has_several_holders |= target.holder == Holder::Several;

            let mut pods = pods.clone();
            pods.retain(|pod, _| pod.is_ipv6() == is_v6);
            needs.egress.push(Assignment { target, request: request.clone(), pods });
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
        if !is_needed {
            self.all = None;
        } else if was_off {
            self.all = Some(BTreeMap::new());
        }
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
