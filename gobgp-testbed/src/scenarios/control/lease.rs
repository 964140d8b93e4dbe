//! Status and drain with leader election.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::client::CommandOutput;
use super::status::expect_status_table;
use super::{Control, MASKED, peer, take_events, vip, with};
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::json::Lookup as _;
use crate::lab::{VIP, node_address};
use crate::parts::api::NODES;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::{external, fence, print_timing, wait_paths};
use crate::site::PREFIX;

/// A node's part in the election.
#[derive(Clone, Copy)]
enum Role {
    Holder,
    Follower,
}

/// The expected `leadership` object in a node's status while n1 leads and n2 follows.
fn expected_leadership(role: Role) -> Value {
    // Only the holder reports the term, the time that is left and the other candidates.
    let (role, masked_if_holder, healthy_others) = match role {
        Role::Holder => ("holder", json!(MASKED), json!(["n2"])),
        Role::Follower => ("follower", Value::Null, json!([])),
    };
    json!({
        "lease": "kube-system/plndr-cp-lock",
        "role": role,
        "holder": "n1",
        "term": masked_if_holder,
        "seconds_left": masked_if_holder,
        "since": MASKED,
        "last_holder": null,
        "fit_others": healthy_others,
        "handover": null,
    })
}

/// Waits until the router has only the route of `leader`, with the MED of the current term.
fn wait_leader_route(cluster: &Cluster, router: &Router, leader: u8) -> Result<()> {
    let med = fence(cluster)?.med;
    wait_paths(router, PREFIX, &[external(node_address(leader), Some(med))])
}

/// The leader is drained, the follower takes over, and the former leader returns as a follower.
pub(super) fn drain(cluster: &mut Cluster) -> Result<()> {
    let started = clock::now();
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let mut controls = Vec::new();
    for number in [1, 2] {
        let spec = cluster.spec(number, &[&bird])?;
        cluster.site.vipcast(number, &spec)?;
        cluster.wait_holder("n1", TIMEOUT)?;
        controls.push(Control::of(cluster.site.node(number)?));
    }
    let [n1, n2] = controls.as_slice() else { bail!("two nodes are needed") };
    wait_leader_route(cluster, &bird, 1)?;
    bird.wait_established(node_address(2), TIMEOUT)?;
    expect_leader_and_follower(n1, n2, started)?;

    // The drain of the leader is a handover.
    let drain_start = clock::now();
    n1.drain()?;
    print_timing("drain duration on the leader", clock::since(drain_start));
    cluster.wait_holder("n2", TIMEOUT)?;
    wait_leader_route(cluster, &bird, 2)?;
    cluster.site.node(1)?.expect_unbound("lo", IpAddr::V4(VIP))?;

    // Both nodes report it.
    let mut document = n1.wait(started, "/leadership/holder", &json!("n2"))?;
    let events = take_events(&mut document)?;
    expect_handover_events(&events)?;

    ensure!(document.text_at("/fitness/state") == "drained", "the document is {document:#}");
    ensure!(document.text_at("/vips/0/why_not") == "n2 holds the lease", "the document is {document:#}");
    let document = n2.wait(started, "/leadership/role", &json!("holder"))?;
    let last_holder = document.pointer("/leadership/last_holder").cloned().context("no last holder")?;
    ensure!(last_holder == json!({"node": "n1", "fenced": true}), "the last holder is {last_holder}");

    // No other node can take over, so the VIP stays and the command reports why.
    n2.wait(started, "/leadership/fit_others", &json!([]))?;
    let timed_out = CommandOutput {
        code: 1,
        out: String::new(),
        err: "vipcast: drain timed out after 1 s: this node holds the lease and no other node is healthy; the drain \
             continues, see vipcast status\n"
            .to_owned(),
    };
    let output = n2.run(&["drain", "--timeout", "1"])?;
    ensure!(output == timed_out, "{output:?} instead of {timed_out:?}");
    wait_leader_route(cluster, &bird, 2)?;

    // The drain continues as soon as another node is available.
    n1.undrain()?;
    cluster.wait_holder("n1", TIMEOUT)?;
    wait_leader_route(cluster, &bird, 1)?;

    // n2 becomes a candidate again, without taking the lease back.
    n2.drain()?;
    n2.undrain()?;
    n2.wait(started, "/fitness/state", &json!("fit"))?;
    cluster.wait_holder("n1", Duration::ZERO).map(drop)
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
    let document = n1.wait(started, "/vips/0", &vip("10.88.0.40", &[RouterKind::Bird]))?;
    expect_field(&document, "mode", json!("lease"))?;
    expect_field(&document, "leadership", expected_leadership(Role::Holder))?;
    expect_field(&document, "peers", json!([peer(RouterKind::Bird, &[PREFIX])]))?;
    expect_status_table(n1, &["held by this node, n1, term ", "healthy candidates: n2", "healthy for"])?;

    let follower_fields = json!({
        "wanted": false, "bound": false, "announced_to": [], "why_not": "n1 holds the lease",
    });
    let document = n2.wait(started, "/peers", &json!([peer(RouterKind::Bird, &[])]))?;
    expect_field(&document, "vips", json!([with(vip("10.88.0.40", &[]), follower_fields)]))?;
    expect_field(&document, "leadership", expected_leadership(Role::Follower))?;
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
        cluster.spec(1, &[&bird])?.switch("drainOnCordon").without("leaderElection").switch("leaderElection=false");
    let vipcast = cluster.site.vipcast(1, &spec)?;
    let control = Control::of(cluster.site.node(1)?);
    let path = external(node_address(1), None);
    wait_paths(&bird, PREFIX, std::slice::from_ref(&path))?;

    // The Node does not exist yet. vipcast logs a warning and continues.
    vipcast.wait_log(&event("cordon_watch_failed").level("WARN").field_has("reason", "n1"), TIMEOUT)?;

    // A cordon drains the node.
    let cordoned_node =
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}, "spec": {"unschedulable": true}});
    cluster.api(1)?.create(NODES, &cordoned_node)?;
    let cordoned = json!({
        "drained": true, "by_hand": false, "persistent": false, "cordoned": true, "since": MASKED, "done": true,
    });
    control.wait(started, "/drain", &cordoned)?;
    wait_paths(&bird, PREFIX, &[])?;

    // A manual undrain does not override the cordon.
    let output = control.run(&["undrain"])?;
    ensure!(output.code == 0 && output.out.contains("cordoned"), "the output is {output:?}");
    control.wait(started, "/drain", &cordoned)?;

    // The drain ends with the cordon.
    cluster.api(1)?.delete(&format!("{NODES}/n1"))?;
    let schedulable_node = with(cordoned_node, json!({"spec": {"unschedulable": false}}));
    cluster.api(1)?.create(NODES, &schedulable_node)?;
    wait_paths(&bird, PREFIX, std::slice::from_ref(&path))?;
    control.wait(started, "/drain/drained", &json!(false))?;
    cluster.api(1)?.delete(&format!("{NODES}/n1"))
}
