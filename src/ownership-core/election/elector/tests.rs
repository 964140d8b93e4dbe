//! Transcripts of the elector: each input, and all actions that it causes.

mod fencing;
mod handover;
mod holding;
mod leaving;
mod observing;
mod sharing;
mod yielding;

use std::time::Duration;

use super::*;
use crate::election::record::{ACKNOWLEDGED, FROM, INSTANCE, LAST_TERM, MicroTime, OFFER, RESUMED, Spec, TERM};
use crate::election::{Candidate, Leadership, OtherCandidates};
use vipcast_base::vip::{FenceAttributes, HealthImpairment};

/// The wall clock, in seconds, when the virtual clock starts.
const EPOCH: u64 = 1_700_000_000;

/// Healthy candidates.
fn healthy_candidates(candidates: &[Candidate]) -> OtherCandidates {
    OtherCandidates { healthy: candidates.to_vec(), ..OtherCandidates::default() }
}

fn ms(ms: u64) -> Instant {
    Instant::from_boot(Duration::from_millis(ms))
}

fn wall(at: u64) -> MicroTime {
    MicroTime(i64::try_from(EPOCH * 1_000_000 + at * 1_000).unwrap())
}

fn at(at: u64) -> Moment {
    Moment { now: ms(at), wall: wall(at) }
}

fn version(n: u64) -> Version {
    Version(n.to_string())
}

fn config() -> LeaseConfig {
    LeaseConfig {
        name: "plndr-cp-lock".to_owned(),
        namespace: "kube-system".to_owned(),
        duration: Duration::from_secs(15),
        renew_deadline: Duration::from_secs(8),
        retry_period: Duration::from_secs(2),
    }
}

fn elector() -> Elector {
    elector_with(config())
}

fn elector_with(config: LeaseConfig) -> Elector {
    let mut elector = Elector::new(config, "Node-A", "a1".to_owned(), Fence::default(), ElectorPolicy::default());
    elector.situation.health = NodeHealth::Healthy;
    elector
}

/// Observations in which one value changes.
impl Elector {
    fn set_health(&mut self, at: Moment, health: NodeHealth) {
        self.observe(at, Situation { health, ..self.situation.clone() });
    }

    fn set_candidates(&mut self, at: Moment, others: OtherCandidates) {
        self.observe(at, Situation { others, ..self.situation.clone() });
    }

    fn record_announcement(&mut self, at: Moment, term: u64) {
        self.observe(at, Situation { announced: Some(term), ..self.situation.clone() });
    }

    fn record_withdrawal(&mut self, at: Moment) {
        self.observe(at, Situation { is_withdrawn: true, ..self.situation.clone() });
    }
}

/// A record as client-go or another vipcast writes it.
fn record(v: u64, holder: &str, seconds: i32, renewed: u64) -> Record {
    Record {
        version: version(v),
        spec: Spec {
            holder: Some(holder.to_owned()),
            duration_seconds: Some(seconds),
            acquire_time: Some(wall(0)),
            renew_time: Some(wall(renewed)),
            transitions: Some(3),
            ..Spec::default()
        },
        ..Record::default()
    }
}

fn marked(mut record: Record, instance: &str, term: u64) -> Record {
    record.annotations.insert(INSTANCE.to_owned(), instance.to_owned());
    record.annotations.insert(TERM.to_owned(), term.to_string());
    record
}

/// A record as this process writes it.
fn ours(v: u64, term: u64, acquired: u64, renewed: u64, transitions: i32) -> Record {
    let mut record = marked(record(v, "node-a", 15, renewed), "a1", term);
    record.spec.acquire_time = Some(wall(acquired));
    record.spec.transitions = Some(transitions);
    record
}

/// A claim that resumes a previous process's lease.
fn resumed(mut record: Record) -> Record {
    record.annotations.insert(RESUMED.to_owned(), "a1".to_owned());
    record
}

fn created(record: Record) -> Record {
    Record { version: Version::default(), ..record }
}

fn with_version(record: Record, v: u64) -> Record {
    Record { version: version(v), ..record }
}

fn watch_event(record: Record) -> Input {
    Input::Watched { version: record.version.clone(), record: Some(record) }
}

fn deletion(v: u64) -> Input {
    Input::Watched { version: version(v), record: None }
}

fn read_response(attempt: u64, record: Option<Record>) -> Input {
    Input::Read { attempt: Attempt(attempt), result: Ok(record) }
}

fn write_response(attempt: u64, record: Record) -> Input {
    Input::Written { attempt: Attempt(attempt), result: Ok(record) }
}

fn rejected(attempt: u64, error: WriteError) -> Input {
    Input::Written { attempt: Attempt(attempt), result: Err(error) }
}

fn failed(attempt: u64) -> Input {
    rejected(attempt, WriteError::Failed("no answer".to_owned()))
}

fn get(attempt: u64) -> Action {
    Action::Get { attempt: Attempt(attempt) }
}

fn create(attempt: u64, record: Record) -> Action {
    Action::Create { attempt: Attempt(attempt), record: created(record) }
}

fn update(attempt: u64, record: Record) -> Action {
    Action::Update { attempt: Attempt(attempt), record }
}

fn report(event: Event) -> Action {
    Action::Report(event)
}

fn actions(elector: &mut Elector) -> Vec<Action> {
    std::iter::from_fn(|| elector.poll_action()).collect()
}

fn handle(elector: &mut Elector, when: u64, input: Input) -> Vec<Action> {
    elector.handle(at(when), input);
    actions(elector)
}

fn timeout(elector: &mut Elector, when: u64) -> Vec<Action> {
    elector.handle_timeout(at(when));
    actions(elector)
}

/// A follower of `holder`, whose lease expires at `until`.
fn follower(holder: &str, until: u64) -> Leadership {
    Leadership::Follower { holder: Some(holder.to_owned()), standby_until: Some(ms(until + 2000)) }
}

/// A follower of another process on this node.
fn follower_of_duplicate() -> Leadership {
    Leadership::Follower { holder: Some("node-a".to_owned()), standby_until: None }
}

fn no_leader() -> Leadership {
    Leadership::UNKNOWN
}

fn held(until: u64, term: u64) -> Leadership {
    Leadership::Held { until: ms(until), term, attributes: FenceAttributes::BEST, successor: None }
}

/// A holder since 1.0 s, object version 10, transitions 0; the write was sent at 1.0 s and answered at 1.2 s.
fn holder() -> Elector {
    let mut e = elector();
    assert_eq!(timeout(&mut e, 900), [get(1)]);
    let claim = ours(10, EPOCH + 1, 1000, 1000, 0);
    assert_eq!(handle(&mut e, 1000, read_response(1, None)), [create(2, claim.clone())]);
    let became = report(Event::BecameHolder { term: EPOCH + 1 });
    assert_eq!(handle(&mut e, 1200, write_response(2, claim)), [became]);
    e
}
