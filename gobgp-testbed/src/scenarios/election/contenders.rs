//! Scenario 8: interoperability with client-go's leader election, which kube-vip uses.
//!
//! The *contender* is a small program built with a current or an old client-go. It competes with vipcast for a Lease.
//! Timings such as 5/3/1 are the lease duration, the renew deadline and the retry period in seconds.

mod contest;
pub(super) mod duplicate_identity;

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use self::contest::{Contest, IDENTITY, STARTED_LEADING, wait_takeovers};
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::http_status::{CREATED, OK};
use crate::lab::node_address;
use crate::outcome::timing;
use crate::parts::api::{LEASE, LEASES};
use crate::parts::client_go::{Timing, Version};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// The node of the scenarios that need only one.
const NODE: u8 = 1;
const NODE_NAME: &str = "n1";
/// The bound for an immediate takeover on a busy machine.
const PROMPT_BOUND: Duration = Duration::from_secs(2);
/// The margin beyond a required waiting time on a busy machine.
const SLACK: Duration = Duration::from_secs(4);
/// How far vipcast's timestamps may run ahead of its clock, because each must fall into a later second than the last.
const MAX_CLOCK_LEAD: Duration = Duration::from_secs(1);
/// The `leaseTransitions` of a Lease that another client has written. A takeover must continue the count.
const EARLIER_TRANSITIONS: u64 = 3;
/// The `leaseDurationSeconds` of that Lease. It is far above [`PROMPT_BOUND`], so waiting for expiry would be noticed.
const OTHER_LEASE_SECONDS: u64 = 15;

/// Three contests in parallel, each on its own node and Lease. They cover both client-go versions, both timings and
/// both directions.
pub(super) fn both_directions(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let mut contests = [
        Contest::begin(cluster, &gobgpd, 1, Version::Current, Timing::FAST)?,
        Contest::begin(cluster, &gobgpd, 2, Version::Old, Timing::FAST)?,
        Contest::begin(cluster, &gobgpd, 3, Version::Current, Timing::SLOW)?,
    ];

    contender_dies(cluster, &mut contests)?;
    vipcast_shuts_down(cluster, &mut contests)?;
    contender_shuts_down(cluster, &mut contests)?;
    vipcast_dies(cluster, &mut contests)?;
    contests.iter_mut().try_for_each(Contest::expect_no_overlap)
}

/// The leading contender is killed. vipcast waits one lease duration from the last renewal, and not much longer.
fn contender_dies(cluster: &mut Cluster, contests: &mut [Contest]) -> Result<()> {
    for contest in &mut *contests {
        let contender = contest.start_contender(cluster)?;
        contender.wait_event(STARTED_LEADING, TIMEOUT)?;
        contest.start_vipcast(cluster)?;
        contest.wait_vipcast_follows()?;
    }

    for contest in &mut *contests {
        contest.kill_contender()?;
    }
    let outages = wait_takeovers(cluster, contests, Contest::node_name)?;
    for (contest, outage) in contests.iter().zip(outages) {
        let lease_duration = contest.timing.lease();
        contest.print_timing("contender killed -9 -> vipcast takes the lease this long after its last renewal", outage);
        ensure!(outage >= lease_duration, "{} took a {lease_duration:?} lease after only {outage:?}", contest.name());
        timing!(outage < lease_duration + SLACK, "{} took a {lease_duration:?} lease after {outage:?}", contest.name());
        contest.wait_route()?;
    }
    Ok(())
}

/// Starts the contender, and waits until it reports vipcast as the leader.
fn start_following_contender(cluster: &Cluster, contest: &mut Contest) -> Result<()> {
    let message = format!("new leader {}", contest.node_name());
    contest.start_contender(cluster)?.wait_event(&message, TIMEOUT).map(drop)
}

/// The leading vipcast gets SIGTERM. The contender acquires the lease at its next poll.
fn vipcast_shuts_down(cluster: &mut Cluster, contests: &mut [Contest]) -> Result<()> {
    for contest in &mut *contests {
        start_following_contender(cluster, contest)?;
    }

    for contest in &mut *contests {
        contest.term_vipcast()?;
    }
    for contest in &mut *contests {
        let released_at = contest.wait_vipcast_exit()?;
        let acquired_at = contest.contender()?.wait_event(STARTED_LEADING, TIMEOUT)?;
        let delay = acquired_at.saturating_sub(released_at);
        let label = "vipcast releases the lease -> contender leads (polling every 1 to 2.2 retry periods)";
        contest.print_timing(label, delay);
        timing!(delay < contest.timing.max_poll_interval() + PROMPT_BOUND, "the contender took {delay:?}");
        contest.expect_no_route()?;
    }
    Ok(())
}

