//! Decides when this node may announce, and when it may run for election.

use std::time::Duration;

use super::types::{Holding, Moment};
use super::{Elector, Leaving, Past, View};
use crate::base::time::Instant;
use crate::base::vip::Fitness;
use crate::ownership::election::Leadership;
use crate::ownership::election::record::Record;

/// The number of retry periods that a node without a BGP session waits before it claims a vacant lease.
const UNHEARD_WAITS: u32 = 2;
/// The same delay for a drained node, which ranks lower.
const DRAINED_WAITS: u32 = 4;
/// The delay for an unhealthy node. As a last resort, one node serves even if all API servers are slow.
const UNFIT_WAITS: Duration = Duration::from_secs(30);
/// A node waits this fraction of a retry period for each candidate that outranks it, so that the best one claims first.
const PRIORITY_STEPS: u32 = 3;

impl Elector {
    /// Updates this node's health. The elector claims nothing before the first call.
    pub fn set_fitness(&mut self, at: Moment, fitness: Fitness) {
        self.expire(at.now);
        self.fitness = fitness;
        if let View::Ours(held) = &mut self.view {
            held.is_last_resort &= fitness == Fitness::Unfit;
        }
        self.plan(at);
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
    #[must_use]
    pub fn leadership(&self, now: Instant) -> Leadership {
        if let Some(parting) = self.parting.as_ref().filter(|parting| now < parting.until) {
            let successor = Some(parting.to.node.clone());
            let prepend = self.fence.prepend();
            return Leadership::Held { until: parting.until, term: parting.term, prepend, successor };
        }
        match &self.view {
            View::Ours(Holding { term, gives_way: None, .. }) if self.is_candidate_or_holder() => {
                match self.session.until() {
                    Some(until) if now < until => {
                        Leadership::Held { until, term: *term, prepend: self.fence.prepend(), successor: None }
                    }
                    Some(_) | None => Leadership::UNKNOWN,
                }
            }
            View::Theirs { record, .. } if !self.is_our_trace(record) => {
                let holder = self.holder_of(record);
                Leadership::Follower { holder, standby_until: self.standby_until }
            }
            View::Gone { .. } => Leadership::Follower { holder: None, standby_until: self.standby_until },
            View::Unknown | View::Theirs { .. } | View::Ours(_) => Leadership::UNKNOWN,
        }
    }

    /// Whether the record was left by this node, rather than by a running process with the same name.
    fn is_our_trace(&self, record: &Record) -> bool {
        self.last_twin.is_none() && record.spec.holder() == Some(&self.author.identity)
    }

    /// Whether a successful write confers leadership. False once the release has started.
    pub(super) const fn is_candidate_or_holder(&self) -> bool {
        matches!(self.leaving, Leaving::No | Leaving::HandingOver | Leaving::HandedOver)
    }

    /// How long this node leaves a free lease to candidates with a higher priority. It is less than the retry period for
    /// which standby routes outlast the lease.
    fn priority_delay(&self) -> Duration {
        let ahead = match &self.view {
            // Successors claim in the order that the leader gave them.
            View::Theirs { .. } if self.is_claim_early() => 0,
            View::Theirs { record, past: Past::Plain | Past::WentBack, .. } => self.ranking.ahead(record.spec.holder()),
            View::Gone { .. } => self.ranking.ahead(None),
            View::Theirs { past: Past::Predecessor | Past::Sibling, .. } | View::Unknown | View::Ours(_) => 0,
        };
        self.config.retry_period / PRIORITY_STEPS * u32::try_from(ahead).unwrap_or(u32::MAX).min(PRIORITY_STEPS - 1)
    }

    /// When this node may claim a lease that is vacant from `free_at`. `None` if it is not eligible.
    pub(super) fn claim_at(&self, free_at: Instant) -> Option<Instant> {
        let nobody_is_fit = self.others.fit.is_empty();
        let after = |waits| Some(free_at + self.config.retry_period * waits);
        match self.fitness {
            Fitness::Fit | Fitness::Starting => Some(free_at + self.priority_delay()),
            Fitness::Unheard if nobody_is_fit => after(UNHEARD_WAITS),
            Fitness::Drained if nobody_is_fit => after(DRAINED_WAITS),
            Fitness::Unfit if nobody_is_fit => after(DRAINED_WAITS + 1).max(Some(free_at + UNFIT_WAITS)),
            Fitness::Unheard | Fitness::Drained | Fitness::Unfit | Fitness::Unknown => None,
        }
    }
}
