//! Decides when the notices about Services are recorded. Performs no I/O.
//!
//! The name of an Event is a hash of its notice, so the API merges the copies from several nodes. The notice's
//! `occasion` is part of that hash, and keeps a recurrence apart from the earlier Event. It is the term in which the
//! Service is announced, if there is one, plus the minute in which the state changed.
//!
//! A notice without a term may come from many nodes at once. Such notices are *paced*: one is recorded per
//! [`MIN_INTERVAL`], for the oldest waiting Service.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{SERVED, ServiceNotice, notices_of};
use crate::report::diagnosis::Diagnosis;
use crate::writer::reporting::SharedEvents;
use crate::writer::view::View;
use vipcast_base::schedule::Schedule;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Nodes, ObjectName};
use vipcast_integrations::kube::events::Notice;
use vipcast_ownership_core::placement::demand::Age;

/// Minimum interval between Events that all nodes record, which bounds the load with thousands of Services.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// A backup leaves an announcement to the other nodes if this many Services are waiting.
const MAX_BACKUP_BACKLOG: usize = 4;
/// Events expire after 61 minutes, so a warning that still applies is recorded again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3700);
/// The occasion of a notice without a term, and of an Event that is not kept apart from earlier ones.
const NO_OCCASION: u64 = 0;

/// Remembers which notices have been recorded, and when the others are due.
#[derive(Debug, Default)]
pub(super) struct EventScheduler {
    /// The notices that apply to each Service.
    entries: BTreeMap<ObjectName, Box<[NoticeState]>>,
    /// When the next notice of each Service is due.
    due: Schedule<ObjectName>,
    /// The Services with a notice that is due and waits for `paced_until`.
    paced_queue: BTreeSet<Age>,
    /// The earliest time for the next paced notice.
    paced_until: Option<Instant>,
    /// Whether this node announced Services at the last update. Only then has it observed a change itself.
    was_announcing: bool,
    /// [`Round::records_shared`] at the last update. A change affects every Service.
    recorded_shared: SharedEvents,
}

impl EventScheduler {
    /// Returns the notices to record now. `changed` are the Services whose inputs have changed.
    pub(super) fn update(&mut self, round: &Round<'_>, mut changed: BTreeSet<ObjectName>) -> Vec<Notice> {
        let Round { now, view, records_shared, .. } = *round;
        if records_shared != self.recorded_shared {
            changed.extend(view.desired.verdicts.keys().cloned());
        }
        while let Some(service) = self.due.pop_due(now) {
            changed.insert(service);
        }

        let mut notices = Vec::new();
        for service in &changed {
            self.update_service(round, service, PacingPermit::Denied, &mut notices);
        }
        // Paced notices have only been queued so far. The oldest Service records the next one.
        while self.paced_until.is_none_or(|until| until <= now)
            && let Some(Age { service, .. }) = self.paced_queue.pop_first()
        {
            self.update_service(round, &service, PacingPermit::Granted, &mut notices);
        }

        self.was_announcing = !view.desired.is_incomplete && view.terms.contains_key(&Nodes::All);
        self.recorded_shared = records_shared;
        notices
    }

    /// When the next notice is due.
    pub(super) fn next(&self) -> Option<Instant> {
        let paced = if self.paced_queue.is_empty() { None } else { self.paced_until };
        self.due.next().into_iter().chain(paced).min()
    }

