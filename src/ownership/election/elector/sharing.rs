//! Several processes that run for one lease under one node name.
//!
//! The instance ID, `node/nonce.host.workload`, tells them apart. Processes on one host that serve different VIPs are
//! siblings and hold the lease together, as kube-vip pods do. Each renews it and serves on the strength of its own
//! writes only, so each stops by itself when it loses the API.

use super::types::Holding;
use super::{Elector, Provenance, View};
use crate::base::time::Instant;
use crate::ownership::election::record::Record;
use crate::ownership::session::Relation;

impl Elector {
    /// How the holder in `record` is related to this process.
    pub(super) fn relation(&self, record: &Record) -> Option<Relation> {
        // kube-vip leaves the previous holder's instance ID in the record.
        if !record.is_of_vipcast() {
            return None;
        }
        Relation::between(&self.author.instance, record.instance()?)
    }

    /// Adopts a sibling's renewal of the lease that this process holds. Returns whether `record` was one.
    pub(super) fn adopt_sibling_renewal(&mut self, now: Instant, record: &Record) -> bool {
        if self.relation(record) != Some(Relation::Sibling) {
            return false;
        }
        let writable_at = self.writable_at(now, record);
        let expires_at = now + self.lifetime_of(record);
        let View::Ours(holding) = &mut self.view else { return false };

        // If the Lease was recreated or has changed its holder, another node may have held it in between.
        let is_continuous =
            record.uid == holding.record.uid && record.spec.transitions == holding.record.spec.transitions;
        if !is_continuous {
            return false;
        }

        holding.record = record.clone();
        // A sibling that restarts begins a new term.
        holding.term = holding.term.max(record.term().unwrap_or_default());
        holding.renew_at = holding.renew_at.max(writable_at);
        self.sibling_serves_until = Some(expires_at);
        true
    }

    /// When a sibling's record may be overwritten. A write cancels a handover offer, so the successor gets time first.
    pub(super) fn writable_at(&self, now: Instant, record: &Record) -> Instant {
        let time_to_accept = self.config.retry_period / 2;
        if record.offered_to().is_some() { now + time_to_accept } else { now }
    }

    /// Whether a sibling may still be serving under the lease, which must then not be released.
    pub(super) fn is_shared(&self, now: Instant) -> bool {
        self.sibling_serves_until.is_some_and(|until| now < until)
    }

    /// Yields a shared lease without releasing it. It expires unless a sibling renews it, and this process joins again
    /// when it recovers.
    pub(super) fn leave_to_sibling(&mut self, now: Instant) {
        if let View::Ours(Holding { record, .. }) = &self.view {
            let free_at = self.writable_at(now, record);
            self.view = View::Theirs { record: record.clone(), free_at, provenance: Provenance::Sibling };
        }
    }

    /// Keeps a sibling's longer lease duration in `draft`. Other nodes would otherwise take over while it still serves.
    pub(super) fn keep_shared_duration(&self, now: Instant, draft: &mut Record) {
        let Some(record) = self.known_record() else { return };
        let is_release = draft.spec.holder().is_none();
        if self.is_shared(now) && !is_release {
            draft.spec.duration_seconds = draft.spec.duration_seconds.max(record.spec.duration_seconds);
        }
    }
}
