//! Keeps what was parsed from each Service, and finds the Services that use an address or an interface. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::Dirty;
use super::results::AddressState;
use crate::index::Index;
use crate::request::annotations::Annotations;
use crate::request::needs::FeatureRequests;
use crate::request::{AddressSource, Readiness, ServiceObject, ServiceRequest, hints};
use vipcast_base::annotations::WEIGHTED;
use vipcast_base::message::Message;
use vipcast_base::vip::{Interface, ObjectName};
use vipcast_ownership_core::placement::hints::Hints;
use vipcast_settings::ServicesConfig;

/// The requests of all Services, with their indexes.
#[derive(Clone, Debug, Default)]
pub(super) struct ServiceTable {
    /// Every Service, with its request if vipcast manages it.
    requests: BTreeMap<ObjectName, Option<Arc<ServiceRequest>>>,
    /// The managed Services that request each address or have it in their status.
    by_address: Index<IpAddr>,
    /// The managed Services that name each interface.
    by_interface: Index<Arc<str>>,
    /// For each Service, the sequence number of the last observed change to its ports or traffic policy.
    last_edits: BTreeMap<ObjectName, u64>,
    /// The last sequence number in `last_edits`.
    edit_count: u64,
}

impl ServiceTable {
    pub(super) fn names(&self) -> impl Iterator<Item = &ObjectName> {
        self.requests.keys()
    }

    pub(super) const fn by_address(&self) -> &Index<IpAddr> {
        &self.by_address
    }

    pub(super) const fn by_interface(&self) -> &Index<Arc<str>> {
        &self.by_interface
    }

    pub(super) fn last_edit(&self, name: &ObjectName) -> Option<u64> {
        self.last_edits.get(name).copied()
    }

    /// The request of a managed Service.
    pub(super) fn request(&self, name: &ObjectName) -> Option<&Arc<ServiceRequest>> {
        self.requests.get(name)?.as_ref()
    }

    /// The stored copy of a name, so that all maps share one allocation.
    pub(super) fn shared_name(&self, name: ObjectName) -> ObjectName {
        self.requests.get_key_value(&name).map_or(name, |(stored, _)| stored.clone())
    }

    /// Stores a request, updates the indexes, and marks what the old and the new request affect.
    pub(super) fn put(&mut self, name: &ObjectName, request: Option<ServiceRequest>, dirty: &mut Dirty) {
        let before = self.request(name).cloned();
        // The order of these edits decides a conflict between Services that share an address.
        if let (Some(before), Some(request)) = (&before, &request)
            && (before.ports != request.ports || before.is_local != request.is_local)
        {
            self.edit_count += 1;
            self.last_edits.insert(name.clone(), self.edit_count);
        }
        // The verdict keeps an equal request, which would otherwise exist twice.
        let request = if before.as_deref() == request.as_ref() { before.clone() } else { request.map(Arc::new) };

        if let Some(before) = &before {
            dirty.services.insert(name.clone());
            for address in before.addresses.iter().chain(&before.ingress) {
                self.by_address.remove(address, name);
                dirty.addresses.insert(*address);
            }
            if let Some(Interface::Named(interface)) = &before.interface {
                self.by_interface.remove(interface, name);
            }
        }
        if let Some(request) = &request {
            dirty.services.insert(name.clone());
            for address in request.addresses.iter().chain(&request.ingress) {
                self.by_address.insert(*address, name);
                dirty.addresses.insert(*address);
            }
            if let Some(Interface::Named(interface)) = &request.interface {
                self.by_interface.insert(interface.clone(), name);
            }
        }
        self.requests.insert(name.clone(), request);
    }

    pub(super) fn remove(&mut self, name: &ObjectName, dirty: &mut Dirty) {
        self.put(name, None, dirty);
        self.requests.remove(name);
        self.last_edits.remove(name);
    }

    /// Services that share an address are evaluated together, because their ages decide their conflicts.
    pub(super) fn mark_connected(&self, dirty: &mut Dirty) {
        for address in &dirty.addresses {
            dirty.services.extend(self.by_address.get(address).iter().cloned());
        }
        let mut unvisited: Vec<ObjectName> = dirty.services.iter().cloned().collect();
        while let Some(name) = unvisited.pop() {
            for address in self.request(&name).into_iter().flat_map(|request| request.possible_addresses()) {
                let is_new_address = dirty.addresses.insert(*address);
                if !is_new_address {
                    continue;
                }
                for other in self.by_address.get(address) {
                    let is_new_service = dirty.services.insert(other.clone());
                    if is_new_service {
                        unvisited.push(other.clone());
                    }
                }
            }
        }
    }

