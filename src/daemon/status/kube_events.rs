//! Records Kubernetes Events on this node's Node object, on the Leases that it holds and on its Services.
//!
//! Each change between two observations of the node becomes a [`Notice`], which is an Event that has yet to be
//! written. Notices are rate-limited by [`Topic`], and then queued for the Event writer.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use tokio::sync::mpsc;

use super::history::{SessionMessages, address_problems, drain_message, health_message, leadership_message};
use super::snapshot::Observation;
use vipcast_base::time::Instant;
use vipcast_base::vip::{NodeHealth, ObjectName, Owner, Vip};
use vipcast_controller::DesiredServices;
use vipcast_controller::writer::enqueue;
use vipcast_integrations::kube::events::{Notice, Subject};
use vipcast_ownership::election::groups::ElectionState;
use vipcast_ownership::liveness::Incident;
use vipcast_ownership_core::election::Leadership;
use vipcast_protocols::bgp::PeerKey;
use vipcast_runtime::clock::now;

/// The number of Events per topic and window that are sent immediately. After that only the latest is sent, following a
/// quiet period or at the end of the window. A flapping session thus reports its final state without a flood.
const BURST: u32 = 5;
/// The length of a window. The text of a deferred notice names it.
const WINDOW: Duration = Duration::from_secs(600);
/// How long a topic must be quiet before its deferred notice is sent.
const QUIET_PERIOD: Duration = Duration::from_secs(30);
/// The most addresses per change whose Services get an Event. The fault of a link can affect thousands.
const MAX_SERVICE_ADDRESSES: usize = 64;

/// Converts snapshot changes into rate-limited Events.
#[derive(Debug)]
pub(crate) struct EventRecorder {
    node: String,
    /// The queue of the Event writer.
    queue: mpsc::Sender<Notice>,
    limiter: RateLimiter,
}

impl EventRecorder {
    pub(crate) fn new(node: String, queue: mpsc::Sender<Notice>) -> Self {
        Self { node, queue, limiter: RateLimiter::default() }
    }

    /// Sends new Events, and deferred ones that are due.
    pub(crate) fn record(&mut self, before: &Observation, after: &Observation, services: &DesiredServices) {
        let at = now();
        let mut notices = self.limiter.take_due(at);
        let mut derived = derive_notices(before, after, &self.node);
        derived.extend(service_notices(before, after, &self.node, services));
        for (topic, notice) in derived {
            notices.extend(self.limiter.admit(at, topic, notice));
        }

        // An Event's name is a hash of its content, so without the time a recurrence would be rejected as a duplicate.
        let occasion = u64::try_from(Timestamp::now().as_millisecond()).unwrap_or_default();
        for notice in notices {
            // Drop the Event if the queue is full. The change is also logged.
            enqueue(&self.queue, Notice { occasion, ..notice });
        }
    }

    /// When the next deferred Event is due.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.limiter.next_due()
    }
}

/// What a notice is about. Each topic has its own rate limit.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    Lease(ObjectName),
    Health,
    Drain,
    Session(PeerKey),
    Address(Vip),
    ServiceAddress(ObjectName, Vip),
    Failover(Incident),
}

/// The changes between two observations that are relevant to the cluster.
fn derive_notices(before: &Observation, after: &Observation, node: &str) -> Vec<(Topic, Notice)> {
    let mut notices = lease_notices(before, after, node);
    notices.extend(health_notice(before, after, node));
    notices.extend(drain_notice(before, after, node));
    notices.extend(session_notices(before, after, node));
    notices.extend(incident_notices(before, after, node));
    for (vip, text) in address_problems(before, after) {
        notices.push((Topic::Address(vip), Notice::warning(Subject::node(node), "AddressProblem", text)));
    }
    notices
}

