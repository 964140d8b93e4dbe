//! Measures the time to advertise and withdraw 10,000 VIPs, with gobgpd as a baseline.
//!
//! The speaker loads its routes first. Then its peers, one or four [route collectors](super::collector), start.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::collector::{self, Collector};
use super::measurements::{Measurements, Program};
use super::metrics::{
    Metric, TABLE_ADVERTISE_FOUR_PEERS, TABLE_ADVERTISE_ONE_PEER, TABLE_BIND, TABLE_MEMORY_FOUR_PEERS,
    TABLE_MEMORY_ONE_PEER, TABLE_UNBIND, TABLE_WITHDRAW_FOUR_PEERS, TABLE_WITHDRAW_ONE_PEER,
};
use super::statistics::millis_between;
use super::usage::resident_kib;
use super::{TIMEOUT, baseline};
use crate::events::{event, field};
use crate::host::Host;
use crate::lab::{Net, node_address, node_host_number, node_ipv4};
use crate::parts::capture::{Capture, EventKind};
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::Site;
use crate::{clock, wait};

/// The number of VIPs.
const VIPS: usize = 10_000;
/// The number of runs per case.
const RUNS: u32 = 3;
/// The node number of the speaker. It runs on a new host for each measurement, not on one of the lab's nodes.
const NODE: u8 = 110;
/// Captures only SYNs, because capturing everything would cost the node more CPU than advertising the routes.
const SYN_FILTER: &str = "tcp port 179 and tcp[tcpflags] & tcp-syn != 0";
/// The nftables table that rejects the node's BGP connections.
const REJECT_BGP_TABLE: &str =
    "table inet gate { chain output { type filter hook output priority 0; tcp dport 179 reject with tcp reset; }; }";
/// Undoes [`REJECT_BGP_TABLE`].
const DELETE_REJECT_BGP_TABLE: &str = "delete table inet gate";

/// A number of routers, and the metrics under which its results are recorded.
struct Case {
    router_count: u8,
    advertisement: &'static Metric,
    withdrawal: &'static Metric,
    memory: &'static Metric,
}

const CASES: [Case; 2] = [
    Case {
        router_count: 1,
        advertisement: &TABLE_ADVERTISE_ONE_PEER,
        withdrawal: &TABLE_WITHDRAW_ONE_PEER,
        memory: &TABLE_MEMORY_ONE_PEER,
    },
    Case {
        router_count: 4,
        advertisement: &TABLE_ADVERTISE_FOUR_PEERS,
        withdrawal: &TABLE_WITHDRAW_FOUR_PEERS,
        memory: &TABLE_MEMORY_FOUR_PEERS,
    },
];

/// The hosts for one measurement, with a capture of the node's connection attempts.
struct Fixture<'a> {
    case: &'a Case,
    node: Host,
    router_hosts: Vec<Host>,
    capture: Capture,
}

pub(super) fn measure(site: &mut Site, results: &mut Measurements) -> Result<()> {
    // The devices of deleted hosts linger for a moment, so each fixture uses new host names.
    let mut fixture_count = 0;
    for run in 1..=RUNS {
        for case in &CASES {
            println!("  run {run} of {RUNS}, {} routers", case.router_count);
            for program in [Program::Vipcast, Program::Gobgpd] {
                let fixture = Fixture::build(site, &format!("t{fixture_count}"), case)?;
                fixture_count += 1;
                match program {
                    Program::Vipcast => fixture.measure_vipcast(site, results)?,
                    Program::Gobgpd => fixture.measure_gobgpd(results)?,
                }
            }
        }
    }
    Ok(())
}

/// Consecutive addresses from 10.9.0.0.
fn vips() -> Vec<Ipv4Addr> {
    let first = u32::from(Ipv4Addr::new(10, 9, 0, 0));
    (first..).take(VIPS).map(Ipv4Addr::from).collect()
}

impl<'a> Fixture<'a> {
    /// Creates the hosts. The node is called `name`, and the routers `<name>r0`, `<name>r1` and so on.
    fn build(site: &Site, name: &str, case: &'a Case) -> Result<Self> {
        let node = site.lab.host(name, &[(Net::Data, node_host_number(NODE))])?;
        let capture = Capture::with_filter(&node, Net::Data, SYN_FILTER)?;
        let mut router_hosts = Vec::new();
        for collector in Collector::first(case.router_count) {
            router_hosts.push(collector.create_host(&site.lab, &format!("{name}r"))?);
        }
        Ok(Self { case, node, router_hosts, capture })
    }

    fn collectors(&self) -> impl Iterator<Item = Collector> {
        Collector::first(self.case.router_count)
    }

