//! The elector's shutdown, which the caller drives in two steps.
//!
//! [`Elector::hand_over`] offers the lease to each healthy candidate in turn. The caller then withdraws the VIPs, and
//! calls [`Elector::release`], which gives the lease up if no successor has taken it.

use super::types::{Event, Holding, Loss, Moment};
use super::{Elector, View};
use crate::base::time::Instant;

/// The number of retry periods allowed for writing an offer during shutdown.
const OFFER_WRITE_PERIODS: u32 = 2;

/// The shutdown phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Shutdown {
    /// No shutdown has been requested.
    Running,
    /// Holding the lease until a successor accepts it.
    HandingOver,
    /// The handover succeeded, or no candidate is left.
    HandedOver,
    /// The VIPs are withdrawn, and the lease is to be released.
    Releasing,
    /// The election has ended.
    Done,
}

impl Shutdown {
    /// Whether this node has stopped announcing for good. A successful write then confers no leadership.
    pub(super) const fn has_withdrawn(self) -> bool {
        matches!(self, Self::Releasing | Self::Done)
    }
}

/// How the release at shutdown has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReleaseOutcome {
    /// The record now has no holder.
    Stored,
    /// This process did not hold the lease, or has left it to a sibling.
    Skipped,
}

impl Elector {
    /// Stops campaigning and offers a held lease to a healthy candidate, renewing it meanwhile. Reports
    /// [`Event::HandedOver`] when the successor is announcing or no candidate is left.
    pub(crate) fn hand_over(&mut self, at: Moment) {
        self.apply_elapsed_time(at.now);
        if self.shutdown == Shutdown::Running {
            self.shutdown = Shutdown::HandingOver;
            // A candidate that declined an earlier offer gets another one.
            self.offers.tried.clear();
            self.offers.give_up_at = Some(at.now + self.config.retry_period * OFFER_WRITE_PERIODS);
        }
        self.advance(at);
    }

    /// When a node that shuts down stops trying to store an offer. `None` while an offer is stored.
    pub(super) fn give_up_at(&self) -> Option<Instant> {
        match &self.view {
            View::Ours(Holding { offer: None, .. }) if self.shutdown == Shutdown::HandingOver => self.offers.give_up_at,
            View::Unknown | View::Absent { .. } | View::Theirs { .. } | View::Ours(_) => None,
        }
    }

    /// Ends the shutdown handover if it timed out, or if the last offer was retracted and no candidate is left.
    pub(super) fn abandon_handover_if_due(&mut self, now: Instant) {
        if !self.awaits_successor(now) {
            self.resume_shutdown(None);
        }
    }

    /// Whether a successor is taking over, or may still accept an offer.
    fn awaits_successor(&self, now: Instant) -> bool {
        if self.overlap.is_some() {
            return true;
        }
        let View::Ours(holding) = &self.view else { return false };
        let has_timed_out = self.give_up_at().is_some_and(|at| now >= at);
        let has_candidate = holding.offer.is_some() || self.next_untried_successor().is_some();
        self.is_leader && !has_timed_out && has_candidate
    }

    /// Reports the end of the handover to a shutdown that waits for it. `to` is the successor, if there is one.
    pub(super) fn resume_shutdown(&mut self, to: Option<String>) {
        if self.shutdown == Shutdown::HandingOver {
            self.shutdown = Shutdown::HandedOver;
            self.report(Event::HandedOver { to });
        }
    }

    /// Stops campaigning and announcing, and releases the lease if it is held. Reports [`Event::Released`] when done.
    pub(crate) fn release(&mut self, at: Moment) {
        self.apply_elapsed_time(at.now);
        if !self.shutdown.has_withdrawn() {
            self.shutdown = Shutdown::Releasing;
            // The VIPs are already withdrawn, so there is nothing left to overlap with a successor.
            self.overlap = None;
            self.step_down(Loss::Released);
        }
        self.advance(at);
    }

    /// Ends the election, which completes [`Self::release`].
    pub(super) fn finish_release(&mut self, outcome: ReleaseOutcome) {
        self.shutdown = Shutdown::Done;
        self.report(Event::Released { was_held: outcome == ReleaseOutcome::Stored });
    }
}
