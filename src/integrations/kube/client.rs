//! The HTTP client for one server: TLS, authentication, User-Agent, and one retry with reloaded credentials after a 401.
//! The Kubernetes API client also confirms each 401 and 403; see [`startup`].

use std::net::IpAddr;
use std::sync::Arc;

use http::header::{HeaderValue, USER_AGENT};
use http::request::Parts;
use http::{Request, Response, StatusCode};
use hyper::body::{Bytes, Incoming};
use hyper_rustls::{DefaultServerNameResolver, FixedServerNameResolver, HttpsConnector, ResolveServerName};
use hyper_util::client::legacy;
use hyper_util::rt::TokioExecutor;
use kube::Client;
use kube::client::Body;
use tokio::sync::{Mutex, watch};
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use tower::BoxError;

use super::auth::{Authenticator, Secrets};
use super::connector::Connector;
use super::startup::{self, Phase, READYZ, Rejections};
use super::throttle;
use super::tls::{self, Identity, Trust};
use super::url::BaseUrl;
use crate::base::clock;

/// The current VIPs. No API call or health check goes to a VIP, because it would reach the leader's node.
pub type Vips = watch::Receiver<Vec<IpAddr>>;

const AGENT: &str = concat!("vipcast/", env!("CARGO_PKG_VERSION"));

/// Which server a client connects to, and how.
#[derive(Clone, Debug)]
pub(super) struct ClientOptions {
    pub url: BaseUrl,
    pub trust: Trust,
    /// The name for SNI and certificate verification; `None`: the URL's host.
    pub server_name: Option<ServerName<'static>>,
    /// Other names for which the server's certificate may be issued.
    pub aliases: Vec<ServerName<'static>>,
    pub proxy: Option<BaseUrl>,
    pub auth: Option<Arc<Authenticator>>,
    pub namespace: Option<String>,
}

impl ClientOptions {
    /// Options for an anonymous, direct connection.
    pub const fn new(url: BaseUrl, trust: Trust) -> Self {
        Self { url, trust, server_name: None, aliases: Vec::new(), proxy: None, auth: None, namespace: None }
    }

    fn default_namespace(&self) -> String {
        self.namespace.as_deref().unwrap_or("default").to_owned()
    }

    /// The name that the server's certificate is verified against.
    pub fn verified_name(&self) -> Option<ServerName<'static>> {
        self.server_name.clone().or_else(|| server_name(self.url.host()).ok())
    }
}

pub(super) fn server_name(name: &str) -> Result<ServerName<'static>, String> {
    ServerName::try_from(name.trim_matches(['[', ']']).to_owned())
        .map_err(|_| format!("{name:?} is invalid; expected a DNS name or IP address"))
}

/// Builds a client that passes every response on. Blocks if it reads the system's CAs.
pub(super) fn http_client(options: ClientOptions, vips: Vips) -> Result<Client, String> {
    let namespace = options.default_namespace();
    let connector = Connector::new(vips, options.proxy.clone(), &options.trust)?;
    let transport = Arc::new(Transport::new(options, connector)?);
    let service = tower::service_fn(move |request: Request<Body>| {
        let transport = transport.clone();
        async move {
            let (head, body) = request.into_parts();
            transport.call(head, body.collect_bytes().await?).await
        }
    });
    Ok(Client::new(service, namespace))
}

/// Builds a Kubernetes API client, whose errors also carry `Retry-After`. Blocks like [`http_client`].
pub(super) fn api_client(options: ClientOptions, vips: Vips) -> Result<Client, String> {
    let namespace = options.default_namespace();
    let connector = Connector::new(vips, options.proxy.clone(), &options.trust)?.with_keepalive();
    let api = Arc::new(ApiTransport {
        anonymous: Transport::new(ClientOptions { auth: None, ..options.clone() }, connector.clone())?,
        authenticated: Transport::new(options, connector)?,
        rejections: Mutex::default(),
    });
    let service = tower::service_fn(move |request| {
        let api = api.clone();
        async move { throttle::check(api.call(request).await?).await }
    });
    Ok(Client::new(service, namespace))
}

/// Passes a 401 or 403 on only if it comes from a server that has finished starting.
struct ApiTransport {
    authenticated: Transport,
    /// Requests `/readyz` if the server rejects the credentials.
    anonymous: Transport,
    rejections: Mutex<Rejections>,
}

