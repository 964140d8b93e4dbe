//! The task that writes the load balancer status and the `vipHost` annotation of Services.
//!
//! [`queue`] decides which Service is written when. This file runs a few writes at once. Each needs its own [`Route`],
//! which tracks the API server that its requests go to.
//!
//! One write brings the annotation and the status of a Service up to date, or lets its deletion finish. The status
//! lists the ingress addresses. Other controllers write it too, so the condition [`ASSIGNED`] marks the addresses that
//! vipcast wrote and may remove.

mod queue;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http::StatusCode;
use k8s_openapi::jiff::Timestamp;
use kube::Client;
use kube::api::{DynamicObject, PostParams};
use serde_json::{Value, json};

use crate::reconcile::ServiceVerdict;
use crate::request::ASSIGNED;
use crate::request::watched::CLEANUP;
use crate::writer::reporting::Reporting;
use crate::writer::service_api::{CONDITIONS, REQUEST_TIMEOUT, array_at, dynamic_api, set_marks};
use crate::writer::view::View;
use crate::writer::{ServiceWriter, enqueue};
use vipcast_base::annotations::VIP_HOST;
use vipcast_base::call::{CallError, Rejection};
use vipcast_base::time::LogThrottle;
use vipcast_base::vip::ObjectName;
use vipcast_integrations::kube::Route;
use vipcast_runtime::clock::{Timer, now};

use queue::{Outcome, ServiceUpdate, WriteQueue};

/// Maximum number of concurrent writes.
const CONCURRENCY: usize = 8;

/// A JSON pointer into a Service.
const INGRESS: &str = "/status/loadBalancer/ingress";

impl ServiceWriter {
    /// Updates Service statuses until the process exits.
    pub(crate) async fn write_statuses(self, reporting: Reporting) -> io::Result<()> {
        let mut idle_routes: Vec<Route> =
            (0..CONCURRENCY).map(|_| self.api.background_route("status of Services")).collect();
        let mut in_flight = FuturesUnordered::new();
        let mut timer = Timer::new()?;
        let mut inputs = self.watch_view(&reporting);
        let mut queue = WriteQueue::default();
        let mut log_throttle = LogThrottle::default();
        // The Services that have an Event about a failed write, and no successful one since.
        let mut reported = BTreeSet::new();
        loop {
            for service in inputs.update() {
                queue.update(now(), &inputs.view, &service);
                if !inputs.view.desired.verdicts.contains_key(&service) {
                    reported.remove(&service);
                }
            }
            while let Some(route) = idle_routes.pop() {
                let Some(update) = queue.start(now(), &inputs.view) else {
                    idle_routes.push(route);
                    break;
                };
                in_flight.push(perform_write(route, update));
            }

            // An overdue write waits for an idle route.
            let next = if idle_routes.is_empty() { None } else { queue.next() };
            tokio::select! {
                () = inputs.changed() => {}
                Some(Completion { route, service, result }) = in_flight.next() => {
                    idle_routes.push(route);
                    queue.finish(now(), &inputs.view, &service, outcome_of(&result));
                    self.report_result(&inputs.view, &service, &result, &mut reported);
                    match result {
                        Ok(()) => reporting.note_write(),
                        Err(error) => log_failure(&service, &error, &mut log_throttle),
                    }
                }
                () = timer.until(next) => {}
            }
        }
    }

    /// Records an Event for the first of a series of failed writes.
    fn report_result(
        &self,
        view: &View,
        service: &ObjectName,
        result: &Result<(), CallError>,
        reported: &mut BTreeSet<ObjectName>,
    ) {
        let Err(error) = result else {
            reported.remove(service);
            return;
        };
        let verdict = view.desired.verdicts.get(service);
        let Some(notice) = verdict.and_then(|verdict| verdict.write_failure("status", error)) else { return };
        let is_first = reported.insert(service.clone());
        if is_first {
            enqueue(&self.notices, notice);
        }
    }
}

/// A write that has finished.
struct Completion {
    route: Route,
    service: ObjectName,
    result: Result<(), CallError>,
}