/// Repeats the problem of an address on each Service that has it. Its owner may be unable to read the Node's Events.
fn service_notices(
    before: &Observation,
    after: &Observation,
    node: &str,
    services: &DesiredServices,
) -> Vec<(Topic, Notice)> {
    let mut notices = Vec::new();
    for (vip, text) in address_problems(before, after).into_iter().take(MAX_SERVICE_ADDRESSES) {
        // A Service has two claims if both BGP and ARP announce it.
        let mut names = BTreeSet::new();
        for claim in services.claims.get(&vip).into_iter().flat_map(|claims| claims.iter()) {
            if let Owner::Service(name) = &claim.owner {
                names.insert(name);
            }
        }
        for verdict in names.into_iter().filter_map(|name| services.verdicts.get(name)) {
            let notice = Notice::warning(verdict.subject(), "AddressProblem", format!("node {node}: {text}"));
            notices.push((Topic::ServiceAddress(verdict.name.clone(), vip), notice));
        }
    }
    notices
}

/// A change of this node's health. In the released `reason` values, *fit* means healthy.
fn health_notice(before: &Observation, after: &Observation, node: &str) -> Option<(Topic, Notice)> {
    let text = health_message(&before.condition, &after.condition)?;
    let notice = if after.condition.health == NodeHealth::Healthy {
        Notice::normal(Subject::node(node), "Fit", text)
    } else {
        Notice::warning(Subject::node(node), "Unfit", text)
    };
    Some((Topic::Health, notice))
}

/// The start or the end of a drain. It also moves the addresses of Services, which have no Lease of their own.
fn drain_notice(before: &Observation, after: &Observation, node: &str) -> Option<(Topic, Notice)> {
    let text = drain_message(&before.drains, &after.drains)?;
    let reason = if after.drains.is_wanted() { "Drained" } else { "Undrained" };
    Some((Topic::Drain, Notice::normal(Subject::node(node), reason, text)))
}

/// The BGP sessions that have gone down or come up.
fn session_notices(before: &Observation, after: &Observation, node: &str) -> Vec<(Topic, Notice)> {
    let mut notices = Vec::new();
    for (key, peer) in after.peers.iter() {
        let SessionMessages { down, up } = SessionMessages::new(key, before.peers.get(key), peer);
        if let Some(text) = down {
            notices.push((Topic::Session(key.clone()), Notice::warning(Subject::node(node), "SessionDown", text)));
        }
        if let Some(text) = up {
            notices.push((Topic::Session(key.clone()), Notice::normal(Subject::node(node), "SessionUp", text)));
        }
    }
    notices
}

/// The failover incidents that have occurred again, which changes their count.
fn incident_notices(before: &Observation, after: &Observation, node: &str) -> Vec<(Topic, Notice)> {
    let mut notices = Vec::new();
    for (incident, occurrences) in &after.incidents {
        if before.incidents.get(incident) == Some(occurrences) {
            continue;
        }
        let (_count, lease) = occurrences;
        let reason = incident_reason(*incident);
        let text = format!("lease {lease}: {}", incident.describe());
        notices.push((Topic::Failover(*incident), Notice::warning(Subject::node(node), reason, text)));
    }
    notices
}

/// The `reason` field of the Event.
const fn incident_reason(incident: Incident) -> &'static str {
    match incident {
        Incident::EarlyTakeover => "EarlyTakeover",
        Incident::SelfFenced => "SelfFenced",
        Incident::Holdover => "Holdover",
        Incident::OutageTakeover => "OutageTakeover",
    }
}

/// The leases that this node has acquired or lost. An involuntary loss is a warning.
fn lease_notices(before: &Observation, after: &Observation, node: &str) -> Vec<(Topic, Notice)> {
    let mut notices = Vec::new();
    // A lease that has just appeared is compared with one that has no known holder.
    let initial_state = ElectionState::default();
    for (lease, election) in after.changed_elections(before) {
        let before = before.elections.all.get(lease).unwrap_or(&initial_state);
        let is_warning = match (&before.leadership, &election.leadership) {
            (_, Leadership::Held { .. }) => false,
            // This node lost the lease without a successor. That is expected only if it gave the lease up.
            (Leadership::Held { successor: None, .. }, Leadership::Follower { .. }) => !election.history.is_given_up,
            // Other nodes, including a handover successor, report their own transitions.
            (_, Leadership::Follower { .. }) => continue,
        };
        let Some(text) = leadership_message(before, election) else { continue };
        let (namespace, name) = lease.parts();
        let subject = Subject::lease(namespace, name, &election.history.uid);
        let notice = Notice::normal(subject, "LeaderElection", format!("{node}: {text}"));
        notices.push((Topic::Lease(lease.clone()), Notice { is_warning, ..notice }));
    }
    notices
}

