//! BGP Graceful Restart (RFC 4724) of the only node that serves a Service.

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::control::Control;
use super::expect::Undo;
use super::{Run, Scenario, TIMEOUT, services};
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::{Net, VIP, VIP6, node_address};
use crate::parts::apiserver;
use crate::parts::probe::Probe;
use crate::parts::readme::repository_file;
use crate::parts::router::{Conf, Kind, Router};
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::parts::vipcast::Spec;
use crate::process::Process;
use crate::{clock, wait};

pub(super) const GRACEFUL_RESTART: Scenario = Scenario {
    name: "80-services-graceful-restart",
    description: "--bgpGracefulRestart: BIRD and FRR lose no packet while vipcast is stopped or killed, and remove \
         routes after End-of-RIB, a drain or the restart time",
    run: Run::Cluster(graceful_restart),
};

/// The routers' AS in docs/routers.md.
const ROUTERS_AS: u32 = 65001;
/// The address of a Service that is deleted while vipcast is down.
const DELETED: &str = "10.88.0.41";
/// How long vipcast stays down, or without the API. Routers remove unprotected routes well within this time.
const PAUSE: Duration = Duration::from_secs(1);
/// A restart time in seconds that does not expire during the scenario.
const LONG_RESTART_TIME: u16 = 120;
/// A restart time in seconds that expires while the scenario waits.
const SHORT_RESTART_TIME: u16 = 1;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Routes {
    Present,
    Absent,
}

struct Fixture<'a> {
    cluster: &'a mut Cluster,
    routers: [Rc<Router>; 2],
    spec: Spec,
}

fn graceful_restart(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let families = json!({"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv4", "IPv6"]});
    let web = Service::create(&api, "web", &[(ADDRESSES, &format!("{VIP},{VIP6}"))], &families)?;
    web.set_endpoints("four", &[ready_on("n1")])?;
    web.set_endpoints6("six", &[ready_on("n1")])?;
    let obsolete = Service::at(&api, "old", DELETED)?;
    obsolete.set_endpoints("a", &[ready_on("n1")])?;

    let mut fixture = Fixture::new(cluster)?;
    let served = [IpAddr::V4(VIP), IpAddr::V6(VIP6)];
    let deleted = [DELETED.parse()?];
    let all = [&served[..], &deleted].concat();
    let mut vipcast = fixture.start(LONG_RESTART_TIME)?;
    fixture.wait_routes(&all, Routes::Present)?;

    // One client forwards through each router.
    let site = &fixture.cluster.site;
    let interval = Duration::from_millis(5);
    let behind_frr = site.lab.host("client2", &[(Net::Client, 11)])?;
    behind_frr.ip(&format!("route add default via {}", Net::Client.v4(Kind::Frr.number())))?;
    behind_frr.ip(&format!("route add default via {}", Net::Client.v6(Kind::Frr.number())))?;
    let mut probes = Vec::new();
    for client in [&site.lab.client, &behind_frr] {
        for vip in served {
            probes.push(Probe::start(client, vip, interval)?);
        }
    }
    for probe in &probes {
        wait::until("a reply", TIMEOUT, || probe.replies()?.first().copied().context("no reply yet"))?;
    }
    let from = clock::now();

    // The routers keep the routes after a crash and after a shutdown.
    vipcast.kill();
    fixture.hold_routes("after SIGKILL", &served)?;
    vipcast = fixture.start(LONG_RESTART_TIME)?;
    vipcast.terminate(TIMEOUT)?;
    obsolete.delete()?;
    fixture.hold_routes("after SIGTERM", &all)?;

    // The deleted Service's route stays until End-of-RIB, which has to wait for the API.
    vipcast = fixture.start_without_api(&all)?;
    fixture.wait_routes(&deleted, Routes::Absent)?;
    for probe in &probes {
        let lost = probe.lost(from)?;
        ensure!(lost == 0, "{lost} pings were lost");
    }
    drop(probes);

    // A drain withdraws the routes despite Graceful Restart.
    Control::of(fixture.cluster.site.node(1)?).drain()?;
    fixture.wait_routes(&served, Routes::Absent)?;
    vipcast.terminate(TIMEOUT)?;
    for vip in &served {
        fixture.cluster.site.node(1)?.expect_unbound("lo", *vip)?;
    }

    // A node that does not return loses its routes after the restart time.
    vipcast = fixture.start(SHORT_RESTART_TIME)?;
    fixture.wait_routes(&served, Routes::Present)?;
    vipcast.terminate(TIMEOUT)?;
    fixture.wait_routes(&served, Routes::Absent)?;
    web.delete()
}

