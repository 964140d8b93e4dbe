//! The HTTP health check of the node's API server, or of a configured URL.
//!
//! The connection is reused. Certificates are reloaded every minute and after a failure, because they are renewed while
//! vipcast runs. Redirects are not followed.

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use http::StatusCode;
use http::header::CONTENT_LENGTH;
use kube::Client;
use kube::client::Body;
use tokio::task::JoinHandle;

use super::client::{ClientOptions, Vips, http_client, server_name};
use super::connector::RESOLVES_TO_VIP;
use super::credentials::{self, Credentials, CredentialsError};
use super::fault::chain;
use super::local::{self, SERVER_NAME};
use super::startup;
use super::tls::Trust;
use super::url::BaseUrl;
use crate::base::clock;
use crate::base::time::Instant;

/// How often the files are reloaded while checks succeed.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);
/// The largest response body that is read. A larger one closes the connection.
const MAX_BODY_BYTES: u64 = 16 * 1024;

/// The URL to check and how to verify its server.
#[derive(Clone, Debug)]
pub struct Question {
    /// The URL, http or https; never one of `vips`.
    pub url: String,
    /// The name that the certificate must carry, and that is sent (SNI); `None`: the host of the URL.
    pub server_name: Option<String>,
    /// The CA file for the server's certificate.
    pub ca: Option<PathBuf>,
    /// The kubeconfig (or else the service account). It supplies the CA if `ca` is unset, and credentials after a 401
    /// or 403. `None`: use the system's CAs and send no credentials.
    pub kubeconfig: Option<PathBuf>,
    /// The current VIPs, which are never checked.
    pub vips: Vips,
}

/// Why a health check failed.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum Trouble {
    /// The status is not 200, or there is no response.
    #[error("{0}")]
    Failed(String),
    /// The connection was refused.
    #[error("{0}")]
    Refused(String),
    /// The check is misconfigured.
    #[error("{0}")]
    Fault(String),
}

/// An HTTP health check that reuses its connection.
#[derive(Debug)]
pub struct Asker {
    question: Question,
    session: Option<Session>,
    loading: Option<JoinHandle<Result<Credentials, Trouble>>>,
    /// When the files are to be read again.
    load_at: Instant,
    /// When the server last refused a connection.
    refused_at: Option<Instant>,
}

/// The current client and what it was built from.
struct Session {
    client: Client,
    credentials: Credentials,
    /// Whether the client sends credentials.
    is_authenticated: bool,
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").field("is_authenticated", &self.is_authenticated).finish_non_exhaustive()
    }
}

impl Asker {
    /// Creates the check without any I/O.
    #[must_use]
    pub fn new(question: Question) -> Self {
        Self { question, session: None, loading: None, load_at: clock::now(), refused_at: None }
    }

    /// Runs one check. Cancel-safe.
    ///
    /// # Errors
    /// If the status is not 200.
    pub async fn ask(&mut self) -> Result<(), Trouble> {
        let result = self.try_ask().await;
        if result.is_err() {
            self.load_at = clock::now();
        }
        if matches!(result, Err(Trouble::Refused(_))) {
            self.refused_at = Some(clock::now());
        }
        result
    }

    async fn try_ask(&mut self) -> Result<(), Trouble> {
        let reads = self.session.is_none() || clock::now() >= self.load_at;
        if reads {
            let refreshed = self.refresh().await;
            // If the reload fails, keep the existing client.
            refreshed.or_else(|trouble| if self.session.is_some() { Ok(false) } else { Err(trouble) })?;
        }
        match self.request().await {
            // The server's CA may have been rotated since the last reload.
            Err(Trouble::Fault(_)) if !reads && self.refresh().await == Ok(true) => self.request().await,
            result => result,
        }
    }

