//! Graceful handover to a standby whose route the router already has.

use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{Fixture, HOLD, OBSERVATION, PING_INTERVAL, STANDBY_MED, STANDBY_PATH_LENGTH, wait_other_holder};
use crate::clock;
use crate::cluster::Cluster;
use crate::expect::{fence, print_timing};
use crate::lab::{NODE_AS, VIP, node_address};
use crate::parts::probe::Probe;
use crate::parts::router::RouterKind;
use crate::process::Process;
use crate::site::PREFIX;
use crate::support::control::{Control, MASKED};
use crate::support::status_document::{anycast, peer, sent_attributes, take_events, vip, with};
use crate::wait::{self, TIMEOUT};

/// The node that leads at first, shuts down, and returns.
const FIRST_LEADER: u8 = 1;
/// A node that keeps running.
const OBSERVER: u8 = 2;
/// The detection time of the fixture's BFD sessions.
const BFD_DETECTION_MS: f64 = 150.0;

/// The leader shuts down and returns as a standby. No ping is lost, and the router always has exactly one next hop.
pub(crate) fn shut_down(cluster: &mut Cluster, kind: RouterKind) -> Result<()> {
    cluster.reset()?;
    let started = clock::now();
    let mut fixture = Fixture::build(cluster, kind)?;
    ensure!(fixture.wait_settled()? == FIRST_LEADER, "n1 started first but does not hold the lease");

    // Candidates are listed by how long they have been healthy.
    expect_status(&fixture, started, NodeView { node: FIRST_LEADER, holder: FIRST_LEADER, candidates: &["n2", "n3"] })?;
    expect_status(&fixture, started, NodeView { node: 2, holder: FIRST_LEADER, candidates: &["n3"] })?;
    expect_status(&fixture, started, NodeView { node: 3, holder: FIRST_LEADER, candidates: &["n2"] })?;

    let route_monitor = monitor_kernel_routes(&fixture)?;
    let probe = Probe::start(&fixture.cluster.site.lab.client, VIP.into(), PING_INTERVAL)?;
    probe.wait_reply(FIRST_LEADER, Duration::ZERO, TIMEOUT)?;
    let transitions_before = fixture.transitions(OBSERVER)?;

    let from = clock::now();
    let successor = stop_first_leader(&fixture)?;
    print_timing("SIGTERM to exit", clock::since(from));
    let moved_at = probe.wait_reply(successor, clock::now(), TIMEOUT)?;

    // n1 restarts as a standby.
    let returned_at = clock::now();
    fixture.start(FIRST_LEADER)?;
    ensure!(fixture.wait_settled()? == successor, "the lease moved when n1 came back");
    let other_standby = if successor == 2 { "n3" } else { "n2" };
    let view = NodeView { node: FIRST_LEADER, holder: successor, candidates: &[other_standby] };
    expect_status(&fixture, returned_at, view)?;
    sleep(OBSERVATION);

    // Neither the shutdown nor the return has lost traffic, or moved it a second time.
    let lost = probe.lost(from)?;
    let outage = probe.longest_gap(from, clock::now())?;
    println!("    figure: {kind}: n1 restarts: {lost} pings lost at 500 per second, outage {} ms", outage.as_millis());
    ensure!(lost == 0, "{lost} pings were lost");

    let responders: Vec<_> = probe.replies_by_node(moved_at)?.into_keys().collect();
    ensure!(responders == [Some(successor)], "after the move, answers came from {responders:?}");
    let moves = fixture.transitions(OBSERVER)? - transitions_before;
    ensure!(moves == 1, "the lease moved {moves} times");
    expect_one_route(&route_monitor)
}

/// Sends SIGTERM to n1, and waits until the router prefers its successor and n1 has exited. Returns the successor.
fn stop_first_leader(fixture: &Fixture<'_>) -> Result<u8> {
    fixture.vipcast(FIRST_LEADER)?.term()?;
    let successor = wait_other_holder(fixture.cluster, FIRST_LEADER, || fixture.expect_single_next_hop())?;
    wait::until("the next holder's path alone to be the best", TIMEOUT, || {
        fixture.expect_single_next_hop()?;
        let best = fixture.router.best(PREFIX)?.context("no path")?;
        ensure!(best.next_hop == node_address(successor), "the best path is {best:?}");
        Ok(())
    })?;
    let status = fixture.vipcast(FIRST_LEADER)?.wait_exit(TIMEOUT)?;
    ensure!(status.code() == Some(0), "vipcast on n1 ended with {status}");
    Ok(successor)
}

