//! Measures the time to advertise and withdraw 10,000 VIPs, with gobgpd as a baseline. The routers run BIRD without
//! kernel route export.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::metrics::{
    BIND, GONE_FOUR, GONE_ONE, MEMORY_FOUR, MEMORY_ONE, Measurements, Metric, Program, TABLE_FOUR, TABLE_ONE, UNBIND,
};
use super::{TIMEOUT, millis};
use crate::events::{event, field};
use crate::host::Host;
use crate::lab::{NODE_AS, Net};
use crate::parts::capture::{Capture, EventKind};
use crate::parts::router::{Conf, Kind, Neighbor, Router};
use crate::process::Process;
use crate::site::Site;
use crate::{clock, wait};

/// The number of VIPs.
const VIPS: usize = 10_000;
/// The number of runs per size.
const RUNS: u32 = 3;
/// The host number of the node.
const NODE: u8 = 120;
/// The host number of the first router.
const FIRST_ROUTER: u8 = 201;
/// Captures only SYNs, because capturing everything would cost the node more CPU than advertising the routes.
const SYN_FILTER: &str = "tcp port 179 and tcp[tcpflags] & tcp-syn != 0";

/// A number of routers, and the metrics for it.
struct Size {
    routers: u8,
    table: &'static Metric,
    withdrawal: &'static Metric,
    memory: &'static Metric,
}

const SIZES: [Size; 2] = [
    Size { routers: 1, table: &TABLE_ONE, withdrawal: &GONE_ONE, memory: &MEMORY_ONE },
    Size { routers: 4, table: &TABLE_FOUR, withdrawal: &GONE_FOUR, memory: &MEMORY_FOUR },
];

/// The hosts of the node and its routers, with a capture of the node's connection attempts.
struct Fixture {
    node: Host,
    routers: Vec<Host>,
    capture: Capture,
}

pub(super) fn measure(site: &mut Site, results: &mut Measurements) -> Result<()> {
    // The devices of deleted hosts linger for a moment, so each fixture uses new host names.
    let mut names = (0_u32..).map(|number| format!("t{number}"));
    let mut fixture = |size: &Size| Fixture::build(site, &names.next().unwrap_or_default(), size.routers);
    for run in 1..=RUNS {
        for size in &SIZES {
            println!("  run {run} of {RUNS}, {} routers", size.routers);
            fixture(size)?.vipcast(site, size, results)?;
            fixture(size)?.gobgpd(size, results)?;
        }
    }
    Ok(())
}

/// Consecutive addresses from 10.9.0.0.
fn vips() -> Vec<Ipv4Addr> {
    let first = u32::from(Ipv4Addr::new(10, 9, 0, 0));
    (first..).take(VIPS).map(Ipv4Addr::from).collect()
}

fn address(index: u8) -> IpAddr {
    IpAddr::V4(Net::Data.v4(FIRST_ROUTER + index))
}

impl Fixture {
    fn build(site: &Site, name: &str, routers: u8) -> Result<Self> {
        let node = site.lab.host(name, &[(Net::Data, NODE)])?;
        let router = |index| site.lab.host(&format!("{name}r{index}"), &[(Net::Data, FIRST_ROUTER + index)]);
        let routers = (0..routers).map(router);
        let capture = Capture::with_filter(&node, Net::Data, SYN_FILTER)?;
        Ok(Self { routers: routers.collect::<Result<_>>()?, capture, node })
    }

    /// Starts the routers. Also returns the longest time in milliseconds from the node's SYN to a router's full table.
    fn start_routers(&self) -> Result<(Vec<Router>, f64)> {
        let neighbors = vec![Neighbor::new(IpAddr::V4(Net::Data.v4(NODE)))];
        // Block connections until all routers run, so that no measurement includes another router's startup.
        self.node.nft(
            "table inet gate { chain output { type filter hook output priority 0; \
             tcp dport 179 reject with tcp reset; }; }",
        )?;
        let mut routers = Vec::new();
        for (index, host) in (0..).zip(&self.routers) {
            let router_id = Net::Data.v4(FIRST_ROUTER + index);
            let conf = Conf {
                router_id,
                hold: 90,
                no_kernel_routes: true,
                neighbors: neighbors.clone(),
                ..Conf::new(Kind::Bird)
            };
            routers.push(Router::start(Kind::Bird, host, conf)?);
        }
        self.node.nft("delete table inet gate")?;

        let full_at = wait_route_count(&routers, VIPS)?;
        let events = self.capture.events()?;
        let mut longest = 0.0_f64;
        for (index, full_at) in (0..).zip(full_at) {
            // Earlier attempts were rejected, so the last SYN started the session.
            let mut syns = events.iter().filter(|event| event.what == EventKind::Syn);
            let syn = syns.rfind(|event| event.to == address(index) && event.at < full_at);
            longest = longest.max(millis(syn.context("the node did not connect")?.at, full_at));
        }
        Ok((routers, longest))
    }

