//! Runs the driver against an in-memory API server.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use super::*;
use crate::election::store::kubernetes::KubernetesStore;
use vipcast_base::vip::{FenceAttributes, HealthImpairment, NodeHealth};
use vipcast_host::namespace::until;
use vipcast_integrations::kube::Endpoints;
use vipcast_integrations::kube::mock::{Etcd, ServerMode};
use vipcast_ownership_core::election::candidates::{HEALTH, LEASE, REASON};
use vipcast_ownership_core::election::record::INSTANCE;
use vipcast_ownership_core::election::state::ElectionState;
use vipcast_ownership_core::election::{Candidate, instance};
use vipcast_runtime::captured_log::CapturedLog;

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

/// Starts the candidacy of a node, and returns the other candidates that it sees.
async fn run_with(
    name: &str,
    etcd: &Etcd,
    mode: publish::Receiver<ServerMode>,
    condition: publish::Receiver<Condition>,
    configure: impl FnOnce(Candidacy) -> Candidacy,
) -> publish::Receiver<OtherCandidates> {
    let store = Arc::new(KubernetesStore::new(Endpoints::fixed(vec![etcd.serve(mode).await])));
    let candidacy = configure(Candidacy::new(config(), name, instance(name, "1"), store));
    let (others_tx, others) = publish::channel(OtherCandidates::default());
    tokio::spawn(candidacy.run(condition, CandidateOutputs { others: others_tx, all: publish::Sender::default() }));
    others
}

struct Node {
    condition: publish::Sender<Condition>,
    others: publish::Receiver<OtherCandidates>,
}

impl Node {
    async fn start(name: &str, etcd: &Etcd) -> Self {
        Self::start_at(name, etcd, publish::constant(ServerMode::Serves)).await
    }

    async fn start_at(name: &str, etcd: &Etcd, mode: publish::Receiver<ServerMode>) -> Self {
        let (condition, own) = publish::channel(Condition::default());
        let others = run_with(name, etcd, mode, own, |candidacy| candidacy).await;
        Self { condition, others }
    }

    fn report(&self, health: NodeHealth, reason: &str) {
        self.condition.send(Condition { health, reason: reason.to_owned(), ..Condition::default() });
    }

    async fn wait_for_candidates(&mut self, nodes: &[&str]) {
        let expected: Vec<Candidate> = nodes.iter().map(|node| candidate(node)).collect();
        let known = tokio::time::timeout(SOON, self.others.wait_for(|known| known.healthy == expected)).await;
        let known = known.map(|known| known.expect("running").healthy.clone());
        assert_eq!(known.unwrap_or_else(|_| self.others.get().healthy.clone()), expected);
    }
}

fn candidate(node: &str) -> Candidate {
    Candidate { node: node.to_owned(), instance: format!("{node}/1") }
}

/// Waits until the node's candidate Lease has this health, and returns it without the fields that vary.
async fn stored_lease(etcd: &Etcd, node: &str, health: &str) -> Value {
    let name = format!("plndr-cp-lock.{node}");
    let stored = etcd.until(&name, |object| object["metadata"]["annotations"][HEALTH] == health);
    let object = tokio::time::timeout(SOON, stored).await.expect("in time");
    json!({
        "labels": object["metadata"]["labels"],
        "annotations": object["metadata"]["annotations"],
        "seconds": object["spec"]["leaseDurationSeconds"],
    })
}

