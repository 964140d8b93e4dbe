//! Scenario 81: the load balancer forwards VIP connections to healthy API servers.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::print_timing;
use crate::host::Host;
use crate::lab::{VIP, node_address};
use crate::outcome::timing;
use crate::parts::apiserver;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// The node that owns the VIP and runs the load balancers. Its API server is the one that is killed.
pub(super) const OWNER: u8 = 1;
/// The node whose API server is frozen and thawed.
const FREEZING_NODE: u8 = 2;
/// The node whose API server always works.
const HEALTHY_NODE: u8 = 3;
const ALL_NODES: [u8; 3] = [OWNER, FREEZING_NODE, HEALTHY_NODE];

/// The timeout for the load balancer to find out which backends work.
const DISCOVERY_TIMEOUT: Duration = TIMEOUT.saturating_mul(2);
/// The longest time for which a frozen backend gets new connections.
const ROTATION_BOUND: Duration = Duration::from_secs(3);
/// The longest time to detect a frozen backend and sweep its connections, if another backend answers and if none does.
const FROZEN_BOUND: Duration = Duration::from_millis(5250);
pub(super) const ALL_FROZEN_BOUND: Duration = Duration::from_millis(8250);
/// The port of a load balancer with statically listed backends.
const STATIC_PORT: u16 = 8443;
/// How many connections are made to find out which backends respond.
const CONNECTIONS: usize = 30;

/// Freezes and kills API servers behind the load balancer, while a client connects through the VIP.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    // The server is frozen before vipcast starts, so vipcast has no history for it. Its kernel still accepts
    // connections.
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    cluster.server(FREEZING_NODE)?.process()?.freeze()?;
    start_balancer(cluster, &bird)?;
    wait_responders(cluster, &[OWNER, HEALTHY_NODE])?;

    // The static backends are not declared as API servers, but the responsive ones identify themselves as such.
    let static_address = SocketAddr::new(VIP.into(), STATIC_PORT);
    wait::until("the frozen static backend to be skipped", DISCOVERY_TIMEOUT, || {
        (0..CONNECTIONS).try_for_each(|_| cluster.https_at(static_address).map(drop))
    })?;

    cluster.server(FREEZING_NODE)?.process()?.thaw()?;
    wait_responders(cluster, &ALL_NODES)?;
    let request_start = clock::now();
    cluster.https(VIP.into())?;
    print_timing("connection latency", clock::since(request_start));

    // A request right after a backend dies must not fail.
    cluster.server(OWNER)?.kill();
    let survivors = responders(cluster)?;
    ensure!(
        survivors == BTreeSet::from([FREEZING_NODE, HEALTHY_NODE]),
        "responses came from {survivors:?} after one backend was killed"
    );

    expect_frozen_backend_skipped(cluster)?;
    expect_connections_outlast_shared_stall(cluster)
}

/// Starts vipcast with one load balancer for the discovered API servers, and one that lists them statically.
fn start_balancer(cluster: &mut Cluster, bird: &Router) -> Result<()> {
    let backends = ALL_NODES.map(|number| SocketAddr::new(node_address(number), apiserver::PORT).to_string()).join(" ");
    // Without a health check, the owner keeps the VIP when its own API server is killed.
    let spec = cluster.spec(OWNER, &[bird])?.switch("enableLoadBalancer").flag("controlPlaneHealthCheckAddress", "off");
    let spec = spec.flag("loadBalancers", format!("{STATIC_PORT};backends={backends}"));
    // The load balancers must work if the firewall admits only their configured ports.
    install_firewall(cluster.site.node(OWNER)?, &[apiserver::PORT, STATIC_PORT])?;
    let vipcast = cluster.site.vipcast(OWNER, &spec)?;
    bird.wait_best(PREFIX, node_address(OWNER), TIMEOUT)?;
    vipcast.wait_log(&event("balancer_listening"), TIMEOUT).map(drop)
}

