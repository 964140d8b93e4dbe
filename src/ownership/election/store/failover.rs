//! Timeouts, hedged requests and watch restarts over a fixed list of endpoints, for etcd and the member election.
//!
//! A request goes to the endpoint that responded last. If that is slow or fails, a copy goes to the next one
//! (*hedging*), and the first response wins.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use k8s_openapi::api::coordination::v1::Lease;
use tokio::time::{Sleep, sleep};

use super::DEFAULT_PURPOSE;
use vipcast_base::backoff::{Backoff, Jitter};
use vipcast_base::call::{CallError, Rejection};
use vipcast_base::time::LogThrottle;
use vipcast_integrations::hedge::{self, Next, Policy, Response};
use vipcast_integrations::kube::WatchUpdate;
use vipcast_runtime::{clock, publish};

/// Caps the backoff of a failed watch. A node without a watch misses handover offers.
const MAX_RELIST_DELAY: Duration = Duration::from_secs(1);

/// One list followed by its watch events.
pub(super) type Events = BoxStream<'static, Result<WatchUpdate<Lease>, CallError>>;

/// Sends one session's requests to a list of endpoints of type `E`, and remembers which one works.
#[derive(Debug)]
pub(super) struct Failover<E> {
    /// Identifies the session in the log.
    purpose: &'static str,
    endpoints: Arc<[E]>,
    /// The index of the endpoint that gets the next request first.
    current: usize,
    /// Whether a slow request is sent again before it has failed.
    is_hedging_enabled: bool,
    /// The log throttle of each endpoint that has failed and not recovered, by index.
    failure_logs: BTreeMap<usize, LogThrottle>,
}

