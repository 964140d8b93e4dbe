//! Handover triggers: shutdown, drain and failure of the local API server.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::moves::HandoverFixture;
use super::traffic::Impact;
use crate::cluster::Cluster;
use crate::events::event;
use crate::host::capture;
use crate::lab::node_address;
use crate::parts::api::LEASES;
use crate::parts::router::Kind;
use crate::parts::vipcast::socket;
use crate::scenarios::TIMEOUT;
use crate::scenarios::control::Control;
use crate::scenarios::expect::print_timing;
use crate::{clock, paths, wait};

/// An API server's start on a busy machine.
const API_START: Duration = Duration::from_secs(60);

/// One of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Sigterm,
    Drain,
    Unhealthy,
}

impl Cause {
    pub(super) const ALL: [Self; 3] = [Self::Sigterm, Self::Drain, Self::Unhealthy];

    /// Makes the leader go, waits until another node serves, and brings the old leader back as a candidate; what who used
    /// the VIPs felt.
    pub(super) fn run(self, fixture: &mut HandoverFixture<'_>) -> Result<Vec<Impact>> {
        let leader = fixture.leader;
        let impacts = match self {
            Self::Sigterm => {
                let impacts = fixture.move_by("SIGTERM", |fixture| stop(fixture, leader))?;
                fixture.start(leader)?;
                impacts
            }
            Self::Drain => {
                let control = Control::of(fixture.cluster.site.node(leader)?);
                let impacts = fixture.move_by("drain", |_| control.drain())?;
                expect_idle(fixture, leader, "drained")?;
                run_command(fixture, leader, "undrain")?;
                impacts
            }
            Self::Unhealthy => {
                fixture.wait_dwell_time()?;
                let server = usize::from(leader).saturating_sub(1);
                let impacts = fixture.move_by("its API server killed", |fixture| {
                    fixture.cluster.servers.get_mut(server).context("no API server")?.kill();
                    Ok(())
                })?;
                // It follows, with its session up, and is no candidate.
                expect_idle(fixture, leader, "unfit")?;
                let server = fixture.cluster.servers.get_mut(server).context("no API server")?;
                server.restart()?;
                server.wait_ready(API_START)?;
                impacts
            }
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

/// SIGTERM, to the end of the process.
fn stop(fixture: &HandoverFixture<'_>, leader: u8) -> Result<()> {
    let vipcast = fixture.vipcast(leader)?;
    let asked = clock::now();
    vipcast.term()?;
    let status = vipcast.wait_exit(TIMEOUT)?;
    print_timing("SIGTERM to exit", clock::since(asked));
    ensure!(status.code() == Some(0), "vipcast on n{leader} ended with {status}");
    [event("lease_released"), event("lease_yielded")]
        .iter()
        .try_for_each(|release| vipcast.never_logged(release))
        .context("the Lease was released instead of handed over")
}

/// What `vipcast <word>` prints on a node.
fn run_command(fixture: &HandoverFixture<'_>, number: u8, word: &str) -> Result<String> {
    let node = fixture.cluster.site.node(number)?;
    let mut command = node.command(paths::vipcast()?);
    capture(command.arg(word).env("control_socket", socket("vipcast", node)))
}

/// The old leader lives, is no candidate and says why, and its session is up.
fn expect_idle(fixture: &HandoverFixture<'_>, old: u8, why: &str) -> Result<()> {
    expect_note(fixture.cluster, old, why)?;
    fixture.vipcast(old)?.alive()?;
    fixture.router.wait_established(node_address(old), TIMEOUT)?;
    fixture.wait_candidates(fixture.leader, 1)
}

/// Waits until a node's own Lease says this of it, with a reason.
fn expect_note(cluster: &Cluster, number: u8, word: &str) -> Result<()> {
    let observer = if number == 2 { 3 } else { 2 };
    wait::until(&format!("n{number}'s candidate Lease to report {word}"), TIMEOUT, || {
        let lease = cluster.api(observer)?.lease_at(&format!("{LEASES}/plndr-cp-lock.n{number}"))?;
        let lease = lease.context("there is none")?;
        let output =
            ["vipcast.io/fitness", "vipcast.io/reason", "vipcast.io/instance"].map(|name| lease.annotation(name));
        let [Some(fitness), Some(reason), Some(instance)] = output else { anyhow::bail!("got {output:?}") };
        let fine = fitness == word && !reason.is_empty() && instance.starts_with(&format!("n{number}/"));
        ensure!(fine && lease.holder().is_empty(), "got {output:?}, held by {:?}", lease.holder());
        Ok(())
    })
}

/// Once by each router, and nobody notices.
fn by_both(cluster: &mut Cluster, cause: Cause) -> Result<()> {
    for kind in [Kind::Bird, Kind::Frr] {
        cluster.reset()?;
        let impacts = cause.run(&mut HandoverFixture::build(cluster, kind)?)?;
        impacts.iter().try_for_each(|impact| impact.expect_none(kind))?;
    }
    Ok(())
}

/// `vipcast drain` on the leader: the node stays, empty, and comes back as a candidate.
pub(super) fn drained(cluster: &mut Cluster) -> Result<()> {
    by_both(cluster, Cause::Drain)
}

/// The leader's own API server is killed: that node goes on renewing through another one until a fit node has the VIPs.
pub(super) fn own_server_dead(cluster: &mut Cluster) -> Result<()> {
    by_both(cluster, Cause::Unhealthy)
}
