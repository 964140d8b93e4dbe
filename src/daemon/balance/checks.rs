//! The health check of a load balancer backend, which decides two things.
//!
//! The response to `/readyz` decides whether the backend is *ready* for new connections. Any response at all shows that
//! it is *responsive*, so that its open connections are kept. A backend that does not speak HTTP only has to accept a
//! TCP connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::StatusCode;
use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::is_local_exhaustion;
use super::servers::{Backend, ProbeProtocol};
use crate::base::publish;
use crate::integrations::kube::{BackendProber, ProbeError, Vips};
use crate::ownership::health::{CheckPolicy, CheckResult, Health, HealthCheck, TimedGate, Timeout, probe};
use crate::protocols::dns;

/// Health check interval and thresholds.
const CHECK_POLICY: CheckPolicy = CheckPolicy { period: Duration::from_secs(1), fall: 2, rise: 1 };
/// Timeout for an API server's `/readyz`.
const READYZ_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for `/version` or a TCP connect. Unlike `/readyz`, these do not wait for etcd.
const FALLBACK_TIMEOUT: Duration = Duration::from_millis(300);
/// Timeouts for backends of unknown protocol and for plain HTTP backends.
const UNKNOWN_PROTOCOL_TIMEOUT: Duration = Duration::from_millis(900);
const HTTP_TIMEOUT: Duration = Duration::from_millis(1500);
/// Exceeds the sum of the timeouts within one check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// A backend, and the task that checks it.
pub(super) struct CheckedBackend {
    pub(super) backend: Arc<Backend>,
    pub(super) health_check: AbortHandle,
}

/// Creates a backend, and starts the task that checks it.
pub(super) fn start_checks(
    address: String,
    protocol: ProbeProtocol,
    vips: Vips,
    speaks_http: Arc<AtomicBool>,
) -> CheckedBackend {
    let (health, health_rx) = publish::channel(Health::UNKNOWN);
    let backend = Arc::new(Backend::new(address, health_rx));

    let checker = Checker { backend: backend.clone(), protocol, vips, prober: None, speaks_http };
    let checks = async move {
        let subject = format!("load balancer backend {}", checker.backend.address);
        let publish = |gate: &TimedGate| health.send(gate.health().clone());
        if let Err(error) =
            probe(CHECK_POLICY, Timeout::Fixed(CHECK_TIMEOUT), checker, |_| async {}, publish, Some(subject)).await
        {
            tracing::error!(
                reason = %error,
                event = "backend_check_stopped",
                "health check of a load balancer backend stopped"
            );
        }
    };
    let named = backend.clone();
    let task = tokio::spawn(async move { tokio::join!(named.follow_name(), checks) });
    CheckedBackend { backend, health_check: task.abort_handle() }
}

/// The health check of one backend.
struct Checker {
    backend: Arc<Backend>,
    protocol: ProbeProtocol,
    vips: Vips,
    /// Created by the first probe.
    prober: Option<BackendProber>,
    /// Whether the backends are known to answer HTTP probes. A backend of another protocol may ignore them and still be
    /// healthy.
    speaks_http: Arc<AtomicBool>,
}

/// A removed backend must not become unresponsive, which would reset its remaining connections.
impl Drop for Checker {
    fn drop(&mut self) {
        self.backend.mark_responsive();
    }
}

impl HealthCheck for Checker {
    async fn run(&mut self) -> CheckResult {
        // Backends of other protocols may never answer the probe.
        if self.speaks_http.load(Ordering::Relaxed) {
            self.backend.mark_probe_pending();
        }
        let outcome = self.check().await;
        if matches!(outcome, CheckResult::Refused(_)) {
            // A backend that refuses new connections may be draining its existing ones.
            self.backend.mark_responsive();
        } else if !self.backend.has_pending_probe() {
            // The backend has answered, so an earlier failed connection no longer counts against it.
            self.backend.clear_failure();
        }
        outcome
    }
}

impl Checker {
    /// Sends the probe for the protocol, and classifies its result.
    async fn check(&mut self) -> CheckResult {
        let (path, limit) = match self.protocol {
            ProbeProtocol::ApiServer => ("/readyz", READYZ_TIMEOUT),
            ProbeProtocol::Unknown => ("/readyz", UNKNOWN_PROTOCOL_TIMEOUT),
            ProbeProtocol::Http => ("/", HTTP_TIMEOUT),
        };
        match self.get(path, limit).await {
            Ok(status) if status.is_server_error() => CheckResult::Failed(status.to_string()),
            // The probe sends no credentials, so a healthy backend may respond with 401 or 403.
            Ok(_) => CheckResult::Good,
            Err(ProbeError::Refused(reason)) => CheckResult::Refused(reason),
            Err(error) => self.check_fallbacks(error).await,
        }
    }

    /// Finds out whether a backend that has not answered the probe is still responsive.
    async fn check_fallbacks(&mut self, error: ProbeError) -> CheckResult {
        // An API server that waits for etcd still answers `/version`, and so keeps its connections.
        if self.protocol != ProbeProtocol::Http {
            let version = self.get("/version", FALLBACK_TIMEOUT).await;
            if version.is_ok() {
                return CheckResult::Failed(error.to_string());
            }
        }

        // A backend that may not speak HTTP is healthy as long as it accepts connections.
        if !self.speaks_http.load(Ordering::Relaxed) && self.accepts_connections().await {
            self.backend.mark_responsive();
            return CheckResult::Good;
        }

        self.backend.mark_probe_pending();
        CheckResult::Failed(error.to_string())
    }

    async fn accepts_connections(&self) -> bool {
        match timeout(FALLBACK_TIMEOUT, dns::connect(&self.backend.address)).await {
            Ok(Ok(_)) => true,
            // A local resource shortage does not count against the backend.
            Ok(Err(error)) => is_local_exhaustion(&error),
            Err(_) => false,
        }
    }

    /// Requests `path`. Any response shows that the backend is responsive and speaks HTTP.
    async fn get(&mut self, path: &str, limit: Duration) -> Result<StatusCode, ProbeError> {
        let prober = match &self.prober {
            Some(prober) => prober,
            None => {
                let scheme = if self.protocol == ProbeProtocol::Http { "http" } else { "https" };
                let url = format!("{scheme}://{}", self.backend.address);
                let client = BackendProber::new(&url, self.vips.clone())?;
                self.prober.insert(client)
            }
        };

        let Ok(response) = timeout(limit, prober.status(path)).await else {
            return Err(ProbeError::Failed(format!("timed out after {limit:?}")));
        };
        let status = response?;

        self.backend.mark_responsive();
        self.speaks_http.store(true, Ordering::Relaxed);
        Ok(status)
    }
}
