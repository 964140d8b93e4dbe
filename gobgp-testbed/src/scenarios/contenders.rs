//! Scenario 8: interoperability with current and old client-go leader election, and duplicate identities.

mod contest;
mod duplicate_identity;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::TIMEOUT;
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::node_address;
use crate::outcome::timing;
use crate::parts::api::LEASE;
use crate::parts::client_go::{Timing, Version};
use crate::parts::router::{Conf, Kind};
use crate::site::PREFIX;
use crate::{clock, wait};
use contest::{Contest, IDENTITY, take_over};

pub(super) use duplicate_identity::{same_identity, second_vipcast};

/// What "at once" may cost on a loaded machine.
const PROMPT_BOUND: Duration = Duration::from_secs(2);
/// Beyond the duration that must pass, on a loaded machine.
const SLACK: Duration = Duration::from_secs(4);
/// How far the times that vipcast writes may be ahead of its clock: each is in a later second than the one before.
const MAX_CLOCK_LEAD: Duration = Duration::from_secs(1);

/// Three duels side by side, each with a Lease of its own: both client-go versions, both timings, both directions.
pub(super) fn both_directions(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let mut contests = Vec::new();
    for (node, version, timing) in
        [(1, Version::Current, Timing::FAST), (2, Version::Old, Timing::FAST), (3, Version::Current, Timing::SLOW)]
    {
        contests.push(Contest::begin(cluster, &gobgpd, node, version, timing)?);
    }
    contender_dies(cluster, &mut contests)?;
    vipcast_leaves(cluster, &mut contests)?;
    contender_leaves(cluster, &mut contests)?;
    vipcast_dies(cluster, &mut contests)?;
    contests.iter_mut().try_for_each(Contest::expect_no_overlap)
}

/// kill -9 of the leading contender: vipcast waits the lease out from the last renewal, and not much longer.
fn contender_dies(cluster: &mut Cluster, contests: &mut [Contest]) -> Result<()> {
    for contest in &mut *contests {
        contest.start_contender(cluster)?.wait_event("started leading", TIMEOUT)?;
        contest.start_vipcast(cluster)?;
        contest.vipcast_follows()?;
    }
    contests.iter_mut().try_for_each(Contest::kill_contender)?;
    for (contest, outage) in contests.iter().zip(take_over(cluster, contests, Contest::node_name)?) {
        let lease = contest.timing.lease();
        contest.print_timing("contender killed -9 -> vipcast takes the lease this long after its last renewal", outage);
        ensure!(outage >= lease, "{} took a {lease:?} lease after only {outage:?}", contest.name());
        timing!(outage < lease + SLACK, "{} took a {lease:?} lease after {outage:?}", contest.name());
        contest.announces()?;
    }
    Ok(())
}

/// SIGTERM to the leading vipcast: the contender has the lease at its next look.
fn vipcast_leaves(cluster: &mut Cluster, contests: &mut [Contest]) -> Result<()> {
    for contest in &mut *contests {
        let leader = format!("new leader {}", contest.node_name());
        contest.start_contender(cluster)?.wait_event(&leader, TIMEOUT)?;
    }
    contests.iter_mut().try_for_each(Contest::term_vipcast)?;
    for contest in &mut *contests {
        let given = contest.vipcast_left()?;
        let took = contest.contender()?.wait_event("started leading", TIMEOUT)?.saturating_sub(given);
        contest
            .print_timing("vipcast releases the lease -> contender leads (polling every 1 to 2.2 retry periods)", took);
        timing!(took < contest.timing.max_poll_interval() + PROMPT_BOUND, "the contender took {took:?}");
        contest.expect_no_route()?;
    }
    Ok(())
}

/// SIGTERM to the leading contender, which releases: vipcast has the lease at once.
fn contender_leaves(cluster: &mut Cluster, contests: &mut [Contest]) -> Result<()> {
    for contest in &mut *contests {
        contest.start_vipcast(cluster)?;
        contest.vipcast_follows()?;
    }
    for contest in &mut *contests {
        let asked = contest.term_contender()?;
        let took = contest.vipcast_leads(asked)?.saturating_sub(asked);
        contest.print_timing("SIGTERM to the contender -> vipcast leads", took);
        timing!(took < PROMPT_BOUND, "vipcast took {took:?}");
        contest.announces()?;
    }
    Ok(())
}

/// kill -9 of the leading vipcast: the contender waits the lease out.
fn vipcast_dies(cluster: &mut Cluster, contests: &mut [Contest]) -> Result<()> {
    for contest in &mut *contests {
        let leader = format!("new leader {}", contest.node_name());
        contest.start_contender(cluster)?.wait_event(&leader, TIMEOUT)?;
    }
    contests.iter_mut().try_for_each(Contest::kill_vipcast)?;
    for (contest, outage) in contests.iter().zip(take_over(cluster, contests, |_| IDENTITY.to_owned())?) {
        let (lease, poll_interval) = (contest.timing.lease(), contest.timing.max_poll_interval());
        contest.print_timing("vipcast killed -9 -> contender takes the lease this long after its last renewal", outage);
        ensure!(outage + MAX_CLOCK_LEAD >= lease, "a {lease:?} lease was taken after only {outage:?}");
        timing!(outage < lease + poll_interval + SLACK, "a {lease:?} lease was taken after {outage:?}");
        contest.contender()?.wait_event("started leading", TIMEOUT)?;
        contest.expect_no_route()?;
    }
    Ok(())
}

