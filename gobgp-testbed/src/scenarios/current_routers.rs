//! Scenario 49: FRR 10 and BIRD 3. Most of these repeat a scenario that otherwise runs with the installed versions.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};

use super::control::Control;
use super::expect::{MAIN_SLICE, dual_stack, peer_name};
use super::preflight::{Verdict, inspect};
use super::readme::first_block;
use super::{Area, Run, Scenario, TIMEOUT, Tags, all, services};
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::{Net, VIP, VIP6, node_address};
use crate::parts::readme::repository_file;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::site::PREFIX;
use crate::wait;

pub(super) const CURRENT_ROUTERS: &[Scenario] = &[
    Scenario {
        name: "49-current-no-ipv6",
        description: "FRR 10 without an IPv6 address: the session comes up with IPv4, and an IPv6 address gets a finding",
        tags: Tags::full(Area::Bgp).needs_current_routers(),
        run: Run::Cluster(without_ipv6),
    },
    Scenario {
        name: "49-current-main-job",
        description: "01-main-job with BIRD 3",
        tags: Tags::full(Area::Election).needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "01-main-job")),
    },
    Scenario {
        name: "49-current-static-pod",
        description: "14-readme with BIRD 3 and FRR 10",
        tags: Tags::full(Area::Bgp).needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "14-readme")),
    },
    Scenario {
        name: "49-current-examples",
        description: "10-documented with BIRD 3 and FRR 10",
        tags: Tags::full(Area::Bgp).needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "10-documented")),
    },
    Scenario {
        name: "49-current-med",
        description: "04-cut-off with BIRD 3 and FRR 10",
        tags: Tags::full(Area::Fencing).needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "04-cut-off")),
    },
    Scenario {
        name: "49-current-local-pref",
        description: "07-ibgp with BIRD 3 and FRR 10",
        tags: Tags::full(Area::Fencing).needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "07-ibgp")),
    },
    Scenario {
        name: "49-current-origin",
        description: "45-other-as with BIRD 3 and FRR 10",
        tags: Tags::full(Area::Fencing).needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "45-other-as")),
    },
    Scenario {
        name: "49-current-path-bird",
        description: "45-path-fence-bird with BIRD 3",
        tags: Tags::full(Area::Fencing).needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "45-path-fence-bird")),
    },
    Scenario {
        name: "49-current-path-frr",
        description: "45-path-fence-frr with FRR 10",
        tags: Tags::full(Area::Fencing).needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "45-path-fence-frr")),
    },
    Scenario {
        name: "49-current-node-restart",
        description: "80-services-graceful-restart with BIRD 3 and FRR 10",
        tags: Tags::full(Area::Bgp).one_per_cpu().needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "80-services-graceful-restart")),
    },
    Scenario {
        name: "49-current-leaf-restart-bird",
        description: "75-fabric-restart-bird with BIRD 3",
        tags: Tags::full(Area::Fencing).one_per_cpu().needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "75-fabric-restart-bird")),
    },
    Scenario {
        name: "49-current-leaf-restart-frr",
        description: "75-fabric-restart-frr with FRR 10",
        tags: Tags::full(Area::Fencing).one_per_cpu().needs_current_routers(),
        run: Run::Cluster(|cluster| repeat(cluster, "75-fabric-restart-frr")),
    },
];

/// The only node that runs vipcast.
const NODE: u8 = 1;
/// The host number of the router without IPv6.
const ROUTER_HOST: u8 = 7;
/// The AS of the documented configuration.
const ROUTER_AS: u32 = 65001;

fn repeat(cluster: &mut Cluster, name: &str) -> Result<()> {
    let scenario = all().find(|scenario| scenario.name == name);
    match scenario.with_context(|| format!("there is no scenario {name}"))?.run {
        Run::Site(run) => run(&mut cluster.site),
        Run::Cluster(run) => run(cluster),
    }
}

/// The documented configuration activates IPv6, so FRR answers an offer of both families with Cease 6/0.
fn without_ipv6(cluster: &mut Cluster) -> Result<()> {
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
