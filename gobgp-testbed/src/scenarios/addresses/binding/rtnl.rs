//! Another process holds the kernel's RTNL lock, which blocks every address change.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{NODE, NODE_NAME, SUCCESSOR_NAME};
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{LO, SessionWatch, print_timing};
use crate::lab::{Net, VIP, node_address};
use crate::outcome::{skip, timing};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::{arp, rtnl};
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::support::arp::ArpAndBgp;
use crate::wait::{self, TIMEOUT};

/// Long enough for several renewals of the lease and the address.
const LOCK_DURATION: Duration = Duration::from_secs(3);
/// The lease duration in [`Cluster::spec`]. A request that waits this long outlasts the deadline that it was sent with.
const LEASE_DURATION: Duration = Duration::from_secs(5);
/// The address cannot be removed while the lock is held. If its lifetime ends meanwhile, it is rebound afterwards.
const MAX_GAP: Duration = Duration::from_millis(500);
/// More than the 64 Service addresses above which a node uses local routes.
const SERVICE_COUNT: u32 = 70;

/// The lock delays address changes, but loses none.
pub(crate) fn held(cluster: &mut Cluster) -> Result<()> {
    leader_keeps_serving(cluster)?;
    shutdown_unbinds(&mut cluster.site)?;
    local_routes_are_added(cluster)
}

fn hold(site: &Site, duration: Duration) -> Result<Process> {
    match rtnl::hold(&site.lab.ops, duration)? {
        Some(lock) => Ok(lock),
        None => skip("this kernel has no userfaultfd, which is needed to hold the RTNL lock"),
    }
}

fn wait_released(lock: &Process) -> Result<()> {
    ensure!(lock.wait_exit(TIMEOUT)?.success(), "the lock was not held to the end: {}", lock.output());
    Ok(())
}

fn leader_keeps_serving(cluster: &mut Cluster) -> Result<()> {
    let ArpAndBgp { gobgpd, vipcasts, probe } = ArpAndBgp::start(cluster)?;
    let leader = vipcasts.first().context("no vipcast")?;
    let route = gobgpd.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;
    probe.wait_reply(NODE, clock::now(), TIMEOUT)?;

    // Wait for a second candidate, so that a handover would be possible.
    leader.wait_log(&event("candidates_changed").field_has("nodes", SUCCESSOR_NAME), TIMEOUT)?;
    let before = cluster.wait_holder(NODE_NAME, TIMEOUT)?;
    let session = SessionWatch::new(leader, gobgpd.kind().address());

    let start = clock::now();
    let lock = hold(&cluster.site, LOCK_DURATION)?;
    wait::holds("the lease and the route to stay during and after the lock", LOCK_DURATION * 2, || {
        let lease = cluster.lease()?.context("there is no Lease")?;
        ensure!(lease.holder() == NODE_NAME && lease.transitions() == before.transitions(), "the Lease is {lease:?}");
        ensure!(gobgpd.best(PREFIX)?.as_ref() == Some(&route), "the route changed");
        Ok(())
    })?;

    wait_released(&lock)?;
    session.expect_unchanged()?;
    let warnings = leader.logged(&event("netlink_slow"));
    ensure!(warnings.len() == 1, "the leader has logged {warnings:#?}");
    let outage = probe.longest_gap(start, clock::now())?;
    print_timing("longest LAN outage with RTNL locked for 3 s", outage);
    timing!(outage < MAX_GAP, "the outage lasted {outage:?}");
    vipcasts.iter().rev().try_for_each(|vipcast| vipcast.terminate(TIMEOUT))
}

/// An anycast VIP has no lifetime, so it would stay forever if the process exited first.
fn shutdown_unbinds(site: &mut Site) -> Result<()> {
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let spec = site.spec(NODE, &[&bird]);
    let vipcast = site.vipcast(NODE, &spec)?;
    bird.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;

    let lock = hold(site, LOCK_DURATION)?;
    vipcast.terminate(TIMEOUT)?;
    wait_released(&lock)?;
    site.node(NODE)?.expect_unbound(LO, VIP.into())?;
    vipcast.wait_log(&event("netlink_slow"), Duration::ZERO)?;
    vipcast.never_logged(&event("shutdown_unbind_timeout"))
}

/// A new route waits for the lock while the lease is renewed. Neither it nor the existing routes may fail.
fn local_routes_are_added(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(NODE)?;
    for number in 0..SERVICE_COUNT {
        arp::service(&api, number)?;
    }
    let spec = cluster.lan_spec(NODE, Net::Data.device())?.without("address").without("controlplane");
    let vipcast = cluster.site.vipcast(NODE, &spec.switch("services"))?;
    let node = cluster.site.node(NODE)?;
    let wait_routes = |count: u32| {
        wait::until("a local route for each Service", TIMEOUT, || {
            let routes = node.ip("-4 route show table local")?;
            let mut addresses = (0..count).map(arp::address);
            let missing = addresses.find(|address| !routes.contains(&format!("local {address} dev vipcast")));
            ensure!(missing.is_none(), "{missing:?} has none");
            Ok(())
        })
    };
    wait_routes(SERVICE_COUNT)?;

    let mark = vipcast.log().mark();
    let lock = hold(&cluster.site, LEASE_DURATION)?;
    arp::service(&api, SERVICE_COUNT)?;
    wait_released(&lock)?;
    vipcast.wait_log_since(mark, &event("address_bound").vip(arp::address(SERVICE_COUNT)), TIMEOUT)?;
    // The other routes may have expired while no renewal could reach the kernel.
    let bound_at = clock::now();
    wait_routes(SERVICE_COUNT + 1)?;
    let took = clock::since(bound_at);
    timing!(took < MAX_GAP, "the routes were restored after {took:?}");
    vipcast.never_logged_since(mark, &event("address_change_failed"))
}