impl<E: Clone + Display + Send + Sync + 'static> Failover<E> {
    pub(super) fn new(endpoints: Vec<E>) -> Self {
        Self {
            purpose: DEFAULT_PURPOSE,
            endpoints: endpoints.into(),
            current: 0,
            is_hedging_enabled: true,
            failure_logs: BTreeMap::new(),
        }
    }

    /// For a single endpoint that must get each request only once.
    pub(super) fn without_hedging(endpoint: E) -> Self {
        Self { is_hedging_enabled: false, ..Self::new(vec![endpoint]) }
    }

    /// A copy with its own position, which starts at the first endpoint.
    pub(super) fn session(&self, purpose: &'static str) -> Self {
        Self {
            purpose,
            endpoints: self.endpoints.clone(),
            current: 0,
            is_hedging_enabled: self.is_hedging_enabled,
            failure_logs: BTreeMap::new(),
        }
    }

    pub(super) fn endpoints(&self) -> &[E] {
        &self.endpoints
    }

    /// Returns the first response within `timeout`. The next call starts at the endpoint that responded.
    ///
    /// Each copy of the request runs in its own task and must end by itself. It outlives the call so that a slow
    /// connection attempt can still complete for the next one.
    pub(super) async fn call<T, F>(&mut self, timeout: Duration, request: impl Fn(E) -> F) -> Result<T, CallError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, CallError>> + Send + 'static,
    {
        let first_index = self.current;
        let mut policy = InOrder::new(self, timeout);
        let attempt = move |target: Target<E>| request(target.endpoint);
        let response = match policy.take_target() {
            Some(target) => hedge::call(&mut policy, target, timeout, attempt).await,
            // Without an endpoint nothing can respond.
            None => sleep(timeout).map(|()| None).await,
        };

        let Some(Response { server, result }) = response else {
            let error = CallError::timeout(timeout);
            self.mark_failed(first_index, &error.to_string());
            return Err(error);
        };
        match result {
            // `Forbidden` would start the kubeadm bootstrap rule, which binds the VIP without a lease.
            Err(CallError::Unavailable(failure) | CallError::Forbidden(failure)) => {
                Err(CallError::Unavailable(failure))
            }
            // A rejection of the request shows that the endpoint works.
            Ok(_) | Err(CallError::Rejected(_)) => {
                self.mark_working(server.index);
                result
            }
        }
    }

    /// Streams the events of `open`, and calls it again when they fail or stay idle.
    pub(super) fn watch<F>(
        self,
        timeout: Duration,
        idle: publish::Receiver<Duration>,
        open: impl Fn(E) -> F + Clone + Send + 'static,
    ) -> BoxStream<'static, WatchUpdate<Lease>>
    where
        F: Future<Output = Result<Events, CallError>> + Send + 'static,
    {
        // The stream's state is this session and the open watch, of which there is none at first.
        stream::unfold((self, None), move |(mut failover, events)| {
            let open = open.clone();
            let idle = *idle.get();
            async move {
                let (update, events) = failover.next_update(events, timeout, idle, open).await;
                Some((update, (failover, Some(events))))
            }
        })
        .boxed()
    }

    /// Waits for the next event, and opens a new watch for as long as there is no working one. Returns the event and
    /// the watch that delivered it.
    async fn next_update<F>(
        &mut self,
        mut open_watch: Option<Events>,
        timeout: Duration,
        idle: Duration,
        open: impl Fn(E) -> F + Clone + Send + 'static,
    ) -> (WatchUpdate<Lease>, Events)
    where
        F: Future<Output = Result<Events, CallError>> + Send + 'static,
    {
        let mut backoff = Backoff::default();
        let mut jitter = Jitter::new(rand::random());
        loop {
            let watch = match open_watch.take() {
                Some(events) => Ok(events),
                None => self.call(timeout, open.clone()).await,
            };
            // `call` has logged a failure to open the watch.
            if let Ok(mut events) = watch {
                let update = self.read_watch(&mut events, idle).await;
                if let Some(update) = update {
                    return (update, events);
                }
            }
            sleep(backoff.delay(&mut jitter).min(MAX_RELIST_DELAY)).await;
        }
    }

    /// Reads one event. Returns `None` if the watch must be restarted, and moves on to the next endpoint if this one
    /// may be at fault.
    async fn read_watch(&mut self, events: &mut Events, idle: Duration) -> Option<WatchUpdate<Lease>> {
        let Ok(event) = tokio::time::timeout(idle, events.next()).await else {
            // The endpoint may be frozen or partitioned.
            self.current = self.index_after(self.current);
            return None;
        };
        match event? {
            Ok(update) => Some(update),
            // The watch's revision was compacted, which is no fault of the endpoint.
            Err(CallError::Rejected(Rejection::Expired)) => None,
            Err(error) => {
                self.mark_failed(self.current, &format!("watch failed: {error}"));
                None
            }
        }
    }

    /// The next index, wrapping around. Zero if there is no endpoint.
    fn index_after(&self, index: usize) -> usize {
        (index + 1).checked_rem(self.endpoints.len()).unwrap_or(0)
    }

    /// Moves on to the next endpoint, and logs the failure.
    fn mark_failed(&mut self, index: usize, reason: &str) {
        self.current = self.index_after(index);
        let Some(endpoint) = self.endpoints.get(index) else { return };
        let Some(next) = self.endpoints.get(self.current) else { return };
        let throttle = self.failure_logs.entry(index).or_default();
        if throttle.should_log(clock::now(), reason) {
            let purpose = self.purpose;
            tracing::warn!(purpose, %endpoint, %next, reason, event = "api_call_failed", "lease store request failed");
        }
    }

    /// Makes the endpoint the first for the next request, and logs its recovery.
    fn mark_working(&mut self, index: usize) {
        self.current = index;
        let was_failing = self.failure_logs.remove(&index).is_some();
        if was_failing && let Some(endpoint) = self.endpoints.get(index) {
            tracing::info!(purpose = self.purpose, %endpoint, event = "api_recovered", "lease store recovered");
        }
    }
}

/// An endpoint and its position in the list.
#[derive(Clone)]
struct Target<E> {
    index: usize,
    endpoint: E,
}

/// The hedging policy of one call: copies go to the endpoints in order, starting with the current one.
struct InOrder<'a, E> {
    failover: &'a mut Failover<E>,
    /// The index of the endpoint for the next copy.
    next: usize,
    /// The number of copies so far, including the first.
    sent: usize,
    /// Expires when the next copy is due.
    timer: Pin<Box<Sleep>>,
    /// The delay between the later copies.
    interval: Duration,
}

impl<'a, E: Clone + Display + Send + Sync + 'static> InOrder<'a, E> {
    fn new(failover: &'a mut Failover<E>, timeout: Duration) -> Self {
        let timer = Box::pin(sleep(hedge::first_delay(timeout)));
        Self { next: failover.current, failover, sent: 0, timer, interval: hedge::later_delay(timeout) }
    }

    /// Takes the endpoint for the next copy. Returns `None` if the list is empty.
    fn take_target(&mut self) -> Option<Target<E>> {
        let index = self.next;
        let endpoint = self.failover.endpoints.get(index)?.clone();
        self.next = self.failover.index_after(index);
        self.sent += 1;
        Some(Target { index, endpoint })
    }
}

