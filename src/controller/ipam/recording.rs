//! Stores an allocation in its Service.
//!
//! An allocation from the ConfigMap goes into annotations, as kube-vip-cloud-provider writes them. One from an
//! IPAddressPool goes into the status, as MetalLB writes it. The Service is read again first, and left alone if its
//! request has changed since the allocation was made.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kube::api::DynamicObject;
use serde_json::{Value, json};

use super::ledger::is_same_request;
use crate::pools::Pools;
use crate::pools::config_map::Allocation;
use crate::pools::model::Model;
use crate::reconcile::ServiceVerdict;
use crate::request::evidence::Mark;
use crate::request::pooled::{self, PoolRequest};
use crate::request::record::{IMPLEMENTATION, Record};
use crate::request::watched::{Service, WatchedService};
use crate::request::{AddressSource, ServiceRequest, read};
use crate::writer::service_api::{Part, edit_service, set_marks};
use vipcast_base::annotations::{
    ADDRESSES, ALLOCATED, ALLOCATED_FROM, INTERFACE, PINNED, POOL_LABELS, REPLACED, VIP_HOST,
};
use vipcast_base::call::{CallError, Rejection};
use vipcast_integrations::kube::Route;
use vipcast_settings::ServicesConfig;

/// An allocation that is to be written.
#[derive(Clone)]
pub(super) struct AllocationWrite {
    pub(super) config: ServicesConfig,
    pub(super) pools: Pools,
    /// The Service for which it was made.
    pub(super) verdict: Arc<ServiceVerdict>,
    pub(super) allocation: Allocation,
    /// The marks that go with it, if it is stored in the status.
    pub(super) marks: BTreeSet<Mark>,
}

/// How a write ended that did not fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    Written,
    /// Nothing was written, because the Service has changed since the allocation was made.
    ServiceChanged,
}

impl AllocationWrite {
    /// Writes the addresses to the Service.
    pub(super) async fn send(self, route: &mut Route, timeout: Duration) -> Result<WriteOutcome, CallError> {
        let verdict = self.verdict.clone();
        let part = match self.pools {
            Pools::ConfigMap(_) => Part::Object,
            Pools::Objects(_) => Part::Status,
        };
        let result =
            edit_service(route, timeout, &verdict.name, &verdict.request.uid, part, move |service| self.edit(service));
        match result.await {
            Ok(true) => Ok(WriteOutcome::Written),
            Ok(false) | Err(CallError::Rejected(Rejection::Conflict)) => Ok(WriteOutcome::ServiceChanged),
            Err(error) => Err(error),
        }
    }

    /// Returns `false` if the Service is no longer the one for which the allocation was made.
    fn edit(&self, service: &mut DynamicObject) -> bool {
        let Ok(current) = serde_json::to_value(&*service).and_then(serde_json::from_value::<Service>) else {
            return false;
        };
        let current = WatchedService::with_labels(current);
        match &self.pools {
            Pools::ConfigMap(_) => {
                let record = Record::of(&current.object);
                let request = read(&current.object, &self.config);
                let is_unchanged = request.is_some_and(|request| self.matches_request(&request, None));
                // Addresses without a record were not written by the allocator, and are never overwritten.
                let has_request =
                    self.verdict.request.address_source != AddressSource::None && !self.verdict.lists_nodes();
                let has_foreign_addresses = has_request && record.is_none();
                // The status may have confirmed an address since the verdict.
                let displaced = &self.verdict.evidence.displaced;
                let is_confirmed =
                    |address: &IpAddr| record.as_ref().is_some_and(|one| one.confirmed.contains(address));
                if !is_unchanged || has_foreign_addresses || displaced.iter().any(is_confirmed) {
                    return false;
                }
                set_annotations(service, &self.allocation, record.and_then(|record| record.pinned));
                self.record_replacements(service);
            }
            Pools::Objects(model) => {
                let Some(current) = pooled::read(&current.object, current.labels, &self.config) else { return false };
                if !self.matches_request(&current.request, Some(&current.pool_request)) {
                    return false;
                }
                self.set_status(service, model);
            }
        }
        true
    }

