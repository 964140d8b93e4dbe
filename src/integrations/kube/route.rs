//! Failover and hedged requests across the API servers, for one caller.
//!
//! All callers share one list of API servers, or *endpoints*, in order of preference. A [`Route`] is one caller's
//! position in that list. It stays with an endpoint until a call fails or another endpoint responds sooner, and returns
//! to the first once that is ready again.
//!
//! A route logs why it moves to another endpoint:
//!
//! | Cause | Method | Log level |
//! |---|---|---|
//! | A call or a watch has failed. | `switch_after_error` | warning, rate-limited |
//! | The server is slow, or its watch is idle. | `switch_without_error` | info |
//! | Another route has found the server down. | `follow_failover` | info |
//!
//! In the first two cases this route is the first to notice, so it also has the endpoint list refreshed and the server
//! probed.

use std::collections::BTreeMap;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kube::Client;
use tokio::task::JoinHandle;

use super::endpoints::{RefreshTrigger, first_ready};
use super::staleness::{Failover, Staleness};
use super::throttle::{self, Throttle};
use super::{CallError, Endpoint};
use crate::base::time::{Instant, LogThrottle};
use crate::base::{clock, publish};
use crate::integrations::hedge::{self, AttemptError, Next, Policy, Response};

/// A throttled lease renewal is retried after this fraction of its timeout, which leaves room for two attempts.
const RENEWAL_RETRY_DIVISOR: u32 = 4;
/// A copy of a request may last this many times as long as its call, so that a slow connection attempt can complete
/// for the next call.
const ATTEMPT_TIMEOUT_FACTOR: u32 = 2;
/// The longest `Retry-After` that lease calls honour. No leader is elected while all nodes wait.
const MAX_LEASE_DELAY: Duration = Duration::from_secs(10);

/// How often the first endpoint is tried while another one is in use.
const PROBE_PERIOD: Duration = Duration::from_secs(10);

/// A server has this many times [`hedge::first_delay`] to pass `/readyz`.
const PROBE_TIMEOUT_FACTOR: u32 = 2;

/// Sends calls to the current endpoint, fails over to the next, and returns to the first once it is ready again.
#[derive(Debug)]
pub struct Route {
    /// What the calls are for, in log lines.
    purpose: &'static str,
    /// The endpoints in order of preference.
    list: publish::Receiver<Vec<Endpoint>>,
    /// Requests a new endpoint list after a failure.
    trigger: RefreshTrigger,
    /// Tells the watches of all routes about a server that this route has left.
    staleness: Staleness,
    /// The name of the endpoint in use; `None`: the first.
    current: Option<String>,
    /// The last logged errors of each failing endpoint.
    errors: BTreeMap<String, ErrorLog>,
    /// Finds out when the first endpoint is ready again.
    failback: FailbackProbe,
    /// The `Retry-After` of each server. It is kept per route, so that a throttled list never delays a lease renewal.
    throttle: Throttle,
    /// The longest `Retry-After` that this route honours.
    max_delay: Option<Duration>,
    /// See [`Self::for_lease_renewal`].
    renews_lease: bool,
    /// When a call last succeeded. For a lease renewal, the renew deadline counts from then.
    last_success: Option<Instant>,
}

impl Route {
    pub(super) fn new(
        purpose: &'static str,
        list: publish::Receiver<Vec<Endpoint>>,
        trigger: RefreshTrigger,
        staleness: Staleness,
    ) -> Self {
        Self {
            purpose,
            list,
            trigger,
            staleness,
            current: None,
            errors: BTreeMap::new(),
            failback: FailbackProbe::default(),
            throttle: Throttle::default(),
            max_delay: None,
            renews_lease: false,
            last_success: None,
        }
    }

    /// Marks the route as part of an election, which limits `Retry-After` to [`MAX_LEASE_DELAY`].
    #[must_use]
    pub(crate) fn for_leases(self) -> Self {
        Self { max_delay: Some(MAX_LEASE_DELAY), ..self }
    }

    /// Marks the route as renewing a lease, with the renew deadline as the timeout of its calls. For one deadline after
    /// its last success it shortens `Retry-After`, because waiting in full would withdraw the VIP.
    #[must_use]
    pub(crate) fn for_lease_renewal(self) -> Self {
        Self { renews_lease: true, ..self }
    }