impl<E: Clone + Display + Send + Sync + 'static> Policy<Target<E>> for InOrder<'_, E> {
    fn poll_next_server(&mut self, cx: &mut Context<'_>) -> Poll<Target<E>> {
        if !self.failover.is_hedging_enabled {
            return Poll::Pending;
        }
        ready!(self.timer.poll_unpin(cx));
        self.timer.set(sleep(self.interval));
        self.take_target().map_or(Poll::Pending, Poll::Ready)
    }

    fn on_failure(&mut self, target: &Target<E>, error: &CallError, has_pending: bool) -> Next<Target<E>> {
        self.failover.mark_failed(target.index, &error.to_string());
        // Once every endpoint has had a copy only the timer sends more, so that refused connections cause no busy loop.
        let has_untried = self.sent < self.failover.endpoints.len();
        let next = if has_untried { self.take_target() } else { None };
        if let Some(next) = next {
            return Next::Send(next);
        }
        // An earlier copy may still succeed.
        if has_pending { Next::Wait } else { Next::GiveUp }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(9);

    async fn respond(endpoint: &'static str) -> Result<&'static str, CallError> {
        match endpoint {
            "hangs" => std::future::pending().await,
            "down" => Err(CallError::unavailable("connection refused")),
            "conflicts" => Err(CallError::Rejected(Rejection::Conflict)),
            _ => Ok(endpoint),
        }
    }

    #[tokio::test]
    async fn one_call_passes_over_hanging_and_failed_endpoints() {
        let mut failover = Failover::new(vec!["hangs", "down", "up"]);
        assert_eq!((failover.call(TIMEOUT, respond).await, failover.current), (Ok("up"), 2));
    }

    #[tokio::test]
    async fn without_hedging_a_slow_request_is_sent_once() {
        let mut failover = Failover::without_hedging("hangs").session("test");
        let copies = std::cell::Cell::new(0);
        let count_copies = |endpoint| {
            copies.set(copies.get() + 1);
            respond(endpoint)
        };
        let timeout = Duration::from_millis(90);
        assert_eq!(failover.call(timeout, count_copies).await, Err(CallError::timeout(timeout)));
        assert_eq!(copies.get(), 1);
    }

    #[tokio::test]
    async fn a_conflict_is_ambiguous_only_if_the_write_was_sent_twice() {
        let mut failover = Failover::new(vec!["down", "conflicts"]);
        assert_eq!(failover.call(TIMEOUT, respond).await, Err(CallError::Rejected(Rejection::OutcomeUnknown)));
        assert_eq!(failover.call(TIMEOUT, respond).await, Err(CallError::Rejected(Rejection::Conflict)));
    }

    #[tokio::test]
    async fn a_call_fails_with_the_cause_or_times_out() {
        assert_eq!(Failover::new(vec!["down", "down"]).call(TIMEOUT, respond).await, respond("down").await);
        let timed_out = Failover::new(vec!["hangs"]).call(Duration::from_millis(50), respond).await;
        assert_eq!(timed_out, Err(CallError::unavailable("timed out after 50ms")));
    }

    #[tokio::test]
    async fn a_watch_that_fails_or_falls_silent_moves_on_and_one_that_has_expired_stays() {
        let open = async |endpoint: &'static str| {
            let list = Ok(WatchUpdate::Listed { version: endpoint.to_owned(), items: Vec::new() });
            let end = match endpoint {
                "fails" => Some(Err(CallError::unavailable("no leader"))),
                "expires" => Some(Err(CallError::Rejected(Rejection::Expired))),
                _ => None,
            };
            Ok(stream::iter([list]).chain(stream::iter(end)).chain(stream::pending()).boxed())
        };
        let failover = Failover { is_hedging_enabled: false, ..Failover::new(vec!["fails", "silent", "expires"]) };
        let updates = failover.watch(TIMEOUT, publish::constant(Duration::from_millis(1)), open);
        let sources = updates.take(4).map(|update| match update {
            WatchUpdate::Listed { version, .. } => version,
            other => panic!("{other:?}"),
        });
        let sources: Vec<_> = vipcast_host::namespace::expect("four lists", sources.collect()).await;
        assert_eq!(sources, ["fails", "silent", "expires", "expires"]);
    }
}
