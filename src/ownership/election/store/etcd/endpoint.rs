//! Connects to one etcd endpoint: name resolution, TCP, TLS and HTTP/2. The connection is reused until it fails.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select_ok;
use http::Uri;
use http::uri::Scheme;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_util::either::Either;
use tower::BoxError;

use super::client::{Client, EtcdError, transport_error};
use crate::election::store::OpenError;
use vipcast_base::call::CallError;
use vipcast_integrations::http::keepalive;
use vipcast_integrations::http::tls::{self, Identity, Trust};
use vipcast_integrations::kube::Vips;
use vipcast_protocols::dns;
use vipcast_runtime::publish;
use vipcast_settings::EtcdConfig;

// The ports for a URL that names none.
const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// One etcd endpoint. Its clones share a connection.
#[derive(Clone)]
pub(super) struct Endpoint {
    url: Uri,
    config: Arc<EtcdConfig>,
    /// The TLS configuration that was loaded at startup. It is used while the certificate files are unreadable.
    initial_tls: TlsConnector,
    /// The VIPs, which are never used as an address of etcd.
    vips: Vips,
    /// The open connection, if any.
    connection: publish::Sender<Option<Client>>,
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.url.to_string().trim_end_matches('/'))
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Endpoint {
    /// Creates the configured endpoints. It validates the URLs and certificate files, but does not connect.
    pub(super) fn from_config(etcd: &EtcdConfig, vips: &Vips) -> Result<Vec<Self>, OpenError> {
        let tls = load_tls(etcd)?;
        let config = Arc::new(etcd.clone());

        let mut endpoints = Vec::new();
        for text in &etcd.endpoints {
            let url = text.parse().ok().filter(|url: &Uri| url.scheme().is_some());
            endpoints.push(Self {
                url: url.ok_or_else(|| OpenError::EtcdEndpoint(text.clone()))?,
                config: config.clone(),
                initial_tls: tls.clone(),
                vips: vips.clone(),
                connection: publish::Sender::default(),
            });
        }
        Ok(endpoints)
    }

    /// The same endpoint with a separate connection, which closes when its last stream is dropped.
    pub(super) fn dedicated(self) -> Self {
        Self { connection: publish::Sender::default(), ..self }
    }

    /// Runs `request`, connecting first if necessary. `timeout` applies to each step.
    pub(super) async fn run<T, F>(self, timeout: Duration, request: impl FnOnce(Client) -> F) -> Result<T, EtcdError>
    where
        F: Future<Output = Result<T, EtcdError>>,
    {
        let open_client = Option::clone(&self.connection.get()).filter(|client| !client.is_closed());
        let is_new_plaintext = open_client.is_none() && !self.is_tls();
        let client = match open_client {
            Some(client) => client,
            None => self.reconnect(timeout).await?,
        };

        let error = match tokio::time::timeout(timeout, request(client)).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(error)) => error,
            Err(_) => {
                // A half-open connection would stall every later request.
                self.connection.send(None);
                CallError::timeout(timeout).into()
            }
        };

        // Without TLS, etcd's HTTP port closes HTTP/2 connections without a response. A request in HTTP/1 tells
        // that port from a failed server, so that the error can name the remedy.
        if is_new_plaintext && matches!(error, EtcdError::Http2(_)) {
            let serves_http1 = tokio::time::timeout(timeout, self.serves_http1()).await.unwrap_or(false);
            if serves_http1 {
                return Err(EtcdError::HttpOnly);
            }
        }
        Err(error)
    }

    /// Opens a new connection, and shares it with this endpoint's clones.
    async fn reconnect(&self, timeout: Duration) -> Result<Client, EtcdError> {
        let client = match tokio::time::timeout(timeout, self.connect()).await {
            Ok(Ok(client)) => client,
            Ok(Err(error)) => return Err(transport_error(&*error)),
            Err(_) => return Err(CallError::unavailable(format!("connection timed out after {timeout:?}")).into()),
        };
        self.connection.send(Some(client.clone()));
        Ok(client)
    }

    fn is_tls(&self) -> bool {
        self.url.scheme() == Some(&Scheme::HTTPS)
    }

    /// The URL's host, without the brackets around an IPv6 address.
    fn host(&self) -> &str {
        self.url.host().unwrap_or_default().trim_matches(['[', ']'])
    }

    /// Whether the endpoint answers etcd's `/version` in plain HTTP/1.
    async fn serves_http1(&self) -> bool {
        let Ok(mut tcp) = self.connect_tcp().await else { return false };
        if tcp.write_all(b"GET /version HTTP/1.0\r\n\r\n").await.is_err() {
            return false;
        }
        let mut status_line = [0_u8; "HTTP/1.0 200".len()];
        let result = tcp.read_exact(&mut status_line).await;
        result.is_ok() && status_line.ends_with(b" 200")
    }

    async fn connect_tcp(&self) -> Result<TcpStream, BoxError> {
        let host = self.host();
        let default_port = if self.is_tls() { HTTPS_PORT } else { HTTP_PORT };
        let port = self.url.port_u16().unwrap_or(default_port);
        let mut addresses = dns::socket_addrs(host, port).await?;

        // The VIP depends on the election, so the election must not depend on the VIP.
        addresses.retain(|address| !self.vips.get().contains(&address.ip()));
        if addresses.is_empty() {
            return Err(format!("{host} resolves to the VIP; set --etcdEndpoints to etcd's own addresses").into());
        }

        // All addresses are tried at once, and the first connection wins.
        let attempts = addresses.into_iter().map(|address| Box::pin(TcpStream::connect(address)));
        let (tcp, _) = select_ok(attempts).await?;
        tcp.set_nodelay(true)?;
        keepalive::enable(&tcp)?;
        Ok(tcp)
    }

    async fn connect(&self) -> Result<Client, BoxError> {
        let tcp = self.connect_tcp().await?;
        let stream = if self.is_tls() {
            // Reading the files for each connection picks up renewed certificates.
            let config = self.config.clone();
            let tls = tokio::task::spawn_blocking(move || load_tls(&config)).await?;
            let name = ServerName::try_from(self.host().to_owned())?;
            let connector = tls.as_ref().unwrap_or(&self.initial_tls);
            Either::Left(connector.connect(name, tcp).await?)
        } else {
            Either::Right(tcp)
        };
        let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        // Connection errors surface in the requests.
        tokio::spawn(connection);
        Ok(Client::new(self.url.clone(), sender))
    }
}

/// Reads the certificate files. Blocks.
fn load_tls(config: &EtcdConfig) -> Result<TlsConnector, OpenError> {
    let trust = match config.authority.as_deref() {
        Some(path) => Trust::from_file(path).map_err(|error| OpenError::EtcdCa(error.into()))?,
        None => Trust::System,
    };
    let identity = config.certificate.as_ref().map(|(certificate, key)| Identity::from_files(certificate, key));
    let identity = identity.transpose().map_err(|error| OpenError::EtcdIdentity(error.into()))?;

    let mut tls = tls::client_config(&trust, identity.as_ref()).map_err(|error| OpenError::EtcdTls(error.into()))?;
    tls.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(tls).into())
}
