//! One user's way to the API: the server in use, and when to change it.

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

use super::endpoints::{Endpoint, Nudge};
use super::fault::{CallError, Refusal};
use super::throttle::{self, Throttle};
use crate::clock;
use crate::time::{Instant, Said};

/// How often the first endpoint is tried while another one is in use.
const PROBE_PERIOD: Duration = Duration::from_secs(10);
/// A server may be silent for such a part of a call before others are asked too.
const PATIENCE: u32 = 9;
/// A throttled lease renewal is retried after this fraction of its timeout, which leaves room for two attempts.
const RENEWAL_RETRY_DIVISOR: u32 = 4;

/// Calls through the endpoint in use; rotates when it does not answer, and returns to the first when that does again.
#[derive(Debug)]
pub struct Route {
    /// What the calls are for, in log lines.
    purpose: &'static str,
    list: watch::Receiver<Arc<[Endpoint]>>,
    nudge: Nudge,
    /// The name of the endpoint in use; `None`: the first.
    current: Option<String>,
    /// What each endpoint fails with, until it works again.
    faults: BTreeMap<String, Said>,
    probe: Option<JoinHandle<bool>>,
    probed_at: Option<Instant>,
    /// Kept per route, so that a throttled list never delays a lease renewal.
    throttle: Throttle,
    renews_lease: bool,
    last_success: Option<Instant>,
}

impl Route {
    pub(super) fn new(purpose: &'static str, list: watch::Receiver<Arc<[Endpoint]>>, nudge: Nudge) -> Self {
        Self {
            purpose,
            list,
            nudge,
            current: None,
            faults: BTreeMap::new(),
            probe: None,
            probed_at: None,
            throttle: Throttle::default(),
            renews_lease: false,
            last_success: None,
        }
    }

    /// Marks the route as renewing a lease, with the renew deadline as the timeout of its calls. For one deadline after
    /// its last success it shortens `Retry-After`, because waiting in full would withdraw the VIP.
    #[must_use]
    pub(crate) fn for_lease_renewal(self) -> Self {
        Self { renews_lease: true, ..self }
    }

    /// Calls the API, for at most `limit`. A server that is silent for a while is not left, but another one is asked the
    /// same beside it, and the first answer counts: see [`race`].
    ///
    /// # Errors
    /// [`CallError::Answer`] is what the API said; after any other the next call takes the next endpoint.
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
            let saves_lease = self.renews_lease && renew_by.is_some_and(|deadline| now + retry < deadline);
            self.throttle.record(now, server, if saves_lease { delay.min(retry) } else { delay });
        };
        let limit = limit.saturating_sub(waited);
        let (by, result) = race(&list, &first, limit, request, on_throttled).await;
        if result.is_ok() {
            self.last_success = Some(clock::now());
        }
        match &result {
            // Another one was asked too. Where a slow server takes longer than a call to make a connection, that is there for
            // the next call: elsewhere it would have to be made again.
            Err(error) if *error == CallError::timeout(limit) => self.leave_for(&error.to_string(), Some(first)),
            Err(CallError::Failed(reason) | CallError::Denied(reason)) => self.leave(reason),
            Ok(_) | Err(CallError::Answer(_)) if by.name == first.name => self.works(&by.name),
            Ok(_) | Err(CallError::Answer(_)) => {
                self.switch(&format!("no response within {:?}; another server was faster", limit / PATIENCE), Some(by));
            }
        }
        result
    }

    /// Takes the next endpoint because this one failed with `reason`.
    pub fn leave(&mut self, reason: &str) {
        self.leave_for(reason, None);
    }

    /// Takes `better`, or the next in order.
    fn leave_for(&mut self, reason: &str, better: Option<Endpoint>) {
        let Some((left, next)) = self.rotate(better) else { return };
        if self.faults.entry(left.name.clone()).or_default().is_news(clock::now(), reason) {
            tracing::warn!(purpose = self.purpose, endpoint = %left.name, next = %next.name, reason, event = "api_call_failed", "API call failed");
        }
    }

    /// Takes the next endpoint although this one did not fail: `reason` makes a second opinion worth having.
    pub fn doubt(&mut self, reason: &str) {
        self.switch(reason, None);
    }

    fn switch(&mut self, reason: &str, better: Option<Endpoint>) {
        let Some((left, next)) = self.rotate(better).filter(|(left, next)| left.name != next.name) else { return };
        tracing::info!(
            purpose = self.purpose, endpoint = %left.name, next = %next.name, reason, event = "api_failover", "asking another API server"
        );
    }

    /// The endpoint left, and the one in use from now on: `better`, or the next in order.
    fn rotate(&mut self, better: Option<Endpoint>) -> Option<(Endpoint, Endpoint)> {
        self.nudge.ask();
        let list = self.list.borrow().clone();
        let place = self.place(&list);
        let left = list.get(place)?;
        let in_order = || list.get(place.saturating_add(1)).or_else(|| list.first()).unwrap_or(left).clone();
        let next = better.unwrap_or_else(in_order);
        self.current = Some(next.name.clone());
        self.probed_at.get_or_insert_with(clock::now);
        Some((left.clone(), next))
    }

    fn works(&mut self, name: &str) {
        if self.faults.remove(name).is_some() {
            tracing::info!(
                purpose = self.purpose,
                endpoint = name,
                event = "api_recovered",
                "API endpoint answers again"
            );
        }
    }

    fn place(&self, list: &[Endpoint]) -> usize {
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
        let (current, now) = (self.place(&list), clock::now());
        list.rotate_left(current);
        list.retain(|server| self.throttle.remaining(now, &server.name).is_zero());
        list
    }

    /// Where the first endpoint is not in use, asks it every now and then beside the calls, and returns to it.
    async fn prefer_first(&mut self, list: &[Endpoint], limit: Duration) {
        let Some(first) = list.first().filter(|_| self.place(list) != 0) else {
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
            self.probe = Some(tokio::spawn(async move { first.is_ready(limit / PATIENCE).await }));
        }
    }
}

