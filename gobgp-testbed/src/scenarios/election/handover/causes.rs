//! Handover triggers: shutdown, drain and failure of the local API server.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::fixture::{FOLLOWER_COUNT, HandoverFixture};
use super::traffic::Impact;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{print_timing, wait_candidates};
use crate::host::capture;
use crate::lab::{next_node, node_address};
use crate::parts::router::RouterKind;
use crate::parts::vipcast::socket;
use crate::support::candidate_lease::{Health, expect_health};
use crate::support::control::Control;
use crate::wait::{self, TIMEOUT};
use crate::{clock, paths};

/// The timeout for an API server to start on a busy machine.
const API_START: Duration = Duration::from_secs(60);

/// What makes the leader hand over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Sigterm,
    /// `vipcast drain`.
    Drain,
    /// The leader's local API server is killed.
    Unhealthy,
}

impl Cause {
    pub(super) const ALL: [Self; 3] = [Self::Sigterm, Self::Drain, Self::Unhealthy];

    /// Triggers a handover, waits until another node serves, and restores the old leader as a candidate. Returns the
    /// impact on clients.
    pub(super) fn run(self, fixture: &mut HandoverFixture<'_>) -> Result<Vec<Impact>> {
        let impacts = match self {
            Self::Sigterm => hand_over_by_sigterm(fixture)?,
            Self::Drain => hand_over_by_drain(fixture)?,
            Self::Unhealthy => hand_over_by_api_failure(fixture)?,
        };
        fixture.settle()?;
        Ok(impacts)
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // These are the headings of the report.
        f.write_str(match self {
            Self::Sigterm => "SIGTERM",
            Self::Drain => "drain",
            Self::Unhealthy => "unfit",
        })
    }
}

fn hand_over_by_sigterm(fixture: &mut HandoverFixture<'_>) -> Result<Vec<Impact>> {
    let leader = fixture.leader;
    let impacts = fixture.hand_over("SIGTERM", |fixture| terminate_leader(fixture, leader))?;
    fixture.restart(leader)?;
    Ok(impacts)
}

fn hand_over_by_drain(fixture: &mut HandoverFixture<'_>) -> Result<Vec<Impact>> {
    let leader = fixture.leader;
    let control = Control::of(fixture.cluster.site.node(leader)?);
    let impacts = fixture.hand_over("drain", |_| control.drain())?;

    expect_ineligible_follower(fixture, leader, Health::Drained)?;
    undrain(fixture, leader)?;
    Ok(impacts)
}

fn hand_over_by_api_failure(fixture: &mut HandoverFixture<'_>) -> Result<Vec<Impact>> {
    let leader = fixture.leader;
    fixture.wait_dwell_time()?;
    let impacts = fixture.hand_over("its API server killed", |fixture| {
        fixture.cluster.server(leader)?.kill();
        Ok(())
    })?;

    // The old leader is now a follower with an established session, but not a candidate.
    expect_ineligible_follower(fixture, leader, Health::Unhealthy)?;

    let server = fixture.cluster.server(leader)?;
    server.restart()?;
    server.wait_ready(API_START)?;
    Ok(impacts)
}

/// Sends SIGTERM and waits for a successful exit.
fn terminate_leader(fixture: &HandoverFixture<'_>, leader: u8) -> Result<()> {
    let vipcast = fixture.vipcast(leader)?;
    let sigterm_at = clock::now();
    vipcast.term()?;
    let status = vipcast.wait_exit(TIMEOUT)?;
    print_timing("SIGTERM to exit", clock::since(sigterm_at));

    ensure!(status.code() == Some(0), "vipcast on n{leader} exited with {status}");
    for release in [event("lease_released"), event("lease_yielded")] {
        vipcast.never_logged(&release).context("the Lease was released instead of handed over")?;
    }
    Ok(())
}

/// Runs `vipcast undrain` on a node. Unlike [`Control`], it passes the socket in a variable.
fn undrain(fixture: &HandoverFixture<'_>, number: u8) -> Result<()> {
    let node = fixture.cluster.site.node(number)?;
    let mut command = node.command(paths::vipcast()?);
    capture(command.arg("undrain").env("control_socket", socket("vipcast", node))).map(drop)
}

/// Checks that the old leader is running with its session up, and reports why it is not a candidate.
fn expect_ineligible_follower(fixture: &HandoverFixture<'_>, old_leader: u8, health: Health) -> Result<()> {
    wait_reported_health(fixture.cluster, old_leader, health)?;
    fixture.vipcast(old_leader)?.alive()?;
    fixture.router.wait_established(node_address(old_leader), TIMEOUT)?;
    wait_candidates(fixture.vipcast(fixture.leader)?, FOLLOWER_COUNT - 1)
}

/// Waits until a node's candidate Lease reports the `expected` health, with a reason.
fn wait_reported_health(cluster: &Cluster, number: u8, expected: Health) -> Result<()> {
    // The node's own API server may be the one that was killed.
    let observer = next_node(number);
    wait::until(&format!("n{number}'s candidate Lease to report {expected:?}"), TIMEOUT, || {
        let lease = expect_health(&cluster.api(observer)?, number, expected)?;
        let reason = lease.annotation("vipcast.io/reason").unwrap_or_default();
        ensure!(!reason.is_empty(), "it gives no reason");

        // A candidate Lease names its process in an annotation, and has no holder.
        let instance = lease.annotation("vipcast.io/instance").unwrap_or_default();
        ensure!(instance.starts_with(&format!("n{number}/")), "its instance is {instance:?}");
        ensure!(lease.holder().is_empty(), "it is held by {:?}", lease.holder());
        Ok(())
    })
}

/// Hands over three times by SIGTERM and then by `vipcast drain`. A drained node keeps running without VIPs, and is a
/// candidate again after `undrain`.
pub(crate) fn planned(cluster: &mut Cluster, kind: RouterKind) -> Result<()> {
    expect_unnoticed(cluster, kind, &[Cause::Sigterm, Cause::Sigterm, Cause::Sigterm, Cause::Drain])
}

/// The leader's API server is killed. The leader renews through another one until a healthy node has the VIPs.
pub(crate) fn local_api_failure(cluster: &mut Cluster) -> Result<()> {
    for kind in [RouterKind::Bird, RouterKind::Frr] {
        cluster.reset()?;
        expect_unnoticed(cluster, kind, &[Cause::Unhealthy])?;
    }
    Ok(())
}

/// Runs one handover for each cause, behind a router of this kind. Clients must not notice any of them.
fn expect_unnoticed(cluster: &mut Cluster, kind: RouterKind, causes: &[Cause]) -> Result<()> {
    let mut fixture = HandoverFixture::build(cluster, kind)?;
    for cause in causes {
        for impact in cause.run(&mut fixture)? {
            impact.expect_lossless(kind)?;
        }
    }
    Ok(())
}
