//! The client for one server: TLS, connection reuse, User-Agent, and one retry with reloaded secrets after a 401.

use std::path::Path;
use std::sync::Arc;

use http::header::{HeaderValue, USER_AGENT};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{Request, StatusCode, Uri};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper_rustls::{DefaultServerNameResolver, FixedServerNameResolver, ResolveServerName};
use tokio::sync::Mutex;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use tower::BoxError;

use super::auth::{Authenticator, Secrets};
use super::connector::{Connector, Vips};
use super::pool::{Pool, Usage};
use super::response::Response;
use super::tls::{self, Identity, Trust};
use super::url::{self, BaseUrl};
use super::{RequestError, SetupError};
use vipcast_runtime::publish;

const USER_AGENT_VALUE: &str = concat!("vipcast/", env!("CARGO_PKG_VERSION"));

/// Which server a client connects to, and how.
#[derive(Clone, Debug)]
pub(crate) struct ClientOptions {
    pub(crate) url: BaseUrl,
    pub(crate) trust: Trust,
    /// The name for SNI and certificate verification; `None`: the URL's host.
    pub(crate) server_name: Option<ServerName<'static>>,
    /// Other names for which the server's certificate may be issued.
    pub(crate) aliases: Vec<ServerName<'static>>,
    pub(crate) proxy: Option<BaseUrl>,
    /// Supplies the credentials of each request. `None` sends anonymous requests.
    pub(crate) auth: Option<Arc<dyn Authenticator>>,
    pub(crate) usage: Usage,
}

impl ClientOptions {
    /// Options for an anonymous, direct connection.
    pub(crate) const fn new(url: BaseUrl, trust: Trust) -> Self {
        Self { url, trust, server_name: None, aliases: Vec::new(), proxy: None, auth: None, usage: Usage::Simple }
    }

    /// The name that the server's certificate is verified against.
    pub(crate) fn verified_name(&self) -> Option<ServerName<'static>> {
        self.server_name.clone().or_else(|| url::server_name(self.url.host()).ok())
    }
}

/// A client for one server. Clones share their connections.
#[derive(Clone)]
pub struct Client(Arc<Transport>);

impl Client {
    /// An anonymous client for `SCHEME://HOST[:PORT]` that trusts the CAs in the file `ca`, or else the system's.
    /// Blocks for HTTPS.
    pub fn for_origin(origin: &str, ca: Option<&Path>) -> Result<Self, SetupError> {
        let url = BaseUrl::server(origin, "http")?;
        let trust = match ca {
            // Plain HTTP must work without any CA file.
            _ if url.scheme() == "http" => Trust::Cas(Vec::new()),
            Some(path) => Trust::from_file(path)?,
            None => Trust::System,
        };
        Self::new(ClientOptions::new(url, trust))
    }

    /// A client that may connect to any address. Blocks if it reads the system's CAs.
    pub(crate) fn new(options: ClientOptions) -> Result<Self, SetupError> {
        Self::avoiding(options, publish::constant(Vec::new()))
    }

    /// A client whose server name never resolves to one of `vips`. Blocks if it reads the system's CAs.
    pub(crate) fn avoiding(options: ClientOptions, vips: Vips) -> Result<Self, SetupError> {
        let connector = Connector::new(&options, vips)?;
        let ClientOptions { url, trust, server_name, aliases, auth, usage, .. } = options;
        let tls = tls::anonymous_config(&trust, aliases)?;
        let transport = Transport {
            base: url.to_string(),
            server: url.uri(),
            usage,
            connector,
            tls,
            server_name,
            auth,
            pool: Mutex::new(None),
        };
        Ok(Self(Arc::new(transport)))
    }