/// The election as one node must report it.
#[derive(Clone, Copy)]
struct NodeView<'a> {
    node: u8,
    holder: u8,
    /// The healthy candidates other than the node and the holder, in order.
    candidates: &'a [&'a str],
}

/// Waits until a node reports this view of the election, then compares its whole status document.
///
/// [`MASKED`] stands for a value that differs from run to run.
fn expect_status(fixture: &Fixture<'_>, started: Duration, view: NodeView<'_>) -> Result<()> {
    let NodeView { node, holder, candidates } = view;
    let control = Control::of(fixture.cluster.site.node(node)?);
    let role = if node == holder { "holder" } else { "standby" };
    let term = if node == holder { json!(MASKED) } else { Value::Null };
    let leadership = json!({
        "lease": "kube-system/plndr-cp-lock",
        "role": role,
        "holder": format!("n{holder}"),
        "term": term,
        "seconds_left": MASKED,
        "since": MASKED,
        "last_holder": null,
        "fit_others": candidates,
        "handover": null,
    });
    let kind = fixture.router.kind();
    control.wait(started, "/vips/0", &vip(&VIP.to_string(), &[kind]))?;
    wait::until("the findings of the start to resolve", TIMEOUT, || {
        let status = control.status(started)?;
        ensure!(status.get("findings").is_none(), "the status is {status:#}");
        Ok(())
    })?;
    let mut document = control.wait(started, "/leadership", &leadership)?;
    // The recent events are not compared.
    take_events(&mut document)?;

    let bfd = json!({
        "state": "Up", "since": MASKED, "detection_ms": BFD_DETECTION_MS, "failures": 0, "last_failure": null,
        "trouble": null,
    });
    let attributes = if node == holder {
        json!({"med": fence(fixture.cluster)?.med})
    } else {
        json!({"origin": "incomplete", "as_path": vec![NODE_AS; STANDBY_PATH_LENGTH], "med": STANDBY_MED})
    };
    // The expected document is that of a node without an election, with these fields replaced.
    let expected = with(
        anycast(&format!("n{node}")),
        json!({
            "mode": "lease",
            "ignores_services": true,
            "leadership": leadership,
            "fitness": {"state": "fit", "since": MASKED, "reason": null, "last_error": null},
            "vips": [vip(&VIP.to_string(), &[kind])],
            "peers": [with(peer(kind, &[PREFIX]), json!({"hold_time_seconds": HOLD, "bfd": bfd}))],
            "sent_attributes": [with(sent_attributes(kind, PREFIX, node_address(node)), attributes)],
        }),
    );
    // Only a follower lists standby routes.
    let expected = if node == holder { expected } else { with(expected, json!({"standby": [VIP]})) };
    ensure!(document == expected, "n{node}: {document:#} instead of {expected:#}");
    Ok(())
}

/// Records the changes to the router's kernel routes.
fn monitor_kernel_routes(fixture: &Fixture<'_>) -> Result<Process> {
    fixture.router.host().spawn("routes", Path::new("/sbin/ip"), |command| {
        command.args(["-4", "monitor", "route"]);
    })
}

/// Checks that the kernel route was only ever replaced, and never had several next hops.
fn expect_one_route(route_monitor: &Process) -> Result<()> {
    let output = route_monitor.output();
    let vip_changes: Vec<&str> = output.lines().filter(|line| line.contains(&VIP.to_string())).collect();
    let is_only_replaced = !vip_changes.is_empty() && vip_changes.iter().copied().all(is_replacement);
    ensure!(is_only_replaced, "the kernel's route went through {vip_changes:?}");

    // `ip` prints each hop of a multipath route on a `nexthop` line of its own.
    ensure!(!output.contains("nexthop"), "the kernel's route had several next hops: {output}");
    Ok(())
}

/// Whether a line of `ip monitor route` sets a route with one next hop.
fn is_replacement(line: &str) -> bool {
    !line.starts_with("Deleted") && line.matches("via ").count() == 1
}
