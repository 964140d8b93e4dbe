//! Scenarios 43: etcd and member elections with BGP, without Kubernetes.

mod lease_stores;

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::control::Control;
use super::{Run, Scenario, TIMEOUT};
use crate::events::event;
use crate::lab::{Net, node_address};
use crate::outcome::SetupFailed;
use crate::parts::etcd::Etcd;
use crate::parts::healthz::{Healthz, Response};
use crate::parts::pki::Pki;
use crate::parts::router::{Conf, Kind, Router};
use crate::scenarios::expect::print_timing;
use crate::site::{PREFIX, Site};
use crate::{clock, wait};

pub(super) const WITHOUT_KUBERNETES: &[Scenario] = &[
    Scenario {
        name: "43-etcd",
        description: "election in etcd with client certificates: handover, failover, quorum loss and recovery",
        run: Run::Site(etcd_election_bgp),
    },
    Scenario {
        name: "43-members-bgp",
        description: "member election on three nodes: an unhealthy or drained leader hands over",
        run: Run::Site(member_election_bgp),
    },
    lease_stores::MIGRATION,
    lease_stores::FAILURES,
];

/// Returns the node that the router's best path leads to.
fn holder(router: &Router) -> Result<u8> {
    let best = router.best(PREFIX)?.context("no node advertises")?.next_hop;
    (1..=3).find(|number| node_address(*number) == best).with_context(|| format!("unknown next hop {best}"))
}

fn etcd_election_bgp(site: &mut Site) -> Result<()> {
    let gobgpd = site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let address = |number: u8| Net::Management.v4(10 + number);
    let member_hosts = site.lab.nodes.iter().cloned().zip((1..=3).map(address)).collect();
    let pki = Pki::create(&site.lab.run.dir().join("etcd-pki"))?;
    let etcd = Etcd::start_with_tls(member_hosts, &pki)?;
    etcd.wait_healthy(TIMEOUT * 2).context(SetupFailed)?;

    let mut nodes = Vec::new();
    for number in 1..=3 {
        let spec = site.spec(number, &[&gobgpd]).etcd_election(&etcd);
        nodes.push(site.vipcast(number, &spec)?);
        gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    }

    let [first, others @ ..] = &nodes[..] else { bail!("no vipcast") };
    first.wait_log(&event("candidates_changed").field_has("nodes", "n2").field_has("nodes", "n3"), TIMEOUT)?;

    let stopped = clock::now();
    first.term()?;
    let status = first.wait_exit(TIMEOUT)?;
    ensure!(status.code() == Some(0), "{}", first.output());
    first.wait_log(&event("handover_complete"), Duration::ZERO)?;
    print_timing("handover and exit", clock::since(stopped));

    let [n2, n3] = others else { bail!("expected two other nodes") };
    let (leader, survivor) = match holder(&gobgpd)? {
        2 => (n2, 3),
        3 => (n3, 2),
        _ => bail!("n1 still advertises"),
    };
    let killed = clock::now();
    leader.kill();
    gobgpd.wait_best(PREFIX, node_address(survivor), TIMEOUT)?;
    print_timing("leader killed to takeover", clock::since(killed));

    expect_recovery_from_quorum_loss(&etcd, &gobgpd, survivor)?;
    etcd.remove()
}

/// The leader withdraws while two of the three etcd members are frozen, and advertises again afterwards.
fn expect_recovery_from_quorum_loss(etcd: &Etcd, gobgpd: &Router, leader: u8) -> Result<()> {
    for member in etcd.members.iter().take(2) {
        member.freeze()?;
    }
    gobgpd.wait_gone(PREFIX, None, TIMEOUT)?;

    for member in etcd.members.iter().take(2) {
        member.thaw()?;
    }

    // etcd's own leader election may take longer than the lease.
    etcd.wait_healthy(TIMEOUT * 2)?;
    gobgpd.wait_best(PREFIX, node_address(leader), TIMEOUT)?;
    wait::holds("the route to stay", Duration::from_secs(2), || {
        gobgpd.wait_best(PREFIX, node_address(leader), Duration::ZERO).map(drop)
    })
}

fn member_election_bgp(site: &mut Site) -> Result<()> {
    let gobgpd = site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let mut nodes = Vec::new();
    for number in 1..=3 {
        let health = Healthz::start(site.node(number)?, Response::Healthy)?;
        let spec = site
            .spec(number, &[&gobgpd])
            .member_election(number)
            .flag("controlPlaneHealthCheckAddress", Healthz::url())
            .flag("controlPlaneHealthCheckPeriodSeconds", 1)
            .flag("controlPlaneHealthCheckTimeoutSeconds", 1);
        nodes.push((health, site.vipcast(number, &spec)?));
    }

    let first = wait::until("a node to announce", TIMEOUT, || holder(&gobgpd))?;
    let (health, vipcast) = nodes.get(usize::from(first) - 1).context("no such node")?;
    health.set(Response::Unhealthy)?;
    vipcast.wait_log(&event("handover_complete"), TIMEOUT)?;

    let second = holder(&gobgpd)?;
    Control::of(site.node(second)?).drain()?;

    // The first node is still unhealthy, so the third takes over.
    let third = (1..=3).find(|number| ![first, second].contains(number)).context("no third node")?;
    gobgpd.wait_best(PREFIX, node_address(third), TIMEOUT).map(drop)
}