impl<'a> Fixture<'a> {
    /// Starts both routers with their documented configurations, which use dynamic neighbors.
    fn new(cluster: &'a mut Cluster) -> Result<Self> {
        let page = repository_file("docs/routers.md")?;
        let mut spec = services::spec(cluster, 1, &[])?.switch("bgpAttachIPToInterface");
        for kind in [Kind::Bird, Kind::Frr] {
            spec = spec.plain_peer(kind.address(), ROUTERS_AS);
        }
        let bird = cluster.site.router(Kind::Bird, documented_conf(&page, Kind::Bird, "BIRD 2")?)?;
        let frr = cluster.site.router(Kind::Frr, documented_conf(&page, Kind::Frr, "FRR")?)?;
        Ok(Self { cluster, routers: [bird, frr], spec })
    }

    /// Starts vipcast and waits until both routers have its End-of-RIB.
    fn start(&mut self, restart_time: u16) -> Result<Rc<Process>> {
        let vipcast = self.spawn(restart_time)?;
        self.wait_sent(&vipcast, "end_of_rib")?;
        Ok(vipcast)
    }

    /// Checks that the stale routes outlast the new sessions for as long as vipcast cannot list the Services.
    fn start_without_api(&mut self, stale: &[IpAddr]) -> Result<Rc<Process>> {
        let reject = format!("tcp dport {} reject with tcp reset", apiserver::PORT);
        let chain = format!("chain output {{ type filter hook output priority 0; {reject}; }}");
        let _outage = Undo::table(self.cluster.site.node(1)?, &chain)?;
        let vipcast = self.spawn(LONG_RESTART_TIME)?;
        for router in &self.routers {
            let established = event("session_state").field("peer", peer(router)).field("to", "Established");
            vipcast.wait_log(&established, TIMEOUT)?;
        }
        self.hold_routes("without the API", stale)?;
        vipcast.never_logged(&event("end_of_rib"))?;
        Ok(vipcast)
    }

    fn spawn(&mut self, restart_time: u16) -> Result<Rc<Process>> {
        let spec = self.spec.clone().flag("bgpGracefulRestart", restart_time).flag("log", -4);
        self.cluster.site.vipcast(1, &spec)
    }

    fn wait_sent(&self, vipcast: &Process, name: &'static str) -> Result<()> {
        for router in &self.routers {
            vipcast.wait_log(&event(name).field("peer", peer(router)), TIMEOUT)?;
        }
        Ok(())
    }

    /// Checks both routers' kernel routes.
    fn check_routes(&self, vips: &[IpAddr], expected: Routes) -> Result<()> {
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
        let what = format!("{article} routes to {vips:?} via {}", node_address(1));
        wait::until(&what, TIMEOUT, || self.check_routes(vips, expected))
    }

    fn hold_routes(&self, when: &str, vips: &[IpAddr]) -> Result<()> {
        wait::holds(&format!("the routes {when}"), PAUSE, || self.check_routes(vips, Routes::Present))
    }
}

/// The first code block in the section with this title.
fn documented_conf(page: &str, kind: Kind, title: &str) -> Result<Conf> {
    let section = page.split("\n## ").find(|section| section.starts_with(title));
    let text = section.and_then(|section| section.split("```").nth(1)).context("no configuration")?;
    Ok(Conf { text: Some(text.to_owned()), ..Conf::new(kind) })
}

fn peer(router: &Router) -> String {
    format!("{}:179", router.kind().address())
}
