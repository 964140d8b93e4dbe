//! A gRPC client for one etcd endpoint: tonic on a hyper HTTP/2 connection.

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::select_ok;
use http::uri::{PathAndQuery, Scheme};
use http::{Response, StatusCode, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_util::either::Either;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;
use tower::BoxError;

use super::proto::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, RangeRequest, RangeResponse, TxnRequest,
    TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use crate::base::publish;
use crate::integrations::http::keepalive;
use crate::integrations::http::tls::{self, Identity, Trust};
use crate::integrations::kube::{CallError, Vips};
use crate::ownership::election::store::OpenError;
use crate::protocols::dns;
use crate::settings::EtcdConfig;

/// The error for an endpoint without gRPC.
const HTTP_ONLY: &str = "the endpoint serves only HTTP (etcd's --listen-client-http-urls port, or a proxy), but the \
                         election requires gRPC; set --etcdEndpoints to etcd's --listen-client-urls";
/// Appended to HTTP/2 connection errors.
const HTTP2_REMEDY: &str = "; if this persists, check --etcdCert and that --etcdEndpoints names etcd's \
                            --listen-client-urls, not --listen-client-http-urls";

/// Whether `error` means that the endpoint does not serve gRPC, which no retry can fix.
pub(crate) fn is_http_only(error: &CallError) -> bool {
    matches!(error, CallError::Failed(text) if text == HTTP_ONLY)
}

/// One etcd endpoint. Its clones share a connection.
#[derive(Clone)]
pub(super) struct Endpoint {
    url: Uri,
    config: Arc<EtcdConfig>,
    /// Loaded at start-up, and used while the files are unreadable.
    initial_tls: TlsConnector,
    vips: Vips,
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
    /// Validates the URLs and certificate files without connecting.
    pub(super) fn all(etcd: &EtcdConfig, vips: &Vips) -> Result<Vec<Self>, OpenError> {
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
    pub(super) async fn run<T, F>(self, timeout: Duration, request: impl FnOnce(Client) -> F) -> Result<T, CallError>
    where
        F: Future<Output = Result<T, CallError>>,
    {
        let open = Option::clone(&self.connection.get()).filter(|client| !client.sender.is_closed());
        let is_new_plaintext = open.is_none() && !self.is_tls();
        let client = match open {
            Some(client) => client,
            None => self.reconnect(timeout).await?,
        };

        let error = match tokio::time::timeout(timeout, request(client)).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(error)) => error,
            Err(_) => {
                // A half-open connection would stall every later request.
                self.connection.send(None);
                CallError::Failed(format!("timed out after {timeout:?}"))
            }
        };

        // Without TLS, etcd's HTTP port closes HTTP/2 connections without a response.
        let was_rejected = is_new_plaintext && error.to_string().ends_with(HTTP2_REMEDY);
        if was_rejected && tokio::time::timeout(timeout, self.serves_http1()).await.unwrap_or(false) {
            return Err(CallError::Failed(HTTP_ONLY.to_owned()));
        }
        Err(error)
    }

    /// Opens a new connection, and shares it with this endpoint's clones.
    async fn reconnect(&self, timeout: Duration) -> Result<Client, CallError> {
        let client = match tokio::time::timeout(timeout, self.connect()).await {
            Ok(Ok(client)) => client,
            Ok(Err(error)) => return Err(transport_error(&*error)),
            Err(_) => return Err(CallError::Failed(format!("connection timed out after {timeout:?}"))),
        };
        self.connection.send(Some(client.clone()));
        Ok(client)
    }

    fn is_tls(&self) -> bool {
        self.url.scheme() == Some(&Scheme::HTTPS)
    }

    fn host(&self) -> &str {
        self.url.host().unwrap_or_default().trim_matches(['[', ']'])
    }

    async fn serves_http1(&self) -> bool {
        let Some(mut tcp) = self.connect_tcp().await.ok() else { return false };
        let mut status_line = [0_u8; "HTTP/1.0 200".len()];
        tcp.write_all(b"GET /version HTTP/1.0\r\n\r\n").await.is_ok()
            && tcp.read_exact(&mut status_line).await.is_ok()
            && status_line.ends_with(b" 200")
    }

    async fn connect_tcp(&self) -> Result<TcpStream, BoxError> {
        let host = self.host();
        let default_port = if self.is_tls() { 443 } else { 80 };
        let port = self.url.port_u16().unwrap_or(default_port);
        let mut addresses = dns::socket_addrs(host, port).await?;

        // The VIP depends on the election, so the election must not depend on the VIP.
        addresses.retain(|address| !self.vips.get().contains(&address.ip()));
        if addresses.is_empty() {
            return Err(format!("{host} resolves to the VIP; set --etcdEndpoints to etcd's own addresses").into());
        }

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
        Ok(Client { origin: self.url.clone(), sender })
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

/// An open connection.
#[derive(Clone)]
pub(crate) struct Client {
    origin: Uri,
    sender: SendRequest<Body>,
}

impl Client {
    pub(super) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, CallError> {
        self.unary("/etcdserverpb.KV/Range", request).await.map_err(call_error)
    }

    pub(crate) async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, CallError> {
        self.unary("/etcdserverpb.KV/Txn", request).await.map_err(call_error)
    }

    /// etcd keeps a watch open after the client has closed its side of the stream.
    pub(super) async fn watch(
        &self,
        create_request: WatchCreateRequest,
    ) -> Result<Streaming<WatchResponse>, CallError> {
        self.stream("/etcdserverpb.Watch/Watch", WatchRequest { create_request }).await.map_err(call_error)
    }

    /// Restarts the TTL of the etcd lease `id`, and grants the lease if it does not exist.
    pub(crate) async fn keep_alive(&self, id: i64, ttl: i64) -> Result<(), CallError> {
        let renewed: LeaseKeepAliveResponse =
            self.unary("/etcdserverpb.Lease/LeaseKeepAlive", LeaseKeepAliveRequest { id }).await.map_err(call_error)?;
        if renewed.ttl > 0 {
            return Ok(());
        }
        match self.unary("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest { ttl, id }).await {
            // A hedged copy of this request has just granted it.
            Err(status) if status.code() == Code::FailedPrecondition => Ok(()),
            result => result.map_err(call_error),
        }
    }

    async fn unary<R>(&self, method: &'static str, request: impl Message + 'static) -> Result<R, Status>
    where
        R: Message + Default + 'static,
    {
        let mut responses = self.stream(method, request).await?;
        let response = responses.message().await?;
        // gRPC sends the call's status in the trailers.
        responses.trailers().await?;
        response.ok_or_else(|| Status::internal("empty response"))
    }

    async fn stream<R>(&self, method: &'static str, request: impl Message + 'static) -> Result<Streaming<R>, Status>
    where
        R: Message + Default + 'static,
    {
        let mut sender = self.sender.clone();
        let service = tower::service_fn(move |request| sender.send_request(request).map(require_grpc));
        let mut request = Request::new(request);
        // A member without a Raft leader then fails requests and cancels watches instead of stalling them.
        request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        let mut grpc = Grpc::with_origin(service, self.origin.clone());
        let response = grpc.server_streaming(request, PathAndQuery::from_static(method), ProstCodec::default()).await?;
        Ok(response.into_inner())
    }
}

/// Rejects the 404 page of an HTTP server, which tonic would decode as a corrupt message.
fn require_grpc(response: hyper::Result<Response<Incoming>>) -> Result<Response<Incoming>, Status> {
    match response {
        Ok(response) if response.status() == StatusCode::NOT_FOUND => Err(Status::unavailable(HTTP_ONLY)),
        response => response.map_err(|error| Status::from_error(Box::new(error))),
    }
}

pub(super) fn call_error(status: Status) -> CallError {
    if let Some(source) = status.source() {
        return transport_error(source);
    }

    let message = status.message();
    if status.code() == Code::PermissionDenied || message.contains("user name is empty") {
        return CallError::Denied(format!(
            "{message}; the Common Name of --etcdCert must be an etcd user with access to the prefixes that \
             `vipcast check` lists"
        ));
    }
    CallError::Failed(match status.code() {
        Code::Unimplemented => {
            format!("{message}; set --etcdEndpoints to etcd's --listen-client-urls, which serve gRPC")
        }
        _ => message.to_owned(),
    })
}

/// Reports the innermost cause of `error`, and the options to check for common misconfigurations.
fn transport_error(error: &(dyn Error + 'static)) -> CallError {
    let chain = std::iter::successors(Some(error), |&error| error.source());
    let cause = chain.last().unwrap_or(error).to_string();
    if cause.contains("NoApplicationProtocol") {
        return CallError::Failed(HTTP_ONLY.to_owned());
    }

    let remedy = if cause.contains("peer certificate") {
        "; etcd's certificate must be signed by --etcdCACert and name the host in --etcdEndpoints"
    } else if cause.contains("fatal alert") {
        "; check that etcd accepts the client certificate in --etcdCert"
    } else if error.is::<hyper::Error>() {
        HTTP2_REMEDY
    } else {
        ""
    };
    CallError::Failed(format!("{cause}{remedy}"))
}
