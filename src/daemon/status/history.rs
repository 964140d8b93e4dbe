//! The event history of `vipcast status`.
//!
//! Components do not report events. This task takes an [`Observation`] of their state after each change, and derives
//! the events from its difference to the previous one. It can therefore miss a transient state.
//!
//! Kubernetes Events reuse some of the messages.

use std::collections::BTreeMap;

use super::events::{Event, EventKind, Events};
use super::kube_events::EventRecorder;
use super::snapshot::{Observation, Sources};
use vipcast_base::keyed::{Change, Set};
use vipcast_base::time::Instant;
use vipcast_base::vip::{Condition, NodeHealth, ObjectName, Vip};
use vipcast_ownership::drain::DrainState;
use vipcast_ownership::election::groups::ElectionState;
use vipcast_ownership_core::election::Leadership;
use vipcast_ownership_core::election::history::History;
use vipcast_protocols::bgp::{PeerKey, PeerStatus};
use vipcast_runtime::clock::{Timer, now};
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Error;

/// The maximum number of items listed in an event. Longer lists are summarized.
const MAX_LISTED: usize = 3;

/// The event history and the times of the last state changes.
#[derive(Clone, Debug)]
pub(crate) struct EventLog {
    pub(crate) events: Events,
    /// When the role or holder of each lease last changed. A missing entry means at startup.
    pub(crate) leadership_since: BTreeMap<ObjectName, Instant>,
    /// When the node's health last changed.
    pub(crate) health_since: Instant,
}

impl EventLog {
    /// Records the changes between two observations. Returns whether they produced an event.
    fn update(
        &mut self,
        at: Instant,
        before: &Observation,
        after: &Observation,
        events: Vec<(EventKind, String)>,
    ) -> bool {
        for Change { key: lease, old, new } in after.elections.all.changes_since(&before.elections.all) {
            if new.is_none() {
                self.leadership_since.remove(lease);
            } else if old.map(holder_of) != new.map(holder_of) {
                self.leadership_since.insert(lease.clone(), at);
            }
        }
        if before.condition.health != after.condition.health {
            self.health_since = at;
        }

        let has_events = !events.is_empty();
        for (kind, text) in events {
            self.events.push(Event { at, kind, text });
        }
        has_events
    }
}

/// Creates an empty log.
pub(crate) fn channel() -> (publish::Sender<EventLog>, publish::Receiver<EventLog>) {
    publish::channel(EventLog { events: Events::default(), leadership_since: BTreeMap::new(), health_since: now() })
}

/// Records events until all sources close. `recorder` also publishes them as Kubernetes Events.
pub(crate) async fn record_events(
    mut sources: Sources,
    log: publish::Sender<EventLog>,
    mut recorder: Option<EventRecorder>,
) -> Result<(), Error> {
    let mut before = Observation::default();
    let mut timer = Timer::new()?;
    loop {
        let after = sources.observe();
        let at = now();
        let events = diff(&before, &after);
        log.update_if(|log| log.update(at, &before, &after, events));
        if let Some(recorder) = &mut recorder {
            recorder.record(&before, &after, &sources.services.get());
        }
        before = after;

        let next_deferred_event = recorder.as_ref().and_then(EventRecorder::next_due);
        tokio::select! {
            is_open = sources.changed() => if !is_open { return Ok(()) },
            () = timer.until(next_deferred_event) => {}
        }
    }
}

/// Who holds a lease, regardless of the term.
#[derive(PartialEq, Eq)]
enum Holder<'a> {
    ThisNode,
    /// `None` if no holder is known.
    Other(Option<&'a str>),
}

fn holder_of(election: &ElectionState) -> Holder<'_> {
    match &election.leadership {
        Leadership::Held { .. } => Holder::ThisNode,
        Leadership::Follower { holder, .. } => Holder::Other(holder.as_deref()),
    }
}

/// The events between two observations, in their typical order.
fn diff(before: &Observation, after: &Observation) -> Vec<(EventKind, String)> {
    let mut events = Vec::new();
    if before.reload != after.reload {
        events.push((EventKind::Configuration, after.reload.text.clone()));
    }
    if let Some(text) = drain_message(&before.drains, &after.drains) {
        events.push((EventKind::Drain, text));
    }
    if let Some(text) = health_message(&before.condition, &after.condition) {
        events.push((EventKind::Fitness, text));
    }

    push_lease_events(&mut events, before, after);

    // A VIP is bound before it is advertised, and withdrawn before it is unbound.
    let bound_before = before.announcer.bound_or_retained();
    let bound_after = after.announcer.bound_or_retained();
    push_address_event(&mut events, "bound", only_in(&bound_after, &bound_before));
    for (key, peer) in after.peers.iter() {
        push_peer_events(&mut events, key, before.peers.get(key), peer);
    }
    for key in before.peers.keys().filter(|key| !after.peers.contains_key(key)) {
        events.push((EventKind::Peer, format!("peer {key} removed")));
    }
    for (_, text) in address_problems(before, after) {
        events.push((EventKind::Address, text));
    }
    push_address_event(&mut events, "unbound", only_in(&bound_before, &bound_after));
    events
}

