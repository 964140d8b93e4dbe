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
use super::report::{Key, Report, Write, Written};
use super::watch::REQUEST_TIMEOUT;
use crate::base::clock::{now, sleep_until};
use crate::base::observed::AnnouncerState;
use crate::base::peer::DeclaredPeer;
use crate::base::publish;
use crate::base::vip::{Nodes, ObjectName};
use crate::controller::ipam::usage::PoolUsage;
use crate::controller::model::PoolId;
use crate::controller::writer::ServiceWriter;
use crate::integrations::kube::inventory::Inventory;
use crate::integrations::kube::{CallError, Rejection, Route};

/// How often the objects are listed, which repairs failed writes and foreign changes.
const LIST_INTERVAL: Duration = Duration::from_secs(60);
/// The delay after a server failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after each object, so that a failover of many Services leaves the API server to the Leases.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// Marks the objects of one node with a hash of its name, which itself may be too long for a label.
const WRITER_LABEL: &str = "vipcast.io/writer";
const MAX_LABEL_LENGTH: usize = 63;

/// The inputs of the task.
pub(crate) struct StatusWriter {
    pub(crate) namespace: String,
    /// The Services lease, whose holder writes the status of pools.
    pub(crate) lease: ObjectName,
    pub(crate) writer: ServiceWriter,
    pub(crate) announcer: publish::Receiver<AnnouncerState>,
    pub(crate) peers: publish::Receiver<Vec<DeclaredPeer>>,
    pub(crate) usage: publish::Receiver<BTreeMap<PoolId, PoolUsage>>,
    pub(crate) inventory: publish::Receiver<Option<Arc<Inventory>>>,
}

impl StatusWriter {
    pub(crate) async fn run(mut self) {
        let _ = self.writer.desired.wait_for(|desired| !desired.is_incomplete).await;
        let mut terms = self.writer.watch_terms();
        let holder = Nodes::Holder(self.lease.clone());
        let mut client = Client {
            route: self.writer.api.route("MetalLB status"),
            namespace: self.namespace.clone(),
            writer: format!("{:x}", ObjectName::new("", "").hash_with(&self.writer.node)),
        };
        let mut report = Report::new(self.writer.node.clone());
        let no_pools = BTreeMap::new();
        let mut list_at = now();
        loop {
            let mut peers: BTreeSet<_> = self.peers.get_and_update().iter().map(|peer| peer.name.clone()).collect();
            // A drained node keeps its claims and sessions, but advertises nothing.
            if !terms.current().contains_key(&Nodes::All) {
                peers.clear();
            }
            let desired = self.writer.desired.get_and_update();
            report.set_services(&desired.claims, &self.announcer.get_and_update().bound, peers);
            let usage = self.usage.get_and_update();
            let is_holder = terms.current().contains_key(&holder);
            report.set_pools(if is_holder { &usage } else { &no_pools });

            // One step per iteration, so that each write is based on the latest inputs.
            let result = if list_at <= now() {
                list_at = now() + LIST_INTERVAL;
                client.list(&mut report).await
            } else if let Some(write) = report.next_write() {
                self.write(&mut client, &mut report, write).await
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
                CallError::Answer(_) => continue,
                CallError::Failed(_) => list_at = now() + RETRY_INTERVAL,
                // Without the permission, all writes pause until the next regular list.
                CallError::Denied(_) => {}
            }
            sleep_until(list_at).await;
        }
    }

    async fn write(&self, client: &mut Client, report: &mut Report, write: Write) -> Result<(), CallError> {
        let Write { key, old, status } = write;
        sleep_until(now() + WRITE_INTERVAL).await;

        // MetalLB's CRDs make most of a Service's status immutable, so its object is replaced.
        if key.0 != Kind::Pool {
            if let Some(old) = old {
                client.delete(&key, old.uid).await?;
                report.set_written(key.clone(), None);
            }
            let Some(status) = &status else { return Ok(()) };
            client.create(&key, self.object(&key, status, &client.writer)).await?;
        }
        let written = client.set_status(&key, status.unwrap_or_default()).await?;
        report.set_written(key, Some(written));
        Ok(())
    }

