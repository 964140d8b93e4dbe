//! Writes the load balancer status and the `vipHost` annotation of Services.

mod queue;

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::StatusCode;
use k8s_openapi::jiff::Timestamp;
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject, PostParams};
use serde_json::{Value, json};

use self::queue::{Outcome, Write, WriteQueue};
use super::objects::CLEANUP;
use super::request::{ASSIGNED, VIP_HOST};
use super::writer::{Reporting, ServiceWriter};
use super::{Service, ServiceVerdict};
use crate::base::clock::{Timer, now};
use crate::base::time::LogThrottle;
use crate::base::vip::ObjectName;
use crate::integrations::kube::{CallError, Rejection, Route};

/// Maximum number of concurrent writes.
const CONCURRENCY: usize = 8;
/// Timeout of one write.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A write that has finished.
struct Completion {
    route: Route,
    service: ObjectName,
    result: Result<(), CallError>,
}

impl ServiceWriter {
    /// Updates Service statuses until the process exits.
    pub(crate) async fn write_statuses(self, reporting: Reporting) -> io::Result<()> {
        let mut idle: Vec<Route> = (0..CONCURRENCY).map(|_| self.api.route("status of Services")).collect();
        let mut busy = FuturesUnordered::new();
        let mut timer = Timer::new()?;
        let mut inputs = self.watch_view(&reporting);
        let mut queue = WriteQueue::default();
        let mut logged = LogThrottle::default();
        loop {
            for service in inputs.update() {
                queue.update(now(), &inputs.view, &service);
            }
            while let Some(route) = idle.pop() {
                let Some(due) = queue.start(now(), &inputs.view) else {
                    idle.push(route);
                    break;
                };
                busy.push(write(route, due));
            }

            // An overdue write waits for an idle route.
            let next = if idle.is_empty() { None } else { queue.next() };
            tokio::select! {
                () = inputs.changed() => {}
                Some(Completion { route, service, result }) = busy.next() => {
                    idle.push(route);
                    queue.finish(now(), &inputs.view, &service, outcome(&result));
                    match result {
                        Ok(()) => reporting.note_write(),
                        Err(error) => log_failure(&service, &error, &mut logged),
                    }
                }
                () = timer.until(next) => {}
            }
        }
    }
}

const fn outcome(result: &Result<(), CallError>) -> Outcome {
    match result {
        Ok(()) | Err(CallError::Answer(_)) => Outcome::Answered,
        Err(CallError::Denied(_)) => Outcome::Denied,
        Err(CallError::Failed(_)) => Outcome::Failed,
    }
}

fn log_failure(service: &ObjectName, error: &CallError, logged: &mut LogThrottle) {
    // A conflict means only that another writer was faster.
    let is_conflict = matches!(error, CallError::Answer(Rejection::Conflict));
    let reason = error.to_string();
    if !is_conflict && logged.should_log(now(), &reason) {
        tracing::warn!(%service, reason, event = "service_status_failed", "failed to update the Service; retrying");
    }
}

/// An untyped Service API, which preserves unknown fields on update.
fn dynamic_api(client: Client, namespace: &str) -> Api<DynamicObject> {
    Api::namespaced_with(client, namespace, &ApiResource::erase::<Service>(&()))
}

/// The part of a Service that a write replaces. Both include the annotations.
#[derive(Clone, Copy)]
pub(super) enum Part {
    Object,
    Status,
}

/// Applies `change` to a Service if it still has this UID. Returns whether the Service was updated.
pub(super) async fn revise(
    route: &mut Route,
    limit: Duration,
    object: &ObjectName,
    uid: &str,
    part: Part,
    change: impl Fn(&mut DynamicObject) -> bool + Clone + Send + 'static,
) -> Result<bool, CallError> {
    let revised = route.call(limit, |client| {
        let object = object.clone();
        let uid = uid.to_owned();
        let change = change.clone();
        async move {
            let (namespace, name) = object.parts();
            let api = dynamic_api(client, namespace);
            let mut service = api.get(name).await?;
            if service.metadata.uid.as_ref() != Some(&uid) || !change(&mut service) {
                return Ok(false);
            }
            match part {
                Part::Object => api.replace(name, &PostParams::default(), &service).await?,
                Part::Status => api.replace_status(name, &PostParams::default(), &service).await?,
            };
            Ok(true)
        }
    });
    match revised.await {
        Err(CallError::Answer(Rejection::Doubled | Rejection::NotFound(_))) => Ok(false),
        outcome => outcome,
    }
}

async fn write(mut route: Route, write: Write) -> Completion {
    let written = route.call(REQUEST_TIMEOUT, |client| update_service(client, write.clone()));
    let result = match written.await {
        // The Service was updated or deleted.
        Ok(()) | Err(CallError::Answer(Rejection::Doubled | Rejection::NotFound(_))) => Ok(()),
        Err(error) => Err(error),
    };
    Completion { route, service: write.verdict.name.clone(), result }
}

async fn update_service(client: Client, Write { verdict, host }: Write) -> kube::Result<()> {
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
    let mut annotated = Ok(());
    if is_host_changed {
        match api.replace(name, &PostParams::default(), &service).await {
            // The status has a permission of its own, so it is still written before this error is returned.
            Err(kube::Error::Api(status)) if status.code == StatusCode::FORBIDDEN.as_u16() => {
                annotated = Err(kube::Error::Api(status));
            }
            result => service = result?,
        }
    }

    // Another node may have been faster.
    if verdict.is_status_wrong && !has_ingress(&service.data, &verdict.addresses) {
        set_ingress(&mut service.data, &verdict.addresses);
        api.replace_status(name, &PostParams::default(), &service).await?;
    }
    annotated
}

/// Updates the `vipHost` annotation, and returns whether it has changed. `host` is `None` if no sole owner is known.
fn set_vip_host(service: &mut DynamicObject, verdict: &ServiceVerdict, host: Option<String>) -> bool {
    // The annotation does not carry over to a new address.
    let is_moved = verdict.addresses.iter().any(|address| !verdict.request.ingress.contains(address));
    let annotations = service.metadata.annotations.get_or_insert_default();
    let before = annotations.get(VIP_HOST).cloned();
    let kept = if is_moved { None } else { before.clone() };
    match host.or(kept) {
        Some(host) => annotations.insert(VIP_HOST.to_owned(), host),
        None => annotations.remove(VIP_HOST),
    };
    annotations.get(VIP_HOST) != before.as_ref()
}

/// Whether the status already has these addresses and the matching condition.
fn has_ingress(service: &Value, addresses: &[IpAddr]) -> bool {
    let ingress = array_at(service, "/status/loadBalancer/ingress").iter().map(ingress_address);
    let has_addresses = ingress.eq(addresses.iter().copied().map(Some));
    let has_condition = array_at(service, "/status/conditions").iter().any(is_assigned_condition);
    let needs_condition = !addresses.is_empty();
    has_addresses && has_condition == needs_condition
}

/// The array at a JSON pointer; empty if there is none.
fn array_at<'a>(service: &'a Value, pointer: &str) -> &'a [Value] {
    service.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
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

    let mut conditions = array_at(service, "/status/conditions").to_vec();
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

#[cfg(test)]
mod tests {
    use super::*;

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
}