fn push_lease_events(events: &mut Vec<(EventKind, String)>, before: &Observation, after: &Observation) {
    // A lease that has just appeared is compared with one that has no known holder.
    let initial_state = ElectionState::default();
    for (lease, election) in after.changed_elections(before) {
        let previous = before.elections.all.get(lease).unwrap_or(&initial_state);
        let messages = [handover_message(previous, election), leadership_message(previous, election)];

        // Events of the main lease omit its name.
        let is_main = after.elections.main.as_ref() == Some(lease);
        for text in messages.into_iter().flatten() {
            let text = if is_main { text } else { format!("{lease}: {text}") };
            events.push((EventKind::Lease, text));
        }
    }
}

/// A message for each VIP whose problem is new or has changed.
pub(crate) fn address_problems(before: &Observation, after: &Observation) -> Vec<(Vip, String)> {
    let changes = after.announcer.backend.warnings.changes_since(&before.announcer.backend.warnings);
    let mut problems = Vec::new();
    for Change { key: vip, new, .. } in changes {
        if let Some(warning) = new {
            problems.push((*vip, format!("{}: {warning}", vip.address())));
        }
    }
    problems
}

/// Describes the start or the end of a drain. A further cause for the same drain is no event.
pub(crate) fn drain_message(before: &DrainState, after: &DrainState) -> Option<String> {
    let text = match (before.is_wanted(), after.is_wanted()) {
        (false, true) if after.manual.is_some() => "drained manually",
        (false, true) => "drained because the node is cordoned",
        (true, false) => "undrained",
        (false, false) | (true, true) => return None,
    };
    Some(text.to_owned())
}

/// Describes a change of the health state. A new reason for the same state is no event.
pub(crate) fn health_message(before: &Condition, after: &Condition) -> Option<String> {
    if before.health == after.health {
        return None;
    }
    let reason = &after.reason;
    match after.health {
        NodeHealth::Healthy => Some("this node is healthy".to_owned()),
        NodeHealth::Disconnected => Some(format!("this node is degraded and yields to any healthy node: {reason}")),
        NodeHealth::Unhealthy => Some(format!("this node is unhealthy: {reason}")),
        // The first two are initial states, and a drain has its own event.
        NodeHealth::Unknown | NodeHealth::Starting | NodeHealth::Drained => None,
    }
}

/// Describes the progress of a handover from this node: first the offer, then its acceptance.
fn handover_message(before: &ElectionState, after: &ElectionState) -> Option<String> {
    if let Some(to) = successor(after)
        && successor(before) != Some(to)
    {
        return Some(format!("{to} acquired the lease; announcing until it takes over"));
    }
    if after.history.offered_to == before.history.offered_to {
        return None;
    }
    after.history.offered_to.as_ref().map(|to| format!("offered the lease to {to}"))
}

/// The node that has accepted this node's offer of the lease.
fn successor(election: &ElectionState) -> Option<&str> {
    match &election.leadership {
        Leadership::Held { successor, .. } => successor.as_deref(),
        Leadership::Follower { .. } => None,
    }
}

/// Describes a change of the lease's holder, or a new term of this node.
pub(crate) fn leadership_message(before: &ElectionState, after: &ElectionState) -> Option<String> {
    let History { transition, lost, .. } = &after.history;
    match (&before.leadership, &after.leadership) {
        (Leadership::Held { term: former, .. }, Leadership::Held { term, .. }) if former == term => None,
        (_, Leadership::Held { term, .. }) => {
            let cause = transition.as_ref().map(|transition| format!(": {transition}")).unwrap_or_default();
            Some(format!("became the leader, term {term}{cause}"))
        }
        (Leadership::Held { .. }, Leadership::Follower { holder, .. }) => {
            let reason = match (lost, holder) {
                (Some(reason), _) => reason.clone(),
                (None, Some(holder)) => format!("{holder} holds it"),
                (None, None) => "no known leader".to_owned(),
            };
            Some(format!("lost the lease: {reason}"))
        }
        (Leadership::Follower { holder: former, .. }, Leadership::Follower { holder, .. }) if former == holder => None,
        (Leadership::Follower { .. }, Leadership::Follower { holder: Some(holder), .. }) => {
            Some(format!("{holder} holds the lease"))
        }
        (Leadership::Follower { .. }, Leadership::Follower { holder: None, .. }) => {
            Some("the lease has no known holder".to_owned())
        }
    }
}

