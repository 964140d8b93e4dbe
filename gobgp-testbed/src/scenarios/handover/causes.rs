//! Handover triggers: shutdown, drain and failure of the local API server.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::fixture::HandoverFixture;
use super::traffic::Impact;
use crate::cluster::Cluster;
use crate::events::event;
use crate::host::capture;
use crate::lab::node_address;
use crate::parts::api::LEASES;
use crate::parts::router::RouterKind;
use crate::parts::vipcast::socket;
use crate::scenarios::TIMEOUT;
use crate::scenarios::control::Control;
use crate::scenarios::expect::print_timing;
use crate::{clock, paths, wait};

/// The timeout for an API server to start on a busy machine.
const API_START: Duration = Duration::from_secs(60);

/// What makes the leader hand over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Sigterm,
    Drain,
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
        f.write_str(match self {
            Self::Sigterm => "SIGTERM",
            Self::Drain => "drain",
            Self::Unhealthy => "unfit",
        })
    }
}

fn hand_over_by_sigterm(fixture: &mut HandoverFixture<'_>) -> Result<Vec<Impact>> {
    let leader = fixture.leader;
    let impacts = fixture.move_by("SIGTERM", |fixture| terminate_leader(fixture, leader))?;
    fixture.start(leader)?;
    Ok(impacts)
}

fn hand_over_by_drain(fixture: &mut HandoverFixture<'_>) -> Result<Vec<Impact>> {
    let leader = fixture.leader;
    let control = Control::of(fixture.cluster.site.node(leader)?);
    let impacts = fixture.move_by("drain", |_| control.drain())?;

    expect_ineligible_follower(fixture, leader, "drained")?;
    run_command(fixture, leader, "undrain")?;
    Ok(impacts)
}

fn hand_over_by_api_failure(fixture: &mut HandoverFixture<'_>) -> Result<Vec<Impact>> {
    let leader = fixture.leader;
    fixture.wait_dwell_time()?;
    let impacts = fixture.move_by("its API server killed", |fixture| {
        fixture.cluster.server(leader)?.kill();
        Ok(())
    })?;

    // The old leader is now a follower with an established session, but not a candidate.
    expect_ineligible_follower(fixture, leader, "unfit")?;

    let server = fixture.cluster.server(leader)?;
    server.restart()?;
    server.wait_ready(API_START)?;
    Ok(impacts)
}

/// Sends SIGTERM and waits for a successful exit.
fn terminate_leader(fixture: &HandoverFixture<'_>, leader: u8) -> Result<()> {
    let vipcast = fixture.vipcast(leader)?;
    let terminated = clock::now();
    vipcast.term()?;
    let status = vipcast.wait_exit(TIMEOUT)?;
    print_timing("SIGTERM to exit", clock::since(terminated));

    ensure!(status.code() == Some(0), "vipcast on n{leader} exited with {status}");
    for release in [event("lease_released"), event("lease_yielded")] {
        vipcast.never_logged(&release).context("the Lease was released instead of handed over")?;
    }
    Ok(())
}

/// Runs `vipcast <subcommand>` on a node and returns its output.
fn run_command(fixture: &HandoverFixture<'_>, number: u8, subcommand: &str) -> Result<String> {
    let node = fixture.cluster.site.node(number)?;
    let mut command = node.command(paths::vipcast()?);
    capture(command.arg(subcommand).env("control_socket", socket("vipcast", node)))
}

/// Checks that the old leader is running with its session up, and reports why it is not a candidate.
fn expect_ineligible_follower(fixture: &HandoverFixture<'_>, old: u8, health: &str) -> Result<()> {
    wait_reported_health(fixture.cluster, old, health)?;
    fixture.vipcast(old)?.alive()?;
    fixture.router.wait_established(node_address(old), TIMEOUT)?;
    fixture.wait_candidates(fixture.leader, 1)
}

/// Waits until a node's candidate Lease reports the `expected` health, with a reason.
fn wait_reported_health(cluster: &Cluster, number: u8, expected: &str) -> Result<()> {
    // The node's own API server may be the one that was killed.
    let observer = if number == 2 { 3 } else { 2 };
    wait::until(&format!("n{number}'s candidate Lease to report {expected}"), TIMEOUT, || {
        let lease = cluster.api(observer)?.lease_at(&format!("{LEASES}/plndr-cp-lock.n{number}"))?;
        let lease = lease.context("there is no candidate Lease")?;

        let annotations =
            ["vipcast.io/fitness", "vipcast.io/reason", "vipcast.io/instance"].map(|name| lease.annotation(name));
        let [Some(health), Some(reason), Some(instance)] = annotations else { bail!("got {annotations:?}") };

        let is_expected = health == expected && !reason.is_empty() && instance.starts_with(&format!("n{number}/"));
        ensure!(is_expected && lease.holder().is_empty(), "got {annotations:?}, held by {:?}", lease.holder());
        Ok(())
    })
}

/// Hands over three times by SIGTERM and then by `vipcast drain`. A drained node keeps running without VIPs, and is a
/// candidate again after `undrain`.
pub(super) fn planned(cluster: &mut Cluster, kind: RouterKind) -> Result<()> {
    expect_unnoticed(cluster, kind, &[Cause::Sigterm, Cause::Sigterm, Cause::Sigterm, Cause::Drain])
}

/// The leader's API server is killed. The leader renews through another one until a healthy node has the VIPs.
pub(super) fn local_api_failure(cluster: &mut Cluster) -> Result<()> {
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
            impact.expect_none(kind)?;
        }
    }
    Ok(())
}
