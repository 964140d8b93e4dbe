//! Scenario 49: FRR 10 on a router without an IPv6 address.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};

use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{MAIN_SLICE, dual_stack, peer_name};
use crate::lab::{Net, VIP, VIP6, node_address};
use crate::parts::readme::repository_file;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::site::PREFIX;
use crate::support::control::Control;
use crate::support::markdown::first_block;
use crate::support::preflight::{Verdict, inspect};
use crate::support::services;
use crate::wait::{self, TIMEOUT};

/// The only node that runs vipcast.
const NODE: u8 = 1;
/// The host number of the router without IPv6.
const ROUTER_HOST: u8 = 7;
/// The AS of the documented configuration.
const ROUTER_AS: u32 = 65001;

/// The documented configuration activates IPv6, so FRR answers an offer of both families with Cease 6/0.
pub(super) fn without_ipv6(cluster: &mut Cluster) -> Result<()> {
    let host = cluster.site.host("ipv4-only", ROUTER_HOST)?;
    host.sysctl(&["net.ipv6.conf.all.disable_ipv6=1"])?;
    let page = repository_file("docs/configure/routers.md")?;
    let text = first_block(&page, "FRR").context("the manual has no configuration for FRR")?;
    let conf = RouterConfig { text: Some(text.to_owned()), ..RouterConfig::new(RouterKind::Frr) };
    let frr = cluster.site.router_on(&host, RouterKind::Frr, conf)?;

    let address = IpAddr::V4(Net::Data.v4(ROUTER_HOST));
    let spec = services::spec(cluster, NODE, &[])?.plain_peer(address, ROUTER_AS).flag("servicesPool", "kubevip");
    let findings = inspect(cluster.site.node(NODE)?, &spec)?;
    let peer = findings.checks.get(&format!("peer {}", peer_name(address)));
    ensure!(peer.is_some_and(|peer| peer.verdict == Verdict::Good), "`check` reports {peer:?}");

    let api = cluster.api(NODE)?;
    let web = Service::at(&api, "web", &VIP.to_string())?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    let vipcast = cluster.site.vipcast(NODE, &spec)?;
    vipcast.wait_log(&event("session_state").mentions("(6/0)"), TIMEOUT)?;
    frr.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;

    let dual = Service::create(&api, "dual", &[(ADDRESSES, &format!("10.88.0.41,{VIP6}"))], &dual_stack())?;
    dual.set_endpoints("four", &[ready_on("n1")])?;
    dual.set_endpoints6("six", &[ready_on("n1")])?;
    frr.wait_best("10.88.0.41/32", node_address(NODE), TIMEOUT)?;
    let control = Control::of(cluster.site.node(NODE)?);
    wait::until("a finding for the IPv6 address", TIMEOUT, || {
        let status = control.run(&["status", "--json"])?.out;
        ensure!(status.contains("route_not_sent"), "the status is {status}");
        Ok(())
    })?;
    let sessions = vipcast.logged(&event("session_state").field("to", "Established")).len();
    ensure!(sessions == 1, "the session was established {sessions} times");

    let status = control.run(&["status"])?.out;
    ensure!(status.contains("of BGP Services by the hold timer, in about 9 s"), "the status is {status}");
    dual.delete()?;
    web.delete()
}