#[tokio::test]
async fn nodes_publish_their_health_and_see_the_healthy_candidates() {
    let etcd = Etcd::empty();
    let mut one = Node::start("Node-A", &etcd).await;
    let mut two = Node::start("node-b", &etcd).await;
    let unknown = json!({
        "labels": { "vipcast.io/lease": "plndr-cp-lock" },
        "annotations": { INSTANCE: "node-a/1", HEALTH: "unknown", "vipcast.io/heard-by": "0", REASON: "" },
        "seconds": 25,
    });
    assert_eq!(stored_lease(&etcd, "node-a", "unknown").await, unknown);
    one.report(NodeHealth::Healthy, "");
    two.report(NodeHealth::Healthy, "");
    one.wait_for_candidates(&["node-b"]).await;
    two.wait_for_candidates(&["node-a"]).await;
    one.report(NodeHealth::Unhealthy, "the API server said 500");
    two.wait_for_candidates(&[]).await;
    let unhealthy = json!({
        "labels": { "vipcast.io/lease": "plndr-cp-lock" },
        "annotations": { INSTANCE: "node-a/1", HEALTH: "unfit", "vipcast.io/heard-by": "0", REASON: "the API server said 500" },
        "seconds": 25,
    });
    assert_eq!(stored_lease(&etcd, "node-a", "unfit").await, unhealthy);
}

#[tokio::test]
async fn other_leases_with_the_label_are_ignored() {
    let etcd = Etcd::empty();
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
    let annotations = json!({ INSTANCE: "node-c/1", HEALTH: "fit" });
    // The name of another lease, no instance ID, and no health annotation.
    etcd.put(lease("other-lock.node-b", annotations.clone()));
    etcd.put(lease("plndr-cp-lock.node-d", json!({ HEALTH: "fit" })));
    etcd.put(lease("plndr-cp-lock.node-e", json!({ INSTANCE: "node-e/1" })));
    etcd.put(lease("plndr-cp-lock.node-c", annotations));
    let mut node = Node::start("node-a", &etcd).await;
    node.wait_for_candidates(&["node-c"]).await;
    etcd.delete_named("plndr-cp-lock.node-c");
    node.wait_for_candidates(&[]).await;
}

#[tokio::test]
async fn candidate_lease_survives_conflicts_deletion_and_an_api_outage() {
    let etcd = Etcd::empty();
    let (mode, server) = publish::channel(ServerMode::Serves);
    let node = Node::start_at("node-a", &etcd, server).await;
    let mut stored = etcd.until("plndr-cp-lock.node-a", |_| true).await;
    stored["metadata"]["annotations"]["note"] = json!("theirs");
    etcd.put(stored);
    node.report(NodeHealth::Healthy, "");
    assert_eq!(stored_lease(&etcd, "node-a", "fit").await["annotations"]["note"], "theirs");
    etcd.delete_named("plndr-cp-lock.node-a");
    node.report(NodeHealth::Disconnected, "no router");
    stored_lease(&etcd, "node-a", "unheard").await;
    mode.send(ServerMode::Unavailable);
    node.report(NodeHealth::Drained, "by hand");
    mode.send(ServerMode::Serves);
    stored_lease(&etcd, "node-a", "drained").await;
}

