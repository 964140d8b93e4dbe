//! Measures egress: throughput against plain masquerading, the delay of a new pod's rule, and failover.
//!
//! With egress, the connections of a Service's pods leave the cluster with the Service's address as their source. The
//! node that owns the address translates them, and other nodes forward their pods' traffic to it. A server outside the
//! cluster reports the source address that it sees.

use std::net::{IpAddr, SocketAddr};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::measurements::{Measurements, Program};
use super::metrics::{
    EGRESS_FAILOVER_ARP, EGRESS_FAILOVER_BGP, EGRESS_FORWARDED, EGRESS_MASQUERADED, EGRESS_NEW_ENDPOINT, EGRESS_OWNER,
    EGRESS_RATIO,
};
use super::statistics::millis_between;
use super::{RUNS, TIMEOUT};
use crate::cluster::Cluster;
use crate::heartbeats::{MAX_SUCCESSORS, Role, wait_ready};
use crate::lab::{node_address, node_address6};
use crate::parts::egress::{ALL_NODES, AnnounceMode, EGRESS, EgressFixture, server, wait_sources};
use crate::parts::pods::{IPV4_SLICE, Pod, set_ready_endpoints};
use crate::parts::service::{Service, not_ready_on, ready_on};
use crate::parts::source_server::{self, PORT};
use crate::process::Process;
use crate::{clock, wait};

/// The size of one transfer.
const MEBIBYTES: u32 = 2048;
const MEGABITS_PER_MEBIBYTE: f64 = 8.388_608;
/// The timeout of a connection attempt, which is the resolution of the delays.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(10);
/// The last part of each pod's addresses.
const POD_HOST: u8 = 5;
/// The node that owns the address, except after its power loss.
const OWNER_NODE: u8 = 2;
/// The node that takes the address over.
const SUCCESSOR_NODE: u8 = 1;
/// The node whose pod reaches the server through the owner.
const REMOTE_NODE: u8 = 3;
/// The shortest pause before a power loss.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// Each run pauses this much longer, to spread the failures over the heartbeat interval.
const PHASE: Duration = Duration::from_millis(20);
/// Egress for pods on all nodes. The address returns to n2 after each failover, so that every run starts alike.
const ANNOTATIONS: [(&str, &str); 4] =
    [(EGRESS, "true"), (ALL_NODES, "true"), ("vipcast.io/preferred-nodes", "n2,n1"), ("vipcast.io/fail-back", "true")];

/// An egress Service with two pods. n2 is the preferred owner of its address.
struct Workload<'a> {
    fixture: &'a EgressFixture,
    service: &'a Service,
    /// The pod on n2.
    local_pod: &'a Pod,
    /// The pod on n3, whose traffic is forwarded to the owner.
    remote_pod: &'a Pod,
}

pub(super) fn measure(cluster: &mut Cluster, results: &mut Measurements) -> Result<()> {
    for mode in [AnnounceMode::Arp, AnnounceMode::Bgp] {
        println!("  {mode:?}");
        let fixture = EgressFixture::start(cluster, mode)?;
        let local_pod = fixture.network.pod(cluster, OWNER_NODE, POD_HOST)?;
        let remote_pod = fixture.network.pod(cluster, REMOTE_NODE, POD_HOST)?;
        let service = fixture.service(cluster, &ANNOTATIONS)?;
        set_ready_endpoints(&service, PORT, &[&local_pod, &remote_pod])?;
        // The owner's vipcast is killed in every run, so each run starts its own.
        fixture.vipcast(cluster, SUCCESSOR_NODE)?;
        fixture.vipcast(cluster, REMOTE_NODE)?;

        let workload =
            Workload { fixture: &fixture, service: &service, local_pod: &local_pod, remote_pod: &remote_pod };
        for run in 1..=RUNS {
            workload.measure_run(cluster, mode, run, results)?;
        }
        drop(fixture);
        cluster.reset()?;
    }
    Ok(())
}

