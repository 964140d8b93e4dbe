//! Names the owner of each Lease that belongs to this Node or to one Service, for garbage collection.

use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use crate::reconcile::{DesiredServices, ServiceVerdict, dedicated_lease};
use vipcast_base::inventory::Inventory;
use vipcast_base::keyed::Map;
use vipcast_base::vip::ObjectName;
use vipcast_ownership::election::names::candidate_lease;
use vipcast_ownership::election::store::owned::Owners;
use vipcast_runtime::publish;
use vipcast_settings::Config;

/// Keeps `owners` current until the process exits. `node_leases` belong to this Node, as its candidate Leases do.
pub(crate) fn follow(
    config: &Config,
    mut node_leases: Vec<ObjectName>,
    mut inventory: publish::Receiver<Option<Arc<Inventory>>>,
    mut desired: publish::Receiver<DesiredServices>,
    owners: publish::Sender<Owners>,
) -> impl Future<Output = ()> + use<> {
    let node = config.node_name.clone();
    node_leases.extend(candidate_leases(config));
    async move {
        let mut lease_owners = Owners::new();
        let mut verdicts = Map::new();
        loop {
            let owner = node_reference(inventory.get_and_update().as_deref(), &node);
            for lease in &node_leases {
                lease_owners.put(lease.clone(), owner.clone());
            }

            let current = desired.get_and_update().verdicts.clone();
            for change in current.changes_since(&verdicts) {
                if let Some((lease, _)) = change.old.and_then(|verdict| owned_lease(verdict)) {
                    lease_owners.remove(&lease);
                }
                lease_owners.extend(change.new.and_then(|verdict| owned_lease(verdict)));
            }
            verdicts = current;
            owners.set(lease_owners.clone());

            tokio::select! {
                Ok(()) = inventory.changed() => {}
                Ok(()) = desired.changed() => {}
                else => return,
            }
        }
    }
}

/// The Leases that make this node a candidate in its elections.
fn candidate_leases(config: &Config) -> Vec<ObjectName> {
    let services_lease = config.services.as_ref().and_then(|services| services.lease.as_ref());
    let elections = config.election.iter().chain(services_lease);
    elections.map(|lease| ObjectName::new(&lease.namespace, &candidate_lease(&lease.name, &config.node_name))).collect()
}

/// `None` if the Node is unknown.
fn node_reference(inventory: Option<&Inventory>, node: &str) -> Option<OwnerReference> {
    let (name, info) = inventory?.get_key_value(node)?;
    Some(owner_reference("Node", name, &info.uid))
}

/// The dedicated lease of a Service, if it uses that, with the reference to the Service.
fn owned_lease(verdict: &ServiceVerdict) -> Option<(ObjectName, OwnerReference)> {
    let lease = verdict.nodes.lease()?;
    if *lease != dedicated_lease(&verdict.name) {
        return None;
    }
    let (_, name) = verdict.name.parts();
    Some((lease.clone(), owner_reference("Service", name, &verdict.request.uid)))
}

fn owner_reference(kind: &str, name: &str, uid: &str) -> OwnerReference {
    OwnerReference {
        api_version: "v1".to_owned(),
        kind: kind.to_owned(),
        name: name.to_owned(),
        uid: uid.to_owned(),
        ..OwnerReference::default()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use crate::reconcile::tests::{host, name, object, services};
    use vipcast_base::inventory::NodeInfo;
    use vipcast_base::vip::Nodes;
    use vipcast_settings::Election;

    /// The garbage collector deletes a Lease with its owner, so one that others need must have none.
    #[test]
    fn only_the_leases_of_this_node_and_of_a_single_service_have_an_owner() {
        let objects = [object("web", 1, 1, 80, "Cluster"), object("ssh", 2, 2, 22, "Cluster")];
        let mut desired = services(Election::Each, &objects, &[]).reconcile(&host()).desired;
        for (service, lease) in [("web", dedicated_lease(&name("web"))), ("ssh", name("shared"))] {
            Arc::make_mut(desired.verdicts.get_mut(&name(service)).unwrap()).nodes = Nodes::Holder(lease);
        }
        let desired = publish::Sender::new(desired);
        let mut inventory = Inventory::default();
        for node in ["other", "node-1"] {
            inventory.insert(node.to_owned(), NodeInfo { uid: format!("uid-{node}"), ..NodeInfo::default() });
        }
        let inventory = publish::constant(Some(Arc::new(inventory)));

        let config = vipcast_settings::testing::config(&[("leaderElection", "true"), ("namespace", "a")], &[]);
        let owners = publish::Sender::default();
        let mut task = Box::pin(follow(&config, vec![name("member")], inventory, desired.subscribe(), owners.clone()));
        let mut step = || {
            assert_eq!(task.as_mut().now_or_never(), None);
            Vec::from_iter(owners.get().iter().map(|(lease, owner)| format!("{lease}: {} {}", owner.kind, owner.uid)))
        };
        let candidate = format!("a/{}: Node uid-node-1", candidate_lease("plndr-cp-lock", "node-1"));
        let expected = ["a/kubevip-web: Service web", "a/member: Node uid-node-1", &candidate];
        assert_eq!(step(), expected);

        desired.send(DesiredServices::default());
        assert_eq!(step(), expected[1..]);
    }
}