    /// Calls the API with the timeout `limit`, honouring `Retry-After`. If the server is slow, the request is also sent
    /// to another one and the first response wins.
    ///
    /// # Errors
    /// [`CallError::Answer`] if the API rejected the request. After a server error the next call uses the next
    /// endpoint.
    pub async fn call<T, F>(&mut self, limit: Duration, request: impl Fn(Client) -> F) -> Result<T, CallError>
    where
        T: Send + 'static,
        F: Future<Output = kube::Result<T>> + Send + 'static,
    {
        self.await_endpoints(limit).await;
        let throttled_for = self.await_retry_after(limit).await?;
        let servers = self.unthrottled_endpoints();
        let Some(first) = servers.first().cloned() else {
            return Err(CallError::Failed("no API endpoint is known yet".to_owned()));
        };
        self.set_current(&first);

        let limits = self.delay_limits(limit);
        let timeout = limit.saturating_sub(throttled_for);
        let mut policy = PreferReady::new(servers, timeout, &mut self.throttle, limits);
        let attempt = move |server: Endpoint| attempt(timeout * ATTEMPT_TIMEOUT_FACTOR, request(server.client));
        let response = hedge::call(&mut policy, first.clone(), timeout, attempt).await;
        drop(policy);

        let Some(response) = response else {
            // Hedging did not help, so stay with the server whose connection attempt is the oldest.
            let error = CallError::timeout(timeout);
            self.switch_after_error(&error, Some(first));
            return Err(error);
        };
        self.record_response(&response, &first, timeout);
        response.result
    }

    /// Records the endpoint at which a call starts. It differs from the one in use if that is throttled.
    fn set_current(&mut self, endpoint: &Endpoint) {
        let is_preferred = self.list.get().first().is_none_or(|preferred| preferred.name == endpoint.name);
        // A route that is at the first endpoint keeps `None`, so that it follows a reordered list.
        if self.current.is_some() || !is_preferred {
            self.current = Some(endpoint.name.clone());
        }
    }

    /// Stays with the endpoint that was tried `first` or leaves it, depending on who responded and how.
    fn record_response<T>(&mut self, response: &Response<Endpoint, T>, first: &Endpoint, timeout: Duration) {
        let Response { server, result } = response;
        if result.is_ok() {
            self.last_success = Some(clock::now());
        }
        // A rejection also shows that a server works, so the route follows whichever server responded.
        match result {
            Err(error @ (CallError::Failed(_) | CallError::Denied(_))) => self.switch_after_error(error, None),
            Ok(_) | Err(CallError::Answer(_)) if server.name == first.name => self.record_success(&server.name),
            Ok(_) | Err(CallError::Answer(_)) => {
                let reason = format!("no response within {:?}; another server was faster", hedge::first_delay(timeout));
                self.switch_without_error(&reason, Some(server.clone()));
            }
        }
    }

    /// The limits on `Retry-After` for a call with this timeout.
    fn delay_limits(&self, timeout: Duration) -> DelayLimits {
        let renew_by = if self.renews_lease { self.last_success.map(|at| at + timeout) } else { None };
        DelayLimits { max: self.max_delay, renew_by, renewal_retry: timeout / RENEWAL_RETRY_DIVISOR }
    }

    /// Reports that a `resourceVersion` went back, which restarts all watches.
    pub(crate) fn report_restore(&self) {
        self.staleness.report_restore();
    }

    pub(super) const fn staleness(&self) -> &Staleness {
        &self.staleness
    }

    /// The name of the endpoint in use.
    pub(super) fn server(&self) -> Option<String> {
        let list = self.list.get();
        list.get(self.current_index(&list)).map(|endpoint| endpoint.name.clone())
    }

    /// The position of the endpoint in use. If it has left the list, the route returns to the first.
    fn current_index(&self, list: &[Endpoint]) -> usize {
        let current = self.current.as_ref();
        list.iter().position(|endpoint| Some(&endpoint.name) == current).unwrap_or(0)
    }

    /// Waits up to `limit` for a non-empty list, and returns to the first endpoint if it has recovered.
    async fn await_endpoints(&mut self, limit: Duration) {
        // After a timeout the list is still empty, which the caller reports.
        let _ = tokio::time::timeout(limit, self.list.wait_for(|list| !list.is_empty())).await;
        let list = self.list.get();
        self.try_failback(&list, limit).await;
    }

