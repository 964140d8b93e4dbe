//! The Events, labels and metrics that tell an operator who leads and what has happened.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::heartbeats::{self, Role};
use crate::lab::{VIP, node_address};
use crate::parts::api::{Api, LEASE_EVENTS, NODES};
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::service::EVENTS;
use crate::process::Process;
use crate::site::PREFIX;
use crate::support::control::Control;
use crate::support::monitoring::expect_metrics;
use crate::wait::{self, TIMEOUT};

/// Metrics of n2 after one router restart and a handover from n1.
const EXPECTED_METRICS: &[&str] = &[
    r#"kube_vip_is_leader{lease_name="plndr-cp-lock",node="n2"} 1"#,
    r#"kube_vip_leader_election_transitions_total{lease_name="plndr-cp-lock"} 1"#,
    r#"vipcast_bgp_routes{peer="10.77.0.1:179"} 1"#,
    r#"vipcast_bgp_sessions_total{peer="10.77.0.1:179"} 2"#,
    r#"vipcast_lease_handovers_total{lease="kube-system/plndr-cp-lock"} 1"#,
    r#"vipcast_virtual_ip_served{address="10.88.0.40"} 1"#,
];

// The Events on the Node n2, each as its type, reason and message.
const HEALTHY: &str = "Normal Fit: this node is healthy";
const SESSION_UP: &str = "Normal SessionUp: the session with 10.77.0.1:179 came up";
const SESSION_DOWN: &str =
    "Warning SessionDown: the session with 10.77.0.1:179 went down: the peer closed the connection";
const DEGRADED: &str =
    "Warning Unfit: this node is degraded and yields to any healthy node: no BGP session is established";
/// All Events on n2 once its session is back, sorted as text. It has become healthy twice, with each session.
const AFTER_ROUTER_RESTART: &[&str] = &[HEALTHY, HEALTHY, SESSION_UP, SESSION_UP, SESSION_DOWN, DEGRADED];