/// The leading contender gets SIGTERM and releases the lease. vipcast acquires it immediately.
fn contender_shuts_down(cluster: &mut Cluster, contests: &mut [Contest]) -> Result<()> {
    for contest in &mut *contests {
        contest.start_vipcast(cluster)?;
        contest.wait_vipcast_follows()?;
    }

    for contest in &mut *contests {
        // If the signal interrupts a renewal, client-go's release fails with a conflict.
        wait_renewal(cluster, contest)?;
        let terminated_at = contest.term_contender()?;
        let acquired_at = contest.wait_vipcast_leads(terminated_at)?;
        let delay = acquired_at.saturating_sub(terminated_at);
        contest.print_timing("SIGTERM to the contender -> vipcast leads", delay);
        timing!(delay < PROMPT_BOUND, "vipcast took {delay:?}");
        contest.wait_route()?;
    }
    Ok(())
}

/// Waits until the holder has just renewed the lease, and has had time to read the response.
fn wait_renewal(cluster: &Cluster, contest: &Contest) -> Result<()> {
    // Renewals are at least a second apart, so none is in flight at this age.
    let ages = Duration::from_millis(300)..Duration::from_millis(700);
    wait::until("a recent renewal", TIMEOUT, || {
        let renewed_at = contest.lease(cluster)?.time("renewTime")?;
        let age = clock::wall().saturating_sub(renewed_at);
        ensure!(ages.contains(&age), "the last one was {age:?} ago");
        Ok(())
    })
}

/// The leading vipcast is killed. The contender waits for the lease to expire.
fn vipcast_dies(cluster: &mut Cluster, contests: &mut [Contest]) -> Result<()> {
    for contest in &mut *contests {
        start_following_contender(cluster, contest)?;
    }

    for contest in &mut *contests {
        contest.kill_vipcast()?;
    }
    let outages = wait_takeovers(cluster, contests, |_| IDENTITY.to_owned())?;
    for (contest, outage) in contests.iter().zip(outages) {
        let lease_duration = contest.timing.lease();
        let poll_interval = contest.timing.max_poll_interval();
        contest.print_timing("vipcast killed -9 -> contender takes the lease this long after its last renewal", outage);
        ensure!(
            outage + MAX_CLOCK_LEAD >= lease_duration,
            "a {lease_duration:?} lease was taken after only {outage:?}"
        );
        timing!(
            outage < lease_duration + poll_interval + SLACK,
            "a {lease_duration:?} lease was taken after {outage:?}"
        );
        contest.contender()?.wait_event(STARTED_LEADING, TIMEOUT)?;
        contest.expect_no_route()?;
    }
    Ok(())
}

/// vipcast at 5/3/1 follows an old contender at 15/10/2, which freezes for longer than vipcast's own lease duration.
pub(super) fn slower_contender(cluster: &mut Cluster) -> Result<()> {
    /// Between the two lease durations, and within the contender's renew deadline.
    const FREEZE: Duration = Duration::from_secs(8);
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let mut contest = Contest::begin(cluster, &gobgpd, NODE, Version::Old, Timing::SLOW)?;
    contest.start_contender(cluster)?.wait_event(STARTED_LEADING, TIMEOUT)?;
    contest.start_vipcast_with(cluster, Timing::FAST)?;
    contest.wait_vipcast_follows()?;

    // vipcast warns about the different durations.
    let warning = event("lease_duration_mismatch");
    let line = contest.vipcast_line(&warning)?;
    ensure!(line.get("level") == Some(&json!("WARN")), "unexpected level: {line}");
    ensure!(
        line.get("theirs") == Some(&json!(Timing::SLOW.lease_duration_secs)),
        "unexpected duration of the holder: {line}"
    );
    ensure!(line.get("ours") == Some(&json!(Timing::FAST.lease_duration_secs)), "unexpected local duration: {line}");

    // It honors the holder's duration, not its own.
    contest.contender()?.process().freeze()?;
    let before = contest.lease(cluster)?;
    wait::holds("the frozen contender's lease", FREEZE, || {
        let current = contest.lease(cluster)?;
        ensure!(current == before, "the Lease changed: {:#}", current.0);
        Ok(())
    })?;

    contest.contender()?.process().thaw()?;
    wait::until("the thawed contender to renew", TIMEOUT, || {
        let current = contest.lease(cluster)?;
        ensure!(current.holder() == IDENTITY, "{} holds the lease", current.holder());
        ensure!(current.time("renewTime")? > before.time("renewTime")?, "not yet");
        Ok(())
    })?;
    contest.expect_no_route()?;

    // A takeover waits for the holder's duration too.
    contest.kill_contender()?;
    let outages = wait_takeovers(cluster, std::slice::from_ref(&contest), Contest::node_name)?;
    let [outage] = outages[..] else { bail!("expected one takeover") };
    contest.print_timing("contender at 15/10/2 killed -9 -> vipcast at 5/3/1 after its last renewal", outage);
    ensure!(outage >= Timing::SLOW.lease(), "the lease was taken after only {outage:?}");
    timing!(outage < Timing::SLOW.lease() + SLACK, "the lease was taken after {outage:?}");

    contest.wait_route()?;

    let warnings = contest.vipcast()?.logged(&warning).len();
    ensure!(warnings == 1, "the warning was logged {warnings} times");
    contest.expect_no_overlap()
}