    /// Waits until some server's `Retry-After` has passed, and returns the time spent. Fails if that would leave the
    /// request less than half of `limit`.
    async fn await_retry_after(&self, limit: Duration) -> Result<Duration, CallError> {
        let now = clock::now();
        let shortest = self.list.get().iter().map(|server| self.throttle.remaining(now, &server.name)).min();
        let wait = shortest.unwrap_or_default();
        if wait.is_zero() {
            return Ok(Duration::ZERO);
        }
        // Even a call that is going to fail waits, so that its caller does not retry in a busy loop.
        tokio::time::sleep(wait.min(limit)).await;
        if wait > limit / 2 {
            return Err(CallError::Failed("throttled by the API server; waiting for Retry-After to pass".to_owned()));
        }
        Ok(wait)
    }

    /// The endpoints that are not throttled, starting with the one in use.
    fn unthrottled_endpoints(&self) -> Vec<Endpoint> {
        let mut list = self.list.get().to_vec();
        let current = self.current_index(&list);
        list.rotate_left(current);
        let now = clock::now();
        list.retain(|server| self.throttle.remaining(now, &server.name).is_zero());
        list
    }

    /// Runs before each call with the timeout `limit`. It starts a probe if one is due, or acts on the last one.
    async fn try_failback(&mut self, list: &[Endpoint], limit: Duration) {
        let is_at_first_endpoint = self.current_index(list) == 0;
        if is_at_first_endpoint {
            self.failback = FailbackProbe::default();
            return;
        }
        let Some(first) = list.first() else { return };

        if let Some(is_ready) = self.failback.take_result().await {
            if is_ready {
                tracing::info!(
                    purpose = self.purpose,
                    endpoint = %first.name,
                    event = "api_ready",
                    "API endpoint is ready again"
                );
                self.errors.remove(&first.name);
                self.current = None;
            }
            return;
        }

        let now = clock::now();
        let is_throttled = !self.throttle.remaining(now, &first.name).is_zero();
        if self.failback.is_due(now) && !is_throttled {
            // A server that is slower than this would have each call hedged, so it does not count as ready.
            self.failback.spawn(now, first.clone(), hedge::first_delay(limit));
        }
    }

    /// Fails over to the next endpoint and logs `reason`.
    pub fn leave(&mut self, reason: &str) {
        self.switch_after_error(&CallError::Failed(reason.to_owned()), None);
    }

    /// Like [`Self::leave`], but without a warning, because the endpoint has not failed and may only be stale.
    pub(crate) fn leave_stale(&mut self, reason: &str) {
        self.switch_without_error(reason, None);
    }

    /// Moves to the server that another route has found ready. That route has already requested the refresh and the
    /// probe, of which the failover is the result, so neither is repeated.
    pub(super) fn follow_failover(&mut self, Failover { from, to }: Failover) {
        self.log_switch(&from, &to.name, "another request found the server unavailable");
        self.use_endpoint(to.name);
    }

    /// Calls [`Self::switch_and_probe`], and logs `error` unless the endpoint's errors are being rate-limited.
    fn switch_after_error(&mut self, error: &CallError, target: Option<Endpoint>) {
        let Some(Switch { previous, next }) = self.switch_and_probe(target) else { return };
        let errors = self.errors.entry(previous.name.clone()).or_default();
        let should_log = errors.should_log(clock::now(), error);
        if should_log {
            let reason = error.to_string();
            tracing::warn!(
                purpose = self.purpose,
                endpoint = %previous.name,
                next = %next.name,
                reason,
                event = "api_call_failed",
                "API call failed"
            );
        }
    }

    /// Calls [`Self::switch_and_probe`], and logs `reason` if the endpoint has changed.
    fn switch_without_error(&mut self, reason: &str, target: Option<Endpoint>) {
        let Some(Switch { previous, next }) = self.switch_and_probe(target) else { return };
        if previous.name != next.name {
            self.log_switch(&previous.name, &next.name, reason);
        }
    }

