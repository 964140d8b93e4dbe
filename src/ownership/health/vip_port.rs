//! Checks that the server which answers the health check also accepts connections to the VIPs.
//!
//! RKE2 agents and kubespray workers run an API proxy on 127.0.0.1:6443. It passes `/readyz`, but the node would refuse
//! the clients of a VIP. A connection to the VIP cannot show this, because it reaches the leader.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use socket2::{Domain, Socket, Type};

use super::{CheckResult, HealthCheck};
use crate::integrations::http::BaseUrl;
use crate::integrations::kube::Vips;
use crate::integrations::kube::local::{self, is_loopback_api};
use crate::settings::{BalancerConfig, Config, split_host_port};

/// Limits the cost of a check on a node with thousands of VIPs.
const MAX_CHECKED_VIPS: usize = 16;

/// Whether this node accepts connections to the VIPs at the API port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reachability {
    Reachable,
    /// Nothing listens at this address, but the operator may forward it, which vipcast cannot see.
    NeedsForwarding(SocketAddr),
    /// The server listens on loopback and at no VIP. The address is that of the first VIP.
    LoopbackOnly(SocketAddr),
}

/// The VIPs and the port at which clients expect the local API server.
#[derive(Debug)]
pub(crate) struct VipPort {
    port: u16,
    /// The configured address of the API server, which may answer the health check in place of loopback.
    kubernetes_addr: Option<BaseUrl>,
    vips: Vips,
}

impl VipPort {
    /// Returns `None` if the health check has another target than the local API server, or if vipcast's load balancer
    /// serves the clients.
    pub(crate) fn new(config: &Config, vips: Vips) -> Option<Self> {
        let port = config.api_port;
        let checks_local_api = is_loopback_api(&config.health.as_ref()?.target.url(), port);
        let has_balancer = config.balancers.iter().any(|balancer| serves_api(balancer, port));
        if !checks_local_api || has_balancer {
            return None;
        }
        Some(Self { port, kubernetes_addr: local::kubernetes_addr(config), vips })
    }

    /// Tests the API port at the VIPs. Call it after the health check has passed, so that the server is known to be
    /// running.
    pub(crate) async fn reachability(&self) -> Reachability {
        if let Some(first) = self.refused_address().await {
            return Reachability::LoopbackOnly(first);
        }
        let closed_address = self.addresses().into_iter().find(|address| !is_open(*address));
        closed_address.map_or(Reachability::Reachable, Reachability::NeedsForwarding)
    }

    /// The address of the first VIP, if the server listens on loopback and at no VIP. It runs with every health check,
    /// so it stops at the first listener.
    async fn refused_address(&self) -> Option<SocketAddr> {
        let addresses = self.addresses();
        let first = *addresses.first()?;
        if addresses.into_iter().any(is_open) {
            return None;
        }
        if self.is_checked_on_loopback().await { Some(first) } else { None }
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        let vips = self.vips.get();
        let checked_vips = vips.iter().take(MAX_CHECKED_VIPS);
        checked_vips.map(|vip| SocketAddr::new(*vip, self.port)).collect()
    }

    /// Whether a listener on loopback answered the check, rather than `kubernetes_addr` or the target of a DNAT rule.
    async fn is_checked_on_loopback(&self) -> bool {
        let checked_address = local::api_address(self.port, self.kubernetes_addr.as_ref(), &self.vips).await;
        if !checked_address.ip().is_loopback() {
            return false;
        }
        let loopback: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        loopback.into_iter().any(|address| has_listener(SocketAddr::new(address, self.port)).unwrap_or(false))
    }
}

/// The reason why a node with [`Reachability::LoopbackOnly`] is unhealthy.
pub(crate) fn loopback_only(vip: SocketAddr) -> String {
    format!(
        "port {} accepts connections on loopback but not at {vip}, as with a worker's API proxy; if this node should \
         serve the VIP, add --enableLoadBalancer, or set --controlPlaneHealthCheckAddress to the proxy that serves it",
        vip.port()
    )
}

/// Whether vipcast's load balancer forwards clients to the API servers.
fn serves_api(balancer: &BalancerConfig, api_port: u16) -> bool {
    let is_api_server = |server: &String| split_host_port(server).is_some_and(|(_, port)| port == api_port);
    // Without configured backends it forwards to the cluster's API servers.
    balancer.port == api_port || balancer.servers.is_empty() || balancer.servers.iter().any(is_api_server)
}

/// An address that cannot be tested counts as open, so that the node keeps the result of its health check.
fn is_open(address: SocketAddr) -> bool {
    has_listener(address).unwrap_or(true)
}

