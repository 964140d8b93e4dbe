//! Publishes the findings about Services, and records them and each announcement as Events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;

use crate::base::clock::{now, sleep_until, wall};
use crate::base::findings::{Finding, Findings, Publisher, Severity};
use crate::base::publish;
use crate::base::time::Instant;
use crate::base::vip::{Nodes, ObjectName};
use crate::controller::ServiceVerdict;
use crate::controller::diagnosis::{Context, Diagnosis, Members, Observations, Sessions, is_certain};
use crate::controller::findings::{INVALID_REQUEST, NO_USABLE_POOL, OUTSIDE_POOL, POOL_FULL};
use crate::controller::ipam::ledger::PoolErrors;
use crate::controller::ipam::source::PoolSource;
use crate::controller::reconciled::Reconciled;
use crate::controller::reporting::Reporting;
use crate::controller::schedule::Schedule;
use crate::controller::service_api::REQUEST_TIMEOUT;
use crate::controller::writer::ServiceWriter;
use crate::controller::writer::view::View;
use crate::integrations::kube::Route;
use crate::integrations::kube::events::{Notice, Subject};
use crate::integrations::kube::inventory::Inventory;
use crate::integrations::kube::nodes::NodeAddresses;
use crate::ownership::placement::Placements;
use crate::ownership::placement::demand::Age;
use crate::ownership::placement::records::Records;
use crate::protocols::bgp::fsm::StateName;
use crate::protocols::bgp::{PeerKey, PeerStatus};
use crate::settings::PoolName;

/// The reason of an Event that names the announcing nodes.
const SERVED: &str = "Served";
/// The reason of an Event about a Service without an address.
pub(super) const NO_ADDRESS: &str = "NoAddress";
/// The reason of an Event about a Service whose address is not announced.
const NOT_SERVED: &str = "NotServed";
/// The reason of an Event about a setting that applies, but probably not as intended.
const MISCONFIGURED: &str = "Misconfigured";

/// Events expire after 61 minutes, so a warning that still applies is recorded again.
pub(super) const REPEAT_INTERVAL: Duration = Duration::from_secs(3700);
/// The occasion of a notice without a term, and of an Event that is not kept apart from earlier ones.
const NO_OCCASION: u64 = 0;

/// What the diagnosis reads besides the verdicts, and the list to which it publishes.
pub(crate) struct DiagnosisInputs {
    pub(super) reconciled: publish::Receiver<Reconciled>,
    pub(super) pools: Option<PoolSource>,
    pub(super) pool_name: Option<PoolName>,
    pub(super) pool_errors: publish::Receiver<PoolErrors>,
    pub(super) inventory: publish::Receiver<Option<Arc<Inventory>>>,
    pub(super) nodes: publish::Receiver<NodeAddresses>,
    pub(super) peers: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    /// Names the member Leases.
    pub(super) records: Option<Records>,
    pub(super) findings: publish::Sender<Findings>,
}

/// Leaves the diagnosis with the verdicts alone.
impl Default for DiagnosisInputs {
    fn default() -> Self {
        Self {
            reconciled: publish::constant(Reconciled::default()),
            pools: None,
            pool_name: None,
            pool_errors: publish::constant(PoolErrors::new()),
            inventory: publish::constant(None),
            nodes: publish::constant(None),
            peers: publish::constant(BTreeMap::new()),
            records: None,
            findings: publish::Sender::default(),
        }
    }
}

impl DiagnosisInputs {
    fn observe(&mut self, view: &View) -> Observations {
        let context = Context {
            pools: self.pools.as_mut().and_then(PoolSource::get_and_update),
            pool_name: self.pool_name.clone(),
            inventory: Option::clone(&self.inventory.get_and_update()).unwrap_or_default(),
            sessions: sessions(&self.peers.get_and_update(), &self.nodes.get_and_update(), &view.node),
            is_disconnected: view.placements.is_disconnected,
        };
        let reconciled = Reconciled::clone(&self.reconciled.get_and_update());
        Observations { reconciled, pool_errors: PoolErrors::clone(&self.pool_errors.get_and_update()), context }
    }

    /// Waits for a change. Cancel safe.
    async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.reconciled.changed() => {}
            Some(Ok(())) = OptionFuture::from(self.pools.as_mut().map(PoolSource::changed)) => {}
            Ok(()) = self.pool_errors.changed() => {}
            Ok(()) = self.inventory.changed() => {}
            Ok(()) = self.nodes.changed() => {}
            Ok(()) = self.peers.changed() => {}
            else => std::future::pending().await,
        }
    }

    /// Lists the members. `None` if that fails, which placement reports.
    async fn survey(&self, route: &mut Route) -> Option<Members> {
        let records = self.records.as_ref()?;
        let leases = route.call(REQUEST_TIMEOUT, |client| records.clone().list_members(client)).await;
        Some(Members::new(leases.ok()?, wall()))
    }
}

