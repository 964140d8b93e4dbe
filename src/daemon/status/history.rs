//! Derives the events of `vipcast status` from the difference between two snapshots.

use std::collections::BTreeMap;

use ipnetwork::IpNetwork;
use tokio::sync::watch;

use crate::base::clock::{Timer, now};
use crate::base::tasks::Error;
use crate::base::time::Instant;
use crate::base::vip::{Condition, Fitness, ObjectName, Vip};
use crate::daemon::status::events::{Event, EventKind, Events};
use crate::daemon::status::kube_events::EventRecorder;
use crate::daemon::status::snapshot::{Snapshot, Sources};
use crate::ownership::drain::Drains;
use crate::ownership::election::Leadership;
use crate::ownership::election::groups::ElectionState;
use crate::ownership::election::history::History;
use crate::protocols::bgp::{PeerKey, PeerStatus, Said};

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

/// Creates an empty log.
pub(crate) fn channel() -> (watch::Sender<EventLog>, watch::Receiver<EventLog>) {
    watch::channel(EventLog { events: Events::default(), leadership_since: BTreeMap::new(), health_since: now() })
}

/// Records events until all sources close. `recorder` also publishes them as Kubernetes Events.
pub(crate) async fn record_events(
    mut sources: Sources,
    log: watch::Sender<EventLog>,
    mut recorder: Option<EventRecorder>,
) -> Result<(), Error> {
    let (mut before, mut timer) = (Snapshot::empty(now()), Timer::new()?);
    loop {
        let after = sources.without_facts();
        let at = now();
        let news = news(&before, &after);
        log.send_if_modified(|log| {
            for (lease, election) in &after.elections.all {
                if before.elections.all.get(lease).is_none_or(|before| holder(before) != holder(election)) {
                    log.leadership_since.insert(lease.clone(), at);
                }
            }
            log.leadership_since.retain(|lease, _| after.elections.all.contains_key(lease));
            if before.condition.fitness != after.condition.fitness {
                log.health_since = at;
            }
            let is_other = !news.is_empty();
            for (kind, text) in news {
                log.events.push(Event { at, kind, text });
            }
            is_other
        });
        if let Some(recorder) = &mut recorder {
            recorder.record(&before, &after);
        }
        before = after;
        tokio::select! {
            is_open = sources.changed() => if !is_open { return Ok(()) },
            () = timer.until(recorder.as_ref().and_then(EventRecorder::next)) => {}
        }
    }
}

/// The holder, ignoring the term. `Ok` means this node.
fn holder(election: &ElectionState) -> Result<(), Option<&str>> {
    match &election.leadership {
        Leadership::Held { .. } => Ok(()),
        Leadership::Follower { holder, .. } => Err(holder.as_deref()),
    }
}

/// The events between two snapshots, in their typical order.
fn news(before: &Snapshot, after: &Snapshot) -> Vec<(EventKind, String)> {
    let mut news = Vec::new();
    let configuration = &after.loaded.news;
    news.extend((before.loaded.news != *configuration).then(|| (EventKind::Configuration, configuration.1.clone())));
    news.extend(drains(&before.drains, &after.drains).map(|text| (EventKind::Drain, text)));
    news.extend(fitness(&before.condition, &after.condition).map(|text| (EventKind::Fitness, text)));
    let unknown = ElectionState::default();
    for (lease, election) in &after.elections.all {
        let before = before.elections.all.get(lease).unwrap_or(&unknown);
        // Events of the main lease omit its name.
        let name = |text| if after.elections.main.as_ref() == Some(lease) { text } else { format!("{lease}: {text}") };
        let texts = handover(before, election).into_iter().chain(leadership_message(before, election));
        news.extend(texts.map(|text| (EventKind::Lease, name(text))));
    }
    addresses(&mut news, "bound", after.served.bound.difference(&before.served.bound));
    for (key, peer) in &after.peers {
        peer_events(&mut news, key, before.peers.get(key), peer);
    }
    for (key, _) in before.peers.iter().filter(|(key, _)| !after.peers.contains_key(key)) {
        news.push((EventKind::Peer, format!("peer {key} removed")));
    }
    let remarks = &after.served.told.remarks;
    let new = remarks.iter().filter(|(vip, remark)| before.served.told.remarks.get(vip) != Some(remark));
    news.extend(new.map(|(vip, remark)| (EventKind::Address, format!("{}: {remark}", vip.address()))));
    addresses(&mut news, "unbound", before.served.bound.difference(&after.served.bound));
    news
}