/// Asks `first`, and another server beside it where it is silent for a ninth of `limit`; then one more after every third of
/// it, or where one fails: what was sent to a server that has just died is lost without a word. Who answered, and what.
///
/// Whether a write was done that was asked for twice is not known where either copy is refused as a conflict: the other
/// may be what it conflicts with.
async fn race<T, F>(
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
    let mut asked = FuturesUnordered::new();
    asked.push(ask(first.clone(), limit, request(first.client.clone())));
    let (mut over, patience) = (pin!(tokio::time::sleep(limit)), limit / PATIENCE);
    let mut names = vec![first.name.clone()];
    let mut another = pin!(another(list.clone(), names.clone(), patience, patience));
    loop {
        let is_doubled = names.len() > 1;
        let (by, result, retry_after) = tokio::select! {
            biased;
            Some(answer) = asked.next() => answer,
            other = &mut another => {
                names.push(other.name.clone());
                let answer = request(other.client.clone());
                asked.push(ask(other, limit, answer));
                another.set(self::another(list.clone(), names.clone(), limit / 3, patience));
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
            Err(CallError::Failed(_) | CallError::Denied(_)) if !asked.is_empty() => {
                another.set(self::another(list.clone(), names.clone(), Duration::ZERO, patience));
            }
            result => return (by, result),
        }
    }
}

/// Waits for an answer that is awaited in a task of its own, which goes on when nobody waits any more: a request that is
/// dropped costs its connection, and to a slow server it may take longer than one call to make another.
async fn ask<T: Send + 'static>(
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

/// Whom to ask beside those of these names, after `pause`: the server that says first that it is ready, which a slow API does
/// not say in time. Where none does for twice `patience`, the next in order after the last one, whether it was asked or not.
async fn another(list: Vec<Endpoint>, names: Vec<String>, pause: Duration, patience: Duration) -> Endpoint {
    tokio::time::sleep(pause).await;
    let others = list.iter().filter(|other| !names.contains(&other.name));
    let ask = |other: &Endpoint| {
        let other = other.clone();
        async move { other.is_ready(patience * 2).await.then_some(other) }
    };
    let mut answers: FuturesUnordered<_> = others.map(ask).collect();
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
