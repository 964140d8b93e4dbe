//! Failover and hedged requests across the API servers, for one caller.
//!
//! All callers share one list of API servers, or *endpoints*, in order of preference. A [`Route`] is one caller's
//! position in that list. It stays with an endpoint until a call fails or another endpoint responds sooner
//! (`failover`), and returns to the first once that is ready again (`failback`).

mod failback;
mod failover;
mod hedging;

use std::collections::BTreeMap;
use std::time::Duration;

use kube::Client;

use super::endpoints::{Endpoint, RefreshTrigger};
use super::fault::CallError;
use super::staleness::Staleness;
use super::throttle::Throttle;
use crate::base::time::Instant;
use crate::base::{clock, publish};
use crate::integrations::hedge::{self, Response};
use failback::FailbackProbe;
use failover::ErrorLog;
use hedging::{DelayLimits, PreferReady};

/// A throttled lease renewal is retried after this fraction of its timeout, which leaves room for two attempts.
const RENEWAL_RETRY_DIVISOR: u32 = 4;
/// A copy of a request may last this many times as long as its call, so that a slow connection attempt can complete
/// for the next call.
const ATTEMPT_TIMEOUT_FACTOR: u32 = 2;
/// The longest `Retry-After` that lease calls honour. No leader is elected while all nodes wait.
const MAX_LEASE_DELAY: Duration = Duration::from_secs(10);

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
        let attempt =
            move |server: Endpoint| hedging::attempt(timeout * ATTEMPT_TIMEOUT_FACTOR, request(server.client));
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
}

#[cfg(test)]
mod tests;
