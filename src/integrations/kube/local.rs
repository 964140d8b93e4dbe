//! Locates this node's API server: on loopback, or at the node address that `kubernetes_addr` names.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::http::Vips;
use crate::http::url::{BaseUrl, UrlError};
use vipcast_host::net::source_towards;
use vipcast_protocols::dns;
use vipcast_settings::Config;

/// A name in every API server certificate. kubeadm's certificate does not include 127.0.0.1.
pub(super) const SERVER_NAME: &str = "kubernetes";
/// How long the endpoint list and the health check wait for DNS.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long [`is_listening`] waits.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// An arbitrary port for a route lookup.
const DISCARD_PORT: u16 = 9;

/// Parses a value of `kubernetes_addr`. An empty one means that it is not set.
pub fn parse_kubernetes_addr(value: &str) -> Result<Option<BaseUrl>, UrlError> {
    if value.is_empty() {
        return Ok(None);
    }
    BaseUrl::server(value, "https").map(Some)
}

/// The configured `kubernetes_addr`. An invalid value has been reported as a warning, and counts as not set.
pub fn kubernetes_addr(config: &Config) -> Option<BaseUrl> {
    parse_kubernetes_addr(&config.kubernetes_addr).ok().flatten()
}

/// A server and the addresses of its host; none if the lookup failed.
#[derive(Clone, Debug)]
pub(super) struct Resolved {
    pub(crate) url: BaseUrl,
    pub(crate) addresses: Vec<IpAddr>,
}

impl Resolved {
    /// Resolves the host of `url`. A failure or a timeout yields no addresses.
    pub(crate) async fn lookup(url: &BaseUrl) -> Self {
        // In its own task, a slow lookup still fills the resolver's cache for the next attempt.
        let host = url.host().to_owned();
        let lookup = tokio::spawn(async move { dns::lookup(&host).await });
        let Ok(Ok(Ok(records))) = timeout(LOOKUP_TIMEOUT, lookup).await else {
            return Self { url: url.clone(), addresses: Vec::new() };
        };
        Self { url: url.clone(), addresses: records.into_iter().collect() }
    }
}

/// Looks up `url`, if there is one.
pub(super) async fn resolve(url: Option<&BaseUrl>) -> Option<Resolved> {
    Some(Resolved::lookup(url?).await)
}

/// The address of this node's API server. `kubernetes_addr` counts only if it names this node at `port`: another node
/// or a local load balancer would hide the failure of this node's server from the health check.
pub(super) fn address(port: u16, kubernetes_addr: Option<&Resolved>, vips: &Vips) -> SocketAddr {
    let mut node_address = None;
    if let Some(server) = kubernetes_addr
        && server.url.port() == port
    {
        let vips = vips.get();
        let node_addresses = server.addresses.iter().copied().filter(|ip| !vips.contains(ip) && is_own(*ip));
        // The lowest is chosen, so that the order of DNS records does not matter.
        node_address = node_addresses.min();
    }
    SocketAddr::new(node_address.unwrap_or(Ipv4Addr::LOCALHOST.into()), port)
}

/// Like [`address`], but looks up `kubernetes_addr` first.
pub async fn api_address(port: u16, kubernetes_addr: Option<&BaseUrl>, vips: &Vips) -> SocketAddr {
    address(port, resolve(kubernetes_addr).await.as_ref(), vips)
}

/// Whether the kernel would use `address` as the source to reach it, as it does for its own. Sends no packet.
pub(super) fn is_own(address: IpAddr) -> bool {
    source_towards(SocketAddr::new(address, DISCARD_PORT)).is_some_and(|source| source.ip() == address)
}

/// Whether `address` accepts a TCP connection.
pub(super) async fn is_listening(address: SocketAddr) -> bool {
    matches!(timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)))
}

/// Whether `url` is an HTTPS URL for `port` on loopback.
pub fn is_loopback_api(url: &str, port: u16) -> bool {
    let Ok(url) = BaseUrl::server(url, "https") else { return false };
    let is_loopback = url.host().parse().is_ok_and(|address: IpAddr| address.is_loopback());
    let is_localhost = url.host().eq_ignore_ascii_case("localhost");
    url.scheme() == "https" && url.port() == port && (is_loopback || is_localhost)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_https_on_loopback_at_the_api_port_is_the_local_api_server() {
        for url in ["https://127.0.0.1:6443/livez", "https://LOCALHOST:6443", "https://[::1]:6443/readyz?verbose"] {
            assert!(is_loopback_api(url, 6443), "{url}");
        }
        for url in
            ["http://127.0.0.1:6443/", "https://127.0.0.1/", "https://192.0.2.1:6443", "https://localhost.test:6443"]
        {
            assert!(!is_loopback_api(url, 6443), "{url}");
        }
    }
}
