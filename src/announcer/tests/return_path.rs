//! The policy rules of `--symmetricReturnPath`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::node::{Switch, current_links, service, serving, vip};
use crate::return_path::{self, Handle, Subscriptions};
use vipcast_base::observed::AnnouncerState;
use vipcast_base::vip::{Facts, PeerHost};
use vipcast_host::namespace::{exhaust_sockets, expect_idle, ip, is_up, pause_programs, run, until};
use vipcast_host::net::{Link, Links};
use vipcast_protocols::bgp::{PeerKey, PeerStatus};
use vipcast_runtime::captured_log::CapturedLog;
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Tasks;

/// A node whose default route leads through eth0, and which serves 10.1.0.50 on the network of eth1.
struct Node {
    facts: publish::Sender<Facts>,
    announcer: publish::Sender<AnnouncerState>,
    links: publish::Sender<Links>,
    peers: publish::Sender<BTreeMap<PeerKey, PeerStatus>>,
    carried: publish::Sender<BTreeSet<IpAddr>>,
    tasks: Tasks,
    _switch: Switch,
}

impl Node {
    async fn new() -> Self {
        let switch = Switch::start().await;
        ip("address add 10.1.0.1/24 dev eth1");
        ip("route add default via 10.0.0.254");
        Self {
            facts: publish::Sender::new(serving([service("10.1.0.50")])),
            announcer: publish::Sender::default(),
            links: publish::Sender::new(current_links().await),
            peers: publish::Sender::default(),
            carried: publish::Sender::default(),
            tasks: Tasks::default(),
            _switch: switch,
        }
    }

    fn start(&mut self) -> Handle {
        let inputs = Subscriptions {
            facts: self.facts.subscribe(),
            announcer: self.announcer.subscribe(),
            links: self.links.subscribe(),
            peers: self.peers.subscribe(),
            carried: self.carried.subscribe(),
        };
        return_path::start(&mut self.tasks, inputs, "eth0", 0x101e)
    }
}

fn peer(address: &str) -> (PeerKey, PeerStatus) {
    let key = PeerKey { host: PeerHost::Address(vip(address).address()), port: 179 };
    (key, PeerStatus::unknown(now(), false))
}

fn is_marked(address: &str) -> bool {
    run("nft", "list ruleset").contains(address)
}

fn routes_via(gateway: &str) -> usize {
    ip("route show table all").matches(&format!("default via {gateway} ")).count()
}

/// Counts the IPv4 default routes in all tables, without running a program.
fn default_routes() -> usize {
    let tables = std::fs::read_to_string("/proc/thread-self/net/fib_trie").unwrap();
    tables.matches("/0 universe UNICAST").count()
}

#[tokio::test]
#[ignore = "needs root"]
#[expect(clippy::await_holding_lock, reason = "only other threads wait for it")]
async fn return_paths_follow_the_vips_and_the_gateways_and_end_with_the_process() {
    let log = CapturedLog::start();
    let mut node = Node::new().await;
    ip("route add default via 10.1.0.254 metric 2000");
    let handle = node.start();
    until("the first VIP", || is_marked("10.1.0.50")).await;
    let rules = ip("rule");
    assert!(rules.contains("fwmark"), "{rules}");
    expect_idle().await;

    node.facts.send(serving([service("10.1.0.60")]));
    until("the next VIP", || is_marked("10.1.0.60")).await;
    node.announcer.send(AnnouncerState { bound: [vip("10.1.0.70")].into(), ..AnnouncerState::default() });
    until("an address that is still bound", || is_marked("10.1.0.70")).await;
    node.carried.send([vip("10.1.0.80").address()].into());
    until("an address with open connections", || is_marked("10.1.0.80")).await;
    assert_eq!(log.values("return_path_active", "next_hop"), ["10.1.0.254"]);
    ip("route replace default via 10.1.0.253 metric 2000");
    until("the next gateway", || routes_via("10.1.0.253") == 2).await;

    // The rules stay if the socket that claims their priorities is still open.
    let pause = pause_programs();
    handle.remove().await;
    drop(pause);
    let rules = ip("rule");
    assert!(!rules.contains("fwmark"), "{rules}");
}

#[tokio::test]
#[ignore = "needs root"]
#[expect(clippy::await_holding_lock, reason = "only other threads wait for it")]
async fn a_peer_is_the_gateway_of_its_link_while_that_has_its_subnet_and_a_carrier() {
    let log = CapturedLog::start();
    let mut node = Node::new().await;
    let _handle = node.start();
    until("the warning", || log.count("return_path_no_gateway") > 0).await;
    node.facts.send(serving([service("10.1.0.60")]));
    node.peers.send([peer("10.1.0.254")].into());
    until("the peer", || routes_via("10.1.0.254") == 1).await;
    assert_eq!(log.values("return_path_no_gateway", "interface"), ["eth1"]);

    // Without a problem, nothing is retried that could hide a missed change.
    expect_idle().await;
    node.peers.send([peer("10.1.0.253"), peer("10.3.0.254")].into());
    until("the next peer", || routes_via("10.1.0.253") == 1).await;
    ip("address add 10.3.0.1/24 dev eth1");
    node.links.update(|links| {
        let eth1 = links.values_mut().find(|link| link.name == "eth1").unwrap();
        *eth1 = Link::new("eth1", true, &["10.3.0.1/24".parse().unwrap()]);
    });
    until("the peer in the new subnet", || routes_via("10.3.0.254") == 1).await;

    // The route stays if the socket that claims its table is still open.
    let pause = pause_programs();
    let with_carrier = default_routes();
    node.links.update(|links| links.values_mut().for_each(|link| link.has_carrier = link.name != "eth1"));
    until("the loss of carrier", || default_routes() < with_carrier).await;
    drop(pause);
    assert_eq!(routes_via("10.3.0.254"), 0);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_return_path_that_the_kernel_rejects_is_logged_once_and_tried_again() {
    let log = CapturedLog::start();
    let mut node = Node::new().await;
    node.peers.send([peer("10.1.0.254")].into());
    // The task is not told of either change of the link.
    ip("link set eth1 down");
    let _handle = node.start();
    until("the error", || log.count("return_path_failed") > 0).await;
    assert_eq!(log.count("return_path_active"), 0);
    ip("link set eth1 up");
    until("the retry", || log.count("return_path_active") > 0).await;
    assert_eq!((routes_via("10.1.0.254"), log.count("return_path_failed")), (1, 1));
}

#[tokio::test]
#[ignore = "needs root"]
async fn default_routes_that_cannot_be_listed_are_an_error() {
    let log = CapturedLog::start();
    let mut node = Node::new().await;
    exhaust_sockets();
    let _handle = node.start();
    until("the error", || log.count("return_path_failed") > 0).await;
    expect_idle().await;
    assert_eq!(log.count("return_path_failed"), 1);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_default_route_that_has_gone_with_its_link_is_no_longer_the_gateway() {
    let mut node = Node::new().await;
    ip("route add default via 10.1.0.254 metric 2000");
    node.peers.send([peer("10.3.0.254")].into());
    let _handle = node.start();
    until("the gateway", || routes_via("10.1.0.254") == 2).await;
    expect_idle().await;

    // The kernel removes the routes of a link that goes down without a notification.
    ip("link set eth1 down");
    ip("link set eth1 up");
    ip("address add 10.3.0.1/24 dev eth1");
    until("the link", || is_up("eth1")).await;
    node.links.send(current_links().await);
    until("the peer", || routes_via("10.3.0.254") == 1).await;
}