    /// Measures how long vipcast takes to bind, advertise, withdraw and unbind the VIPs.
    fn measure_vipcast(&self, site: &Site, results: &mut Measurements) -> Result<()> {
        let addresses: Vec<String> = vips().iter().map(ToString::to_string).collect();
        let spec = site.spec(NODE, &[]).flag("address", addresses.join(","));
        let spec = collector::add_peers(spec, self.case.router_count);

        let start = clock::now();
        let vipcast = spec.start(&self.node)?;
        // Poll the log, because polling the kernel would slow down the binding.
        wait::until("all addresses to be bound", TIMEOUT, || {
            let bound_count = count_logged_bindings(&vipcast)?;
            ensure!(bound_count >= VIPS, "{bound_count} are bound");
            Ok(())
        })?;
        results.add(&TABLE_BIND, Program::Vipcast, millis_between(start, clock::now()));

        let routers = self.start_routers()?;
        let advertisement_ms = self.millis_until_full(&routers)?;
        results.add(self.case.advertisement, Program::Vipcast, advertisement_ms);
        results.add(self.case.memory, Program::Vipcast, resident_kib(&vipcast)?);

        let signalled_at = clock::now();
        vipcast.term()?;
        let withdrawal_ms = millis_until_empty(&routers, signalled_at)?;
        results.add(self.case.withdrawal, Program::Vipcast, withdrawal_ms);

        let status = vipcast.wait_exit(TIMEOUT)?;
        results.add(&TABLE_UNBIND, Program::Vipcast, millis_between(signalled_at, clock::now()));
        ensure!(status.success(), "vipcast exited with {status}");
        self.wait_unbound()
    }

    /// Measures how long gobgpd takes to advertise the same routes, and to withdraw them on command.
    fn measure_gobgpd(&self, results: &mut Measurements) -> Result<()> {
        let peers: Vec<IpAddr> = self.collectors().map(Collector::address).collect();
        let conf = RouterConfig { hold: collector::HOLD, ..baseline::conf(NODE, &peers, RouterKind::Bird.asn()) };
        let speaker = Router::start(RouterKind::Gobgpd, &self.node, conf)?;
        speaker.originate_all(node_ipv4(NODE), &vips())?;

        let routers = self.start_routers()?;
        let advertisement_ms = self.millis_until_full(&routers)?;
        results.add(self.case.advertisement, Program::Gobgpd, advertisement_ms);
        let processes = speaker.processes();
        let gobgpd = processes.first().context("gobgpd is not running")?;
        results.add(self.case.memory, Program::Gobgpd, resident_kib(gobgpd)?);

        let start = clock::now();
        speaker.delete_all()?;
        let withdrawal_ms = millis_until_empty(&routers, start)?;
        results.add(self.case.withdrawal, Program::Gobgpd, withdrawal_ms);
        speaker.stop()
    }

    fn start_routers(&self) -> Result<Vec<Router>> {
        // Block connections until all routers run, so that no measurement includes another router's startup.
        self.node.nft(REJECT_BGP_TABLE)?;
        let mut routers = Vec::new();
        for (collector, host) in self.collectors().zip(&self.router_hosts) {
            routers.push(collector.start(host, &[node_address(NODE)])?);
        }
        self.node.nft(DELETE_REJECT_BGP_TABLE)?;
        Ok(routers)
    }

    /// Waits until all routers have all routes. Returns the longest time from the node's SYN to a router's full table.
    fn millis_until_full(&self, routers: &[Router]) -> Result<f64> {
        let full_times = wait_route_count(routers, VIPS)?;
        let mut syns = self.capture.events()?;
        syns.retain(|event| event.kind == EventKind::Syn);

        let mut longest = 0.0_f64;
        for (collector, full_at) in self.collectors().zip(full_times) {
            // Earlier attempts were rejected, so the last SYN started the session.
            let syn = syns.iter().rfind(|syn| syn.to == collector.address() && syn.at < full_at);
            let syn = syn.context("the node did not connect")?;
            longest = longest.max(millis_between(syn.at, full_at));
        }
        Ok(longest)
    }

    fn wait_unbound(&self) -> Result<()> {
        wait::until("0 addresses on the node", TIMEOUT, || {
            let addresses = self.node.addresses("lo")?;
            let bound_count = addresses.iter().filter(|address| !address.is_loopback()).count();
            ensure!(bound_count == 0, "{bound_count} are bound");
            Ok(())
        })
    }
}

/// The number of addresses that vipcast has logged as bound. One line can report a batch.
fn count_logged_bindings(vipcast: &Process) -> Result<usize> {
    let mut bound_count = 0;
    for line in vipcast.logged(&event("address_bound")) {
        match field(&line, "count") {
            Some(count) => bound_count += count.parse::<usize>()?,
            None => bound_count += 1,
        }
    }
    Ok(bound_count)
}

/// Waits until no router has a route, and returns the time from `from` until the last table was empty.
fn millis_until_empty(routers: &[Router], from: Duration) -> Result<f64> {
    let empty_times = wait_route_count(routers, 0)?;
    let last_empty_at = empty_times.into_iter().max().unwrap_or(from);
    Ok(millis_between(from, last_empty_at))
}

/// Waits until every router has this many routes, and returns the time at which each reached that number.
fn wait_route_count(routers: &[Router], count: usize) -> Result<Vec<Duration>> {
    let mut reached_times: Vec<Option<Duration>> = vec![None; routers.len()];
    wait::until(&format!("{count} routes"), TIMEOUT, || {
        for (router, reached_at) in routers.iter().zip(&mut reached_times) {
            if reached_at.is_none() && router.count()? == count {
                *reached_at = Some(clock::now());
            }
        }
        ensure!(reached_times.iter().all(Option::is_some), "reached at {reached_times:?}");
        Ok(())
    })?;
    Ok(reached_times.into_iter().flatten().collect())
}
