//! The API requests for status objects.

use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams, Preconditions};
use serde_json::{Value, json};

use super::support::CrdSupport;
use crate::base::clock::now;
use crate::base::vip::ObjectName;
use crate::controller::metallb::object::{Kind, Object};
use crate::controller::metallb::report::{ObservedStatus, StatusKey, StatusReconciler};
use crate::controller::metallb::watch::REQUEST_TIMEOUT;
use crate::integrations::kube::{CallError, Endpoints, Rejection, Route};

/// Marks the objects of one node with a hash of its name, which itself may be too long for a label.
pub(super) const WRITER_LABEL: &str = "vipcast.io/writer";

/// Reads and writes the status objects of one node.
pub(super) struct StatusClient {
    route: Route,
    namespace: String,
    /// The value of [`WRITER_LABEL`].
    pub(super) writer_id: String,
    /// What the responses have shown about the installed CRDs.
    pub(super) support: CrdSupport,
}

impl StatusClient {
    pub(super) fn new(api: &Endpoints, namespace: String, node: &str) -> Self {
        // `hash_with` is the same in every process. With an empty object name it depends on the node alone.
        let node_hash = ObjectName::new("", "").hash_with(node);
        Self {
            route: api.route("MetalLB status"),
            namespace,
            writer_id: format!("{node_hash:x}"),
            support: CrdSupport::default(),
        }
    }

    /// Sends one request, and returns `None` for any 404. A route would take the 404 for a missing CRD as a failure of
    /// the server, and fail over.
    async fn call<T, F>(&mut self, kind: Kind, request: impl Fn(kube::Api<Object>) -> F) -> Result<Option<T>, CallError>
    where
        T: Send + 'static,
        F: Future<Output = kube::Result<T>> + Send + 'static,
    {
        let namespace = &self.namespace;
        let call = self.route.call(REQUEST_TIMEOUT, |client| {
            let response = request(kind.api(client, namespace));
            async move {
                match response.await {
                    Err(kube::Error::Api(status)) if status.code == http::StatusCode::NOT_FOUND.as_u16() => Ok(None),
                    result => result.map(Some),
                }
            }
        });
        call.await
    }

    /// Tells `reconciler` which of this node's objects exist.
    pub(super) async fn list(&mut self, reconciler: &mut StatusReconciler) -> Result<(), CallError> {
        let own_objects = ListParams::default().labels(&format!("{WRITER_LABEL}={}", self.writer_id));
        let mut queries = vec![(Kind::L2Status, own_objects.clone()), (Kind::BgpStatus, own_objects)];
        if reconciler.has_pools() {
            queries.push((Kind::Pool, ListParams::default()));
        }

        for (kind, params) in queries {
            let list = self.call(kind, |api| {
                // The watch cache spares etcd a scan of the objects of all nodes.
                let params = params.clone().match_any();
                async move { api.list(&params).await }
            });
            let list = list.await?;
            self.support.set_installed(kind, list.is_some());
            let Some(list) = list else { continue };
            let objects = list.items.into_iter().map(|object| (object.name().to_owned(), observed_status(object)));
            reconciler.replace_observed(kind, objects);
        }
        Ok(())
    }

    /// Deletes an object. With `uid`, one that another node has created under the same name since is left alone.
    pub(super) async fn delete(
        &mut self,
        StatusKey { kind, name }: &StatusKey,
        uid: Option<String>,
    ) -> Result<(), CallError> {
        let preconditions = Some(Preconditions { uid, resource_version: None });
        let params = DeleteParams { preconditions, ..DeleteParams::default() };
        let deletion = self.call(*kind, |api| {
            let name = name.clone();
            let params = params.clone();
            async move { api.delete(&name, &params).await.map(drop) }
        });
        match deletion.await {
            // A 409 means that the UID differs, so the object is gone already. It is `Doubled` for a hedged request.
            Ok(_) | Err(CallError::Answer(Rejection::Conflict | Rejection::Doubled)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Creates an object. If an earlier owner has left one of the same name, that is deleted first.
    pub(super) async fn create(&mut self, key: &StatusKey, object: Value) -> Result<(), CallError> {
        match self.post(key.kind, &object).await {
            // `Doubled` is the same 409 for a hedged request.
            Err(CallError::Answer(Rejection::AlreadyExists | Rejection::Doubled)) => {
                self.delete(key, None).await?;
                self.post(key.kind, &object).await
            }
            result => result,
        }
    }

    /// Sends one creation. `Api::create` would need an [`Object`] that can be serialized.
    async fn post(&mut self, kind: Kind, object: &Value) -> Result<(), CallError> {
        let creation = self.call(kind, |api| {
            let body = object.to_string().into_bytes();
            let request = kube::core::Request::new(api.resource_url()).create(&PostParams::default(), body);
            async move {
                let request = request.map_err(kube::Error::BuildRequest)?;
                api.into_client().request::<Object>(request).await
            }
        });
        creation.await.map(drop)
    }

    /// Patches the status subresource, and returns the object as it is afterwards.
    pub(super) async fn set_status(
        &mut self,
        StatusKey { kind, name }: &StatusKey,
        status: Value,
    ) -> Result<ObservedStatus, CallError> {
        let patch = Patch::Merge(json!({"status": status}));
        let patched = self.call(*kind, |api| {
            let name = name.clone();
            let patch = patch.clone();
            async move { api.patch_status(&name, &PatchParams::default(), &patch).await }
        });
        match patched.await? {
            Some(object) => {
                self.support.record_write(now(), *kind, &status, &object.status);
                Ok(observed_status(object))
            }
            None => Err(CallError::Answer(Rejection::NotFound(name.clone()))),
        }
    }
}

fn observed_status(object: Object) -> ObservedStatus {
    ObservedStatus { uid: object.metadata.uid, status: object.status }
}
