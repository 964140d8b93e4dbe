//! Decides when bound addresses are verified, and which.

use std::time::Duration;

use crate::base::time::Instant;

/// How often all addresses are verified, in case a removal notification was lost.
const INTERVAL: Duration = Duration::from_secs(15);
/// The minimum interval between verifications. It limits the rate if another program keeps removing an address.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// The addresses that a verification covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// Those that the kernel reported as removed.
    Missing,
    All,
}

/// The schedule of verifications.
#[derive(Debug)]
pub(super) struct Verification {
    began_at: Instant,
    all_at: Instant,
    missing_at: Option<Instant>,
    /// The verification whose second job, for the addresses that share a lifetime, has not started.
    unfinished: Option<Scope>,
}

impl Verification {
    pub(super) fn new(now: Instant) -> Self {
        Self { began_at: now, all_at: now + INTERVAL, missing_at: None, unfinished: None }
    }

    pub(super) const fn began_at(&self) -> Instant {
        self.began_at
    }

    /// When verifications are due.
    pub(super) fn times(&self) -> impl Iterator<Item = Instant> {
        self.missing_at.into_iter().chain([self.all_at])
    }

    pub(super) fn request_missing(&mut self) {
        self.missing_at = Some(self.began_at + MIN_INTERVAL);
    }

    pub(super) fn request_all(&mut self) {
        self.request_all_by(self.began_at + MIN_INTERVAL);
    }

    pub(super) fn request_all_by(&mut self, at: Instant) {
        self.all_at = self.all_at.min(at);
    }

    /// Begins a verification if one is due and the last one is complete.
    pub(super) fn begin(&mut self, now: Instant) -> Option<Scope> {
        if self.unfinished.is_some() || self.times().all(|at| now < at) {
            return None;
        }
        let mut scope = Scope::Missing;
        if now >= self.all_at {
            scope = Scope::All;
            self.all_at = now + INTERVAL;
        }
        self.began_at = now;
        self.missing_at = None;
        self.unfinished = Some(scope);
        self.unfinished
    }

    /// Moves on to the second job of the current verification, if there is one.
    pub(super) const fn complete(&mut self) -> Option<Scope> {
        self.unfinished.take()
    }
}
