//! Names the owner of each Lease that belongs to this Node or to one Service, for garbage collection.

use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use tokio::sync::watch;

use super::{DesiredServices, ServiceVerdict};
use crate::base::publish;
use crate::base::vip::ObjectName;
use crate::integrations::kube::inventory::Inventory;
use crate::ownership::election::names::candidate_lease;
use crate::ownership::election::store::owned::Owners;
use crate::settings::Config;

/// Keeps `owners` current until the process exits. `member` is this node's member Lease.
pub(super) fn follow(
    config: &Config,
    member: ObjectName,
    mut inventory: watch::Receiver<Option<Arc<Inventory>>>,
    mut desired: watch::Receiver<Arc<DesiredServices>>,
    owners: watch::Sender<Owners>,
) -> impl Future<Output = ()> + use<> {
    let node = config.node_name.clone();
    let elections = config.election.iter().chain(config.services.iter().flat_map(|services| &services.lease));
    let candidacies = elections.map(|lease| ObjectName::new(&lease.namespace, &candidate_lease(&lease.name, &node)));
    let own: Vec<ObjectName> = candidacies.chain([member]).collect();
    async move {
        loop {
            let uid = inventory.borrow_and_update().as_ref().and_then(|all| Some(all.get(&node)?.uid.clone()));
            let current = desired.borrow_and_update().clone();
            let mut all = Owners::new();
            if let Some(uid) = uid {
                all.extend(own.iter().map(|lease| (lease.clone(), reference("Node", &node, &uid))));
            }
            all.extend(current.verdicts.iter().filter_map(dedicated_lease));
            publish::set(&owners, all);
            tokio::select! {
                Ok(()) = inventory.changed() => {}
                Ok(()) = desired.changed() => {}
                else => return,
            }
        }
    }
}

/// The lease that is named after a Service, if the Service uses it.
fn dedicated_lease(verdict: &ServiceVerdict) -> Option<(ObjectName, OwnerReference)> {
    let lease = verdict.nodes.lease()?;
    let (namespace, name) = verdict.name.parts();
    let is_own = lease.parts().0 == namespace && lease.parts().1.strip_prefix("kubevip-") == Some(name);
    is_own.then(|| (lease.clone(), reference("Service", name, &verdict.wanted.uid)))
}

fn reference(kind: &str, name: &str, uid: &str) -> OwnerReference {
    OwnerReference {
        api_version: "v1".to_owned(),
        kind: kind.to_owned(),
        name: name.to_owned(),
        uid: uid.to_owned(),
        ..OwnerReference::default()
    }
}