    /// Moves to `target`, or else to the next endpoint. It also requests a new endpoint list, and has the previous
    /// server probed, so that the watches of all routes leave it if it is down. `None` if the list is empty.
    fn switch_and_probe(&mut self, target: Option<Endpoint>) -> Option<Switch> {
        self.trigger.fire();
        let list = self.list.get();
        let position = self.current_index(&list);
        let previous = list.get(position)?;
        // The last endpoint is followed by the first.
        let following = list.get(position.saturating_add(1)).or(list.first()).unwrap_or(previous);
        let next = target.unwrap_or_else(|| following.clone());
        self.use_endpoint(next.name.clone());

        // A server that throttles is alive, and has asked for no further requests.
        if self.throttle.remaining(clock::now(), &previous.name).is_zero() {
            self.staleness.suspect(previous.clone(), list.clone());
        }
        Some(Switch { previous: previous.clone(), next })
    }

    /// Sends later calls to this endpoint, and starts the wait for a failback.
    fn use_endpoint(&mut self, name: String) {
        self.current = Some(name);
        self.failback.start_period();
    }

    fn log_switch(&self, previous: &str, next: &str, reason: &str) {
        tracing::info!(
            purpose = self.purpose,
            endpoint = %previous,
            next = %next,
            reason,
            event = "api_failover",
            "switching to another API server"
        );
    }

    /// Logs the recovery of an endpoint that had failed.
    fn record_success(&mut self, name: &str) {
        let had_failed = self.errors.remove(name).is_some();
        if had_failed {
            tracing::info!(purpose = self.purpose, endpoint = name, event = "api_recovered", "API endpoint recovered");
        }
    }
}

/// Probes the first endpoint in the background while another one is in use.
#[derive(Debug, Default)]
struct FailbackProbe {
    /// The running or finished request for `/readyz`.
    task: Option<JoinHandle<bool>>,
    /// When the last probe started, or the route left the first endpoint.
    period_start: Option<Instant>,
}

impl FailbackProbe {
    /// Delays the first probe by one period, because the endpoint has only just failed.
    fn start_period(&mut self) {
        self.period_start.get_or_insert_with(clock::now);
    }

    fn is_due(&self, now: Instant) -> bool {
        self.task.is_none() && self.period_start.is_none_or(|start| now >= start + PROBE_PERIOD)
    }

    fn spawn(&mut self, now: Instant, endpoint: Endpoint, timeout: Duration) {
        self.period_start = Some(now);
        self.task = Some(tokio::spawn(async move { endpoint.is_ready(timeout).await }));
    }

    /// Whether the endpoint was ready. `None` unless a probe has finished; it never waits for one.
    async fn take_result(&mut self) -> Option<bool> {
        let task = self.task.take_if(|task| task.is_finished())?;
        Some(task.await.unwrap_or(false))
    }
}

/// Rate-limits the two kinds of error separately, so that an outage does not delay the report of a missing permission.
#[derive(Debug, Default)]
struct ErrorLog {
    /// Limits the messages about rejected credentials and missing permissions (401 and 403).
    account: LogThrottle,
    /// Limits the messages about all other failures.
    server: LogThrottle,
}

impl ErrorLog {
    fn should_log(&mut self, now: Instant, error: &CallError) -> bool {
        let throttle = if error.is_account_error() { &mut self.account } else { &mut self.server };
        throttle.should_log(now, &error.to_string())
    }
}

/// The endpoints that a route has left and moved to. They are the same if there is no other, or if it has stayed.
struct Switch {
    previous: Endpoint,
    next: Endpoint,
}

/// How far one call honours `Retry-After`.
#[derive(Clone, Copy, Debug)]
struct DelayLimits {
    /// The longest delay that is honoured. `None` honours any.
    max: Option<Duration>,
    /// When the lease is lost unless it is renewed. `None` if the call renews no lease.
    renew_by: Option<Instant>,
    /// The longest delay while a retry can still save the lease.
    renewal_retry: Duration,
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
struct PreferReady<'a> {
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
    fn new(servers: Vec<Endpoint>, timeout: Duration, throttle: &'a mut Throttle, limits: DelayLimits) -> Self {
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
async fn attempt<T>(timeout: Duration, request: impl Future<Output = kube::Result<T>>) -> Result<T, AttemptError> {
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

#[cfg(test)]
mod tests;
