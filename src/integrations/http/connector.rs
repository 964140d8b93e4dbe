//! Opens TCP connections for the HTTP client, directly or through a proxy. A name never resolves to a VIP.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use http::Uri;
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::rt::TokioIo;
use secrecy::ExposeSecret as _;
use tokio::net::TcpStream;
use tokio_rustls::rustls::ClientConfig;
use tower::{BoxError, Service, ServiceExt as _};

use super::tls::{self, TlsError};
use super::url::{BaseUrl, Login};
use super::{ClientOptions, Usage, auth, keepalive};
use vipcast_protocols::dns;
use vipcast_runtime::publish;

/// The current VIPs. No API call or health check goes to a VIP, because it would reach the leader's node.
pub type Vips = publish::Receiver<Vec<IpAddr>>;

/// Shared among the addresses of a name, so that an unreachable one does not block the others.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A name resolves only to VIPs.
#[derive(Debug, thiserror::Error)]
#[error(
    "{name} resolves to the virtual IP {vip}, which is reachable only while a leader serves it; use this node's address"
)]
pub(super) struct ResolvesToVip {
    name: String,
    vip: IpAddr,
}

/// The service through which hyper opens a connection to a server. The caller adds TLS for that server.
#[derive(Clone)]
pub(super) struct Connector {
    vips: Vips,
    proxy: Option<Proxy>,
    has_keepalive: bool,
}

/// An HTTP, HTTPS or SOCKS5 proxy.
#[derive(Clone)]
struct Proxy {
    url: BaseUrl,
    /// The TLS settings for the connection to the proxy itself.
    tls: Arc<ClientConfig>,
}

impl Connector {
    pub(super) fn new(options: &ClientOptions, vips: Vips) -> Result<Self, TlsError> {
        let proxy = match &options.proxy {
            // As in client-go, an HTTPS proxy is verified with the cluster's CAs.
            Some(url) => Some(Proxy { url: url.clone(), tls: Arc::new(tls::client_config(&options.trust, None)?) }),
            None => None,
        };
        Ok(Self { vips, proxy, has_keepalive: options.usage == Usage::Persistent })
    }

    /// Sets the TCP options of the connection to the server or to the proxy.
    fn configure<R>(&self, tcp: &mut HttpConnector<R>) {
        // TLS is layered on top of this connector, so it must accept other schemes than `http`.
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        if self.has_keepalive {
            tcp.set_keepalive(Some(keepalive::INTERVAL));
            tcp.set_keepalive_interval(Some(keepalive::INTERVAL));
            tcp.set_keepalive_retries(Some(keepalive::PROBES));
            tcp.set_tcp_user_timeout(Some(keepalive::TIMEOUT));
        }
    }
}

impl Service<Uri> for Connector {
    type Response = MaybeHttpsStream<TokioIo<TcpStream>>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        let vips = self.vips.clone();
        let mut tcp = HttpConnector::new_with_resolver(tower::service_fn(move |name| resolve(name, vips.clone())));
        self.configure(&mut tcp);

        let Some(Proxy { url: proxy, tls }) = &self.proxy else {
            return tcp.oneshot(server).map_ok(MaybeHttpsStream::Http).err_into().boxed();
        };
        if proxy.scheme() == "socks5" {
            let mut socks = SocksV5::new(proxy.uri(), tcp);
            if let Some(Login { user, password }) = &proxy.login {
                socks = socks.with_auth(user.clone(), password.expose_secret().to_owned());
            }
            return socks.oneshot(server).map_ok(MaybeHttpsStream::Http).err_into().boxed();
        }

        // An HTTP or HTTPS proxy opens a tunnel by CONNECT.
        let mut tunnel = Tunnel::new(proxy.uri(), HttpsConnector::from((tcp, tls.clone())));
        if let Some(Login { user, password }) = &proxy.login
            && let Ok(header) = auth::basic(user, password.expose_secret())
        {
            tunnel = tunnel.with_auth(header);
        }
        tunnel.oneshot(server).err_into().boxed()
    }
}

async fn resolve(name: Name, vips: Vips) -> io::Result<std::vec::IntoIter<SocketAddr>> {
    // hyper replaces the port 0 with that of the URL.
    let addresses = dns::socket_addrs(name.as_str(), 0).await?;
    without_vips(&vips.get(), name.as_str(), addresses).map(Vec::into_iter)
}

/// Removes the VIPs from the addresses of `name`. Fails if that leaves none.
fn without_vips(vips: &[IpAddr], name: &str, addresses: Vec<SocketAddr>) -> io::Result<Vec<SocketAddr>> {
    let (vip_addresses, other_addresses): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|address| vips.contains(&address.ip()));
    if other_addresses.is_empty()
        && let Some(vip) = vip_addresses.first()
    {
        return Err(io::Error::other(ResolvesToVip { name: name.to_owned(), vip: vip.ip() }));
    }
    Ok(other_addresses)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| SocketAddr::new(text.parse().unwrap(), 0)).collect()
    }

    #[test]
    fn vips_are_removed_from_resolved_addresses() {
        let vips: Vec<IpAddr> = ["10.88.0.40", "fd88::40"].map(|text| text.parse().unwrap()).into();
        let resolve =
            |records: &[&str]| without_vips(&vips, "cp", addresses(records)).map_err(|error| error.to_string());
        assert_eq!(resolve(&["10.0.0.1", "10.88.0.40", "fd00::1"]), Ok(addresses(&["10.0.0.1", "fd00::1"])));
        assert_eq!(resolve(&[]), Ok(Vec::new()));
        let expected = "cp resolves to the virtual IP fd88::40, which is reachable only while a leader serves it; use \
                        this node's address";
        assert_eq!(resolve(&["fd88::40", "10.88.0.40"]), Err(expected.to_owned()));
    }
}