fn sessions(peers: &BTreeMap<PeerKey, PeerStatus>, nodes: &NodeAddresses, own_name: &str) -> Sessions {
    if peers.values().any(|peer| peer.state == StateName::Established) {
        return Sessions::Established;
    }
    let addresses: Vec<_> = peers.keys().map(|key| key.host.address()).collect();
    Sessions::down(&addresses, nodes.as_ref().unwrap_or(&BTreeMap::new()), own_name)
}

impl ServiceVerdict {
    /// The Service as the involved object of an Event.
    pub(crate) fn subject(&self) -> Subject {
        let (namespace, name) = self.name.parts();
        Subject::service(namespace, name, &self.request.uid)
    }
}

impl ServiceWriter {
    /// Reports each change in the state of a Service, until the process exits.
    pub(crate) async fn report(self, reporting: Reporting, mut inputs: DiagnosisInputs) {
        let mut watch = self.watch_view(&reporting);
        let mut route = self.api.route("member survey");
        let mut publisher = Publisher::new(&inputs.findings);
        let mut diagnosis = Diagnosis::default();
        let mut scheduler = EventScheduler::default();
        loop {
            let started_at = now();
            if diagnosis.next_survey(&watch.view).is_some_and(|at| at <= started_at) {
                let members = inputs.survey(&mut route).await.unwrap_or_else(|| diagnosis.members().clone());
                diagnosis.set_members(started_at, &watch.view, members);
            }

            let mut changed = watch.update();
            let view = &watch.view;
            diagnosis.update(now(), view, inputs.observe(view), &mut changed);
            publisher.set(diagnosis.findings().clone());

            let round = Round {
                now: now(),
                minute: wall().as_secs() / 60,
                view,
                diagnosis: &diagnosis,
                records_shared: reporting.records_shared_events(),
            };
            for notice in scheduler.update(&round, changed) {
                self.notice(notice);
            }

            let wake_at = [scheduler.next(), diagnosis.next(), diagnosis.next_survey(view)].into_iter().flatten().min();
            tokio::select! {
                () = watch.changed() => {}
                () = inputs.changed() => {}
                Some(()) = OptionFuture::from(wake_at.map(sleep_until)) => {}
            }
        }
    }
}

// Decides which Events apply to a Service, and whether this node is the one to record them. Performs no I/O.
//
// A [`Notice`] is an Event that has not been recorded yet.

/// The reason of an Event about an invalid setting or a rejected address.
pub(super) const REFUSED: &str = "Refused";

/// A notice that applies to a Service.
pub(super) struct ServiceNotice {
    pub(super) notice: Notice,
    /// Whether it is about an error in the request, which must not wait behind other Events.
    is_urgent: bool,
}

/// The notices that this node records for a Service.
pub(super) fn notices_of(verdict: &ServiceVerdict, view: &View, diagnosis: &Diagnosis) -> Vec<ServiceNotice> {
    let term = view.terms.get(&verdict.nodes).copied();
    // With policy Local and no endpoint, no election is held, so there may be no leader to report that.
    let may_lack_leader = verdict.request.is_local && !view.placements.services.contains_key(&verdict.name);

    let mut notices = Vec::new();
    for finding in diagnosis.findings_of(&verdict.name) {
        if term.is_some() || (may_lack_leader && finding.severity == Severity::Error) {
            let notice = Notice::warning(verdict.subject(), reason_of(finding, verdict), finding.message());
            notices.push(ServiceNotice { notice, is_urgent: is_certain(finding) });
        }
    }

    // Without an election, only a session shows that anything is announced.
    if let Some(term) = term
        && (term.is_some() || !diagnosis.sessions().are_down())
        && let Some(notice) = announcement_notice(verdict, term, &view.node, &view.placements)
    {
        notices.push(ServiceNotice { notice, is_urgent: false });
    }
    notices
}

fn reason_of(finding: &Finding, verdict: &ServiceVerdict) -> &'static str {
    match finding.severity {
        _ if [INVALID_REQUEST, OUTSIDE_POOL].contains(&finding.code) => REFUSED,
        _ if [POOL_FULL, NO_USABLE_POOL].contains(&finding.code) => NO_ADDRESS,
        Severity::Error if verdict.addresses.is_empty() => NO_ADDRESS,
        Severity::Error => NOT_SERVED,
        Severity::Warning => MISCONFIGURED,
    }
}

