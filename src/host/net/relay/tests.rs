use std::net::{TcpListener, TcpStream};

use super::*;
use crate::namespace::{Neighbor, ip, isolate, run, until};
use crate::net::testing::{alone, assert_lines, lan, parse, routing, ruleset};

const PORT: u16 = 7481;
const NODES: [&str; 4] = ["10.0.0.1", "10.0.0.2", "fd00::1", "fd00::2"];

fn hop(from: &str, to: &str) -> Hop {
    Hop { from: parse(from), to: parse(to) }
}

/// A plan that uses every field. Only the IPv4 Service limits its clients.
fn plan() -> Plan {
    let hop = hop(NODES[0], NODES[1]);
    let services = BTreeSet::from(["192.0.2.80:443", "[2001:db8::80]:443"].map(parse));
    Plan {
        starts: [(Start { hop, visits: 2 }, services.clone())].into(),
        clients: [([parse("198.51.100.0/24")].into(), [parse("192.0.2.80:443")].into())].into(),
        received: services,
        onward: [(hop, [parse("192.0.2.81:80")].into())].into(),
        peers: [hop].into(),
        nodes: NODES.map(parse).into(),
    }
}

async fn node() -> Neighbor {
    isolate();
    lan(0).await
}

fn start(plan: &Plan) -> Relay {
    let mut relay = Relay::claim(PORT).unwrap();
    relay.apply(plan).unwrap();
    relay
}

#[tokio::test]
#[ignore = "needs root"]
async fn only_unknown_segments_enter_the_tunnel_and_only_nodes_may_send_into_it() {
    let _peer = node().await;
    let _relay = start(&plan());
    assert_lines(&[routing(), ruleset()].concat(), include_str!("expected.txt"));
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_second_process_neither_takes_nor_removes_the_tunnel() {
    let _peer = node().await;
    ip("rule add priority 1177 table 117999");
    let relay = start(&plan());
    let installed = routing();
    Relay::claim(PORT).unwrap_err();
    Relay::remove_leftovers();
    assert_eq!(routing(), installed);

    alone(|| drop(relay));
    assert_eq!([routing(), ruleset()].concat(), [""; 0]);
    assert!(ip("rule").contains("117999") && !ip("link").contains(NAME));
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_rules_that_outlast_the_process_expire_and_its_successor_removes_them() {
    let _peer = node().await;
    let mut relay = start(&plan());
    relay.retention = Some(Duration::from_secs(7200));
    alone(|| drop(relay));
    let mut left = ruleset();
    left.retain(|line| line.contains("nodes") || line.contains("addresses") || line.starts_with("table"));
    assert_lines(&left, include_str!("expected_after_exit.txt"));

    let mut successor = start(&plan());
    assert!(!ruleset().contains(&format!("table ip {NAME} {{")));
    successor.retention = Some(Duration::from_secs(7200));
    alone(|| successor.discard());
    assert_eq!([routing(), ruleset()].concat(), [""; 0]);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_probe_through_the_tunnel_is_answered_in_both_families() {
    let peer = node().await;
    let nodes = BTreeSet::from(NODES.map(parse));
    let hops = [hop(NODES[0], NODES[1]), hop(NODES[2], NODES[3])];
    let _relay = start(&Plan { peers: hops.into(), nodes: nodes.clone(), ..Plan::default() });
    let carrier = peer.enter(|| start(&Plan { nodes, ..Plan::default() }));
    for hop in hops {
        let mut probe = Probe::open(hop).unwrap();
        assert!(!probe.take_reply());
        let is_answered = || {
            probe.send(&[]).unwrap();
            probe.take_reply()
        };
        until("the reply", is_answered).await;
    }
    peer.enter(|| drop(carrier));
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_connection_that_the_node_does_not_know_is_listed_as_forwarded_and_its_client_can_be_prompted() {
    let peer = node().await;
    let service: SocketAddr = parse("10.0.0.1:443");
    let _listener = TcpListener::bind(service).unwrap();
    // Conntrack starts with the first rule that uses it, so it does not know this connection.
    let client = peer.enter(|| TcpStream::connect(service)).unwrap();
    let hop = hop(NODES[0], NODES[1]);
    let starts = [(Start { hop, visits: 0 }, [service].into())].into();
    let relay = start(&Plan { starts, peers: [hop].into(), ..Plan::default() });
    assert_eq!(relay.connections().unwrap(), []);

    // The client answers with an ACK. Conntrack must not learn the connection from the prompt.
    run(
        "nft",
        "add table ip t ; add chain ip t c { type filter hook output priority raw ; } ; add rule ip t c notrack",
    );
    let connection = Connection { client: client.local_addr().unwrap(), service };
    prompt(&[connection]).unwrap();
    until("the ACK to be forwarded", || relay.connections().unwrap() == [connection]).await;
}