impl ApiTransport {
    async fn call(&self, request: Request<Body>) -> Result<Response<Incoming>, BoxError> {
        let (head, body) = request.into_parts();
        let body = body.collect_bytes().await?;
        let response = match self.authenticated.call(head.clone(), body.clone()).await {
            Ok(response) => response,
            Err(error) => {
                self.rejections.lock().await.record_connection_failure();
                return Err(error);
            }
        };
        let status = response.status();
        if status.is_success() {
            self.rejections.lock().await.record_success();
        }
        let prober = match status {
            _ if head.uri.path() == READYZ => return Ok(response),
            StatusCode::UNAUTHORIZED => &self.anonymous,
            StatusCode::FORBIDDEN => &self.authenticated,
            _ => return Ok(response),
        };
        // Dropping an unread body would close the connection.
        throttle::read_body(response.into_body()).await;
        let phase = prober.startup_phase().await?;
        if !self.rejections.lock().await.record(clock::now(), phase) {
            return Err(startup::not_ready(&format!("it returned {status}")).into());
        }
        // The startup may have ended after the rejection. A rejected write has no effect, so it is safe to repeat.
        self.authenticated.call(head, body).await
    }
}

type Pool = legacy::Client<HttpsConnector<Connector>, Body>;

struct Transport {
    base: String,
    connector: Connector,
    tls: ClientConfig,
    server_name: Option<ServerName<'static>>,
    auth: Option<Arc<Authenticator>>,
    /// The open connections, and the client certificate that they presented.
    pool: Mutex<Option<(Option<Identity>, Pool)>>,
}

impl Transport {
    fn new(options: ClientOptions, connector: Connector) -> Result<Self, String> {
        let ClientOptions { url, trust, server_name, aliases, auth, .. } = options;
        let tls = tls::anonymous_config(&trust, aliases)?;
        Ok(Self { base: url.to_string(), connector, tls, server_name, auth, pool: Mutex::new(None) })
    }

    async fn startup_phase(&self) -> Result<Phase, BoxError> {
        let (head, ()) = Request::get(READYZ).body(())?.into_parts();
        let response = self.call(head, Bytes::new()).await?;
        let status = response.status();
        Ok(Phase::from_readyz(status, &throttle::read_body(response.into_body()).await))
    }

    async fn call(&self, mut head: Parts, body: Bytes) -> Result<Response<Incoming>, BoxError> {
        head.uri = format!("{}{}", self.base, head.uri.path_and_query().map_or("/", |path| path.as_str())).parse()?;
        head.headers.insert(USER_AGENT, HeaderValue::from_static(AGENT));
        let Some(auth) = &self.auth else { return self.send(head, body, &Secrets::default()).await };
        let secrets = auth.secrets(None).await?;
        let response = self.send(head.clone(), body.clone(), &secrets).await?;
        if response.status() != StatusCode::UNAUTHORIZED {
            return Ok(response);
        }
        // The server has not processed the request, so even a write is safe to repeat.
        let reloaded = auth.secrets(Some(&secrets)).await?;
        if reloaded == secrets { Ok(response) } else { self.send(head, body, &reloaded).await }
    }

    async fn send(&self, mut head: Parts, body: Bytes, secrets: &Secrets) -> Result<Response<Incoming>, BoxError> {
        head.headers.extend(secrets.headers.clone());
        let pool = self.pool(secrets.identity.as_ref()).await;
        Ok(pool.request(Request::from_parts(head, Body::from(body))).await?)
    }

    async fn pool(&self, identity: Option<&Identity>) -> Pool {
        let mut current = self.pool.lock().await;
        current.take_if(|(presented, _)| presented.as_ref() != identity);
        current.get_or_insert_with(|| (identity.cloned(), self.new_pool(identity))).1.clone()
    }

    fn new_pool(&self, identity: Option<&Identity>) -> Pool {
        let name: Arc<dyn ResolveServerName + Send + Sync> = match &self.server_name {
            Some(name) => Arc::new(FixedServerNameResolver::new(name.clone())),
            None => Arc::new(DefaultServerNameResolver::default()),
        };
        let tls = tls::with_identity(self.tls.clone(), identity);
        legacy::Client::builder(TokioExecutor::new()).build(HttpsConnector::new(
            self.connector.clone(),
            tls,
            false,
            name,
        ))
    }
}

#[cfg(test)]
pub(super) mod tests;
