//! Writes the status of pools, and this node's ServiceL2Status and ServiceBGPStatus objects.
//!
//! The objects are listed periodically and not watched. A MetalLB speaker on the same node deletes them at once, and
//! restoring them at once would make the two programs loop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams, Preconditions};
use serde_json::{Value, json};

use super::object::{Kind, Object};
use super::report::{ObservedStatus, StatusKey, StatusReconciler, StatusUpdate};
use super::watch::REQUEST_TIMEOUT;
use crate::ipam::usage::Usages;
use crate::writer::ServiceWriter;
use crate::writer::terms::Terms;
use vipcast_base::call::{CallError, Rejection};
use vipcast_base::inventory::Inventory;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::peer::DeclaredPeer;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Nodes, ObjectName};
use vipcast_integrations::kube::{Endpoints, Route};
use vipcast_runtime::clock::{now, sleep_until};
use vipcast_runtime::publish;

/// How often the objects are listed, which repairs failed writes and foreign changes.
const LIST_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after each object, so that a failover of many Services leaves the API server to the Leases.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// After this time, one write tests whether an upgrade of the CRD has added the dropped fields.
const RETEST_INTERVAL: Duration = Duration::from_secs(3600);
/// Kubernetes' limit for the value of a label.
const MAX_LABEL_LENGTH: usize = 63;

/// Marks the objects of one node with a hash of its name, which itself may be too long for a label.
const WRITER_LABEL: &str = "vipcast.io/writer";

/// The task that writes the status objects, and its inputs.
pub(crate) struct StatusWriter {
    /// MetalLB's namespace, which holds the status objects.
    pub(crate) namespace: String,
    /// The Services lease, whose holder writes the status of pools.
    pub(crate) lease: ObjectName,
    /// Supplies the API, this node's name, and the claims of the Services.
    pub(crate) writer: ServiceWriter,
    /// Supplies the addresses that this node has bound.
    pub(crate) announcer: publish::Receiver<AnnouncerState>,
    /// The BGPPeers that select this node.
    pub(crate) peers: publish::Receiver<Vec<DeclaredPeer>>,
    /// The numbers of assigned and available addresses in each pool.
    pub(crate) usage: publish::Receiver<Usages>,
    /// Supplies the UID of this node's Node, which owns the objects.
    pub(crate) inventory: publish::Receiver<Option<Arc<Inventory>>>,
}

impl StatusWriter {
    /// Writes until the process exits. It starts once the Services are listed, or it would delete their objects.
    pub(crate) async fn run(mut self) {
        let _ = self.writer.desired.wait_for(|desired| !desired.is_incomplete).await;
        let mut terms = self.writer.watch_terms();
        let mut client = StatusClient::new(&self.writer.api, self.namespace.clone(), &self.writer.node);
        let mut reconciler = StatusReconciler::new(self.writer.node.clone());
        let mut list_at = now();
        loop {
            // A read marks the terms as seen. A second one could hide a change from `terms.changed()` below.
            self.update_desired(&mut reconciler, terms.current());

            // One step per iteration, so that each write is based on the latest inputs.
            let result = if list_at <= now() {
                list_at = now() + LIST_INTERVAL;
                client.list(&mut reconciler).await
            } else if let Some(update) = reconciler.next_update() {
                self.apply_update(&mut client, &mut reconciler, update).await
            } else {
                tokio::select! {
                    Ok(()) = self.writer.desired.changed() => {}
                    Ok(()) = self.announcer.changed() => {}
                    Ok(()) = self.peers.changed() => {}
                    Ok(()) = self.usage.changed() => {}
                    Ok(()) = terms.changed() => {}
                    () = sleep_until(list_at) => {}
                }
                continue;
            };

            let Err(error) = result else { continue };
            tracing::debug!(reason = %error, event = "metallb_status_failed", "failed to update a status object");
            match error {
                // A rejection concerns one object, whose write is repeated after the next list.
                CallError::Rejected(_) => continue,
                CallError::Unavailable(_) => list_at = client.route.back_off(),
                // Without the permission, all writes pause until the next regular list.
                CallError::Forbidden(_) => {}
            }
            sleep_until(list_at).await;
        }
    }

