//! Tracks the elector's requests: the one in flight, the writes whose outcome is unknown, and the pause after a failure.

use std::time::Duration;

use super::draft::{Origin, next_renew_time};
use super::types::Attempt;
use crate::election::Candidate;
use crate::election::record::{MicroTime, Record, Version};
use vipcast_base::time::Instant;

/// The number of immediate retries after rejected requests before rate limiting starts.
pub(super) const IMMEDIATE_RETRIES: u8 = 4;

/// The maximum number of unconfirmed writes to track. Dropping the oldest is safe: at worst the lease is lost.
const MAX_UNCONFIRMED: usize = 64;

/// The request that awaits its response.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct InFlight {
    attempt: Attempt,
    pub(crate) sent: Instant,
    /// The version of the Lease that was known when the request was sent.
    pub(crate) known_version: Version,
}

/// A write that was sent. It is kept until a response or a stored record shows its outcome.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Write {
    pub(crate) attempt: Attempt,
    /// The moment before it was sent.
    pub(crate) sent: Instant,
    pub(crate) record: Record,
    pub(crate) kind: WriteKind,
}

/// What a write is for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum WriteKind {
    /// Acquires the lease.
    Claim {
        term: u64,
        origin: Origin,
        /// Whether this node was unhealthy and no other node claimed the lease.
        is_last_resort: bool,
    },
    /// Extends a held lease.
    Renewal {
        term: u64,
        /// Confirms to the previous leader that the routes are advertised.
        acknowledges: bool,
        /// The recipient of a handover offer.
        offer: Option<Candidate>,
    },
    /// Clears the holder.
    Release,
}

impl WriteKind {
    /// The term held after this write. `None` for a release.
    pub(super) const fn term(&self) -> Option<u64> {
        match self {
            Self::Claim { term, .. } | Self::Renewal { term, .. } => Some(*term),
            Self::Release => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct RequestTracker {
    /// Writes that were sent and are not known to have failed.
    unconfirmed: Vec<Write>,
    /// No other request is sent until this one has its response.
    in_flight: Option<InFlight>,
    not_before: Instant,
    /// How many of the [`IMMEDIATE_RETRIES`] are left.
    retries_left: u8,
    last_attempt: u64,
}

impl RequestTracker {
    pub(super) const fn new() -> Self {
        let not_before = Instant::from_boot(Duration::ZERO);
        Self { unconfirmed: Vec::new(), in_flight: None, not_before, retries_left: IMMEDIATE_RETRIES, last_attempt: 0 }
    }

    /// The earliest time for the next request. It is in the future only during the pause after a failed request.
    /// Otherwise a request that is scheduled for this time is sent at once.
    pub(super) const fn not_before(&self) -> Instant {
        self.not_before
    }

    pub(super) const fn is_busy(&self) -> bool {
        self.in_flight.is_some()
    }

    pub(super) fn unconfirmed(&self) -> &[Write] {
        &self.unconfirmed
    }

    /// Registers a request that is sent at `now`.
    pub(super) fn begin(&mut self, now: Instant, known_version: Version) -> Attempt {
        self.last_attempt = self.last_attempt.saturating_add(1);
        let attempt = Attempt(self.last_attempt);
        self.in_flight = Some(InFlight { attempt, sent: now, known_version });
        attempt
    }

    /// Takes the request in flight. Returns `None` for any other attempt.
    pub(super) fn complete(&mut self, attempt: Attempt) -> Option<InFlight> {
        self.in_flight.take_if(|request| request.attempt == attempt)
    }

    pub(super) fn remember(&mut self, write: Write) {
        if self.unconfirmed.len() >= MAX_UNCONFIRMED {
            self.unconfirmed.remove(0);
        }
        self.unconfirmed.push(write);
    }

    /// Forgets a write that the store has rejected.
    pub(super) fn forget(&mut self, attempt: Attempt) {
        self.unconfirmed.retain(|write| write.attempt != attempt);
    }

    /// Keeps only the write in flight, whose response is still to come.
    pub(super) fn forget_unconfirmed(&mut self) {
        let in_flight = self.in_flight.as_ref().map(|request| request.attempt);
        self.unconfirmed.retain(|write| Some(write.attempt) == in_flight);
    }

    /// Records that a write was stored. All others expected an earlier version, so they can no longer succeed.
    pub(super) fn confirm(&mut self, now: Instant) {
        self.forget_unconfirmed();
        self.reset_retries();
        self.not_before = now;
    }

    pub(super) const fn pause_until(&mut self, retry_at: Instant) {
        self.not_before = retry_at;
    }

    /// Retries immediately after a rejection, or at `retry_at` once the allowance is used up.
    pub(super) const fn retry_immediately(&mut self, retry_at: Instant) {
        match self.retries_left.checked_sub(1) {
            Some(left) => self.retries_left = left,
            None => self.pause_until(retry_at),
        }
    }

    pub(super) const fn reset_retries(&mut self) {
        self.retries_left = IMMEDIATE_RETRIES;
    }

    /// Writes are identified by their timestamp, so it must differ from that of every unconfirmed write.
    pub(super) fn unique_timestamp(&self, wall: MicroTime) -> MicroTime {
        let timestamps = self.unconfirmed.iter().filter_map(|write| write.record.spec.renew_time);
        match timestamps.max() {
            Some(latest) if wall <= latest => next_renew_time(Some(latest), wall),
            Some(_) | None => wall,
        }
    }
}