/// The rate limit state of each topic.
#[derive(Debug, Default)]
struct RateLimiter {
    windows: BTreeMap<Topic, Window>,
    /// When each window ends. All have the same length, so they end in the order in which they began.
    ends: VecDeque<(Instant, Topic)>,
    /// When each deferred notice is due.
    deferred: BTreeSet<(Instant, Topic)>,
}

impl RateLimiter {
    /// When the next deferred notice is due.
    fn next_due(&self) -> Option<Instant> {
        self.deferred.first().map(|(due_at, _)| *due_at)
    }

    /// Returns the notice if the rate limit allows it, and defers it otherwise.
    fn admit(&mut self, now: Instant, topic: Topic, notice: Notice) -> Option<Notice> {
        let window = self.windows.entry(topic.clone()).or_insert_with(|| {
            self.ends.push_back((now + WINDOW, topic.clone()));
            Window { end: now + WINDOW, count: 0, deferred: None }
        });
        window.count += 1;
        if window.count <= BURST {
            return Some(notice);
        }

        // Only the latest notice is kept, and each one restarts the quiet period.
        let due_at = window.end.min(now + QUIET_PERIOD);
        let superseded = window.deferred.replace((due_at, notice));
        if let Some((previous_due_at, _)) = superseded {
            self.deferred.remove(&(previous_due_at, topic.clone()));
        }
        self.deferred.insert((due_at, topic));
        None
    }

    /// Returns the deferred notices that are due, and removes expired windows.
    fn take_due(&mut self, now: Instant) -> Vec<Notice> {
        let mut notices = Vec::new();
        while self.deferred.first().is_some_and(|(due_at, _)| *due_at <= now)
            && let Some((_, topic)) = self.deferred.pop_first()
        {
            if let Some(window) = self.windows.get_mut(&topic) {
                notices.extend(window.take_deferred());
            }
        }
        // No notice is due after the end of its window, so these have none left.
        while let Some((_, topic)) = self.ends.pop_front_if(|(end, _)| *end <= now) {
            self.windows.remove(&topic);
        }
        notices
    }
}

/// The rate limit of one topic, which starts with its first notice.
#[derive(Debug)]
struct Window {
    end: Instant,
    /// The number of notices in this window, whether or not they were sent.
    count: u32,
    /// The latest deferred notice and its due time.
    deferred: Option<(Instant, Notice)>,
}

