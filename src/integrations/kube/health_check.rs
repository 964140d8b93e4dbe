//! The HTTP health check of the node's API server, or of a configured URL.
//!
//! The connection is reused. Certificates are reloaded every minute and after a failure, because they are renewed while
//! vipcast runs. Redirects are not followed.

pub(super) mod request;

use std::path::PathBuf;
use std::time::Duration;

use tokio::task::JoinHandle;

use super::credentials::{self, CredentialsError};
use super::local::{self, SERVER_NAME};
use super::startup;
use crate::base::clock;
use crate::base::time::Instant;
use crate::integrations::http::tls::{TlsError, Trust};
use crate::integrations::http::url::{BaseUrl, UrlError, server_name};
use crate::integrations::http::{Client, ClientOptions, Vips};
use request::{origin, send};

/// How often the files are reloaded while checks succeed.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

/// The URL to check and how to verify its server.
#[derive(Clone, Debug)]
pub(crate) struct ProbeTarget {
    /// The URL, http or https; never one of `vips`.
    pub(crate) url: String,
    /// The name that the certificate must carry, and that is sent (SNI); `None`: the host of the URL.
    pub(crate) server_name: Option<String>,
    /// The CA file for the server's certificate.
    pub(crate) ca: Option<PathBuf>,
    /// The kubeconfig (or else the service account). It supplies the CA if `ca` is unset, and credentials after a 401
    /// or 403. `None`: use the system's CAs and send no credentials.
    pub(crate) kubeconfig: Option<PathBuf>,
    /// The current VIPs, which are never checked.
    pub(crate) vips: Vips,
    /// The configured API server, which replaces loopback if it is on this node.
    pub(crate) kubernetes_addr: Option<BaseUrl>,
}

/// Why a health check failed.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum ProbeError {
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

/// An HTTP health check that reuses its connection.
#[derive(Debug)]
pub(crate) struct HttpProber {
    target: ProbeTarget,
    session: Option<Session>,
    loading: Option<JoinHandle<Result<Loaded, ProbeError>>>,
    /// When the files are to be read again.
    load_at: Instant,
    /// When the server last refused a connection.
    refused_at: Option<Instant>,
}

/// The client options that result from the files.
#[derive(Debug)]
struct Loaded {
    options: ClientOptions,
    /// Changes when the files or the server's address do.
    fingerprint: u64,
}

/// The current client and what it was built from.
struct Session {
    client: Client,
    loaded: Loaded,
    /// Whether the client sends credentials.
    is_authenticated: bool,
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").field("is_authenticated", &self.is_authenticated).finish_non_exhaustive()
    }
}

impl HttpProber {
    /// Creates the check without any I/O.
    pub(crate) fn new(target: ProbeTarget) -> Self {
        Self { target, session: None, loading: None, load_at: clock::now(), refused_at: None }
    }

    /// Runs one check, which passes if the status is 200. Cancel-safe.
    pub(crate) async fn check(&mut self) -> Result<(), ProbeError> {
        let result = self.try_check().await;
        if result.is_err() {
            // A renewed certificate may be the cause, so the next check reads the files again.
            self.load_at = clock::now();
        }
        if matches!(result, Err(ProbeError::Refused(_))) {
            self.refused_at = Some(clock::now());
        }
        result
    }

    async fn try_check(&mut self) -> Result<(), ProbeError> {
        let is_reload_due = self.session.is_none() || clock::now() >= self.load_at;
        // If the reload fails, keep the existing client.
        if is_reload_due
            && let Err(error) = self.refresh().await
            && self.session.is_none()
        {
            return Err(error);
        }

        let result = self.request().await;
        // The server's CA may have been rotated since the last reload.
        if !is_reload_due && matches!(result, Err(ProbeError::Fault(_))) {
            let has_changed = self.refresh().await.unwrap_or(false);
            if has_changed {
                return self.request().await;
            }
        }
        result
    }

    /// Sends the request, and repeats it with credentials if the server requires them.
    async fn request(&mut self) -> Result<(), ProbeError> {
        let Some(session) = self.session.as_mut() else { return Ok(()) };
        let response = send(&session.client, &self.target.url).await?;
        if !response.is_unauthorized() {
            return response.into_result();
        }

        if !session.is_authenticated && session.loaded.options.auth.is_some() {
            session.client = build_client(session.loaded.options.clone(), self.target.vips.clone()).await?;
            session.is_authenticated = true;
            let response = send(&session.client, &self.target.url).await?;
            if !response.is_unauthorized() {
                return response.into_result();
            }
        }

        // Start anonymously next time: the credentials may have expired.
        self.session = None;
        // A restarted API server rejects valid requests until it has loaded its RBAC rules.
        if self.refused_at.is_some_and(|at| clock::now() < at + startup::RESTART_GRACE) {
            return Err(ProbeError::Failed(format!("{} (the server has just started)", response.status)));
        }
        let hint = "allow anonymous access to this path, or grant it to the kubeconfig's user";
        Err(ProbeError::Failed(format!("{} ({hint})", response.status)))
    }

