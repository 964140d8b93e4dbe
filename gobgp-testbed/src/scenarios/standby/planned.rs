//! Graceful handover to a standby whose route the router already has.

use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{Fixture, HOLD, OBSERVATION, PING, wait_other};
use crate::cluster::Cluster;
use crate::lab::{VIP, node_address};
use crate::parts::probe::Probe;
use crate::parts::router::Kind;
use crate::process::Process;
use crate::scenarios::TIMEOUT;
use crate::scenarios::control::{Control, MASKED, anycast, peer, take_events, vip, with};
use crate::scenarios::expect::print_timing;
use crate::site::PREFIX;
use crate::{clock, wait};

pub(super) fn shut_down(cluster: &mut Cluster, kind: Kind) -> Result<()> {
    cluster.reset()?;
    let began = clock::now();
    let mut fixture = Fixture::build(cluster, kind)?;
    ensure!(fixture.wait_settled()? == 1, "n1 came first, and does not hold the lease");
    // Who has been fit for longest is first.
    for (node, others) in [(1, &["n2", "n3"][..]), (2, &["n3"]), (3, &["n2"])] {
        expect_status(&fixture, began, node, 1, others)?;
    }
    let changes = kernel_changes(&fixture)?;
    let probe = Probe::start(&fixture.cluster.site.lab.client, VIP.into(), PING)?;
    probe.wait_reply(1, Duration::ZERO, TIMEOUT)?;
    let before = fixture.transitions(2)?;
    let from = clock::now();
    fixture.vipcasts.get(&1).context("a vipcast")?.term()?;
    let next = wait_other(fixture.cluster, 1, || fixture.expect_one_way())?;
    wait::until("the next holder's path alone to be the best", TIMEOUT, || {
        fixture.expect_one_way()?;
        let best = fixture.router.best(PREFIX)?.context("no path")?;
        ensure!(best.next_hop == node_address(next), "{best:?}");
        Ok(())
    })?;
    let left = fixture.vipcasts.get(&1).context("a vipcast")?.wait_exit(TIMEOUT)?;
    ensure!(left.code() == Some(0), "vipcast on n1 ended with {left}");
    print_timing("SIGTERM to exit", clock::since(from));
    let moved = probe.wait_reply(next, clock::now(), TIMEOUT)?;

    // It comes back, and stands by.
    let returned = clock::now();
    fixture.start(1)?;
    ensure!(fixture.wait_settled()? == next, "the lease moved when n1 came back");
    expect_status(&fixture, returned, 1, next, &[if next == 2 { "n3" } else { "n2" }])?;
    sleep(OBSERVATION);
    let (lost, outage) = (probe.lost(from)?, probe.longest_gap(from, clock::now())?);
    println!("    figure: {kind}: n1 restarts: {lost} pings lost at 500 per second, outage {} ms", outage.as_millis());
    ensure!(lost == 0, "{lost} pings were lost");
    let by: Vec<_> = probe.replies_by_node(moved)?.into_keys().collect();
    ensure!(by == [Some(next)], "after the move, answers came from {by:?}");
    let moves = fixture.transitions(2)? - before;
    ensure!(moves == 1, "the lease moved {moves} times");
    expect_one_route(&changes)
}

/// Waits until a node says that the lease is held by `holder`, and compares all that it says.
fn expect_status(fixture: &Fixture<'_>, began: Duration, node: u8, holder: u8, others: &[&str]) -> Result<()> {
    let control = Control::of(fixture.cluster.site.node(node)?);
    let (role, held) = if node == holder { ("holder", json!(MASKED)) } else { ("standby", Value::Null) };
    let leadership = json!({
        "lease": "kube-system/plndr-cp-lock",
        "role": role,
        "holder": format!("n{holder}"),
        "term": held,
        "seconds_left": MASKED,
        "since": MASKED,
        "last_holder": null,
        "fit_others": others,
        "handover": null,
    });
    let kind = fixture.router.kind();
    control.wait(began, "/vips/0", &vip(&VIP.to_string(), &[kind]))?;
    let mut document = control.wait(began, "/leadership", &leadership)?;
    take_events(&mut document)?;
    let bfd = json!({
        "state": "Up", "since": MASKED, "detection_ms": 150.0, "failures": 0, "last_failure": null, "trouble": null,
    });
    let expected = with(
        anycast(&format!("n{node}")),
        json!({
            "mode": "lease",
            "leadership": leadership,
            "fitness": {"state": "fit", "since": MASKED, "reason": null, "last_error": null},
            "vips": [vip(&VIP.to_string(), &[kind])],
            "peers": [with(peer(kind, &[PREFIX]), json!({"hold_time_seconds": HOLD, "bfd": bfd}))],
        }),
    );
    let expected = if node == holder { expected } else { with(expected, json!({"standby": [VIP]})) };
    ensure!(document == expected, "n{node}: {document:#} instead of {expected:#}");
    Ok(())
}

/// The changes of the kernel's routes at the router, as they come.
fn kernel_changes(fixture: &Fixture<'_>) -> Result<Process> {
    fixture.router.host().spawn("routes", Path::new("/sbin/ip"), |command| {
        command.args(["-4", "monitor", "route"]);
    })
}

/// The kernel's route was replaced, never taken out, and never led two ways.
fn expect_one_route(changes: &Process) -> Result<()> {
    let output = changes.output();
    let about: Vec<&str> = output.lines().filter(|line| line.contains(&VIP.to_string())).collect();
    let fine = |line: &&str| !line.starts_with("Deleted") && line.matches("via ").count() == 1;
    ensure!(!about.is_empty() && about.iter().all(fine), "the kernel's route went through {about:?}");
    ensure!(!output.contains("nexthop"), "the kernel's route had several ways: {output}");
    Ok(())
}