    /// Sends the request, and repeats it with credentials if the server requires them.
    async fn request(&mut self) -> Result<(), Trouble> {
        let Some(session) = self.session.as_mut() else { return Ok(()) };
        let response = send(&session.client, &self.question.url).await?;
        if !response.is_unauthorized() {
            return response.into_result();
        }
        if !session.is_authenticated && session.credentials.options.auth.is_some() {
            session.client = client(session.credentials.clone(), self.question.vips.clone(), true).await?;
            session.is_authenticated = true;
            let response = send(&session.client, &self.question.url).await?;
            if !response.is_unauthorized() {
                return response.into_result();
            }
        }
        // Start anonymously next time: the credentials may have expired.
        self.session = None;
        if self.refused_at.is_some_and(|at| clock::now() < at + startup::RESTART_GRACE) {
            return Err(Trouble::Failed(format!("{} (the server has just started)", response.status)));
        }
        let hint = "allow anonymous access to this path, or grant it to the kubeconfig's user";
        Err(Trouble::Failed(format!("{} ({hint})", response.status)))
    }

    /// Reloads the files. Returns whether they changed, in which case the client is rebuilt.
    async fn refresh(&mut self) -> Result<bool, Trouble> {
        let question = self.question.clone();
        let loading = self.loading.get_or_insert_with(|| tokio::spawn(load(question)));
        let loaded = loading.await;
        self.loading = None;
        let credentials = loaded.map_err(|error| Trouble::Failed(error.to_string()))??;
        self.load_at = clock::now() + RELOAD_INTERVAL;
        if self.session.as_ref().is_some_and(|session| session.credentials.fingerprint == credentials.fingerprint) {
            return Ok(false);
        }
        let client = client(credentials.clone(), self.question.vips.clone(), false).await?;
        self.session = Some(Session { client, credentials, is_authenticated: false });
        Ok(true)
    }
}

async fn load(question: Question) -> Result<Credentials, Trouble> {
    let mut url = server(&question.url)?;
    if question.kubeconfig.is_some() && local::is_loopback_api(&question.url, url.port()) {
        let address = local::api_address(url.port(), &question.vips).await;
        if address.ip() != std::net::Ipv4Addr::LOCALHOST {
            url = server(&address.to_string())?;
        }
    }
    let loaded = tokio::task::spawn_blocking(move || read_files(&question, url)).await;
    loaded.map_err(|error| Trouble::Failed(error.to_string()))?.map_err(Trouble::Fault)
}

/// Reads the CA and the kubeconfig. Blocks.
fn read_files(question: &Question, url: BaseUrl) -> Result<Credentials, String> {
    let ca = question.ca.as_deref().map(Trust::from_file).transpose().map_err(|error| {
        format!("failed to read --controlPlaneHealthCheckCAPath (control_plane_health_check_ca_path) {error}")
    })?;
    let name = question.server_name.as_deref();
    let cluster = match question.kubeconfig.as_deref().map(credentials::load_cluster) {
        // No public CA issues a certificate for this name.
        Some(Err(error)) if ca.is_none() && name == Some(SERVER_NAME) => return Err(missing_ca(&error)),
        cluster => cluster.and_then(Result::ok),
    };
    let (cluster, fingerprint) = cluster.map(|cluster| (cluster.options, cluster.fingerprint)).unzip();
    let trust = ca.or_else(|| cluster.as_ref().map(|cluster| cluster.trust.clone())).unwrap_or(Trust::System);
    let fingerprint = credentials::hash((fingerprint, &trust, url.uri()));
    let mut options = ClientOptions::new(url, trust);
    if question.kubeconfig.is_some() && name.is_none_or(|name| name == SERVER_NAME) {
        let configured = cluster.as_ref().and_then(ClientOptions::verified_name);
        options.aliases =
            [server_name(SERVER_NAME).ok(), options.verified_name(), configured].into_iter().flatten().collect();
    }
    options.server_name = name.map(server_name).transpose()?;
    options.auth = cluster.and_then(|cluster| cluster.auth);
    Ok(Credentials { options, fingerprint })
}

/// The URL without its path.
pub(super) fn server(url: &str) -> Result<BaseUrl, Trouble> {
    BaseUrl::server(url, "https").map(BaseUrl::origin).map_err(Trouble::Fault)
}

fn parse(url: &str) -> Result<http::Uri, Trouble> {
    url.parse().map_err(|error: http::uri::InvalidUri| Trouble::Fault(format!("{url}: {error}")))
}