    /// Replaces the entries of one Service, and adds its due notices to `notices`.
    fn update_service(
        &mut self,
        round: &Round<'_>,
        service: &ObjectName,
        mut permit: PacingPermit,
        notices: &mut Vec<Notice>,
    ) {
        let Round { now, minute, view, diagnosis, records_shared } = *round;
        let previous_states = self.entries.remove(service).unwrap_or_default();
        self.due.remove(service);
        let Some(verdict) = view.desired.verdicts.get(service) else { return };
        if records_shared == SharedEvents::None && verdict.nodes == Nodes::All {
            return;
        }

        // The term of a placed address identifies its Event, so a new coordinator does not repeat it.
        let has_placed_owner = view.placements.services.get(service).is_some_and(Option::is_some);
        let observed_in = if self.was_announcing && !has_placed_owner { Some(minute) } else { None };

        let mut entries = Vec::new();
        for ServiceNotice { notice, is_urgent } in notices_of(verdict, view, diagnosis) {
            let id = notice.id();
            let previous_state = previous_states.iter().find(|entry| entry.id == id);
            let due = match previous_state {
                Some(entry) => entry.due,
                None if is_urgent => Some(ScheduledEvent { at: now, occasion: NO_OCCASION }),
                None => first_schedule(&notice, now, observed_in),
            };
            let occasion = match due {
                Some(event) if event.at <= now => event.occasion,
                Some(_) | None => {
                    entries.push(NoticeState { id, due });
                    continue;
                }
            };

            // A notice with a term has a single author.
            if notice.occasion == NO_OCCASION && !is_urgent {
                let is_backlogged = permit == PacingPermit::Denied && self.paced_queue.len() >= MAX_BACKUP_BACKLOG;
                if is_backlogged && notice.reason == SERVED && records_shared == SharedEvents::AsBackup {
                    entries.push(NoticeState { id, due: None });
                    continue;
                }
                // A permit covers one notice. Any other waits in the queue.
                if permit == PacingPermit::Denied {
                    self.paced_queue.insert(verdict.age());
                    entries.push(NoticeState { id, due });
                    continue;
                }
                permit = PacingPermit::Denied;
                self.paced_until = Some(now + MIN_INTERVAL);
            }
            entries.push(NoticeState { id, due: repeat_schedule(&notice, now) });
            notices.push(Notice { occasion: notice.occasion + occasion, ..notice });
        }
        self.store_entries(now, service, entries);
    }

    /// Stores the notices of one Service, and schedules the earliest that is not due yet.
    fn store_entries(&mut self, now: Instant, service: &ObjectName, entries: Vec<NoticeState>) {
        // A notice that is still due is waiting in the queue.
        let times = entries.iter().filter_map(|entry| entry.due).map(|due| due.at);
        if let Some(at) = times.filter(|at| now < *at).min() {
            self.due.insert(service.clone(), at);
        }
        if !entries.is_empty() {
            self.entries.insert(service.clone(), entries.into());
        }
    }
}

/// The inputs of one update.
pub(super) struct Round<'a> {
    pub(super) now: Instant,
    /// The minutes since 1970.
    pub(super) minute: u64,
    pub(super) view: &'a View,
    pub(super) diagnosis: &'a Diagnosis,
    pub(super) records_shared: SharedEvents,
}

/// When a notice is to be recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ScheduledEvent {
    at: Instant,
    /// Added to the occasion of the notice, to tell a recurrence from the first Event.
    occasion: u64,
}

/// A notice that applies to a Service.
#[derive(Clone, Copy, Debug)]
struct NoticeState {
    /// The [`Notice::id`].
    id: u64,
    /// When the Event is recorded next. `None` if it is not recorded, or not again.
    due: Option<ScheduledEvent>,
}

/// Whether a Service may record one of the notices that are paced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PacingPermit {
    /// It has left the queue, and may record one.
    Granted,
    /// It has to wait in the queue.
    Denied,
}

/// When a notice that has just been recorded is due again. Only warnings are repeated.
fn repeat_schedule(notice: &Notice, now: Instant) -> Option<ScheduledEvent> {
    if notice.is_warning { Some(ScheduledEvent { at: now + REPEAT_INTERVAL, occasion: NO_OCCASION }) } else { None }
}

