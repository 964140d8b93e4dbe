//! Failover and hedged requests across the API servers, for one caller.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kube::Client;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::endpoints::{Endpoint, RefreshTrigger};
use super::fault::{CallError, Refusal};
use super::staleness::{Failover, Staleness};
use super::throttle::{self, Throttle};
use crate::base::clock;
use crate::base::time::{Instant, Said};

/// How often the first endpoint is tried while another one is in use.
const PROBE_PERIOD: Duration = Duration::from_secs(10);
/// A call is hedged after this fraction of its timeout.
const HEDGE_DIVISOR: u32 = 9;
/// A throttled lease renewal is retried after this fraction of its timeout, which leaves room for two attempts.
const RENEWAL_RETRY_DIVISOR: u32 = 4;
/// The longest `Retry-After` that lease calls honour. No leader is elected while all nodes wait.
const MAX_LEASE_DELAY: Duration = Duration::from_secs(10);

/// Sends calls to the current endpoint, fails over to the next, and returns to the first once it is ready again.
#[derive(Debug)]
pub struct Route {
    /// What the calls are for, in log lines.
    purpose: &'static str,
    list: watch::Receiver<Arc<[Endpoint]>>,
    trigger: RefreshTrigger,
    staleness: Staleness,
    /// The name of the endpoint in use; `None`: the first.
    current: Option<String>,
    /// The last logged errors of each failing endpoint.
    faults: BTreeMap<String, FaultLog>,
    probe: Option<JoinHandle<bool>>,
    probed_at: Option<Instant>,
    /// Kept per route, so that a throttled list never delays a lease renewal.
    throttle: Throttle,
    max_delay: Option<Duration>,
    renews_lease: bool,
    last_success: Option<Instant>,
}

/// Rate-limits the two kinds of error separately, so that an outage does not delay the report of a missing permission.
#[derive(Debug, Default)]
struct FaultLog {
    account: Said,
    server: Said,
}

impl FaultLog {
    fn should_log(&mut self, now: Instant, error: &CallError) -> bool {
        let throttle = if error.is_account_error() { &mut self.account } else { &mut self.server };
        throttle.is_news(now, &error.to_string())
    }
}

