//! The steps of a graceful shutdown, in an order that never attracts traffic to a VIP that is no longer bound. Pure.
//!
//! Every step but [`Step::Unbind`] has a timeout, so that one that hangs does not prevent the others. Unbinding takes
//! as long as the kernel needs, because an address without a lifetime would stay forever.

use std::time::Duration;

/// The handover timeout. It leaves part of the pod's 30 s grace period for the remaining steps.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for sending withdrawals and closing the sessions. It is short because a router that does not close its
/// side uses all of it, while the next leader waits for the lease.
pub const CLOSE_TIMEOUT: Duration = Duration::from_millis(1500);
/// The timeout for releasing the leases. An unreleased lease expires.
pub const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for a leader to stop naming this node as its only successor, that is, as the only node that answers
/// its heartbeats.
pub const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Hand the leases and Service addresses over to healthy nodes. This node serves until they do.
    HandOver,
    /// A leader that loses its only successor stops serving, so give it time to stop relying on this node.
    LeaveSuccession,
    /// Withdraw the remaining routes and close the BGP sessions.
    CloseSessions,
    /// Decide whether addresses without a successor stay bound for the next process.
    StopPlacement,
    /// Unbind before releasing, so that the next owner never shares an address with this node.
    Unbind,
    /// Release the remaining leases and end the membership, so that the next owner need not wait for them to expire.
    Release,
}

impl Step {
    pub const FIRST: Self = Self::HandOver;

    /// `keeps_vips` is whether BGP Graceful Restart leaves the routes and the VIPs to the next process. It is known
    /// once the sessions are closed.
    pub const fn next(self, keeps_vips: bool) -> Option<Self> {
        match self {
            Self::HandOver => Some(Self::LeaveSuccession),
            Self::LeaveSuccession => Some(Self::CloseSessions),
            // The routers still send traffic here.
            Self::CloseSessions if keeps_vips => Some(Self::Release),
            Self::CloseSessions => Some(Self::StopPlacement),
            Self::StopPlacement => Some(Self::Unbind),
            Self::Unbind => Some(Self::Release),
            Self::Release => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Step::{CloseSessions, HandOver, LeaveSuccession, Release, StopPlacement, Unbind};
    use super::*;

    fn steps(keeps_vips: bool) -> Vec<Step> {
        std::iter::successors(Some(Step::FIRST), |step| step.next(keeps_vips)).collect()
    }

    #[test]
    fn vips_are_unbound_between_the_withdrawal_and_the_release_unless_they_are_kept() {
        assert_eq!(steps(false), [HandOver, LeaveSuccession, CloseSessions, StopPlacement, Unbind, Release]);
        assert_eq!(steps(true), [HandOver, LeaveSuccession, CloseSessions, Release]);
    }
}