/// The error for a missing CA, with its remedies.
fn missing_ca(error: &CredentialsError) -> String {
    format!(
        "failed to {error}; or set --controlPlaneHealthCheckCAPath (control_plane_health_check_ca_path) to the API \
         server's CA (kubeadm: /etc/kubernetes/pki/ca.crt); or disable the check with \
         --controlPlaneHealthCheckAddress off"
    )
}

/// Builds the client on a blocking thread.
async fn client(credentials: Credentials, vips: Vips, is_authenticated: bool) -> Result<Client, Trouble> {
    let mut options = credentials.options;
    options.auth.take_if(|_| !is_authenticated);
    let made = tokio::task::spawn_blocking(move || http_client(options, vips)).await;
    let made = made.map_err(|error| Trouble::Failed(error.to_string()))?;
    made.map_err(|what| Trouble::Fault(format!("failed to create the HTTP client: {what}")))
}

pub(super) struct Response {
    pub(super) status: StatusCode,
    /// The failed checks that an API server lists in the body.
    details: Option<String>,
}

impl Response {
    /// Whether the server rejected the client's identity.
    const fn is_unauthorized(&self) -> bool {
        matches!(self.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
    }

    fn into_result(self) -> Result<(), Trouble> {
        match self.status {
            StatusCode::OK => Ok(()),
            status if status.is_redirection() => {
                Err(Trouble::Failed(format!("{status}: redirects are not followed; configure the final URL")))
            }
            status => Err(Trouble::Failed(match self.details {
                Some(details) => format!("{status}: {details}"),
                None => status.to_string(),
            })),
        }
    }
}

pub(super) async fn send(client: &Client, url: &str) -> Result<Response, Trouble> {
    let target = parse(url)?;
    let path = target.path_and_query().map_or("/", http::uri::PathAndQuery::as_str);
    let request = http::Request::get(path).body(Body::empty());
    let request = request.map_err(|error| Trouble::Fault(format!("{url}: {error}")))?;
    let response = client.send(request).await.map_err(|error| trouble(&error))?;
    let (status, length) = (response.status(), response.headers().get(CONTENT_LENGTH));
    let length = length.and_then(|length| length.to_str().ok()?.parse::<u64>().ok());
    // Dropping an unread body closes the connection.
    let body = match length.filter(|length| *length <= MAX_BODY_BYTES) {
        Some(_) => Some(response.into_body().collect_bytes().await.map_err(|error| trouble(&error))?),
        None => None,
    };
    let details = body.and_then(|body| failed_checks(&String::from_utf8_lossy(&body)));
    Ok(Response { status, details })
}

/// The first failed checks in a `/readyz` or `/livez` response.
fn failed_checks(text: &str) -> Option<String> {
    const MAX_REPORTED: usize = 3;
    let bad: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("[-]")).take(MAX_REPORTED).collect();
    (!bad.is_empty()).then(|| bad.join(", "))
}

fn trouble(error: &kube::Error) -> Trouble {
    let text = chain(error);
    let text = text.strip_prefix("ServiceError: ").unwrap_or(&text).to_owned();
    if is_connection_refused(error) {
        return Trouble::Refused(text);
    }
    if text.contains(RESOLVES_TO_VIP) {
        return Trouble::Fault(format!(
            "{text}: --controlPlaneHealthCheckAddress (control_plane_health_check_address)"
        ));
    }
    if text.contains("peer certificate") || text.contains("UnknownIssuer") {
        return Trouble::Fault(format!(
            "{text} (configuration error: set --controlPlaneHealthCheckCAPath to the CA that signed the certificate, \
             and --controlPlaneHealthCheckServerName to a name in it)"
        ));
    }
    Trouble::Failed(text)
}

/// Whether the error was caused by ECONNREFUSED.
fn is_connection_refused(error: &kube::Error) -> bool {
    let mut cause: Option<&(dyn Error + 'static)> = Some(error);
    while let Some(error) = cause {
        if error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
            return true;
        }
        cause = error.source();
    }
    false
}

#[cfg(test)]
mod tests;
