//! BGP Graceful Restart (RFC 4724) of the only node that serves a Service.

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{DEBUG_LEVEL, LO, MAIN_SLICE, NetworkChange, dual_stack, peer_name, wait_first_reply};
use crate::host::Host;
use crate::lab::{Lab, Net, VIP, VIP6, node_address};
use crate::parts::apiserver;
use crate::parts::probe::Probe;
use crate::parts::readme::repository_file;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::support::control::Control;
use crate::support::services;
use crate::wait::{self, TIMEOUT};

/// The only node that runs vipcast.
const NODE: u8 = 1;
/// The routers' AS in docs/configure/routers.md.
const ROUTERS_AS: u32 = 65001;
/// The address of a Service that is deleted while vipcast is down.
const DELETED_ADDRESS: &str = "10.88.0.41";
/// How long vipcast stays down, or without the API. Routers remove unprotected routes well within this time.
const PAUSE: Duration = Duration::from_secs(1);
/// A restart time in seconds that does not expire during the scenario.
const LONG_RESTART_TIME: u16 = 120;
/// A restart time in seconds that expires while the scenario waits.
const SHORT_RESTART_TIME: u16 = 1;
/// The host number of the second client on the client network.
const SECOND_CLIENT_HOST: u8 = 11;
const PING_INTERVAL: Duration = Duration::from_millis(5);

/// Whether a router's kernel has the routes to some addresses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Routes {
    Present,
    Absent,
}

/// BIRD and FRR as Graceful Restart helpers, and the flags of the only node.
struct Fixture<'a> {
    cluster: &'a mut Cluster,
    routers: [Rc<Router>; 2],
    spec: VipcastSpec,
}

/// Kills, stops and drains the node while clients ping a dual-stack Service through both routers.
pub(super) fn graceful_restart(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let web = Service::create(&api, "web", &[(ADDRESSES, &format!("{VIP},{VIP6}"))], &dual_stack())?;
    web.set_endpoints("four", &[ready_on("n1")])?;
    web.set_endpoints6("six", &[ready_on("n1")])?;
    let old_service = Service::at(&api, "old", DELETED_ADDRESS)?;
    old_service.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;

    let mut fixture = Fixture::new(cluster)?;
    let web_addresses = [IpAddr::V4(VIP), IpAddr::V6(VIP6)];
    let deleted_addresses = [DELETED_ADDRESS.parse()?];
    let all_addresses = [&web_addresses[..], &deleted_addresses].concat();
    let mut vipcast = fixture.start_until_end_of_rib(LONG_RESTART_TIME)?;
    fixture.wait_routes(&all_addresses, Routes::Present)?;

    // One client forwards through each router.
    let lab = &fixture.cluster.site.lab;
    let frr_client = client_behind_frr(lab)?;
    let probes = start_probes([&lab.client, &frr_client], web_addresses)?;
    let from = clock::now();

    // The routers keep the routes after a crash and after a shutdown.
    vipcast.kill();
    fixture.expect_routes_kept("after SIGKILL", &web_addresses)?;
    vipcast = fixture.start_until_end_of_rib(LONG_RESTART_TIME)?;
    vipcast.terminate(TIMEOUT)?;
    old_service.delete()?;
    fixture.expect_routes_kept("after SIGTERM", &all_addresses)?;

    // The deleted Service's route stays until End-of-RIB, which has to wait for the API.
    vipcast = fixture.start_without_api(&all_addresses)?;
    fixture.wait_routes(&deleted_addresses, Routes::Absent)?;
    for probe in &probes {
        let lost = probe.lost(from)?;
        ensure!(lost == 0, "{lost} pings were lost");
    }
    drop(probes);

    // A drain withdraws the routes despite Graceful Restart.
    let output = Control::of(fixture.cluster.site.node(NODE)?).run(&["drain"])?;
    let names_all = web_addresses.iter().all(|address| output.out.contains(&address.to_string()));
    ensure!(output.code == 0 && names_all, "the drain of the only node has ended with {output:?}");
    fixture.wait_routes(&web_addresses, Routes::Absent)?;
    vipcast.terminate(TIMEOUT)?;
    for vip in &web_addresses {
        fixture.cluster.site.node(NODE)?.expect_unbound(LO, *vip)?;
    }

    // A node that does not return loses its routes after the restart time.
    vipcast = fixture.start_until_end_of_rib(SHORT_RESTART_TIME)?;
    fixture.wait_routes(&web_addresses, Routes::Present)?;
    vipcast.terminate(TIMEOUT)?;
    fixture.wait_routes(&web_addresses, Routes::Absent)?;
    web.delete()
}

/// Creates a second client, whose default router is FRR.
fn client_behind_frr(lab: &Lab) -> Result<Host> {
    let client = lab.host("client2", &[(Net::Client, SECOND_CLIENT_HOST)])?;
    client.ip(&format!("route add default via {}", Net::Client.v4(RouterKind::Frr.number())))?;
    client.ip(&format!("route add default via {}", Net::Client.v6(RouterKind::Frr.number())))?;
    Ok(client)
}

