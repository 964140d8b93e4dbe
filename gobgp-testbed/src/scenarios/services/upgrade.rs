//! A rolling upgrade from the release before placement, and the rollback.

use super::lan::{lan_spec, owners};
use super::*;
use crate::lan::AddressMonitor;
use crate::outcome::{skip, timing};
use crate::paths;

/// The longest dual ownership in one step: a handover, or the fallback from placement to leases.
const MAX_OVERLAP: Duration = Duration::from_millis(2500);

pub(super) fn one_lease(cluster: &mut Cluster) -> Result<()> {
    roll(cluster, |spec| spec)
}

pub(super) fn with_election(cluster: &mut Cluster) -> Result<()> {
    roll(cluster, |spec| spec.switch("servicesElection"))
}

fn roll(cluster: &mut Cluster, configure: fn(Spec) -> Spec) -> Result<()> {
    let Ok(previous) = paths::cached("vipcast-previous") else {
        return skip("the previous release was not built, because this checkout lacks its commit");
    };
    let api = cluster.api(1)?;
    let monitor = AddressMonitor::watch(&cluster.site.lab)?;
    let addresses = [76, 77, 78, 79].map(|host_number| IpAddr::V4(Net::Data.v4(host_number)));
    for (address, policy) in addresses.iter().zip(["Cluster", "Local", "Cluster", "Cluster"]) {
        let name = format!("web-{address}").replace('.', "-");
        let policy = json!({"externalTrafficPolicy": policy});
        let service = Service::create(&api, &name, &[(ADDRESSES, &address.to_string())], &policy)?;
        service.set_endpoints("a", &[("n1", true, true), ("n2", true, true), ("n3", true, true)])?;
    }

    let start = |cluster: &mut Cluster, number, is_previous: bool| {
        let spec = configure(lan_spec(cluster, number)?);
        cluster.site.vipcast(number, &if is_previous { spec.program(previous.clone()) } else { spec })
    };
    let mut vipcasts = (1..=3).map(|number| start(cluster, number, true)).collect::<Result<Vec<_>>>()?;
    wait_settled(cluster, &addresses, &[1, 2, 3])?;

    let hosts = [cluster.site.host("neighbour", 70)?, cluster.site.host("neighbour2", 71)?];
    let probes =
        hosts.iter().zip(addresses).map(|(host, address)| Probe::start(host, address, Duration::from_millis(10)));
    let probes = probes.collect::<Result<Vec<_>>>()?;
    for probe in &probes {
        wait::until("an answer", TIMEOUT, || probe.replies()?.first().copied().context("no reply yet"))?;
    }

    for (phase, is_previous) in [("upgrade", false), ("rollback", true)] {
        let started = clock::now();
        let mut longest = Duration::ZERO;
        for (vipcast, number) in vipcasts.iter_mut().zip(1..) {
            let from = clock::now();
            vipcast.term()?;
            vipcast.wait_exit(TIMEOUT)?;
            *vipcast = start(cluster, number, is_previous)?;
            if !is_previous && number == 3 {
                vipcast.wait_log(&event("placement_active"), TIMEOUT)?;
            }
            wait_settled(cluster, &addresses, &[number])?;
            for address in addresses {
                longest = longest.max(monitor.dual_owned_for(address, from)?);
                ensure!(longest < MAX_OVERLAP, "{phase} of n{number}: two nodes had {address} for {longest:?}");
            }
        }
        let outages =
            probes.iter().map(|probe| probe.longest_gap(started, clock::now())).collect::<Result<Vec<_>>>()?;
        let outage = outages.into_iter().max().unwrap_or_default();
        print_timing(&format!("{phase}: longest outage"), outage);
        print_timing(&format!("{phase}: longest dual ownership in one step"), longest);
        timing!(outage < Duration::from_millis(500), "the {phase} caused an outage of {outage:?}");
    }
    Ok(())
}

/// Waits until these nodes are healthy candidates, and every address has had one owner for a second.
fn wait_settled(cluster: &Cluster, addresses: &[IpAddr], nodes: &[u8]) -> Result<()> {
    wait::until("a healthy candidate and one owner per address", TIMEOUT, || {
        for number in nodes {
            let lease = cluster.api(1)?.lease_at(&format!("{LEASES}/plndr-svcs-lock.n{number}"))?;
            ensure!(
                lease.is_some_and(|lease| lease.annotation("vipcast.io/fitness") == Some("fit")),
                "n{number} is not healthy"
            );
        }
        wait::holds("one owner per address", Duration::from_secs(1), || {
            let all = addresses.iter().map(|address| owners(cluster, *address)).collect::<Result<Vec<_>>>()?;
            ensure!(all.iter().all(|owners| owners.len() == 1), "the owners are {all:?}");
            Ok(())
        })
    })
}
