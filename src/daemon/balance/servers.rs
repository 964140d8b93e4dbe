//! The backends of a load balancer, and their round-robin selection.
//!
//! A backend is *responsive* while it answers probes, even with errors, and then keeps its connections. It is *ready*
//! if it is also not failing its checks or connection attempts, and is then preferred for new connections.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use super::CONNECT_TIMEOUT;
use super::checks::{CheckedBackend, start_checks};
use super::silence::{Answers, Responsiveness};
use vipcast_integrations::kube::Vips;
use vipcast_ownership_core::health::{Health, HealthState};
use vipcast_protocols::dns;
use vipcast_runtime::clock::{now, timeout_at};
use vipcast_runtime::publish;
use vipcast_settings::split_host_port;

/// New connections prefer other backends once a probe has been pending for this long.
const LATE_AFTER: Duration = Duration::from_millis(1600);

/// The protocol used for health checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProbeProtocol {
    /// HTTPS requests for `/readyz`.
    ApiServer,
    /// HTTP without TLS.
    Http,
    /// Tries `/readyz`, and falls back to a TCP connect if no backend has ever answered it.
    Unknown,
}

/// A backend. The relay threads and its health check share it, so its state is in atomics and channels.
#[derive(Debug)]
pub(crate) struct Backend {
    /// `HOST:PORT`.
    pub(crate) address: String,
    /// What `address` resolves to.
    resolved: publish::Sender<Vec<SocketAddr>>,
    /// The result of the health checks.
    health: publish::Receiver<Health>,
    pub(super) responsiveness: publish::Sender<Responsiveness>,
    /// Whether a connection attempt has failed since the last answered probe.
    has_failed_connection: AtomicBool,
    /// The numbers of open connections, of all connections, and of failed connection attempts.
    open: AtomicU64,
    total: AtomicU64,
    failures: AtomicU64,
}

/// Counts as an open connection of its backend until dropped.
pub(super) struct Connection(Arc<Backend>);

impl Connection {
    pub(super) fn new(backend: Arc<Backend>) -> Self {
        backend.open.fetch_add(1, Ordering::Relaxed);
        backend.total.fetch_add(1, Ordering::Relaxed);
        Self(backend)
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
    /// A backend that has not been probed yet, and counts as ready.
    pub(super) fn new(address: String, health: publish::Receiver<Health>) -> Self {
        Self {
            resolved: publish::Sender::new(address.parse::<SocketAddr>().into_iter().collect()),
            address,
            health,
            responsiveness: publish::Sender::new(Responsiveness::Answering),
            has_failed_connection: AtomicBool::new(false),
            open: AtomicU64::new(0),
            total: AtomicU64::new(0),
            failures: AtomicU64::new(0),
        }
    }

    /// Keeps resolving a host name. Returns at once for an IP address.
    pub(super) async fn follow_name(&self) {
        if self.address.parse::<SocketAddr>().is_ok() {
            return;
        }
        let Some((host, port)) = split_host_port(&self.address) else { return };
        dns::watch(&[host.to_owned()], |results| {
            // After a failed lookup, the health check decides whether the last addresses are still used.
            for addresses in results.into_iter().flatten() {
                self.resolved.set(addresses.into_iter().map(|address| SocketAddr::new(address, port)).collect());
            }
        })
        .await;
    }

    /// Puts the backend back into the rotation after a failed connection attempt.
    pub(super) fn clear_failure(&self) {
        self.has_failed_connection.store(false, Ordering::Relaxed);
    }

    /// Marks a probe as pending, unless an earlier one still is.
    pub(super) fn mark_probe_pending(&self) {
        if *self.responsiveness.get() == Responsiveness::Answering {
            self.responsiveness.send(Responsiveness::PendingSince(now()));
        }
    }

    pub(super) fn mark_responsive(&self) {
        self.responsiveness.set(Responsiveness::Answering);
    }

    /// Whether the backend answers probes, even if with an error or as slowly as the others.
    fn is_responsive(&self) -> bool {
        *self.responsiveness.get() != Responsiveness::Unresponsive
    }

    fn is_late(&self) -> bool {
        matches!(*self.responsiveness.get(), Responsiveness::PendingSince(since) if now() >= since + LATE_AFTER)
    }

    /// The result of the health checks.
    #[must_use]
    pub(crate) fn health(&self) -> Health {
        Health::clone(&self.health.get())
    }

    /// Whether the backend is in the rotation for new connections.
    #[must_use]
    pub(crate) fn is_ready(&self) -> bool {
        let has_failed_connection = self.has_failed_connection.load(Ordering::Relaxed);
        let state = self.health.get().state;
        !has_failed_connection && self.is_responsive() && state != HealthState::Bad
    }

    /// The numbers of open, total and failed connections.
    #[must_use]
    pub(crate) fn counts(&self) -> [u64; 3] {
        [&self.open, &self.total, &self.failures].map(|count| count.load(Ordering::Relaxed))
    }
}

/// The addresses that remain to be tried for one client.
pub(super) struct Candidates(VecDeque<(Arc<Backend>, SocketAddr)>);

impl Candidates {
    pub(super) fn pop(&mut self) -> Option<(Arc<Backend>, SocketAddr)> {
        self.0.pop_front()
    }

