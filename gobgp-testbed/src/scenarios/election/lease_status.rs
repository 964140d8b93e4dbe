//! Status and drain with leader election. The status calls a healthy node "fit".

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{external, print_timing, wait_leader_route, wait_paths};
use crate::json::Lookup as _;
use crate::lab::{VIP, node_address};
use crate::parts::api::NODES;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::vipcast::NO_ELECTION_SWITCH;
use crate::site::PREFIX;
use crate::support::control::{CommandOutput, Control, MASKED, NODE, OTHER_NODE};
use crate::support::status_document::{expect_status_table, peer, take_events, vip, with};
use crate::wait::TIMEOUT;

/// The expected `leadership` object in n2's status while n1 leads.
fn follower_leadership() -> Value {
    json!({
        "lease": "kube-system/plndr-cp-lock",
        "role": "follower",
        "holder": "n1",
        "term": null,
        "seconds_left": null,
        "since": MASKED,
        "last_holder": null,
        "fit_others": [],
        "handover": null,
    })
}

/// The same in n1's status. Only the holder reports the term, the time that is left and the other healthy candidates.
fn holder_leadership() -> Value {
    let holder_fields = json!({"role": "holder", "term": MASKED, "seconds_left": MASKED, "fit_others": ["n2"]});
    with(follower_leadership(), holder_fields)
}

/// The leader is drained, the follower takes over, and the former leader returns as a follower.
pub(super) fn drain(cluster: &mut Cluster) -> Result<()> {
    let started = clock::now();
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let mut controls = Vec::new();
    for number in [NODE, OTHER_NODE] {
        let spec = cluster.spec(number, &[&bird])?;
        cluster.site.vipcast(number, &spec)?;
        // n2 starts only once n1 leads.
        cluster.wait_holder("n1", TIMEOUT)?;
        controls.push(Control::of(cluster.site.node(number)?));
    }
    let [n1, n2] = controls.as_slice() else { bail!("two nodes are needed") };
    wait_leader_route(cluster, &bird, NODE)?;
    bird.wait_established(node_address(OTHER_NODE), TIMEOUT)?;
    expect_leader_and_follower(n1, n2, started)?;

    // The drain of the leader is a handover.
    let drain_start = clock::now();
    n1.drain()?;
    print_timing("drain duration on the leader", clock::since(drain_start));
    cluster.wait_holder("n2", TIMEOUT)?;
    wait_leader_route(cluster, &bird, OTHER_NODE)?;
    cluster.site.node(NODE)?.expect_unbound("lo", IpAddr::V4(VIP))?;

    expect_handover_reported(n1, n2, started)?;

    // No other node can take over from n2, so the VIP stays there.
    expect_drain_timeout(n2, started)?;
    wait_leader_route(cluster, &bird, OTHER_NODE)?;

    // The drain continues as soon as another node is available.
    n1.undrain()?;
    cluster.wait_holder("n1", TIMEOUT)?;
    wait_leader_route(cluster, &bird, NODE)?;

    // n2 becomes a candidate again, without taking the lease back.
    n2.drain()?;
    n2.undrain()?;
    n2.wait(started, "/fitness/state", &json!("fit"))?;
    cluster.wait_holder("n1", Duration::ZERO).map(drop)
}

/// Checks the status of both nodes after the drained n1 has handed over to n2.
fn expect_handover_reported(n1: &Control, n2: &Control, started: Duration) -> Result<()> {
    let mut document = n1.wait(started, "/leadership/holder", &json!("n2"))?;
    let events = take_events(&mut document)?;
    expect_handover_events(&events)?;

    ensure!(document.text_at("/fitness/state") == "drained", "the document is {document:#}");
    ensure!(document.text_at("/vips/0/why_not") == "n2 holds the lease", "the document is {document:#}");

    let document = n2.wait(started, "/leadership/role", &json!("holder"))?;
    let last_holder = document.pointer("/leadership/last_holder").cloned().context("no last holder")?;
    ensure!(last_holder == json!({"node": "n1", "fenced": true}), "the last holder is {last_holder}");
    Ok(())
}

/// Drains a leader that has no healthy successor. The command must time out and report why.
fn expect_drain_timeout(leader: &Control, started: Duration) -> Result<()> {
    leader.wait(started, "/leadership/fit_others", &json!([]))?;
    let expected = CommandOutput::failure(
        "drain timed out after 1 s: this node holds the lease and no other node is healthy, so it keeps \
         10.88.0.40; the drain continues, see vipcast status",
    );
    let output = leader.run(&["drain", "--timeout", "1"])?;
    ensure!(output == expected, "{output:?} instead of {expected:?}");
    Ok(())
}