/// When a new notice is due. `observed_in` is the minute in which this node observed the transition, if it did.
fn first_schedule(notice: &Notice, now: Instant, observed_in: Option<u64>) -> Option<ScheduledEvent> {
    // Other nodes have already reported a Service that they announced before this node started.
    if notice.reason == SERVED && observed_in.is_none() && notice.occasion == NO_OCCASION {
        return None;
    }
    // Using the minute merges the Events of all nodes, but keeps a later recurrence separate.
    Some(ScheduledEvent { at: now, occasion: observed_in.unwrap_or(NO_OCCASION) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ipam::ledger::PoolErrors;
    use crate::reconcile::tests::{host, name, numbered_services, object, services};
    use crate::reconcile::{DesiredServices, Reconciled};
    use crate::report::diagnosis::{Context, Observations};
    use crate::report::events::NOT_SERVED;
    use vipcast_integrations::kube::events::Subject;
    use vipcast_ownership::placement::Placements;
    use vipcast_settings::Election;

    #[test]
    fn a_starting_node_does_not_repeat_served_events() {
        let now = Instant::from_boot(MIN_INTERVAL);
        let about = || Subject::service("a", "web", "uid");
        let served = Notice::normal(about(), SERVED, String::new());
        assert_eq!(first_schedule(&served, now, None), None);
        assert_eq!(first_schedule(&served, now, Some(1)).map(|due| due.at), Some(now));
        let idle = Notice::warning(about(), "NotServed", String::new());
        assert_eq!(first_schedule(&idle, now, None), Some(ScheduledEvent { at: now, occasion: 0 }));
    }

    #[test]
    fn a_backup_records_only_the_first_announcements_of_a_burst() {
        let count = |records_shared| {
            let mut view = View::new("n1".to_owned());
            let mut scheduler = EventScheduler::default();
            let mut desired = DesiredServices::default();
            let mut count = 0;
            for second in 0..20 {
                let changed = view.update(&desired, &Placements::default(), &[(Nodes::All, None)].into());
                let now = Instant::from_boot(Duration::from_secs(second));
                let round = Round { now, minute: 1, view: &view, diagnosis: &Diagnosis::default(), records_shared };
                count += scheduler.update(&round, changed).len();
                desired = numbered_services(12).desired;
            }
            count
        };
        let counts = [SharedEvents::All, SharedEvents::AsBackup, SharedEvents::None].map(count);
        assert_eq!(counts, [12, MAX_BACKUP_BACKLOG, 0]);
    }

    #[test]
    fn events_that_all_nodes_record_are_paced_and_start_with_the_oldest_service() {
        let mut view = View::new("n1".to_owned());
        let mut scheduler = EventScheduler::default();
        let mut record = |millis, desired: &DesiredServices| {
            let changed = view.update(desired, &Placements::default(), &[(Nodes::All, None)].into());
            let now = Instant::from_boot(Duration::from_millis(millis));
            let records_shared = SharedEvents::All;
            let round = Round { now, minute: 1, view: &view, diagnosis: &Diagnosis::default(), records_shared };
            let notices = scheduler.update(&round, changed);
            let texts: Vec<String> = notices.iter().map(ToString::to_string).collect();
            (texts.concat(), scheduler.next().map(|at| at.since_boot().as_millis()))
        };
        let served = |number| format!("Service a/web-{number}: 10.1.0.{number} announced by at least one node");

        let mut desired = numbered_services(12).desired;
        assert_eq!(record(0, &DesiredServices::default()), (String::new(), None));
        assert_eq!(record(100, &desired), (served(0), Some(1100)));
        assert_eq!(record(600, &desired), (String::new(), Some(1100)));
        desired.verdicts.remove(&name("web-1"));
        assert_eq!(record(1100, &desired), (served(2), Some(2100)));
        assert_eq!(record(2100, &DesiredServices::default()), (String::new(), None));
    }

    #[test]
    fn only_a_warning_is_recorded_again_and_only_while_it_applies() {
        let mut view = View::new("n1".to_owned());
        let mut diagnosis = Diagnosis::default();
        let mut scheduler = EventScheduler::default();
        let objects = [object("web", 1, 1, 80, "Cluster"), object("idle", 2, 2, 80, "Cluster")];
        let both = services(Election::None, &objects, &[("web", &["n1"])]).reconcile(&host());
        let none = Reconciled::default();
        let period = REPEAT_INTERVAL.as_secs();

        for (second, reconciled, expected, next) in [
            (0, &none, vec![], None),
            (1, &both, vec![SERVED], None),
            (20, &both, vec![NOT_SERVED], Some(20 + period)),
            (19 + period, &both, vec![], Some(20 + period)),
            (20 + period, &both, vec![NOT_SERVED], Some(20 + 2 * period)),
            (21 + period, &none, vec![], None),
        ] {
            let now = Instant::from_boot(Duration::from_secs(second));
            let mut changed = view.update(&reconciled.desired, &Placements::default(), &[(Nodes::All, None)].into());
            let observed = Observations {
                reconciled: reconciled.clone(),
                pool_errors: PoolErrors::new(),
                context: Context::default(),
            };
            diagnosis.update(now, &view, observed, &mut changed);

            let round = Round { now, minute: 1, view: &view, diagnosis: &diagnosis, records_shared: SharedEvents::All };
            let notices = scheduler.update(&round, changed);
            let reasons = Vec::from_iter(notices.iter().map(|notice| notice.reason));
            let next_second = scheduler.next().map(|at| at.since_boot().as_secs());
            assert_eq!((reasons, next_second), (expected, next), "at {second} s");
        }
    }
}
