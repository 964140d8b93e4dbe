//! Decides which Services this node writes to, and when. Performs no I/O.
//!
//! A write is not considered done when the API confirms it, but when the watch shows a Service that needs none. Until
//! then it stays scheduled, and is repeated after [`RETRY_INTERVAL`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::reconcile::ServiceVerdict;
use crate::request::evidence::Mark;
use crate::writer::view::View;
use vipcast_base::schedule::Schedule;
use vipcast_base::time::Instant;
use vipcast_base::vip::ObjectName;

/// Minimum interval between identical writes, in case another controller reverts them.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Delay before a failed write is retried on another API server.
const FAILOVER_DELAY: Duration = Duration::from_millis(500);
/// Delay before a forbidden write is retried.
const DENIED_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// An update of one Service.
#[derive(Clone, Debug)]
pub(super) struct ServiceUpdate {
    pub(super) verdict: Arc<ServiceVerdict>,
    /// The sole owner of the addresses, for the `vipHost` annotation.
    pub(super) host: Option<String>,
    /// The addresses for the status, unless they stay as they are.
    pub(super) ingress: Option<Vec<IpAddr>>,
    pub(super) marks: BTreeSet<Mark>,
}

impl ServiceUpdate {
    /// The update that a Service needs, if any.
    fn of(view: &View, service: &ObjectName) -> Option<Self> {
        let verdict = view.desired.verdicts.get(service)?;
        let is_leader = view.terms.get(&verdict.nodes).is_some_and(Option::is_some);
        let is_sole_owner = verdict.is_served_here && is_leader;
        // The plan names the owner of a placed Service. Under a lease, the leader names itself.
        let host = match view.placements.services.get(service) {
            Some(owner) => owner.as_ref().map(|(node, _)| node.to_string()),
            None if is_sole_owner => Some(view.node.clone()),
            None => None,
        };
        let is_host_outdated = host.is_some() && verdict.request.vip_host != host;
        let ingress = verdict.new_ingress();
        let marks = verdict.marks(ingress.as_ref().unwrap_or(&verdict.request.ingress));
        let is_status_outdated = ingress.is_some() || marks != verdict.request.marks;
        let is_needed = is_status_outdated || is_host_outdated || verdict.awaits_cleanup;
        if is_needed { Some(Self { verdict: verdict.clone(), host, ingress, marks }) } else { None }
    }

    /// Whether this write would add nothing to an `earlier` one.
    fn repeats(&self, earlier: &Self) -> bool {
        let adds_status = self.ingress.is_some() && self.ingress != earlier.ingress;
        self.verdict.request.uid == earlier.verdict.request.uid
            && self.verdict.addresses == earlier.verdict.addresses
            && self.host == earlier.host
            && self.marks == earlier.marks
            && !adds_status
    }
}

/// How a write ended.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outcome {
    /// The API server applied or rejected it.
    Answered,
    Denied,
    /// No API server answered.
    Failed,
}

/// The scheduled and the running writes.
#[derive(Debug, Default)]
pub(super) struct WriteQueue {
    /// When each Service that needs a write is due.
    pending: Schedule<ObjectName>,
    /// The Services with a running write. A second write to one of them would conflict with the first.
    in_flight: BTreeSet<ObjectName>,
    /// The last write to each Service, until it may be repeated.
    last_writes: BTreeMap<ObjectName, ServiceUpdate>,
    /// When each entry of `last_writes` ends.
    repeat_at: Schedule<ObjectName>,
    /// No write starts before this time. It is set when no API server has answered.
    not_before: Option<Instant>,
    /// When another node last made a write that this one was waiting to make.
    preempted_at: Option<Instant>,
}

impl WriteQueue {
    /// Schedules or cancels the write to a Service.
    pub(super) fn update(&mut self, now: Instant, view: &View, service: &ObjectName) {
        while let Some(expired) = self.repeat_at.pop_due(now) {
            self.last_writes.remove(&expired);
        }
        if let Some(at) = self.due_at(now, view, service) {
            self.pending.insert(service.clone(), at);
            return;
        }
        if self.pending.get(service).is_some() && !self.last_writes.contains_key(service) {
            self.preempted_at = Some(now);
        }
        self.pending.remove(service);
    }

    /// When the write to a Service is due. `None` if it needs none, has one in flight, or is not this node's to write.
    fn due_at(&self, now: Instant, view: &View, service: &ObjectName) -> Option<Instant> {
        if self.in_flight.contains(service) {
            return None;
        }
        let write = ServiceUpdate::of(view, service)?;
        let at = now + view.delay(&write.verdict)?;
        if self.last_writes.get(service).is_some_and(|earlier| write.repeats(earlier)) {
            return self.repeat_at.get(service);
        }
        // A write that is already waiting is not postponed.
        Some(self.pending.get(service).map_or(at, |waiting| waiting.min(at)))
    }

    /// When the next write is due.
    pub(super) fn next(&self) -> Option<Instant> {
        let at = self.pending.next()?;
        Some(self.not_before.map_or(at, |not_before| at.max(not_before)))
    }

