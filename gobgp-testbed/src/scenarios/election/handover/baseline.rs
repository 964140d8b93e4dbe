//! Baseline without vipcast: gobgpd moves the route between two nodes that both keep the VIPs bound.

use std::path::Path;
use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;

use super::fixture::wait_best;
use super::traffic::{Impact, IpFamily, Traffic};
use crate::clock;
use crate::expect::PREFIX6;
use crate::lab::{NODE_AS, VIP, VIP6, node_address, node_address6, node_ipv4};
use crate::parts::router::{Neighbor, Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::{PREFIX, Site};

/// How many times the route moves on each router.
const ROUNDS: u32 = 4;
/// The timeout for gobgpd to connect, which it does after a delay of its own.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long both routes are present, as in a handover.
const OVERLAP: Duration = Duration::from_millis(500);
/// The two nodes between which the route moves. The first one serves initially.
const FIRST_NODE: u8 = 1;
const SECOND_NODE: u8 = 2;

/// The scheduling policy of the routers and the traffic generators.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scheduling {
    Normal,
    Realtime,
}

/// Each router receives a better route, and the withdrawal of the old one half a second later. It only prints what
/// the clients lose, which is the part of a handover's loss that vipcast cannot avoid.
pub(crate) fn replaced_routes(site: &mut Site) -> Result<()> {
    for kind in [RouterKind::Bird, RouterKind::Frr] {
        let impacts = move_routes(site, kind, ROUNDS, Scheduling::Normal)?;
        print_impacts(kind, &impacts);
    }
    Ok(())
}

/// Moves the routes `rounds` times on one router.
pub(super) fn move_routes(
    site: &mut Site,
    kind: RouterKind,
    rounds: u32,
    scheduling: Scheduling,
) -> Result<Vec<Impact>> {
    let router = site.router(kind, RouterConfig::new(kind))?;
    let speakers = [Speaker::start(site, kind, FIRST_NODE)?, Speaker::start(site, kind, SECOND_NODE)?];
    site.lab.client_via(kind.number())?;
    for speaker in &speakers {
        router.wait_established(node_address(speaker.node), CONNECT_TIMEOUT)?;
    }

    // The first route's MED leaves room for a lower one in every round.
    let [mut old_speaker, mut new_speaker] = speakers.each_ref();
    let initial_med = rounds + 1;
    old_speaker.originate_vips(initial_med)?;
    wait_best(&router, old_speaker.node)?;
    let traffic = Traffic::start(&site.lab, old_speaker.node)?;
    if scheduling == Scheduling::Realtime {
        traffic.set_realtime()?;
        for speaker in &speakers {
            speaker.gobgpd.set_realtime()?;
        }
        router.set_realtime()?;
    }

    let monitors = [RouteMonitor::start(&router, IpFamily::V4)?, RouteMonitor::start(&router, IpFamily::V6)?];
    let mut impacts = Vec::new();
    for round in 1..=rounds {
        // Each route beats the previous one by a lower MED.
        let from = clock::now();
        new_speaker.originate_vips(initial_med - round)?;
        wait_best(&router, new_speaker.node)?;
        sleep(OVERLAP);

        old_speaker.gobgpd.delete_all()?;
        traffic.wait_served(new_speaker.node, clock::now())?;
        sleep(OVERLAP);
        impacts.extend(traffic.impact(from, clock::now())?);
        std::mem::swap(&mut old_speaker, &mut new_speaker);
    }

    for monitor in &monitors {
        monitor.print_route_changes(kind, rounds);
    }
    for speaker in &speakers {
        speaker.gobgpd.stop()?;
    }
    Ok(impacts)
}

/// A gobgpd that stands in for vipcast on a node.
struct Speaker {
    node: u8,
    gobgpd: Rc<Router>,
}

impl Speaker {
    /// Binds the VIPs on a node and starts gobgpd there, as a peer of the router of this kind.
    fn start(site: &mut Site, kind: RouterKind, node: u8) -> Result<Self> {
        let host = site.node(node)?.clone();
        host.ip(&format!("address replace {VIP}/32 dev lo"))?;
        host.ip(&format!("address replace {VIP6}/128 dev lo nodad"))?;

        let neighbors = vec![Neighbor { asn: kind.asn(), dial: true, ..Neighbor::new(kind.address()) }];
        let conf = RouterConfig {
            asn: NODE_AS,
            router_id: node_ipv4(node),
            neighbors,
            ..RouterConfig::new(RouterKind::Gobgpd)
        };
        Ok(Self { node, gobgpd: site.router_on(&host, RouterKind::Gobgpd, conf)? })
    }

    fn originate_vips(&self, med: u32) -> Result<()> {
        self.gobgpd.originate(PREFIX, node_address(self.node), med)?;
        self.gobgpd.originate(PREFIX6, node_address6(self.node), med)
    }
}

/// Records the changes to the router's kernel route to one VIP.
struct RouteMonitor {
    family: IpFamily,
    process: Process,
}

impl RouteMonitor {
    fn start(router: &Router, family: IpFamily) -> Result<Self> {
        let version = family.version();
        let process = router.host().spawn(&format!("routes{version}"), Path::new("/sbin/ip"), |command| {
            command.args([&format!("-{version}"), "monitor", "route"]);
        })?;
        Ok(Self { family, process })
    }

    /// Prints whether the router replaced the route in place or deleted it first.
    fn print_route_changes(&self, kind: RouterKind, rounds: u32) {
        let output = self.process.output();
        let vip = self.family.vip().to_string();
        let events: Vec<&str> = output.lines().filter(|line| line.contains(&vip)).collect();
        let deleted = events.iter().filter(|line| line.starts_with("Deleted")).count();
        let added = events.len() - deleted;
        println!(
            "    figure: {kind} {}: {rounds} changes, the kernel's route was added {added} times and deleted \
             {deleted} times",
            self.family
        );
    }
}

/// Prints what the clients lost in each change.
fn print_impacts(kind: RouterKind, impacts: &[Impact]) {
    for family in IpFamily::ALL {
        let family_impacts: Vec<&Impact> = impacts.iter().filter(|impact| impact.family == family).collect();
        let lost: Vec<usize> = family_impacts.iter().map(|impact| impact.lost_pings).collect();
        let failed: Vec<usize> = family_impacts.iter().map(|impact| impact.failures.len()).collect();
        let resets: Vec<usize> = family_impacts.iter().map(|impact| impact.resets.len()).collect();
        println!(
            "    figure: {kind} {family}, per change: lost pings {lost:?}, failed connections {failed:?}, resets \
             {resets:?}"
        );
    }
    for impact in impacts {
        println!("      {impact}");
    }
}