fn drains(before: &Drains, after: &Drains) -> Option<String> {
    let text = match (before.is_wanted(), after.is_wanted()) {
        (false, true) if after.by_hand.is_some() => "drained manually",
        (false, true) => "drained because the node is cordoned",
        (true, false) => "undrained",
        _ => return None,
    };
    Some(text.to_owned())
}

pub(crate) fn fitness(before: &Condition, after: &Condition) -> Option<String> {
    let reason = &after.reason;
    match after.fitness {
        _ if before.fitness == after.fitness => None,
        Fitness::Fit => Some("this node is healthy".to_owned()),
        Fitness::Unheard => Some(format!("this node is degraded and yields to any healthy node: {reason}")),
        Fitness::Unfit => Some(format!("this node is unhealthy: {reason}")),
        // The first two are initial states, and a drain has its own event.
        Fitness::Unknown | Fitness::Starting | Fitness::Drained => None,
    }
}

fn handover(before: &ElectionState, after: &ElectionState) -> Option<String> {
    let successor = |election: &ElectionState| match &election.leadership {
        Leadership::Held { successor, .. } => successor.clone(),
        Leadership::Follower { .. } => None,
    };
    if let Some(to) = successor(after).filter(|to| successor(before).as_ref() != Some(to)) {
        return Some(format!("{to} acquired the lease; announcing until it takes over"));
    }
    let to = after.history.offered_to.as_ref().filter(|_| after.history.offered_to != before.history.offered_to);
    to.map(|to| format!("offered the lease to {to}"))
}