/// Whether a socket would accept connections to `address` if the node had that address. A bind conflicts with exactly
/// those sockets. With SO_REUSEADDR it ignores connections, and does not keep a starting server from the port.
fn has_listener(address: SocketAddr) -> io::Result<bool> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    match address {
        SocketAddr::V4(_) => socket.set_freebind_v4(true)?,
        SocketAddr::V6(_) => socket.set_freebind_v6(true)?,
    }
    match socket.bind(&address.into()) {
        Ok(()) => Ok(false),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => Ok(true),
        Err(error) => Err(error),
    }
}

/// A health check that also fails if clients could not connect to the VIPs.
pub(crate) struct VipCheck<A> {
    pub(crate) check: A,
    /// `None` if the port does not have to be tested.
    pub(crate) vip_port: Option<VipPort>,
}

impl<A: HealthCheck> HealthCheck for VipCheck<A> {
    async fn run(&mut self) -> CheckResult {
        let outcome = self.check.run().await;
        let (CheckResult::Good, Some(vip_port)) = (&outcome, &self.vip_port) else { return outcome };
        match vip_port.refused_address().await {
            Some(vip) => CheckResult::Refused(loopback_only(vip)),
            None => CheckResult::Good,
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::base::publish;

    const V4: &str = "192.0.2.40";
    const V6: &str = "2001:db8::40";

    fn listen(address: &str, port: u16, is_dual_stack: bool) -> Socket {
        let address = SocketAddr::new(address.parse().unwrap(), port);
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None).unwrap();
        socket.set_reuse_address(true).unwrap();
        socket.set_freebind_v4(true).unwrap();
        if address.is_ipv6() {
            socket.set_only_v6(!is_dual_stack).unwrap();
        }
        socket.bind(&address.into()).unwrap();
        socket.listen(1).unwrap();
        socket
    }

    /// The verdict and the VIP that it names, for listeners at one port.
    async fn verdict(listeners: &[&str], is_dual_stack: bool, vips: &[&str]) -> String {
        // Holds a port that is free on all addresses, without listening.
        let reserved = Socket::new(Domain::IPV6, Type::STREAM, None).unwrap();
        reserved.set_reuse_address(true).unwrap();
        reserved.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)).into()).unwrap();
        let port = reserved.local_addr().unwrap().as_socket().unwrap().port();
        let _open: Vec<Socket> = listeners.iter().map(|address| listen(address, port, is_dual_stack)).collect();
        let vips = publish::constant(vips.iter().map(|vip| vip.parse().unwrap()).collect());
        match (VipPort { port, kubernetes_addr: None, vips }).reachability().await {
            Reachability::Reachable => "reachable".to_owned(),
            Reachability::NeedsForwarding(vip) => format!("forward {}", vip.ip()),
            Reachability::LoopbackOnly(vip) => format!("refused {}", vip.ip()),
        }
    }

    #[tokio::test]
    async fn only_a_loopback_listener_that_serves_no_vip_makes_the_node_unhealthy() {
        // kube-apiserver's default.
        assert_eq!(verdict(&["::"], true, &[V4, V6]).await, "reachable");
        // A worker's proxy.
        assert_eq!(verdict(&["127.0.0.1"], false, &[V4]).await, "refused 192.0.2.40");
        assert_eq!(verdict(&["127.0.0.1", "::1"], false, &[V6, V4]).await, "refused 2001:db8::40");
        assert_eq!(verdict(&["127.0.0.1"], false, &[]).await, "reachable");
        // HAProxy is bound to the VIP.
        assert_eq!(verdict(&["127.0.0.1", V4], false, &[V4]).await, "reachable");
        // One address family.
        assert_eq!(verdict(&["0.0.0.0"], false, &[V6]).await, "refused 2001:db8::40");
        assert_eq!(verdict(&["0.0.0.0"], false, &[V4, V6]).await, "forward 2001:db8::40");
        assert_eq!(verdict(&["::"], false, &[V4]).await, "refused 192.0.2.40");
        // --bind-address with kubernetes_addr, or DNAT.
        assert_eq!(verdict(&["192.0.2.11"], false, &[V4]).await, "forward 192.0.2.40");
        assert_eq!(verdict(&[], false, &[V4]).await, "forward 192.0.2.40");
    }

    #[test]
    fn only_a_load_balancer_for_the_api_replaces_the_listener() {
        let serves = |port, servers: &[&str]| {
            let servers = servers.iter().map(|&server| server.to_owned()).collect();
            serves_api(&BalancerConfig { port, at_vips: true, servers, is_http: false }, 6443)
        };
        assert!(serves(443, &[]));
        assert!(serves(443, &["10.0.0.1:6443"]));
        assert!(serves(6443, &["10.0.0.1:6444"]));
        assert!(!serves(80, &["10.0.0.1:8080"]));
    }
}