const fn outcome_of(result: &Result<(), CallError>) -> Outcome {
    match result {
        Ok(()) | Err(CallError::Rejected(_)) => Outcome::Answered,
        Err(CallError::Forbidden(_)) => Outcome::Denied,
        Err(CallError::Unavailable(_)) => Outcome::Failed,
    }
}

fn log_failure(service: &ObjectName, error: &CallError, log_throttle: &mut LogThrottle) {
    // A conflict means only that another writer was faster.
    let is_conflict = matches!(error, CallError::Rejected(Rejection::Conflict));
    let reason = error.to_string();
    if !is_conflict && log_throttle.should_log(now(), &reason) {
        tracing::warn!(%service, reason, event = "service_status_failed", "failed to update the Service; retrying");
    }
}

/// Performs a write, and hands back its route.
async fn perform_write(mut route: Route, write: ServiceUpdate) -> Completion {
    let written = route.call(REQUEST_TIMEOUT, |client| update_service(client, write.clone()));
    let result = match written.await {
        // The Service was updated or deleted.
        Ok(()) | Err(CallError::Rejected(Rejection::OutcomeUnknown | Rejection::NotFound(_))) => Ok(()),
        Err(error) => Err(error),
    };
    Completion { route, service: write.verdict.name.clone(), result }
}

/// Reads the Service, and writes the parts that are outdated. A later Service of the same name is left alone.
async fn update_service(client: Client, write: ServiceUpdate) -> kube::Result<()> {
    let ServiceUpdate { verdict, host, ingress, marks } = write;
    let (namespace, name) = verdict.name.parts();
    let api = dynamic_api(client, namespace);
    let mut service = api.get(name).await?;
    if service.metadata.uid.as_ref() != Some(&verdict.request.uid) {
        return Ok(());
    }
    if verdict.awaits_cleanup {
        // Remove the finalizer of the cloud provider that vipcast replaces.
        service.metadata.finalizers.get_or_insert_default().retain(|finalizer| finalizer != CLEANUP);
        return api.replace(name, &PostParams::default(), &service).await.map(drop);
    }

    let is_host_changed = set_vip_host(&mut service, &verdict, host);
    let mut annotation_result = Ok(());
    if is_host_changed {
        match api.replace(name, &PostParams::default(), &service).await {
            // The status has a permission of its own, so it is still written before this error is returned.
            Err(kube::Error::Api(status)) if status.code == StatusCode::FORBIDDEN.as_u16() => {
                annotation_result = Err(kube::Error::Api(status));
            }
            result => service = result?,
        }
    }

    // Another node may have been faster.
    let mut is_status_changed = false;
    if let Some(ingress) = &ingress
        && !has_ingress(&service.data, ingress)
    {
        set_ingress(&mut service.data, ingress);
        is_status_changed = true;
    }
    // The marks do not apply to addresses that an allocator has written since the verdict.
    if lists(&service.data, ingress.as_ref().unwrap_or(&verdict.request.ingress)) {
        is_status_changed |= set_marks(&mut service.data, &marks);
    }
    if is_status_changed {
        api.replace_status(name, &PostParams::default(), &service).await?;
    }
    annotation_result
}

/// Updates the `vipHost` annotation, and returns whether it has changed. `host` is `None` if no sole owner is known.
fn set_vip_host(service: &mut DynamicObject, verdict: &ServiceVerdict, host: Option<String>) -> bool {
    // The annotation does not carry over to a new address.
    let has_new_address = verdict.addresses.iter().any(|address| !verdict.request.ingress.contains(address));
    let annotations = service.metadata.annotations.get_or_insert_default();
    let before = annotations.get(VIP_HOST).cloned();
    let kept = if has_new_address { None } else { before.clone() };
    match host.or(kept) {
        Some(host) => annotations.insert(VIP_HOST.to_owned(), host),
        None => annotations.remove(VIP_HOST),
    };
    annotations.get(VIP_HOST) != before.as_ref()
}