    /// A status object without its status. It is deleted with this node's Node.
    fn object(&self, (kind, name): &Key, status: &Value, writer: &str) -> Value {
        let node = &self.writer.node;
        let inventory = self.inventory.get();
        let uid = Option::as_ref(&inventory).and_then(|inventory| inventory.get(node)).map(|info| &info.uid);
        let owner = uid.map(|uid| json!({"apiVersion": "v1", "kind": "Node", "name": node, "uid": uid}));
        json!({
            "apiVersion": kind.api_version(),
            "kind": kind.name(),
            "metadata": {
                "name": name,
                "labels": {
                    "app.kubernetes.io/managed-by": "vipcast",
                    WRITER_LABEL: writer,
                    "metallb.io/node": if node.len() <= MAX_LABEL_LENGTH { node.as_str() } else { "" },
                    "metallb.io/service-name": status.get("serviceName"),
                    "metallb.io/service-namespace": status.get("serviceNamespace"),
                },
                "ownerReferences": Vec::from_iter(owner),
            },
        })
    }
}

/// The requests of the task.
struct Client {
    route: Route,
    namespace: String,
    /// The value of [`WRITER_LABEL`].
    writer: String,
}

impl Client {
    /// Sends one request. An unknown kind counts as a missing object, and not as a failure of the server.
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

    async fn list(&mut self, report: &mut Report) -> Result<(), CallError> {
        let own = ListParams::default().labels(&format!("{WRITER_LABEL}={}", self.writer));
        let mut queries = vec![(Kind::L2Status, own.clone()), (Kind::BgpStatus, own)];
        if report.has_pools() {
            queries.push((Kind::Pool, ListParams::default()));
        }

        for (kind, params) in queries {
            let list = self.call(kind, |api| {
                // The watch cache spares etcd a scan of the objects of all nodes.
                let params = params.clone().match_any();
                async move { api.list(&params).await }
            });
            let Some(list) = list.await? else { continue };
            report.set_listed(kind, list.items.into_iter().map(|object| (object.name().to_owned(), written(object))));
        }
        Ok(())
    }

    /// With `uid`, leaves an object alone that another node has created since.
    async fn delete(&mut self, (kind, name): &Key, uid: Option<String>) -> Result<(), CallError> {
        let preconditions = Some(Preconditions { uid, resource_version: None });
        let params = DeleteParams { preconditions, ..DeleteParams::default() };
        let deletion = self.call(*kind, |api| {
            let name = name.clone();
            let params = params.clone();
            async move { api.delete(&name, &params).await.map(drop) }
        });
        match deletion.await {
            Ok(_) | Err(CallError::Answer(Rejection::Conflict | Rejection::Doubled)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Replaces an object of the same name, which an earlier owner has left.
    async fn create(&mut self, key: &Key, object: Value) -> Result<(), CallError> {
        let request = |api: kube::Api<Object>| {
            let request = kube::core::Request::new(api.resource_url());
            let request = request.create(&PostParams::default(), object.to_string().into_bytes());
            async move { api.into_client().request::<Object>(request.map_err(kube::Error::BuildRequest)?).await }
        };
        match self.call(key.0, request).await {
            Err(CallError::Answer(Rejection::AlreadyExists | Rejection::Doubled)) => {
                self.delete(key, None).await?;
                self.call(key.0, request).await.map(drop)
            }
            result => result.map(drop),
        }
    }

    async fn set_status(&mut self, (kind, name): &Key, status: Value) -> Result<Written, CallError> {
        let patch = Patch::Merge(json!({"status": status}));
        let patched = self.call(*kind, |api| {
            let name = name.clone();
            let patch = patch.clone();
            async move { api.patch_status(&name, &PatchParams::default(), &patch).await }
        });
        match patched.await? {
            Some(object) => Ok(written(object)),
            None => Err(CallError::Answer(Rejection::NotFound(name.clone()))),
        }
    }
}

fn written(object: Object) -> Written {
    Written { uid: object.metadata.uid, status: object.status }
}
