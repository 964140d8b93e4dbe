//! The Kubernetes client.
//!
//! Preserves the released `vipcast::kube`. It re-exports `integrations::kube` under the released names, and converts
//! [`Settings`] to `EndpointSettings`.
//!
//! [`Etcd`] converts to the daemon's `EtcdConfig` in its deprecated `endpoints`. Of the HTTP health checks, [`Asker`]
//! wraps the daemon's `HttpProber`, [`Pulse`] wraps `BackendProber`, and [`Question`] converts to `ProbeTarget`.
//!
//! The released names cannot change. To *ask*, or to *take* a pulse, is to send one probe.

pub(super) mod adapter;
pub mod leases;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use tokio::sync::watch;

use crate::compat::channel;
pub use crate::integrations::http::json::{
    JsonClient as Https, JsonError as HttpsError, JsonRequest as HttpsRequest, JsonResponse as HttpsAnswer,
};
use crate::integrations::kube::policy::Class;
use crate::integrations::kube::{BackendProber, EndpointSettings, HttpProber, ProbeTarget, initial_endpoints};
pub use crate::integrations::kube::{
    CallError, CredentialsError, Endpoint, EndpointUpdater as Keeper, Endpoints, ProbeError as Trouble,
    Rejection as Refusal, Route, Selector as Select, Validity, WATCH_IDLE_TIMEOUT as QUIET, WatchScope as Scope,
    WatchUpdate as Seen, Watcher as Follow, validity,
};

/// Records Kubernetes Events through a rate-limited queue.
pub mod events {
    pub use crate::integrations::kube::events::{Notice, Subject, writer};
}

/// RBAC permissions.
pub mod rights {
    pub use crate::integrations::kube::rbac::{EVENT_CREATE, LEASE_WRITE, Permission as Right, is_allowed as may};

    impl Right {
        /// The access review for this permission, in one namespace or in all.
        #[must_use]
        pub fn question(self, namespace: Option<&str>) -> k8s_openapi::api::authorization::v1::SelfSubjectAccessReview {
            self.access_review(namespace)
        }
    }
}

/// The current VIPs. No API call or health check goes to a VIP, because it would reach the leader's node.
pub type Vips = watch::Receiver<Vec<IpAddr>>;

/// Settings for API server discovery.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The kubeconfig file. If it does not exist, the service account is used.
    pub kubeconfig: PathBuf,
    /// The port of the local API server.
    pub api_port: u16,
    /// The current VIPs, which are never used as endpoints.
    pub vips: Vips,
    /// The timeout of discovery calls.
    pub call_limit: Duration,
    /// The namespace of the Lease. Until the kubeconfig may write Leases there, a `super-admin.conf` next to it is
    /// used. `None` disables this fallback.
    pub leases_in: Option<String>,
}

impl Settings {
    fn into_internal(self) -> EndpointSettings {
        let Self { kubeconfig, api_port, vips, call_limit, leases_in } = self;
        let vips = channel::import(vips, Clone::clone);
        EndpointSettings { kubeconfig, api_port, kubernetes_addr: None, vips, call_limit, leases_in }
    }
}

impl Endpoints {
    /// Returns the handle and the task that maintains the list. The list is empty until that task runs.
    #[must_use]
    pub fn new(settings: Settings) -> (Self, Keeper) {
        Keeper::new(settings.into_internal())
    }

    /// Creates a route for one caller, whose late requests are copied to another server. `purpose` appears in its log
    /// lines.
    #[must_use]
    pub fn route(&self, purpose: &'static str) -> Route {
        self.route_in_class(purpose, Class::Lease)
    }
}

/// The initial endpoint list, without discovery.
///
/// # Errors
/// If the credentials cannot be loaded.
pub async fn endpoints_now(settings: Settings) -> Result<Vec<Endpoint>, String> {
    initial_endpoints(settings.into_internal()).await.map_err(|error| error.to_string())
}

impl Route {
    /// Switches to the next endpoint without a warning, because this one may be stale.
    pub fn doubt(&mut self, reason: &str) {
        self.leave_stale(reason);
    }
}

impl Https {
    /// Sends one request with the timeout `limit`. Cancel-safe, but a cancelled request may have been processed.
    ///
    /// # Errors
    /// If there is no response. An error status is a response.
    pub async fn ask(&self, request: HttpsRequest<'_>, limit: Duration) -> Result<HttpsAnswer, HttpsError> {
        self.request(request, limit).await
    }
}

/// etcd's endpoints and the certificate files for them.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Etcd {
    /// The client URLs.
    pub urls: Vec<String>,
    /// The CA certificate. `None` uses the system's CAs.
    pub authority: Option<PathBuf>,
    /// The client certificate and its key.
    pub certificate: Option<(PathBuf, PathBuf)>,
}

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
pub struct Asker(pub(super) HttpProber);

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