/// The VIPs that `vips` has and `others` lacks.
fn only_in<'a>(vips: &'a Set<Vip>, others: &'a Set<Vip>) -> impl Iterator<Item = &'a Vip> {
    vips.changed_keys(others).filter(|vip| vips.contains(*vip))
}

fn push_address_event<'a>(events: &mut Vec<(EventKind, String)>, verb: &str, vips: impl Iterator<Item = &'a Vip>) {
    let vips: Vec<String> = vips.map(|vip| vip.address().to_string()).collect();
    if let Some(vips) = summarize(&vips) {
        events.push((EventKind::Address, format!("{verb} {vips}")));
    }
}

/// The messages about one session. It can go down and come up between two observations.
pub(crate) struct SessionMessages {
    pub(crate) down: Option<String>,
    pub(crate) up: Option<String>,
}

impl SessionMessages {
    pub(crate) fn new(key: &PeerKey, before: Option<&PeerStatus>, after: &PeerStatus) -> Self {
        let mut messages = Self { down: None, up: None };
        let previous_down = before.and_then(|peer| peer.last_down.as_ref());
        if let Some(down) = &after.last_down
            && previous_down != Some(down)
        {
            messages.down = Some(format!("the session with {key} went down: {}", down.text));
        }

        // The counter also reveals a session that came up and went down again.
        let previous_count = before.map_or(0, |peer| peer.established_count);
        if after.established_count != previous_count {
            let change = if after.established() { "came up" } else { "flapped" };
            messages.up = Some(format!("the session with {key} {change}"));
        }
        messages
    }
}

/// Adds the events of one peer: first those of its session, and then those of its routes.
fn push_peer_events(
    events: &mut Vec<(EventKind, String)>,
    key: &PeerKey,
    before: Option<&PeerStatus>,
    after: &PeerStatus,
) {
    let SessionMessages { down, up } = SessionMessages::new(key, before, after);
    let went_down = down.is_some();
    events.extend(down.into_iter().chain(up).map(|text| (EventKind::Peer, text)));

    if let Some(routes) = summarize(&routes_only_in(after, before)) {
        events.push((EventKind::Route, format!("announced {routes} to {key}")));
    }
    // A session-down event already implies the withdrawals.
    if !went_down
        && let Some(before) = before
        && let Some(routes) = summarize(&routes_only_in(before, Some(after)))
    {
        events.push((EventKind::Route, format!("withdrew {routes} from {key}")));
    }
}

/// The routes that `peer` has and `other` lacks.
fn routes_only_in(peer: &PeerStatus, other: Option<&PeerStatus>) -> Vec<String> {
    let Some(other) = other else { return peer.announced.keys().map(ToString::to_string).collect() };
    let added = peer.announced.changes_since(&other.announced).filter(|change| change.old.is_none());
    added.map(|change| change.key.to_string()).collect()
}

