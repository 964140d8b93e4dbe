//! Writes the status of pools, and this node's ServiceL2Status and ServiceBGPStatus objects.
//!
//! The objects are listed periodically and not watched. A MetalLB speaker on the same node deletes them at once, and
//! restoring them at once would make the two programs loop.

mod client;
mod support;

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
use crate::controller::writer::terms::Terms;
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
    /// Supplies the API, this node's name, and the claims of the Services.
    pub(crate) writer: ServiceWriter,
    /// Supplies the addresses that this node has bound.
    pub(crate) announcer: publish::Receiver<AnnouncerState>,
    /// The BGPPeers that select this node.
    pub(crate) peers: publish::Receiver<Vec<DeclaredPeer>>,
    /// The numbers of assigned and available addresses in each pool.
    pub(crate) usage: publish::Receiver<BTreeMap<PoolId, PoolUsage>>,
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
                CallError::Answer(_) => continue,
                CallError::Failed(_) => list_at = now() + RETRY_INTERVAL,
                // Without the permission, all writes pause until the next regular list.
                CallError::Denied(_) => {}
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
            reconciler.set_pools(&BTreeMap::new());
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
