//! A rolling upgrade of nodes that serve Services by ARP, and the rollback.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{MAIN_SLICE, neighbor_host, print_timing, wait_first_reply};
use crate::lan::AddressMonitor;
use crate::outcome::timing;
use crate::parts::api::{Api, LEASES};
use crate::parts::probe::Probe;
use crate::parts::release;
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::parts::vipcast::VipcastSpec;
use crate::support::services::observe::owners;
use crate::support::services::{SECOND_NEIGHBOR, WEB_HOST, lan_address, lan_spec};
use crate::wait::{self, TIMEOUT};
use crate::{clock, paths};

/// The longest dual ownership in one step.
const MAX_OVERLAP: Duration = Duration::from_millis(2500);
/// The longest gap between replies in a whole upgrade or rollback.
const MAX_OUTAGE: Duration = Duration::from_millis(500);
const PING_INTERVAL: Duration = Duration::from_millis(10);

/// Upgrades nodes that run without `--servicesElection`.
pub(super) fn one_lease(cluster: &mut Cluster) -> Result<()> {
    upgrade_and_roll_back(cluster, |spec| spec)
}

pub(super) fn with_election(cluster: &mut Cluster) -> Result<()> {
    upgrade_and_roll_back(cluster, |spec| spec.switch("servicesElection"))
}

/// Restarts one node after the other with the current build, then with the latest release. `configure` adds flags to
/// both.
fn upgrade_and_roll_back(cluster: &mut Cluster, configure: fn(VipcastSpec) -> VipcastSpec) -> Result<()> {
    let released = release::program()?;
    let start = |cluster: &mut Cluster, number: u8, program: &Path| {
        let spec = configure(lan_spec(cluster, number)?).program(program.to_owned());
        cluster.site.vipcast(number, &spec)
    };
    let monitor = AddressMonitor::watch(&cluster.site.lab)?;
    let addresses = [0, 1, 2, 3].map(|index| lan_address(WEB_HOST + index));
    create_services(&cluster.api(1)?, &addresses)?;

    let mut vipcasts = Vec::new();
    for number in 1..=3 {
        vipcasts.push(start(cluster, number, &released)?);
    }
    wait_settled(cluster, &addresses, &[1, 2, 3])?;

    let probes = start_probes(cluster, &addresses)?;

    for (phase, program) in [("upgrade", paths::vipcast()?), ("rollback", released)] {
        let started = clock::now();
        let mut longest_overlap = Duration::ZERO;
        for (vipcast, number) in vipcasts.iter_mut().zip(1..) {
            let from = clock::now();
            vipcast.term()?;
            vipcast.wait_exit(TIMEOUT)?;
            *vipcast = start(cluster, number, &program)?;
            vipcast.wait_log(&event("placement_active"), TIMEOUT)?;
            wait_settled(cluster, &addresses, &[number])?;
            let overlap =
                expect_brief_overlap(&monitor, &addresses, from).with_context(|| format!("{phase} of n{number}"))?;
            longest_overlap = longest_overlap.max(overlap);
        }

        let mut outage = Duration::ZERO;
        for probe in &probes {
            outage = outage.max(probe.longest_gap(started, clock::now())?);
        }
        print_timing(&format!("{phase}: longest outage"), outage);
        print_timing(&format!("{phase}: longest dual ownership in one step"), longest_overlap);
        timing!(outage < MAX_OUTAGE, "the {phase} caused an outage of {outage:?}");
    }
    Ok(())
}

/// Pings the first two addresses, one of each traffic policy, and waits for their first replies.
fn start_probes(cluster: &mut Cluster, addresses: &[IpAddr]) -> Result<Vec<Probe>> {
    // Each probe needs its own host, because ping receives the replies to every other ping on that host.
    let hosts = [neighbor_host(&mut cluster.site)?, cluster.site.host("neighbour2", SECOND_NEIGHBOR)?];
    let mut probes = Vec::new();
    for (host, &address) in hosts.iter().zip(addresses) {
        probes.push(Probe::start(host, address, PING_INTERVAL)?);
    }
    for probe in &probes {
        wait_first_reply(probe)?;
    }
    Ok(probes)
}

/// Checks the dual ownership of each address since `from`, and returns the longest.
fn expect_brief_overlap(monitor: &AddressMonitor, addresses: &[IpAddr], from: Duration) -> Result<Duration> {
    let mut longest = Duration::ZERO;
    for &address in addresses {
        let overlap = monitor.dual_owned_for(address, from)?;
        ensure!(overlap < MAX_OVERLAP, "two nodes had {address} for {overlap:?}");
        longest = longest.max(overlap);
    }
    Ok(longest)
}

/// Creates a Service for each address. The second has the traffic policy `Local`.
fn create_services(api: &Api, addresses: &[IpAddr]) -> Result<()> {
    for (address, policy) in addresses.iter().zip(["Cluster", "Local", "Cluster", "Cluster"]) {
        let name = format!("web-{address}").replace('.', "-");
        let policy = json!({"externalTrafficPolicy": policy});
        let service = Service::create(api, &name, &[(ADDRESSES, &address.to_string())], &policy)?;
        service.set_endpoints(MAIN_SLICE, &[ready_on("n1"), ready_on("n2"), ready_on("n3")])?;
    }
    Ok(())
}

/// Waits until these nodes are healthy candidates, and every address has had one owner for a second.
fn wait_settled(cluster: &Cluster, addresses: &[IpAddr], nodes: &[u8]) -> Result<()> {
    wait::until("a healthy candidate and one owner per address", TIMEOUT, || {
        for number in nodes {
            // A node publishes its health in its candidate Lease, where `fit` means healthy.
            let lease = cluster.api(1)?.lease_at(&format!("{LEASES}/plndr-svcs-lock.n{number}"))?;
            let is_healthy = lease.is_some_and(|lease| lease.annotation("vipcast.io/fitness") == Some("fit"));
            ensure!(is_healthy, "n{number} is not healthy");
        }

        wait::holds("one owner per address", Duration::from_secs(1), || {
            let all_owners = addresses.iter().map(|address| owners(cluster, *address)).collect::<Result<Vec<_>>>()?;
            ensure!(all_owners.iter().all(|owners| owners.len() == 1), "the owners are {all_owners:?}");
            Ok(())
        })
    })
}
