//! The HTTP health check of the node's API server, or of a configured URL.
//!
//! The connection is reused. Certificates are reloaded every minute and after a failure, because they are renewed while
//! vipcast runs. Redirects are not followed.
//!
//! A check starts anonymously. It sends the kubeconfig's credentials only after a 401 or 403.

use std::path::PathBuf;
use std::time::Duration;

use http::header::CONTENT_LENGTH;
use http::uri::PathAndQuery;
use http::{Request, StatusCode, Uri};
use hyper::body::Bytes;
use tokio::task::JoinHandle;

use super::credentials::{self, CredentialsError};
use super::local::{self, SERVER_NAME};
use super::startup;
use crate::http::response::{MAX_TEXT_BYTES, Response};
use crate::http::tls::{TlsError, Trust};
use crate::http::url::{BaseUrl, UrlError, server_name};
use crate::http::{Client, ClientOptions, RequestError, Vips, is_certificate_error};
use vipcast_base::findings::AuthFailure;
use vipcast_base::message::Message;
use vipcast_base::time::Instant;
use vipcast_runtime::clock;

/// How often the files are reloaded while checks succeed.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

/// How many of the failed checks in a response are reported.
const MAX_REPORTED_CHECKS: usize = 3;

/// An HTTP health check that reuses its connection.
#[derive(Debug)]
pub struct HttpProber {
    target: ProbeTarget,
    /// `None` before the first check, and after the server has rejected it.
    session: Option<Session>,
    /// The reload that is in progress.
    loading: Option<JoinHandle<Result<ProbeSettings, ProbeError>>>,
    /// When the files are to be read again.
    reload_at: Instant,
    /// When the server last refused a connection. A 401 or 403 soon afterwards is attributed to its restart.
    refused_at: Option<Instant>,
}

impl HttpProber {
    /// Creates the check without any I/O.
    pub fn new(target: ProbeTarget) -> Self {
        Self { target, session: None, loading: None, reload_at: clock::now(), refused_at: None }
    }

    /// Runs one check, which passes if the status is 200. Cancel-safe.
    pub async fn check(&mut self) -> Result<(), ProbeError> {
        let result = self.try_check().await;
        if result.is_err() {
            // A renewed certificate may be the cause, so the next check reads the files again.
            self.reload_at = clock::now();
        }
        if matches!(result, Err(ProbeError::Refused(_))) {
            self.refused_at = Some(clock::now());
        }
        result
    }

    /// Reloads the files if that is due, and sends the request. After a configuration error it reloads them and tries
    /// once more.
    async fn try_check(&mut self) -> Result<(), ProbeError> {
        let is_reload_due = self.session.is_none() || clock::now() >= self.reload_at;
        if is_reload_due {
            let reload_result = self.reload_files().await;
            // If the reload fails, keep the existing client.
            if self.session.is_none() {
                reload_result?;
            }
        }

        let result = self.request().await;
        // The server's CA may have been rotated since the last reload.
        if !is_reload_due && result.as_ref().is_err_and(ProbeError::is_misconfiguration) {
            let has_changed = self.reload_files().await.unwrap_or(false);
            if has_changed {
                return self.request().await;
            }
        }
        result
    }

    /// Sends the request, and repeats it with credentials if the server requires them.
    async fn request(&mut self) -> Result<(), ProbeError> {
        // `try_check` has created the session.
        let Some(session) = self.session.as_mut() else { return Ok(()) };
        let response = send(&session.client, &self.target.url).await?;
        if !response.is_unauthorized() {
            return response.into_result();
        }

        let has_unused_credentials = !session.is_authenticated && session.settings.options.auth.is_some();
        if has_unused_credentials {
            session.client = build_client(session.settings.options.clone(), self.target.vips.clone()).await?;
            session.is_authenticated = true;
            let response = send(&session.client, &self.target.url).await?;
            if !response.is_unauthorized() {
                return response.into_result();
            }
        }

        // Start anonymously next time: the credentials may have expired.
        self.session = None;
        // A restarted API server rejects valid requests until it has loaded its RBAC rules.
        let was_down_recently = self.refused_at.is_some_and(|at| clock::now() < at + startup::RESTART_GRACE);
        if was_down_recently {
            return Err(ProbeError::Failed(format!("{} (the server has just started)", response.status).into()));
        }
        let hint = "allow anonymous access to this path, or grant it to the kubeconfig's user";
        let message = Message::plain(format!("{} ({hint})", response.status));
        Err(ProbeError::Failed(message.with_auth_failure(Some(AuthFailure::HealthCheck))))
    }