#[test]
fn a_stored_priority_applies_to_one_process_and_the_default_is_not_stored() {
    let priority = Priority { value: 200, failback: Some(Duration::from_secs(30)) };
    let text = StoredPriority::encode("n1/a", priority).unwrap();
    assert_eq!(text, r#"{"instance":"n1/a","priority":200,"failbackSeconds":30}"#);
    assert_eq!(["n1/a", "n1/b"].map(|instance| StoredPriority::decode(instance, &text)), [Some(priority), None]);
    assert_eq!(StoredPriority::encode("n1/a", Priority::default()), None);
}

#[tokio::test]
async fn a_disabled_watch_ends_when_placement_stops() {
    let endpoints = Endpoints::fixed(vec![Etcd::empty().serve(publish::constant(ServerMode::Serves)).await]);
    let store = Arc::new(KubernetesStore::new(endpoints));
    let candidacy =
        Candidacy::new(config(), "node-a", instance("node-a", "1"), store).with_watch_switch(publish::constant(false));
    let outputs = CandidateOutputs { others: publish::Sender::default(), all: publish::Sender::default() };

    let result = tokio::time::timeout(SOON, candidacy.watch_while_enabled(outputs)).await;
    assert!(matches!(result, Ok(Ok(()))), "{result:?}");
}

/// A candidacy among `running` other candidates and `abandoned` old Leases. The test decides who holds the lease.
struct Follower {
    etcd: Etcd,
    elections: publish::Sender<Elections>,
    all: publish::Receiver<Vec<OtherNode>>,
    rivals: publish::Receiver<Rivals>,
}

impl Follower {
    async fn start(running: usize, abandoned: usize) -> Self {
        let etcd = Etcd::empty();
        for number in 0..running + abandoned {
            let renewed = if number < running { Timestamp::now() } else { Timestamp::UNIX_EPOCH };
            put_candidate(&etcd, &format!("w{number}"), renewed);
        }
        let endpoints = Endpoints::fixed(vec![etcd.serve(publish::constant(ServerMode::Serves)).await]);
        let store = Arc::new(KubernetesStore::new(endpoints));
        let elections = publish::Sender::default();
        let candidacy =
            Candidacy::new(config(), "node-a", instance("node-a", "1"), store).with_holder(elections.subscribe());

        let (all_tx, all) = publish::channel(Vec::new());
        let follower = Self { etcd, elections, all, rivals: candidacy.rivals() };
        follower.follow(Some("w0"));
        let outputs = CandidateOutputs { others: publish::Sender::default(), all: all_tx };
        tokio::spawn(candidacy.run(publish::constant(Condition::default()), outputs));
        follower
    }

    fn follow(&self, holder: Option<&str>) {
        self.set(Leadership::Follower { holder: holder.map(str::to_owned), standby_until: None });
    }

    fn set(&self, leadership: Leadership) {
        self.elections.update(|elections| {
            elections.all.insert(config().lease(), ElectionState { leadership, ..ElectionState::default() });
        });
    }

    async fn wait_for_count(&mut self, count: usize) {
        let _ = tokio::time::timeout(SOON, self.all.wait_for(|all| all.len() == count)).await;
        assert_eq!(self.all.get().len(), count);
    }

    /// Waits until the status and the failure detector know no other candidate than `node`.
    async fn wait_for_only(&mut self, node: &str) {
        let known = self.all.wait_for(|all| all.iter().map(|other| &other.node).eq([node]));
        tokio::time::timeout(SOON, known).await.expect("in time").expect("running");
        assert_eq!(Vec::from_iter(self.rivals.get().keys()), [node]);
    }

    fn full_lists(&self) -> usize {
        let is_full_list = |request: &&String| request.contains("labelSelector") && !request.contains("watch=true");
        self.etcd.requests().iter().filter(is_full_list).count()
    }
}

fn put_candidate(etcd: &Etcd, node: &str, renewed: Timestamp) {
    etcd.put(json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {
            "name": format!("plndr-cp-lock.{node}"), "namespace": "kube-system", "labels": { LEASE: "plndr-cp-lock" },
            "annotations": { INSTANCE: instance(node, "1"), HEALTH: "fit" },
        },
        "spec": { "renewTime": meta::MicroTime(renewed) },
    }));
}

#[tokio::test]
async fn in_a_large_cluster_a_follower_watches_the_holder_and_the_holder_watches_all() {
    let mut node = Follower::start(30, 0).await;
    node.wait_for_only("w0").await;

    node.follow(None);
    tokio::task::yield_now().await;
    node.follow(Some("w7"));
    node.wait_for_only("w7").await;
    assert_eq!(node.full_lists(), 1);

    node.set(Leadership::Held {
        until: clock::now() + SOON,
        term: 1,
        attributes: FenceAttributes::BEST,
        successor: None,
    });
    node.wait_for_count(30).await;

    // The next write of any candidate ends the former holder's watch.
    node.follow(Some("w3"));
    put_candidate(&node.etcd, "w20", Timestamp::now());
    node.wait_for_only("w3").await;
}

#[tokio::test]
async fn a_follower_watches_all_candidates_while_few_are_running() {
    let (running, abandoned) = (SMALL_CLUSTER - 1, 20);
    let mut node = Follower::start(running, abandoned).await;
    node.wait_for_count(running + abandoned).await;

    // A write shows that a node runs, whatever its clock says.
    put_candidate(&node.etcd, "new", Timestamp::UNIX_EPOCH);
    node.wait_for_only("w0").await;
}

