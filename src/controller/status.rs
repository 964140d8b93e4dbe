//! Writes the load balancer status and the `vipHost` annotation of Services.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use k8s_openapi::jiff::Timestamp;
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject, PostParams};
use serde_json::{Value, json};

use super::objects::CLEANUP;
use super::request::{ASSIGNED, HOST};
use super::writer::{self, Reporting, ServiceWriter, Terms};
use super::{Service, ServiceVerdict};
use crate::base::clock::{Timer, now};
use crate::base::time::{Instant, LogThrottle};
use crate::base::vip::ObjectName;
use crate::integrations::kube::{CallError, Rejection, Route};

/// Maximum number of concurrent writes.
const CONCURRENCY: usize = 8;
/// Timeout of one write.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum interval between identical writes, in case another controller reverts them.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Delay before a failed write is retried on another API server.
const FAILOVER_DELAY: Duration = Duration::from_millis(500);
/// Delay before a forbidden write is retried.
const DENIED_FOR: Duration = Duration::from_secs(60);

/// A pending write and its earliest time.
struct PendingWrite {
    at: Instant,
    verdict: ServiceVerdict,
    /// The sole owner of the addresses, for the `vipHost` annotation.
    host: Option<String>,
}

/// The last write to a Service.
struct LastWrite {
    repeat_at: Instant,
    addresses: Vec<IpAddr>,
    host: Option<String>,
}

/// By Service UID.
type Written = BTreeMap<String, LastWrite>;

/// A write that has finished.
struct Completion {
    route: Route,
    service: ObjectName,
    uid: String,
    result: Result<(), CallError>,
}

impl ServiceWriter {
    /// Updates Service statuses until the process exits.
    pub(crate) async fn write_statuses(mut self, reporting: Reporting) -> io::Result<()> {
        let mut idle: Vec<Route> = (0..CONCURRENCY).map(|_| self.api.route("status of Services")).collect();
        let mut busy = FuturesUnordered::new();
        let mut timer = Timer::new()?;
        let mut tasks = Vec::new();
        let mut written = Written::new();
        let mut terms = Terms::new();
        let mut not_before = now();
        let mut logged = LogThrottle::default();
        let mut is_stale = true;
        loop {
            if is_stale {
                terms = writer::terms(&self.facts.borrow());
                written.retain(|_, last| now() < last.repeat_at);
                tasks = self.tasks(&terms, &reporting, &written, &tasks);
                is_stale = false;
            }

            while let Some(due) = tasks.iter().position(|task| task.at.max(not_before) <= now()) {
                let Some(route) = idle.pop() else { break };
                let PendingWrite { verdict, host, .. } = tasks.swap_remove(due);
                let last = LastWrite {
                    repeat_at: now() + RETRY_INTERVAL,
                    addresses: verdict.addresses.clone(),
                    host: host.clone(),
                };
                written.insert(verdict.wanted.uid.clone(), last);
                busy.push(write(route, verdict, host));
            }

            // An overdue write waits for an idle route.
            let next = if idle.is_empty() { None } else { tasks.iter().map(|task| task.at.max(not_before)).min() };
            tokio::select! {
                Ok(()) = self.asked.changed() => is_stale = true,
                Ok(_) = self.facts.wait_for(|facts| writer::terms(facts) != terms) => is_stale = true,
                Some(Completion { route, service, uid, result }) = busy.next() => {
                    idle.push(route);
                    match result {
                        Ok(()) => reporting.note_write(),
                        Err(error) => {
                            schedule_retry(&error, &uid, &mut written, &mut not_before);
                            log_failure(&service, &error, &mut logged);
                            // A failed write produces no watch event, so schedule it again.
                            is_stale = true;
                        }
                    }
                }
                () = timer.until(next) => {}
            }
        }
    }

    /// The writes that this node is responsible for.
    fn tasks(
        &mut self,
        terms: &Terms,
        reporting: &Reporting,
        written: &Written,
        before: &[PendingWrite],
    ) -> Vec<PendingWrite> {
        let before: BTreeMap<&str, Instant> =
            before.iter().map(|task| (task.verdict.wanted.uid.as_str(), task.at)).collect();
        let desired = self.asked.borrow_and_update().clone();
        let placements = reporting.placements();

        let mut tasks = Vec::new();
        for verdict in &desired.verdicts {
            let Some(delay) = self.delay(verdict, terms, placements.turn) else { continue };
            let host = match placements.services.get(&verdict.name) {
                Some(owner) => owner.as_ref().map(|(node, _)| node.to_string()),
                None => is_sole_owner(verdict, terms).then(|| self.node.clone()),
            };
            let is_host_outdated = host.is_some() && verdict.wanted.vip_host != host;
            if !verdict.is_status_wrong && !is_host_outdated && !verdict.awaits_cleanup {
                continue;
            }

            let uid = verdict.wanted.uid.as_str();
            let at = match written.get(uid) {
                Some(last) if last.addresses == verdict.addresses && last.host == host => last.repeat_at,
                // A write that is already waiting is not postponed.
                Some(_) | None => before.get(uid).copied().unwrap_or_else(|| now() + delay),
            };
            tasks.push(PendingWrite { at, verdict: verdict.clone(), host });
        }
        tasks
    }
}

