//! BIRD refuses a peer for its `error wait time` after a session error. vipcast must never cause one in normal
//! operation.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::clock;
use crate::cluster::Cluster;
use crate::expect::{SessionWatch, fence, print_timing, timed, wait_only_route};
use crate::lab::{Cut, Net, node_address};
use crate::parts::router::{Router, RouterConfig, RouterKind, Session};
use crate::process::Process;
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// The number of graceful shutdowns: two for each node.
const ROUNDS: u32 = 4;
/// The bound for BIRD to accept a peer again. Its error wait would last at least 60 s.
const PASSIVE_BOUND: Duration = Duration::from_secs(10);

/// The running vipcast processes by node number.
type Vipcasts = BTreeMap<u8, Rc<Process>>;

/// The other one of n1 and n2.
fn other_node(node: u8) -> u8 {
    if node == 1 { 2 } else { 1 }
}

fn vipcast_on(vipcasts: &Vipcasts, node: u8) -> Result<&Process> {
    vipcasts.get(&node).map(Rc::as_ref).with_context(|| format!("n{node} runs no vipcast"))
}

/// No graceful operation triggers BIRD's default `error wait time` of at least 60 s.
pub(crate) fn bird_error_wait(cluster: &mut Cluster) -> Result<()> {
    let config = RouterConfig { default_error_wait: true, ..RouterConfig::new(RouterKind::Bird) };
    let bird = cluster.site.router(RouterKind::Bird, config)?;
    let n1_spec = cluster.spec(1, &[&bird])?;
    let n2_spec = cluster.spec(2, &[&bird])?;

    let mut vipcasts = BTreeMap::new();
    for (number, spec) in [(1, &n1_spec), (2, &n2_spec)] {
        vipcasts.insert(number, cluster.site.vipcast(number, spec)?);
        bird.wait_established(node_address(number), TIMEOUT)?;
    }

    // The nodes take turns: the leader shuts down, and its next process must be accepted at once.
    for round in 1..=ROUNDS {
        let holder = cluster.wait_leader(TIMEOUT)?;
        shut_down_gracefully(cluster, &bird, holder, &vipcasts)?;
        let spec = if holder == 1 { &n1_spec } else { &n2_spec };
        let start = clock::now();
        vipcasts.insert(holder, cluster.site.vipcast(holder, spec)?);
        bird.wait_established(node_address(holder), TIMEOUT)?;
        let label = format!("round {round}: start of the former leader n{holder} to Established in BIRD");
        print_timing(&label, clock::since(start));
    }

    partition_leader_from_api(cluster, &bird, &vipcasts)?;

    // SIGKILL only closes the TCP connection, which BIRD does not count as an error either.
    vipcasts.remove(&1).context("n1 runs no vipcast")?.kill();
    wait::until("BIRD to notice the closed connection", TIMEOUT, || {
        ensure!(!bird.session(node_address(1))?.established, "the session is still up");
        Ok(())
    })?;
    timed(
        "start after kill -9 to Established in BIRD",
        || cluster.site.vipcast(1, &n1_spec).map(drop),
        || bird.wait_established(node_address(1), TIMEOUT),
    )?;
    Ok(())
}

/// The leader hands over and closes its session with a Cease. The other node's session is unaffected.
fn shut_down_gracefully(cluster: &Cluster, bird: &Router, holder: u8, vipcasts: &Vipcasts) -> Result<()> {
    let successor = other_node(holder);
    bird.wait_best(PREFIX, node_address(holder), TIMEOUT)?;
    let session = SessionWatch::new(vipcast_on(vipcasts, successor)?, bird.kind().address());

    vipcast_on(vipcasts, holder)?.terminate(TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(successor), TIMEOUT)?;
    cluster.wait_holder(&format!("n{successor}"), Duration::ZERO)?;
    session.expect_unchanged()?;
    expect_no_error_wait(bird, holder)
}

/// Partitions the leader from the API beyond its renew deadline. The Lease moves, and the session stays up.
fn partition_leader_from_api(cluster: &Cluster, bird: &Router, vipcasts: &Vipcasts) -> Result<()> {
    let holder = cluster.wait_leader(TIMEOUT)?;
    let session = SessionWatch::new(vipcast_on(vipcasts, holder)?, bird.kind().address());
    bird.wait_best(PREFIX, node_address(holder), TIMEOUT)?;
    let node = cluster.site.node(holder)?;
    let successor_address = node_address(other_node(holder));

    cluster.site.lab.cut(node, Net::Management, Cut::Both)?;
    bird.wait_best(PREFIX, successor_address, TIMEOUT)?;
    cluster.site.lab.heal(node, Net::Management, Cut::Both)?;

    // The former leader has withdrawn its route, and only that of the current term remains.
    // After so many moves, its MED may return to rest meanwhile.
    wait::until("the route that the Lease records", TIMEOUT, || {
        let med = wait_only_route(bird, other_node(holder))?;
        ensure!(med == fence(cluster)?.med, "BIRD has MED {med}");
        Ok(())
    })?;
    session.expect_unchanged().context("losing the Lease reset the session")
}

/// Checks that BIRD is ready to accept the node again instead of waiting out an error timer.
fn expect_no_error_wait(bird: &Router, node: u8) -> Result<()> {
    wait::until("BIRD to wait for the peer again", PASSIVE_BOUND, || {
        let session = bird.session(node_address(node))?;
        let expected = Session {
            peer: node_address(node),
            established: false,
            state: "Passive".to_owned(),
            last_error: "Received: Administrative shutdown".to_owned(),
        };
        ensure!(session == expected, "the session is {session:?}");
        Ok(())
    })
}
