use super::*;
use crate::election::record::{MicroTime, Record, Version};
use vipcast_base::call::{CallError, Rejection};
use vipcast_base::time::Until;
use vipcast_base::vip::Preference;
use vipcast_settings::Priority;

/// A healthy node, and the time.
struct Node {
    participant: Participant,
    at: Moment,
    peering: Option<Peering>,
}

impl Node {
    fn new() -> Self {
        Self::named("n1", "n1/a")
    }

    fn named(name: &str, instance: &str) -> Self {
        let config = LeaseConfig {
            name: "lock".to_owned(),
            namespace: "ns".to_owned(),
            duration: Duration::from_secs(5),
            renew_deadline: Duration::from_secs(3),
            retry_period: Duration::from_secs(1),
        };
        let at = Moment { now: Instant::from_boot(Duration::from_secs(100)), wall: MicroTime(0) };
        let policy = Policy { priority: Some(100), ..Policy::plain(name, &config) };
        let mut participant = Participant::new(config, name, instance.to_owned(), Fence::default(), policy);
        participant.elector_mut().observe(at, Situation { health: NodeHealth::Healthy, ..Situation::default() });
        Self { participant, at, peering: None }
    }

    /// Advances the time until the next write, and answers reads with `stored`. Passes on what `respond` returns for
    /// the written record, and returns the rejection to log.
    fn write(
        &mut self,
        stored: Option<&Record>,
        respond: impl FnOnce(Record) -> Result<Record, CallError>,
    ) -> Option<String> {
        for _ in 0..100 {
            self.participant.elector_mut().handle_timeout(self.at);
            match self.participant.poll_action(self.at.now) {
                Some(Action::Get { attempt }) => {
                    let response = Response::of_read(attempt, self.at.now, Ok(stored.cloned()));
                    self.participant.handle_response(self.at, response);
                }
                Some(Action::Create { attempt, record } | Action::Update { attempt, record }) => {
                    let response = Response::of_write(attempt, self.at.now, record.is_new(), respond(record));
                    return self.participant.handle_response(self.at, response).map(str::to_owned);
                }
                Some(Action::Report(_)) => {}
                None => self.at.now = self.participant.next_deadline(self.at.now).unwrap(),
            }
        }
        panic!("the elector sends no write");
    }

    /// Creates the Lease, and returns it as stored.
    fn acquire(&mut self) -> Record {
        let mut stored = Record::default();
        self.write(None, |record| {
            stored = Record { version: Version("1".to_owned()), uid: "u".to_owned(), ..record };
            Ok(stored.clone())
        });
        stored
    }

    /// Observes a healthy rival with this priority. Returns the actions.
    fn observe(&mut self, priority: Priority, announced: Option<u64>) -> Vec<Action> {
        let healthy = Condition { health: NodeHealth::Healthy, ..Condition::default() };
        self.observe_conditions(&healthy, &healthy, priority, announced)
    }

    fn observe_conditions(
        &mut self,
        own: &Condition,
        theirs: &Condition,
        priority: Priority,
        announced: Option<u64>,
    ) -> Vec<Action> {
        let candidate = Candidate { node: "n2".to_owned(), instance: "n2/b".to_owned() };
        let rival = Rival {
            instance: candidate.instance.clone(),
            contact: None,
            peering: None,
            withdrawn: [].into(),
            health: theirs.health,
            impairment: theirs.impairment,
            sessions: theirs.established_sessions,
            priority,
            written_at: Some(self.at.now),
            is_current_at_own_fault: false,
        };
        let healthy = if theirs.health == NodeHealth::Healthy { vec![candidate.clone()] } else { Vec::new() };
        let observation = Observation {
            condition: own,
            is_worker: false,
            refused_at: None,
            has_other_servers: true,
            rivals: &Rivals::from([(candidate.node.clone(), rival)]),
            others: &OtherCandidates { healthy, ..OtherCandidates::default() },
            evidence: Arc::default(),
            peering: self.peering.as_ref(),
            is_synced: false,
            stale: Duration::ZERO,
            is_withdrawn: false,
            announced,
            survey: None,
        };
        self.participant.observe(self.at, &observation);
        std::iter::from_fn(|| self.participant.poll_action(self.at.now)).collect()
    }

    /// Whether the heartbeats report a failing store, once the last failure is no longer new.
    fn reports_failing_store(&self) -> bool {
        self.participant.interest(self.at.now + Duration::from_secs(5)).is_store_failing
    }
}

fn rejected() -> CallError {
    CallError::Rejected(Rejection::Other { code: 400, reason: "BadRequest".to_owned(), message: "webhook".to_owned() })
}

/// A renewal and a fail-back are due at the moment of an observation, which reports the announcement and may lower the
/// rival's priority. The one request reflects both.
#[test]
fn an_observation_acts_on_none_of_the_previous_values() {
    let delay = Duration::from_secs(1);
    let priority = |value| Priority { value, failback: Some(delay) };
    for (new_priority, expected_offer) in [(200, Some("n2/b")), (50, None)] {
        let mut node = Node::new();
        let term = node.acquire().term().unwrap();
        node.at.now = node.at.now + Duration::from_millis(100);
        assert_eq!(node.observe(priority(200), None), [Action::Report(Event::BecameHolder { term })]);

        node.at.now = node.at.now + delay;
        let actions = node.observe(priority(new_priority), Some(term));
        let [Action::Update { record, .. }] = &actions[..] else { panic!("{actions:?}") };
        assert_eq!((record.offered_to(), record.is_unserved()), (expected_offer, false));
    }
}