/// vipcast at 5/3/1 beside an old contender at 15/10/2 that even falls silent for longer than vipcast's own lease.
pub(super) fn slower_contender(cluster: &mut Cluster) -> Result<()> {
    const SILENT: Duration = Duration::from_secs(8);
    let gobgpd = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let mut contest = Contest::begin(cluster, &gobgpd, 1, Version::Old, Timing::SLOW)?;
    contest.start_contender(cluster)?.wait_event("started leading", TIMEOUT)?;
    contest.start_vipcast_with(cluster, Timing::FAST)?;
    contest.vipcast_follows()?;
    let warning = event("lease_duration_mismatch");
    let line = contest.vipcast_line(&warning)?;
    let output = (line.get("level"), line.get("theirs"), line.get("ours"));
    ensure!(output == (Some(&json!("WARN")), Some(&json!(15)), Some(&json!(5))), "the warning is {line}");

    contest.contender()?.process().freeze()?;
    let before = contest.lease(cluster)?;
    wait::holds("the frozen contender's lease", SILENT, || {
        let now = contest.lease(cluster)?;
        ensure!(now == before, "{:#}", now.0);
        Ok(())
    })?;
    contest.contender()?.process().thaw()?;
    wait::until("the thawed contender to renew", TIMEOUT, || {
        let now = contest.lease(cluster)?;
        ensure!(now.holder() == IDENTITY, "{} holds the lease", now.holder());
        ensure!(now.time("renewTime")? > before.time("renewTime")?, "not yet");
        Ok(())
    })?;
    contest.expect_no_route()?;
    contest.kill_contender()?;
    let mut contests = [contest];
    let [outage] = take_over(cluster, &contests, Contest::node_name)?[..] else {
        anyhow::bail!("one duel, one figure")
    };
    let [contest] = &mut contests;
    contest.print_timing("contender at 15/10/2 killed -9 -> vipcast at 5/3/1 after its last renewal", outage);
    ensure!(outage >= Timing::SLOW.lease(), "the lease was taken after only {outage:?}");
    timing!(outage < Timing::SLOW.lease() + SLACK, "the lease was taken after {outage:?}");
    contest.announces()?;
    let warnings = contest.vipcast()?.logged(&warning).len();
    ensure!(warnings == 1, "the warning came {warnings} times");
    contest.expect_no_overlap()
}

/// Releases written by hand, as other clients wrote them: vipcast takes each at once.
pub(super) fn release_shapes(cluster: &mut Cluster) -> Result<()> {
    let nulls = json!({"holderIdentity": "", "leaseDurationSeconds": 15, "acquireTime": null, "renewTime": null,
        "leaseTransitions": 3});
    let absent = json!({"leaseDurationSeconds": 15, "leaseTransitions": 3});
    for (what, shape) in [("an empty holder, null times", nulls), ("no holder at all", absent)] {
        cluster.reset()?;
        let gobgpd = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
        let now = "2026-01-01T00:00:00.000000Z";
        let held = json!({"holderIdentity": "other", "leaseDurationSeconds": 15, "acquireTime": now, "renewTime": now,
            "leaseTransitions": 3});
        put(cluster, held)?;
        let spec = cluster.spec(1, &[&gobgpd])?;
        let vipcast = cluster.site.vipcast(1, &spec)?;
        vipcast.wait_log(&event("leader_changed").field("holder", "other"), TIMEOUT)?;
        gobgpd.wait_established(node_address(1), TIMEOUT)?;
        let emptied = clock::wall();
        put(cluster, shape)?;
        let lease = cluster.wait_holder("n1", TIMEOUT)?;
        let took = lease.time("acquireTime")?.saturating_sub(emptied);
        println!("    figure: released by {what} -> vipcast takes it: {:.3} s", took.as_secs_f64());
        timing!(took < PROMPT_BOUND, "it took {took:?}");
        ensure!(lease.transitions() == 4, "transitions: {}", lease.transitions());
        gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    }
    Ok(())
}

/// Creates or replaces the control plane's Lease.
fn put(cluster: &Cluster, spec: Value) -> Result<()> {
    let api = cluster.api(1)?;
    let mut lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {"name": "plndr-cp-lock", "namespace": "kube-system"}, "spec": spec});
    let (list, _) = LEASE.rsplit_once('/').context("a path")?;
    let (code, answer) = match api.lease()? {
        None => api.request("POST", list, Some(&lease))?,
        Some(known) => {
            let version = known.0.pointer("/metadata/resourceVersion").cloned();
            if let Some(metadata) = lease.get_mut("metadata").and_then(Value::as_object_mut) {
                metadata.insert("resourceVersion".to_owned(), version.context("a Lease without version")?);
            }
            api.request("PUT", LEASE, Some(&lease))?
        }
    };
    ensure!(matches!(code, 200 | 201), "{code} {answer}");
    Ok(())
}
