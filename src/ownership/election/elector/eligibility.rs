//! Decides whether this node may claim a free lease, and how long it first waits for better candidates.
//!
//! The delay grows as a node's health gets worse, so the best node claims first without any agreement among the nodes.

use std::time::Duration;

use super::types::Moment;
use super::{Elector, Provenance, View};
use crate::base::time::Instant;
use crate::base::vip::NodeHealth;

/// The number of retry periods that a node without a BGP session waits before it claims a vacant lease.
const DISCONNECTED_PERIODS: u32 = 2;
/// The same delay for a drained node, which ranks lower.
const DRAINED_PERIODS: u32 = 4;
/// The delay for an unhealthy node. As a last resort, one node serves even if all API servers are slow.
const UNHEALTHY_DELAY: Duration = Duration::from_secs(30);
/// A node waits this fraction of a retry period for each candidate that outranks it, so that the best one claims first.
const PRIORITY_STEPS: u32 = 3;

impl Elector {
    /// Updates this node's health. The elector claims nothing before the first call.
    pub(crate) fn set_health(&mut self, at: Moment, health: NodeHealth) {
        self.apply_elapsed_time(at.now);
        self.health = health;
        // A leader that has recovered is no longer a last resort, and yields again after its next failure.
        if let View::Ours(holding) = &mut self.view
            && health != NodeHealth::Unhealthy
        {
            holding.is_last_resort = false;
        }
        self.advance(at);
    }

    /// Records whether this node runs no API server. It takes effect with the next input.
    #[cfg(any(feature = "daemon", test))]
    pub(crate) const fn set_worker(&mut self, is_worker: bool) {
        self.is_worker = is_worker;
    }

    /// How much longer a worker waits than other unhealthy nodes. It refuses all clients, while a node whose API server
    /// is merely slow still serves them.
    pub(super) const fn worker_delay(&self) -> Duration {
        if self.is_worker { self.config.duration } else { Duration::ZERO }
    }

    /// How long this node leaves a free lease to candidates with a higher priority. It is less than the retry period
    /// for which standby routes outlast the lease.
    fn priority_delay(&self) -> Duration {
        let candidates_ahead = match &self.view {
            // Successors claim in the order that the leader gave them.
            View::Theirs { .. } if self.is_claim_early() => 0,
            View::Theirs { record, provenance: Provenance::Regular | Provenance::RolledBack, .. } => {
                self.ranking.count_ahead(record.spec.holder())
            }
            View::Absent { .. } => self.ranking.count_ahead(None),
            // This node already has the lease, or there is nothing to claim.
            View::Theirs { provenance: Provenance::Predecessor | Provenance::Sibling, .. }
            | View::Unknown
            | View::Ours(_) => 0,
        };
        let steps = u32::try_from(candidates_ahead).unwrap_or(u32::MAX).min(PRIORITY_STEPS - 1);
        self.config.retry_period / PRIORITY_STEPS * steps
    }

    /// When this node may claim a lease that is vacant from `free_at`. `None` if it is not eligible.
    pub(super) fn claim_at(&self, free_at: Instant) -> Option<Instant> {
        let period = self.config.retry_period;
        let has_healthy_candidate = !self.others.healthy.is_empty();
        let delay = match self.health {
            NodeHealth::Healthy | NodeHealth::Starting => self.priority_delay(),
            // Nothing shows yet that this node could serve.
            NodeHealth::Unknown => return None,
            // These states are last resorts, which leave the lease to any healthy candidate.
            NodeHealth::Disconnected | NodeHealth::Drained | NodeHealth::Unhealthy if has_healthy_candidate => {
                return None;
            }
            NodeHealth::Disconnected => period * DISCONNECTED_PERIODS,
            NodeHealth::Drained => period * DRAINED_PERIODS,
            // With a long retry period, an unhealthy node must still rank behind a drained one.
            NodeHealth::Unhealthy => UNHEALTHY_DELAY.max(period * (DRAINED_PERIODS + 1)),
        };
        Some(free_at + delay)
    }
}
