//! A Service address in BGP mode is not bound. Its packets do not loop, and `--servicesAnswerPing` answers pings.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::observe::wait_nodes;
use super::{WEB_IP, ready_service, spec};
use crate::cluster::Cluster;
use crate::host::Host;
use crate::parts::probe::Probe;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::{NetworkChange, counted_packets};
use crate::wait;

const NODE: u8 = 2;
const DISCARD_PORT: u16 = 9;
const PING_INTERVAL: Duration = Duration::from_millis(20);
/// How many unanswered pings show that a client is refused.
const UNANSWERED_PINGS: u64 = 5;

pub(super) fn check(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let address: IpAddr = WEB_IP.parse()?;
    let service = ready_service(&cluster.api(1)?, "routed", address, &[])?;
    let node = cluster.site.node(NODE)?.clone();
    node.sysctl(&["net.ipv4.ip_forward=1"])?;
    let spec = spec(cluster, NODE, &[&bird])?.switch("servicesAnswerPing");
    cluster.site.vipcast(NODE, &spec)?;
    wait_nodes(&bird, WEB_IP, &[NODE])?;

    let client = &cluster.site.lab.client;
    Probe::start(client, address, PING_INTERVAL)?.wait_reply(NODE, Duration::ZERO, TIMEOUT)?;
    ensure!(!node.ip("route show table local")?.contains(WEB_IP), "the address is bound");

    let socket = client.in_namespace(|| Ok(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?))?;
    wait::until("a packet for a closed port to end on the node", TIMEOUT, || {
        let _counters = count_packets(&node)?;
        socket.send_to(&[], (address, DISCARD_PORT))?;
        expect_dropped(&node, 1)
    })?;

    service.patch(&json!({"spec": {"loadBalancerSourceRanges": ["192.0.2.0/24"]}}))?;
    wait::until("the pings of another client to end on the node", TIMEOUT, || {
        let _counters = count_packets(&node)?;
        let probe = Probe::start(client, address, PING_INTERVAL)?;
        wait::until("the pings to arrive", TIMEOUT, || expect_dropped(&node, UNANSWERED_PINGS))?;
        ensure!(probe.replies()?.is_empty(), "the node answers");
        Ok(())
    })?;

    service.patch(&json!({"spec": {"loadBalancerSourceRanges": ["192.0.2.0/24", "10.0.0.0/8"]}}))?;
    Probe::start(client, address, PING_INTERVAL)?.wait_reply(NODE, Duration::ZERO, TIMEOUT)?;
    service.delete()
}

/// Counts the packets for the address that arrive at the node, and those that leave it again.
fn count_packets(node: &Host) -> Result<NetworkChange> {
    let chains = format!(
        "counter arrived {{}}; counter looped {{}}; \
         chain arrivals {{ type filter hook prerouting priority -300; ip daddr {WEB_IP} counter name arrived; }}; \
         chain departures {{ type filter hook postrouting priority 0; ip daddr {WEB_IP} counter name looped; }}"
    );
    NetworkChange::table(node, &chains)
}

fn expect_dropped(node: &Host, count: u64) -> Result<()> {
    ensure!(counted_packets(node, "scenario", "arrived")? >= count, "fewer than {count} packets have arrived");
    ensure!(counted_packets(node, "scenario", "looped")? == 0, "the node returns packets to the router");
    Ok(())
}
