//! What Services need from a node's kernel besides their addresses: egress, conntrack flushes and VLAN interfaces.
//! Performs no I/O.
//!
//! Reconciliation derives the [`Needs`] from the annotations, and one task for each feature acts on them.
//!
//! [`FeatureRequests`] turns the annotations of one Service into its needs, and [`NeedsTable`] merges those of all
//! Services and limits the number of VLANs. Only egress needs the addresses of endpoints, so [`PodCache`] keeps them
//! only while a Service uses it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::annotations::Annotations;
use super::egress;
use super::egress::{Assignment, Pods};
use super::flush::Flush;
use super::vlan::{MAX_VLANS, Vlan};
use crate::request::{ServiceObject, ServiceRequest};
use vipcast_base::annotations::{EGRESS, VLAN};
use vipcast_base::ip_version::IpVersion;
use vipcast_base::message::Message;
use vipcast_base::vip::{Interface, ObjectName};
use vipcast_ownership_core::placement::demand::Age;
use vipcast_settings::{Election, ServicesConfig};

/// The needs of all Services, oldest first. They are the same on every node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Needs {
    pub(crate) egress: Vec<Assignment>,
    pub(crate) flushes: Vec<FlushNeed>,
    /// Each VLAN with the oldest Service that requests it.
    pub(crate) vlans: Vec<VlanNeed>,
}

/// The needs of one Service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServiceNeeds {
    egress: Vec<Assignment>,
    flushes: Vec<FlushNeed>,
    pub(crate) vlan: Option<VlanNeed>,
}

/// An address whose conntrack entries are deleted when it moves to this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FlushNeed {
    pub(crate) target: Target,
    pub(crate) flush: Flush,
}

/// A VLAN interface that has to exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VlanNeed {
    pub(crate) vlan: Vlan,
    pub(crate) service: ServiceRef,
}

/// Identifies a Service, so that it can get an Event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ServiceRef {
    pub(crate) name: ObjectName,
    pub(crate) uid: String,
}

/// An address of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) service: ServiceRef,
    pub(crate) address: IpAddr,
    pub(crate) holder: Holder,
}

/// Who announces an address, as far as the Service and its endpoints tell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Holder {
    /// One elected node, which the `vipHost` annotation may name.
    Elected(Option<String>),
    /// There is no election, but only this node has an endpoint.
    Sole(String),
    /// Any number of nodes, by ECMP.
    Several,
}

/// The pods of each Service.
#[derive(Clone, Debug)]
pub(crate) struct PodCache {
    /// By Service, then by EndpointSlice or Endpoints name. `None` while they are not needed.
    by_service: Option<BTreeMap<ObjectName, BTreeMap<String, Pods>>>,
}

impl PodCache {
    /// The cache starts enabled, because the endpoints may be listed before the Services.
    pub(crate) const fn new() -> Self {
        Self { by_service: Some(BTreeMap::new()) }
    }

    /// Turns the cache on or off. Returns whether it was turned on, so that the endpoints have to be listed again.
    pub(crate) fn enable(&mut self, is_needed: bool) -> bool {
        let was_off = self.by_service.is_none();
        if !is_needed {
            self.by_service = None;
        } else if was_off {
            self.by_service = Some(BTreeMap::new());
        }
        is_needed && was_off
    }

    pub(crate) fn clear(&mut self) {
        if let Some(by_service) = &mut self.by_service {
            by_service.clear();
        }
    }

    /// Replaces the pods of one EndpointSlice or Endpoints object.
    pub(crate) fn apply(&mut self, service: &ObjectName, object: &str, pods: impl FnOnce() -> Pods) {
        let Some(by_service) = &mut self.by_service else { return };
        let objects = by_service.entry(service.clone()).or_default();
        objects.insert(object.to_owned(), pods());
        objects.retain(|_, pods| !pods.is_empty());
        if objects.is_empty() {
            by_service.remove(service);
        }
    }

    /// The pods of a Service, from all its objects.
    pub(crate) fn of(&self, service: &ObjectName) -> Pods {
        let objects =
            self.by_service.iter().filter_map(|by_service| by_service.get(service)).flat_map(BTreeMap::values);
        objects.flatten().map(|(pod, node)| (*pod, node.clone())).collect()
    }
}

/// The annotations of one Service that lead to needs: state that a node keeps besides the address itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FeatureRequests {
    pub(crate) egress: Option<Arc<egress::EgressRequest>>,
    pub(crate) flush: Option<Flush>,
    pub(crate) vlan: Option<Vlan>,
    /// The interface that the Service would have without its VLAN.
    pub(crate) overridden_interface: Option<Interface>,
    /// Whether the Service names a VLAN, but no valid one is known.
    pub(crate) has_invalid_vlan: bool,
}

impl FeatureRequests {
    /// Parses the annotations, and applies their effects on the interface and the election to `request`.
    pub(crate) fn read(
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
            overridden_interface: None,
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
            request
                .errors
                .push(Message::new(format!("{VLAN} has no effect because Service addresses are not bound"), remedy));
        }
        if let Some(vlan) = &requests.vlan {
            requests.overridden_interface = request.interface.replace(Interface::Named(vlan.name()));
        }

