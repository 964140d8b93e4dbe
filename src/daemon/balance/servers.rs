//! The backends of a load balancer, their health checks and round-robin selection.
//!
//! A backend is *responsive* while it answers probes, even with errors, and then keeps its connections. It is *ready*
//! if it is also not failing its checks or connection attempts, and is then preferred for new connections.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use http::StatusCode;
use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::is_local_exhaustion;
use crate::base::clock::now;
use crate::base::publish;
use crate::integrations::kube::{BackendProber, ProbeError, Vips};
use crate::ownership::health::{CheckPolicy, CheckResult, Health, HealthCheck, HealthState, probe};
use crate::protocols::dns;

/// Health check interval and thresholds.
const CHECK_POLICY: CheckPolicy = CheckPolicy { period: Duration::from_secs(1), fall: 2, rise: 1 };
/// A backend is unresponsive once a probe has been pending for this long.
const UNRESPONSIVE_AFTER_MS: u64 = 1600;
/// The value of `pending_since_ms` when every probe has been answered.
const NO_PENDING_PROBE: u64 = u64::MAX;
/// Timeout for an API server's `/readyz`.
const READYZ_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for `/version` or a TCP connect. Unlike `/readyz`, these do not wait for etcd.
const FALLBACK_TIMEOUT: Duration = Duration::from_millis(300);
/// Timeouts for backends of unknown protocol and for plain HTTP backends.
const UNKNOWN_PROTOCOL_TIMEOUT: Duration = Duration::from_millis(900);
const HTTP_TIMEOUT: Duration = Duration::from_millis(1500);
/// Exceeds the sum of the timeouts within one check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Milliseconds since boot.
fn uptime_ms() -> u64 {
    u64::try_from(now().since_boot().as_millis()).unwrap_or(u64::MAX)
}

/// The protocol used for health checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeProtocol {
    /// HTTPS requests for `/readyz`.
    ApiServer,
    /// HTTP without TLS.
    Http,
    /// Tries `/readyz`, and falls back to a TCP connect if no backend has ever answered it.
    Unknown,
}

/// A backend.
#[derive(Debug)]
pub struct Backend {
    /// `HOST:PORT`.
    pub address: String,
    health: publish::Receiver<Health>,
    /// When the oldest unanswered probe was sent, in milliseconds since boot.
    pending_since_ms: AtomicU64,
    /// Whether a connection attempt has failed since the last answered probe.
    is_suspect: AtomicBool,
    open: AtomicU64,
    total: AtomicU64,
    failures: AtomicU64,
}

/// Counts as an open connection of its backend until dropped.
pub(super) struct Connection(Arc<Backend>);

impl Connection {
    pub(super) fn new(server: Arc<Backend>) -> Self {
        server.open.fetch_add(1, Ordering::Relaxed);
        server.total.fetch_add(1, Ordering::Relaxed);
        Self(server)
    }

    /// Whether the backend answers probes.
    pub(super) fn is_responsive(&self) -> bool {
        self.0.is_responsive()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.0.open.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Backend {
    /// Records a failed connection attempt. Other backends are preferred until this one answers a probe.
    pub(super) fn record_failure(&self) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        self.is_suspect.store(true, Ordering::Relaxed);
    }

    /// Marks a probe as pending, unless an earlier one still is.
    fn mark_probe_pending(&self) {
        let _ =
            self.pending_since_ms.compare_exchange(NO_PENDING_PROBE, uptime_ms(), Ordering::Relaxed, Ordering::Relaxed);
    }

    fn has_pending_probe(&self) -> bool {
        self.pending_since_ms.load(Ordering::Relaxed) != NO_PENDING_PROBE
    }

    fn mark_responsive(&self) {
        self.pending_since_ms.store(NO_PENDING_PROBE, Ordering::Relaxed);
    }

    /// Whether the backend answers probes, even if with an error.
    fn is_responsive(&self) -> bool {
        // Without a pending probe, the deadline saturates and is never reached.
        uptime_ms() < self.pending_since_ms.load(Ordering::Relaxed).saturating_add(UNRESPONSIVE_AFTER_MS)
    }

    /// The result of the health checks.
    #[must_use]
    pub fn health(&self) -> Health {
        Health::clone(&self.health.get())
    }

    /// Whether the backend is in the rotation for new connections.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let is_suspect = self.is_suspect.load(Ordering::Relaxed);
        let state = self.health.get().state;
        !is_suspect && self.is_responsive() && state != HealthState::Bad
    }

    /// The numbers of open, total and failed connections.
    #[must_use]
    pub fn counts(&self) -> [u64; 3] {
        [&self.open, &self.total, &self.failures].map(|count| count.load(Ordering::Relaxed))
    }
}

/// The backends of one load balancer.
#[derive(Debug, Default)]
pub struct Backends {
    all: RwLock<Arc<[Arc<Backend>]>>,
    /// Advances with each client, and selects the ready backend that is tried first.
    turn: AtomicUsize,
}

