//! Scenario 74: node priority and delayed fail-back.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::print_timing;
use crate::heartbeats::{self, Role};
use crate::lab::VIP;
use crate::nodes::{Fault, Nodes};
use crate::outcome::timing;
use crate::parts::healthz::{Healthz, Response};
use crate::parts::probe::Probe;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::support::control::Control;
use crate::wait::{self, TIMEOUT};

/// The priorities of n1 and n3. n2 has the default, which is lower.
const N1_PRIORITY: u32 = 200;
const N3_PRIORITY: u32 = 150;
/// The `--failbackDelay` of n1.
const FAILBACK_DELAY: Duration = Duration::from_secs(3);
/// Long enough for a wrong fail-back to happen.
const OBSERVATION: Duration = FAILBACK_DELAY.saturating_add(Duration::from_secs(1));
/// A gap between replies that a busy machine can cause.
const MAX_GAP: Duration = Duration::from_millis(500);
const PING_INTERVAL: Duration = Duration::from_millis(10);

/// n1 has the highest priority and n3 the next. n1 joins last, fails its health check, recovers, and is finally killed.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let health = Healthz::start(cluster.site.node(1)?, Response::Healthy)?;
    let mut nodes = Nodes::default();

    // n2 has been healthy longest, so only the priorities make n3 the successor.
    for number in [2, 3] {
        let spec = spec(cluster, &bird, number)?.flag("controlPlaneHealthCheckAddress", "off");
        nodes.start(&mut cluster.site, number, spec)?;
        cluster.wait_holder("n2", TIMEOUT)?;
    }

    let probe = Probe::start(&cluster.site.lab.client, VIP.into(), PING_INTERVAL)?;
    let first_reply = probe.wait_reply(2, clock::now(), TIMEOUT)?;
    nodes.vipcast(2)?.wait_log(&event("candidates_changed").field("nodes", "n3"), TIMEOUT)?;

    // n1 joins, and n2 hands the VIP over after the delay.
    let n1_spec = spec(cluster, &bird, 1)?
        .flag("failbackDelay", FAILBACK_DELAY.as_secs())
        .flag("controlPlaneHealthCheckAddress", Healthz::url())
        .flag("controlPlaneHealthCheckPeriodSeconds", 1);
    let started = clock::now();
    nodes.start(&mut cluster.site, 1, n1_spec)?;
    expect_failback(&probe, "n1 started", started)?;
    expect_failback_reported(cluster, &nodes)?;

    expect_health_before_priority(cluster, &health, &probe)?;

    // The VIP fails back once more.
    let recovered_at = clock::now();
    health.set(Response::Healthy)?;
    expect_failback(&probe, "n1 recovered", recovered_at)?;
    let outage = probe.longest_gap(first_reply, clock::now())?;
    print_timing("longest gap between replies in three handovers", outage);
    println!("    figure: pings lost in three handovers: {}", probe.lost(first_reply)?);
    timing!(outage < MAX_GAP, "the outage lasted {outage:?}");

    expect_failover_by_priority(cluster, &nodes)
}

/// n1 fails its health check. The VIP moves to n3, which has the next priority, and does not fail back.
fn expect_health_before_priority(cluster: &Cluster, n1_health: &Healthz, probe: &Probe) -> Result<()> {
    n1_health.set(Response::Unhealthy)?;
    let moved_at = probe.wait_reply(3, clock::now(), TIMEOUT)?;
    wait::holds("n3 to keep the VIP while n1 is unhealthy", OBSERVATION, || {
        let lease = cluster.lease()?.context("there is no Lease")?;
        ensure!(lease.holder() == "n3", "the lease moved");
        Ok(())
    })?;

    // A handover overlaps, so n1 may still answer just after the move.
    let replies = probe.replies_by_node(moved_at + MAX_GAP)?;
    ensure!(!replies.contains_key(&Some(1)), "the unhealthy n1 replied");
    Ok(())
}

/// n2 has logged its offers as fail-backs, and n1's status has no fail-back pending.
fn expect_failback_reported(cluster: &Cluster, nodes: &Nodes) -> Result<()> {
    let offers = nodes.vipcast(2)?.logged(&event("handover_offered"));
    let failback = event("handover_offered").field("to", "n1").mentions("fail-back");
    let are_failbacks = offers.iter().all(|line| failback.matches(line));
    ensure!(!offers.is_empty() && are_failbacks, "expected only fail-back offers to n1: {offers:?}");

    let expected = json!({"value": N1_PRIORITY, "failback_delay_seconds": FAILBACK_DELAY.as_secs(), "failback": null});
    Control::of(cluster.site.node(1)?).wait(Duration::ZERO, "/priority", &expected)?;
    Ok(())
}

/// Kills n1. The node with the next priority takes over, and does not offer the lease back.
fn expect_failover_by_priority(cluster: &Cluster, nodes: &Nodes) -> Result<()> {
    let successor_count = 2;
    let successors = heartbeats::wait_ready(nodes.vipcast(1)?, Role::Leader, successor_count, TIMEOUT)?;
    timing!(successors == ["n3", "n2"], "the successors are {successors:?}");

    let marks = [nodes.vipcast(2)?.log().mark(), nodes.vipcast(3)?.log().mark()];
    nodes.inject(&cluster.site, 1, Fault::Killed)?;
    let successor = cluster.wait_holder_other_than(1, TIMEOUT)?;
    timing!(successor == 3, "n{successor} claimed the lease before n3");

    // n1's candidate Lease reports it as healthy for another 25 s after it dies, and must not cause a fail-back.
    wait::holds("no offer to the dead n1", OBSERVATION, || {
        for (number, mark) in [2, 3].into_iter().zip(marks) {
            nodes.vipcast(number)?.never_logged_since(mark, &event("handover_offered"))?;
        }
        Ok(())
    })
}

/// Every node gets the same list of priorities.
fn spec(cluster: &Cluster, router: &Router, number: u8) -> Result<VipcastSpec> {
    Ok(cluster.spec(number, &[router])?.flag("nodePriority", format!("n1={N1_PRIORITY},n3={N3_PRIORITY}")))
}

/// Waits for n1 to take over, which it may do no sooner than [`FAILBACK_DELAY`] after `from`.
fn expect_failback(probe: &Probe, trigger: &str, from: Duration) -> Result<()> {
    let elapsed = probe.wait_reply(1, from, TIMEOUT)?.saturating_sub(from);
    print_timing(&format!("{trigger} to its first reply, with a delay of {FAILBACK_DELAY:?}"), elapsed);
    ensure!(elapsed >= FAILBACK_DELAY, "{trigger}: it took over after {elapsed:?}");
    timing!(elapsed < FAILBACK_DELAY * 3, "{trigger}: it took over after {elapsed:?}");
    Ok(())
}
