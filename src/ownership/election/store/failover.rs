//! Timeouts, hedged requests and watch restarts over a fixed list of endpoints, for etcd and the member election.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{FutureExt as _, StreamExt as _};
use k8s_openapi::api::coordination::v1::Lease;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::base::backoff::{Backoff, Jitter};
use crate::base::clock;
use crate::base::time::Said;
use crate::integrations::kube::{CallError, Refusal, Seen};

/// A request is also sent to the next endpoint after this fraction of its timeout.
const FIRST_HEDGE_DIVISOR: u32 = 9;
/// Further copies follow at this fraction: etcd silently drops proposals while its leader changes.
const LATER_HEDGE_DIVISOR: u32 = 3;
/// Caps the backoff of a failed watch. A node without a watch misses handover offers.
const MAX_RELIST_DELAY: Duration = Duration::from_secs(1);

/// One list followed by its watch events.
pub(super) type Events = BoxStream<'static, Result<Seen<Lease>, CallError>>;

/// One session's position in the endpoint list.
#[derive(Debug)]
pub(super) struct Failover<E> {
    purpose: &'static str,
    endpoints: Arc<[E]>,
    current: usize,
    /// Rate-limits the log line of each failing endpoint.
    failing: BTreeMap<usize, Said>,
}

impl<E: Clone + Display + Send + Sync + 'static> Failover<E> {
    pub(super) fn new(endpoints: Vec<E>) -> Self {
        Self { purpose: "lease", endpoints: endpoints.into(), current: 0, failing: BTreeMap::new() }
    }

    pub(super) fn session(&self, purpose: &'static str) -> Self {
        Self { purpose, endpoints: self.endpoints.clone(), current: 0, failing: BTreeMap::new() }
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
        let (mut deadline, mut pending) = (pin!(sleep(timeout)), FuturesUnordered::new());
        let mut hedge = pin!(sleep(timeout / FIRST_HEDGE_DIVISOR));
        let (first, mut next, mut sent, mut is_due) = (self.current, self.current, 0, true);
        loop {
            if is_due && let Some(endpoint) = self.endpoints.get(next) {
                let index = next;
                pending.push(tokio::spawn(request(endpoint.clone())).map(move |result| (index, result)));
                (next, sent) = (self.after(index), sent + 1);
            }
            let (index, result) = tokio::select! {
                biased;
                Some(response) = pending.next() => response,
                () = &mut deadline => {
                    let reason = format!("timed out after {timeout:?}");
                    self.mark_failed(first, &reason);
                    return Err(CallError::Failed(reason));
                }
                () = &mut hedge => {
                    hedge.set(sleep(timeout / LATER_HEDGE_DIVISOR));
                    is_due = true;
                    continue;
                }
            };
            let result = result.unwrap_or_else(|error| Err(CallError::Failed(error.to_string())));
            if let Err(CallError::Failed(reason) | CallError::Denied(reason)) = &result {
                self.mark_failed(index, reason);
                is_due = sent < self.endpoints.len();
                if is_due || !pending.is_empty() {
                    continue;
                }
                // `Denied` would start the kubeadm bootstrap rule, which binds the VIP without a lease.
                return Err(CallError::Failed(reason.clone()));
            }
            self.mark_working(index);
            return match result {
                // The write may have conflicted with its own copy.
                Err(CallError::Answer(Refusal::Conflict | Refusal::AlreadyExists)) if sent > 1 => {
                    Err(CallError::Answer(Refusal::Doubled))
                }
                result => result,
            };
        }
    }

    /// Streams the events of `open`, and calls it again when they fail or stay idle.
    pub(super) fn watch<F>(
        self,
        timeout: Duration,
        idle: watch::Receiver<Duration>,
        open: impl Fn(E) -> F + Clone + Send + 'static,
    ) -> BoxStream<'static, Seen<Lease>>
    where
        F: Future<Output = Result<Events, CallError>> + Send + 'static,
    {
        stream::unfold((self, None), move |(mut failover, mut events)| {
            let (open, idle) = (open.clone(), *idle.borrow());
            async move {
                let (mut backoff, mut jitter) = (Backoff::default(), Jitter::new(rand::random()));
                loop {
                    if events.is_none() {
                        events = failover.call(timeout, open.clone()).await.ok();
                    }
                    if let Some(mut events) = events.take()
                        && let Some(seen) = failover.next_event(&mut events, idle).await
                    {
                        return Some((seen, (failover, Some(events))));
                    }
                    sleep(backoff.delay(&mut jitter).min(MAX_RELIST_DELAY)).await;
                }
            }
        })
        .boxed()
    }

    /// Returns `None` if the watch must be restarted.
    async fn next_event(&mut self, events: &mut Events, idle: Duration) -> Option<Seen<Lease>> {
        match tokio::time::timeout(idle, events.next()).await {
            Ok(Some(Ok(seen))) => return Some(seen),
            Ok(Some(Err(CallError::Answer(Refusal::Expired))) | None) => {}
            Ok(Some(Err(error))) => self.mark_failed(self.current, &format!("watch failed: {error}")),
            // The endpoint may be frozen or partitioned.
            Err(_) => self.current = self.after(self.current),
        }
        None
    }

    fn after(&self, index: usize) -> usize {
        (index + 1).checked_rem(self.endpoints.len()).unwrap_or(0)
    }

    fn mark_failed(&mut self, index: usize, reason: &str) {
        self.current = self.after(index);
        if let Some((endpoint, next)) = self.endpoints.get(index).zip(self.endpoints.get(self.current))
            && self.failing.entry(index).or_default().is_news(clock::now(), reason)
        {
            let purpose = self.purpose;
            tracing::warn!(purpose, %endpoint, %next, reason, event = "api_call_failed", "lease store request failed");
        }
    }

    fn mark_working(&mut self, index: usize) {
        self.current = index;
        if let Some(endpoint) = self.failing.remove(&index).and(self.endpoints.get(index)) {
            tracing::info!(purpose = self.purpose, %endpoint, event = "api_recovered", "lease store recovered");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(9);

    async fn respond(endpoint: &'static str) -> Result<&'static str, CallError> {
        match endpoint {
            "hangs" => std::future::pending().await,
            "down" => Err(CallError::Failed("connection refused".to_owned())),
            "conflicts" => Err(CallError::Answer(Refusal::Conflict)),
            _ => Ok(endpoint),
        }
    }

    #[tokio::test]
    async fn one_call_passes_over_hanging_and_failed_endpoints() {
        let mut failover = Failover::new(vec!["hangs", "down", "up"]);
        assert_eq!((failover.call(TIMEOUT, respond).await, failover.current), (Ok("up"), 2));
    }

    #[tokio::test]
    async fn a_conflict_is_ambiguous_only_if_the_write_was_sent_twice() {
        let mut failover = Failover::new(vec!["down", "conflicts"]);
        assert_eq!(failover.call(TIMEOUT, respond).await, Err(CallError::Answer(Refusal::Doubled)));
        assert_eq!(failover.call(TIMEOUT, respond).await, Err(CallError::Answer(Refusal::Conflict)));
    }

    #[tokio::test]
    async fn a_call_fails_with_the_cause_or_times_out() {
        assert_eq!(Failover::new(vec!["down", "down"]).call(TIMEOUT, respond).await, respond("down").await);
        let timed_out = Failover::new(vec!["hangs"]).call(Duration::from_millis(50), respond).await;
        assert_eq!(timed_out, Err(CallError::Failed("timed out after 50ms".to_owned())));
    }
}
