//! Weighted ECMP: FRR shares flows between nodes by their number of ready endpoints.

use std::net::{Ipv4Addr, UdpSocket};
use std::ops::RangeInclusive;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::expect::{MAIN_SLICE, NetworkChange, counted_packets, policy_local, start_multipath_router};
use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::NODE_AS;
use crate::parts::metallb::{Crds, Installation, object};
use crate::parts::router::{Router, RouterKind};
use crate::parts::service::{Service, not_ready_on, ready_on};
use crate::support::services::annotate;
use crate::wait::{self, TIMEOUT};

/// The Service's address, which is the only one in the pool.
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 90, 0, 1);
const WEIGHTED_ANNOTATION: &str = "vipcast.io/weighted-ecmp";
/// The number of UDP flows that the client sends. They differ only in their source ports.
const FLOWS: u64 = 2000;
const FIRST_SOURCE_PORT: u16 = 20_000;
const SERVICE_PORT: u16 = 80;
/// A quarter of the flows, give or take five standard deviations.
const QUARTER_OF_FLOWS: RangeInclusive<u64> = 400..=600;

/// The weights, and the flows with them, follow the numbers of ready pods until the annotation is removed.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let frr = start_multipath_router(&mut cluster.site, RouterKind::Frr)?;
    // There is only one client, so ECMP must hash on ports as well as addresses.
    frr.host().sysctl(&["net.ipv4.fib_multipath_hash_policy=1"])?;
    cluster.site.lab.client_via(RouterKind::Frr.number())?;

    let mut installation = Installation::new(cluster, Crds::Vipcast)?;
    let api = installation.api.clone();
    api.apply(&object("IPAddressPool", "pool", json!({"addresses": [format!("{ADDRESS}/32")]})))?;
    api.apply(&object("BGPAdvertisement", "all", json!({})))?;
    let peer = json!({"myASN": NODE_AS, "peerASN": frr.asn(), "peerAddress": RouterKind::Frr.address()});
    api.apply(&object("BGPPeer", "frr", peer))?;

    let web = Service::create(&api, "web", &[(WEIGHTED_ANNOTATION, "true")], &policy_local())?;
    // n1 has one ready pod and n2 has three. The pod that is not ready does not count.
    web.set_endpoints(
        MAIN_SLICE,
        &[ready_on("n1"), not_ready_on("n1"), ready_on("n2"), ready_on("n2"), ready_on("n2")],
    )?;

    for number in [1, 2] {
        let spec = installation.spec(cluster, number)?;
        cluster.site.vipcast(number, &spec)?;
    }
    // FRR scales the weights to percentages.
    wait_weights(&frr, &[25, 75])?;

    let nodes = [cluster.site.node(1)?, cluster.site.node(2)?];
    let [n1_flows, n2_flows] = count_flows(&cluster.site.lab.client, nodes)?;
    println!("    of {FLOWS} flows, the node with one pod got {n1_flows} and the node with three got {n2_flows}");
    ensure!(QUARTER_OF_FLOWS.contains(&n1_flows), "the node with one of four pods got {n1_flows} of {FLOWS} flows");

    // Four pods against one.
    web.set_endpoints(MAIN_SLICE, &[ready_on("n1"), ready_on("n1"), ready_on("n1"), ready_on("n1"), ready_on("n2")])?;
    wait_weights(&frr, &[80, 20])?;

    // Without the annotation, both next hops have the kernel's default weight.
    annotate(&web, &json!({WEIGHTED_ANNOTATION: null}))?;
    wait_weights(&frr, &[1, 1])?;
    web.delete()
}

/// Waits until the next hops in the router's kernel have these weights, in the order of the nodes.
fn wait_weights(router: &Router, expected: &[u64]) -> Result<()> {
    wait::until(&format!("the router's kernel to have the weights {expected:?}"), TIMEOUT, || {
        let routes: Value = serde_json::from_str(&router.host().ip(&format!("-j route show {ADDRESS}"))?)?;
        let next_hops = routes.pointer("/0/nexthops").and_then(Value::as_array);
        let mut hops = next_hops.with_context(|| format!("no multipath route: {routes}"))?.clone();
        hops.sort_by_key(|hop| hop.text_at("/gateway").to_owned());
        let weights: Vec<u64> = hops.iter().filter_map(|hop| hop.get("weight")?.as_u64()).collect();
        ensure!(weights == expected, "the weights are {weights:?}");
        Ok(())
    })
}

/// Sends one datagram for each flow, and returns how many have reached each node.
fn count_flows(client: &Host, nodes: [&Host; 2]) -> Result<[u64; 2]> {
    // The nodes count the datagrams and drop them, because no pod exists.
    let rule = format!("ip daddr {ADDRESS} udp dport {SERVICE_PORT} counter name seen drop");
    let chains = format!("counter seen {{ }}; chain count {{ type filter hook prerouting priority 0; {rule}; }}");
    let [n1, n2] = nodes;
    let counters = [NetworkChange::table(n1, &chains)?, NetworkChange::table(n2, &chains)?];

    // The neighbour queue would overflow if the client had yet to resolve its router.
    client.exec("ping", &["-qc", "1", &RouterKind::Frr.address().to_string()])?;
    client.in_namespace(|| {
        for source_port in (FIRST_SOURCE_PORT..).take(usize::try_from(FLOWS)?) {
            let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, source_port))?;
            socket.send_to(b"flow", (ADDRESS, SERVICE_PORT))?;
        }
        Ok(())
    })?;

    let counts = wait::until("every flow to arrive", TIMEOUT, || {
        let counts = [counted_packets(n1, "scenario", "seen")?, counted_packets(n2, "scenario", "seen")?];
        ensure!(counts.iter().sum::<u64>() == FLOWS, "the nodes have received {counts:?}");
        Ok(counts)
    })?;
    counters.into_iter().try_for_each(NetworkChange::revert)?;
    Ok(counts)
}
