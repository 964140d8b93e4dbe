//! Measures egress: throughput against plain masquerading, the delay of a new pod's rule, and failover.

use std::net::SocketAddr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::metrics::{
    EGRESS_FAILOVER, EGRESS_FORWARDED, EGRESS_MASQUERADED, EGRESS_OWNER, EGRESS_RATIO, EGRESS_RULE, Measurements,
    Program,
};
use super::{RUNS, TIMEOUT, millis};
use crate::cluster::Cluster;
use crate::heartbeats::{Role, wait_ready};
use crate::lab::{node_address, node_address6};
use crate::parts::egress::{ALL_NODES, AnnounceMode, EGRESS, EgressFixture, server, wait_sources};
use crate::parts::pods::{Pod, set_endpoints};
use crate::parts::service::{Service, ready_on};
use crate::parts::source_server::{self, PORT};
use crate::{clock, wait};

/// The size of one transfer.
const MEBIBYTES: u32 = 2048;
const MEGABITS_PER_MEBIBYTE: f64 = 8.388_608;
/// The timeout of a connection attempt, which is the resolution of the delays.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(10);

pub(super) fn measure(cluster: &mut Cluster, results: &mut Measurements) -> Result<()> {
    for mode in [AnnounceMode::Arp, AnnounceMode::Bgp] {
        println!("  {mode:?}");
        let fixture = EgressFixture::start(cluster, mode)?;
        // n2 is the preferred owner of the address.
        let local = fixture.network.pod(cluster, 2, 5)?;
        let remote = fixture.network.pod(cluster, 3, 5)?;
        let annotations = [
            (EGRESS, "true"),
            (ALL_NODES, "true"),
            ("vipcast.io/preferred-nodes", "n2,n1"),
            ("vipcast.io/fail-back", "true"),
        ];
        let web = fixture.service(cluster, &annotations)?;
        set_endpoints(&web, PORT, &[&local, &remote], true)?;
        fixture.vipcast(cluster, 1)?;
        fixture.vipcast(cluster, 3)?;

        for run in 1..=RUNS {
            let owner = fixture.vipcast(cluster, 2)?;
            wait_ready(&owner, Role::ServiceOwner, 2, TIMEOUT)?;
            wait_sources(&local, fixture.vips)?;
            wait_sources(&remote, fixture.vips)?;
            if mode == AnnounceMode::Arp {
                measure_throughput(&fixture, &web, &local, &remote, results)?;
                measure_new_pod(&fixture, &web, &local, &remote, results)?;
            }

            // Spreads the failures over the heartbeat interval.
            sleep(Duration::from_millis(1000 + 20 * u64::from(run)));
            let from = clock::now();
            // A running owner would notice that its first link is gone, and give up fast failover over the second.
            owner.freeze()?;
            cluster.site.lab.power_off(cluster.site.node(2)?)?;
            owner.kill();
            let recovered = first_translated(&fixture, &remote)?;
            let metric = if mode == AnnounceMode::Arp { &EGRESS_FAILOVER[0] } else { &EGRESS_FAILOVER[1] };
            results.add(metric, Program::Vipcast, millis(from, recovered));

            cluster.site.lab.power_on_all()?;
            fixture.network.add_routes()?;
        }
        drop(fixture);
        cluster.reset()?;
    }
    Ok(())
}

/// Compares the same pod with egress and without any of its rules.
fn measure_throughput(
    fixture: &EgressFixture,
    web: &Service,
    local: &Pod,
    remote: &Pod,
    results: &mut Measurements,
) -> Result<()> {
    let set_egress =
        |value: Option<&str>| web.patch(&json!({"metadata": {"annotations": {EGRESS: value, ALL_NODES: value}}}));

    let translated = megabits_per_second(local)?;
    let forwarded = megabits_per_second(remote)?;
    results.add(&EGRESS_FORWARDED, Program::Vipcast, forwarded);

    set_egress(None)?;
    wait_sources(local, [node_address(2), node_address6(2)])?;
    let masqueraded = megabits_per_second(local)?;
    results.add(&EGRESS_OWNER, Program::Vipcast, translated);
    results.add(&EGRESS_MASQUERADED, Program::Vipcast, masqueraded);
    results.add(&EGRESS_RATIO, Program::Vipcast, 100.0 * translated / masqueraded);

    set_egress(Some("true"))?;
    wait_sources(remote, fixture.vips)
}

/// The throughput of one upload from a pod.
fn megabits_per_second(pod: &Pod) -> Result<f64> {
    let from = clock::now();
    source_server::transfer(&pod.host, server()[0], MEBIBYTES)?;
    Ok(f64::from(MEBIBYTES) * MEGABITS_PER_MEBIBYTE / clock::since(from).as_secs_f64())
}

/// Adds a running pod on another node to the endpoints. The time includes the API request.
fn measure_new_pod(
    fixture: &EgressFixture,
    web: &Service,
    local: &Pod,
    remote: &Pod,
    results: &mut Measurements,
) -> Result<()> {
    set_endpoints(web, PORT, &[local], true)?;
    wait_sources(remote, [node_address(3), node_address6(3)])?;

    let addresses = [local, remote].map(|pod| pod.addresses[0].to_string());
    let from = clock::now();
    let address = |index: usize| addresses.get(index).cloned().unwrap_or_default();
    let not_ready = ("n3", false, false);
    web.set_backends("v4", PORT, address, &[ready_on("n2"), not_ready])?;
    let translated = first_translated(fixture, remote)?;
    results.add(&EGRESS_RULE, Program::Vipcast, millis(from, translated));

    set_endpoints(web, PORT, &[local, remote], true)
}

/// The time at which a new connection first arrives with the Service's address.
fn first_translated(fixture: &EgressFixture, pod: &Pod) -> Result<Duration> {
    wait::until("a connection from the Service's address", TIMEOUT, || {
        let (_, source) = source_server::connect(&pod.host, SocketAddr::new(server()[0], PORT), CONNECT_TIMEOUT)
            .context("no response")?;
        ensure!(source == fixture.vips[0], "the source address is {source}");
        Ok(clock::now())
    })
}
