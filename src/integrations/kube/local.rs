//! Locates this node's API server: on loopback, or at the node address that `kubernetes_addr` names.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::OnceLock;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::base::publish;
use crate::integrations::http::Vips;
use crate::integrations::http::url::{BaseUrl, UrlError};
use crate::protocols::dns;

/// A name in every API server certificate. kubeadm's certificate does not include 127.0.0.1.
pub(super) const SERVER_NAME: &str = "kubernetes";
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// Process-wide, because the exported `Config` and `EndpointSettings` cannot gain a field without breaking their users.
static KUBERNETES_ADDR: OnceLock<Option<BaseUrl>> = OnceLock::new();

/// Why a value of `kubernetes_addr` is not in effect.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AddressError {
    #[error("ignored: {0}")]
    Invalid(#[from] UrlError),
    #[error("the change takes effect after a restart")]
    NeedsRestart,
}

/// Sets `kubernetes_addr` for all clients; an empty or invalid value leaves it unset. Only the first call takes effect.
pub(crate) fn set_kubernetes_addr(value: &str) -> Result<(), AddressError> {
    let url = (!value.is_empty()).then(|| BaseUrl::server(value, "https")).transpose();
    let active = KUBERNETES_ADDR.get_or_init(|| url.clone().unwrap_or_default());
    let url = url?;
    let is_active = url.as_ref().map(BaseUrl::uri) == active.as_ref().map(BaseUrl::uri);
    if is_active { Ok(()) } else { Err(AddressError::NeedsRestart) }
}

/// A server and the addresses of its host; none if the lookup failed.
#[derive(Clone, Debug)]
pub(super) struct Resolved {
    pub url: BaseUrl,
    pub addresses: Vec<IpAddr>,
}

impl Resolved {
    pub async fn lookup(url: &BaseUrl) -> Self {
        // In its own task, a slow lookup still fills the resolver's cache for the next attempt.
        let host = url.host().to_owned();
        let lookup = tokio::spawn(async move { dns::lookup(&host).await });
        let addresses = match timeout(LOOKUP_TIMEOUT, lookup).await {
            Ok(Ok(Ok(addresses))) => addresses.into_iter().collect(),
            _ => Vec::new(),
        };
        Self { url: url.clone(), addresses }
    }
}

pub(super) async fn kubernetes_addr() -> Option<Resolved> {
    Some(Resolved::lookup(KUBERNETES_ADDR.get()?.as_ref()?).await)
}

pub(super) fn is_kubernetes_addr(address: SocketAddr) -> bool {
    let url = KUBERNETES_ADDR.get().and_then(Option::as_ref);
    url.is_some_and(|url| url.host().parse() == Ok(address.ip()) && url.port() == address.port())
}

/// The address of this node's API server. `kubernetes_addr` counts only if it names this node at `port`: another node
/// or a local load balancer would hide the failure of this node's server from the health check.
pub(super) fn address(port: u16, kubernetes_addr: Option<&Resolved>, vips: &Vips) -> SocketAddr {
    let mut own = None;
    if let Some(server) = kubernetes_addr
        && server.url.port() == port
    {
        let vips = publish::get(vips);
        own = server.addresses.iter().copied().filter(|ip| !vips.contains(ip) && is_own(*ip)).min();
    }
    SocketAddr::new(own.unwrap_or(Ipv4Addr::LOCALHOST.into()), port)
}

/// Like [`address`], with the configured `kubernetes_addr`.
pub(crate) async fn api_address(port: u16, vips: &Vips) -> SocketAddr {
    address(port, kubernetes_addr().await.as_ref(), vips)
}

/// Whether the kernel would use `address` as the source to reach it, as it does for its own. Sends no packet.
pub(super) fn is_own(address: IpAddr) -> bool {
    crate::host::net::source_towards(SocketAddr::new(address, 9)).is_some_and(|source| source.ip() == address)
}

pub(super) async fn is_listening(address: SocketAddr) -> bool {
    matches!(timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await, Ok(Ok(_)))
}

/// Whether `url` is an HTTPS URL for `port` on loopback.
pub(crate) fn is_loopback_api(url: &str, port: u16) -> bool {
    BaseUrl::server(url, "https").is_ok_and(|url| {
        let is_loopback = url.host().parse().is_ok_and(|address: IpAddr| address.is_loopback());
        url.scheme() == "https" && url.port() == port && (is_loopback || url.host().eq_ignore_ascii_case("localhost"))
    })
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