impl Backends {
    /// The current backends.
    #[must_use]
    pub fn all(&self) -> Arc<[Arc<Backend>]> {
        self.all.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The ready backends in round-robin order, then the unready but responsive ones, which may only be waiting for
    /// etcd.
    pub(super) fn round_robin(&self) -> Vec<Arc<Backend>> {
        let responsive = self.all().iter().filter(|backend| backend.is_responsive()).cloned().collect::<Vec<_>>();
        let (mut ready, others): (Vec<_>, Vec<_>) = responsive.into_iter().partition(|backend| backend.is_ready());
        let turn = self.turn.fetch_add(1, Ordering::Relaxed) % ready.len().max(1);
        ready.rotate_left(turn);
        ready.extend(others);
        ready
    }
}

/// Keeps `servers` in sync with the `wanted` addresses and runs a health check for each. Never returns.
pub(crate) async fn follow(
    servers: Arc<Backends>,
    mut wanted: publish::Receiver<Vec<String>>,
    protocol: ProbeProtocol,
    vips: Vips,
) {
    let mut known: BTreeMap<String, (Arc<Backend>, AbortHandle)> = BTreeMap::new();
    // Shared, because one backend that answers HTTP reveals the protocol of all.
    let speaks_http = Arc::new(AtomicBool::new(protocol != ProbeProtocol::Unknown));
    loop {
        let addresses = wanted.get_and_update();
        known.retain(|address, (_, task)| {
            let is_wanted = addresses.contains(address);
            if !is_wanted {
                task.abort();
            }
            is_wanted
        });

        let mut all = Vec::new();
        for address in addresses.iter() {
            let (server, _) = known
                .entry(address.clone())
                .or_insert_with(|| start_checks(address.clone(), protocol, vips.clone(), speaks_http.clone()));
            all.push(server.clone());
        }
        *servers.all.write().unwrap_or_else(PoisonError::into_inner) = all.into();

        // If the addresses can no longer change, keep the current backends.
        if wanted.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

fn start_checks(
    address: String,
    protocol: ProbeProtocol,
    vips: Vips,
    speaks_http: Arc<AtomicBool>,
) -> (Arc<Backend>, AbortHandle) {
    let (health, health_rx) = publish::channel(Health::UNKNOWN);
    let server = Arc::new(Backend {
        address,
        health: health_rx,
        pending_since_ms: AtomicU64::new(NO_PENDING_PROBE),
        is_suspect: AtomicBool::new(false),
        open: AtomicU64::new(0),
        total: AtomicU64::new(0),
        failures: AtomicU64::new(0),
    });

    let checker = Checker { server: server.clone(), protocol, vips, prober: None, speaks_http };
    let task = tokio::spawn(async move {
        let subject = format!("load balancer backend {}", checker.server.address);
        if let Err(error) = probe(CHECK_POLICY, CHECK_TIMEOUT, checker, health, Some(subject)).await {
            tracing::error!(
                reason = %error,
                event = "backend_check_stopped",
                "health check of a load balancer backend stopped"
            );
        }
    });
    (server, task.abort_handle())
}

/// The health check of one backend.
struct Checker {
    server: Arc<Backend>,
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
        self.server.mark_responsive();
    }
}

impl HealthCheck for Checker {
    async fn run(&mut self) -> CheckResult {
        // Backends of other protocols may never answer the probe.
        if self.speaks_http.load(Ordering::Relaxed) {
            self.server.mark_probe_pending();
        }
        let outcome = self.check().await;
        if matches!(outcome, CheckResult::Refused(_)) {
            // A backend that refuses new connections may be draining its existing ones.
            self.server.mark_responsive();
        } else if !self.server.has_pending_probe() {
            // The backend has answered, so an earlier failed connection no longer counts against it.
            self.server.is_suspect.store(false, Ordering::Relaxed);
        }
        outcome
    }
}

impl Checker {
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

        if !self.speaks_http.load(Ordering::Relaxed) && self.accepts_connections().await {
            self.server.mark_responsive();
            return CheckResult::Good;
        }

        self.server.mark_probe_pending();
        CheckResult::Failed(error.to_string())
    }

    async fn accepts_connections(&self) -> bool {
        match timeout(FALLBACK_TIMEOUT, dns::connect(&self.server.address)).await {
            Ok(Ok(_)) => true,
            // A local resource shortage does not count against the backend.
            Ok(Err(error)) => is_local_exhaustion(&error),
            Err(_) => false,
        }
    }

    async fn get(&mut self, path: &str, limit: Duration) -> Result<StatusCode, ProbeError> {
        let prober = match &self.prober {
            Some(prober) => prober,
            None => {
                let scheme = if self.protocol == ProbeProtocol::Http { "http" } else { "https" };
                let url = format!("{scheme}://{}", self.server.address);
                let client = BackendProber::new(&url, self.vips.clone())?;
                self.prober.insert(client)
            }
        };

        let Ok(response) = timeout(limit, prober.status(path)).await else {
            return Err(ProbeError::Failed(format!("timed out after {limit:?}")));
        };
        let status = response?;

        self.server.mark_responsive();
        self.speaks_http.store(true, Ordering::Relaxed);
        Ok(status)
    }
}
