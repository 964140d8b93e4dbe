//! Runs the driver against an in-memory API server.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use super::*;
use crate::election::store::kubernetes::KubernetesStore;
use vipcast_base::vip::{Condition, NodeHealth};
use vipcast_host::namespace::until;
use vipcast_integrations::kube::Endpoint;
use vipcast_integrations::kube::mock::{Etcd, ServerMode};
use vipcast_ownership_core::election::fence::Fence;
use vipcast_ownership_core::election::{Leadership, OtherCandidates};
use vipcast_runtime::captured_log::CapturedLog;
use vipcast_runtime::publish;

/// The timeout of each wait. It is much shorter than the lease duration.
const SOON: Duration = Duration::from_secs(8);

fn config() -> LeaseConfig {
    LeaseConfig {
        name: "plndr-cp-lock".to_owned(),
        namespace: "kube-system".to_owned(),
        duration: Duration::from_secs(60),
        renew_deadline: Duration::from_secs(9),
        retry_period: Duration::from_secs(1),
    }
}

struct Candidate {
    leadership: publish::Receiver<Leadership>,
    releaser: Releaser,
}

impl Candidate {
    fn start(name: &str, endpoints: Vec<Endpoint>) -> Self {
        let (tx, leadership) = publish::channel(Leadership::UNKNOWN);
        let endpoints = Endpoints::fixed(endpoints);
        let inputs = ElectionInputs {
            condition: publish::constant(Condition {
                health: NodeHealth::Healthy,
                reason: String::new(),
                ..Condition::default()
            }),
            others: publish::constant(OtherCandidates::default()),
            withdrawal: Withdrawal { is_absent: publish::constant(true), has_unclaimed: publish::constant(false) },
            announced_term: publish::constant(None),
            stale_bound: publish::constant(Duration::from_secs(18)),
            fence: Fence::default(),
        };
        let id = vipcast_ownership_core::election::instance(name, "1");
        let store = Arc::new(KubernetesStore::new(endpoints));
        let (election, releaser) = LeaseElection::new(
            config(),
            name,
            id,
            store,
            inputs,
            FailoverInputs::default(),
            Policy::plain(name, &config()),
        );
        tokio::spawn(election.run(move |report| _ = tx.set(report.state.leadership)));
        Self { leadership, releaser }
    }

    async fn until(&mut self, wanted: impl FnMut(&Leadership) -> bool) -> Leadership {
        tokio::time::timeout(SOON, self.leadership.wait_for(wanted))
            .await
            .expect("in time")
            .map(Arc::unwrap_or_clone)
            .expect("running")
    }

    async fn holds(&mut self) {
        self.until(|leadership| matches!(leadership, Leadership::Held { .. })).await;
    }

    async fn follows(&mut self, name: &str) {
        let follows = |leadership: &Leadership| matches!(leadership, Leadership::Follower { holder: Some(holder), .. } if holder == name);
        self.until(follows).await;
    }
}

fn serving() -> publish::Receiver<ServerMode> {
    publish::constant(ServerMode::Serves)
}

/// The object without the fields that vary between runs.
fn stable_fields(etcd: &Etcd) -> Value {
    let object = etcd.object().expect("the lease");
    json!({
        "name": object["metadata"]["name"],
        "labels": object["metadata"]["labels"],
        "instance": object["metadata"]["annotations"]["vipcast.io/instance"],
        "holder": object["spec"]["holderIdentity"],
        "seconds": object["spec"]["leaseDurationSeconds"],
        "transitions": object["spec"]["leaseTransitions"],
    })
}

#[tokio::test]
async fn a_release_is_taken_over_at_once() {
    let etcd = Etcd::empty();
    let mut first = Candidate::start("Node-A", vec![etcd.serve(serving()).await]);
    first.holds().await;
    let created = json!({
        "name": "plndr-cp-lock", "labels": null, "instance": "node-a/1", "holder": "node-a", "seconds": 60,
        "transitions": 0,
    });
    assert_eq!(stable_fields(&etcd), created);

    let mut second = Candidate::start("node-b", vec![etcd.serve(serving()).await]);
    second.follows("node-a").await;
    first.releaser.clone().release(clock::now() + SOON).await;
    second.holds().await;
    let taken = json!({
        "name": "plndr-cp-lock", "labels": null, "instance": "node-b/1", "holder": "node-b", "seconds": 60,
        "transitions": 1,
    });
    assert_eq!(stable_fields(&etcd), taken);
}

