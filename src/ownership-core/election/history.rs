//! The observed history of a lease, for status output and Events. Pure.

use std::time::Duration;

use super::elector::{Event, Loss};
use super::record::{MicroTime, Record};
use super::transition::Transition;
use vipcast_base::time::Instant;

/// The number of lease durations without a renewal after which a lease counts as abandoned.
const ABANDONED_AFTER_DURATIONS: u32 = 2;

/// What this process has observed of a lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The Lease object's `metadata.uid`. Empty until one is seen.
    pub uid: String,
    /// The current or most recent holder.
    pub holder: Option<ObservedHolder>,
    /// The holder before that.
    pub former: Option<ObservedHolder>,
    /// Whether no holder has served the lease's VIPs yet.
    pub is_first: bool,
    /// Whether this node is handing the lease over.
    pub is_ending: bool,
    /// The recipient of this node's current offer.
    pub offered_to: Option<String>,
    /// How this node has acquired the lease, while it holds it.
    pub transition: Option<Transition>,
    /// Why this node lost the lease. Cleared when it is reacquired.
    pub lost: Option<String>,
    /// Whether that loss was voluntary: a handover or a release.
    pub is_given_up: bool,
    /// The number of leader changes.
    pub changes: u64,
    /// The number of handovers that this node accepted.
    pub handovers: u64,
    /// The latest renewal by any holder.
    pub renewed: Option<Renewal>,
}

/// A renewal that was seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renewal {
    /// When it was seen, on the local clock.
    pub at: Instant,
    /// The record's `renewTime`.
    renew_time: Option<MicroTime>,
    /// The record's lease duration, if set.
    pub duration: Option<Duration>,
}

/// A holder that this process has seen in the Lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedHolder {
    /// Its node.
    pub node: String,
    /// Whether it was a vipcast, so that routers prefer the routes of later holders.
    pub fenced: bool,
}

impl History {
    /// Applies an observed record. A vacant record keeps the last known holder.
    pub fn observe(&mut self, now: Instant, record: &Record) {
        self.uid.clone_from(&record.uid);
        let Some(node) = record.spec.holder() else { return };

        // A list, a read or an edit of the metadata repeats the timestamp, and is no renewal.
        let renew_time = record.spec.renew_time;
        if self.renewed.as_ref().is_none_or(|renewal| renewal.renew_time != renew_time) {
            self.renewed = Some(Renewal { at: now, renew_time, duration: record.spec.duration() });
        }

        let holder = ObservedHolder { node: node.to_owned(), fenced: record.is_of_vipcast() };
        if self.holder.as_ref().is_some_and(|previous| previous.node != holder.node) {
            self.former = self.holder.take();
            self.changes += 1;
        }
        self.holder = Some(holder);
        self.is_first = record.is_unserved();
    }

    /// Whether no holder has served the lease's VIPs yet, so that their addresses may still belong to other hosts.
    pub(crate) const fn is_unserved(&self) -> bool {
        self.is_first
    }

    /// Whether the lease has gone unrenewed for so long that any node with write access would have acquired it.
    pub(crate) fn is_abandoned(&self, now: Instant) -> bool {
        let Some(renewal) = &self.renewed else { return false };
        renewal.duration.is_some_and(|duration| now >= renewal.at + duration * ABANDONED_AFTER_DURATIONS)
    }

    /// Applies an elector event.
    pub(crate) fn handle_event(&mut self, event: &Event) {
        match event {
            Event::Offered { to } => self.offered_to = Some(to.clone()),
            Event::TookOver { .. } => self.handovers += 1,
            Event::BecameHolder { .. } => {
                self.offered_to = None;
                self.lost = None;
            }
            Event::HandingOver { .. } | Event::HandedOver { .. } => self.offered_to = None,
            Event::Lost(loss) => self.record_loss(loss),
            Event::DuplicateIdentity { .. }
            | Event::DurationMismatch { .. }
            | Event::NewHolder { .. }
            | Event::Fence(_)
            | Event::Yielded
            | Event::Released { .. } => {}
        }
    }

    fn record_loss(&mut self, loss: &Loss) {
        self.offered_to = None;
        self.transition = None;
        self.lost = Some(loss.to_string());
        self.is_given_up = matches!(loss, Loss::Released | Loss::Yielding | Loss::HandedOver { .. });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::record::Spec;

    #[test]
    fn the_former_holder_is_the_last_other_one() {
        let mut history = History::default();
        let former_after = |history: &mut History, holder: Option<&str>| {
            let spec = Spec { holder: holder.map(str::to_owned), ..Spec::default() };
            history.observe(Instant::from_boot(Duration::ZERO), &Record { spec, ..Record::default() });
            history.former.as_ref().map(|former| former.node.clone())
        };
        assert_eq!(former_after(&mut history, None), None);
        assert_eq!(former_after(&mut history, Some("n1")), None);
        assert_eq!(former_after(&mut history, Some("n1")), None);
        assert_eq!(former_after(&mut history, None), None);
        assert_eq!(former_after(&mut history, Some("n2")).as_deref(), Some("n1"));
        assert_eq!(former_after(&mut history, Some("n1")).as_deref(), Some("n2"));
        assert_eq!(history.former, Some(ObservedHolder { node: "n2".to_owned(), fenced: false }));
        assert_eq!(history.changes, 2);
    }

    #[test]
    fn lease_is_abandoned_after_two_durations_without_a_renewal() {
        let mut history = History::default();
        let at = |seconds| Instant::from_boot(Duration::from_secs(seconds));
        // Observes a record with a duration of 3 s. Returns whether it is abandoned 5 and 6 s later.
        let mut abandonment_after = |now, renewed| {
            let holder = Some("n1".to_owned());
            let renew_time = Some(MicroTime(renewed));
            let spec = Spec { holder, renew_time, duration_seconds: Some(3), ..Spec::default() };
            history.observe(at(now), &Record { spec, ..Record::default() });
            [now + 5, now + 6].map(|later| history.is_abandoned(at(later)))
        };
        assert_eq!(abandonment_after(10, 1), [false, true]);
        // An unchanged timestamp is not a renewal.
        assert_eq!(abandonment_after(12, 1), [true, true]);
        assert_eq!(abandonment_after(13, 2), [false, true]);
    }

    #[test]
    fn offer_is_cleared_by_its_outcome() {
        let to = || "n2".to_owned();
        let process = "n3/8c1f".to_owned();
        let mut history = History::default();
        // Returns the recipient of the offer, and the reason for the loss.
        let apply = |history: &mut History, event: &Event| {
            history.handle_event(event);
            (history.offered_to.clone(), history.lost.clone())
        };
        assert_eq!(apply(&mut history, &Event::TookOver { from: process }), (None, None));
        assert_eq!(apply(&mut history, &Event::BecameHolder { term: 7 }), (None, None));
        assert_eq!(apply(&mut history, &Event::Offered { to: to() }), (Some(to()), None));
        assert_eq!(apply(&mut history, &Event::HandingOver { to: to() }), (None, None));
        let lost = Some("no renewal was confirmed within the renew deadline".to_owned());
        assert_eq!(apply(&mut history, &Event::Lost(Loss::Expired)), (None, lost));
        assert_eq!(apply(&mut history, &Event::BecameHolder { term: 9 }), (None, None));
        assert_eq!(history.handovers, 1);
    }
}
