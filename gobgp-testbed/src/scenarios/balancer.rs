//! Scenario 81: the load balancer forwards VIP connections to healthy API servers.

mod streams;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::expect::print_timing;
use super::{Run, Scenario, TIMEOUT};
use crate::cluster::Cluster;
use crate::events::event;
use crate::host::Host;
use crate::lab::{VIP, node_address};
use crate::outcome::timing;
use crate::parts::apiserver;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::site::PREFIX;
use crate::{clock, wait};

pub(super) const BALANCERS: &[Scenario] = &[
    Scenario {
        name: "81-balancer",
        description: "--enableLoadBalancer on the API server port: a dead backend fails no request, and a frozen one \
             costs at most 3 s",
        run: Run::Cluster(run),
    },
    Scenario {
        name: "81-balancer-streams",
        description: "--loadBalancers forwards data and closes unchanged, skips unresponsive backends, and fails \
             within 1 s if none is left",
        run: Run::Site(streams::run),
    },
];

/// The longest time to detect a frozen backend.
const FROZEN_BOUND: Duration = Duration::from_secs(3);
/// The port of a load balancer with statically listed backends.
const STATIC_PORT: u16 = 8443;
/// How many connections are made to find out which backends respond.
const CONNECTIONS: usize = 30;

/// Freezes and kills API servers behind the load balancer on n1, while a client connects through the VIP.
fn run(cluster: &mut Cluster) -> Result<()> {
    // The server is frozen before vipcast starts, so vipcast has no history for it. Its kernel still accepts
    // connections.
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    cluster.server(2)?.process()?.freeze()?;
    start_balancer(cluster, &bird)?;
    wait_responders(cluster, &[1, 3])?;

    // The static backends are not declared as API servers, but the responsive ones identify themselves as such.
    let static_address = SocketAddr::new(VIP.into(), STATIC_PORT);
    wait::until("the frozen static backend to be skipped", TIMEOUT * 2, || {
        (0..CONNECTIONS).try_for_each(|_| cluster.https_at(static_address).map(drop))
    })?;

    cluster.server(2)?.process()?.thaw()?;
    wait_responders(cluster, &[1, 2, 3])?;
    let started_connect = clock::now();
    cluster.https(VIP.into())?;
    print_timing("connection latency", clock::since(started_connect));

    // A request right after a backend dies must not fail.
    cluster.server(1)?.kill();
    let remaining = responders(cluster)?;
    ensure!(remaining == BTreeSet::from([2, 3]), "responses came from {remaining:?} after one backend was killed");

    expect_frozen_backend_skipped(cluster)
}

/// Starts vipcast on n1 with one load balancer for the discovered API servers, and one that lists them statically.
fn start_balancer(cluster: &mut Cluster, bird: &Router) -> Result<()> {
    let backends = [1, 2, 3].map(|number| SocketAddr::new(node_address(number), apiserver::PORT).to_string()).join(" ");
    let spec = cluster.spec(1, &[bird])?.switch("enableLoadBalancer").flag("controlPlaneHealthCheckAddress", "off");
    let spec = spec.flag("loadBalancers", format!("{STATIC_PORT};backends={backends}"));
    install_firewall(cluster.site.node(1)?, &[apiserver::PORT, STATIC_PORT])?;
    let vipcast = cluster.site.vipcast(1, &spec)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    vipcast.wait_log(&event("balancer_listening"), TIMEOUT).map(drop)
}

/// Freezes n2's API server. It delays clients only until it is detected, and is used again once it has thawed.
fn expect_frozen_backend_skipped(cluster: &mut Cluster) -> Result<()> {
    cluster.server(2)?.process()?.freeze()?;
    let started = clock::now();
    let mut longest = Duration::ZERO;
    while clock::since(started) < FROZEN_BOUND {
        let request_start = clock::now();
        // A request that was sent to the frozen backend may fail. Only its duration counts.
        let _ = cluster.https(VIP.into());
        longest = longest.max(clock::since(request_start));
    }
    print_timing("client delay with a frozen API server", longest);
    timing!(longest < FROZEN_BOUND, "a client waited for {longest:?}");
    let remaining = responders(cluster)?;
    ensure!(remaining == BTreeSet::from([3]), "responses came from {remaining:?} while one backend is frozen");

    cluster.server(2)?.process()?.thaw()?;
    wait::until("the thawed API server to answer again", TIMEOUT, || {
        ensure!(responders(cluster)?.contains(&2), "not yet");
        Ok(())
    })
}

fn wait_responders(cluster: &Cluster, expected: &[u8]) -> Result<()> {
    wait::until("these API servers to answer at the virtual IP", TIMEOUT * 2, || {
        let responders = responders(cluster)?;
        ensure!(responders == expected.iter().copied().collect(), "responses came from {responders:?}");
        Ok(())
    })
}

/// Installs a host firewall that admits new connections only to these TCP ports, even over the loopback interface.
fn install_firewall(host: &Host, ports: &[u16]) -> Result<()> {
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