/// Freezes one API server. It delays clients only until it is detected, and is used again once it has thawed.
fn expect_frozen_backend_skipped(cluster: &mut Cluster) -> Result<()> {
    cluster.server(FREEZING_NODE)?.process()?.freeze()?;
    let started = clock::now();
    let streams = send_to_both_backends(cluster, SocketAddr::new(VIP.into(), apiserver::PORT))?;
    let (survivors, outcomes, longest) = thread::scope(|scope| {
        let reader = scope.spawn(|| (streams.each_ref().map(read_response), clock::since(started)));
        thread::sleep(ROTATION_BOUND.saturating_sub(clock::since(started)));
        let survivors = responders(cluster)?;
        let (outcomes, longest) = reader.join().ok().context("the client panicked")?;
        anyhow::Ok((survivors, outcomes, longest))
    })?;
    print_timing("client delay with a frozen API server", longest);
    ensure!(
        outcomes.contains(&Ok(())) && outcomes.contains(&Err(ErrorKind::ConnectionReset)),
        "clients got {outcomes:?}"
    );
    timing!(longest < FROZEN_BOUND, "a client waited for {longest:?}");
    ensure!(
        survivors == BTreeSet::from([HEALTHY_NODE]),
        "responses came from {survivors:?} while one backend is frozen"
    );

    cluster.server(FREEZING_NODE)?.process()?.thaw()?;
    wait::until("the thawed API server to answer again", TIMEOUT, || {
        ensure!(responders(cluster)?.contains(&FREEZING_NODE), "not yet");
        Ok(())
    })
}

/// Freezes both remaining API servers. The lease lapses, so the clients use the node's own address.
fn expect_connections_outlast_shared_stall(cluster: &mut Cluster) -> Result<()> {
    for number in [FREEZING_NODE, HEALTHY_NODE] {
        cluster.server(number)?.process()?.freeze()?;
    }
    let streams = send_to_both_backends(cluster, SocketAddr::new(node_address(OWNER), STATIC_PORT))?;
    wait::holds("the connections to stay open", ALL_FROZEN_BOUND, || {
        for stream in &streams {
            ensure!(stream.take_error()?.is_none(), "a connection was reset");
        }
        Ok(())
    })?;
    for number in [FREEZING_NODE, HEALTHY_NODE] {
        cluster.server(number)?.process()?.thaw()?;
    }
    let outcomes = streams.each_ref().map(read_response);
    ensure!(outcomes == [Ok(()); 2], "clients got {outcomes:?}");
    Ok(())
}

/// Sends a request without TLS on each of two connections. A running API server answers it with an error.
fn send_to_both_backends(cluster: &Cluster, address: SocketAddr) -> Result<[TcpStream; 2]> {
    let send = || {
        let mut stream = cluster.site.lab.client.in_namespace(|| Ok(TcpStream::connect_timeout(&address, TIMEOUT)?))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
        anyhow::Ok(stream)
    };
    Ok([send()?, send()?])
}

fn read_response(mut stream: &TcpStream) -> Result<(), ErrorKind> {
    stream.read_exact(&mut [0]).map_err(|error| error.kind())
}

/// Waits until exactly the `expected` nodes respond at the VIP.
fn wait_responders(cluster: &Cluster, expected: &[u8]) -> Result<()> {
    wait::until("these API servers to answer at the virtual IP", DISCOVERY_TIMEOUT, || {
        let responders = responders(cluster)?;
        ensure!(responders == expected.iter().copied().collect(), "responses came from {responders:?}");
        Ok(())
    })
}

/// Installs a host firewall that admits new connections only to these TCP ports, even over the loopback interface.
pub(super) fn install_firewall(host: &Host, ports: &[u16]) -> Result<()> {
    let rules: String = ports.iter().map(|port| format!("tcp dport {port} accept; ")).collect();
    host.nft(&format!(
        "table inet host; delete table inet host; table inet host {{ chain input {{ \
         type filter hook input priority filter; policy drop; ct state established,related accept; \
         meta l4proto ipv6-icmp accept; {rules} reject with tcp reset; }}; }}"
    ))
}

/// Returns the nodes that respond at the VIP. Every connection must succeed.
fn responders(cluster: &Cluster) -> Result<BTreeSet<u8>> {
    (0..CONNECTIONS).map(|_| cluster.https(VIP.into())).collect()
}