    /// Notes which displaced addresses the allocation replaces.
    fn record_replacements(&self, service: &mut DynamicObject) {
        let displaced = &self.verdict.evidence.displaced;
        let annotations = service.metadata.annotations.get_or_insert_default();
        // A backup names the owner of the displaced address. The new one would pass for announced.
        if self.verdict.addresses.is_empty() && !displaced.is_empty() {
            annotations.remove(VIP_HOST);
        }

        let mut pairs = Vec::new();
        // A released address has not come with a backup.
        for old in displaced.iter().filter(|old| !self.verdict.evidence.released.contains(old)) {
            let new = self.allocation.addresses.iter().find(|new| new.is_ipv6() == old.is_ipv6());
            pairs.extend(new.map(|new| format!("{old}={new}")));
        }
        if !pairs.is_empty() {
            annotations.insert(REPLACED.to_owned(), pairs.join(","));
        }
    }

    fn matches_request(&self, request: &ServiceRequest, pool_request: Option<&PoolRequest>) -> bool {
        is_same_request(request, &self.verdict.request) && pool_request == self.verdict.pool_request.as_deref()
    }

    /// Stores the addresses in the status, and their pool in an annotation.
    fn set_status(&self, service: &mut DynamicObject, model: &Model) {
        let addresses = &self.allocation.addresses;
        let annotations = service.metadata.annotations.get_or_insert_default();
        // An allocation is made only from the requested pool, even if another one contains a kept address by now.
        let pool_request = self.verdict.pool_request.as_deref();
        let requested_pool = pool_request.and_then(|request| request.pool.as_ref());
        let containing_pool = addresses.first().and_then(|address| model.pool_of(*address)).map(|pool| &pool.name);
        if let Some(pool) = requested_pool.or(containing_pool) {
            let [key, former_key] = pooled::spellings(ALLOCATED_FROM);
            annotations.insert(key, pool.to_string());
            annotations.remove(&former_key);
        }

        let former_pool = pool_request.and_then(|request| request.allocated_from.as_ref());
        let recorded_labels = pool_request.and_then(|request| request.pool_labels.as_ref());
        match model.labels_to_record(containing_pool.or(requested_pool).or(former_pool), recorded_labels) {
            Some(labels) => annotations.insert(POOL_LABELS.to_owned(), json!(labels).to_string()),
            None => annotations.remove(POOL_LABELS),
        };

        // Entries without an address belong to other programs, and stay as long as the addresses do.
        let status_addresses = &self.verdict.request.ingress;
        if addresses == status_addresses {
            return;
        }
        // The annotation names the owner of the former addresses.
        if !addresses.iter().any(|address| status_addresses.contains(address)) {
            annotations.remove(VIP_HOST);
        }
        let ingress: Vec<Value> = addresses.iter().map(|address| json!({"ip": address})).collect();
        let Some(data) = service.data.as_object_mut() else { return };
        let status = data.entry("status").or_insert_with(|| json!({}));
        if let Some(status) = status.as_object_mut() {
            status.insert("loadBalancer".to_owned(), json!({"ingress": ingress}));
        }
        set_marks(&mut service.data, &self.marks);
    }
}

/// Stores an allocation in the annotations and the spec. `pinned` is the owner's `loadBalancerIP`, which is left as it
/// is.
fn set_annotations(service: &mut DynamicObject, allocation: &Allocation, pinned: Option<IpAddr>) {
    let names: Vec<String> = allocation.addresses.iter().map(ToString::to_string).collect();
    let (label, value) = IMPLEMENTATION;
    service.metadata.labels.get_or_insert_default().insert(label.to_owned(), value.to_owned());

    let annotations = service.metadata.annotations.get_or_insert_default();
    annotations.insert(ADDRESSES.to_owned(), names.join(","));
    annotations.insert(ALLOCATED.to_owned(), names.join(","));
    if let Some(interface) = &allocation.interface {
        annotations.insert(INTERFACE.to_owned(), interface.clone());
    }

    annotations.remove(PINNED);
    if let Some(pinned) = pinned {
        annotations.insert(PINNED.to_owned(), pinned.to_string());
    } else if let Some(spec) = service.data.get_mut("spec").and_then(Value::as_object_mut) {
        spec.insert("loadBalancerIP".to_owned(), json!(names.first()));
    }
}