/// Checks what `kubectl describe` and `kubectl get nodes --selector` would show.
pub(crate) fn describe(cluster: &mut Cluster) -> Result<()> {
    // Each node has its own router, so that a restart of n2's gives the VIP no cause to move.
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let api = cluster.api(1)?;
    api.grant_events()?;
    for name in ["n1", "n2"] {
        // Simulate a stale label left by a former leader.
        let labels = json!({"kube-vip.io/has-ip": "10.88.0.99", "role": "x"});
        let metadata = json!({"name": name, "labels": labels});
        api.create(NODES, &json!({"apiVersion": "v1", "kind": "Node", "metadata": metadata}))?;
    }

    let n1 = cluster.site.vipcast(1, &cluster.spec(1, &[&bird])?.switch("enableNodeLabeling"))?;
    cluster.wait_holder("n1", TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    let n2 = cluster.site.vipcast(2, &cluster.spec(2, &[&gobgpd])?.switch("enableNodeLabeling"))?;

    // Only the leader has the label, and other labels stay.
    wait_labels(&api, "n1", leader_labels())?;
    wait_labels(&api, "n2", follower_labels())?;

    let became_leader = "Normal LeaderElection: n1: became the leader, term *: the lease is new";
    wait_events(&api, LEASE_EVENTS, "Lease", "plndr-cp-lock", &[became_leader])?;
    restart_follower_router(&api, &gobgpd, &n1)?;

    // The label and the Events follow a handover.
    n1.terminate(TIMEOUT)?;
    wait_labels(&api, "n1", follower_labels())?;
    wait_labels(&api, "n2", leader_labels())?;

    let took_over = "Normal LeaderElection: n2: became the leader, term *: handover from n1 (vipcast is shutting down)";
    wait_events(&api, LEASE_EVENTS, "Lease", "plndr-cp-lock", &[became_leader, took_over])?;
    wait_events(&api, EVENTS, "Node", "n2", AFTER_ROUTER_RESTART)?;
    expect_metrics(cluster.site.node(2)?, EXPECTED_METRICS)?;
    drain_and_crash(cluster, &bird, &n2)
}

/// n1 returns and takes over from the drained n2. It then crashes, and n2 takes over and stops as the last node.
fn drain_and_crash(cluster: &mut Cluster, router: &Router, n2: &Process) -> Result<()> {
    let api = cluster.api(1)?;
    let n1 = cluster.site.vipcast(1, &cluster.spec(1, &[router])?)?;
    let control = Control::of(cluster.site.node(2)?);
    wait_candidates(n2, &["n1"])?;
    control.drain()?;
    wait_lease_event(&api, "n1: became the leader, term *: handover from n2 (drained by the operator)")?;

    control.undrain()?;
    wait::until("the Events of the drain", TIMEOUT, || {
        let events = api.events(EVENTS, "Node", "n2")?;
        let expected = ["Normal Drained: drained manually", "Normal Undrained: undrained"];
        ensure!(expected.iter().all(|text| events.iter().any(|event| event == text)), "they are {events:#?}");
        Ok(())
    })?;

    heartbeats::wait_ready(&n1, Role::Leader, 1, TIMEOUT)?;
    n1.kill();
    wait_lease_event(&api, "n2: became the leader, term *: takeover from n1 (its heartbeats stopped)")?;

    // A process that starts after the release learns its cause too.
    n2.terminate(TIMEOUT * 2)?;
    cluster.site.vipcast(1, &cluster.spec(1, &[router])?)?;
    wait_lease_event(&api, "n1: became the leader, term *: released by n2 (vipcast is shutting down)")
}

/// Waits until the Lease has an Event with this message.
fn wait_lease_event(api: &Api, message: &str) -> Result<()> {
    wait::until(&format!("the Event {message:?}"), TIMEOUT, || {
        let events = api.events(LEASE_EVENTS, "Lease", "plndr-cp-lock")?;
        ensure!(events.iter().any(|event| mask_term(event).ends_with(message)), "the Events are {events:#?}");
        Ok(())
    })
}

/// The labels of the leader's Node. `role` stands for a label that vipcast does not own.
fn leader_labels() -> Value {
    json!({"kube-vip.io/has-ip": VIP, "role": "x"})
}

fn follower_labels() -> Value {
    json!({"role": "x"})
}

/// Waits until a Node has exactly these labels.
fn wait_labels(api: &Api, name: &str, expected: Value) -> Result<()> {
    wait::until(&format!("the labels of {name}"), TIMEOUT, || {
        let (_, node) = api.request("GET", &format!("{NODES}/{name}"), None)?;
        let labels = node.pointer("/metadata/labels").cloned().unwrap_or_default();
        ensure!(labels == expected, "the labels are {labels}");
        Ok(())
    })
}

/// Restarts the router of n2. Each step waits until n2 has recorded the last one and the leader has seen it.
fn restart_follower_router(api: &Api, router: &Router, leader: &Process) -> Result<()> {
    wait_reported(api, leader, &[HEALTHY, SESSION_UP], &["n2"])?;
    router.wait_established(node_address(2), TIMEOUT)?;

    router.kill();
    wait_reported(api, leader, &[HEALTHY, SESSION_UP, SESSION_DOWN, DEGRADED], &[])?;

    router.restart()?;
    wait_reported(api, leader, AFTER_ROUTER_RESTART, &["n2"])
}

/// Waits until the Node n2 has these Events, and the leader has these candidates.
fn wait_reported(api: &Api, leader: &Process, events: &[&str], candidates: &[&str]) -> Result<()> {
    wait_events(api, EVENTS, "Node", "n2", events)?;
    wait_candidates(leader, candidates)
}

fn wait_candidates(leader: &Process, candidates: &[&str]) -> Result<()> {
    wait::until(&format!("the leader's candidates to be {candidates:?}"), TIMEOUT, || {
        let actual = leader.candidates();
        ensure!(actual == candidates, "they are {actual:?}");
        Ok(())
    })
}

/// Waits until an object has exactly these Events, sorted as text.
fn wait_events(api: &Api, path: &str, kind: &str, name: &str, expected: &[&str]) -> Result<()> {
    wait::until(&format!("the Events on the {kind} {name}"), TIMEOUT, || {
        let mut events = api.events(path, kind, name)?;
        // A router that is slow to accept the first session causes a finding.
        events.retain(|event| !event.starts_with("Warning NodeProblem: peer "));
        let masked: Vec<String> = events.iter().map(|event| mask_term(event)).collect();
        ensure!(masked == expected, "the Events are {masked:#?}");
        Ok(())
    })
}

/// Replaces the term number, which differs between runs, with `*`.
fn mask_term(text: &str) -> String {
    let Some((before, after)) = text.split_once("term ") else { return text.to_owned() };
    format!("{before}term *{}", after.trim_start_matches(|c: char| c.is_ascii_digit()))
}