#[tokio::test]
async fn sessions_impairment_peering_and_withdrawals_are_written_when_they_change() {
    let etcd = Etcd::empty();
    let condition = publish::Sender::<Condition>::default();
    let peering = publish::Sender::default();
    let withdrawn = publish::Sender::default();
    let configure = |it: Candidacy| it.with_peering(peering.subscribe()).with_withdrawn(withdrawn.subscribe());
    run_with("node-a", &etcd, publish::constant(ServerMode::Serves), condition.subscribe(), configure).await;
    let expect_annotation = async |key: &str, value: Value| {
        let stored = etcd.until("plndr-cp-lock.node-a", |lease| lease["metadata"]["annotations"][key] == value);
        tokio::time::timeout(SOON, stored).await.expect(key);
    };
    expect_annotation(SESSIONS, json!("0")).await;

    condition.update(|condition| condition.established_sessions = 2);
    expect_annotation(SESSIONS, json!("2")).await;
    condition.update(|condition| condition.impairment = Some(HealthImpairment::Degraded));
    let degraded = candidates::encode_impairment(HealthImpairment::Degraded);
    expect_annotation(IMPAIRMENT, json!(json!(["node-a/1", degraded]).to_string())).await;
    peering.send(Some(Peering::default()));
    expect_annotation(PEERING, json!(encode_for("node-a/1", Some(&Peering::default())))).await;
    withdrawn.send([("ns/lock".to_owned(), 7)].into());
    expect_annotation(WITHDRAWN, json!(r#"["node-a/1",{"ns/lock":7}]"#)).await;
    withdrawn.send(WithdrawnTerms::new());
    expect_annotation(WITHDRAWN, Value::Null).await;
}

#[tokio::test]
async fn a_withdrawal_counts_as_stored_only_after_a_write_has_succeeded() {
    let log = CapturedLog::start();
    let mode = publish::Sender::new(ServerMode::Unavailable);
    let terms = WithdrawnTerms::from([("ns/lock".to_owned(), 7)]);
    let stored = publish::Sender::default();
    let configure = |candidacy: Candidacy| Candidacy {
        config: LeaseConfig { renew_deadline: SOON / 20, retry_period: SOON / 700, ..config() },
        stored_withdrawn: stored.clone(),
        ..candidacy.with_withdrawn(publish::constant(terms.clone()))
    };
    run_with("node-a", &Etcd::empty(), mode.subscribe(), publish::constant(Condition::default()), configure).await;
    until("a failed write", || log.values("api_call_failed", "purpose").contains(&"candidate".to_owned())).await;
    assert_eq!(*stored.get(), WithdrawnTerms::new());

    mode.send(ServerMode::Serves);
    until("the stored withdrawal", || *stored.get() == terms).await;
}

#[tokio::test]
async fn the_other_candidates_are_forgotten_while_they_are_not_watched() {
    let etcd = Etcd::empty();
    put_candidate(&etcd, "node-b", Timestamp::now());
    let is_watching = publish::Sender::new(true);
    let configure = |candidacy: Candidacy| candidacy.with_watch_switch(is_watching.subscribe());
    let condition = publish::Sender::default();
    let others =
        run_with("node-a", &etcd, publish::constant(ServerMode::Serves), condition.subscribe(), configure).await;
    let mut node = Node { condition, others };

    node.wait_for_candidates(&["node-b"]).await;
    is_watching.send(false);
    node.wait_for_candidates(&[]).await;
    is_watching.send(true);
    node.wait_for_candidates(&["node-b"]).await;
}

#[test]
fn an_annotation_of_an_earlier_process_is_ignored() {
    let text = encode_for("n1/a", Some(&7));
    assert_eq!(["n1/a", "n1/b"].map(|instance| decode_for(instance, text.as_ref())), [Some(7), None]);
}
