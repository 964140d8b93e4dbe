//! Services in BGP mode stay advertised while nodes restart or the control-plane lease is lost.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{
    MAIN_SLICE, SessionWatch, VIP_ADDRESS, host_prefix, print_timing, start_multipath_router, wait_first_reply,
};
use crate::lab::node_address;
use crate::outcome::timing;
use crate::parts::api::LEASE;
use crate::parts::probe::Probe;
use crate::parts::router::{Router, RouterKind};
use crate::parts::service::{Service, ready_on};
use crate::process::Process;
use crate::site::PREFIX;
use crate::support::services::observe::{status_document, wait_nodes};
use crate::support::services::{WEB_IP, spec};
use crate::wait::{self, TIMEOUT};

const PING_INTERVAL: Duration = Duration::from_millis(2);
/// The longest gap between replies during a rolling restart.
const OUTAGE_BOUND: Duration = Duration::from_millis(500);
/// The age up to which a reply shows who answers now.
const RECENT_REPLY_AGE: Duration = Duration::from_millis(200);
/// The node that has no local API server in [`hybrid`].
const WORKER: u8 = 3;

/// Restarts and kills nodes while a client pings a Service whose address all three have bound.
pub(super) fn rolling(cluster: &mut Cluster) -> Result<()> {
    let bird = start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let address = VIP_ADDRESS;
    let api = cluster.api(1)?;
    let web = Service::at(&api, "web", &address.to_string())?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;

    let mut vipcasts = Vec::new();
    for number in 1..=3 {
        vipcasts.push(start_node_with_bound_addresses(cluster, &bird, number)?);
    }
    wait_nodes(&bird, &address.to_string(), &[1, 2, 3])?;
    let probe = Probe::start(&cluster.site.lab.client, address, PING_INTERVAL)?;
    wait_first_reply(&probe)?;

    // Restart one node after the other.
    let from = clock::now();
    for (vipcast, number) in vipcasts.iter_mut().zip(1..) {
        vipcast.term()?;
        vipcast.wait_exit(TIMEOUT)?;
        *vipcast = start_node_with_bound_addresses(cluster, &bird, number)?;
        wait_nodes(&bird, &address.to_string(), &[1, 2, 3])?;
    }

    let outage = probe.longest_gap(from, clock::now())?;
    print_timing("longest outage during a rolling restart", outage);
    timing!(outage < OUTAGE_BOUND, "the outage lasted {outage:?}");

    // Kill n1. Its session closes, so the router uses the other nodes.
    let from = clock::now();
    vipcasts.first().context("no vipcast")?.kill();
    wait_nodes(&bird, &address.to_string(), &[2, 3])?;
    wait::until("another node to answer", TIMEOUT, || {
        let replies = probe.replies_by_node(clock::now().saturating_sub(RECENT_REPLY_AGE))?;
        ensure!(replies.keys().any(|node| *node != Some(1)), "the recent replies came from {replies:?}");
        Ok(())
    })?;
    print_timing("longest outage after killing one node", probe.longest_gap(from, clock::now())?);
    web.delete()
}

/// Starts a BGP node that binds the addresses that it advertises.
fn start_node_with_bound_addresses(cluster: &mut Cluster, router: &Router, number: u8) -> Result<Rc<Process>> {
    let spec = spec(cluster, number, &[router])?.switch("bgpAttachIPToInterface");
    cluster.site.vipcast(number, &spec)
}

/// Only the leader advertises the control-plane VIP. All nodes, including a worker, advertise the Service regardless of
/// that lease.
pub(super) fn hybrid(cluster: &mut Cluster) -> Result<()> {
    let bird = start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let api = cluster.api(1)?;
    let web = Service::at(&api, "web", WEB_IP)?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    let mut vipcasts = Vec::new();
    for number in 1..=3 {
        let mut spec = cluster.spec(number, &[&bird])?.switch("services");
        if number == WORKER {
            // Nothing listens on port 1, so the health check is refused.
            spec = spec.flag("controlPlaneHealthCheckAddress", "https://127.0.0.1:1/readyz");
        }
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }

    wait_nodes(&bird, WEB_IP, &[1, 2, 3])?;
    let leader = cluster.wait_leader(TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(leader), TIMEOUT)?;
    wait::until("n3 to serve only Services", TIMEOUT, || {
        let status = status_document(cluster.site.node(WORKER)?)?;
        let state = status.pointer("/fitness/state");
        ensure!(state == Some(&json!("services-only")), "the state is {state:?}");
        Ok(())
    })?;
    let watches: Vec<SessionWatch<'_>> =
        vipcasts.iter().map(|vipcast| SessionWatch::new(vipcast, RouterKind::Bird.address())).collect();

    // Another program takes the lease, for longer than the scenario runs.
    let rival_lease = json!({"spec": {"holderIdentity": "rival", "leaseDurationSeconds": 600, "leaseTransitions": 99}});
    api.merge(LEASE, &rival_lease)?;
    wait::until("the control plane's route to be withdrawn", TIMEOUT, || {
        let paths = bird.paths(PREFIX)?;
        ensure!(paths.is_empty(), "the router has {paths:?}");
        Ok(())
    })?;

    // The Service's routes and the sessions were not interrupted even briefly.
    wait_nodes(&bird, WEB_IP, &[1, 2, 3])?;
    watches.iter().try_for_each(SessionWatch::expect_unchanged)?;
    for vipcast in &vipcasts {
        vipcast.never_logged(&event("route_withdrawn").field("prefix", host_prefix(WEB_IP)))?;
    }

    web.delete()
}
