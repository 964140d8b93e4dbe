//! Edits a Service in the API: reads it, changes it and replaces it.
//!
//! The replacement carries the resource version that was read, so a concurrent edit causes a conflict and is never
//! lost.

use std::time::Duration;

use kube::Client;
use kube::api::{Api, ApiResource, DynamicObject, PostParams};

use crate::base::vip::ObjectName;
use crate::controller::request::watched::Service;
use crate::integrations::kube::{CallError, Rejection, Route};

/// Timeout of one write.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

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
        Err(CallError::Answer(Rejection::Doubled | Rejection::NotFound(_))) => Ok(false),
        outcome => outcome,
    }
}
