//! Runs the driver against an in-memory API server.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use super::*;
use crate::base::vip::NodeHealth;
use crate::integrations::kube::Endpoints;
use crate::integrations::kube::mock::{Etcd, ServerMode};
use crate::ownership::election::instance;
use crate::ownership::election::store::kubernetes::KubernetesStore;

/// The timeout of each wait. It is shorter than the write period, so any observed write was caused by a change.
const SOON: Duration = Duration::from_secs(7);

fn config() -> LeaseConfig {
    LeaseConfig {
        name: "plndr-cp-lock".to_owned(),
        namespace: "kube-system".to_owned(),
        duration: Duration::from_secs(5),
        renew_deadline: Duration::from_secs(3),
        retry_period: Duration::from_secs(1),
    }
}

struct Node {
    condition: watch::Sender<Condition>,
    others: watch::Receiver<Others>,
}

impl Node {
    async fn start(name: &str, etcd: &Etcd) -> Self {
        Self::start_at(name, etcd, watch::channel(ServerMode::Serves).1).await
    }

    async fn start_at(name: &str, etcd: &Etcd, mode: watch::Receiver<ServerMode>) -> Self {
        let (condition, own) = watch::channel(Condition::default());
        let (others_tx, others) = watch::channel(Others::default());
        let outputs = CandidateOutputs { others: others_tx, all: watch::Sender::default() };
        let endpoints = Endpoints::fixed(vec![etcd.serve(mode).await]);
        let store = Arc::new(KubernetesStore::new(endpoints));
        tokio::spawn(Candidacy::in_store(config(), name, instance(name, "1"), store).run(own, outputs));
        Self { condition, others }
    }

    fn says(&self, fitness: NodeHealth, reason: &str) {
        self.condition.send_replace(Condition { fitness, reason: reason.to_owned(), ..Condition::default() });
    }

    async fn knows(&mut self, nodes: &[&str]) {
        let expected: Vec<Candidate> = nodes.iter().map(|node| candidate(node)).collect();
        let known = tokio::time::timeout(SOON, self.others.wait_for(|known| known.fit == expected)).await;
        let known = known.map(|known| known.expect("running").fit.clone());
        assert_eq!(known.unwrap_or_else(|_| self.others.borrow().fit.clone()), expected);
    }
}

fn candidate(node: &str) -> Candidate {
    Candidate { node: node.to_owned(), instance: format!("{node}/1") }
}

/// Waits until the node's candidate Lease has this health, and returns it without the fields that vary.
async fn note(etcd: &Etcd, node: &str, word: &str) -> Value {
    let name = format!("plndr-cp-lock.{node}");
    let said = etcd.until(&name, |object| object["metadata"]["annotations"][FITNESS] == word);
    let object = tokio::time::timeout(SOON, said).await.expect("in time");
    json!({
        "labels": object["metadata"]["labels"],
        "annotations": object["metadata"]["annotations"],
        "seconds": object["spec"]["leaseDurationSeconds"],
    })
}

#[tokio::test]
async fn nodes_publish_their_health_and_see_the_healthy_candidates() {
    let etcd = Etcd::new();
    let mut one = Node::start("Node-A", &etcd).await;
    let mut two = Node::start("node-b", &etcd).await;
    let unknown = json!({
        "labels": { "vipcast.io/lease": "plndr-cp-lock" },
        "annotations": { INSTANCE: "node-a/1", FITNESS: "unknown", "vipcast.io/heard-by": "0", REASON: "" },
        "seconds": 25,
    });
    assert_eq!(note(&etcd, "node-a", "unknown").await, unknown);
    one.says(NodeHealth::Fit, "");
    two.says(NodeHealth::Fit, "");
    one.knows(&["node-b"]).await;
    two.knows(&["node-a"]).await;
    one.says(NodeHealth::Unfit, "the API server said 500");
    two.knows(&[]).await;
    let unfit = json!({
        "labels": { "vipcast.io/lease": "plndr-cp-lock" },
        "annotations": { INSTANCE: "node-a/1", FITNESS: "unfit", "vipcast.io/heard-by": "0", REASON: "the API server said 500" },
        "seconds": 25,
    });
    assert_eq!(note(&etcd, "node-a", "unfit").await, unfit);
}

#[tokio::test]
async fn other_leases_with_the_label_are_ignored() {
    let etcd = Etcd::new();
    let lease = |name: &str, annotations: Value| {
        json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {
                "name": name, "namespace": "kube-system", "labels": { LEASE: "plndr-cp-lock" },
                "annotations": annotations,
            },
            "spec": {},
        })
    };
    let said = json!({ INSTANCE: "node-c/1", FITNESS: "fit" });
    // The name of another lease, no instance ID, and no health annotation.
    etcd.put(lease("other-lock.node-b", said.clone()));
    etcd.put(lease("plndr-cp-lock.node-d", json!({ FITNESS: "fit" })));
    etcd.put(lease("plndr-cp-lock.node-e", json!({ INSTANCE: "node-e/1" })));
    etcd.put(lease("plndr-cp-lock.node-c", said));
    let mut node = Node::start("node-a", &etcd).await;
    node.knows(&["node-c"]).await;
    etcd.delete_named("plndr-cp-lock.node-c");
    node.knows(&[]).await;
}

#[tokio::test]
async fn candidate_lease_survives_conflicts_deletion_and_an_api_outage() {
    let etcd = Etcd::new();
    let (mode, server) = watch::channel(ServerMode::Serves);
    let node = Node::start_at("node-a", &etcd, server).await;
    let mut stored = etcd.until("plndr-cp-lock.node-a", |_| true).await;
    stored["metadata"]["annotations"]["note"] = json!("theirs");
    etcd.put(stored);
    node.says(NodeHealth::Fit, "");
    assert_eq!(note(&etcd, "node-a", "fit").await["annotations"]["note"], "theirs");
    etcd.delete_named("plndr-cp-lock.node-a");
    node.says(NodeHealth::Unheard, "no router");
    note(&etcd, "node-a", "unheard").await;
    mode.send_replace(ServerMode::Unavailable);
    node.says(NodeHealth::Drained, "by hand");
    mode.send_replace(ServerMode::Serves);
    note(&etcd, "node-a", "drained").await;
}

#[test]
fn a_stored_priority_applies_to_one_process_and_the_default_is_not_stored() {
    let priority = Priority { value: 200, failback: Some(Duration::from_secs(30)) };
    let text = StoredPriority::encode("n1/a", priority).unwrap();
    assert_eq!(text, r#"{"instance":"n1/a","priority":200,"failbackSeconds":30}"#);
    assert_eq!(["n1/a", "n1/b"].map(|instance| StoredPriority::decode(instance, &text)), [Some(priority), None]);
    assert_eq!(StoredPriority::encode("n1/a", Priority::default()), None);
}