    /// Reloads the files. Returns whether they changed, in which case the client is rebuilt.
    async fn reload_files(&mut self) -> Result<bool, ProbeError> {
        let target = self.target.clone();
        // The task outlives a check that times out, so a slow disk delays one load and starts no further ones.
        let loading = self.loading.get_or_insert_with(|| tokio::spawn(load(target)));
        let settings = loading.await;
        self.loading = None;
        let settings = settings.map_err(|error| ProbeError::Failed(error.to_string().into()))??;
        self.reload_at = clock::now() + RELOAD_INTERVAL;
        if self.session.as_ref().is_some_and(|session| session.settings.fingerprint == settings.fingerprint) {
            return Ok(false);
        }

        // Credentials go only to a server that requires them.
        let anonymous = ClientOptions { auth: None, ..settings.options.clone() };
        let client = build_client(anonymous, self.target.vips.clone()).await?;
        self.session = Some(Session { client, settings, is_authenticated: false });
        Ok(true)
    }
}

/// The URL to check and how to verify its server.
#[derive(Clone, Debug)]
pub struct ProbeTarget {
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
    /// The configured API server, which replaces loopback if it is on this node.
    pub kubernetes_addr: Option<BaseUrl>,
}

/// Why a health check failed.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum ProbeError {
    /// The status is not 200, or there is no response.
    #[error("{0}")]
    Failed(Message),
    /// The connection was refused.
    #[error("{0}")]
    Refused(String),
    /// The check is misconfigured, for example with the wrong CA.
    #[error("{0}")]
    Fault(Message),
}

impl ProbeError {
    const fn is_misconfiguration(&self) -> bool {
        matches!(self, Self::Fault(_))
    }
}

/// The current client and what it was built from.
struct Session {
    client: Client,
    settings: ProbeSettings,
    /// Whether the client sends credentials.
    is_authenticated: bool,
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").field("is_authenticated", &self.is_authenticated).finish_non_exhaustive()
    }
}

/// Builds the client on a blocking thread.
async fn build_client(options: ClientOptions, vips: Vips) -> Result<Client, ProbeError> {
    let task = tokio::task::spawn_blocking(move || Client::avoiding(options, vips));
    let client = task.await.map_err(|error| ProbeError::Failed(error.to_string().into()))?;
    client.map_err(|error| ProbeError::Fault(format!("failed to create the HTTP client: {error}").into()))
}

/// The response to a probe, whatever its status.
pub(crate) struct ProbeResponse {
    pub(crate) status: StatusCode,
    /// The failed checks that an API server lists in the body.
    details: Option<String>,
}

impl ProbeResponse {
    /// Whether the server rejected the client's identity.
    const fn is_unauthorized(&self) -> bool {
        matches!(self.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
    }

    /// Passes the check only if the status is 200.
    fn into_result(self) -> Result<(), ProbeError> {
        match self.status {
            StatusCode::OK => Ok(()),
            status if status.is_redirection() => {
                Err(ProbeError::Failed(format!("{status}: redirects are not followed; configure the final URL").into()))
            }
            status => Err(ProbeError::Failed(match self.details {
                Some(details) => format!("{status}: {details}").into(),
                None => status.to_string().into(),
            })),
        }
    }
}

/// The URL without its path.
pub(crate) fn origin(url: &str) -> Result<BaseUrl, ProbeError> {
    BaseUrl::server(url, "https").map(BaseUrl::origin).map_err(|error| ProbeError::Fault(error.to_string().into()))
}

/// Requests the path of `url` from the client's server.
pub(crate) async fn send(client: &Client, url: &str) -> Result<ProbeResponse, ProbeError> {
    let request = build_request(url).map_err(|error| ProbeError::Fault(format!("{url}: {error}").into()))?;
    let response = client.stream(request).await.map_err(|error| classify_error(&RequestError::Send(error)))?;
    let status = response.status();

    // Only a body that is known to be short is worth waiting for. Dropping any other closes the connection.
    let length = response.headers().get(CONTENT_LENGTH);
    let length = length.and_then(|length| length.to_str().ok()?.parse::<usize>().ok());
    if length.is_none_or(|length| length > MAX_TEXT_BYTES) {
        return Ok(ProbeResponse { status, details: None });
    }
    let response = Response::read(response, MAX_TEXT_BYTES).await.map_err(|error| classify_error(&error))?;
    Ok(ProbeResponse { status, details: summarize_failed_checks(&String::from_utf8_lossy(&response.body)) })
}

fn build_request(url: &str) -> http::Result<Request<Bytes>> {
    let uri: Uri = url.parse()?;
    let path = uri.path_and_query().map_or("/", PathAndQuery::as_str);
    Request::get(path).body(Bytes::new())
}

/// The first failed checks in a `/readyz` or `/livez` response.
fn summarize_failed_checks(text: &str) -> Option<String> {
    let failed: Vec<&str> = startup::failed_checks(text).take(MAX_REPORTED_CHECKS).collect();
    if failed.is_empty() { None } else { Some(failed.join(", ")) }
}

/// Separates a refused connection and configuration errors from other failures, and adds the remedy.
fn classify_error(error: &RequestError) -> ProbeError {
    let text = error.details();
    if error.is_connection_refused() {
        return ProbeError::Refused(text);
    }
    let message = |text: String| Message::plain(text).with_auth_failure(error.auth_failure());
    if error.resolves_to_vip() {
        return ProbeError::Fault(message(format!(
            "{text}: --controlPlaneHealthCheckAddress (control_plane_health_check_address)"
        )));
    }
    if is_certificate_error(&text) {
        return ProbeError::Fault(message(format!(
            "{text} (configuration error: set --controlPlaneHealthCheckCAPath to the CA that signed the certificate, \
             and --controlPlaneHealthCheckServerName to a name in it)"
        )));
    }
    ProbeError::Failed(message(text))
}

/// Why the settings of a check are unusable.
#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error("failed to read --controlPlaneHealthCheckCAPath (control_plane_health_check_ca_path) {0}")]
    CaFile(TlsError),
    #[error(
        "failed to {0}; or set --controlPlaneHealthCheckCAPath (control_plane_health_check_ca_path) to the API \
         server's CA (kubeadm: /etc/kubernetes/pki/ca.crt); or disable the check with \
         --controlPlaneHealthCheckAddress off"
    )]
    NoCa(CredentialsError),
    #[error(transparent)]
    ServerName(#[from] UrlError),
}