impl Workload<'_> {
    /// Starts vipcast on the owner and takes the measurements. The last is a power loss, after which the node is
    /// reconnected for the next run.
    fn measure_run(
        &self,
        cluster: &mut Cluster,
        mode: AnnounceMode,
        run: u32,
        results: &mut Measurements,
    ) -> Result<()> {
        let owner = self.fixture.vipcast(cluster, OWNER_NODE)?;
        wait_ready(&owner, Role::ServiceOwner, MAX_SUCCESSORS, TIMEOUT)?;
        wait_sources(self.local_pod, self.fixture.vips)?;
        wait_sources(self.remote_pod, self.fixture.vips)?;
        // Only the failover is reported per mode, so the rest is measured once.
        if mode == AnnounceMode::Arp {
            self.measure_throughput(results)?;
            self.measure_new_pod(results)?;
        }

        sleep(SETTLE_TIME + PHASE * run);
        let metric = match mode {
            AnnounceMode::Arp => &EGRESS_FAILOVER_ARP,
            AnnounceMode::Bgp => &EGRESS_FAILOVER_BGP,
        };
        let failover_ms = self.measure_failover(cluster, &owner)?;
        results.add(metric, Program::Vipcast, failover_ms);

        // The power loss has deleted the node's links, and with them its routes.
        cluster.site.lab.power_on_all()?;
        self.fixture.network.add_routes()
    }

    /// Powers off n2, and returns the milliseconds until the remote pod connects through the next owner.
    fn measure_failover(&self, cluster: &Cluster, owner: &Process) -> Result<f64> {
        let from = clock::now();
        // A running owner would notice that its first link is gone, and give up fast failover over the second.
        owner.freeze()?;
        cluster.site.lab.power_off(cluster.site.node(OWNER_NODE)?)?;
        owner.kill();
        let recovered_at = self.wait_remote_translated()?;
        Ok(millis_between(from, recovered_at))
    }

    /// Compares the same pod with egress and without any of its rules.
    fn measure_throughput(&self, results: &mut Measurements) -> Result<()> {
        let translated_rate = measure_megabits_per_second(self.local_pod)?;
        let forwarded_rate = measure_megabits_per_second(self.remote_pod)?;
        results.add(&EGRESS_FORWARDED, Program::Vipcast, forwarded_rate);

        self.disable_egress()?;
        wait_sources(self.local_pod, node_addresses(OWNER_NODE))?;
        let masqueraded_rate = measure_megabits_per_second(self.local_pod)?;
        results.add(&EGRESS_OWNER, Program::Vipcast, translated_rate);
        results.add(&EGRESS_MASQUERADED, Program::Vipcast, masqueraded_rate);
        results.add(&EGRESS_RATIO, Program::Vipcast, 100.0 * translated_rate / masqueraded_rate);

        self.enable_egress()?;
        wait_sources(self.remote_pod, self.fixture.vips)
    }

    fn enable_egress(&self) -> Result<()> {
        self.service.patch(&json!({"metadata": {"annotations": {EGRESS: "true", ALL_NODES: "true"}}}))
    }

    /// Removes both annotations: in a merge patch, `null` deletes a key.
    fn disable_egress(&self) -> Result<()> {
        self.service.patch(&json!({"metadata": {"annotations": {EGRESS: null, ALL_NODES: null}}}))
    }

    /// Adds a running pod on another node to the endpoints. The time includes the API request.
    fn measure_new_pod(&self, results: &mut Measurements) -> Result<()> {
        set_ready_endpoints(self.service, PORT, &[self.local_pod])?;
        wait_sources(self.remote_pod, node_addresses(REMOTE_NODE))?;

        let addresses = [self.local_pod, self.remote_pod].map(|pod| pod.ipv4().to_string());
        let address_of = |index: usize| addresses.get(index).cloned().unwrap_or_default();
        let [owner_name, remote_name] = [OWNER_NODE, REMOTE_NODE].map(|node| format!("n{node}"));
        // A pod that has just started is not ready, and its traffic must be translated nevertheless.
        let endpoints = [ready_on(&owner_name), not_ready_on(&remote_name)];

        let from = clock::now();
        self.service.set_backends(IPV4_SLICE, PORT, address_of, &endpoints)?;
        let translated_at = self.wait_remote_translated()?;
        results.add(&EGRESS_NEW_ENDPOINT, Program::Vipcast, millis_between(from, translated_at));

        set_ready_endpoints(self.service, PORT, &[self.local_pod, self.remote_pod])
    }

    /// Returns the time at which a new connection of the remote pod first arrives with the Service's address.
    fn wait_remote_translated(&self) -> Result<Duration> {
        let [server_ipv4, _] = server();
        let target = SocketAddr::new(server_ipv4, PORT);
        let [service_ipv4, _] = self.fixture.vips;
        wait::until("a connection from the Service's address", TIMEOUT, || {
            let (_, source) =
                source_server::connect(&self.remote_pod.host, target, CONNECT_TIMEOUT).context("no response")?;
            ensure!(source == service_ipv4, "the source address is {source}");
            Ok(clock::now())
        })
    }
}

/// The addresses to which a node masquerades its pods without egress.
fn node_addresses(number: u8) -> [IpAddr; 2] {
    [node_address(number), node_address6(number)]
}

/// The throughput of one upload from a pod.
fn measure_megabits_per_second(pod: &Pod) -> Result<f64> {
    let [server_ipv4, _] = server();
    let from = clock::now();
    source_server::transfer(&pod.host, server_ipv4, MEBIBYTES)?;
    Ok(f64::from(MEBIBYTES) * MEGABITS_PER_MEBIBYTE / clock::since(from).as_secs_f64())
}
