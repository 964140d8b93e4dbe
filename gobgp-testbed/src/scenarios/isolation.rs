//! Scenario 4: network partitions without carrier loss.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::TIMEOUT;
use super::pair::{LO, Offset, Pair, VIP_ADDRESS, log_time};
use crate::cluster::Cluster;
use crate::events::{Pattern, event};
use crate::lab::{Cut, Net};
use crate::parts::router::Kind;
use crate::{clock, wait};

/// A stale route stands for as long as any of these scenarios takes.
const LONG_HOLD: u16 = 60;
/// How far a noisy machine may be off.
const SLACK: Duration = Duration::from_secs(1);
/// A renewal whose answer got lost counts in the record, not for the holder.
const RETRY: Duration = Duration::from_secs(1);

/// A session was reset because its withdrawal could not be delivered before the lease deadline.
fn session_reset() -> Pattern {
    event("session_state").field("to", "Idle").field_has("reason", "the lease expired before")
}

/// Nothing gets through in either network: no withdrawal can, and the stale route stands until the hold time.
pub(super) fn cut_off(cluster: &mut Cluster) -> Result<()> {
    let pair = Pair::with_lease_timer(cluster, &Kind::ALL, LONG_HOLD)?;
    let node = cluster.site.node(1)?.clone();
    let mark = pair.one.log().mark();
    let cut = clock::now();
    cluster.site.lab.cut(&node, Net::Data, Cut::Both)?;
    cluster.site.lab.cut(&node, Net::Management, Cut::Both)?;
    let until = Pair::grant_deadline(cluster)?;
    for kind in Kind::ALL {
        let line = pair.one.wait_log_since(
            mark,
            &session_reset().field("peer", format!("{}:179", kind.address())),
            TIMEOUT,
        )?;
        Offset::of(log_time(&line)?, until).expect("a connection was reset", RETRY, SLACK)?;
    }
    for (pattern, what) in [(event("lease_lost"), "lease lost"), (event("address_unbound"), "address unbound")] {
        let line = pair.one.wait_log_since(mark, &pattern, TIMEOUT)?;
        let offset = Offset::of(log_time(&line)?, until);
        println!("    figure: {what} {offset} the end of the entitlement");
        offset.expect(what, RETRY, SLACK)?;
    }
    node.expect_address(LO, VIP_ADDRESS, false)?;
    let moved = pair.wait_moved(cluster)?;
    println!("    figure: outage {:.2?}", pair.probe.longest_gap(cut, moved.first_answer)?);
    // The fence: the dead holder's route still stands in all four, and loses.
    pair.expect_tables(&[pair.before(false), moved.route()])?;
    let mark = pair.one.log().mark();
    cluster.site.lab.heal_all()?;
    pair.one.wait_log_since(mark, &event("leader_changed").field("holder", "n2"), TIMEOUT)?;
    pair.expect_settled(cluster, &moved)
}

/// Only the API is out of reach: the routers are told, on sessions that live through all of it.
pub(super) fn management_cut(cluster: &mut Cluster) -> Result<()> {
    let pair = Pair::start(cluster, &[Kind::Gobgpd, Kind::Bird], 9)?;
    let node = cluster.site.node(1)?.clone();
    let mark = pair.one.log().mark();
    let cut = clock::now();
    cluster.site.lab.cut(&node, Net::Management, Cut::Both)?;
    let until = Pair::grant_deadline(cluster)?;
    for offset in pair.wait_withdrawn(until)? {
        offset.expect("a route was gone", RETRY + SLACK, SLACK)?;
    }
    wait::until("n1 to unbind the VIP", TIMEOUT, || node.expect_address(LO, VIP_ADDRESS, false))?;
    let moved = pair.wait_moved(cluster)?;
    println!("    figure: outage {:.2?}", pair.probe.longest_gap(cut, moved.first_answer)?);
    let healed = pair.one.log().mark();
    cluster.site.lab.heal_all()?;
    pair.one.wait_log_since(healed, &event("leader_changed").field("holder", "n2"), TIMEOUT)?;
    pair.expect_settled(cluster, &moved)?;
    pair.one.never_logged_since(mark, &event("session_state"))
}

/// The API is out of reach, and what the routers send is dropped: no acknowledgement comes, yet they hear us.
pub(super) fn inbound_dropped(cluster: &mut Cluster) -> Result<()> {
    let pair = Pair::with_lease_timer(cluster, &[Kind::Gobgpd, Kind::Bird], LONG_HOLD)?;
    let node = cluster.site.node(1)?.clone();
    let mark = pair.one.log().mark();
    cluster.site.lab.cut(&node, Net::Data, Cut::ToHost)?;
    cluster.site.lab.cut(&node, Net::Management, Cut::Both)?;
    let until = Pair::grant_deadline(cluster)?;
    for offset in pair.wait_withdrawn(until)? {
        offset.expect("a route was gone", RETRY + SLACK, SLACK)?;
    }
    // What was not acknowledged counts as held: the address stays until the connections are reset.
    let reset = pair.one.wait_log_since(mark, &session_reset(), TIMEOUT)?;
    let unbound = pair.one.wait_log_since(mark, &event("address_unbound"), TIMEOUT)?;
    ensure!(log_time(&unbound)? >= log_time(&reset)?, "unbound before the end: {unbound}\n{reset}");
    let moved = pair.wait_moved(cluster)?;
    let mark = pair.one.log().mark();
    cluster.site.lab.heal_all()?;
    pair.one.wait_log_since(mark, &event("leader_changed").field("holder", "n2"), TIMEOUT)?;
    pair.expect_settled(cluster, &moved)
}

/// The leader's packets are dropped: it renews the lease all the while, but no router hears it.
pub(super) fn one_way_out(cluster: &mut Cluster) -> Result<()> {
    one_way(cluster, Cut::FromHost)
}

/// The same with those to the leader.
pub(super) fn one_way_in(cluster: &mut Cluster) -> Result<()> {
    one_way(cluster, Cut::ToHost)
}

/// The routers' or the node's own hold timer ends the sessions; then it hands over to the node that is heard.
fn one_way(cluster: &mut Cluster, cut: Cut) -> Result<()> {
    const HOLD: u16 = 3;
    let pair = Pair::with_lease_timer(cluster, &[Kind::Gobgpd, Kind::Bird], HOLD)?;
    let node = cluster.site.node(1)?.clone();
    let mark = pair.one.log().mark();
    let start = clock::now();
    cluster.site.lab.cut(&node, Net::Data, cut)?;
    pair.one.wait_log_since(mark, &event("serving_degraded").field_has("reason", "no BGP session"), TIMEOUT)?;
    let moved = pair.wait_moved(cluster)?;
    println!("    figure: {cut:?}: outage {:.2?}", pair.probe.longest_gap(start, moved.first_answer)?);
    cluster.site.lab.heal_all()?;
    pair.one.wait_log_since(mark, &event("serving_recovered"), TIMEOUT * 2)?;
    pair.expect_settled(cluster, &moved)
}
