//! Decides when this node may announce, and when it may run for election.

use std::time::Duration;

use super::types::{Holding, Moment};
use super::{Elector, Provenance, View};
use crate::base::time::Instant;
use crate::base::vip::NodeHealth;
use crate::ownership::election::Leadership;
use crate::ownership::election::record::Record;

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
        self.expire(at.now);
        self.health = health;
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

    /// This node's leadership state at `now`.
    pub(crate) fn leadership(&self, now: Instant) -> Leadership {
        if let Some(overlap) = &self.overlap
            && now < overlap.until
        {
            let successor = Some(overlap.to.node.clone());
            let prepend = self.fence.prepend();
            return Leadership::Held { until: overlap.until, term: overlap.term, prepend, successor };
        }

        match &self.view {
            View::Ours(holding) => self.own_leadership(now, holding),
            View::Theirs { record, .. } if !self.is_own_leftover(record) => {
                let holder = self.holder_of(record);
                Leadership::Follower { holder, standby_until: self.standby_until }
            }
            View::Absent { .. } => Leadership::Follower { holder: None, standby_until: self.standby_until },
            View::Unknown | View::Theirs { .. } => Leadership::UNKNOWN,
        }
    }

    /// Having written the record is not enough: the entitlement must last, and the release must not have begun.
    fn own_leadership(&self, now: Instant, holding: &Holding) -> Leadership {
        let is_withdrawing = holding.release_at.is_some() || self.shutdown.has_withdrawn();
        match self.session.until() {
            Some(until) if now < until && !is_withdrawing => {
                Leadership::Held { until, term: holding.term, prepend: self.fence.prepend(), successor: None }
            }
            Some(_) | None => Leadership::UNKNOWN,
        }
    }

    /// Whether the record was left by this node, rather than by a running process with the same name.
    fn is_own_leftover(&self, record: &Record) -> bool {
        self.last_duplicate.is_none() && record.spec.holder() == Some(&self.author.identity)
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
        let delay = match self.health {
            NodeHealth::Healthy | NodeHealth::Starting => self.priority_delay(),
            NodeHealth::Unknown => return None,
            // The remaining states are last resorts.
            _ if !self.others.healthy.is_empty() => return None,
            NodeHealth::Disconnected => period * DISCONNECTED_PERIODS,
            NodeHealth::Drained => period * DRAINED_PERIODS,
            // With a long retry period, an unhealthy node must still rank behind a drained one.
            NodeHealth::Unhealthy => UNHEALTHY_DELAY.max(period * (DRAINED_PERIODS + 1)),
        };
        Some(free_at + delay)
    }
}
