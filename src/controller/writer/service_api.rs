//! Edits a Service in the API: reads it, changes it and replaces it.
//!
//! The replacement carries the resource version that was read, so a concurrent edit causes a conflict and is never
//! lost.

use std::collections::BTreeSet;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject, PostParams};
use serde_json::{Value, json};

use crate::request::evidence::Mark;
use crate::request::watched::Service;
use vipcast_base::call::{CallError, Rejection};
use vipcast_base::vip::ObjectName;
use vipcast_integrations::kube::Route;

/// Timeout of one write.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const CONDITIONS: &str = "/status/conditions";

/// An untyped Service API, which preserves unknown fields on update.
pub(crate) fn dynamic_api(client: Client, namespace: &str) -> Api<DynamicObject> {
    Api::namespaced_with(client, namespace, &ApiResource::erase::<Service>(&()))
}

/// The part of a Service that a write replaces. Both include the annotations.
#[derive(Clone, Copy)]
pub(crate) enum Part {
    Object,
    Status,
}

/// Applies `change` to a Service if it still has this UID. `change` returns whether there is anything to write, and
/// runs again if the request is repeated. Returns whether the Service was updated.
pub(crate) async fn edit_service(
    route: &mut Route,
    timeout: Duration,
    object: &ObjectName,
    uid: &str,
    part: Part,
    change: impl Fn(&mut DynamicObject) -> bool + Clone + Send + 'static,
) -> Result<bool, CallError> {
    let edited = route.call(timeout, |client| {
        let object = object.clone();
        let uid = uid.to_owned();
        let change = change.clone();
        async move {
            let (namespace, name) = object.parts();
            let api = dynamic_api(client, namespace);
            let mut service = api.get(name).await?;
            if service.metadata.uid.as_ref() != Some(&uid) {
                return Ok(false);
            }
            let is_changed = change(&mut service);
            if !is_changed {
                return Ok(false);
            }
            match part {
                Part::Object => api.replace(name, &PostParams::default(), &service).await?,
                Part::Status => api.replace_status(name, &PostParams::default(), &service).await?,
            };
            Ok(true)
        }
    });
    match edited.await {
        // The Service is gone, or has changed, possibly by the other copy of a hedged request.
        Err(CallError::Rejected(Rejection::OutcomeUnknown | Rejection::NotFound(_))) => Ok(false),
        outcome => outcome,
    }
}

/// The array at a JSON pointer; empty if there is none.
pub(crate) fn array_at<'a>(service: &'a Value, pointer: &str) -> &'a [Value] {
    service.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn mark_of(condition: &Value) -> Option<Mark> {
    Mark::parse(condition.get("type")?.as_str()?)
}

/// Replaces the marks in the status. Returns whether they have changed.
pub(crate) fn set_marks(service: &mut Value, marks: &BTreeSet<Mark>) -> bool {
    let mut conditions = array_at(service, CONDITIONS).to_vec();
    let before: BTreeSet<Mark> = conditions.iter().filter_map(mark_of).collect();
    if before == *marks {
        return false;
    }
    conditions.retain(|condition| mark_of(condition).is_none_or(|mark| marks.contains(&mark)));
    for mark in marks.difference(&before) {
        let (reason, message) = match mark {
            Mark::Unannounced(address) => ("Unannounced", format!("no node has announced {address} yet")),
            Mark::Joined(address) => ("Joined", format!("another Service had {address} first")),
            Mark::OnNode(address) => ("NodeAddress", format!("{address} belongs to a node, and does not fail over")),
            Mark::Listed(address) => ("Listed", format!("another controller has listed {address}, which is a node's")),
            Mark::Confirmed(address) => ("Confirmed", format!("{address} has been in use in this cluster")),
            Mark::Released(address) => ("Released", format!("the pool may give {address} to another Service")),
        };
        conditions.push(json!({
            "type": mark.condition_type(),
            "status": "True",
            "reason": reason,
            "lastTransitionTime": Timestamp::now(),
            "message": message,
        }));
    }
    if let Some(status) = service.get_mut("status").and_then(Value::as_object_mut) {
        status.insert("conditions".to_owned(), conditions.into());
    }
    true
}