    /// Passes the latest inputs to `reconciler`. `terms` has an entry for each grant under which this node serves.
    fn update_desired(&mut self, reconciler: &mut StatusReconciler, terms: &Terms) {
        let mut peers: BTreeSet<_> = self.peers.get_and_update().iter().map(|peer| peer.name.clone()).collect();
        // A drained node loses even the grant that all nodes have. It keeps its claims and sessions, but advertises
        // nothing.
        let is_drained = !terms.contains_key(&Nodes::All);
        if is_drained {
            peers.clear();
        }
        let desired = self.writer.desired.get_and_update();
        let announcer = self.announcer.get_and_update();
        reconciler.set_services(&desired.claims, &announcer.bound, peers);

        let usage = self.usage.get_and_update();
        let holds_lease = terms.contains_key(&Nodes::Holder(self.lease.clone()));
        if holds_lease {
            reconciler.set_pools(&usage);
        } else {
            reconciler.set_pools(&Usages::new());
        }
    }

    /// Creates, replaces or deletes one object, and records the result in `reconciler`.
    async fn apply_update(
        &self,
        client: &mut StatusClient,
        reconciler: &mut StatusReconciler,
        update: StatusUpdate,
    ) -> Result<(), CallError> {
        if !client.support.has_effect(now(), &update) {
            return Ok(());
        }
        let StatusUpdate { key, observed, desired } = update;
        sleep_until(now() + WRITE_INTERVAL).await;

        // MetalLB's CRDs make most of a Service's status immutable, so its object is replaced.
        if key.kind != Kind::Pool {
            if let Some(observed) = observed {
                client.delete(&key, observed.uid).await?;
                reconciler.record_observed(key.clone(), None);
            }
            let Some(status) = &desired else { return Ok(()) };
            let object = self.new_object(&key, status, &client.writer_id);
            client.create(&key, object).await?;
        }
        // The status is a subresource, so a creation cannot set it.
        let patched = client.set_status(&key, desired.unwrap_or_default()).await?;
        reconciler.record_observed(key, Some(patched));
        Ok(())
    }

    /// A status object without its status. It is deleted with this node's Node.
    fn new_object(&self, StatusKey { kind, name }: &StatusKey, status: &Value, writer_id: &str) -> Value {
        let node = &self.writer.node;
        let inventory = self.inventory.get();
        let node_info = Option::as_ref(&inventory).and_then(|inventory| inventory.get_key_value(node));
        let owner =
            node_info.map(|(name, info)| json!({"apiVersion": "v1", "kind": "Node", "name": name, "uid": info.uid}));
        // The API server would reject the object if the label were too long.
        let node_label = if node.len() <= MAX_LABEL_LENGTH { node.as_str() } else { "" };
        json!({
            "apiVersion": kind.api_version(),
            "kind": kind.name(),
            "metadata": {
                "name": name,
                "labels": {
                    "app.kubernetes.io/managed-by": "vipcast",
                    WRITER_LABEL: writer_id,
                    "metallb.io/node": node_label,
                    "metallb.io/service-name": status.get("serviceName"),
                    "metallb.io/service-namespace": status.get("serviceNamespace"),
                },
                "ownerReferences": Vec::from_iter(owner),
            },
        })
    }
}

/// Reads and writes the status objects of one node.
struct StatusClient {
    route: Route,
    namespace: String,
    /// The value of [`WRITER_LABEL`].
    writer_id: String,
    /// What the responses have shown about the installed CRDs.
    support: CrdSupport,
}

