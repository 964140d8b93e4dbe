//! Several programs on one node share a routing table and a protocol number, as OpenShift's static pods do.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::{KUBE_VIP_PROTOCOL, KUBE_VIP_SERVICE_ROUTE, TABLE, wait_table};
use crate::events::event;
use crate::host::Host;
use crate::lab::VIP;
use crate::site::Site;
use crate::wait::{self, TIMEOUT};

const INGRESS_VIP: &str = "10.88.0.41";
/// Longer than the interval at which vipcast lists the table.
const OBSERVATION: Duration = Duration::from_secs(7);

/// Runs the scenario, and empties the table afterwards.
pub(crate) fn two_instances(site: &mut Site) -> Result<()> {
    let node = site.node(1)?.clone();
    let outcome = expect_steady_routes(site, &node);
    let flush_result = node.ip(&format!("route flush table {TABLE}"));
    outcome.and(flush_result.map(drop))
}

fn expect_steady_routes(site: &mut Site, node: &Host) -> Result<()> {
    let api_vip = VIP.to_string();
    let add_unmarked_route =
        || node.ip(&format!("route add {KUBE_VIP_SERVICE_ROUTE} dev lo table {TABLE} proto {KUBE_VIP_PROTOCOL}"));
    let spec = site.spec(1, &[]).without("bgp").switch("table").switch("cleanRoutingTable");

    add_unmarked_route()?;
    let api = site.vipcast(1, &spec)?;
    wait_table(node, &[&api_vip])?;
    let ingress = spec.flag("address", INGRESS_VIP).start_as("ingress", node)?;
    ingress.wait_log(&event("kernel_route_changed").vip(INGRESS_VIP), TIMEOUT)?;

    // A running kube-vip restores its route.
    add_unmarked_route()?;
    wait::holds("all routes to stay", OBSERVATION, || {
        let routes = node.ip(&format!("-4 route show table {TABLE}"))?;
        ensure!(routes.lines().count() == 3, "the table has {routes:?}");
        Ok(())
    })?;
    api.never_logged(&event("kernel_route_changed").vip(INGRESS_VIP))?;
    ingress.never_logged(&event("kernel_route_changed").vip(VIP))?;

    ingress.kill();
    wait_table(node, &[&api_vip, KUBE_VIP_SERVICE_ROUTE])?;
    api.terminate(TIMEOUT)
}
