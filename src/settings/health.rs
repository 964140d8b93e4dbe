//! Health check settings.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::hooks::Program;

pub(super) const TCP_SCHEME: &str = "tcp://";

/// The health check of the server behind the VIPs. The thresholds are nonzero.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthConfig {
    /// What is checked.
    pub target: HealthTarget,
    /// The name for SNI and certificate verification. Defaults to the URL's host.
    pub server_name: Option<String>,
    /// The CA certificate file. See [`HealthTarget`] for the default.
    pub ca: Option<PathBuf>,
    /// The time from the start of one check to that of the next. A slower check delays the next one.
    pub period: Duration,
    /// The longest one check may take.
    pub timeout: Duration,
    /// Whether the other API servers decide how long a check may take, in place of `timeout`. This applies unless the
    /// target or any timing option is set.
    pub compares_servers: bool,
    /// How long the node's own API server may stay silent while another one answers, if `timeout` would allow more.
    pub lone_silence: Option<Duration>,
    /// The number of consecutive failures that make the node unhealthy.
    pub fall: u32,
    /// The number of consecutive successes that restore health.
    pub rise: u32,
    /// Without an election: whether an unhealthy node advertises last-resort routes.
    pub fail_open: bool,
}

/// What is checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HealthTarget {
    /// `/readyz` of the local API server, verified with the CA of the kubeconfig or else the service account.
    Own {
        /// Its port on 127.0.0.1.
        port: u16,
    },
    /// A URL that is probed anonymously and verified with the system CAs.
    Url(String),
    /// A `HOST:PORT` that must accept a TCP connection.
    Tcp(String),
    /// A command that must exit with status 0.
    Command(Program),
}

impl HealthTarget {
    /// The URL of a check that has one. See the `Display` implementation.
    pub fn url(&self) -> String {
        self.to_string()
    }

    /// The target of a valid health check address.
    pub(crate) fn from_url(url: &str) -> Self {
        match url.strip_prefix(TCP_SCHEME) {
            Some(address) => Self::Tcp(address.trim_end_matches('/').to_owned()),
            None => Self::Url(url.to_owned()),
        }
    }
}

/// The URL, or the program without its arguments, which may be secret.
impl fmt::Display for HealthTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Own { port } => write!(f, "https://127.0.0.1:{port}/readyz"),
            Self::Url(url) => f.write_str(url),
            Self::Tcp(address) => write!(f, "{TCP_SCHEME}{address}"),
            Self::Command(program) => write!(f, "{}", program.path.display()),
        }
    }
}
