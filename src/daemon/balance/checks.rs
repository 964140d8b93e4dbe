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
use super::silence::{Answers, SilenceWatch};
use vipcast_base::time::Instant;
use vipcast_integrations::kube::{BackendProber, ProbeError, Vips};
use vipcast_ownership::health::{HealthCheck, probe};
use vipcast_ownership_core::health::{CheckPolicy, CheckResult, Health, TimedGate, Timeout};
use vipcast_protocols::dns;
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;

/// Health check interval and thresholds.
const CHECK_POLICY: CheckPolicy = CheckPolicy { period: Duration::from_secs(1), fall: 2, rise: 1 };
/// Timeout for `/readyz` while the backends' protocol is unknown.
const UNKNOWN_PROTOCOL_TIMEOUT: Duration = Duration::from_millis(900);
/// Timeout for `/version` or a TCP connect after that. Unlike `/readyz`, these do not wait for etcd.
const FALLBACK_TIMEOUT: Duration = Duration::from_millis(300);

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
    answers: Answers,
) -> CheckedBackend {
    let (health, health_rx) = publish::channel(Health::UNKNOWN);
    let backend = Arc::new(Backend::new(address, health_rx));

    let scheme = if protocol == ProbeProtocol::Http { "http" } else { "https" };
    let prober = BackendProber::new(&format!("{scheme}://{}", backend.address), vips);
    let state = backend.responsiveness.clone();
    let silence = SilenceWatch { state, answers: answers.clone(), protocol, prober: prober.clone().ok() };
    let checker = Checker { backend: backend.clone(), protocol, prober, speaks_http, answers: answers.clone() };
    let checks = async move {
        let subject = format!("load balancer backend {}", checker.backend.address);
        let answers = &answers;
        let other_answer = |since| async move {
            answers.overtaking(since).await;
        };
        let publish = |gate: &TimedGate| health.send(gate.health().clone());
        if let Err(error) =
            probe(CHECK_POLICY, Timeout::Comparative, checker, other_answer, publish, Some(subject)).await
        {
            tracing::error!(
                reason = %error,
                event = "backend_check_stopped",
                "health check of a load balancer backend stopped"
            );
        }
    };
    let named = backend.clone();
    let task = tokio::spawn(async move { tokio::join!(named.follow_name(), checks, silence.run()) });
    CheckedBackend { backend, health_check: task.abort_handle() }
}

/// The health check of one backend.
struct Checker {
    backend: Arc<Backend>,
    protocol: ProbeProtocol,
    prober: Result<BackendProber, ProbeError>,
    answers: Answers,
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
        let outcome = if self.speaks_http.load(Ordering::Relaxed) {
            self.backend.mark_probe_pending();
            let path = if self.protocol == ProbeProtocol::Http { "/" } else { "/readyz" };
            classify(self.get(path).await)
        } else {
            self.check_unknown_protocol().await
        };
        // A backend that refuses new connections may be draining its existing ones.
        if matches!(outcome, CheckResult::Refused(_)) {
            self.backend.mark_responsive();
        }
        outcome
    }
}

impl Checker {
    /// A backend that may not speak HTTP is healthy as long as it accepts connections.
    async fn check_unknown_protocol(&self) -> CheckResult {
        let reason = match timeout(UNKNOWN_PROTOCOL_TIMEOUT, self.get("/readyz")).await {
            Ok(response @ (Ok(_) | Err(ProbeError::Refused(_)))) => return classify(response),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("timed out after {UNKNOWN_PROTOCOL_TIMEOUT:?}"),
        };

        // An API server that waits for etcd reveals its protocol here. Another backend may have done so meanwhile.
        let _ = timeout(FALLBACK_TIMEOUT, self.get("/version")).await;
        if self.speaks_http.load(Ordering::Relaxed) {
            self.backend.mark_probe_pending();
            return classify(self.get("/readyz").await);
        }

        let sent_at = now();
        if self.accepts_connections().await {
            self.record_answer(sent_at);
            return CheckResult::Good;
        }
        self.backend.mark_probe_pending();
        CheckResult::Failed(reason.into())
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
    async fn get(&self, path: &str) -> Result<StatusCode, ProbeError> {
        let prober = self.prober.as_ref().map_err(ProbeError::clone)?;
        let sent_at = now();
        let status = prober.status(path).await?;
        self.record_answer(sent_at);
        self.speaks_http.store(true, Ordering::Relaxed);
        Ok(status)
    }

    fn record_answer(&self, sent_at: Instant) {
        self.backend.mark_responsive();
        // An earlier failed connection no longer counts against the backend.
        self.backend.clear_failure();
        self.answers.record(sent_at);
    }
}

fn classify(response: Result<StatusCode, ProbeError>) -> CheckResult {
    match response {
        Ok(status) if status.is_server_error() => CheckResult::Failed(status.to_string().into()),
        // The probe sends no credentials, so a healthy backend may respond with 401 or 403.
        Ok(_) => CheckResult::Good,
        Err(ProbeError::Refused(reason)) => CheckResult::Refused(reason),
        Err(ProbeError::Failed(reason) | ProbeError::Fault(reason)) => CheckResult::Failed(reason),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::balance::Backends;
    use crate::daemon::balance::silence::Responsiveness;

    #[test]
    fn only_a_server_error_fails_a_backend_that_answers() {
        let is_good = |code| matches!(classify(Ok(StatusCode::from_u16(code).unwrap())), CheckResult::Good);
        assert_eq!([200, 401, 403, 500, 503].map(is_good), [true, true, true, false, false]);
    }

    #[test]
    fn an_answer_clears_a_failed_connection_and_a_removal_keeps_the_connections() {
        let backend = Arc::new(Backend::new("192.0.2.1:6443".to_owned(), publish::constant(Health::UNKNOWN)));
        let checker = Checker {
            backend: backend.clone(),
            protocol: ProbeProtocol::ApiServer,
            prober: Err(ProbeError::Fault("unused".into())),
            answers: Answers::default(),
            speaks_http: Arc::default(),
        };
        Backends::default().round_robin().record_failure(&backend);
        backend.responsiveness.send(Responsiveness::Unresponsive);
        checker.record_answer(now());
        assert!(backend.is_ready());

        backend.responsiveness.send(Responsiveness::Unresponsive);
        drop(checker);
        assert!(backend.is_ready());
    }
}