impl Route {
    pub(super) fn new(
        purpose: &'static str,
        list: watch::Receiver<Arc<[Endpoint]>>,
        trigger: RefreshTrigger,
        staleness: Staleness,
    ) -> Self {
        Self {
            purpose,
            list,
            trigger,
            staleness,
            current: None,
            faults: BTreeMap::new(),
            probe: None,
            probed_at: None,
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
        let waited = self.await_retry_after(limit).await?;
        let list = self.callable();
        let first =
            list.first().cloned().ok_or_else(|| CallError::Failed("no API endpoint is known yet".to_owned()))?;
        if self.current.is_some() || self.list.borrow().first().is_some_and(|preferred| preferred.name != first.name) {
            self.current = Some(first.name.clone());
        }
        let (renew_by, retry) = (self.last_success.map(|at| at + limit), limit / RENEWAL_RETRY_DIVISOR);
        let on_throttled = |server: &str, delay: Duration| {
            let now = clock::now();
            let delay = self.max_delay.map_or(delay, |max| delay.min(max));
            let saves_lease = self.renews_lease && renew_by.is_some_and(|deadline| now + retry < deadline);
            self.throttle.record(now, server, if saves_lease { delay.min(retry) } else { delay });
        };
        let limit = limit.saturating_sub(waited);
        let (by, result) = hedged_call(&list, &first, limit, request, on_throttled).await;
        if result.is_ok() {
            self.last_success = Some(clock::now());
        }
        match &result {
            // Hedging did not help, so stay: a slow connection attempt may complete in time for the next call.
            Err(error) if *error == CallError::timeout(limit) => self.leave_for(error, Some(first)),
            Err(error @ (CallError::Failed(_) | CallError::Denied(_))) => self.leave_for(error, None),
            Ok(_) | Err(CallError::Answer(_)) if by.name == first.name => self.record_success(&by.name),
            Ok(_) | Err(CallError::Answer(_)) => {
                self.switch(
                    &format!("no response within {:?}; another server was faster", limit / HEDGE_DIVISOR),
                    Some(by),
                );
            }
        }
        result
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
        let list = self.list.borrow();
        list.get(self.position(&list)).map(|endpoint| endpoint.name.clone())
    }

    /// Switches to the server that another route has found ready.
    pub(super) fn fail_over(&mut self, Failover { from, to }: Failover) {
        let reason = "another request found the server unavailable";
        tracing::info!(
            purpose = self.purpose, endpoint = from, next = %to.name, reason, event = "api_failover", "switching to another API server"
        );
        self.current = Some(to.name);
        self.probed_at.get_or_insert_with(clock::now);
    }

    /// Fails over to the next endpoint and logs `reason`.
    pub fn leave(&mut self, reason: &str) {
        self.leave_for(&CallError::Failed(reason.to_owned()), None);
    }

    /// Takes `better`, or the next in order.
    fn leave_for(&mut self, error: &CallError, better: Option<Endpoint>) {
        let Some((left, next)) = self.rotate(better) else { return };
        if self.faults.entry(left.name.clone()).or_default().should_log(clock::now(), error) {
            let reason = error.to_string();
            tracing::warn!(purpose = self.purpose, endpoint = %left.name, next = %next.name, reason, event = "api_call_failed", "API call failed");
        }
    }

    /// Switches to the next endpoint without a warning, because this one may be stale.
    pub fn doubt(&mut self, reason: &str) {
        self.switch(reason, None);
    }

    fn switch(&mut self, reason: &str, better: Option<Endpoint>) {
        let Some((left, next)) = self.rotate(better).filter(|(left, next)| left.name != next.name) else { return };
        tracing::info!(
            purpose = self.purpose, endpoint = %left.name, next = %next.name, reason, event = "api_failover", "switching to another API server"
        );
    }

    /// Switches to `better` or the next endpoint. Returns the previous and the new one.
    fn rotate(&mut self, better: Option<Endpoint>) -> Option<(Endpoint, Endpoint)> {
        self.trigger.fire();
        let list = self.list.borrow().clone();
        let position = self.position(&list);
        let left = list.get(position)?;
        let in_order = || list.get(position.saturating_add(1)).or_else(|| list.first()).unwrap_or(left).clone();
        let next = better.unwrap_or_else(in_order);
        self.current = Some(next.name.clone());
        self.probed_at.get_or_insert_with(clock::now);
        // A server that throttles is alive, and has asked for no further requests.
        if self.throttle.remaining(clock::now(), &left.name).is_zero() {
            self.staleness.suspect(left.clone(), list.clone());
        }
        Some((left.clone(), next))
    }

    fn record_success(&mut self, name: &str) {
        if self.faults.remove(name).is_some() {
            tracing::info!(purpose = self.purpose, endpoint = name, event = "api_recovered", "API endpoint recovered");
        }
    }

    fn position(&self, list: &[Endpoint]) -> usize {
        let current = self.current.as_ref();
        list.iter().position(|endpoint| Some(&endpoint.name) == current).unwrap_or(0)
    }

    async fn await_endpoints(&mut self, limit: Duration) {
        // After a timeout the list is still empty, which the caller reports.
        let _ = tokio::time::timeout(limit, self.list.wait_for(|list| !list.is_empty())).await;
        let list = self.list.borrow().clone();
        self.prefer_first(&list, limit).await;
    }

    /// Waits until some server's `Retry-After` has passed, and returns the time spent. Fails if that would leave the
    /// request less than half of `limit`.
    async fn await_retry_after(&self, limit: Duration) -> Result<Duration, CallError> {
        let now = clock::now();
        let wait = self.list.borrow().iter().map(|server| self.throttle.remaining(now, &server.name)).min();
        let Some(wait) = wait.filter(|wait| !wait.is_zero()) else { return Ok(Duration::ZERO) };
        tokio::time::sleep(wait.min(limit)).await;
        if wait > limit / 2 {
            return Err(CallError::Failed("throttled by the API server; waiting for Retry-After to pass".to_owned()));
        }
        Ok(wait)
    }

    /// The endpoints that are not throttled, starting with the one in use.
    fn callable(&self) -> Vec<Endpoint> {
        let mut list = self.list.borrow().to_vec();
        let (current, now) = (self.position(&list), clock::now());
        list.rotate_left(current);
        list.retain(|server| self.throttle.remaining(now, &server.name).is_zero());
        list
    }

    /// Probes the first endpoint in the background while another is in use, and returns to it once it is ready.
    async fn prefer_first(&mut self, list: &[Endpoint], limit: Duration) {
        let Some(first) = list.first().filter(|_| self.position(list) != 0) else {
            (self.probe, self.probed_at) = (None, None);
            return;
        };
        if let Some(probe) = self.probe.take_if(|probe| probe.is_finished()) {
            if probe.await.unwrap_or(false) {
                tracing::info!(purpose = self.purpose, endpoint = %first.name, event = "api_ready", "API endpoint is ready again");
                self.faults.remove(&first.name);
                self.current = None;
            }
            return;
        }
        let now = clock::now();
        let due = self.probed_at.is_none_or(|at| now >= at + PROBE_PERIOD);
        if self.probe.is_none() && due && self.throttle.remaining(now, &first.name).is_zero() {
            self.probed_at = Some(now);
            let first = first.clone();
            self.probe = Some(tokio::spawn(async move { first.is_ready(limit / HEDGE_DIVISOR).await }));
        }
    }
}

/// Sends a hedged request, because a request to a server that has just died gets no error. It goes to `first`, to
/// another server after a ninth of `limit`, and to one more after each further third or failure.
///
/// If either copy of a hedged write gets a conflict, the outcome is unknown: it may conflict with the other copy.
async fn hedged_call<T, F>(
    list: &[Endpoint],
    first: &Endpoint,
    limit: Duration,
    request: impl Fn(Client) -> F,
    mut on_throttled: impl FnMut(&str, Duration),
) -> (Endpoint, Result<T, CallError>)
where
    T: Send + 'static,
    F: Future<Output = kube::Result<T>> + Send + 'static,
{
    let mut list = list.to_vec();
    let mut in_flight = FuturesUnordered::new();
    in_flight.push(spawn_request(first.clone(), limit, request(first.client.clone())));
    let (mut over, patience) = (pin!(tokio::time::sleep(limit)), limit / HEDGE_DIVISOR);
    let mut names = vec![first.name.clone()];
    let mut next_server = pin!(next_server(list.clone(), names.clone(), patience, patience));
    loop {
        let is_doubled = names.len() > 1;
        let (by, result, retry_after) = tokio::select! {
            biased;
            Some(answer) = in_flight.next() => answer,
            other = &mut next_server => {
                names.push(other.name.clone());
                let answer = request(other.client.clone());
                in_flight.push(spawn_request(other, limit, answer));
                next_server.set(self::next_server(list.clone(), names.clone(), limit / 3, patience));
                continue;
            }
            () = &mut over => return (first.clone(), Err(CallError::timeout(limit))),
        };
        if let Some(delay) = retry_after {
            on_throttled(&by.name, delay);
            list.retain(|server| server.name != by.name);
        }
        match result {
            Err(CallError::Answer(Refusal::Conflict | Refusal::AlreadyExists)) if is_doubled => {
                return (by, Err(CallError::Answer(Refusal::Doubled)));
            }
            Err(CallError::Failed(_) | CallError::Denied(_)) if !in_flight.is_empty() => {
                next_server.set(self::next_server(list.clone(), names.clone(), Duration::ZERO, patience));
            }
            result => return (by, result),
        }
    }
}

/// Runs a request in a task that outlives the call. Cancelling it would close the connection, and reconnecting to a
/// slow server may take longer than one call.
async fn spawn_request<T: Send + 'static>(
    endpoint: Endpoint,
    limit: Duration,
    answer: impl Future<Output = kube::Result<T>> + Send + 'static,
) -> (Endpoint, Result<T, CallError>, Option<Duration>) {
    let answer = tokio::spawn(async move { tokio::time::timeout(limit * 2, answer).await });
    let result = match answer.await {
        Ok(Ok(answer)) => {
            let retry_after = answer.as_ref().err().and_then(throttle::requested_delay);
            return (endpoint, answer.map_err(CallError::from), retry_after);
        }
        Ok(Err(_)) => Err(CallError::timeout(limit * 2)),
        Err(error) => Err(CallError::Failed(error.to_string())),
    };
    (endpoint, result, None)
}

/// After `pause`, picks the server for a hedged request: the first outside `names` to pass `/readyz`. If none does
/// within twice `patience`, picks the next in order, even if it was already called.
async fn next_server(list: Vec<Endpoint>, names: Vec<String>, pause: Duration, patience: Duration) -> Endpoint {
    tokio::time::sleep(pause).await;
    let others = list.iter().filter(|other| !names.contains(&other.name));
    let probe = |other: &Endpoint| {
        let other = other.clone();
        async move { other.is_ready(patience * 2).await.then_some(other) }
    };
    let mut answers: FuturesUnordered<_> = others.map(probe).collect();
    let in_order = tokio::time::sleep(patience * 2);
    let mut in_order = pin!(in_order);
    loop {
        tokio::select! {
            Some(answer) = answers.next() => if let Some(ready) = answer { return ready },
            () = &mut in_order => {
                let after = list.iter().skip_while(|other| names.last() != Some(&other.name)).nth(1);
                match after.or_else(|| list.first()) {
                    Some(next) => return next.clone(),
                    None => std::future::pending().await,
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
