//! The HTTP health check of the node's API server, or of a configured URL.
//!
//! The connection is reused. Certificates are reloaded every minute and after a failure, because they are renewed while
//! vipcast runs. Redirects are not followed.
//!
//! A check starts anonymously. It sends the kubeconfig's credentials only after a 401 or 403.

pub(super) mod request;
mod settings;

use std::path::PathBuf;
use std::time::Duration;

use tokio::task::JoinHandle;

use super::startup;
use crate::base::clock;
use crate::base::time::Instant;
use crate::integrations::http::url::BaseUrl;
use crate::integrations::http::{Client, ClientOptions, Vips};
use request::send;
use settings::{ProbeSettings, load};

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
    /// The check is misconfigured, for example with the wrong CA.
    #[error("{0}")]
    Fault(String),
}

impl ProbeError {
    const fn is_misconfiguration(&self) -> bool {
        matches!(self, Self::Fault(_))
    }
}

/// An HTTP health check that reuses its connection.
#[derive(Debug)]
pub(crate) struct HttpProber {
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

impl HttpProber {
    /// Creates the check without any I/O.
    pub(crate) fn new(target: ProbeTarget) -> Self {
        Self { target, session: None, loading: None, reload_at: clock::now(), refused_at: None }
    }

    /// Runs one check, which passes if the status is 200. Cancel-safe.
    pub(crate) async fn check(&mut self) -> Result<(), ProbeError> {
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
            return Err(ProbeError::Failed(format!("{} (the server has just started)", response.status)));
        }
        let hint = "allow anonymous access to this path, or grant it to the kubeconfig's user";
        Err(ProbeError::Failed(format!("{} ({hint})", response.status)))
    }

    /// Reloads the files. Returns whether they changed, in which case the client is rebuilt.
    async fn reload_files(&mut self) -> Result<bool, ProbeError> {
        let target = self.target.clone();
        // The task outlives a check that times out, so a slow disk delays one load and starts no further ones.
        let loading = self.loading.get_or_insert_with(|| tokio::spawn(load(target)));
        let settings = loading.await;
        self.loading = None;
        let settings = settings.map_err(|error| ProbeError::Failed(error.to_string()))??;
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

/// Builds the client on a blocking thread.
async fn build_client(options: ClientOptions, vips: Vips) -> Result<Client, ProbeError> {
    let task = tokio::task::spawn_blocking(move || Client::avoiding(options, vips));
    let client = task.await.map_err(|error| ProbeError::Failed(error.to_string()))?;
    client.map_err(|error| ProbeError::Fault(format!("failed to create the HTTP client: {error}")))
}

#[cfg(test)]
mod tests;