    fn vipcast(&self, site: &Site, size: &Size, results: &mut Measurements) -> Result<()> {
        let list = vips().iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        // Node N has the host number 10 + N.
        let mut spec = site.spec(NODE - 10, &[]).flag("address", list).flag("bgpHoldTimer", 90);
        for index in 0..size.routers {
            spec = spec.plain_peer(address(index), Kind::Bird.asn());
        }

        let start = clock::now();
        let vipcast = spec.start(&self.node)?;
        // Poll the log, because polling the kernel would slow down the binding.
        wait::until("all addresses to be bound", TIMEOUT, || {
            let bound = count_logged_bindings(&vipcast)?;
            ensure!(bound >= VIPS, "{bound} are bound");
            Ok(())
        })?;
        results.add(&BIND, Program::Vipcast, millis(start, clock::now()));

        let (routers, table) = self.start_routers()?;
        results.add(size.table, Program::Vipcast, table);
        results.add(size.memory, Program::Vipcast, kib(vipcast.resident_kib()?)?);

        let signalled = clock::now();
        vipcast.term()?;
        let withdrawn = wait_route_count(&routers, 0)?;
        results.add(size.withdrawal, Program::Vipcast, millis_until_last(signalled, &withdrawn));

        let status = vipcast.wait_exit(TIMEOUT)?;
        results.add(&UNBIND, Program::Vipcast, millis(signalled, clock::now()));
        ensure!(status.success(), "vipcast exited with {status}");
        self.wait_bound(0)
    }

    fn wait_bound(&self, count: usize) -> Result<()> {
        wait::until(&format!("{count} addresses on the node"), TIMEOUT, || {
            let bound = self.node.addresses("lo")?.into_iter().filter(|address| !address.is_loopback()).count();
            ensure!(bound == count, "{bound} are bound");
            Ok(())
        })
    }

    /// Measures gobgpd in place of vipcast. It loads the routes before the routers start, and deletes them on command.
    fn gobgpd(&self, size: &Size, results: &mut Measurements) -> Result<()> {
        let asn = Kind::Bird.asn();
        let neighbor = |index| Neighbor { asn, dial: true, ..Neighbor::new(address(index)) };
        let neighbors = (0..size.routers).map(neighbor).collect();
        let id = Net::Data.v4(NODE);
        let conf = Conf { asn: NODE_AS, router_id: id, hold: 90, neighbors, ..Conf::new(Kind::Gobgpd) };
        let speaker = Router::start(Kind::Gobgpd, &self.node, conf)?;
        speaker.originate_all(id, &vips())?;

        let (routers, table) = self.start_routers()?;
        results.add(size.table, Program::Gobgpd, table);
        let memory = speaker.processes().first().context("gobgpd is not running")?.resident_kib()?;
        results.add(size.memory, Program::Gobgpd, kib(memory)?);

        let start = clock::now();
        speaker.delete_all()?;
        let withdrawn = wait_route_count(&routers, 0)?;
        results.add(size.withdrawal, Program::Gobgpd, millis_until_last(start, &withdrawn));
        speaker.stop()
    }
}

/// The number of addresses that vipcast has logged as bound. One line can report a batch.
fn count_logged_bindings(vipcast: &Process) -> Result<usize> {
    let mut bound = 0;
    for line in vipcast.logged(&event("address_bound")) {
        match field(&line, "count") {
            Some(count) => bound += count.parse::<usize>()?,
            None => bound += 1,
        }
    }
    Ok(bound)
}

fn kib(value: u64) -> Result<f64> {
    Ok(f64::from(u32::try_from(value)?))
}

fn millis_until_last(from: Duration, times: &[Duration]) -> f64 {
    times.iter().map(|at| millis(from, *at)).fold(0.0, f64::max)
}

/// Waits until every router has this many routes, and returns the time at which each reached that number.
fn wait_route_count(routers: &[Router], count: usize) -> Result<Vec<Duration>> {
    let mut reached: Vec<Option<Duration>> = vec![None; routers.len()];
    wait::until(&format!("{count} routes"), TIMEOUT, || {
        for (router, reached) in routers.iter().zip(&mut reached).filter(|(_, reached)| reached.is_none()) {
            if router.count()? == count {
                *reached = Some(clock::now());
            }
        }
        ensure!(reached.iter().all(Option::is_some), "reached at {reached:?}");
        Ok(())
    })?;
    Ok(reached.into_iter().flatten().collect())
}
