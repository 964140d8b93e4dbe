//! What concerns one task only: the class of its requests, and the servers that have rejected them. Pure.
//!
//! A failing webhook, a missing permission or a 429 can apply to one kind of object. They stay out of the shared table,
//! so that they never move or delay a renewal.

use std::collections::BTreeMap;
use std::time::Duration;

use vipcast_base::call::Fault;
use vipcast_base::time::Instant;

/// How long a caller prefers other servers after a failure.
const AVOIDANCE: Duration = Duration::from_secs(10);
/// The longest `Retry-After` that lease calls honour. No leader is elected while all nodes wait.
const MAX_LEASE_DELAY: Duration = Duration::from_secs(10);
/// A throttled renewal is retried after this fraction of its timeout, which leaves room for two attempts.
const RENEWAL_RETRY_DIVISOR: u32 = 4;

/// How urgent a task's requests are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Renewals, claims and whatever else a failover waits for. They take no slot, and a late one is copied.
    Lease,
    /// The requests of the task that allocates addresses, which sends one at a time. They take no slot, because their
    /// timeout is too short for a queue of status writes. All waits count towards it. They are never copied.
    Allocation,
    /// All other requests. They share a few slots, and are never copied.
    Background,
}

/// One task that sends requests.
#[derive(Clone, Debug)]
pub struct Caller {
    pub class: Class,
    /// Whether an address is withdrawn unless a call succeeds within its timeout of the last one.
    renews_lease: bool,
    answered_at: Option<Instant>,
    /// The last failure at each server that has not answered since.
    failures: BTreeMap<String, Failure>,
}

#[derive(Clone, Copy, Debug)]
struct Failure {
    at: Instant,
    retry_after: Duration,
}

impl Caller {
    pub const fn new(class: Class) -> Self {
        Self { class, renews_lease: false, answered_at: None, failures: BTreeMap::new() }
    }

    /// A caller that renews a lease, with the renew deadline as the timeout of its calls.
    pub fn renewing() -> Self {
        Self { renews_lease: true, ..Self::new(Class::Lease) }
    }

    pub const fn class(&self) -> Class {
        self.class
    }

    /// Prefers the other servers for a while.
    pub(crate) fn avoid(&mut self, now: Instant, server: &str) {
        self.insert(server, Failure { at: now, retry_after: self.throttled_for(now, server) });
    }

    pub(super) fn record_failure(&mut self, now: Instant, server: &str, fault: Fault, timeout: Duration) {
        let Fault::Throttled(requested) = fault else { return self.avoid(now, server) };
        let retry_after = self.limit_delay(now, requested, timeout);
        self.insert(server, Failure { at: now, retry_after });
    }

    pub(super) fn record_answer(&mut self, now: Instant, server: &str) {
        self.answered_at = Some(now);
        self.failures.remove(server);
    }

    /// When `server` failed, if it is still avoided.
    pub(super) fn failed_at(&self, now: Instant, server: &str) -> Option<Instant> {
        let failure = self.failures.get(server)?;
        (now < failure.at + AVOIDANCE).then_some(failure.at)
    }

    /// What is left of the server's `Retry-After`.
    pub(super) fn throttled_for(&self, now: Instant, server: &str) -> Duration {
        self.failures.get(server).map(|failure| failure.at + failure.retry_after - now).unwrap_or_default()
    }

    fn insert(&mut self, server: &str, failure: Failure) {
        self.failures.retain(|_, old| failure.at < old.at + old.retry_after.max(AVOIDANCE));
        self.failures.insert(server.to_owned(), failure);
    }

    /// Shortens a `Retry-After` that would withdraw an address, or leave it without an owner.
    fn limit_delay(&self, now: Instant, requested: Duration, timeout: Duration) -> Duration {
        if self.class != Class::Lease {
            return requested;
        }
        let delay = requested.min(MAX_LEASE_DELAY);
        let renewal_retry = timeout / RENEWAL_RETRY_DIVISOR;
        let is_in_time = self.answered_at.is_some_and(|at| now + renewal_retry < at + timeout);
        if self.renews_lease && is_in_time { delay.min(renewal_retry) } else { delay }
    }
}