/// vipcast immediately takes a Lease that was released in any of the forms that other clients write.
pub(super) fn release_shapes(cluster: &mut Cluster) -> Result<()> {
    let null_times = json!({"holderIdentity": "", "leaseDurationSeconds": OTHER_LEASE_SECONDS, "acquireTime": null,
        "renewTime": null, "leaseTransitions": EARLIER_TRANSITIONS});
    let without_holder = json!({"leaseDurationSeconds": OTHER_LEASE_SECONDS, "leaseTransitions": EARLIER_TRANSITIONS});
    expect_takeover_after_release(cluster, "an empty holder, null times", null_times)?;
    expect_takeover_after_release(cluster, "no holder at all", without_holder)
}

/// Another client holds the Lease and then replaces its spec with `released_spec`.
fn expect_takeover_after_release(cluster: &mut Cluster, release_form: &str, released_spec: Value) -> Result<()> {
    cluster.reset()?;
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    // Expiry counts from when vipcast sees the Lease, so the time in it does not matter.
    let time = "2026-01-01T00:00:00.000000Z";
    let held_spec = json!({"holderIdentity": "other", "leaseDurationSeconds": OTHER_LEASE_SECONDS, "acquireTime": time,
        "renewTime": time, "leaseTransitions": EARLIER_TRANSITIONS});
    put_lease(cluster, held_spec)?;

    let spec = cluster.spec(NODE, &[&gobgpd])?;
    let vipcast = cluster.site.vipcast(NODE, &spec)?;
    vipcast.wait_log(&event("leader_changed").field("holder", "other"), TIMEOUT)?;
    gobgpd.wait_established(node_address(NODE), TIMEOUT)?;

    let released_at = clock::wall();
    put_lease(cluster, released_spec)?;
    let lease = cluster.wait_holder(NODE_NAME, TIMEOUT)?;
    let delay = lease.time("acquireTime")?.saturating_sub(released_at);

    println!("    figure: released by {release_form} -> vipcast takes it: {:.3} s", delay.as_secs_f64());
    timing!(delay < PROMPT_BOUND, "the takeover took {delay:?}");
    ensure!(lease.transitions() == EARLIER_TRANSITIONS + 1, "transitions: {}", lease.transitions());
    gobgpd.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;
    Ok(())
}

/// Creates or replaces the control plane's Lease.
fn put_lease(cluster: &Cluster, spec: Value) -> Result<()> {
    let api = cluster.api(NODE)?;
    let mut lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {"name": "plndr-cp-lock", "namespace": "kube-system"}, "spec": spec});

    let (code, body) = match api.lease()? {
        None => api.request("POST", LEASES, Some(&lease))?,
        Some(existing) => {
            // A replacement must name the version that it replaces.
            let version = existing.0.pointer("/metadata/resourceVersion").cloned();
            if let Some(metadata) = lease.get_mut("metadata").and_then(Value::as_object_mut) {
                metadata.insert("resourceVersion".to_owned(), version.context("a Lease without version")?);
            }
            api.request("PUT", LEASE, Some(&lease))?
        }
    };
    ensure!(matches!(code, OK | CREATED), "failed to write the Lease: {code} {body}");
    Ok(())
}
