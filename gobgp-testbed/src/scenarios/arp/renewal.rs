//! Scenarios 70: an owner can no longer renew its addresses, because it has no file descriptors.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::fixture::start_nodes;
use crate::clock;
use crate::cluster::{Cluster, STABLE_TENURE};
use crate::events::{Pattern, event};
use crate::expect::{neighbor_host, print_timing};
use crate::lab::{Net, node_numbers};
use crate::lan::{self, AddressMonitor, Lan};
use crate::outcome::timing;
use crate::parts::arp;
use crate::parts::probe::Probe;
use crate::process::Process;
use crate::support::arp::PING_INTERVAL;
use crate::support::descriptors::{FileLimit, TOO_MANY_FILES};
use crate::support::services::observe::{expect_bound_on, wait_bound_on};
use crate::support::services::start_lan_node;
use crate::wait::{self, TIMEOUT};

/// A failure to bind is tolerated for 2 s. The rest is for the handover.
const MAX_OUTAGE: Duration = Duration::from_secs(3);
/// Longer than the lifetime of an address and that tolerance together.
const OBSERVATION: Duration = Duration::from_secs(6);
/// More than twice the time for which a node keeps a Lease that has moved repeatedly.
const SETTLED_TENURE: Duration = Duration::from_secs(25);
/// More than the 64 Service addresses above which a node lets them share a lifetime.
const SHARING_COUNT: u32 = 70;

fn renewal_failure() -> Pattern {
    event("address_change_failed").field_has("reason", TOO_MANY_FILES)
}

pub(super) fn on_the_leader(cluster: &mut Cluster) -> Result<()> {
    let mut lan = start_nodes(cluster, Vec::new())?;
    let leader = lan.settle(Duration::ZERO)?;
    lan.wait_others(leader)?;
    let probe = lan.start_probe(lan::vip())?;
    probe.wait_reply(leader, Duration::ZERO, TIMEOUT)?;

    let transitions = count_transitions(&mut lan)?;
    let mark = lan.speaker(leader)?.log().mark();
    fail_one_renewal(lan.speaker(leader)?)?;
    wait::holds("the leader to keep the VIP", OBSERVATION, || {
        ensure!(count_transitions(&mut lan)? == transitions, "the Lease has moved");
        expect_bound_on(lan.cluster(), lan::vip(), &[leader])
    })?;
    let vipcast = lan.speaker(leader)?;
    vipcast.never_logged_since(mark, &event("address_bound"))?;

    let from = clock::now();
    let limit = FileLimit::exhaust(vipcast)?;
    expect_takeover(&probe, leader, from, "the VIP")?;
    // The status cannot be requested without a descriptor.
    vipcast.wait_log_since(mark, &event("finding").mentions(TOO_MANY_FILES), TIMEOUT)?;
    let successor = lan.settle(Duration::ZERO)?;

    drop(limit);
    wait::holds("the successor to keep the VIP", OBSERVATION, || {
        expect_bound_on(lan.cluster(), lan::vip(), &[successor])
    })?;
    let dual_owned = lan.monitor().dual_owned(from)?;
    ensure!(dual_owned.is_zero(), "dual ownership for {dual_owned:?}");
    Ok(())
}

pub(super) fn on_all_nodes(cluster: &mut Cluster) -> Result<()> {
    let mut lan = start_nodes(cluster, Vec::new())?;
    let leader = lan.settle(Duration::ZERO)?;
    lan.wait_others(leader)?;
    let before = count_transitions(&mut lan)?;

    let from = clock::now();
    let limits = node_numbers().map(|number| FileLimit::exhaust(lan.speaker(number)?));
    let limits = limits.collect::<Result<Vec<_>>>()?;
    // Only a leader can see the fault, so each node may get a turn.
    wait::until("the Lease to settle", STABLE_TENURE * 3 + SETTLED_TENURE, || {
        let tenure = lan.cluster().lease()?.context("there is no Lease")?.tenure()?;
        ensure!(tenure.min(clock::since(from)) >= SETTLED_TENURE, "it has been held for {tenure:?}");
        Ok(())
    })?;
    let moves = count_transitions(&mut lan)? - before;
    println!("    figure: the Lease moved {moves} times");
    ensure!(usize::try_from(moves)? <= limits.len(), "the Lease moved {moves} times");

    let healed_at = clock::now();
    drop(limits);
    lan.settle(Duration::ZERO)?;
    print_timing("from the end of the fault to the VIP", clock::since(healed_at));
    Ok(())
}

