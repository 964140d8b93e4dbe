//! The search for kube-proxy on the IPv6 loopback address.

use std::net::Ipv6Addr;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::clock;
use crate::cluster::Cluster;
use crate::expect::{print_timing, start_multipath_router};
use crate::parts::healthz::{Healthz, Response};
use crate::parts::router::RouterKind;
use crate::support::services::observe::wait_nodes;
use crate::support::services::{WEB_IP, create_nodes, ready_service, start_bgp_nodes};
use crate::wait;

const KUBE_PROXY_PORT: u16 = 10256;
/// Longer than the interval of the check.
const OBSERVATION: Duration = Duration::from_secs(3);
/// Drops IPv6 to the ports of kube-proxy and Cilium's agent. The node's API server needs `::1` for itself.
const DROP_IPV6: &str = "table ip6 host {
    chain input { type filter hook input priority 0; iifname lo tcp dport { 10256, 9879 } counter drop; }
}";

pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let bird = start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let api = cluster.api(1)?;
    let n1 = cluster.site.node(1)?.clone();
    let n2 = cluster.site.node(2)?.clone();
    create_nodes(&api)?;
    ready_service(&api, "web", WEB_IP.parse()?, &[])?;

    // n1 has no kube-proxy. Each dropped request would delay its first advertisement by a timeout.
    n1.nft(DROP_IPV6)?;
    let started = clock::now();
    let _n1_vipcast = start_bgp_nodes(cluster, &[1], &[&bird])?;
    wait_nodes(&bird, WEB_IP, &[1])?;
    print_timing("from start to the route at the router", clock::since(started));
    wait::holds("no request to be dropped", OBSERVATION, || {
        let rules = n1.exec("nft", &["list", "table", "ip6", "host"])?;
        ensure!(rules.contains("counter packets 0 "), "{rules}");
        Ok(())
    })?;

    // n1 yields only if n2 finds its kube-proxy.
    let _kube_proxy = Healthz::start_at(&n2, (Ipv6Addr::LOCALHOST, KUBE_PROXY_PORT).into(), Response::Healthy)?;
    let _n2_vipcast = start_bgp_nodes(cluster, &[2], &[&bird])?;
    wait_nodes(&bird, WEB_IP, &[2])
}