/// The client options that result from the files.
#[derive(Debug)]
struct ProbeSettings {
    options: ClientOptions,
    /// Changes when the files or the server's address do.
    fingerprint: u64,
}

/// Locates the server and reads the files.
async fn load(target: ProbeTarget) -> Result<ProbeSettings, ProbeError> {
    let mut url = origin(&target.url)?;
    // The local API server may listen only at the address that `kubernetes_addr` names.
    if target.kubeconfig.is_some() && local::is_loopback_api(&target.url, url.port()) {
        let address = local::api_address(url.port(), target.kubernetes_addr.as_ref(), &target.vips).await;
        // This is the default result, which must not replace `localhost` or `[::1]` in the URL.
        if address.ip() != std::net::Ipv4Addr::LOCALHOST {
            url = origin(&address.to_string())?;
        }
    }

    let task = tokio::task::spawn_blocking(move || read_files(&target, url));
    let settings = task.await.map_err(|error| ProbeError::Failed(error.to_string().into()))?;
    settings.map_err(|error| ProbeError::Fault(error.to_string().into()))
}

/// Reads the CA and the kubeconfig. Blocks.
fn read_files(target: &ProbeTarget, url: BaseUrl) -> Result<ProbeSettings, LoadError> {
    let ca = target.ca.as_deref().map(Trust::from_file).transpose().map_err(LoadError::CaFile)?;
    let configured_name = target.server_name.as_deref();
    let credentials = match target.kubeconfig.as_deref().map(credentials::load_cluster) {
        Some(Ok(credentials)) => Some(credentials),
        // The kubeconfig was the only source of the CA, because no public CA issues a certificate for this name.
        Some(Err(error)) if ca.is_none() && configured_name == Some(SERVER_NAME) => return Err(LoadError::NoCa(error)),
        // Any other check can run anonymously without the kubeconfig.
        Some(Err(_)) | None => None,
    };
    let cluster_fingerprint = credentials.as_ref().map(|credentials| credentials.fingerprint);
    let cluster = credentials.map(|credentials| credentials.options);

    // The configured CA file takes precedence over the kubeconfig's CA, and both over the system's.
    let cluster_trust = cluster.as_ref().map(|cluster| cluster.trust.clone());
    let trust = ca.or(cluster_trust).unwrap_or(Trust::System);
    let fingerprint = credentials::hash((cluster_fingerprint, &trust, url.uri()));

    let mut options = ClientOptions::new(url, trust);
    // Distributions differ in which of these names they put into the API server's certificate.
    let has_custom_name = configured_name.is_some_and(|name| name != SERVER_NAME);
    if target.kubeconfig.is_some() && !has_custom_name {
        let kubeconfig_name = cluster.as_ref().and_then(ClientOptions::verified_name);
        let names = [server_name(SERVER_NAME).ok(), options.verified_name(), kubeconfig_name];
        options.aliases = names.into_iter().flatten().collect();
    }
    options.server_name = configured_name.map(server_name).transpose()?;
    options.auth = cluster.and_then(|cluster| cluster.auth);
    Ok(ProbeSettings { options, fingerprint })
}

#[cfg(test)]
mod tests;
