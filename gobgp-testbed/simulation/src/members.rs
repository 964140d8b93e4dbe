//! The member election, in which nodes store the Lease with `paxos`. A member loses its state when its process exits,
//! and its messages suffer the same network faults as API requests.

use std::collections::BTreeMap;
use std::time::Duration;

use vipcast::election::elector::WriteError;
use vipcast::election::record::{Record, Version};
use vipcast::paxos::opening::{Greeting, State, founders};
use vipcast::paxos::{Acceptor, Ballot, Numbered, Proposer, Reply, Request as PaxosRequest, Step, Wish as Operation};
use vipcast::time::Instant;

use crate::Defect;
use crate::api::{Request, Response};
use crate::clock::Ms;
use crate::plan::NODES;
use crate::world::{Caller, Event, World};

/// The interval between checks whether all members are new.
const GREETING_INTERVAL: Ms = 250;
/// How long an attempt waits for a majority.
const ATTEMPT_TIMEOUT: Ms = 1000;
/// All members should learn an accepted value within this time.
const LEARN_TIMEOUT: Ms = 200;
/// The delay before a failed list is retried.
const RETRY_INTERVAL: Ms = 1000;
const MAJORITY: usize = NODES / 2 + 1;

/// A process's state as a member.
#[derive(Debug)]
pub(crate) struct Member {
    acceptor: Acceptor<Record>,
    state: State,
    /// When it starts to vote at the latest.
    opens: Instant,
    /// The processes that were new together with it at the last check.
    founders: Option<Vec<u64>>,
    /// The ballot of the last value that it knows a majority to have accepted.
    learned: Ballot,
    round: u64,
    proposals: BTreeMap<u64, Proposal>,
    /// The ID of the last proposal.
    last: u64,
}

impl Default for Member {
    fn default() -> Self {
        Self {
            acceptor: Acceptor::default(),
            state: State::New,
            opens: Instant::from_boot(Duration::ZERO),
            founders: None,
            learned: Ballot::default(),
            round: 0,
            proposals: BTreeMap::new(),
            last: 0,
        }
    }
}

impl Member {
    /// A member that knows a value may rely on it, and no longer counts as new.
    fn note_value(&mut self) {
        if self.state == State::New {
            self.state = State::Waiting;
        }
    }
}

/// A proposal in progress.
#[derive(Debug)]
struct Proposal {
    purpose: Purpose,
    operation: Operation<Record>,
    until: Instant,
    /// The number of the current request. Replies to earlier ones are ignored.
    request_number: u32,
    ballot: Ballot,
    proposer: Option<Proposer<Record>>,
    is_write: bool,
}

#[derive(Clone, Debug)]
enum Purpose {
    /// A request of the elector.
    Election(Caller, Request),
    /// The list with which a watch begins.
    List,
    /// Completes a write that another member began.
    Finish(Ballot, Numbered<Record>),
}

/// Identifies one request of one proposal of one process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestId {
    node: usize,
    incarnation: u32,
    proposal: u64,
    request_number: u32,
}

/// An event for a member.
#[derive(Debug)]
pub(crate) enum MemberEvent {
    Request(RequestId, PaxosRequest<Record>),
    Reply(RequestId, Reply<Record>),
    /// A majority has accepted this value.
    Learn(Ballot, Numbered<Record>),
    /// The member accepted this value a while ago, and should have learned it by now.
    LearnTimeout(Ballot, Numbered<Record>),
    /// Starts a proposal, or restarts it if this request is still unanswered.
    Attempt(u64, u32),
    CheckFounders,
}

/// The checker's view of all ballots.
#[derive(Debug, Default)]
pub(crate) struct Ballots {
    /// How many members accepted each.
    accepted: BTreeMap<Ballot, usize>,
    /// The highest ballot that a majority has accepted. A resumed member may accept an older one.
    highest: Ballot,
    /// The writer of each value, by number and process. Two writers whose clocks are behind can choose the same number.
    authors: BTreeMap<(u64, String), Caller>,
}

/// A unique ID for one process of a node.
fn process(node: usize, incarnation: u32) -> u64 {
    (u64::from(incarnation) << 8) | u64::try_from(node).unwrap_or(0)
}

/// Whether the members have lost `before`: the Lease was recreated, or a returning member brought back an older one.
pub(crate) fn is_forgotten(before: &Record, now: &Record) -> bool {
    before.uid != now.uid || before.term() > now.term()
}