/// The notice that names who announces a Service, once it is announced. `term` is `None` if there is no election.
fn announcement_notice(
    verdict: &ServiceVerdict,
    term: Option<u64>,
    node: &str,
    placements: &Placements,
) -> Option<Notice> {
    // The plan decides about a placed Service, which may have no owner yet.
    if let Some(placement) = placements.services.get(&verdict.name) {
        let (owner, owner_term) = placement.as_ref()?;
        return Some(served_notice(verdict, owner, Some(*owner_term)));
    }
    // Without a BGP session or carrier, this node cannot tell that anything is announced.
    if placements.is_disconnected {
        return None;
    }
    // If all nodes announce the Service, do not wait for the local binding.
    let is_announced_by_all = term.is_none() && !verdict.served.is_empty();
    if verdict.is_served_here || is_announced_by_all { Some(served_notice(verdict, node, term)) } else { None }
}

fn served_notice(verdict: &ServiceVerdict, node: &str, term: Option<u64>) -> Notice {
    let announcers = match term {
        Some(_) => format!("announced by node {node}"),
        None if verdict.request.is_local => "announced by all nodes with a ready endpoint".to_owned(),
        None => "announced by all nodes".to_owned(),
    };
    let addresses = verdict.served.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let text = format!("{addresses} {announcers}");
    // With the term as the occasion, each new leader records an Event, even if the text is the same.
    Notice { occasion: term.unwrap_or_default(), ..Notice::normal(verdict.subject(), SERVED, text) }
}

// Decides when the notices about Services are recorded. Performs no I/O.
//
// The name of an Event is a hash of its notice, so the API merges the copies from several nodes. The notice's
// `occasion` is part of that hash, and keeps a recurrence apart from the earlier Event. It is the term in which the
// Service is announced, if there is one, plus the minute in which the state changed.
//
// A notice without a term may come from many nodes at once. Such notices are *paced*: one is recorded per
// [`MIN_INTERVAL`], for the oldest waiting Service.

/// Minimum interval between Events that all nodes record, which bounds the load with thousands of Services.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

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

/// The inputs of one update.
struct Round<'a> {
    now: Instant,
    /// The minutes since 1970.
    minute: u64,
    view: &'a View,
    diagnosis: &'a Diagnosis,
    /// Whether this node records the Events of Services that all nodes announce.
    records_shared: bool,
}

/// Remembers which notices have been recorded, and when the others are due.
#[derive(Debug, Default)]
struct EventScheduler {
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
    recorded_shared: bool,
}

impl EventScheduler {
    /// Returns the notices to record now. `changed` are the Services whose inputs have changed.
    fn update(&mut self, round: &Round<'_>, mut changed: BTreeSet<ObjectName>) -> Vec<Notice> {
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
    fn next(&self) -> Option<Instant> {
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
        if !records_shared && verdict.nodes == Nodes::All {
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
    use crate::controller::DesiredServices;
    use crate::controller::reconcile::tests::{name, numbered_services};
    use crate::integrations::kube::events::Subject;
    use crate::ownership::placement::Placements;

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
    fn events_that_all_nodes_record_are_paced_and_start_with_the_oldest_service() {
        let mut view = View::new("n1".to_owned());
        let mut scheduler = EventScheduler::default();
        let mut record = |millis, desired: &DesiredServices| {
            let changed = view.update(desired, &Placements::default(), &[(Nodes::All, None)].into());
            let now = Instant::from_boot(Duration::from_millis(millis));
            let round = Round { now, minute: 1, view: &view, diagnosis: &Diagnosis::default(), records_shared: true };
            let notices = scheduler.update(&round, changed);
            let texts: Vec<String> = notices.iter().map(ToString::to_string).collect();
            (texts.concat(), scheduler.next().map(|at| at.since_boot().as_millis()))
        };
        let served = |number| format!("Service a/web-{number}: 10.1.0.{number} announced by all nodes");

        let mut desired = numbered_services(12).desired;
        assert_eq!(record(0, &DesiredServices::default()), (String::new(), None));
        assert_eq!(record(100, &desired), (served(0), Some(1100)));
        assert_eq!(record(600, &desired), (String::new(), Some(1100)));
        desired.verdicts.remove(&name("web-1"));
        assert_eq!(record(1100, &desired), (served(2), Some(2100)));
        assert_eq!(record(2100, &DesiredServices::default()), (String::new(), None));
    }
}
