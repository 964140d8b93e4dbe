//! Baseline without vipcast: gobgpd moves the route between two nodes that both keep the VIPs bound.

use std::path::Path;
use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;

use super::fixture::wait_best;
use super::traffic::{Impact, IpFamily, Traffic};
use crate::clock;
use crate::lab::{NODE_AS, Net, VIP, VIP6, node_address, node_address6, node_host_number};
use crate::parts::router::{Neighbor, Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::scenarios::expect::PREFIX6;
use crate::site::{PREFIX, Site};

/// How many times the route moves on each router.
const ROUNDS: u32 = 4;
/// The timeout for gobgpd to connect, which it does after a delay of its own.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long both routes are present, as in a handover.
const OVERLAP: Duration = Duration::from_millis(500);

/// The scheduling policy of the routers and the traffic generators.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scheduling {
    Normal,
    Realtime,
}

/// Each router receives a better route, and the withdrawal of the old one half a second later.
pub(super) fn replaced_routes(site: &mut Site) -> Result<()> {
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
    let speakers = [start_speaker(site, kind, 1)?, start_speaker(site, kind, 2)?];
    site.lab.client_via(kind.number())?;
    for number in [1, 2] {
        router.wait_established(node_address(number), CONNECT_TIMEOUT)?;
    }

    // n1 serves first. Its MED leaves room for a lower one in every round.
    let [first, second] = &speakers;
    let initial_med = rounds + 1;
    originate_vips(first, 1, initial_med)?;
    wait_best(&router, 1)?;
    let traffic = Traffic::start(&site.lab, 1)?;
    if scheduling == Scheduling::Realtime {
        traffic.set_realtime()?;
        for router in speakers.iter().chain([&router]) {
            router.set_realtime()?;
        }
    }

    let monitors = [RouteMonitor::start(&router, IpFamily::V4)?, RouteMonitor::start(&router, IpFamily::V6)?];
    let mut impacts = Vec::new();
    for round in 1..=rounds {
        // The nodes take turns, and each route beats the previous one by a lower MED.
        let next_node = if round % 2 == 1 { 2 } else { 1 };
        let med = initial_med - round;
        let [old_speaker, new_speaker] = if next_node == 2 { [first, second] } else { [second, first] };

        let from = clock::now();
        originate_vips(new_speaker, next_node, med)?;
        wait_best(&router, next_node)?;
        sleep(OVERLAP);
        old_speaker.delete_all()?;
        traffic.wait_served(next_node, clock::now())?;
        sleep(OVERLAP);
        impacts.extend(traffic.impact(from, clock::now())?);
    }

    for monitor in &monitors {
        monitor.print_route_changes(kind, rounds);
    }
    for speaker in &speakers {
        speaker.stop()?;
    }
    Ok(impacts)
}

/// Binds the VIPs on a node and starts gobgpd there, as a peer of the router of this kind.
fn start_speaker(site: &mut Site, kind: RouterKind, number: u8) -> Result<Rc<Router>> {
    let node = site.node(number)?.clone();
    node.ip(&format!("address replace {VIP}/32 dev lo"))?;
    node.ip(&format!("address replace {VIP6}/128 dev lo nodad"))?;

    let neighbors = vec![Neighbor { asn: kind.asn(), dial: true, ..Neighbor::new(kind.address()) }];
    let conf = RouterConfig {
        asn: NODE_AS,
        router_id: Net::Data.v4(node_host_number(number)),
        neighbors,
        ..RouterConfig::new(RouterKind::Gobgpd)
    };
    site.router_on(&node, RouterKind::Gobgpd, conf)
}

fn originate_vips(speaker: &Router, number: u8, med: u32) -> Result<()> {
    speaker.originate(PREFIX, node_address(number), med)?;
    speaker.originate(PREFIX6, node_address6(number), med)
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
        let of_family: Vec<&Impact> = impacts.iter().filter(|impact| impact.family == family).collect();
        let lost: Vec<usize> = of_family.iter().map(|impact| impact.lost).collect();
        let failed: Vec<usize> = of_family.iter().map(|impact| impact.failed.len()).collect();
        let resets: Vec<usize> = of_family.iter().map(|impact| impact.reset.len()).collect();
        println!(
            "    figure: {kind} {family}, per change: lost pings {lost:?}, failed connections {failed:?}, resets \
             {resets:?}"
        );
    }
    for impact in impacts {
        println!("      {impact}");
    }
}