/// The process that wrote a record.
fn author(record: &Record) -> String {
    record.instance().unwrap_or_default().to_owned()
}

/// The record as other nodes read it.
fn presented(Numbered { number, value }: Numbered<Record>) -> Record {
    Record { version: Version(number.to_string()), ..value }
}

impl World {
    /// Starts a process as a member.
    pub(crate) fn join(&mut self, node: usize) {
        // An address that a previous process left suggests that a lease may still be in force.
        let state = if self.defect == Some(Defect::MemberVotesAtOnce) {
            State::Open(Vec::new())
        } else if self.has_address(node) {
            State::Waiting
        } else {
            State::New
        };
        let host = &mut self.nodes[node];
        let opens = host.clock.now(self.now) + self.scenario.lease.duration;
        host.member = Member { state, opens, ..Member::default() };
        self.schedule_member_event(node, 0, MemberEvent::CheckFounders);
    }

    fn schedule_member_event(&mut self, node: usize, delay: Ms, event: MemberEvent) {
        let incarnation = self.nodes[node].incarnation;
        self.after(delay, Event::Member { node, incarnation, event: Box::new(event) });
    }

    /// Sends an event to another member over the network.
    fn send_member_event(&mut self, from: usize, to: usize, event: MemberEvent) {
        if from == to {
            return self.schedule_member_event(to, 0, event);
        }

        let now = self.now;
        let sender = self.nodes[from].api;
        let receiver = self.nodes[to].api;
        let host = &mut self.nodes[from];
        let is_degraded = now < sender.degraded_until;
        let is_lost = (now < sender.cut_until && !sender.requests_arrive)
            || now < receiver.cut_until
            || (is_degraded && host.random.chance(sender.lost));
        let late = if is_degraded && host.random.chance(sender.late) { ATTEMPT_TIMEOUT * 2 } else { 20 };
        let delay = 1 + host.random.below(late);
        if !is_lost && self.nodes[to].elector.is_some() {
            self.schedule_member_event(to, delay, event);
        }
    }

    pub(crate) fn member(&mut self, node: usize, incarnation: u32, event: MemberEvent) {
        if self.nodes[node].incarnation != incarnation || self.nodes[node].elector.is_none() {
            return;
        }
        match event {
            MemberEvent::Request(by, request) => self.vote(node, by, request),
            MemberEvent::Reply(to, reply) => self.count_reply(to, reply),
            MemberEvent::Learn(ballot, value) => self.learn(node, ballot, value),
            MemberEvent::LearnTimeout(ballot, value) if self.nodes[node].member.learned < ballot => {
                self.propose(node, Purpose::Finish(ballot, value), Operation::Read, LEARN_TIMEOUT * 10);
            }
            MemberEvent::LearnTimeout(..) => {}
            MemberEvent::Attempt(proposal, request_number) => self.attempt(node, proposal, request_number),
            MemberEvent::CheckFounders => self.check_founders(node),
        }
    }

    /// Starts to vote, or schedules another check.
    fn check_founders(&mut self, node: usize) {
        let mut others = Vec::new();
        let is_cut = self.now < self.nodes[node].api.cut_until;
        for (other, host) in self.nodes.iter().enumerate() {
            let answers = host.runs(self.now) && self.now >= host.api.cut_until;
            if other != node && answers && !is_cut {
                others.push(self.greeting(other));
            }
        }

        let own = self.greeting(node);
        let mut all = founders(&own, &others, NODES);
        if let Some(all) = &mut all {
            all.sort_unstable();
        }

        let host = &mut self.nodes[node];
        let is_sure = all.is_some() && all == host.member.founders;
        if is_sure || host.clock.now(self.now) >= host.member.opens {
            let founders = if is_sure { all.unwrap_or_default() } else { Vec::new() };
            host.member.state = State::Open(founders);
            return self.note(|| format!("node-{node} votes"));
        }
        host.member.founders = all;
        self.schedule_member_event(node, GREETING_INTERVAL, MemberEvent::CheckFounders);
    }

    fn greeting(&self, node: usize) -> Greeting {
        let host = &self.nodes[node];
        Greeting { process: process(node, host.incarnation), state: host.member.state.clone(), leads: false }
    }

