//! Chooses the API servers for a hedged request: a copy goes to a server that passes `/readyz`, if there is one.

use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::base::clock;
use crate::base::time::Instant;
use crate::integrations::hedge::{self, AttemptError, Next, Policy};
use crate::integrations::kube::endpoints::first_ready;
use crate::integrations::kube::throttle::{self, Throttle};
use crate::integrations::kube::{CallError, Endpoint};

/// A server has this many times [`hedge::first_delay`] to pass `/readyz`.
const PROBE_TIMEOUT_FACTOR: u32 = 2;

/// How far one call honours `Retry-After`.
#[derive(Clone, Copy, Debug)]
pub(super) struct DelayLimits {
    /// The longest delay that is honoured. `None` honours any.
    pub(super) max: Option<Duration>,
    /// When the lease is lost unless it is renewed. `None` if the call renews no lease.
    pub(super) renew_by: Option<Instant>,
    /// The longest delay while a retry can still save the lease.
    pub(super) renewal_retry: Duration,
}

impl DelayLimits {
    /// Shortens the delay that a server has requested to these limits.
    fn apply(self, now: Instant, requested: Duration) -> Duration {
        let delay = self.max.map_or(requested, |max| requested.min(max));
        let can_save_lease = self.renew_by.is_some_and(|deadline| now + self.renewal_retry < deadline);
        if can_save_lease { delay.min(self.renewal_retry) } else { delay }
    }
}

/// The hedging policy of one call.
pub(super) struct PreferReady<'a> {
    /// The servers that are not throttled, in order of preference.
    servers: Vec<Endpoint>,
    /// The names of the servers that have received a copy.
    contacted: Vec<String>,
    /// The timeout of the call, from which the delays between copies are derived.
    timeout: Duration,
    /// Completes with a server when the next copy is due.
    next: BoxFuture<'static, Endpoint>,
    /// Where the route remembers a `Retry-After` beyond this call.
    throttle: &'a mut Throttle,
    limits: DelayLimits,
}

impl<'a> PreferReady<'a> {
    /// The policy for a call that starts with the first of `servers`.
    pub(super) fn new(
        servers: Vec<Endpoint>,
        timeout: Duration,
        throttle: &'a mut Throttle,
        limits: DelayLimits,
    ) -> Self {
        let contacted = servers.iter().take(1).map(|server| server.name.clone()).collect();
        let mut policy = Self { servers, contacted, timeout, next: std::future::pending().boxed(), throttle, limits };
        policy.schedule_next_copy(hedge::first_delay(timeout));
        policy
    }

    /// Starts to look for the next server after `delay`.
    fn schedule_next_copy(&mut self, delay: Duration) {
        let probe_timeout = hedge::first_delay(self.timeout) * PROBE_TIMEOUT_FACTOR;
        self.next = choose_next_server(self.servers.clone(), self.contacted.clone(), delay, probe_timeout).boxed();
    }
}

impl Policy<Endpoint> for PreferReady<'_> {
    fn poll_next_server(&mut self, cx: &mut Context<'_>) -> Poll<Endpoint> {
        let server = ready!(self.next.poll_unpin(cx));
        self.contacted.push(server.name.clone());
        self.schedule_next_copy(hedge::later_delay(self.timeout));
        Poll::Ready(server)
    }

    fn on_failure(&mut self, _: &Endpoint, _: &CallError, has_pending: bool) -> Next<Endpoint> {
        // The route fails over, and retrying is up to its caller.
        if !has_pending {
            return Next::GiveUp;
        }
        // An earlier or later copy is still in flight, so the call goes on and replaces this one at once.
        self.schedule_next_copy(Duration::ZERO);
        Next::Wait
    }

    fn on_retry_after(&mut self, server: &Endpoint, delay: Duration) {
        let now = clock::now();
        self.throttle.record(now, &server.name, self.limits.apply(now, delay));
        // This server gets no further copy of the request either.
        self.servers.retain(|other| other.name != server.name);
    }
}

/// Bounds one copy of a request, and classifies its error.
pub(super) async fn attempt<T>(
    timeout: Duration,
    request: impl Future<Output = kube::Result<T>>,
) -> Result<T, AttemptError> {
    let result = tokio::time::timeout(timeout, request).await.map_err(|_| CallError::timeout(timeout))?;
    result.map_err(|error| AttemptError { retry_after: throttle::requested_delay(&error), error: error.into() })
}

/// After `delay`, picks the first server outside `contacted` to pass `/readyz`. If none does within `probe_timeout`,
/// picks the next in order, even if it was already contacted.
async fn choose_next_server(
    servers: Vec<Endpoint>,
    contacted: Vec<String>,
    delay: Duration,
    probe_timeout: Duration,
) -> Endpoint {
    tokio::time::sleep(delay).await;

    let untried_servers = servers.iter().filter(|server| !contacted.contains(&server.name)).collect();
    tokio::select! {
        Some(server) = first_ready(untried_servers, probe_timeout) => return server,
        // The wait lasts this long even if every probe fails at once, which paces the copies.
        () = tokio::time::sleep(probe_timeout) => {}
    }

    // No server is ready, so take turns. The last one is followed by the first.
    let last_contacted = servers.iter().position(|server| contacted.last() == Some(&server.name));
    let after_last = last_contacted.and_then(|position| servers.get(position + 1));
    match after_last.or_else(|| servers.first()) {
        Some(next) => next.clone(),
        // Every server has asked for no further requests.
        None => std::future::pending().await,
    }
}