impl Window {
    fn take_deferred(&mut self) -> Option<Notice> {
        let (_, notice) = self.deferred.take()?;
        let text = format!("{} ({} similar events in ten minutes)", notice.text, self.count);
        Some(Notice { text, ..notice })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::daemon::status::history;
    use crate::daemon::status::snapshot::Sources;
    use crate::daemon::status::snapshot::tests::idle_sources;
    use vipcast_base::vip::{Condition, FenceAttributes};
    use vipcast_host::namespace::expect;
    use vipcast_integrations::kube::events::Subject;
    use vipcast_ownership::drain::DrainState;
    use vipcast_ownership::election::groups::Elections;
    use vipcast_ownership::liveness::Summary;
    use vipcast_ownership_core::election::history::History;
    use vipcast_runtime::publish;

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    #[test]
    fn only_this_nodes_transitions_are_recorded() {
        let lease = ObjectName::new("kube-system", "lock");
        let observation = |leadership| {
            let history = History { uid: "u".to_owned(), ..History::default() };
            let all = [(lease.clone(), ElectionState { leadership, history, ..ElectionState::default() })].into();
            Observation { elections: Elections { is_enabled: true, main: None, all }, ..Observation::default() }
        };
        let follows = |holder: &str| Leadership::Follower { holder: Some(holder.to_owned()), standby_until: None };
        let held = |successor| Leadership::Held { until: at(9), term: 7, attributes: FenceAttributes::BEST, successor };
        let notices = |before, after| -> Vec<Notice> {
            derive_notices(&observation(before), &observation(after), "n1")
                .into_iter()
                .map(|(_, notice)| notice)
                .collect()
        };

        // The nodes involved report a change between two others.
        assert_eq!(notices(follows("n2"), follows("n3")), []);
        let subject = || Subject::lease("kube-system", "lock", "u");
        let became = Notice::normal(subject(), "LeaderElection", "n1: became the leader, term 7".to_owned());
        assert_eq!(notices(follows("n2"), held(None)), [became]);
        let lost = Notice::warning(subject(), "LeaderElection", "n1: lost the lease: n2 holds it".to_owned());
        assert_eq!(notices(held(None), follows("n2")), [lost]);
        // The successor reports a handover.
        assert_eq!(notices(held(Some("n2".to_owned())), follows("n2")), []);
    }

    #[test]
    fn an_unhealthy_node_gets_a_warning() {
        let observation = |health, reason: &str| Observation {
            condition: Condition { health, reason: reason.to_owned(), ..Condition::default() },
            ..Observation::default()
        };
        let notice = Notice::warning(Subject::node("n1"), "Unfit", "this node is unhealthy: 503".to_owned());
        let healthy = observation(NodeHealth::Healthy, "");
        let unhealthy = observation(NodeHealth::Unhealthy, "503");
        assert_eq!(derive_notices(&healthy, &unhealthy, "n1"), [(Topic::Health, notice)]);
    }

    #[test]
    fn flapping_is_rate_limited() {
        let notice = |n: u64| Notice::normal(Subject::node("n1"), "Fit", n.to_string());
        let mut limiter = RateLimiter::default();

        // Of nine notices in seconds 0 to 8, only the first `BURST` are sent at once.
        let sent = (0..9).filter_map(|n| limiter.admit(at(n), Topic::Health, notice(n))).collect::<Vec<_>>();
        assert_eq!(sent, (0..5).map(notice).collect::<Vec<_>>());

        // The last one follows after `QUIET_PERIOD`.
        assert_eq!(limiter.take_due(at(37)), []);
        let deferred = |n, count| Notice { text: format!("{n} ({count} similar events in ten minutes)"), ..notice(n) };
        assert_eq!(limiter.take_due(at(38)), [deferred(8, 9)]);

        // The end of the window, at second 600, cuts the quiet period short.
        assert_eq!(limiter.admit(at(590), Topic::Health, notice(9)), None);
        assert_eq!(limiter.take_due(at(599)), []);
        assert_eq!(limiter.take_due(at(600)), [deferred(9, 10)]);

        // The next window allows a new burst, and leaves no state behind when it ends.
        assert_eq!(limiter.admit(at(601), Topic::Health, notice(10)), Some(notice(10)));
        assert_eq!(limiter.take_due(at(1201)), []);
        assert!(limiter.windows.is_empty() && limiter.ends.is_empty() && limiter.deferred.is_empty());
    }

    #[tokio::test]
    async fn a_drain_and_an_incident_reach_the_history_and_the_event_queue_once() {
        let drains = publish::Sender::new(DrainState::default());
        let incidents = [(Incident::SelfFenced, (1, "a/lock".to_owned()))].into();
        let failover = publish::constant(Summary { incidents, ..Summary::default() });
        let sources = Sources { drains: drains.subscribe(), failover, ..idle_sources() };
        let (queue, mut notices) = mpsc::channel(8);
        let (log, mut history) = history::channel();
        tokio::spawn(history::record_events(sources, log, Some(EventRecorder::new("n1".to_owned(), queue))));

        let text = format!("lease a/lock: {}", Incident::SelfFenced.describe());
        let subject = || Subject::node("n1");
        for (cordoned, expected) in [
            (false, Notice::warning(subject(), "SelfFenced", text)),
            (true, Notice::normal(subject(), "Drained", "drained because the node is cordoned".to_owned())),
            (false, Notice::normal(subject(), "Undrained", "undrained".to_owned())),
        ] {
            drains.send(DrainState { cordoned, ..DrainState::default() });
            let notice = expect("the Event", notices.recv()).await.unwrap();
            assert_ne!(notice.occasion, 0, "a recurrence would be rejected as a duplicate");
            assert_eq!(notice, Notice { occasion: notice.occasion, ..expected });
        }
        expect("the history", history.changed()).await.unwrap();
    }
}