impl StatusClient {
    fn new(api: &Endpoints, namespace: String, node: &str) -> Self {
        // `hash_with` is the same in every process. With an empty object name it depends on the node alone.
        let node_hash = ObjectName::new("", "").hash_with(node);
        Self {
            route: api.background_route("MetalLB status"),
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
    async fn list(&mut self, reconciler: &mut StatusReconciler) -> Result<(), CallError> {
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
    async fn delete(&mut self, StatusKey { kind, name }: &StatusKey, uid: Option<String>) -> Result<(), CallError> {
        let preconditions = Some(Preconditions { uid, resource_version: None });
        let params = DeleteParams { preconditions, ..DeleteParams::default() };
        let deletion = self.call(*kind, |api| {
            let name = name.clone();
            let params = params.clone();
            async move { api.delete(&name, &params).await.map(drop) }
        });
        match deletion.await {
            // A 409 means that the UID differs, so the object is gone already. For a hedged request, it is
            // `OutcomeUnknown`.
            Ok(_) | Err(CallError::Rejected(Rejection::Conflict | Rejection::OutcomeUnknown)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Creates an object. If an earlier owner has left one of the same name, that is deleted first.
    async fn create(&mut self, key: &StatusKey, object: Value) -> Result<(), CallError> {
        match self.post(key.kind, &object).await {
            // `OutcomeUnknown` is the same 409 for a hedged request.
            Err(CallError::Rejected(Rejection::AlreadyExists | Rejection::OutcomeUnknown)) => {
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
    async fn set_status(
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
            None => Err(CallError::Rejected(Rejection::NotFound(name.clone()))),
        }
    }
}

fn observed_status(object: Object) -> ObservedStatus {
    ObservedStatus { uid: object.metadata.uid, status: object.status }
}

/// Learns what the installed CRDs can store, so that a write without effect is not repeated.
///
/// MetalLB 0.14 has no ServiceBGPStatus and no fields in a pool's status. The ServiceL2Status of 0.14.5 lacks the name
/// of the Service. The API server drops unknown fields, so such an object never equals the desired one.
#[derive(Default)]
struct CrdSupport {
    /// The kinds that had no CRD at the last list.
    missing: BTreeSet<Kind>,
    pruned: BTreeMap<Kind, Pruned>,
}

/// The status fields that the API server dropped from the last write.
struct Pruned {
    fields: BTreeSet<String>,
    until: Instant,
}

impl CrdSupport {
    fn set_installed(&mut self, kind: Kind, is_installed: bool) {
        if is_installed {
            self.missing.remove(&kind);
        } else {
            self.missing.insert(kind);
        }
    }

    fn record_write(&mut self, now: Instant, kind: Kind, sent: &Value, stored: &Value) {
        let sent_fields = sent.as_object().into_iter().flat_map(|status| status.keys());
        let fields = sent_fields.filter(|field| stored.get(field).is_none()).cloned().collect();
        self.pruned.insert(kind, Pruned { fields, until: now + RETEST_INTERVAL });
    }

    /// Whether the update would change what is stored. Fields that vipcast does not write are not compared.
    fn has_effect(&self, now: Instant, StatusUpdate { key, observed, desired }: &StatusUpdate) -> bool {
        if self.missing.contains(&key.kind) {
            return false;
        }
        let Some(Value::Object(desired)) = desired else { return true };
        let stored = observed.as_ref().map_or(&Value::Null, |object| &object.status);
        let pruned = self.pruned.get(&key.kind).filter(|pruned| now < pruned.until);
        let mut differences = desired.iter().filter(|(field, value)| stored.get(field) != Some(value));
        differences.any(|(field, _)| pruned.is_none_or(|pruned| !pruned.fields.contains(field)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::metallb::report::{ObservedStatus, StatusKey};

    const START: Instant = Instant::from_boot(Duration::ZERO);

    fn update(kind: Kind, observed: Option<&Value>, desired: Option<&Value>) -> StatusUpdate {
        let observed = observed.map(|status| ObservedStatus { uid: None, status: status.clone() });
        StatusUpdate { key: StatusKey { kind, name: "a".to_owned() }, observed, desired: desired.cloned() }
    }

    #[test]
    fn only_the_fields_that_the_crd_stores_cause_a_write() {
        let sent = json!({"node": "n1", "serviceName": "web"});
        let stored = json!({"node": "n1"});
        let mut support = CrdSupport::default();
        support.record_write(START, Kind::L2Status, &sent, &stored);
        for (update, has_effect) in [
            (update(Kind::L2Status, Some(&stored), Some(&sent)), false),
            (update(Kind::L2Status, Some(&json!({"node": "n1", "defaulted": 1})), Some(&sent)), false),
            (update(Kind::L2Status, Some(&json!({"node": "n2"})), Some(&sent)), true),
            (update(Kind::L2Status, None, Some(&sent)), true),
            (update(Kind::L2Status, Some(&stored), None), true),
            (update(Kind::BgpStatus, Some(&stored), Some(&sent)), true),
        ] {
            assert_eq!(support.has_effect(START, &update), has_effect, "{update:?}");
        }
    }

    #[test]
    fn an_upgraded_crd_is_noticed() {
        let sent = json!({"assignedIPv4": 1});
        let pool = update(Kind::Pool, Some(&Value::Null), Some(&sent));
        let mut support = CrdSupport::default();
        support.record_write(START, Kind::Pool, &sent, &json!({}));
        assert!(!support.has_effect(START, &pool));

        let later = START + RETEST_INTERVAL;
        assert!(support.has_effect(later, &pool));
        // The other pools follow once a write has kept its fields.
        support.record_write(later, Kind::Pool, &sent, &sent);
        assert!(support.has_effect(later, &pool));
    }

    #[test]
    fn a_kind_is_written_only_while_it_has_a_crd() {
        let creation = update(Kind::BgpStatus, None, Some(&json!({"node": "n1"})));
        let mut support = CrdSupport::default();
        for is_installed in [false, true] {
            support.set_installed(Kind::BgpStatus, is_installed);
            assert_eq!(support.has_effect(START, &creation), is_installed);
        }
    }
}

#[cfg(test)]
mod api_tests;