        // Replies must reach the node that translated the connection.
        if requests.egress.is_some() && config.election == Election::None {
            request.wants_dedicated_lease = true;
        }
        requests
    }

    /// Adds the needs of a Service that has these `addresses`, and returns warnings.
    pub(crate) fn add_to(
        &self,
        needs: &mut ServiceNeeds,
        name: &ObjectName,
        request: &ServiceRequest,
        addresses: &[IpAddr],
        holder: impl Fn(IpAddr) -> Holder,
        pods: &Pods,
    ) -> Vec<Message> {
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
    ) -> Vec<Message> {
        let Some(egress) = &self.egress else { return Vec::new() };
        // Egress has one assignment per IP family, even while the Service waits for its address.
        let mut families: BTreeSet<IpVersion> = request.addresses.iter().copied().map(IpVersion::of).collect();
        let mut warnings = Vec::from_iter(egress.family_refusal(&families));
        if request.addresses.is_empty() {
            families.extend(&request.families);
        }

        let mut has_several_holders = false;
        for family in families.into_iter().filter(|family| egress.covers(*family)) {
            let address = egress_address(addresses, family);
            let target = Target { service: service.clone(), address, holder: holder(address) };
            has_several_holders |= target.holder == Holder::Several;

            let mut pods = pods.clone();
            pods.retain(|pod, _| IpVersion::of(*pod) == family);
            needs.egress.push(Assignment { target, request: egress.clone(), pods });
        }
        if has_several_holders {
            let remedy = "set --servicesElection or --perServiceElectionOnDemand";
            warnings.push(Message::new(format!("{EGRESS} needs a single announcing node"), remedy));
        }
        warnings
    }
}

/// The first address of a family, or the unspecified one if the Service has none yet.
fn egress_address(addresses: &[IpAddr], family: IpVersion) -> IpAddr {
    addresses.iter().copied().find(|address| IpVersion::of(*address) == family).unwrap_or(family.unspecified())
}

/// Collects the needs of all Services.
#[derive(Clone, Debug, Default)]
pub(crate) struct NeedsTable {
    /// The needs of the Services with egress or a flush, without their VLAN.
    rules: BTreeMap<Age, ServiceNeeds>,
    /// The VLAN of each Service that requests one.
    vlan_of: BTreeMap<Age, VlanNeed>,
    /// The Services that request each VLAN.
    vlan_users: BTreeMap<Vlan, BTreeSet<Age>>,
    /// The requested VLANs beyond [`MAX_VLANS`].
    excess: BTreeSet<Vlan>,
    /// Whether anything has changed since [`Self::merge_into`].
    is_changed: bool,
}

impl NeedsTable {
    /// Replaces the needs of one Service, which its `age` identifies.
    pub(crate) fn put(&mut self, age: &Age, mut needs: ServiceNeeds) {
        self.put_vlan(age, needs.vlan.take());
        let is_empty = needs == ServiceNeeds::default();
        if is_empty {
            let former = self.rules.remove(age);
            self.is_changed |= former.is_some();
        } else if self.rules.get(age) != Some(&needs) {
            self.rules.insert(age.clone(), needs);
            self.is_changed = true;
        }
    }

    fn put_vlan(&mut self, age: &Age, need: Option<VlanNeed>) {
        if self.vlan_of.get(age) == need.as_ref() {
            return;
        }
        self.is_changed = true;
        if let Some(VlanNeed { vlan: former, .. }) = self.vlan_of.remove(age)
            && let Some(users) = self.vlan_users.get_mut(&former)
        {
            users.remove(age);
            if users.is_empty() {
                self.vlan_users.remove(&former);
            }
        }
        if let Some(need) = need {
            self.vlan_users.entry(need.vlan.clone()).or_default().insert(age.clone());
            self.vlan_of.insert(age.clone(), need);
        }
    }

    /// Brings `needs` up to date. Returns the Services whose VLAN has crossed the limit in either direction.
    pub(crate) fn merge_into(&mut self, needs: &mut Arc<Needs>) -> Vec<ObjectName> {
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

        let excess = vlans.map(|need| need.vlan).collect();
        let former = std::mem::replace(&mut self.excess, excess);
        let crossed = former.symmetric_difference(&self.excess).filter_map(|vlan| self.vlan_users.get(vlan));
        crossed.flatten().map(|age| age.service.clone()).collect()
    }

    /// A warning if the VLAN of a Service is beyond the limit.
    pub(crate) fn vlan_warning(&self, needs: &ServiceNeeds) -> Option<Message> {
        let VlanNeed { vlan, .. } = needs.vlan.as_ref()?;
        if !self.excess.contains(vlan) {
            return None;
        }
        let remedy = "create the interface on the nodes";
        Some(Message::new(format!("{VLAN}: {} would exceed the limit of {MAX_VLANS} VLANs", vlan.name()), remedy))
    }
}
