//! Decides when bound addresses are verified, and which. Pure.
//!
//! A verification binds an address again, which restores it if another program has removed it. It takes two jobs:
//! one for the VIPs that are bound separately, and one for the routes that share a lifetime.

use std::time::Duration;

use vipcast_base::time::Instant;

/// How often addresses are verified, in case of a change that the kernel does not report.
const INTERVAL: Duration = Duration::from_secs(15);
/// The minimum interval between verifications. It limits the rate if another program keeps removing an address.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// The addresses that a verification covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// Those that the kernel reported as removed.
    Missing,
    /// All, but the IPv4 routes take turns. The kernel reports their removal, and they need no refresh.
    Periodic,
    /// All, because notifications were lost or the result of a job is unknown.
    All,
}

/// The schedule of verifications.
#[derive(Clone, Debug)]
pub(super) struct Verification {
    /// When the last verification began.
    began_at: Instant,
    /// When a verification of each [`Scope`] is due.
    periodic_at: Instant,
    all_at: Option<Instant>,
    missing_at: Option<Instant>,
    /// The verification whose second job, for the addresses that share a lifetime, has not started.
    unfinished: Option<Scope>,
}

impl Verification {
    pub(super) fn new(now: Instant) -> Self {
        Self { began_at: now, periodic_at: now + INTERVAL, all_at: None, missing_at: None, unfinished: None }
    }

    pub(super) const fn began_at(&self) -> Instant {
        self.began_at
    }

    /// When verifications are due.
    pub(super) fn times(&self) -> impl Iterator<Item = Instant> {
        [self.missing_at, self.all_at, Some(self.periodic_at)].into_iter().flatten()
    }

    pub(super) fn request_missing(&mut self) {
        self.missing_at = Some(self.began_at + MIN_INTERVAL);
    }

    pub(super) fn request_all(&mut self) {
        self.request_all_by(self.began_at + MIN_INTERVAL);
    }

    pub(super) fn request_all_by(&mut self, at: Instant) {
        self.all_at = Some(self.all_at.map_or(at, |requested| requested.min(at)));
    }

    /// Begins a verification if one is due and the last one is complete.
    pub(super) fn begin(&mut self, now: Instant) -> Option<Scope> {
        if self.unfinished.is_some() || self.times().all(|at| now < at) {
            return None;
        }

        // The widest scope that is due covers the narrower ones, so it resets their timers too.
        let scope = if self.all_at.is_some_and(|at| now >= at) {
            Scope::All
        } else if now >= self.periodic_at {
            Scope::Periodic
        } else {
            Scope::Missing
        };
        if scope == Scope::All {
            self.all_at = None;
        }
        if scope != Scope::Missing {
            self.periodic_at = now + INTERVAL;
        }
        self.began_at = now;
        self.missing_at = None;
        self.unfinished = Some(scope);
        Some(scope)
    }

    /// Moves on to the second job of the current verification, if there is one.
    pub(super) const fn take_unfinished(&mut self) -> Option<Scope> {
        self.unfinished.take()
    }
}
