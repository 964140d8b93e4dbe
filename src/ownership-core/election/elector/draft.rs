//! Builds the Lease records that the elector writes.

use std::time::Duration;

use super::tracker::WriteKind;
use super::types::Moment;
use super::view::Holding;
use crate::election::record::{
    ACKNOWLEDGED, DEGRADED_OFFER, FROM, INSTANCE, MicroTime, OFFER, RESUMED, Record, Spec, TERM, UNSERVED,
};
use vipcast_settings::LeaseConfig;

/// The basis of a claim.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Origin {
    /// The lease was vacant or had expired.
    Vacant,
    /// This process resumes the lease of a previous process on this node.
    Resumed,
    /// A sibling holds it, and this process joins its term.
    Joined,
    /// Its holder offered it to this process.
    Offer {
        /// The holder's term.
        term: u64,
        /// The holder's process.
        instance: String,
    },
}

impl Origin {
    /// The origin of a claim that accepts the offer in `record`.
    pub(super) fn of_offer(record: &Record) -> Self {
        let instance = record.instance().unwrap_or_default().to_owned();
        Self::Offer { term: record.term().unwrap_or_default(), instance }
    }
}

/// How long a lease resumed after a crash must be held before it can be resumed again.
const MIN_RESUME_INTERVAL: Duration = Duration::from_secs(60);
/// A stored `renewTime` that is this far ahead of the wall clock comes from a wrong clock.
const MAX_LEAD_SECONDS: u64 = 3600;
/// The `leaseDurationSeconds` of a released Lease, as client-go writes it.
const RELEASED_DURATION_SECONDS: i32 = 1;

/// This process as the writer of the Lease. It drafts each claim, renewal and release from the previous record, so that
/// other clients' annotations and metadata survive.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Author {
    /// The node's name.
    pub(crate) identity: String,
    /// The process's instance ID.
    pub(crate) instance: String,
    /// The configured lease duration, as it is written to `leaseDurationSeconds`.
    pub(crate) duration_seconds: i32,
}

impl Author {
    pub(super) fn new(config: &LeaseConfig, identity: &str, instance: String) -> Self {
        let duration_seconds = i32::try_from(config.duration.as_secs()).unwrap_or(i32::MAX);
        Self { identity: identity.to_lowercase(), instance, duration_seconds }
    }

    /// Builds a claim that replaces `previous` or creates the Lease. As in client-go, the transition count and acquire
    /// time change only with the holder's name.
    pub(super) fn draft_claim(&self, previous: Option<&Record>, term: u64, wall: MicroTime, origin: &Origin) -> Record {
        let (transitions, acquire_time) = match previous.map(|record| &record.spec) {
            None => (0, wall),
            Some(spec) if spec.holder() == Some(&self.identity) => {
                (spec.transitions.unwrap_or(0), spec.acquire_time.unwrap_or(wall))
            }
            Some(spec) => (spec.transitions.unwrap_or(0).saturating_add(1), wall),
        };
        let spec = Spec { transitions: Some(transitions), acquire_time: Some(acquire_time), ..Spec::default() };
        let mut record = self.draft_as_holder(previous, term, spec, wall);

        if *origin == Origin::Joined {
            // The previous leader may still be waiting for the sibling's acknowledgement.
            record.annotations.remove(OFFER);
        } else {
            remove_term_annotations(&mut record);
        }

        // kube-vip has served the VIPs as holder, but does not know the annotation that says otherwise.
        if previous.is_some_and(|previous| previous.spec.holder().is_some() && !previous.is_of_vipcast()) {
            record.annotations.remove(UNSERVED);
        }

        match origin {
            Origin::Vacant | Origin::Joined => {}
            Origin::Resumed => annotate(&mut record, RESUMED, self.instance.clone()),
            Origin::Offer { term, instance } => record.set_predecessor(*term, instance),
        }
        record
    }

