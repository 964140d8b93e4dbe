//! HTTP health checks.
//!
//! Preserves these parts of the released `vipcast::kube`. [`Asker`] wraps the daemon's `HttpProber`, [`Pulse`] wraps
//! `BackendProber`, and [`Question`] converts to `ProbeTarget`.
//!
//! The released names cannot change. To *ask*, or to *take* a pulse, is to send one probe.

use std::path::PathBuf;

use super::{Trouble, Vips};
use crate::compat::channel;
use crate::integrations::kube::{BackendProber, HttpProber, ProbeTarget};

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

/// An HTTP health check that reuses its connection.
#[derive(Debug)]
pub struct Asker(pub(in crate::compat) HttpProber);

impl Asker {
    /// Creates the check without any I/O.
    #[must_use]
    pub fn new(question: Question) -> Self {
        let Question { url, server_name, ca, kubeconfig, vips } = question;
        let vips = channel::import(vips, Clone::clone);
        Self(HttpProber::new(ProbeTarget { url, server_name, ca, kubeconfig, vips, kubernetes_addr: None }))
    }

    /// Runs one check. Cancel-safe.
    ///
    /// # Errors
    /// If the status is not 200.
    pub async fn ask(&mut self) -> Result<(), Trouble> {
        self.0.check().await
    }
}

/// A backend probe that reuses its connection.
#[derive(Clone, Debug)]
pub struct Pulse(BackendProber);

impl Pulse {
    /// Creates a probe for `url`, whose host name never resolves to one of `vips`.
    ///
    /// # Errors
    /// If the URL is invalid.
    pub async fn new(url: &str, vips: Vips) -> Result<Self, Trouble> {
        BackendProber::new(url, channel::import(vips, Clone::clone)).map(Self)
    }

    /// Requests `path` and returns the status.
    ///
    /// # Errors
    /// If there is no HTTP response.
    pub async fn take(&self, path: &str) -> Result<http::StatusCode, Trouble> {
        self.0.status(path).await
    }
}
