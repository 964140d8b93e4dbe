//! Writes the status of pools, and this node's ServiceL2Status and ServiceBGPStatus objects.
//!
//! The objects are listed periodically and not watched. A MetalLB speaker on the same node deletes them at once, and
//! restoring them at once would make the two programs loop.

mod client;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use self::client::{StatusClient, WRITER_LABEL};
use super::object::Kind;
use super::report::{StatusKey, StatusReconciler, StatusUpdate};
use crate::base::clock::{now, sleep_until};
use crate::base::observed::AnnouncerState;
use crate::base::peer::DeclaredPeer;
use crate::base::publish;
use crate::base::vip::{Nodes, ObjectName};
use crate::controller::ipam::usage::PoolUsage;
use crate::controller::model::PoolId;
use crate::controller::writer::ServiceWriter;
use crate::integrations::kube::CallError;
use crate::integrations::kube::inventory::Inventory;

/// How often the objects are listed, which repairs failed writes and foreign changes.
const LIST_INTERVAL: Duration = Duration::from_secs(60);
/// The delay after a server failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after each object, so that a failover of many Services leaves the API server to the Leases.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// Kubernetes' limit for the value of a label.
const MAX_LABEL_LENGTH: usize = 63;

/// The task that writes the status objects, and its inputs.
pub(crate) struct StatusWriter {
    /// MetalLB's namespace, which holds the status objects.
    pub(crate) namespace: String,
    /// The Services lease, whose holder writes the status of pools.
    pub(crate) lease: ObjectName,
    pub(crate) writer: ServiceWriter,
    pub(crate) announcer: publish::Receiver<AnnouncerState>,
    pub(crate) peers: publish::Receiver<Vec<DeclaredPeer>>,
    pub(crate) usage: publish::Receiver<BTreeMap<PoolId, PoolUsage>>,
    /// Supplies the UID of this node's Node, which owns the objects.
    pub(crate) inventory: publish::Receiver<Option<Arc<Inventory>>>,
}

impl StatusWriter {
    /// Writes until the process exits. It starts once the Services are listed, or it would delete their objects.
    pub(crate) async fn run(mut self) {
        let _ = self.writer.desired.wait_for(|desired| !desired.is_incomplete).await;
        let mut terms = self.writer.watch_terms();
        let holder = Nodes::Holder(self.lease.clone());
        let mut client = StatusClient {
            route: self.writer.api.route("MetalLB status"),
            namespace: self.namespace.clone(),
            writer_id: format!("{:x}", ObjectName::new("", "").hash_with(&self.writer.node)),
        };
        let mut reconciler = StatusReconciler::new(self.writer.node.clone());
        let no_pools = BTreeMap::new();
        let mut list_at = now();
        loop {
            // A read marks the terms as seen. A second one could hide a change from `terms.changed()` below.
            let current_terms = terms.current();
            let is_drained = !current_terms.contains_key(&Nodes::All);
            let is_holder = current_terms.contains_key(&holder);

            let mut peers: BTreeSet<_> = self.peers.get_and_update().iter().map(|peer| peer.name.clone()).collect();
            // A drained node keeps its claims and sessions, but advertises nothing.
            if is_drained {
                peers.clear();
            }
            let desired = self.writer.desired.get_and_update();
            reconciler.set_services(&desired.claims, &self.announcer.get_and_update().bound, peers);
            let usage = self.usage.get_and_update();
            reconciler.set_pools(if is_holder { &usage } else { &no_pools });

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
                CallError::Answer(_) => continue,
                CallError::Failed(_) => list_at = now() + RETRY_INTERVAL,
                // Without the permission, all writes pause until the next regular list.
                CallError::Denied(_) => {}
            }
            sleep_until(list_at).await;
        }
    }

    /// Creates, replaces or deletes one object, and records the result in `reconciler`.
    async fn apply_update(
        &self,
        client: &mut StatusClient,
        reconciler: &mut StatusReconciler,
        update: StatusUpdate,
    ) -> Result<(), CallError> {
        let StatusUpdate { key, observed, desired } = update;
        sleep_until(now() + WRITE_INTERVAL).await;

        // MetalLB's CRDs make most of a Service's status immutable, so its object is replaced.
        if key.kind != Kind::Pool {
            if let Some(observed) = observed {
                client.delete(&key, observed.uid).await?;
                reconciler.record_observed(key.clone(), None);
            }
            let Some(status) = &desired else { return Ok(()) };
            client.create(&key, self.new_object(&key, status, &client.writer_id)).await?;
        }
        let patched = client.set_status(&key, desired.unwrap_or_default()).await?;
        reconciler.record_observed(key, Some(patched));
        Ok(())
    }

    /// A status object without its status. It is deleted with this node's Node.
    fn new_object(&self, StatusKey { kind, name }: &StatusKey, status: &Value, writer_id: &str) -> Value {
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
                    WRITER_LABEL: writer_id,
                    "metallb.io/node": if node.len() <= MAX_LABEL_LENGTH { node.as_str() } else { "" },
                    "metallb.io/service-name": status.get("serviceName"),
                    "metallb.io/service-namespace": status.get("serviceNamespace"),
                },
                "ownerReferences": Vec::from_iter(owner),
            },
        })
    }
}