pub(crate) fn leadership_message(before: &ElectionState, after: &ElectionState) -> Option<String> {
    let History { taken_from, lost, .. } = &after.history;
    match (&before.leadership, &after.leadership) {
        (Leadership::Held { term: former, .. }, Leadership::Held { term, .. }) if former == term => None,
        (_, Leadership::Held { term, .. }) => {
            let offered = taken_from.as_ref().map(|from| format!(": handover from {from}")).unwrap_or_default();
            Some(format!("became the leader, term {term}{offered}"))
        }
        (Leadership::Held { .. }, Leadership::Follower { holder, .. }) => {
            let who = || match holder {
                Some(holder) => format!("{holder} holds it"),
                None => "no known leader".to_owned(),
            };
            Some(format!("lost the lease: {}", lost.clone().unwrap_or_else(who)))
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

fn addresses<'a>(news: &mut Vec<(EventKind, String)>, what: &str, vips: impl Iterator<Item = &'a Vip>) {
    let vips: Vec<String> = vips.map(|vip| vip.address().to_string()).collect();
    news.extend(summarize(&vips).map(|vips| (EventKind::Address, format!("{what} {vips}"))));
}

/// The session-down and session-up messages. Both can occur between two snapshots.
pub(crate) fn session(
    key: &PeerKey,
    before: Option<&PeerStatus>,
    after: &PeerStatus,
) -> (Option<String>, Option<String>) {
    let down = after.last_down.as_ref().filter(|down| before.and_then(|peer| peer.last_down.as_ref()) != Some(down));
    let down = down.map(|Said { text, .. }| format!("the session with {key} went down: {text}"));
    let what = if after.established() { "came up" } else { "flapped" };
    let is_up = after.established_count != before.map_or(0, |peer| peer.established_count);
    (down, is_up.then(|| format!("the session with {key} {what}")))
}

fn peer_events(news: &mut Vec<(EventKind, String)>, key: &PeerKey, before: Option<&PeerStatus>, after: &PeerStatus) {
    let (down, up) = session(key, before, after);
    let is_down = down.is_some();
    news.extend(down.into_iter().chain(up).map(|text| (EventKind::Peer, text)));
    // The routes in `of` that are missing from `not`.
    let routes = |of: Option<&PeerStatus>, not: Option<&PeerStatus>| -> Vec<String> {
        let has = |peer: Option<&PeerStatus>, route| peer.is_some_and(|peer| peer.announced.contains_key(route));
        let all = of.into_iter().flat_map(|peer| peer.announced.keys());
        all.filter(|route| !has(not, *route)).map(IpNetwork::to_string).collect()
    };
    news.extend(
        summarize(&routes(Some(after), before))
            .map(|messages| (EventKind::Route, format!("announced {messages} to {key}"))),
    );
    // A session-down event already implies the withdrawals.
    let withdrawn = if is_down { Vec::new() } else { routes(before, Some(after)) };
    news.extend(summarize(&withdrawn).map(|routes| (EventKind::Route, format!("withdrew {routes} from {key}"))));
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
    use std::time::Duration;

    use super::*;
    use crate::ownership::drain::Hand;
    use crate::ownership::election::groups::Elections;
    use crate::protocols::bgp::Advertised;
    use crate::protocols::bgp::fsm::StateName;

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

    fn elected(leadership: Leadership, history: History) -> Snapshot {
        let all = [(lease(), ElectionState { leadership, history, ..ElectionState::default() })].into();
        Snapshot { elections: Elections { are_on: true, main: Some(lease()), all }, ..Snapshot::empty(at(0)) }
    }

    fn follows(holder: Option<&str>) -> Leadership {
        Leadership::Follower { holder: holder.map(str::to_owned), standby_until: None }
    }

    fn holds(term: u64, successor: Option<&str>) -> Leadership {
        Leadership::Held { until: at(9), term, prepend: 0, successor: successor.map(str::to_owned) }
    }

    fn follower(holder: Option<&str>) -> Snapshot {
        elected(follows(holder), History::default())
    }

    fn session(count: u64, down: Option<&str>, routes: &[u8]) -> PeerStatus {
        let mut status = PeerStatus::unknown(at(0), false);
        status.state = if routes.is_empty() { StateName::Idle } else { StateName::Established };
        status.established_count = count;
        status.last_down = down.map(|text| Said { at: at(count), text: text.to_owned() });
        let route = |last: &u8| (vip(*last).network(), Advertised { since: at(count), term: None });
        status.announced = routes.iter().map(route).collect();
        status
    }

    fn with(session: PeerStatus) -> Snapshot {
        Snapshot { peers: [(key(), session)].into(), ..Snapshot::empty(at(0)) }
    }

    fn messages(before: &Snapshot, after: &Snapshot) -> Vec<String> {
        news(before, after).into_iter().map(|(_, text)| text).collect()
    }

    #[test]
    fn a_take_over_is_told_in_its_order() {
        let mut after = elected(holds(7, None), History::default());
        after.served.bound = [vip(1)].into();
        after.peers = [(key(), session(1, None, &[1]))].into();
        assert_eq!(
            news(&follower(Some("n2")), &after),
            [
                (EventKind::Lease, "became the leader, term 7".to_owned()),
                (EventKind::Address, "bound 192.0.2.1".to_owned()),
                (EventKind::Peer, "the session with 10.77.0.1:179 came up".to_owned()),
                (EventKind::Route, "announced 192.0.2.1/32 to 10.77.0.1:179".to_owned()),
            ]
        );
        assert_eq!(news(&after, &after), []);
    }

    #[test]
    fn who_holds_the_lease_is_told_when_it_changes() {
        let held = |term| elected(holds(term, None), History::default());
        assert_eq!(messages(&held(7), &held(9)), ["became the leader, term 9"]);
        assert_eq!(messages(&held(7), &follower(Some("n2"))), ["lost the lease: n2 holds it"]);
        assert_eq!(messages(&held(7), &follower(None)), ["lost the lease: no known leader"]);
        assert_eq!(messages(&follower(None), &follower(Some("n2"))), ["n2 holds the lease"]);
        assert_eq!(messages(&follower(Some("n2")), &follower(None)), ["the lease has no known holder"]);
        assert_eq!(messages(&follower(None), &follower(None)), Vec::<String>::new());
    }

    #[test]
    fn another_lease_is_told_by_its_name() {
        let (mut before, mut after) = (follower(None), follower(None));
        before.elections.all.insert(ObjectName::new("kube-system", "other"), ElectionState::default());
        let election = ElectionState { leadership: holds(8, None), ..ElectionState::default() };
        after.elections.all.insert(ObjectName::new("kube-system", "other"), election);
        assert_eq!(messages(&before, &after), ["kube-system/other: became the leader, term 8"]);
    }

    #[test]
    fn a_handover_is_told_step_by_step() {
        let n2 = || Some("n2".to_owned());
        let snapshots = [
            elected(follows(Some("n3")), History::default()),
            elected(holds(7, None), History { taken_from: Some("n3".to_owned()), ..History::default() }),
            elected(holds(7, None), History { offered_to: n2(), ..History::default() }),
            elected(holds(7, Some("n2")), History::default()),
            elected(follows(Some("n2")), History { lost: Some("n2 speaks now".to_owned()), ..History::default() }),
        ];
        let news: Vec<String> = snapshots.windows(2).flat_map(|pair| messages(&pair[0], &pair[1])).collect();
        let expected = [
            "became the leader, term 7: handover from n3",
            "offered the lease to n2",
            "n2 acquired the lease; announcing until it takes over",
            "lost the lease: n2 speaks now",
        ];
        assert_eq!(news, expected);
    }

    #[test]
    fn a_session_takes_its_routes_with_it() {
        let (up, down) = (session(1, None, &[1]), session(1, Some("reset"), &[]));
        assert_eq!(messages(&with(up.clone()), &with(down)), ["the session with 10.77.0.1:179 went down: reset"]);
        // Down and up again before anybody looked.
        assert_eq!(
            messages(&with(up.clone()), &with(session(2, Some("reset"), &[1]))),
            ["the session with 10.77.0.1:179 went down: reset", "the session with 10.77.0.1:179 came up"]
        );
        let withdrawn = session(1, None, &[]);
        assert_eq!(messages(&with(up), &with(withdrawn)), ["withdrew 192.0.2.1/32 from 10.77.0.1:179"]);
    }

    #[test]
    fn many_are_counted() {
        let bound = |count: u8| {
            let mut snapshot = Snapshot::empty(at(0));
            snapshot.served.bound = (1..=count).map(vip).collect();
            snapshot
        };
        assert_eq!(messages(&bound(0), &bound(3)), ["bound 192.0.2.1, 192.0.2.2, 192.0.2.3"]);
        assert_eq!(messages(&bound(4), &bound(0)), ["unbound 192.0.2.1 and 3 more"]);
    }

    #[test]
    fn fitness_is_told_with_its_reason() {
        let snapshot = |fitness, reason: &str| Snapshot {
            condition: Condition { fitness, reason: reason.to_owned(), ..Condition::default() },
            ..Snapshot::empty(at(0))
        };
        let unknown = Snapshot::empty(at(0));
        assert_eq!(messages(&unknown, &snapshot(Fitness::Fit, "")), ["this node is healthy"]);
        assert_eq!(messages(&unknown, &snapshot(Fitness::Unfit, "503")), ["this node is unhealthy: 503"]);
        assert_eq!(
            messages(&snapshot(Fitness::Unfit, "503"), &snapshot(Fitness::Unfit, "timeout")),
            Vec::<String>::new()
        );
        assert_eq!(
            messages(&snapshot(Fitness::Fit, ""), &snapshot(Fitness::Unheard, "no session is up")),
            ["this node is degraded and yields to any healthy node: no session is up"]
        );
    }

    #[test]
    fn a_drain_is_told_once() {
        let snapshot = |by_hand, cordoned| Snapshot {
            drains: Drains { by_hand, cordoned, since: Some(at(0)), is_carried_out: false },
            ..Snapshot::empty(at(0))
        };
        let (none, manual) = (snapshot(None, false), snapshot(Some(Hand { persistent: false }), false));
        assert_eq!(messages(&none, &manual), ["drained manually"]);
        assert_eq!(messages(&manual, &snapshot(Some(Hand { persistent: true }), true)), Vec::<String>::new());
        assert_eq!(messages(&none, &snapshot(None, true)), ["drained because the node is cordoned"]);
        assert_eq!(messages(&manual, &none), ["undrained"]);
    }
}