    /// A client with the same settings that shares no connection with this one.
    pub(crate) fn with_new_connections(&self) -> Self {
        let transport = &*self.0;
        Self(Arc::new(Transport {
            base: transport.base.clone(),
            server: transport.server.clone(),
            usage: transport.usage,
            connector: transport.connector.clone(),
            tls: transport.tls.clone(),
            server_name: transport.server_name.clone(),
            auth: transport.auth.clone(),
            pool: Mutex::new(None),
        }))
    }

    pub(crate) fn shares_connections_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Sends a request whose URI is a path, and reads the body up to about `limit` bytes.
    pub async fn send(&self, request: Request<Vec<u8>>, limit: usize) -> Result<Response, RequestError> {
        let response = self.stream(request.map(Bytes::from)).await.map_err(RequestError::Send)?;
        Response::read(response, limit).await
    }

    /// Sends a request whose URI is a path, and returns once the response head has arrived. Dropping the unread body
    /// closes an HTTP/1.1 connection.
    pub(crate) async fn stream(&self, request: Request<Bytes>) -> Result<http::Response<Incoming>, BoxError> {
        let transport = &*self.0;
        let (mut head, body) = request.into_parts();
        let path = head.uri.path_and_query().map_or("/", PathAndQuery::as_str);
        head.uri = format!("{}{path}", transport.base).parse()?;
        head.headers.insert(USER_AGENT, HeaderValue::from_static(USER_AGENT_VALUE));

        let Some(auth) = &transport.auth else { return transport.send(head, body, &Secrets::default()).await };
        let secrets = auth.secrets(None).await?;
        let response = transport.send(head.clone(), body.clone(), &secrets).await?;
        if response.status() != StatusCode::UNAUTHORIZED {
            return Ok(response);
        }

        // The server has not processed the request, so even a write is safe to repeat.
        let reloaded = auth.secrets(Some(&secrets)).await?;
        if reloaded == secrets { Ok(response) } else { transport.send(head, body, &reloaded).await }
    }
}

/// The state that all clones of a [`Client`] share.
struct Transport {
    /// The server's URL without a trailing slash. The path of each request is appended to it.
    base: String,
    server: Uri,
    usage: Usage,
    connector: Connector,
    /// The TLS settings without a client certificate, which each [`Pool`] adds.
    tls: ClientConfig,
    server_name: Option<ServerName<'static>>,
    auth: Option<Arc<dyn Authenticator>>,
    /// `None` until the first request.
    pool: Mutex<Option<IdentifiedPool>>,
}

/// The open connections, and the client certificate that they presented.
struct IdentifiedPool {
    identity: Option<Identity>,
    connections: Arc<Pool>,
}

impl Transport {
    async fn send(
        &self,
        mut head: Parts,
        body: Bytes,
        secrets: &Secrets,
    ) -> Result<http::Response<Incoming>, BoxError> {
        head.headers.extend(secrets.headers.clone());
        let connections = self.connections_for(secrets.identity.as_ref()).await;
        connections.send(Request::from_parts(head, Full::new(body))).await
    }

    /// Returns the pool whose connections present `identity`.
    async fn connections_for(&self, identity: Option<&Identity>) -> Arc<Pool> {
        let mut pool = self.pool.lock().await;
        // A certificate is presented only in the handshake, so a renewed one needs new connections.
        pool.take_if(|pool| pool.identity.as_ref() != identity);
        pool.get_or_insert_with(|| self.new_pool(identity)).connections.clone()
    }

    fn new_pool(&self, identity: Option<&Identity>) -> IdentifiedPool {
        let name: Arc<dyn ResolveServerName + Send + Sync> = match &self.server_name {
            Some(name) => Arc::new(FixedServerNameResolver::new(name.clone())),
            None => Arc::new(DefaultServerNameResolver::default()),
        };
        let tls = tls::with_identity(self.tls.clone(), identity);
        let pool = Pool::new(self.server.clone(), self.usage, self.connector.clone(), tls, name);
        IdentifiedPool { identity: identity.cloned(), connections: Arc::new(pool) }
    }
}

#[cfg(test)]
mod tests;