/// Whether the status already has these addresses and the matching condition.
fn has_ingress(service: &Value, addresses: &[IpAddr]) -> bool {
    let ingress = array_at(service, INGRESS).iter().map(ingress_address);
    let has_addresses = ingress.eq(addresses.iter().copied().map(Some));
    let has_condition = array_at(service, CONDITIONS).iter().any(is_assigned_condition);
    let needs_condition = !addresses.is_empty();
    has_addresses && has_condition == needs_condition
}

fn ingress_address(ingress: &Value) -> Option<IpAddr> {
    ingress.get("ip")?.as_str()?.parse().ok()
}

fn is_assigned_condition(condition: &Value) -> bool {
    condition.get("type").is_some_and(|kind| kind == ASSIGNED)
}

/// Sets the ingress addresses, and the condition that marks them as written by vipcast.
fn set_ingress(service: &mut Value, addresses: &[IpAddr]) {
    let ingress: Vec<Value> = addresses.iter().map(|address| json!({"ip": address, "ipMode": "VIP"})).collect();

    let mut conditions = array_at(service, CONDITIONS).to_vec();
    conditions.retain(|condition| !is_assigned_condition(condition));
    if !addresses.is_empty() {
        conditions.push(json!({
            "type": ASSIGNED,
            "status": "True",
            "reason": "AsTheServiceSays",
            "lastTransitionTime": Timestamp::now(),
            "message": "vipcast assigned the addresses that the Service requests",
        }));
    }

    if let Some(service) = service.as_object_mut() {
        service.insert("status".to_owned(), json!({"loadBalancer": {"ingress": ingress}, "conditions": conditions}));
    }
}

/// Whether the status lists these addresses and no others, in any order.
fn lists(service: &Value, addresses: &[IpAddr]) -> bool {
    let listed: BTreeSet<IpAddr> = array_at(service, INGRESS).iter().filter_map(ingress_address).collect();
    listed == addresses.iter().copied().collect()
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::request::MAX_ADDRESSES;
    use crate::request::evidence::Mark;

    #[test]
    fn the_status_has_the_addresses_and_the_assigned_condition() {
        let mut service = json!({"spec": {"type": "LoadBalancer"}, "status": {"conditions": [{"type": "other"}]}});
        let address = "10.0.0.9".parse().unwrap();
        assert!(!has_ingress(&service, &[address]) && has_ingress(&service, &[]));
        set_ingress(&mut service, &[address]);
        assert!(has_ingress(&service, &[address]) && !has_ingress(&service, &[]));
        let ours = service.pointer("/status/conditions/1/type");
        assert_eq!(ours, Some(&json!(ASSIGNED)));
        assert_eq!(
            service.pointer("/status/loadBalancer"),
            Some(&json!({"ingress": [{"ip": "10.0.0.9", "ipMode": "VIP"}]}))
        );
        set_ingress(&mut service, &[]);
        let empty = json!({"loadBalancer": {"ingress": []}, "conditions": [{"type": "other"}]});
        assert_eq!(service.get("status"), Some(&empty));
    }

    #[test]
    fn the_conditions_of_the_largest_service_are_bounded_and_do_not_accumulate() {
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        let mut service = json!({"status": {}});
        for _ in 0..20 {
            let addresses: [IpAddr; MAX_ADDRESSES] = std::array::from_fn(|_| random.random::<[u8; 16]>().into());
            let marks =
                [Mark::Unannounced, Mark::Joined, Mark::OnNode].into_iter().flat_map(|mark| addresses.map(mark));
            set_ingress(&mut service, &addresses);
            set_marks(&mut service, &marks.collect());

            let conditions = array_at(&service, CONDITIONS);
            assert_eq!(conditions.len(), 3 * MAX_ADDRESSES + 1);
            for condition in conditions {
                // The type is a label key, whose name has at most 63 characters.
                let name = condition["type"].as_str().unwrap().rsplit('/').next().unwrap();
                assert!(name.len() <= 63 && condition.to_string().len() <= 512, "{condition}");
            }
        }
    }
}

#[cfg(test)]
mod api_tests;