#[test]
fn a_leader_waits_only_for_a_fault_that_the_follower_has_shared() {
    let condition = |health, established_sessions, impairment| Condition {
        health,
        established_sessions,
        impairment,
        ..Condition::default()
    };
    let up = condition(NodeHealth::Healthy, 1, None);
    let no_session = condition(NodeHealth::Disconnected, 0, Some(HealthImpairment::Degraded));
    let no_link = condition(NodeHealth::Disconnected, 0, None);
    let no_server = condition(NodeHealth::Unhealthy, 1, Some(HealthImpairment::CheckFailed));
    for (own, theirs, grace_seconds) in [
        (&no_server, &no_session, None),
        (&no_server, &no_server, Some(5)),
        (&no_server, &no_link, Some(5)),
        (&no_session, &no_session, Some(12)),
    ] {
        let mut node = Node::new();
        for (own, theirs) in [(&up, &up), (own, theirs), (own, &up)] {
            node.at.now = node.at.now + Duration::from_secs(1);
            node.observe_conditions(own, theirs, Priority::default(), None);
        }
        let expected = grace_seconds.map(|seconds| node.at.now + Duration::from_secs(seconds));
        assert_eq!(node.participant.elector().situation().grace_until, expected, "{own:?} {theirs:?}");
    }
}

#[test]
fn a_higher_priority_does_not_count_if_a_handover_would_lose_an_address_family() {
    let complete = Condition { health: NodeHealth::Healthy, ..Condition::default() };
    let lacking = Condition { impairment: Some(HealthImpairment::MissingFamily), ..complete.clone() };
    let preferred = Priority { value: 200, failback: Some(Duration::from_secs(1)) };
    // How many candidates claim first, and whether this node would fail back.
    for (own, theirs, expected) in [
        (&complete, &complete, (1, true)),
        (&complete, &lacking, (0, false)),
        (&lacking, &complete, (1, true)),
        (&lacking, &lacking, (1, true)),
    ] {
        let mut node = Node::new();
        let acquired_at = node.at.now;
        node.at.now = acquired_at + Duration::from_secs(1);
        node.observe_conditions(own, theirs, preferred, None);
        let ranking = &node.participant.elector().situation().ranking;
        let outcome = (ranking.count_ahead(None), ranking.failback(acquired_at).is_some());
        assert_eq!(outcome, expected, "{own:?} {theirs:?}");
    }
}

#[test]
fn a_new_lease_is_marked_as_unserved() {
    assert!(Node::new().acquire().is_unserved());
}

#[test]
fn a_store_that_rejects_renewals_is_not_reported_as_failing() {
    let unavailable = CallError::unavailable("timed out");
    let denied = CallError::forbidden("forbidden");
    for (error, expected) in [(unavailable, true), (denied, true), (rejected(), false)] {
        let mut node = Node::new();
        let stored = node.acquire();
        node.write(Some(&stored), |_| Err(error));
        assert_eq!(node.reports_failing_store(), expected);
    }
}

#[test]
fn a_rejection_is_returned_for_the_log_and_kept_for_the_status() {
    let mut node = Node::new();
    let stored = node.acquire();
    assert_eq!(node.write(Some(&stored), |_| Err(rejected())), Some(rejected().to_string()));
    let cause = node.participant.failure().map(FailedCall::cause);
    assert_eq!(cause, Some(format!("the last update failed: {}", rejected()).into()));
}

#[test]
fn a_route_is_withdrawn_once_it_is_replaced_or_its_vips_are_gone() {
    let at = |seconds| Instant::from_boot(Duration::from_secs(seconds));
    let preference = Preference::worst(0);
    let grant = |term| Grant::Advertise { until: Until::At(at(5)), term, tenure: Tenure::Settled, preference };
    for (now, grant, are_vips_gone, expected) in [
        (4, grant(None), false, true),
        (4, grant(Some(1)), true, false),
        (6, grant(Some(1)), false, false),
        (6, grant(Some(1)), true, true),
        (4, Grant::UNKNOWN, false, false),
    ] {
        assert_eq!(is_route_withdrawn(at(now), grant, || are_vips_gone), expected, "{grant:?} at {now}");
    }
}

/// The record with which the leader n1 offers or releases the lease after `cause`.
fn departure(cause: impl FnOnce(&mut Node) -> Vec<Action>) -> Record {
    let mut leader = Node::new();
    let mut stored = leader.acquire();
    leader.observe(Priority::default(), stored.term());
    if let Some(Action::Update { attempt, record }) = cause(&mut leader).pop() {
        stored = Record { version: Version("2".to_owned()), ..record };
        let response = Response::of_write(attempt, leader.at.now, false, Ok(stored.clone()));
        leader.participant.handle_response(leader.at, response);
    }
    for version in 3..100 {
        if stored.offered_to().is_some() || stored.spec.holder().is_none() {
            return stored;
        }
        let previous = stored.clone();
        leader.write(Some(&previous), |record| {
            stored = Record { version: Version(version.to_string()), ..record };
            Ok(stored.clone())
        });
    }
    panic!("the leader keeps the lease");
}