    /// The requests that have an address, in their spec or their status.
    pub(super) fn requests_with(&self, address: IpAddr) -> impl Iterator<Item = &Arc<ServiceRequest>> {
        self.by_address.get(&address).iter().filter_map(|name| self.request(name))
    }

    /// Whether any Service requests an address or may fall back to it, and has it in its status.
    pub(super) fn address_state(&self, address: IpAddr) -> AddressState {
        let mut state = AddressState::Unused;
        let is_user = |request: &&Arc<ServiceRequest>| request.possible_addresses().any(|own| *own == address);
        for request in self.requests_with(address).filter(is_user) {
            if request.ingress.contains(&address) {
                return AddressState::Kept;
            }
            state = AddressState::New;
        }
        state
    }

    /// Whether a node has served an address for any of the Services that share it.
    pub(super) fn was_served(&self, address: IpAddr) -> bool {
        self.requests_with(address).any(|request| request.was_served_at(address))
    }
}

/// The annotations that are no part of a request. Few Services have them, so defaults are not stored.
#[derive(Clone, Debug, Default)]
pub(super) struct ServiceOptions {
    /// The placement annotations.
    pub(super) hints: BTreeMap<ObjectName, Arc<Hints>>,
    /// Shared by the Services without placement annotations.
    no_hints: Arc<Hints>,
    /// The egress, flush and VLAN annotations.
    pub(super) features: BTreeMap<ObjectName, FeatureRequests>,
    /// The Services with egress, for which the addresses of pods are needed.
    pub(super) with_egress: BTreeSet<ObjectName>,
    /// The Services whose routes are weighted by their endpoints.
    pub(super) weighted: BTreeSet<ObjectName>,
    /// A message for each input that vipcast does not act on.
    pub(super) ignored: BTreeMap<ObjectName, Vec<Message>>,
}

impl ServiceOptions {
    /// Parses the options of a managed Service. An invalid one adds an error to `request` and keeps its previous value.
    pub(super) fn apply(
        &mut self,
        name: &ObjectName,
        object: &ServiceObject,
        config: &ServicesConfig,
        request: &mut ServiceRequest,
    ) {
        let previous_hints = self.hints.remove(name).unwrap_or_default();
        let previous_features = self.features.remove(name).unwrap_or_default();
        self.remove(name);

        let is_weighted = read_weighted(object, request);
        if is_weighted {
            self.weighted.insert(name.clone());
        }
        if request.address_source != AddressSource::Withdrawn {
            let features = FeatureRequests::read(object, previous_features, config, request);
            if features.egress.is_some() {
                self.with_egress.insert(name.clone());
            }
            if features != FeatureRequests::default() {
                self.features.insert(name.clone(), features);
            }
        }
        let hints = hints::read(object, &previous_hints, &mut request.errors);
        if hints != Hints::default() {
            self.hints.insert(name.clone(), Arc::new(hints));
        }
    }

    pub(super) fn remove(&mut self, name: &ObjectName) {
        self.hints.remove(name);
        self.features.remove(name);
        self.with_egress.remove(name);
        self.weighted.remove(name);
        self.ignored.remove(name);
    }

    /// The placement hints of a Service. Without forwarding, egress works only where the pods are, so the address then
    /// prefers their nodes.
    pub(super) fn placement_hints(
        &self,
        name: &ObjectName,
        request: &ServiceRequest,
        readiness: &Readiness,
    ) -> Arc<Hints> {
        let hints = self.hints.get(name).unwrap_or(&self.no_hints);
        match self.features.get(name).and_then(|requests| requests.egress.as_ref()) {
            Some(egress) if !egress.covers_all_nodes && !request.is_local => {
                Arc::new(hints.following(readiness.nodes().clone()))
            }
            Some(_) | None => hints.clone(),
        }
    }
}

/// Whether a Service asks for weighted ECMP and can have it. Otherwise a request adds a refusal.
fn read_weighted(object: &ServiceObject, request: &mut ServiceRequest) -> bool {
    let mut annotations = Annotations { object, errors: &mut request.errors };
    if annotations.switch(WEIGHTED) != Some(true) || request.address_source == AddressSource::Withdrawn {
        return false;
    }
    if !request.is_local {
        request.errors.push(Message::new(format!("{WEIGHTED} has no effect"), "set externalTrafficPolicy to Local"));
    }
    request.is_local
}

#[cfg(test)]
impl ServiceTable {
    /// A copy with the same history, whose indexes are built from scratch.
    pub(super) fn reindexed(&self) -> Self {
        let mut copy = Self { last_edits: self.last_edits.clone(), edit_count: self.edit_count, ..Self::default() };
        for (name, request) in &self.requests {
            copy.put(name, request.as_deref().cloned(), &mut Dirty::default());
        }
        copy
    }
}