/// Checks the events that the leader records from the start of its drain.
fn expect_handover_events(events: &[String]) -> Result<()> {
    let mut steps: Vec<&String> = events.iter().skip_while(|event| !event.starts_with("drain: ")).collect();

    // An offer that is accepted within milliseconds may not be recorded. The last two events can occur in either order.
    steps.retain(|event| !event.starts_with("lease: offered"));
    if let Some(last) = steps.last_chunk_mut::<2>() {
        last.sort();
    }
    let expected = [
        "drain: drained manually",
        "lease: n2 acquired the lease; announcing until it takes over",
        "route: withdrew 10.88.0.40/32 from 10.77.0.2:179",
        "address: unbound 10.88.0.40",
        "lease: lost the lease: handed over to n2, which is announcing",
    ];
    ensure!(steps == expected, "{steps:#?} instead of {expected:#?}");
    Ok(())
}

/// Checks the status of both nodes while n1 leads and n2 follows.
fn expect_leader_and_follower(n1: &Control, n2: &Control, started: Duration) -> Result<()> {
    // The leader counts the follower as a candidate once the follower's session is up.
    n1.wait(started, "/leadership/fit_others", &json!(["n2"]))?;
    let document = n1.wait(started, "/vips/0", &vip(&VIP.to_string(), &[RouterKind::Bird]))?;
    expect_field(&document, "mode", json!("lease"))?;
    expect_field(&document, "leadership", holder_leadership())?;
    expect_field(&document, "peers", json!([peer(RouterKind::Bird, &[PREFIX])]))?;
    expect_status_table(n1, &["held by this node, n1, for ", "term ", "healthy candidates: n2", "healthy for"])?;

    let follower_fields = json!({
        "wanted": false, "bound": false, "announced_to": [], "why_not": "n1 holds the lease",
    });
    let document = n2.wait(started, "/peers", &json!([peer(RouterKind::Bird, &[])]))?;
    expect_field(&document, "vips", json!([with(vip(&VIP.to_string(), &[]), follower_fields)]))?;
    expect_field(&document, "leadership", follower_leadership())?;
    let health = json!({"state": "fit", "since": MASKED, "reason": null, "last_error": null});
    expect_field(&document, "fitness", health)
}

fn expect_field(document: &Value, name: &str, expected: Value) -> Result<()> {
    let actual = document.get(name).unwrap_or(&Value::Null);
    ensure!(*actual == expected, "{name}: {actual:#} instead of {expected:#}");
    Ok(())
}

/// With `--drainOnCordon`, a cordoned node is drained.
pub(super) fn cordon(cluster: &mut Cluster) -> Result<()> {
    let started = clock::now();
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let spec =
        cluster.spec(NODE, &[&bird])?.switch("drainOnCordon").without("leaderElection").switch(NO_ELECTION_SWITCH);
    let vipcast = cluster.site.vipcast(NODE, &spec)?;
    let control = Control::of(cluster.site.node(NODE)?);
    let path = external(node_address(NODE), None);
    wait_paths(&bird, PREFIX, std::slice::from_ref(&path))?;

    // The Node does not exist yet. vipcast logs a warning and continues.
    vipcast.wait_log(&event("cordon_watch_failed").level("WARN").field_has("reason", "n1"), TIMEOUT)?;

    // A cordon drains the node.
    let cordoned_node =
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "spec": {"unschedulable": true}});
    cluster.api(NODE)?.create(NODES, &cordoned_node)?;
    let cordon_drain = json!({
        "drained": true, "by_hand": false, "persistent": false, "cordoned": true, "since": MASKED, "done": true,
    });
    control.wait(started, "/drain", &cordon_drain)?;
    wait_paths(&bird, PREFIX, &[])?;

    // A manual undrain does not override the cordon.
    let output = control.run(&["undrain"])?;
    ensure!(output.code == 0 && output.out.contains("cordoned"), "the output is {output:?}");
    control.wait(started, "/drain", &cordon_drain)?;

    // The drain ends with the cordon.
    cluster.api(NODE)?.delete(&format!("{NODES}/n1"))?;
    let schedulable_node = with(cordoned_node, json!({"spec": {"unschedulable": false}}));
    cluster.api(NODE)?.create(NODES, &schedulable_node)?;
    wait_paths(&bird, PREFIX, std::slice::from_ref(&path))?;
    control.wait(started, "/drain/drained", &json!(false))?;
    cluster.api(NODE)?.delete(&format!("{NODES}/n1"))
}