    /// Proposes the elector's request.
    pub(crate) fn send_to_members(&mut self, from: Caller, request: Request) {
        let operation = match &request {
            Request::Get => Operation::Read,
            Request::Create(record) => self.replacement(from, record, None),
            Request::Update(record) => self.replacement(from, record, record.version.0.parse().ok()),
        };
        self.propose(from.node, Purpose::Election(from, request), operation, self.scenario.renew_deadline());
    }

    /// The operation that writes `record` over the value with the number `over`.
    fn replacement(&mut self, from: Caller, record: &Record, over: Option<u64>) -> Operation<Record> {
        let wall = u64::try_from(self.nodes[from.node].clock.wall(self.now).0).unwrap_or(0);
        let number = over.map_or(wall, |over| wall.max(over + 1));
        self.ballots.authors.insert((number, author(record)), from);

        let uid = if over.is_none() { number.to_string() } else { record.uid.clone() };
        let value = Record { version: Version::default(), uid, ..record.clone() };
        Operation::Replace(over, Numbered { number, value })
    }

    /// Reads the value with which a watch begins.
    pub(crate) fn list_of_members(&mut self, node: usize) {
        self.propose(node, Purpose::List, Operation::Read, self.scenario.renew_deadline());
    }

    fn propose(&mut self, node: usize, purpose: Purpose, operation: Operation<Record>, limit: Ms) {
        let host = &mut self.nodes[node];
        let until = host.clock.now(self.now) + Duration::from_millis(u64::try_from(limit).unwrap_or(0));
        host.member.last += 1;
        let number = host.member.last;
        let proposal = Proposal {
            purpose,
            operation,
            until,
            request_number: 0,
            ballot: Ballot::default(),
            proposer: None,
            is_write: false,
        };
        host.member.proposals.insert(number, proposal);
        self.attempt(node, number, 0);
    }

    /// Starts a new round, unless the proposal has progressed beyond this request.
    fn attempt(&mut self, node: usize, number: u64, request_number: u32) {
        let host = &mut self.nodes[node];
        let now = host.clock.now(self.now);
        let wall = u64::try_from(host.clock.wall(self.now).0).unwrap_or(0);

        let Some(proposal) = host.member.proposals.get_mut(&number) else { return };
        if proposal.request_number != request_number {
            return;
        }
        if now >= proposal.until {
            let given_up = host.member.proposals.remove(&number);
            if matches!(given_up, Some(Proposal { purpose: Purpose::List, .. })) {
                self.after(RETRY_INTERVAL, Event::Relist { node });
            }
            return;
        }

        host.member.round = host.member.round.max(wall) + 1;
        proposal.ballot = Ballot { round: host.member.round, by: process(node, host.incarnation) };
        let (proposer, first) = Proposer::new(NODES, proposal.ballot, proposal.operation.clone());
        proposal.proposer = Some(proposer);
        self.broadcast_request(node, number, first);
    }

    /// Sends a request to every member, including this one.
    fn broadcast_request(&mut self, node: usize, number: u64, request: PaxosRequest<Record>) {
        let host = &mut self.nodes[node];
        let now = host.clock.now(self.now);
        let incarnation = host.incarnation;
        let Some(proposal) = host.member.proposals.get_mut(&number) else { return };
        proposal.request_number += 1;
        proposal.is_write = matches!(request, PaxosRequest::Accept(..));
        let id = RequestId { node, incarnation, proposal: number, request_number: proposal.request_number };
        // A proposer that was frozen may hold promises that the acceptors have lost.
        if now < proposal.until {
            for to in 0..NODES {
                self.send_member_event(node, to, MemberEvent::Request(id, request.clone()));
            }
        }
        self.schedule_member_event(node, ATTEMPT_TIMEOUT, MemberEvent::Attempt(number, id.request_number));
    }

    /// Replies to a request, if this member votes.
    fn vote(&mut self, node: usize, by: RequestId, request: PaxosRequest<Record>) {
        let member = &mut self.nodes[node].member;
        if !matches!(member.state, State::Open(_)) {
            return;
        }
        let reply = member.acceptor.answer(request.clone());
        if matches!(reply, Reply::Accepted)
            && let PaxosRequest::Accept(ballot, value) = request
        {
            self.schedule_member_event(node, LEARN_TIMEOUT, MemberEvent::LearnTimeout(ballot, value.clone()));
            self.accepted(ballot, value);
        }
        self.send_member_event(node, by.node, MemberEvent::Reply(by, reply));
    }

