//! Health check settings.

use std::path::PathBuf;
use std::time::Duration;

/// The health check of the API server behind the VIPs. Invariants: `timeout` ≤ `period`, and the thresholds are
/// nonzero.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthConfig {
    /// The endpoint to probe.
    pub target: HealthTarget,
    /// The name for SNI and certificate verification. Defaults to the URL's host.
    pub server_name: Option<String>,
    /// The CA certificate file. See [`HealthTarget`] for the default.
    pub ca: Option<PathBuf>,
    /// The time from the start of one check to that of the next.
    pub period: Duration,
    /// The longest one check may take.
    pub timeout: Duration,
    /// The number of consecutive failures that make the node unhealthy.
    pub fall: u32,
    /// The number of consecutive successes that restore health.
    pub rise: u32,
    /// Without an election: whether an unhealthy node advertises last-resort routes.
    pub fail_open: bool,
}

/// The endpoint to probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HealthTarget {
    /// `/readyz` of the local API server, verified with the CA of the kubeconfig or else the service account.
    Own {
        /// Its port on 127.0.0.1.
        port: u16,
    },
    /// A URL that is probed anonymously and verified with the system CAs.
    Url(String),
}

impl HealthTarget {
    /// The URL to probe.
    #[must_use]
    pub fn url(&self) -> String {
        match self {
            Self::Own { port } => format!("https://127.0.0.1:{port}/readyz"),
            Self::Url(url) => url.clone(),
        }
    }
}