/// What n2 reports once it has acquired the lease that is `stored`.
fn transition_from(stored: Option<&Record>) -> String {
    let mut node = Node::named("n2", "n2/b");
    node.write(stored, |record| Ok(Record { version: Version("200".to_owned()), ..record }));
    while node.participant.poll_action(node.at.now).is_some() {}
    node.participant.history().transition.as_ref().unwrap().to_string()
}

/// Whether n2 accepts `offer` when it first sees it with this impairment.
fn accepts(offer: &Record, impairment: Option<HealthImpairment>) -> bool {
    let mut node = Node::named("n2", "n2/b");
    let situation = Situation { health: NodeHealth::Healthy, impairment, ..Situation::default() };
    node.participant.elector_mut().observe(node.at, situation);
    let seen_at = node.at.now;
    node.write(Some(offer), |record| Ok(Record { version: Version("200".to_owned()), ..record }));
    // Otherwise its first write is a claim, after the lease has expired.
    node.at.now == seen_at
}

#[test]
fn a_node_that_has_just_lost_its_session_declines_only_if_the_leader_has_the_same_fault() {
    let healthy = Condition { health: NodeHealth::Healthy, established_sessions: 1, ..Condition::default() };
    let offer_of = |health, impairment, established_sessions, stops: bool| {
        let own = Condition { health, impairment, established_sessions, ..Condition::default() };
        departure(|node| {
            node.peering = Some(Peering::default());
            if stops {
                node.participant.elector_mut().hand_over(node.at);
            }
            node.observe_conditions(&own, &healthy, Priority::default(), None)
        })
    };
    let degraded = Some(HealthImpairment::Degraded);
    let no_session = offer_of(NodeHealth::Disconnected, degraded, 0, false);
    let mut without_note = no_session.clone();
    Departure::write(&mut without_note, "n1", None, false);

    for (cause, offer, expected) in [
        ("no session", no_session, false),
        ("no session, in an older release", without_note, true),
        ("no carrier", offer_of(NodeHealth::Disconnected, None, 0, false), true),
        ("a VIP is not bound", offer_of(NodeHealth::Disconnected, degraded, 1, false), true),
        ("drain", offer_of(NodeHealth::Drained, None, 0, false), true),
        ("failed check", offer_of(NodeHealth::Unhealthy, Some(HealthImpairment::CheckFailed), 0, false), true),
        ("stop without a session", offer_of(NodeHealth::Disconnected, degraded, 0, true), true),
    ] {
        assert_eq!(offer.offered_to(), Some("n2/b"), "{cause}");
        assert_eq!(accepts(&offer, Some(HealthImpairment::LostSession)), expected, "{cause}");
        assert!(accepts(&offer, None), "{cause}");
        assert!(accepts(&offer, Some(HealthImpairment::MissingFamily)), "{cause}");
    }
}

#[test]
fn a_new_leader_knows_the_former_holder_and_the_reason() {
    let healthy = Condition { health: NodeHealth::Healthy, ..Condition::default() };
    for (health, reason, expected) in [
        (NodeHealth::Drained, "drained by the operator", "handover from n1 (drained by the operator)"),
        (NodeHealth::Unhealthy, "HTTP 503", "handover from n1 (unhealthy: HTTP 503)"),
        (NodeHealth::Disconnected, "no carrier", "handover from n1 (degraded: no carrier)"),
    ] {
        let own = Condition { health, reason: reason.to_owned(), ..Condition::default() };
        let offer = departure(|node| node.observe_conditions(&own, &healthy, Priority::default(), None));
        assert_eq!(transition_from(Some(&offer)), expected);
    }

    let preferred = Priority { value: 200, failback: Some(Duration::from_secs(1)) };
    let offer = departure(|node| {
        node.at.now = node.at.now + Duration::from_millis(100);
        node.observe(preferred, None);
        node.at.now = node.at.now + Duration::from_secs(1);
        node.observe(preferred, None)
    });
    assert_eq!(transition_from(Some(&offer)), "handover from n1 (fail-back to a higher priority)");

    let offer = departure(|node| {
        node.participant.elector_mut().hand_over(node.at);
        Vec::new()
    });
    assert_eq!(transition_from(Some(&offer)), "handover from n1 (vipcast is shutting down)");
    let release = departure(|node| {
        node.participant.elector_mut().release(node.at);
        Vec::new()
    });
    assert_eq!(transition_from(Some(&release)), "released by n1 (it no longer takes part in the election)");

    assert_eq!(transition_from(None), "the lease is new");
    let abandoned = Node::new().acquire();
    assert_eq!(transition_from(Some(&abandoned)), "takeover from n1 (it did not renew the lease in time)");
}
