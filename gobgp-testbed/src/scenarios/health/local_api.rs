//! In anycast mode with the default health check, each node's route follows its own API server.

use anyhow::{Result, ensure};

use super::fixture::spec_with_default_check;
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{
    DEBUG_LEVEL, LO, NetworkChange, SessionWatch, VIP_ADDRESS, counted_packets, print_timing, start_multipath_router,
    timed, wait_equal,
};
use crate::host::Host;
use crate::parts::apiserver::PORT;
use crate::parts::router::RouterKind;
use crate::wait::{self, TIMEOUT};

/// The nodes whose API servers are killed and frozen.
const KILLED_NODE: u8 = 1;
const FROZEN_NODE: u8 = 2;
const BOTH_NODES: [u8; 2] = [KILLED_NODE, FROZEN_NODE];
/// How many health checks show that their connection is reused.
const OBSERVED_CHECKS: u64 = 4;

/// n1's API server is killed and restarted, and n2's is frozen and thawed. The BGP sessions stay up.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let bird = start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let mut vipcasts = Vec::new();
    for number in BOTH_NODES {
        let spec = spec_with_default_check(cluster, number, &[&bird])?.flag("log", DEBUG_LEVEL);
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }
    wait_equal(&bird, &BOTH_NODES)?;

    let sessions: Vec<SessionWatch<'_>> =
        vipcasts.iter().map(|vipcast| SessionWatch::new(vipcast, bird.kind().address())).collect();
    // The certificate is read once, on a connection of its own.
    for vipcast in &vipcasts {
        vipcast.wait_log(&event("certificate_read"), TIMEOUT)?;
    }
    expect_connection_reuse(cluster.site.node(KILLED_NODE)?)?;

    // A killed server refuses the checks.
    let killed_at = clock::now();
    cluster.server(KILLED_NODE)?.kill();
    wait_equal(&bird, &[FROZEN_NODE])?;
    print_timing("API server killed to no route", clock::since(killed_at));
    let node = cluster.site.node(KILLED_NODE)?.clone();
    wait::until("the address to be unbound", TIMEOUT, || node.expect_unbound(LO, VIP_ADDRESS))?;

    cluster.server(KILLED_NODE)?.restart()?;
    cluster.server(KILLED_NODE)?.wait_ready(TIMEOUT * 4)?;
    let ready_at = clock::now();
    wait_equal(&bird, &BOTH_NODES)?;
    print_timing("API server ready to the route", clock::since(ready_at));

    // A frozen server lets them time out.
    let server = cluster.server(FROZEN_NODE)?;
    timed("API server frozen to no route", || server.process()?.freeze(), || wait_equal(&bird, &[KILLED_NODE]))?;
    timed("API server thawed to the route", || server.process()?.thaw(), || wait_equal(&bird, &BOTH_NODES))?;
    sessions.iter().try_for_each(SessionWatch::expect_unchanged)
}

/// Checks that successful health checks open no new connections.
fn expect_connection_reuse(node: &Host) -> Result<()> {
    // A SYN opens a connection, and a segment with PSH carries a request.
    let to_server = format!("ip daddr 127.0.0.1 tcp dport {PORT}");
    let chains = format!(
        "counter connections {{ }}; counter requests {{ }}; chain out {{ type filter hook output priority 0; \
         {to_server} tcp flags & (syn|ack) == syn counter name connections; \
         {to_server} tcp flags & psh == psh counter name requests; }}"
    );
    let _counters = NetworkChange::table(node, &chains)?;

    let requests = wait::until("several health checks", TIMEOUT, || {
        let requests = counted_packets(node, "scenario", "requests")?;
        ensure!(requests >= OBSERVED_CHECKS, "{requests} requests");
        Ok(requests)
    })?;

    let new_connections = counted_packets(node, "scenario", "connections")?;
    println!("    figure: {requests} requests on {new_connections} new connections");
    ensure!(new_connections == 0, "{new_connections} connections were made for {requests} checks");
    Ok(())
}