/// n1 owns one Service, and later n2 and n3 enough to share a lifetime. Each starts before its successor.
pub(super) fn services(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let neighbor = neighbor_host(&mut cluster.site)?;
    let monitor = AddressMonitor::watch(&cluster.site.lab)?;
    let address = IpAddr::V4(arp::address(0));
    // The address lies outside the LAN's subnet.
    neighbor.ip(&format!("route replace {address}/32 dev {}", Net::Data.device()))?;
    arp::service(&api, 0)?;
    let n1 = start_lan_node(cluster, 1)?;
    wait_bound_on(cluster, address, &[1])?;
    let n2 = start_lan_node(cluster, 2)?;
    n2.wait_log(&event("placement_active"), TIMEOUT)?;
    let probe = Probe::start(&neighbor, address, PING_INTERVAL)?;

    fail_one_renewal(&n1)?;
    wait::holds("n1 to keep the address", OBSERVATION, || expect_bound_on(cluster, address, &[1]))?;
    let from = clock::now();
    let limit = FileLimit::exhaust(&n1)?;
    expect_takeover(&probe, 1, from, "one Service")?;
    let dual_owned = monitor.dual_owned_for(address, from)?;
    ensure!(dual_owned.is_zero(), "dual ownership for {dual_owned:?}");
    drop(limit);
    n1.terminate(TIMEOUT)?;

    for number in 1..SHARING_COUNT {
        arp::service(&api, number)?;
    }
    wait_local_routes(cluster, 2, SHARING_COUNT)?;
    let n3 = start_lan_node(cluster, 3)?;
    n3.wait_log(&event("placement_active"), TIMEOUT)?;
    let from = clock::now();
    let limit = FileLimit::exhaust(&n2)?;
    expect_takeover(&probe, 2, from, "Services that share a lifetime")?;
    wait_local_routes(cluster, 3, SHARING_COUNT)?;
    drop(limit);
    wait_local_routes(cluster, 2, 0)?;

    n2.terminate(TIMEOUT)?;
    fail_after_one_address(cluster, &n3, &probe)
}

/// One of n3's addresses fails first and moves to n1. That n3 cannot remove it must not keep the others there.
fn fail_after_one_address(cluster: &mut Cluster, n3: &Process, probe: &Probe) -> Result<()> {
    start_lan_node(cluster, 1)?.wait_log(&event("placement_active"), TIMEOUT)?;
    let from = clock::now();
    let _limit = FileLimit::exhaust(n3)?;
    cluster.site.node(3)?.ip(&format!("route del local {} table local", arp::address(1)))?;
    expect_takeover(probe, 3, from, "Services of which one has moved first")?;
    wait_local_routes(cluster, 1, SHARING_COUNT)
}

/// Leaves the process without descriptors until it has logged a failed renewal.
fn fail_one_renewal(vipcast: &Process) -> Result<()> {
    let mark = vipcast.log().mark();
    let _limit = FileLimit::exhaust(vipcast)?;
    vipcast.wait_log_since(mark, &renewal_failure(), TIMEOUT).map(drop)
}

/// Waits for a reply from another node than `owner`, and bounds the outage since `from`.
fn expect_takeover(probe: &Probe, owner: u8, from: Duration, subject: &str) -> Result<()> {
    let takeover = wait::until("a reply from another node", TIMEOUT, || {
        probe.first_takeover_reply(owner, from)?.context("no other node replied")
    });
    let outage = probe.longest_gap(from, clock::now())?;
    println!("    figure: outage of {subject}: {outage:.2?} of {:.2?} watched", clock::since(from));
    takeover?;
    timing!(outage < MAX_OUTAGE, "the outage exceeded {MAX_OUTAGE:?}");
    Ok(())
}

fn count_transitions(lan: &mut Lan<'_>) -> Result<u64> {
    Ok(lan.cluster().lease()?.context("there is no Lease")?.transitions())
}

/// Waits until a node has this many routes that share a lifetime.
fn wait_local_routes(cluster: &Cluster, number: u8, expected: u32) -> Result<()> {
    wait::until(&format!("n{number} to have {expected} local routes"), TIMEOUT, || {
        let routes = cluster.site.node(number)?.ip("-4 route show table local")?;
        let addresses = (0..SHARING_COUNT).map(arp::address);
        let count = addresses.filter(|address| routes.contains(&format!("local {address} dev vipcast"))).count();
        ensure!(count == usize::try_from(expected)?, "it has {count}");
        Ok(())
    })
}