    /// Reloads the files. Returns whether they changed, in which case the client is rebuilt.
    async fn refresh(&mut self) -> Result<bool, ProbeError> {
        let target = self.target.clone();
        // The task outlives a check that times out, so a slow disk delays one load and starts no further ones.
        let loading = self.loading.get_or_insert_with(|| tokio::spawn(load(target)));
        let loaded = loading.await;
        self.loading = None;
        let loaded = loaded.map_err(|error| ProbeError::Failed(error.to_string()))??;
        self.load_at = clock::now() + RELOAD_INTERVAL;
        if self.session.as_ref().is_some_and(|session| session.loaded.fingerprint == loaded.fingerprint) {
            return Ok(false);
        }

        // Credentials go only to a server that requires them.
        let anonymous = ClientOptions { auth: None, ..loaded.options.clone() };
        let client = build_client(anonymous, self.target.vips.clone()).await?;
        self.session = Some(Session { client, loaded, is_authenticated: false });
        Ok(true)
    }
}

async fn load(target: ProbeTarget) -> Result<Loaded, ProbeError> {
    let mut url = origin(&target.url)?;
    // The local API server may listen only at the address that `kubernetes_addr` names.
    if target.kubeconfig.is_some() && local::is_loopback_api(&target.url, url.port()) {
        let address = local::api_address(url.port(), target.kubernetes_addr.as_ref(), &target.vips).await;
        if address.ip() != std::net::Ipv4Addr::LOCALHOST {
            url = origin(&address.to_string())?;
        }
    }

    let reading = tokio::task::spawn_blocking(move || read_files(&target, url));
    let loaded = reading.await.map_err(|error| ProbeError::Failed(error.to_string()))?;
    loaded.map_err(|error| ProbeError::Fault(error.to_string()))
}

/// Reads the CA and the kubeconfig. Blocks.
fn read_files(target: &ProbeTarget, url: BaseUrl) -> Result<Loaded, LoadError> {
    let ca = target.ca.as_deref().map(Trust::from_file).transpose().map_err(LoadError::CaFile)?;
    let name = target.server_name.as_deref();
    let credentials = match target.kubeconfig.as_deref().map(credentials::load_cluster) {
        Some(Ok(credentials)) => Some(credentials),
        // No public CA issues a certificate for this name.
        Some(Err(error)) if ca.is_none() && name == Some(SERVER_NAME) => return Err(LoadError::NoCa(error)),
        Some(Err(_)) | None => None,
    };
    let cluster_fingerprint = credentials.as_ref().map(|credentials| credentials.fingerprint);
    let cluster = credentials.map(|credentials| credentials.options);

    let cluster_trust = cluster.as_ref().map(|cluster| cluster.trust.clone());
    let trust = ca.or(cluster_trust).unwrap_or(Trust::System);
    let fingerprint = credentials::hash((cluster_fingerprint, &trust, url.uri()));

    let mut options = ClientOptions::new(url, trust);
    // Distributions differ in which of these names they put into the API server's certificate.
    if target.kubeconfig.is_some() && name.is_none_or(|name| name == SERVER_NAME) {
        let configured = cluster.as_ref().and_then(ClientOptions::verified_name);
        let names = [server_name(SERVER_NAME).ok(), options.verified_name(), configured];
        options.aliases = names.into_iter().flatten().collect();
    }
    options.server_name = name.map(server_name).transpose()?;
    options.auth = cluster.and_then(|cluster| cluster.auth);
    Ok(Loaded { options, fingerprint })
}

/// Builds the client on a blocking thread.
async fn build_client(options: ClientOptions, vips: Vips) -> Result<Client, ProbeError> {
    let building = tokio::task::spawn_blocking(move || Client::avoiding(options, vips));
    let client = building.await.map_err(|error| ProbeError::Failed(error.to_string()))?;
    client.map_err(|error| ProbeError::Fault(format!("failed to create the HTTP client: {error}")))
}

#[cfg(test)]
mod tests;
