//! Checks that the server which answers the health check also accepts connections to the VIPs.
//!
//! RKE2 agents and kubespray workers run an API proxy on 127.0.0.1:6443. It passes `/readyz`, but the node would refuse
//! the clients of a VIP. A connection to the VIP cannot show this, because it reaches the leader. The check
//! therefore tries to bind the port at each VIP, which fails if a listener would accept the connections.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::HealthCheck;
use super::checker::is_local_api;
use vipcast_host::listen::has_listener;
use vipcast_integrations::http::BaseUrl;
use vipcast_integrations::kube::{Vips, local};
use vipcast_ownership_core::health::CheckResult;
use vipcast_settings::{BalancerConfig, Config, split_host_port};

/// Limits the cost of a check on a node with thousands of VIPs.
const MAX_CHECKED_VIPS: usize = 16;
const LOOPBACK_ADDRESSES: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

/// Whether this node accepts connections to the VIPs at the API port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reachability {
    Reachable,
    /// Nothing listens at this address, but the operator may forward it, which vipcast cannot see.
    NeedsForwarding(SocketAddr),
    /// The server listens on loopback and at no VIP. The address is that of the first VIP.
    LoopbackOnly(SocketAddr),
}

/// The VIPs and the port at which clients expect the local API server.
#[derive(Debug)]
pub struct VipPort {
    port: u16,
    /// The configured address of the API server, which may answer the health check in place of loopback.
    kubernetes_addr: Option<BaseUrl>,
    vips: Vips,
}

impl VipPort {
    /// Returns `None` if the health check has another target than the local API server, or if vipcast's load balancer
    /// serves the clients.
    pub fn new(config: &Config, vips: Vips) -> Option<Self> {
        let port = config.api_port;
        let checks_local_api = is_local_api(&config.health.as_ref()?.target, port);
        let has_balancer = config.balancers.iter().any(|balancer| serves_api(balancer, port));
        if !checks_local_api || has_balancer {
            return None;
        }
        Some(Self { port, kubernetes_addr: local::kubernetes_addr(config), vips })
    }

    /// Tests the API port at the VIPs. Call it after the health check has passed, so that the server is known to be
    /// running.
    pub async fn reachability(&self) -> Reachability {
        if let Some(first_vip) = self.refused_address().await {
            return Reachability::LoopbackOnly(first_vip);
        }
        let closed_address = self.addresses().into_iter().find(|address| !is_open(*address));
        closed_address.map_or(Reachability::Reachable, Reachability::NeedsForwarding)
    }

    /// The address of the first VIP, if the server listens on loopback and at no VIP. It runs with every health check,
    /// so it stops at the first listener.
    async fn refused_address(&self) -> Option<SocketAddr> {
        let addresses = self.addresses();
        let first_vip = *addresses.first()?;
        if addresses.into_iter().any(is_open) {
            return None;
        }
        if self.is_checked_on_loopback().await { Some(first_vip) } else { None }
    }

    /// The API port at the VIPs that are tested.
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
        // Only a listener that is certain to exist may make the node unhealthy.
        LOOPBACK_ADDRESSES.into_iter().any(|ip| has_listener(SocketAddr::new(ip, self.port)).unwrap_or(false))
    }
}

/// The reason why a node with [`Reachability::LoopbackOnly`] is unhealthy.
pub fn loopback_only(vip: SocketAddr) -> String {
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

/// A health check that also fails if clients could not connect to the VIPs.
pub(crate) struct VipCheck<C> {
    pub(crate) check: C,
    /// `None` if the port does not have to be tested.
    pub(crate) vip_port: Option<VipPort>,
}

impl<C: HealthCheck> HealthCheck for VipCheck<C> {
    async fn run(&mut self) -> CheckResult {
        let outcome = self.check.run().await;
        // The port is tested only while the server is known to run.
        let (CheckResult::Good, Some(vip_port)) = (&outcome, &self.vip_port) else { return outcome };
        match vip_port.refused_address().await {
            Some(vip) => CheckResult::Refused(loopback_only(vip)),
            None => CheckResult::Good,
        }
    }
}

#[cfg(test)]
mod tests;