#[tokio::test]
async fn update_preserves_foreign_metadata() {
    let etcd = Etcd::empty();
    etcd.put(json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": { "name": "plndr-cp-lock", "namespace": "kube-system", "labels": { "app": "vip" }, "uid": "u" },
    }));
    let mut candidate = Candidate::start("node-a", vec![etcd.serve(serving()).await]);
    candidate.holds().await;
    let taken = json!({
        "name": "plndr-cp-lock", "labels": { "app": "vip" }, "instance": "node-a/1", "holder": "node-a", "seconds": 60,
        "transitions": 1,
    });
    assert_eq!(stable_fields(&etcd), taken);
    assert_eq!(etcd.object().unwrap()["metadata"]["uid"], "u");
}

#[tokio::test]
async fn deletion_ends_the_entitlement_at_once() {
    let etcd = Etcd::empty();
    let mut candidate = Candidate::start("node-a", vec![etcd.serve(serving()).await]);
    candidate.holds().await;
    etcd.delete();
    let unknown = Leadership::UNKNOWN;
    assert_eq!(candidate.until(|leadership| *leadership == unknown).await, unknown);
}

#[tokio::test]
async fn requests_fail_over_from_a_dead_api_server() {
    for mode in [ServerMode::Hangs, ServerMode::Unavailable] {
        let etcd = Etcd::empty();
        let dead = Etcd::empty().serve(publish::constant(mode)).await;
        let mut candidate = Candidate::start("node-a", vec![dead, etcd.serve(serving()).await]);
        candidate.holds().await;
    }
}

#[tokio::test]
async fn a_holder_whose_server_dies_renews_through_another() {
    let etcd = Etcd::empty();
    let (mode, first) = publish::channel(ServerMode::Serves);
    let mut candidate = Candidate::start("node-a", vec![etcd.serve(first).await, etcd.serve(serving()).await]);
    candidate.holds().await;
    mode.send(ServerMode::Unavailable);
    let before = Leadership::clone(&candidate.leadership.get());
    let Leadership::Held { until: last, .. } = before else { panic!("{before:?}") };
    // Of two further renewals, the second was sent after the server died.
    let later = last + Duration::from_millis(1500);
    candidate.until(|leadership| matches!(leadership, Leadership::Held { until, .. } if *until > later)).await;
}

#[tokio::test]
async fn release_ends_at_its_deadline_if_no_server_responds() {
    let etcd = Etcd::empty();
    let (mode, server) = publish::channel(ServerMode::Serves);
    let mut candidate = Candidate::start("node-a", vec![etcd.serve(server).await]);
    candidate.holds().await;
    mode.send(ServerMode::Hangs);
    let deadline = clock::now() + Duration::from_millis(300);
    tokio::time::timeout(SOON, candidate.releaser.clone().release(deadline)).await.expect("in time");
    assert_eq!(etcd.object().unwrap()["spec"]["holderIdentity"], "node-a");
}

#[tokio::test]
async fn followers_send_only_a_list_and_a_watch() {
    let etcd = Etcd::empty();
    let mut holder = Candidate::start("node-a", vec![etcd.serve(serving()).await]);
    holder.holds().await;
    let counted = etcd.with_new_request_log();
    let mut follower = Candidate::start("node-b", vec![counted.serve(serving()).await]);
    follower.follows("node-a").await;
    // Two renewals of the holder later.
    let Leadership::Held { until: start, .. } = *holder.leadership.get() else { panic!("lost") };
    let later = start + Duration::from_millis(1500);
    holder.until(|leadership| matches!(leadership, Leadership::Held { until, .. } if *until > later)).await;
    let mut methods: Vec<String> =
        counted
            .requests()
            .iter()
            .map(|line| {
                if line.contains("watch=true") {
                    "WATCH".to_owned()
                } else {
                    line.split('?').next().unwrap().to_owned()
                }
            })
            .collect();
    methods.sort();
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
    assert_eq!(methods, [format!("GET {leases}"), format!("GET {leases}/plndr-cp-lock"), "WATCH".to_owned()]);
}

/// Only that session shortens a `Retry-After`.
#[tokio::test]
async fn the_holder_renews_through_the_session_for_renewals() {
    let log = CapturedLog::start();
    let (mode, server) = publish::channel(ServerMode::Serves);
    let mut candidate = Candidate::start("node-a", vec![Etcd::empty().serve(server).await]);
    candidate.holds().await;
    mode.send(ServerMode::Throttles);
    until("a throttled renewal", || log.values("api_call_failed", "purpose").contains(&RENEWALS.to_owned())).await;
}