    /// Records a refused attempt. The backend may listen on another of its addresses.
    pub(super) fn record_refusal(&mut self, backend: &Arc<Backend>) {
        let has_other_address = self.0.front().is_some_and(|(next, _)| Arc::ptr_eq(next, backend));
        if !has_other_address {
            self.record_failure(backend);
        }
    }

    /// Gives up on a backend. Others are preferred until it answers a probe.
    pub(super) fn record_failure(&mut self, backend: &Arc<Backend>) {
        self.0.retain(|(other, _)| !Arc::ptr_eq(other, backend));
        backend.failures.fetch_add(1, Ordering::Relaxed);
        backend.has_failed_connection.store(true, Ordering::Relaxed);
    }
}

/// The backends of one load balancer.
#[derive(Debug, Default)]
pub(crate) struct Backends {
    all: RwLock<Arc<[Arc<Backend>]>>,
    /// Advances with each client, and selects the ready backend that is tried first.
    turn: AtomicUsize,
}

impl Backends {
    /// The current backends.
    #[must_use]
    pub(crate) fn all(&self) -> Arc<[Arc<Backend>]> {
        self.all.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The ready backends in round-robin order, with the late ones last. Then the unready but responsive ones, which
    /// may only be waiting for etcd.
    pub(super) fn round_robin(&self) -> Candidates {
        let backends = self.all();
        let responsive = backends.iter().filter(|backend| backend.is_responsive()).cloned();
        let (ready, unready): (Vec<_>, Vec<_>) = responsive.partition(|backend| backend.is_ready());
        let (mut late, mut prompt): (Vec<_>, Vec<_>) = ready.into_iter().partition(|backend| backend.is_late());
        let preferred = if prompt.is_empty() { &mut late } else { &mut prompt };
        let turn = self.turn.fetch_add(1, Ordering::Relaxed) % preferred.len().max(1);
        preferred.rotate_left(turn);

        let mut candidates = VecDeque::new();
        for backend in prompt.iter().chain(&late).chain(&unready) {
            candidates.extend(backend.resolved.get().iter().map(|address| (backend.clone(), *address)));
        }
        Candidates(candidates)
    }
}

/// Keeps `backends` in sync with `desired_addresses` and runs a health check for each. Never returns.
pub(crate) async fn follow(
    backends: Arc<Backends>,
    mut desired_addresses: publish::Receiver<Vec<String>>,
    protocol: ProbeProtocol,
    vips: Vips,
) {
    let mut checked_backends: BTreeMap<String, CheckedBackend> = BTreeMap::new();
    // Shared, because one backend that answers HTTP reveals the protocol of all.
    let speaks_http = Arc::new(AtomicBool::new(protocol != ProbeProtocol::Unknown));
    let answers = Answers::default();
    loop {
        let addresses = desired_addresses.get_and_update();
        for (_, removed) in checked_backends.extract_if(.., |address, _| !addresses.contains(address)) {
            removed.health_check.abort();
        }

        let mut all = Vec::new();
        for address in addresses.iter() {
            let checked = checked_backends.entry(address.clone()).or_insert_with(|| {
                start_checks(address.clone(), protocol, vips.clone(), speaks_http.clone(), answers.clone())
            });
            all.push(checked.backend.clone());
        }
        // Clients would be reset while a new name has no address.
        let deadline = now() + CONNECT_TIMEOUT;
        for backend in &all {
            timeout_at(deadline, backend.resolved.subscribe().wait_for(|addresses| !addresses.is_empty())).await;
        }
        *backends.all.write().unwrap_or_else(PoisonError::into_inner) = all.into();

        // If the addresses can no longer change, keep the current backends.
        let changed = desired_addresses.changed().await;
        if changed.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_host::namespace::{closed_port, until};

    #[test]
    fn a_refusal_leads_to_the_next_address_and_a_timeout_to_the_next_backend() {
        let backend = |name: &str| Arc::new(Backend::new(name.to_owned(), publish::constant(Health::UNKNOWN)));
        let named = backend("api.example:6443");
        named.resolved.set((1..=5).map(|last| ([192, 0, 2, last], 6443).into()).collect());
        let backends = Backends::default();
        *backends.all.write().unwrap() = vec![named.clone(), backend("192.0.2.9:6443")].into();

        let mut candidates = backends.round_robin();
        candidates.pop();
        candidates.record_refusal(&named);
        assert_eq!(candidates.pop().unwrap().1.to_string(), "192.0.2.2:6443");
        assert!(named.is_ready());

        candidates.record_failure(&named);
        assert_eq!(candidates.pop().unwrap().1.to_string(), "192.0.2.9:6443");
        assert!(!named.is_ready());
    }

    /// The ports that each of three clients would try.
    fn orders(backends: &Backends) -> [Vec<u16>; 3] {
        [(); 3].map(|()| backends.round_robin().0.iter().map(|(_, address)| address.port()).collect())
    }

    #[test]
    fn ready_backends_take_turns_before_late_and_unready_ones() {
        let backend = |port| Arc::new(Backend::new(format!("192.0.2.1:{port}"), publish::constant(Health::UNKNOWN)));
        let [unresponsive, unready, late, first, second] = [1, 2, 3, 4, 5].map(backend);
        unresponsive.responsiveness.send(Responsiveness::Unresponsive);
        Candidates(VecDeque::new()).record_failure(&unready);
        late.responsiveness.send(Responsiveness::PendingSince(now().saturating_sub(LATE_AFTER)));
        // A later probe does not hide the unanswered one.
        late.mark_probe_pending();
        let backends = Backends::default();
        *backends.all.write().unwrap() = [unresponsive, unready.clone(), late, first, second].into();
        assert_eq!(orders(&backends), [[4, 5, 3, 2], [5, 4, 3, 2], [4, 5, 3, 2]]);

        unready.clear_failure();
        assert_eq!(orders(&backends), [[2, 4, 5, 3], [4, 5, 2, 3], [5, 2, 4, 3]]);
    }

    #[tokio::test]
    async fn a_removed_backend_is_no_longer_checked_and_the_others_keep_their_state() {
        let ports = [(); 2].map(|()| closed_port());
        let [kept, removed] = ports.each_ref().map(|(_, address)| address.to_string());
        let addresses = publish::Sender::new(vec![kept.clone(), removed]);
        let backends = Arc::new(Backends::default());
        tokio::spawn(follow(
            backends.clone(),
            addresses.subscribe(),
            ProbeProtocol::Http,
            publish::constant(Vec::new()),
        ));
        until("both backends", || backends.all().len() == 2).await;
        let before = backends.all();

        addresses.send(vec![kept]);
        until("the removal", || backends.all().len() == 1).await;
        assert!(Arc::ptr_eq(&backends.all()[0], &before[0]));
        until("the end of the health check", || Arc::strong_count(&before[1]) == 1).await;
    }
}