/// Pings each VIP from each client, and waits for the first replies.
fn start_probes(clients: [&Host; 2], vips: [IpAddr; 2]) -> Result<Vec<Probe>> {
    let mut probes = Vec::new();
    for client in clients {
        for vip in vips {
            probes.push(Probe::start(client, vip, PING_INTERVAL)?);
        }
    }
    for probe in &probes {
        wait_first_reply(probe)?;
    }
    Ok(probes)
}

impl<'a> Fixture<'a> {
    /// Starts both routers with their documented configurations, which use dynamic neighbors.
    fn new(cluster: &'a mut Cluster) -> Result<Self> {
        let page = repository_file("docs/configure/routers.md")?;
        let mut spec = services::spec(cluster, NODE, &[])?.switch("bgpAttachIPToInterface");
        for kind in [RouterKind::Bird, RouterKind::Frr] {
            spec = spec.plain_peer(kind.address(), ROUTERS_AS);
        }
        let bird = cluster.site.router(RouterKind::Bird, documented_config(&page, RouterKind::Bird, "BIRD 2")?)?;
        let frr = cluster.site.router(RouterKind::Frr, documented_config(&page, RouterKind::Frr, "FRR")?)?;
        Ok(Self { cluster, routers: [bird, frr], spec })
    }

    /// Starts vipcast and waits until both routers have its End-of-RIB.
    fn start_until_end_of_rib(&mut self, restart_time: u16) -> Result<Rc<Process>> {
        let vipcast = self.start(restart_time)?;
        for router in &self.routers {
            vipcast.wait_log(&event("end_of_rib").field("peer", peer_name(router.kind().address())), TIMEOUT)?;
        }
        Ok(vipcast)
    }

    /// Starts vipcast while the API is blocked, and checks that the stale routes outlast the new sessions for as long
    /// as it cannot list the Services. The API is reachable again on return.
    fn start_without_api(&mut self, stale_addresses: &[IpAddr]) -> Result<Rc<Process>> {
        let reject = format!("tcp dport {} reject with tcp reset", apiserver::PORT);
        let chain = format!("chain output {{ type filter hook output priority 0; {reject}; }}");
        let _outage = NetworkChange::table(self.cluster.site.node(NODE)?, &chain)?;
        let vipcast = self.start(LONG_RESTART_TIME)?;
        for router in &self.routers {
            let established =
                event("session_state").field("peer", peer_name(router.kind().address())).field("to", "Established");
            vipcast.wait_log(&established, TIMEOUT)?;
        }
        self.expect_routes_kept("without the API", stale_addresses)?;
        vipcast.never_logged(&event("end_of_rib"))?;
        Ok(vipcast)
    }

    /// Starts vipcast with this restart time in seconds, and does not wait for it.
    fn start(&mut self, restart_time: u16) -> Result<Rc<Process>> {
        // End-of-RIB is logged only at the debug level.
        let spec = self.spec.clone().flag("bgpGracefulRestart", restart_time).flag("log", DEBUG_LEVEL);
        self.cluster.site.vipcast(NODE, &spec)
    }

    /// Checks both routers' kernel routes.
    fn expect_routes(&self, vips: &[IpAddr], expected: Routes) -> Result<()> {
        for router in &self.routers {
            for vip in vips {
                let family = if vip.is_ipv4() { 4 } else { 6 };
                let routes = router.host().ip(&format!("-{family} route show {vip}"))?;
                let actual = if routes.is_empty() { Routes::Absent } else { Routes::Present };
                ensure!(actual == expected, "{} has {routes:?} for {vip}", router.kind());
            }
        }
        Ok(())
    }

    fn wait_routes(&self, vips: &[IpAddr], expected: Routes) -> Result<()> {
        let article = match expected {
            Routes::Present => "the",
            Routes::Absent => "no",
        };
        let condition = format!("{article} routes to {vips:?} via {}", node_address(NODE));
        wait::until(&condition, TIMEOUT, || self.expect_routes(vips, expected))
    }

    /// Checks that both routers keep the routes for [`PAUSE`].
    fn expect_routes_kept(&self, when: &str, vips: &[IpAddr]) -> Result<()> {
        wait::holds(&format!("the routes {when}"), PAUSE, || self.expect_routes(vips, Routes::Present))
    }
}

/// The first code block in the section with this title.
fn documented_config(page: &str, kind: RouterKind, title: &str) -> Result<RouterConfig> {
    let section = page.split("\n## ").find(|section| section.starts_with(title));
    // The text between the first two fences.
    let code_block = section.and_then(|section| section.split("```").nth(1));
    let text = code_block.context("no configuration")?;
    Ok(RouterConfig { text: Some(text.to_owned()), ..RouterConfig::new(kind) })
}
