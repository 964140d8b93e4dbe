//! Thousands of VIPs on one node.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::NODE;
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::print_timing;
use crate::lab::{Cut, Net, VIP, node_address};
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::site::{PREFIX, Site};
use crate::wait::{self, TIMEOUT};

/// The timeout for a change that affects all of [`many_vips`].
const BULK_TIMEOUT: Duration = TIMEOUT.saturating_mul(6);
/// Long enough for several renewals of the lease.
const OBSERVATION: Duration = Duration::from_secs(6);
/// The addresses that `lo` has without vipcast: 127.0.0.1 and ::1.
const LOOPBACK_ADDRESSES: usize = 2;
/// How many VIPs each reload adds or removes.
const RELOADED_VIPS: usize = 2000;
/// How often they are added and removed. The second round adds VIPs that vipcast has had before.
const RELOAD_ROUNDS: usize = 2;

/// 10,000 addresses in 10.90.0.0/16: the hosts 1 to 250 of each of the first 40 /24 networks.
fn many_vips() -> Vec<String> {
    let mut vips = Vec::new();
    for network in 0..40 {
        vips.extend((1..=250).map(|host| format!("10.90.{network}.{host}")));
    }
    vips
}

/// One leader advertises 10,000 VIPs, and withdraws and unbinds all of them when it loses the API.
pub(crate) fn many(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let node = cluster.site.node(NODE)?.clone();
    let file = node.file("many.yaml");
    let vips = many_vips();
    write_vips(&file, &vips)?;
    let spec = cluster.spec(NODE, &[&bird])?.without("address").env("config_file", file.display());
    let start = clock::now();
    let vipcast = cluster.site.vipcast(NODE, &spec)?;

    wait::until("all routes", BULK_TIMEOUT, || expect_route_count(&bird, vips.len()))?;
    print_timing("all VIPs are announced after", clock::since(start));

    // Another program removes the first VIP. vipcast must rebind it without withdrawing any route.
    let first_vip = vips.first().context("no VIP")?;
    node.ip(&format!("address del {first_vip}/32 dev lo"))?;
    wait::holds("all routes to stay", OBSERVATION, || expect_route_count(&bird, vips.len()))?;

    // Check the session now. A slow machine may not send all withdrawals before the lease ends, which resets it.
    expect_one_session(&vipcast.output())?;

    let outcome = expect_release_without_api(cluster, &bird);

    // After so long an outage, the server would be ready before it had reconnected to etcd for every resource.
    cluster.server(NODE)?.kill();
    outcome
}

/// Cuts the node off from etcd, and waits until it has withdrawn and unbound all VIPs.
fn expect_release_without_api(cluster: &Cluster, bird: &Router) -> Result<()> {
    let node = cluster.site.node(NODE)?;
    let cut_at = clock::now();
    cluster.site.lab.cut(node, Net::Management, Cut::Both)?;
    wait::until("no routes", BULK_TIMEOUT, || expect_route_count(bird, 0))?;
    print_timing("API partition to all VIPs withdrawn", clock::since(cut_at));
    wait::until("all to be unbound", TIMEOUT * 2, || {
        let bound_count = node.addresses("lo")?.len();
        ensure!(bound_count <= LOOPBACK_ADDRESSES, "{bound_count} addresses are still bound");
        Ok(())
    })?;
    print_timing("API partition to all VIPs unbound", clock::since(cut_at));
    Ok(())
}

fn expect_route_count(bird: &Router, count: usize) -> Result<()> {
    let actual = bird.count()?;
    ensure!(actual == count, "BIRD has {actual} routes");
    Ok(())
}

/// Checks that the session was established once and is still up.
fn expect_one_session(log: &str) -> Result<()> {
    let times_established = log.matches("to=Established").count();
    ensure!(times_established == 1 && !log.contains("from=Established"), "the session was reset");
    Ok(())
}

/// Writes a configuration file that lists only these VIPs.
fn write_vips(file: &Path, vips: &[String]) -> Result<()> {
    let head = "apiVersion: vipcast.io/v1alpha1\nkind: Config\n";
    Ok(std::fs::write(file, format!("{head}vips: [{}]\n", vips.join(", ")))?)
}

/// Adds and removes 2,000 VIPs twice by rewriting the configuration file.
pub(crate) fn add_and_remove(site: &mut Site) -> Result<()> {
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let file = site.node(NODE)?.file("vips.yaml");
    let one_vip = vec![VIP.to_string()];
    write_vips(&file, &one_vip)?;
    let spec = site.spec(NODE, &[&bird]).without("address").env("config_file", file.display());
    let vipcast = site.vipcast(NODE, &spec)?;
    let route = bird.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;

    let mut all_vips = one_vip.clone();
    all_vips.extend(many_vips().into_iter().take(RELOADED_VIPS));
    for _ in 0..RELOAD_ROUNDS {
        write_vips(&file, &all_vips)?;
        wait::until("all routes", TIMEOUT, || expect_route_count(&bird, all_vips.len()))?;
        write_vips(&file, &one_vip)?;
        wait::until("only the first route", TIMEOUT, || expect_route_count(&bird, one_vip.len()))?;
    }

    ensure!(bird.best(PREFIX)?.as_ref() == Some(&route), "the first VIP's route changed");
    expect_one_session(&vipcast.output())?;
    vipcast.never_logged(&event("route_withdrawn").field("prefix", PREFIX))
}
