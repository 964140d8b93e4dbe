use super::*;
use crate::paxos::replica::MAX_CLOCK_LEAD_MICROS;

const MEMBERS: usize = 3;
const PROCESS: u64 = 1;
const WALL: u64 = 100;
const OTHER_BALLOT: Ballot = Ballot { round: 500, by: 2 };
const OWN: Versioned<char> = Versioned { number: 1, value: 'o' };
const FOREIGN: Versioned<char> = Versioned { number: 2, value: 'f' };

fn at(millis: u64) -> Instant {
    Instant::from_boot(Duration::from_millis(millis))
}

const fn ballot(round: u64) -> Ballot {
    Ballot { round, by: PROCESS }
}

fn broadcast(request: Request<char>) -> Action<char> {
    Action::Broadcast(MemberRequest::Paxos("a".to_owned(), request))
}

fn failure(error: ProposalError) -> Action<char> {
    Action::Finish { announcements: Vec::new(), result: Err(error) }
}

fn success(ballot: Ballot, value: Versioned<char>) -> Action<char> {
    let announcements = vec![MemberRequest::Learn("a".to_owned(), ballot, value.clone())];
    Action::Finish { announcements, result: Ok(Some(value)) }
}

/// A proposal on a member whose clocks stand still, and whose random numbers give the shortest delays.
struct Bench {
    replica: Replica<char>,
    proposal: Proposal<char>,
    host: HostInputs,
}

impl Bench {
    /// The creation of the register with [`OWN`], limited to one second.
    fn creation() -> Self {
        let operation = Operation::Replace(None, OWN);
        let (proposal, first) = Proposal::new(at(0), MEMBERS, "a".to_owned(), operation, Duration::from_secs(1));
        assert_eq!(first, Action::AttemptAt(at(0)));
        let mut replica = Replica::new(MEMBERS, PROCESS, false, true);
        replica.start_voting(Vec::new());
        Self { replica, proposal, host: HostInputs { now: at(0), wall_micros: WALL, random: 0 } }
    }

    /// The completion of [`FOREIGN`], which this member has accepted.
    fn completion() -> Self {
        let mut bench = Self::creation();
        bench.replica.handle(WALL, MemberRequest::Paxos("a".to_owned(), Request::Accept(OTHER_BALLOT, FOREIGN)));
        let accepted = Write { name: "a".to_owned(), ballot: OTHER_BALLOT, value: FOREIGN };
        let (proposal, first) = Proposal::completion(at(0), MEMBERS, accepted);
        assert_eq!(first, Action::AttemptAt(at(200)));
        Self { proposal, ..bench }
    }

    fn start(&mut self) -> Action<char> {
        self.proposal.start_attempt(&mut self.replica, self.host)
    }

    fn reply(&mut self, reply: Reply<char>) -> Option<Action<char>> {
        self.proposal.handle_response(&mut self.replica, self.host, MemberResponse::Reply(reply))
    }

    fn majority_replies(&mut self, reply: Reply<char>) -> Action<char> {
        assert_eq!(self.reply(reply.clone()), None);
        self.reply(reply).unwrap()
    }

    fn end(&mut self) -> Action<char> {
        self.proposal.handle_end_of_responses(&self.replica, self.host)
    }
}

#[test]
fn a_write_is_announced_once_a_majority_has_accepted_it() {
    let mut bench = Bench::creation();
    assert_eq!(bench.start(), broadcast(Request::Prepare(ballot(101))));
    assert_eq!(bench.majority_replies(Reply::Current(None)), broadcast(Request::Accept(ballot(101), OWN)));
    assert_eq!(bench.majority_replies(Reply::Accepted), success(ballot(101), OWN));
}

#[test]
fn a_mismatch_is_certain_if_no_attempt_has_sent_the_value() {
    let mut bench = Bench::creation();
    bench.start();
    assert_eq!(bench.reply(Reply::Promised(OTHER_BALLOT)), Some(Action::AttemptAt(at(5))));
    assert_eq!(bench.start(), broadcast(Request::Prepare(ballot(501))));
    assert_eq!(bench.majority_replies(Reply::Current(Some((OTHER_BALLOT, FOREIGN)))), failure(ProposalError::Mismatch));
}

#[test]
fn a_mismatch_is_uncertain_if_an_earlier_attempt_has_sent_the_value() {
    let mut bench = Bench::creation();
    bench.start();
    assert_eq!(bench.majority_replies(Reply::Current(None)), broadcast(Request::Accept(ballot(101), OWN)));
    assert_eq!(bench.end(), Action::AttemptAt(at(5)));
    bench.start();
    let replaced = Reply::Current(Some((OTHER_BALLOT, FOREIGN)));
    assert_eq!(bench.majority_replies(replaced), failure(ProposalError::UncertainMismatch));
}

#[test]
fn the_delay_doubles_three_times_and_a_timeout_reports_the_last_error() {
    let mut bench = Bench::creation();
    for delay in [5, 10, 20, 40, 40] {
        bench.start();
        assert_eq!(bench.reply(Reply::Current(None)), None);
        assert_eq!(bench.proposal.handle_response(&mut bench.replica, bench.host, MemberResponse::Abstain), None);
        assert_eq!(bench.end(), Action::AttemptAt(at(delay)));
    }
    assert_eq!(bench.proposal.timeout_error(), ProposalError::NoMajority { needed: 2, members: 3, voting: 1 });
}

#[test]
fn promises_are_not_used_after_the_deadline() {
    let mut bench = Bench::creation();
    bench.start();
    bench.host.now = at(1000);
    assert_eq!(bench.majority_replies(Reply::Current(None)), Action::Expire);
}

#[test]
fn a_promise_from_the_far_future_preempts_only_if_a_majority_has_made_it() {
    let mut bench = Bench::creation();
    bench.start();
    let far_ahead = Ballot { round: WALL + MAX_CLOCK_LEAD_MICROS + 1, by: 2 };
    assert_eq!(bench.majority_replies(Reply::Promised(far_ahead)), Action::AttemptAt(at(5)));
    assert_eq!(bench.proposal.timeout_error(), ProposalError::Contended);
}

#[test]
fn a_completion_announces_a_value_that_a_majority_has_accepted() {
    let mut bench = Bench::completion();
    assert_eq!(bench.start(), broadcast(Request::Read));
    assert_eq!(bench.end(), Action::AttemptAt(at(200)));
    bench.start();
    assert_eq!(bench.majority_replies(Reply::Current(Some((OTHER_BALLOT, FOREIGN)))), success(OTHER_BALLOT, FOREIGN));
}

#[test]
fn a_completion_sends_nothing_once_the_value_is_learned() {
    let mut bench = Bench::completion();
    bench.replica.handle(WALL, MemberRequest::Learn("a".to_owned(), OTHER_BALLOT, FOREIGN));
    assert_eq!(bench.start(), Action::Finish { announcements: Vec::new(), result: Ok(None) });
}

#[test]
fn versions_follow_the_clock_and_always_rise() {
    assert_eq!([None, Some(7), Some(100)].map(|expected| next_version(expected, WALL)), [100, 100, 101]);
}