    /// Takes a write that is due. The caller reports its end to [`Self::finish`].
    pub(super) fn start(&mut self, now: Instant, view: &View) -> Option<ServiceUpdate> {
        if now < self.next()? {
            return None;
        }
        let write = self.pop_due(now, view)?;
        let service = write.verdict.name.clone();
        self.in_flight.insert(service.clone());
        self.last_writes.insert(service.clone(), write.clone());
        self.repeat_at.insert(service, now + RETRY_INTERVAL);
        Some(write)
    }

    /// An earlier node that works through a backlog is not helped, because the writes would only conflict. The delay of
    /// this node therefore also counts from that node's last write.
    fn pop_due(&mut self, now: Instant, view: &View) -> Option<ServiceUpdate> {
        loop {
            let service = self.pending.pop_due(now)?;
            let write = ServiceUpdate::of(view, &service)?;
            let delay = view.delay(&write.verdict).unwrap_or_default();
            match self.preempted_at {
                Some(at) if now < at + delay => self.pending.insert(service, at + delay),
                Some(_) | None => return Some(write),
            }
        }
    }

    /// Schedules the write again. If it took effect, the watch cancels that.
    pub(super) fn finish(&mut self, now: Instant, view: &View, service: &ObjectName, outcome: Outcome) {
        self.in_flight.remove(service);
        match outcome {
            Outcome::Answered => {}
            // A denial may concern one namespace, object or field, so other writes continue.
            Outcome::Denied => self.repeat_at.insert(service.clone(), now + DENIED_RETRY_INTERVAL),
            Outcome::Failed => {
                self.not_before = Some(now + FAILOVER_DELAY);
                self.last_writes.remove(service);
            }
        }
        self.update(now, view, service);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reconcile::tests::{name, numbered_services};
    use vipcast_base::vip::Nodes;
    use vipcast_ownership::placement::Placements;

    const START: Instant = Instant::from_boot(Duration::from_secs(100));

    /// A queue in which the first write to `web-0` has started.
    fn writing() -> (WriteQueue, View) {
        let mut view = View::new("n1".to_owned());
        let placements = Placements { write_position: Some(0), ..Placements::default() };
        view.update(&numbered_services(1).desired, &placements, &[(Nodes::All, None)].into());
        let mut queue = WriteQueue::default();
        queue.update(START, &view, &name("web-0"));
        assert!(queue.start(START, &view).is_some());
        (queue, view)
    }

    #[test]
    fn a_write_without_effect_is_repeated_after_a_delay_that_suits_its_outcome() {
        let cases = [
            (Outcome::Answered, RETRY_INTERVAL),
            (Outcome::Denied, DENIED_RETRY_INTERVAL),
            (Outcome::Failed, FAILOVER_DELAY),
        ];
        for (outcome, delay) in cases {
            let (mut queue, view) = writing();
            queue.finish(START, &view, &name("web-0"), outcome);
            assert_eq!(queue.next(), Some(START + delay), "{outcome:?}");
            assert!(queue.start(START, &view).is_none());
            assert!(queue.start(START + delay, &view).is_some());
        }
    }

    #[test]
    fn a_different_write_waits_only_for_the_one_in_flight() {
        let (mut queue, mut view) = writing();
        view.placements.services.insert(name("web-0"), Some(("n2".into(), 1)));
        queue.update(START, &view, &name("web-0"));
        assert_eq!(queue.next(), None);
        queue.finish(START, &view, &name("web-0"), Outcome::Answered);
        assert_eq!(queue.start(START, &view).unwrap().host.as_deref(), Some("n2"));
    }

    #[test]
    fn a_later_node_writes_only_once_the_first_has_stopped() {
        let mut view = View::new("n2".to_owned());
        let placements = Placements { write_position: Some(1), ..Placements::default() };
        let mut queue = WriteQueue::default();
        for service in view.update(&numbered_services(20).desired, &placements, &[(Nodes::All, None)].into()) {
            queue.update(START, &view, &service);
        }
        let mut now = START;
        for number in 0..10 {
            now = now + Duration::from_millis(250);
            assert!(queue.start(now, &view).is_none(), "before write {number}");
            let written = name(&format!("web-{number}"));
            Arc::make_mut(view.desired.verdicts.get_mut(&written).unwrap()).is_status_wrong = false;
            queue.update(now, &view, &written);
        }
        let later = now + Duration::from_millis(600);
        assert_eq!(std::iter::from_fn(|| queue.start(later, &view)).count(), 10);
    }

    #[test]
    fn a_correct_status_cancels_the_repetition() {
        let (mut queue, mut view) = writing();
        queue.finish(START, &view, &name("web-0"), Outcome::Answered);
        Arc::make_mut(view.desired.verdicts.get_mut(&name("web-0")).unwrap()).is_status_wrong = false;
        queue.update(START, &view, &name("web-0"));
        assert_eq!(queue.next(), None);
    }
}