/// Whether this node alone announces the Service's addresses.
fn is_sole_owner(verdict: &ServiceVerdict, terms: &Terms) -> bool {
    verdict.is_here && matches!(terms.get(&verdict.nodes), Some(Some(_)))
}

/// Decides when a failed write is repeated. `not_before` delays the writes to all Services.
fn schedule_retry(error: &CallError, uid: &str, written: &mut Written, not_before: &mut Instant) {
    match error {
        // A denial may concern one namespace, object or field, so other writes continue.
        CallError::Denied(_) => {
            if let Some(last) = written.get_mut(uid) {
                last.repeat_at = now() + DENIED_FOR;
            }
        }
        CallError::Failed(_) => {
            *not_before = now() + FAILOVER_DELAY;
            written.remove(uid);
        }
        CallError::Answer(_) => {}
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

/// Applies `change` to a Service if it still has this UID. Returns whether the Service was updated.
pub(super) async fn revise(
    route: &mut Route,
    limit: Duration,
    object: &ObjectName,
    uid: &str,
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
            api.replace(name, &PostParams::default(), &service).await.map(|_| true)
        }
    });
    match revised.await {
        Err(CallError::Answer(Rejection::Doubled | Rejection::NotFound(_))) => Ok(false),
        outcome => outcome,
    }
}

/// Updates one Service. `host` is the sole owner of its addresses, if there is one.
async fn write(
    mut route: Route,
    ServiceVerdict { name, wanted, addresses, is_status_wrong, awaits_cleanup, .. }: ServiceVerdict,
    host: Option<String>,
) -> Completion {
    let written = route.call(REQUEST_TIMEOUT, |client| {
        let object = name.clone();
        let wanted = wanted.clone();
        let addresses = addresses.clone();
        let host = host.clone();
        async move {
            let (namespace, name) = object.parts();
            let api = dynamic_api(client, namespace);
            let mut service = api.get(name).await?;
            if service.metadata.uid.as_ref() != Some(&wanted.uid) {
                return Ok(());
            }
            if awaits_cleanup {
                // Remove the finalizer of the cloud provider that vipcast replaces.
                service.metadata.finalizers.get_or_insert_default().retain(|one| one != CLEANUP);
                return api.replace(name, &PostParams::default(), &service).await.map(drop);
            }

            // The annotation does not carry over to a new address.
            let is_moved = addresses.iter().any(|address| !wanted.ingress.contains(address));
            let annotations = service.metadata.annotations.get_or_insert_default();
            let before = annotations.get(HOST).cloned();
            let kept = if is_moved { None } else { before.clone() };
            match host.or(kept) {
                Some(host) => annotations.insert(HOST.to_owned(), host),
                None => annotations.remove(HOST),
            };
            let mut annotated = Ok(());
            if annotations.get(HOST) != before.as_ref() {
                match api.replace(name, &PostParams::default(), &service).await {
                    // The status has a permission of its own.
                    Err(kube::Error::Api(status)) if status.code == 403 => annotated = Err(kube::Error::Api(status)),
                    result => service = result?,
                }
            }

            // Another node may have been faster.
            if is_status_wrong && !has_ingress(&service.data, &addresses) {
                set_ingress(&mut service.data, &addresses);
                api.replace_status(name, &PostParams::default(), &service).await?;
            }
            annotated
        }
    });
    let result = match written.await {
        // The Service was updated or deleted.
        Ok(()) | Err(CallError::Answer(Rejection::Doubled | Rejection::NotFound(_))) => Ok(()),
        Err(error) => Err(error),
    };
    Completion { route, service: name, uid: wanted.uid.clone(), result }
}

/// Whether the status already has these addresses and the matching condition.
fn has_ingress(service: &Value, addresses: &[IpAddr]) -> bool {
    let list = |path| service.pointer(path).and_then(Value::as_array).into_iter().flatten();
    let ingress = list("/status/loadBalancer/ingress").map(|one| one.get("ip").and_then(Value::as_str)?.parse().ok());
    let is_assigned = list("/status/conditions").any(|one| one.get("type").is_some_and(|kind| kind == ASSIGNED));
    ingress.eq(addresses.iter().copied().map(Some)) && is_assigned != addresses.is_empty()
}

/// Sets the ingress addresses, and the condition that marks them as written by vipcast.
fn set_ingress(service: &mut Value, addresses: &[IpAddr]) {
    let ingress: Vec<Value> = addresses.iter().map(|address| json!({"ip": address, "ipMode": "VIP"})).collect();
    let conditions = service.pointer("/status/conditions").and_then(Value::as_array).cloned().unwrap_or_default();
    let of_others =
        conditions.into_iter().filter(|condition| condition.get("type").is_none_or(|kind| kind != ASSIGNED));
    let ours = (!addresses.is_empty()).then(|| {
        json!({
            "type": ASSIGNED, "status": "True", "reason": "AsTheServiceSays", "lastTransitionTime": Timestamp::now(),
            "message": "vipcast assigned the addresses that the Service requests",
        })
    });
    let conditions: Vec<Value> = of_others.chain(ours).collect();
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