/// Lists a few items, or summarizes many. `None` if there are none.
fn summarize(items: &[String]) -> Option<String> {
    match items {
        [] => None,
        few if few.len() <= MAX_LISTED => Some(few.join(", ")),
        [first, more @ ..] => Some(format!("{first} and {} more", more.len())),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::daemon::status::events::Events;
    use vipcast_base::time::Instant;
    use vipcast_base::vip::{FenceAttributes, ObjectName};
    use vipcast_ownership::drain::ManualDrain;
    use vipcast_ownership::election::groups::Elections;
    use vipcast_ownership_core::election::transition::{Basis, Transition};
    use vipcast_protocols::bgp::fsm::StateName;
    use vipcast_protocols::bgp::{Advertised, StatusMessage};

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    fn key() -> PeerKey {
        "10.77.0.1:179".parse::<std::net::SocketAddr>().unwrap().into()
    }

    fn vip(last: u8) -> Vip {
        Vip::new(std::net::IpAddr::from([192, 0, 2, last]))
    }

    fn lease() -> ObjectName {
        ObjectName::new("kube-system", "lock")
    }

    /// A node whose only election is that for the main lease.
    fn with_election(leadership: Leadership, history: History) -> Observation {
        let all = [(lease(), ElectionState { leadership, history, ..ElectionState::default() })].into();
        Observation { elections: Elections { is_enabled: true, main: Some(lease()), all }, ..Observation::default() }
    }

    fn follows(holder: Option<&str>) -> Leadership {
        Leadership::Follower { holder: holder.map(str::to_owned), standby_until: None }
    }

    fn holds(term: u64, successor: Option<&str>) -> Leadership {
        Leadership::Held {
            until: at(9),
            term,
            attributes: FenceAttributes::BEST,
            successor: successor.map(str::to_owned),
        }
    }

    fn follower(holder: Option<&str>) -> Observation {
        with_election(follows(holder), History::default())
    }

    /// A session that has come up `established_count` times, and last went down for `down_reason`. It is established if
    /// it has routes, which are given by the last byte of their VIP.
    fn session(established_count: u64, down_reason: Option<&str>, routes: &[u8]) -> PeerStatus {
        // Each new session has a later time, so that its messages differ from those of the previous one.
        let since = at(established_count);
        let mut status = PeerStatus::unknown(at(0), false);
        status.state = if routes.is_empty() { StateName::Idle } else { StateName::Established };
        status.established_count = established_count;
        status.last_down = down_reason.map(|text| StatusMessage { at: since, text: text.to_owned() });
        status.announced = routes.iter().map(|last| (vip(*last).network(), Advertised { since, term: None })).collect();
        status
    }

    fn with_peer(session: PeerStatus) -> Observation {
        Observation { peers: Arc::new([(key(), session)].into()), ..Observation::default() }
    }

    fn messages(before: &Observation, after: &Observation) -> Vec<String> {
        diff(before, after).into_iter().map(|(_, text)| text).collect()
    }

    #[test]
    fn takeover_events_are_in_order() {
        let mut after = with_election(holds(7, None), History::default());
        after.announcer.bound = [vip(1)].into();
        after.peers = Arc::new([(key(), session(1, None, &[1]))].into());
        assert_eq!(
            diff(&follower(Some("n2")), &after),
            [
                (EventKind::Lease, "became the leader, term 7".to_owned()),
                (EventKind::Address, "bound 192.0.2.1".to_owned()),
                (EventKind::Peer, "the session with 10.77.0.1:179 came up".to_owned()),
                (EventKind::Route, "announced 192.0.2.1/32 to 10.77.0.1:179".to_owned()),
            ]
        );
        assert_eq!(diff(&after, &after), []);
    }

    #[test]
    fn a_change_of_holder_is_an_event() {
        let held = |term| with_election(holds(term, None), History::default());
        assert_eq!(messages(&held(7), &held(9)), ["became the leader, term 9"]);
        assert_eq!(messages(&held(7), &follower(Some("n2"))), ["lost the lease: n2 holds it"]);
        assert_eq!(messages(&held(7), &follower(None)), ["lost the lease: no known leader"]);
        assert_eq!(messages(&follower(None), &follower(Some("n2"))), ["n2 holds the lease"]);
        assert_eq!(messages(&follower(Some("n2")), &follower(None)), ["the lease has no known holder"]);
        assert_eq!(messages(&follower(None), &follower(None)), Vec::<String>::new());
    }

    #[test]
    fn events_of_other_leases_include_the_name() {
        let mut before = follower(None);
        let mut after = follower(None);
        before.elections.all.insert(ObjectName::new("kube-system", "other"), ElectionState::default());
        let election = ElectionState { leadership: holds(8, None), ..ElectionState::default() };
        after.elections.all.insert(ObjectName::new("kube-system", "other"), election);
        assert_eq!(messages(&before, &after), ["kube-system/other: became the leader, term 8"]);
    }

    #[test]
    fn a_renewal_among_thousands_of_leases_is_one_change() {
        const ACQUIRED: u32 = 7;
        const UNCHANGED: u32 = 8;
        const REMOVED: u32 = 9;

        let name = |number: u32| ObjectName::new("default", &number.to_string());
        let mut before = Observation::default();
        before.elections.all = (0..5000).map(|number| (name(number), ElectionState::default())).collect();
        let mut after = before.clone();
        after
            .elections
            .all
            .insert(name(ACQUIRED), ElectionState { leadership: holds(8, None), ..ElectionState::default() });
        after.elections.all.remove(&name(REMOVED));
        assert_eq!(after.changed_elections(&before).count(), 1);

        let leadership_since = [(name(UNCHANGED), at(1)), (name(REMOVED), at(1))].into();
        let mut log = EventLog { events: Events::default(), leadership_since, health_since: at(0) };
        log.update(at(5), &before, &after, Vec::new());
        assert_eq!(log.leadership_since, [(name(ACQUIRED), at(5)), (name(UNCHANGED), at(1))].into());
    }

    #[test]
    fn each_handover_step_is_an_event() {
        let n2 = || Some("n2".to_owned());
        let transition = Transition { basis: Basis::Offered, from: Some("n3".to_owned()), reason: None };
        let observations = [
            with_election(follows(Some("n3")), History::default()),
            with_election(holds(7, None), History { transition: Some(transition), ..History::default() }),
            with_election(holds(7, None), History { offered_to: n2(), ..History::default() }),
            with_election(holds(7, Some("n2")), History::default()),
            with_election(
                follows(Some("n2")),
                History { lost: Some("n2 has taken over".to_owned()), ..History::default() },
            ),
        ];
        let events: Vec<String> = observations.windows(2).flat_map(|pair| messages(&pair[0], &pair[1])).collect();
        let expected = [
            "became the leader, term 7: handover from n3",
            "offered the lease to n2",
            "n2 acquired the lease; announcing until it takes over",
            "lost the lease: n2 has taken over",
        ];
        assert_eq!(events, expected);
    }

    #[test]
    fn a_lost_session_implies_its_withdrawals() {
        let up = session(1, None, &[1]);
        let down = session(1, Some("reset"), &[]);
        assert_eq!(
            messages(&with_peer(up.clone()), &with_peer(down)),
            ["the session with 10.77.0.1:179 went down: reset"]
        );
        // The session went down and came up between two observations.
        assert_eq!(
            messages(&with_peer(up.clone()), &with_peer(session(2, Some("reset"), &[1]))),
            ["the session with 10.77.0.1:179 went down: reset", "the session with 10.77.0.1:179 came up"]
        );
        let withdrawn = session(1, None, &[]);
        assert_eq!(messages(&with_peer(up), &with_peer(withdrawn)), ["withdrew 192.0.2.1/32 from 10.77.0.1:179"]);
    }

    #[test]
    fn long_lists_are_summarized() {
        let bound = |count: u8| {
            let mut observation = Observation::default();
            observation.announcer.bound = (1..=count).map(vip).collect();
            observation
        };
        assert_eq!(messages(&bound(0), &bound(3)), ["bound 192.0.2.1, 192.0.2.2, 192.0.2.3"]);
        assert_eq!(messages(&bound(4), &bound(0)), ["unbound 192.0.2.1 and 3 more"]);
    }

    #[test]
    fn health_events_include_the_reason() {
        let observation = |health, reason: &str| Observation {
            condition: Condition { health, reason: reason.to_owned(), ..Condition::default() },
            ..Observation::default()
        };
        let unknown = Observation::default();
        assert_eq!(messages(&unknown, &observation(NodeHealth::Healthy, "")), ["this node is healthy"]);
        assert_eq!(messages(&unknown, &observation(NodeHealth::Unhealthy, "503")), ["this node is unhealthy: 503"]);
        assert_eq!(
            messages(&observation(NodeHealth::Unhealthy, "503"), &observation(NodeHealth::Unhealthy, "timeout")),
            Vec::<String>::new()
        );
        assert_eq!(
            messages(&observation(NodeHealth::Healthy, ""), &observation(NodeHealth::Disconnected, "no session is up")),
            ["this node is degraded and yields to any healthy node: no session is up"]
        );
    }

    #[test]
    fn a_drain_is_reported_once() {
        let observation = |drains| Observation { drains, ..Observation::default() };
        let idle = || DrainState { manual: None, cordoned: false, since: Some(at(0)), is_effective: false };
        let undrained = observation(idle());
        let manual = observation(DrainState { manual: Some(ManualDrain { persistent: false }), ..idle() });
        let cordoned = observation(DrainState { cordoned: true, ..idle() });
        let both = observation(DrainState { manual: Some(ManualDrain { persistent: true }), cordoned: true, ..idle() });

        assert_eq!(messages(&undrained, &manual), ["drained manually"]);
        assert_eq!(messages(&manual, &both), Vec::<String>::new());
        assert_eq!(messages(&undrained, &cordoned), ["drained because the node is cordoned"]);
        assert_eq!(messages(&manual, &undrained), ["undrained"]);
    }
}
