//! The leader fails, and the router switches to a standby whose route it already has.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::{Fixture, OBSERVATION, OUTAGE_BOUND, PING_INTERVAL, wait_other_holder};
use crate::clock;
use crate::cluster::Cluster;
use crate::expect::print_timing;
use crate::lab::{Cut, Net, VIP};
use crate::outcome::timing;
use crate::parts::probe::Probe;
use crate::parts::router::RouterKind;
use crate::wait::TIMEOUT;

/// A fault injected on the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LeaderFault {
    Killed,
    /// The node reaches neither the router nor the API.
    CutOff,
    /// The node still reaches the API.
    UplinkDead,
}

/// Fails three leaders in a row, each with another fault, behind a router of this kind.
pub(crate) fn run(cluster: &mut Cluster, kind: RouterKind) -> Result<()> {
    let mut fixture = Fixture::build(cluster, kind)?;
    for fault in [LeaderFault::Killed, LeaderFault::CutOff, LeaderFault::UplinkDead] {
        fail_over(&mut fixture, fault)?;
    }
    Ok(())
}

/// Injects a fault on the leader and heals it. The Lease and the traffic must move once, and not back.
fn fail_over(fixture: &mut Fixture<'_>, fault: LeaderFault) -> Result<()> {
    let leader = fixture.wait_settled()?;
    let probe = Probe::start(&fixture.cluster.site.lab.client, VIP.into(), PING_INTERVAL)?;
    probe.wait_reply(leader, Duration::ZERO, TIMEOUT)?;
    let transitions = fixture.transitions(leader)?;

    let failed_at = clock::now();
    inject(fixture, fault, leader)?;
    let successor = wait_other_holder(fixture.cluster, leader, || fixture.expect_single_next_hop())?;
    let moved_at = probe.wait_reply(successor, clock::now(), TIMEOUT)?;
    sleep(OBSERVATION);
    let outage = probe.longest_gap(failed_at, clock::now())?;
    print_timing(&format!("{}, n{leader} {fault:?}, n{successor} takes over: outage", fixture.router.kind()), outage);
    timing!(outage < OUTAGE_BOUND, "{fault:?}: the outage lasted {outage:?}");

    let healed_at = clock::now();
    heal(fixture, fault, leader)?;
    ensure!(fixture.wait_settled()? == successor, "the lease moved when n{leader} came back");
    sleep(OBSERVATION);
    let replies = probe.replies_by_node(moved_at.max(healed_at))?;
    ensure!(replies.keys().eq([&Some(successor)]), "{fault:?}: after n{leader} came back, {replies:?} replied");
    let moves = fixture.transitions(successor)? - transitions;
    ensure!(moves == 1, "{fault:?}: the lease moved {moves} times");
    Ok(())
}

fn inject(fixture: &Fixture<'_>, fault: LeaderFault, node: u8) -> Result<()> {
    let host = fixture.cluster.site.node(node)?;
    let lab = &fixture.cluster.site.lab;
    match fault {
        LeaderFault::Killed => fixture.vipcast(node)?.kill(),
        LeaderFault::CutOff => {
            lab.cut(host, Net::Data, Cut::Both)?;
            lab.cut(host, Net::Management, Cut::Both)?;
        }
        LeaderFault::UplinkDead => lab.cut(host, Net::Data, Cut::Both)?,
    }
    Ok(())
}

fn heal(fixture: &mut Fixture<'_>, fault: LeaderFault, node: u8) -> Result<()> {
    match fault {
        LeaderFault::Killed => fixture.start(node),
        LeaderFault::CutOff | LeaderFault::UplinkDead => fixture.cluster.site.lab.heal_all(),
    }
}
