//! Scenarios 43: etcd and member elections with BGP, without Kubernetes.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::clock;
use crate::events::event;
use crate::expect::print_timing;
use crate::lab::{management_address, node_address, node_numbers};
use crate::outcome::SetupFailed;
use crate::parts::etcd::Etcd;
use crate::parts::healthz::{Healthz, Response};
use crate::parts::pki::Pki;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::site::{PREFIX, Site};
use crate::support::control::Control;
use crate::wait::{self, TIMEOUT};

/// This many of the three etcd members form a quorum.
const ETCD_QUORUM: usize = 2;
/// How long the route must stay after etcd has recovered.
const OBSERVATION: Duration = Duration::from_secs(2);

/// Returns the node that the router's best path leads to.
fn advertising_node(router: &Router) -> Result<u8> {
    let next_hop = router.best(PREFIX)?.context("no node advertises")?.next_hop;
    node_numbers()
        .find(|number| node_address(*number) == next_hop)
        .with_context(|| format!("unknown next hop {next_hop}"))
}

/// Three nodes elect a leader in etcd. It hands over on SIGTERM, its successor is killed, and etcd then loses its
/// quorum.
pub(super) fn etcd_election_bgp(site: &mut Site) -> Result<()> {
    let gobgpd = site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;

    // Each node also runs an etcd member.
    let member_hosts = site.lab.nodes.iter().cloned().zip(node_numbers().map(management_address)).collect();
    let pki = Pki::create(&site.lab.run.dir().join("etcd-pki"))?;
    let etcd = Etcd::start_with_tls(member_hosts, &pki)?;
    etcd.wait_healthy(TIMEOUT * 2).context(SetupFailed)?;

    let mut nodes = Vec::new();
    for number in node_numbers() {
        let spec = site.spec(number, &[&gobgpd]).etcd_election(&etcd);
        nodes.push(site.vipcast(number, &spec)?);
        // n1 leads before the others start.
        gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    }

    let [n1, n2, n3] = &nodes[..] else { bail!("expected three nodes") };
    n1.wait_log(&event("candidates_changed").field_has("nodes", "n2").field_has("nodes", "n3"), TIMEOUT)?;

    // n1 knows both candidates by now, so it hands over before it exits.
    let stopped_at = clock::now();
    n1.terminate(TIMEOUT)?;
    n1.wait_log(&event("handover_complete"), Duration::ZERO)?;
    print_timing("handover and exit", clock::since(stopped_at));

    // Either node may have succeeded n1.
    let (leader, survivor) = match advertising_node(&gobgpd)? {
        2 => (n2, 3),
        3 => (n3, 2),
        _ => bail!("n1 still advertises"),
    };
    let killed_at = clock::now();
    leader.kill();
    gobgpd.wait_best(PREFIX, node_address(survivor), TIMEOUT)?;
    print_timing("leader killed to takeover", clock::since(killed_at));

    expect_recovery_from_quorum_loss(&etcd, &gobgpd, survivor)?;
    etcd.remove()
}

/// The leader withdraws while two of the three etcd members are frozen, and advertises again afterwards.
fn expect_recovery_from_quorum_loss(etcd: &Etcd, gobgpd: &Router, leader: u8) -> Result<()> {
    for member in etcd.members.iter().take(ETCD_QUORUM) {
        member.freeze()?;
    }
    gobgpd.wait_gone(PREFIX, None, TIMEOUT)?;

    for member in etcd.members.iter().take(ETCD_QUORUM) {
        member.thaw()?;
    }

    // etcd's own leader election may take longer than the lease.
    etcd.wait_healthy(TIMEOUT * 2)?;
    gobgpd.wait_best(PREFIX, node_address(leader), TIMEOUT)?;
    wait::holds("the route to stay", OBSERVATION, || {
        gobgpd.wait_best(PREFIX, node_address(leader), Duration::ZERO).map(drop)
    })
}

/// The VIP moves from an unhealthy leader to a second node, and from there to the third when the second is drained.
pub(super) fn member_election_bgp(site: &mut Site) -> Result<()> {
    let gobgpd = site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let mut nodes = BTreeMap::new();
    for number in node_numbers() {
        let health = Healthz::start(site.node(number)?, Response::Healthy)?;
        let spec = site
            .spec(number, &[&gobgpd])
            .member_election(number)
            .flag("controlPlaneHealthCheckAddress", Healthz::url())
            .flag("controlPlaneHealthCheckPeriodSeconds", 1)
            .flag("controlPlaneHealthCheckTimeoutSeconds", 1);
        let vipcast = site.vipcast(number, &spec)?;
        nodes.insert(number, (health, vipcast));
    }

    let first_leader = wait::until("a node to announce", TIMEOUT, || advertising_node(&gobgpd))?;
    let (health, vipcast) = nodes.get(&first_leader).context("no such node")?;
    health.set(Response::Unhealthy)?;
    vipcast.wait_log(&event("handover_complete"), TIMEOUT)?;

    let second_leader = advertising_node(&gobgpd)?;
    Control::of(site.node(second_leader)?).drain()?;

    // The first node is still unhealthy, so the third takes over.
    let third_leader =
        node_numbers().find(|number| ![first_leader, second_leader].contains(number)).context("no third node")?;
    gobgpd.wait_best(PREFIX, node_address(third_leader), TIMEOUT).map(drop)
}
