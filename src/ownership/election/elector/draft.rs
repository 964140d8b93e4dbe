//! Builds the Lease records that the elector writes.

use std::time::Duration;

use super::types::{Holding, Kind, Moment};
use crate::ownership::election::record::{
    ACKNOWLEDGED, FROM, INSTANCE, MicroTime, OFFER, RESUMED, Record, Spec, TERM, UNSERVED,
};
use crate::settings::LeaseConfig;

/// The basis of a claim.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Origin {
    /// The lease was vacant or had expired.
    Free,
    /// This process resumes the lease of a previous process on this node.
    Resumed,
    /// A sibling holds it, and this process joins its term.
    Joined,
    /// Its holder offered it to us.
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
const RESUMED_FOR: Duration = Duration::from_secs(60);

/// The fields common to all records that this process writes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Author {
    /// The node's name.
    pub identity: String,
    /// The process's random id.
    pub instance: String,
    /// `leaseDurationSeconds`.
    pub duration_seconds: i32,
}

impl Author {
    pub(super) fn new(config: &LeaseConfig, identity: &str, instance: String) -> Self {
        let duration_seconds = i32::try_from(config.duration.as_secs()).unwrap_or(i32::MAX);
        Self { identity: identity.to_lowercase(), instance, duration_seconds }
    }

    /// Builds a claim that replaces `known` or creates the Lease. As in client-go, the transition count and acquire
    /// time change only with the holder's name.
    pub(super) fn claim(&self, known: Option<&Record>, term: u64, wall: MicroTime, origin: &Origin) -> Record {
        let old = known.map(|record| &record.spec);
        let same_holder = old.and_then(Spec::holder) == Some(&self.identity);
        let transitions = old.map_or(0, |spec| {
            let count = spec.transitions.unwrap_or(0);
            if same_holder { count } else { count.saturating_add(1) }
        });
        let acquired = old.filter(|_| same_holder).and_then(|spec| spec.acquire_time).unwrap_or(wall);
        let spec = Spec { transitions: Some(transitions), acquire_time: Some(acquired), ..Spec::default() };
        let mut record = self.holding(known, term, spec, wall);
        if *origin == Origin::Joined {
            // The previous leader may still be waiting for the sibling's acknowledgement.
            record.annotations.remove(OFFER);
        } else {
            forget_handover(&mut record);
        }
        if known.is_some_and(|known| known.spec.holder().is_some() && !known.is_of_vipcast()) {
            record.annotations.remove(UNSERVED);
        }
        match origin {
            Origin::Free | Origin::Joined => {}
            Origin::Resumed => note(&mut record, RESUMED, self.instance.clone()),
            Origin::Offer { term, instance } => note(&mut record, FROM, format!("{term} {instance}")),
        }
        record
    }

    /// Builds a renewal.
    pub(super) fn renewal(&self, held: &Holding, kind: &Kind, at: Moment) -> Record {
        let spec = Spec {
            transitions: Some(held.record.spec.transitions.unwrap_or(0)),
            acquire_time: held.record.spec.acquire_time,
            ..Spec::default()
        };
        let mut record = self.holding(Some(&held.record), held.term, spec, at.wall);
        record.annotations.remove(OFFER);
        if held.announced {
            record.annotations.remove(UNSERVED);
        }
        if at.now >= held.taken_at + RESUMED_FOR {
            record.annotations.remove(RESUMED);
        }
        let Kind::Renewal { acknowledges, offer, .. } = kind else { return record };
        if *acknowledges {
            note(&mut record, ACKNOWLEDGED, held.term.to_string());
        }
        if let (Some(to), Some(renewed)) = (offer, record.spec.renew_time) {
            note(&mut record, OFFER, format!("{} {} {}", held.term, renewed.0, to.instance));
        }
        record
    }

    fn holding(&self, known: Option<&Record>, term: u64, kept: Spec, wall: MicroTime) -> Record {
        let mut record = known.cloned().unwrap_or_default();
        let last = record.spec.renew_time;
        record.spec = Spec {
            holder: Some(self.identity.clone()),
            duration_seconds: Some(self.duration_seconds),
            renew_time: Some(later(last, wall)),
            ..kept
        };
        record.annotations.insert(TERM.to_owned(), term.to_string());
        record.annotations.insert(INSTANCE.to_owned(), self.instance.clone());
        record
    }

    /// Builds a release as client-go does: an empty holder and a duration of one second. The term annotation remains as
    /// a lower bound for the next term.
    pub(super) fn release(held: &Record, wall: MicroTime) -> Record {
        let at = later(held.spec.renew_time, wall);
        let mut free = Record {
            spec: Spec {
                holder: Some(String::new()),
                duration_seconds: Some(1),
                acquire_time: Some(at),
                renew_time: Some(at),
                transitions: held.spec.transitions,
                ..Spec::default()
            },
            ..held.clone()
        };
        forget_handover(&mut free);
        free
    }
}

fn note(record: &mut Record, key: &str, text: String) {
    record.annotations.insert(key.to_owned(), text);
}

/// Removes the annotations that apply only to the previous term.
fn forget_handover(record: &mut Record) {
    for key in [OFFER, FROM, ACKNOWLEDGED, RESUMED] {
        record.annotations.remove(key);
    }
}

/// The wall-clock time, advanced if necessary to a later second than `last`. client-go compares whole seconds and
/// treats a repeated value as a missed renewal. A timestamp far in the future comes from a wrong clock and is ignored.
pub(super) fn later(last: Option<MicroTime>, wall: MicroTime) -> MicroTime {
    const FAR: u64 = 3600;
    const SECOND: i64 = 1_000_000;
    let Some(last) = last else { return wall };
    match last.seconds().checked_sub(wall.seconds()) {
        // Keep the clock's fraction of a second, so that timestamps do not repeat after an etcd restore.
        Some(ahead) if ahead < FAR => {
            let next = last.0.div_euclid(SECOND).saturating_add(1);
            MicroTime(next.saturating_mul(SECOND).saturating_add(wall.0.rem_euclid(SECOND)))
        }
        Some(_) | None => wall,
    }
}