    /// Applies a reply to one of this node's requests.
    fn count_reply(&mut self, to: RequestId, reply: Reply<Record>) {
        let host = &mut self.nodes[to.node];
        // A reply uses the request's connection, which ends with the process that sent it.
        if host.incarnation != to.incarnation {
            return;
        }
        let Some(proposal) = host.member.proposals.get_mut(&to.proposal) else { return };
        if proposal.request_number != to.request_number {
            return;
        }

        let ballot = proposal.ballot;
        let is_write = proposal.is_write;
        let Some(proposer) = &mut proposal.proposer else { return };
        let Some(step) = proposer.hear(reply) else { return };
        match step {
            Step::Ask(next) => self.broadcast_request(to.node, to.proposal, next),
            Step::Late(later) => {
                host.member.round = host.member.round.max(later.round);
                proposal.request_number += 1;
                let request_number = proposal.request_number;
                let pause = host.random.between(5, 40);
                self.schedule_member_event(to.node, pause, MemberEvent::Attempt(to.proposal, request_number));
            }
            Step::Is(value) => {
                if value.is_some() {
                    host.member.note_value();
                }
                if is_write && let Some(value) = &value {
                    self.broadcast_value(to.node, ballot, value);
                }
                self.complete_proposal(to, value);
            }
            Step::Differs => self.complete_proposal(to, None),
        }
    }

    /// Ends a proposal. `value` is `None` if a read found nothing, or if a compare-and-swap found another value.
    fn complete_proposal(&mut self, id: RequestId, value: Option<Numbered<Record>>) {
        let RequestId { node, incarnation, proposal, .. } = id;
        let Some(Proposal { purpose, .. }) = self.nodes[node].member.proposals.remove(&proposal) else { return };
        match purpose {
            Purpose::Election(from, request) => {
                let record = value.map(presented);
                let response = match (request, record) {
                    (Request::Get, record) => Response::Got(record),
                    (_, Some(record)) => Response::Wrote(Ok(record)),
                    (Request::Create(_), None) => Response::Wrote(Err(WriteError::AlreadyExists)),
                    (Request::Update(_), None) => Response::Wrote(Err(WriteError::Conflict)),
                };
                self.deliver_response(from, response);
            }
            Purpose::List => {
                let record = value.map(presented);
                let version = record.as_ref().map_or_else(|| Version("0".to_owned()), |record| record.version.clone());
                self.see(node, incarnation, version, record);
            }
            Purpose::Finish(ballot, accepted) => {
                if value.as_ref() == Some(&accepted) {
                    self.broadcast_value(node, ballot, &accepted);
                }
            }
        }
    }

    fn broadcast_value(&mut self, from: usize, ballot: Ballot, value: &Numbered<Record>) {
        for to in 0..NODES {
            self.send_member_event(from, to, MemberEvent::Learn(ballot, value.clone()));
        }
    }

    fn learn(&mut self, node: usize, ballot: Ballot, value: Numbered<Record>) {
        let host = &mut self.nodes[node];
        host.member.note_value();
        host.member.acceptor.learn(ballot, value.clone());
        if host.member.learned < ballot {
            host.member.learned = ballot;
            let incarnation = host.incarnation;
            let record = presented(value);
            self.see(node, incarnation, record.version.clone(), Some(record));
        }
    }

    /// Counts one acceptance. With a majority, the value is the Lease.
    fn accepted(&mut self, ballot: Ballot, value: Numbered<Record>) {
        let votes = self.ballots.accepted.entry(ballot).or_default();
        *votes += 1;
        if *votes != MAJORITY || ballot < self.ballots.highest {
            return;
        }

        self.ballots.highest = ballot;
        let number = value.number;
        let record = presented(value);
        let is_new = self.api.object.as_ref().is_none_or(|known| known.version != record.version);
        let author = self.ballots.authors.get(&(number, author(&record))).copied();
        if is_new && let Some(author) = author {
            let before = self.api.object.replace(record.clone());
            if before.as_ref().is_some_and(|before| is_forgotten(before, &record)) {
                self.checker.is_forgotten = true;
            }
            self.written(author, before.as_ref());
            self.update_newest();
        }
    }
}
