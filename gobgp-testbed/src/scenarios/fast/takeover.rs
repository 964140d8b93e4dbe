//! Failures that move an address before its lease expires.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::client::{Client, MAX_GAP};
use super::fixture::{EARLY, FailoverFixture, wait_failover};
use super::setups::{self, CONTROL_PLANE, NEIGHBORS};
use crate::cluster::Cluster;
use crate::heartbeats::Role;
use crate::lab::{Cut, Net, node_address, node_address6};
use crate::nodes::Fault;
use crate::outcome::{SetupFailed, timing};
use crate::parts::etcd::Etcd;
use crate::parts::router::{Conf, Kind, Neighbor};
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::{Undo, Watch, print_timing};
use crate::site::{PREFIX, Site};
use crate::{clock, lan};

const SILENT_LINK: Fault = Fault::SilentLink(Cut::Both);

/// Runs one failover for each fault, then stops the nodes and the client.
fn fail_over(site: &mut Site, mut fixture: FailoverFixture, client: Client, faults: &[Fault]) -> Result<()> {
    faults.iter().try_for_each(|fault| fixture.fail_over(site, &client, *fault))
}

pub(super) fn bgp(cluster: &mut Cluster) -> Result<()> {
    let (fixture, client) = setups::bgp(cluster, |spec| spec)?;
    let leader = fixture.wait_ready(&cluster.site, &client)?;
    let failover = wait_failover(cluster.site.node(leader)?, "mode", "heartbeat")?;
    let successors = failover.get("successors").and_then(|all| all.as_array()).map(Vec::len);
    let is_false = |key: &str| failover.get(key) == Some(&false.into());
    ensure!(successors == Some(2) && is_false("fenced") && is_false("holdover"), "the leader reports {failover}");

    fail_over(&mut cluster.site, fixture, client, &[Fault::Killed, Fault::AddressLost, SILENT_LINK, Fault::PowerLoss])
}

pub(super) fn arp(cluster: &mut Cluster) -> Result<()> {
    let (fixture, client) = setups::arp(cluster)?;
    fail_over(&mut cluster.site, fixture, client, &[Fault::AddressLost, SILENT_LINK, Fault::CutOff, Fault::PowerLoss])
}

pub(super) fn services(cluster: &mut Cluster) -> Result<()> {
    let (fixture, client) = setups::arp_service(cluster, |spec| spec)?;
    fail_over(&mut cluster.site, fixture, client, &[SILENT_LINK, Fault::PowerLoss])?;

    cluster.reset().context(SetupFailed)?;
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let (fixture, client) = setups::bgp_service(cluster, &bird)?;
    fail_over(&mut cluster.site, fixture, client, &[Fault::Killed])
}

pub(super) fn stores(site: &mut Site) -> Result<()> {
    let client = Client::on_lan(site, NEIGHBORS[0], CONTROL_PLANE)?;
    let specs = [1, 2, 3].map(|number| {
        let spec = site.spec(number, &[]).without("bgp").switch("arp").flag("interface", Net::Data.device());
        spec.flag("address", lan::vip()).member_election(number)
    });
    let fixture = FailoverFixture::start(site, Role::Leader, specs)?;
    fail_over(site, fixture, client, &[Fault::CutOff])?;
    site.reset().context(SetupFailed)?;

    let etcd = Etcd::start(vec![(site.lab.ops.clone(), Net::Management.v4(2))])?;
    etcd.wait_healthy(TIMEOUT * 2).context(SetupFailed)?;

    // Heartbeats use the sessions' local addresses.
    let neighbors = (1..=3).map(|number| Neighbor::new(node_address6(number))).collect();
    site.router(Kind::Bird, Conf { neighbors, ..Conf::new(Kind::Bird) })?;
    let specs = [1, 2, 3].map(|number| {
        let spec = site.spec(number, &[]).etcd_election(&etcd);
        spec.plain_peer(Kind::Bird.address6(), Kind::Bird.asn())
    });
    let fixture = FailoverFixture::start(site, Role::Leader, specs)?;
    let client = Client::routed(site)?;
    fail_over(site, fixture, client, &[Fault::CutOff])?;
    etcd.remove()
}

/// The target is 5 s after the session drops. Without the rule, the leader never hands over.
const SESSION_LOST: Duration = Duration::from_secs(8);

pub(super) fn degraded(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let gobgpd = cluster.site.router(Kind::Gobgpd, Conf { hold: 3, ..Conf::new(Kind::Gobgpd) })?;
    let specs = (1..=3).map(|number| cluster.spec(number, &[&bird, &gobgpd])).collect::<Result<Vec<_>>>()?;
    cluster.wait_all_servers_listed()?;
    let fixture = FailoverFixture::start(&mut cluster.site, Role::Leader, specs)?;
    let client = Client::routed(&cluster.site)?;
    let first = fixture.wait_ready(&cluster.site, &client)?;

    // One router drops the leader's session.
    let session = Watch::new(fixture.nodes.vipcast(first)?, Kind::Gobgpd.address());
    let from = clock::now();
    let rule = format!("ip saddr {} tcp dport 179 drop", node_address(first));
    let _filter = Undo::table(gobgpd.host(), &format!("chain input {{ type filter hook input priority 0; {rule}; }}"))?;
    session.wait_failure()?;
    let dropped = clock::now();

    let (second, moved) = client.wait_other(first, from)?;
    let took = moved.saturating_sub(dropped);
    print_timing("session dropped to the successor's first reply", took);
    timing!(took < SESSION_LOST, "the handover came {took:?} after the session dropped");
    gobgpd.wait_best(PREFIX, node_address(second), TIMEOUT)?;
    bird.wait_gone(PREFIX, Some(node_address(first)), TIMEOUT)?;

    // The new leader's API server dies right after the first handover.
    let killed = clock::now();
    cluster.servers.get_mut(usize::from(second) - 1).context("no API server")?.kill();
    let (third, moved_again) = client.wait_other(second, killed)?;
    let took = moved_again.saturating_sub(killed);
    print_timing("the new leader's API server killed to its successor's first reply", took);
    ensure!(third != first, "the VIP returned to n{first}, which lacks a session");
    timing!(took < EARLY * 2, "the handover came {took:?} after the API server died");

    let outage = client.outage("two handovers", from)?;
    timing!(outage < MAX_GAP, "the outage lasted {outage:?}");
    client.expect_only("after the second handover", third, moved_again)
}
