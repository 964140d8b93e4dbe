//! The HTTP client for one server: TLS, authentication, User-Agent, and one retry with reloaded credentials after a 401.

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
use super::throttle;
use super::tls::{self, Identity, Trust};
use super::url::BaseUrl;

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
    build(options, vips, false)
}

/// Builds a Kubernetes API client, whose errors also carry `Retry-After`. Blocks like [`http_client`].
pub(super) fn api_client(options: ClientOptions, vips: Vips) -> Result<Client, String> {
    build(options, vips, true)
}

fn build(options: ClientOptions, vips: Vips, is_api: bool) -> Result<Client, String> {
    let ClientOptions { url, trust, server_name, aliases, proxy, auth, namespace } = options;
    let connector = Connector::new(vips, proxy, &trust)?;
    let tls = tls::anonymous_config(&trust, aliases)?;
    let transport =
        Arc::new(Transport { base: url.to_string(), connector, tls, server_name, auth, pool: Mutex::new(None) });
    let service = tower::service_fn(move |request| {
        let transport = transport.clone();
        async move {
            let response = transport.call(request).await?;
            if is_api { throttle::check(response).await } else { Ok(response) }
        }
    });
    Ok(Client::new(service, namespace.as_deref().unwrap_or("default")))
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
    async fn call(&self, request: Request<Body>) -> Result<Response<Incoming>, BoxError> {
        let (mut head, body) = request.into_parts();
        head.uri = format!("{}{}", self.base, head.uri.path_and_query().map_or("/", |path| path.as_str())).parse()?;
        head.headers.insert(USER_AGENT, HeaderValue::from_static(AGENT));
        let body = body.collect_bytes().await?;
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
