//! Tests the check against real listeners. Each scenario has a port of its own, which stands for the API port.

use socket2::{Domain, Socket, Type};

use super::*;
use Reachability::{LoopbackOnly, NeedsForwarding, Reachable};
use vipcast_runtime::publish;

const V4_VIP: &str = "192.0.2.40";
const V6_VIP: &str = "2001:db8::40";

/// A node with some listeners at its API port.
struct Node {
    port: u16,
    /// The sockets that keep the port, and the listeners.
    sockets: Vec<Socket>,
}

impl Node {
    /// A node that listens at these addresses, each in its own family only.
    fn listening_at(addresses: &[&str]) -> Self {
        // This socket holds a port that is free on all addresses, without listening.
        let reservation = Socket::new(Domain::IPV6, Type::STREAM, None).unwrap();
        reservation.set_reuse_address(true).unwrap();
        reservation.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)).into()).unwrap();
        let port = reservation.local_addr().unwrap().as_socket().unwrap().port();

        let mut node = Self { port, sockets: vec![reservation] };
        for address in addresses {
            let is_dual_stack = false;
            node.listen(address, is_dual_stack);
        }
        node
    }

    fn listen(&mut self, ip: &str, is_dual_stack: bool) {
        let address = self.at(ip);
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None).unwrap();
        socket.set_reuse_address(true).unwrap();
        socket.set_freebind_v4(true).unwrap();
        if address.is_ipv6() {
            socket.set_only_v6(!is_dual_stack).unwrap();
        }
        socket.bind(&address.into()).unwrap();
        let backlog = 1;
        socket.listen(backlog).unwrap();
        self.sockets.push(socket);
    }

    /// The API port at `ip`.
    fn at(&self, ip: &str) -> SocketAddr {
        SocketAddr::new(ip.parse().unwrap(), self.port)
    }

    async fn reachability(&self, vips: &[&str]) -> Reachability {
        let vips = publish::constant(vips.iter().map(|vip| vip.parse().unwrap()).collect());
        VipPort { port: self.port, kubernetes_addr: None, vips }.reachability().await
    }
}

#[tokio::test]
async fn the_default_listener_of_kube_apiserver_serves_both_families() {
    let mut node = Node::listening_at(&[]);
    let is_dual_stack = true;
    node.listen("::", is_dual_stack);
    assert_eq!(node.reachability(&[V4_VIP, V6_VIP]).await, Reachable);
}

#[tokio::test]
async fn the_proxy_of_a_worker_serves_no_vip() {
    let node = Node::listening_at(&["127.0.0.1"]);
    assert_eq!(node.reachability(&[V4_VIP]).await, LoopbackOnly(node.at(V4_VIP)));
    assert_eq!(node.reachability(&[]).await, Reachable);

    let node = Node::listening_at(&["127.0.0.1", "::1"]);
    assert_eq!(node.reachability(&[V6_VIP, V4_VIP]).await, LoopbackOnly(node.at(V6_VIP)));
}

#[tokio::test]
async fn a_proxy_that_is_bound_to_the_vip_serves_it() {
    let node = Node::listening_at(&["127.0.0.1", V4_VIP]);
    assert_eq!(node.reachability(&[V4_VIP]).await, Reachable);
}

#[tokio::test]
async fn a_listener_of_one_family_does_not_serve_the_other() {
    let node = Node::listening_at(&["0.0.0.0"]);
    assert_eq!(node.reachability(&[V6_VIP]).await, LoopbackOnly(node.at(V6_VIP)));
    // The node stays healthy if it serves one of the VIPs.
    assert_eq!(node.reachability(&[V4_VIP, V6_VIP]).await, NeedsForwarding(node.at(V6_VIP)));

    let node = Node::listening_at(&["::"]);
    assert_eq!(node.reachability(&[V4_VIP]).await, LoopbackOnly(node.at(V4_VIP)));
}

#[tokio::test]
async fn without_a_loopback_listener_the_operator_may_forward_the_port() {
    // kube-apiserver has a `--bind-address`, which the health check reaches by `kubernetes_addr`.
    let node = Node::listening_at(&["192.0.2.11"]);
    assert_eq!(node.reachability(&[V4_VIP]).await, NeedsForwarding(node.at(V4_VIP)));

    // The health check has passed through a DNAT rule.
    let node = Node::listening_at(&[]);
    assert_eq!(node.reachability(&[V4_VIP]).await, NeedsForwarding(node.at(V4_VIP)));
}

#[test]
fn only_a_load_balancer_for_the_api_replaces_the_listener() {
    const API_PORT: u16 = 6443;
    let balancer = |port, servers: &[&str]| {
        let servers = servers.iter().map(|&server| server.to_owned()).collect();
        BalancerConfig { port, at_vips: true, servers, is_http: false }
    };
    assert!(serves_api(&balancer(443, &[]), API_PORT));
    assert!(serves_api(&balancer(443, &["10.0.0.1:6443"]), API_PORT));
    assert!(serves_api(&balancer(API_PORT, &["10.0.0.1:6444"]), API_PORT));
    assert!(!serves_api(&balancer(80, &["10.0.0.1:8080"]), API_PORT));
}

struct Fixed(CheckResult);

impl HealthCheck for Fixed {
    async fn run(&mut self) -> CheckResult {
        self.0.clone()
    }
}

#[tokio::test]
async fn a_passing_check_fails_only_on_a_node_that_would_refuse_clients() {
    let failed = CheckResult::Failed("500".into());
    for (address, result, is_refused) in
        [("127.0.0.1", CheckResult::Good, true), ("0.0.0.0", CheckResult::Good, false), ("127.0.0.1", failed, false)]
    {
        let node = Node::listening_at(&[address]);
        let vips = publish::constant(vec![V4_VIP.parse().unwrap()]);
        let vip_port = Some(VipPort { port: node.port, kubernetes_addr: None, vips });
        let expected = if is_refused { CheckResult::Refused(loopback_only(node.at(V4_VIP))) } else { result.clone() };
        assert_eq!(VipCheck { check: Fixed(result), vip_port }.run().await, expected, "{address}");
    }
}

#[test]
fn the_port_is_tested_only_if_the_local_api_server_is_checked_and_serves_the_clients() {
    for (flag, is_tested) in [
        (("port", "8443"), true),
        (("loadBalancers", "80;backends=10.0.0.5:8080"), true),
        (("loadBalancers", "8443;backends=10.0.0.5:6443"), false),
        (("enableLoadBalancer", "true"), false),
        (("controlPlaneHealthCheckAddress", "tcp://127.0.0.1:6443"), false),
    ] {
        let config = vipcast_settings::testing::config(&[flag], &[]);
        assert_eq!(VipPort::new(&config, publish::constant(Vec::new())).is_some(), is_tested, "{flag:?}");
    }
}