    /// Builds a renewal of the held record, with the acknowledgement or the offer that `kind` asks for.
    pub(super) fn draft_renewal(&self, holding: &Holding, kind: &WriteKind, at: Moment) -> Record {
        let spec = Spec {
            transitions: Some(holding.record.spec.transitions.unwrap_or(0)),
            acquire_time: holding.record.spec.acquire_time,
            ..Spec::default()
        };
        let mut record = self.draft_as_holder(Some(&holding.record), holding.term, spec, at.wall);

        // An offer is valid for one record only.
        record.annotations.remove(OFFER);
        record.annotations.remove(DEGRADED_OFFER);
        // The addresses have now been served, so later holders need not suspect that another host uses them.
        if holding.announced {
            record.annotations.remove(UNSERVED);
        }
        // While this annotation is set, a restarted process waits for expiry, so a crash loop cannot retain the lease.
        if at.now >= holding.acquired_at + MIN_RESUME_INTERVAL {
            record.annotations.remove(RESUMED);
        }

        let WriteKind::Renewal { acknowledges, offer, .. } = kind else { return record };
        if *acknowledges {
            annotate(&mut record, ACKNOWLEDGED, holding.term.to_string());
        }
        if let Some(successor) = offer {
            record.set_offer(holding.term, &successor.instance);
        }
        record
    }

    /// A copy of `previous` that names this process. `base` has the fields that depend on the kind of write.
    fn draft_as_holder(&self, previous: Option<&Record>, term: u64, base: Spec, wall: MicroTime) -> Record {
        let mut record = previous.cloned().unwrap_or_default();
        let last_renew_time = record.spec.renew_time;
        record.spec = Spec {
            holder: Some(self.identity.clone()),
            duration_seconds: Some(self.duration_seconds),
            renew_time: Some(next_renew_time(last_renew_time, wall)),
            ..base
        };
        record.annotations.insert(TERM.to_owned(), term.to_string());
        record.annotations.insert(INSTANCE.to_owned(), self.instance.clone());
        record
    }

    /// Builds a release as client-go does: an empty holder and a duration of one second. The term annotation remains as
    /// a lower bound for the next term.
    pub(super) fn draft_release(current: &Record, wall: MicroTime) -> Record {
        let released_at = next_renew_time(current.spec.renew_time, wall);
        let mut released = Record {
            spec: Spec {
                holder: Some(String::new()),
                duration_seconds: Some(RELEASED_DURATION_SECONDS),
                acquire_time: Some(released_at),
                renew_time: Some(released_at),
                transitions: current.spec.transitions,
                ..Spec::default()
            },
            ..current.clone()
        };
        remove_term_annotations(&mut released);
        released
    }
}

fn annotate(record: &mut Record, key: &str, text: String) {
    record.annotations.insert(key.to_owned(), text);
}

/// Removes the annotations that apply only to the previous term.
fn remove_term_annotations(record: &mut Record) {
    for key in [OFFER, DEGRADED_OFFER, FROM, ACKNOWLEDGED, RESUMED] {
        record.annotations.remove(key);
    }
}

/// The wall-clock time, advanced if necessary to a later second than `last`. client-go compares whole seconds and
/// treats a repeated value as a missed renewal. A timestamp beyond [`MAX_LEAD_SECONDS`] is ignored.
pub(super) fn next_renew_time(last: Option<MicroTime>, wall: MicroTime) -> MicroTime {
    let Some(last) = last else { return wall };
    match last.seconds().checked_sub(wall.seconds()) {
        // Keep the clock's fraction of a second, so that timestamps do not repeat after an etcd restore.
        Some(lead_seconds) if lead_seconds < MAX_LEAD_SECONDS => {
            let next_second = last.0.div_euclid(MicroTime::PER_SECOND).saturating_add(1);
            let fraction = wall.0.rem_euclid(MicroTime::PER_SECOND);
            MicroTime(next_second.saturating_mul(MicroTime::PER_SECOND).saturating_add(fraction))
        }
        // The stored time is implausibly far ahead, or already in an earlier second.
        Some(_) | None => wall,
    }
}
