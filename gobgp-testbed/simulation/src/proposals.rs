//! A member's role as Paxos proposer. It reads and writes the Lease with the shipped proposer, and retries with a
//! higher ballot until it succeeds or its time is up.

use vipcast::election::elector::WriteError;
use vipcast::election::record::{Record, Version};
use vipcast::paxos::{
    Ballot, Numbered as Versioned, Proposer, Reply, Request as PaxosRequest, Step, Wish as Operation,
};
use vipcast::time::Instant;

use crate::api::{Request, Response};
use crate::clock::{Ms, to_duration};
use crate::event::{Caller, Event};
use crate::members::{MemberEvent, author_instance, process_id, to_record};
use crate::scenario::NODES;
use crate::world::World;

/// How long an attempt waits for a majority.
pub(crate) const ATTEMPT_TIMEOUT: Ms = 1000;
/// How long a member tries to complete another member's write.
const COMPLETION_TIMEOUT: Ms = 2000;
/// The delay before a failed list is retried.
const RETRY_INTERVAL: Ms = 1000;
/// The range of the random delay that separates duelling proposers.
const MIN_BACKOFF: Ms = 5;
const MAX_BACKOFF: Ms = 40;

/// A proposal in progress.
#[derive(Debug)]
pub(crate) struct Proposal {
    purpose: Purpose,
    operation: Operation<Record>,
    /// When the member gives up, on its own clock.
    deadline: Instant,
    /// The number of the current request. Replies to earlier ones are ignored.
    request_number: u32,
    ballot: Ballot,
    /// The state machine of the current attempt. `None` before the first one.
    proposer: Option<Proposer<Record>>,
    /// Whether the current request asks the members to accept a value.
    is_write: bool,
}

/// What happens with the result of a proposal.
#[derive(Clone, Debug)]
enum Purpose {
    /// A request of the elector.
    Election(Caller, Request),
    /// The list with which a watch begins.
    List,
    /// Completes a write that another member began.
    Completion(Ballot, Versioned<Record>),
}

/// Identifies one request of one proposal of one process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestId {
    pub node: usize,
    incarnation: u32,
    proposal: u64,
    request_number: u32,
}

impl World {
    /// Proposes the elector's request.
    pub(crate) fn send_to_members(&mut self, from: Caller, request: Request) {
        let operation = match &request {
            Request::Get => Operation::Read,
            Request::Create(record) => self.prepare_replacement(from, record, None),
            Request::Update(record) => self.prepare_replacement(from, record, record.version.0.parse().ok()),
        };
        self.propose(from.node, Purpose::Election(from, request), operation, self.scenario.renew_deadline());
    }

    /// The operation that writes `record` if the stored version is `expected`. Records its author for the checker.
    fn prepare_replacement(&mut self, from: Caller, record: &Record, expected: Option<u64>) -> Operation<Record> {
        let wall = self.nodes[from.node].clock.wall_micros(self.now);
        // Versions follow the wall clock, as in the daemon.
        let number = expected.map_or(wall, |expected| wall.max(expected + 1));
        self.ballots.authors.insert((number, author_instance(record)), from);

        // A new Lease needs a UID of its own, by which the checker recognizes that the old one was lost.
        let uid = if expected.is_none() { number.to_string() } else { record.uid.clone() };
        let value = Record { version: Version::default(), uid, ..record.clone() };
        Operation::Replace(expected, Versioned { number, value })
    }

    /// Reads the value with which a watch begins.
    pub(crate) fn list_from_members(&mut self, node: usize) {
        self.propose(node, Purpose::List, Operation::Read, self.scenario.renew_deadline());
    }

    /// Registers a proposal that may take `timeout`, and starts its first attempt.
    fn propose(&mut self, node: usize, purpose: Purpose, operation: Operation<Record>, timeout: Ms) {
        let host = &mut self.nodes[node];
        let deadline = host.clock.now(self.now) + to_duration(timeout);
        host.member.last_proposal += 1;
        let proposal_id = host.member.last_proposal;
        let proposal = Proposal {
            purpose,
            operation,
            deadline,
            request_number: 0,
            ballot: Ballot::default(),
            proposer: None,
            is_write: false,
        };
        host.member.proposals.insert(proposal_id, proposal);
        self.attempt(node, proposal_id, 0);
    }

    /// Starts a new round, unless the proposal has progressed beyond this request. Ends it if its time is up.
    pub(crate) fn attempt(&mut self, node: usize, proposal_id: u64, request_number: u32) {
        let host = &mut self.nodes[node];
        let now = host.clock.now(self.now);

        let Some(proposal) = host.member.proposals.get_mut(&proposal_id) else { return };
        if proposal.request_number != request_number {
            return;
        }
        if now >= proposal.deadline {
            let expired = host.member.proposals.remove(&proposal_id);
            // Only a list needs a retry here. A request of the elector has its own timeout.
            if matches!(expired, Some(Proposal { purpose: Purpose::List, .. })) {
                self.schedule_in(RETRY_INTERVAL, Event::Relist { node });
            }
            return;
        }

        // Rounds follow the wall clock, as in the daemon, because a restarted member has lost its last one.
        host.member.round = host.member.round.max(host.clock.wall_micros(self.now)) + 1;
        proposal.ballot = Ballot { round: host.member.round, by: process_id(node, host.incarnation) };
        let (proposer, first) = Proposer::new(NODES, proposal.ballot, proposal.operation.clone());
        proposal.proposer = Some(proposer);
        self.broadcast_request(node, proposal_id, first);
    }

    /// Sends a request to every member, including this one, and schedules another attempt for its timeout.
    fn broadcast_request(&mut self, node: usize, proposal_id: u64, request: PaxosRequest<Record>) {
        let host = &mut self.nodes[node];
        let now = host.clock.now(self.now);
        let incarnation = host.incarnation;
        let Some(proposal) = host.member.proposals.get_mut(&proposal_id) else { return };
        proposal.request_number += 1;
        proposal.is_write = matches!(request, PaxosRequest::Accept(..));
        let id = RequestId { node, incarnation, proposal: proposal_id, request_number: proposal.request_number };
        // A proposer that was frozen may hold promises that the acceptors have lost.
        if now < proposal.deadline {
            for to in 0..NODES {
                self.send_member_event(node, to, MemberEvent::Request(id, request.clone()));
            }
        }
        let timeout = MemberEvent::Attempt { proposal: proposal_id, request_number: id.request_number };
        self.schedule_member_event(node, ATTEMPT_TIMEOUT, timeout);
    }

    /// Finishes a write that this member has accepted but not seen chosen, because its proposer may have failed. A read
    /// does that, since it completes any write that it finds on a minority.
    pub(crate) fn complete_abandoned_write(&mut self, node: usize, ballot: Ballot, value: Versioned<Record>) {
        self.propose(node, Purpose::Completion(ballot, value), Operation::Read, COMPLETION_TIMEOUT);
    }

    /// Applies a reply to one of this node's requests.
    pub(crate) fn handle_reply(&mut self, to: RequestId, reply: Reply<Record>) {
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
            // Preempted by a higher ballot.
            Step::Late(higher) => {
                host.member.round = host.member.round.max(higher.round);
                proposal.request_number += 1;
                let retry = MemberEvent::Attempt { proposal: to.proposal, request_number: proposal.request_number };
                let pause = host.random.between(MIN_BACKOFF, MAX_BACKOFF);
                self.schedule_member_event(to.node, pause, retry);
            }
            // The register holds this value.
            Step::Is(value) => {
                if value.is_some() {
                    host.member.mark_not_new();
                }
                // The other members learn a value that this proposal has written.
                if is_write && let Some(value) = &value {
                    self.broadcast_value(to.node, ballot, value);
                }
                self.complete_proposal(to, value);
            }
            // The compare-and-swap found another version.
            Step::Differs => self.complete_proposal(to, None),
        }
    }

    /// Ends a proposal. `value` is `None` if a read found nothing, or if a compare-and-swap found another value.
    fn complete_proposal(&mut self, id: RequestId, value: Option<Versioned<Record>>) {
        let RequestId { node, incarnation, proposal, .. } = id;
        let Some(Proposal { purpose, .. }) = self.nodes[node].member.proposals.remove(&proposal) else { return };
        match purpose {
            Purpose::Election(from, request) => {
                let record = value.map(to_record);
                let response = match (request, record) {
                    (Request::Get, record) => Response::Read(record),
                    (_, Some(record)) => Response::Written(Ok(record)),
                    (Request::Create(_), None) => Response::Written(Err(WriteError::AlreadyExists)),
                    (Request::Update(_), None) => Response::Written(Err(WriteError::Conflict)),
                };
                self.deliver_response(from, response);
            }
            Purpose::List => {
                let record = value.map(to_record);
                let version = match &record {
                    Some(record) => record.version.clone(),
                    // The members store no version without a Lease, so the list gets the lowest.
                    None => Version("0".to_owned()),
                };
                self.receive_watch_event(node, incarnation, version, record);
            }
            Purpose::Completion(ballot, accepted) => {
                if value.as_ref() == Some(&accepted) {
                    self.broadcast_value(node, ballot, &accepted);
                }
            }
        }
    }

    fn broadcast_value(&mut self, from: usize, ballot: Ballot, value: &Versioned<Record>) {
        for to in 0..NODES {
            self.send_member_event(from, to, MemberEvent::Learn(ballot, value.clone()));
        }
    }
}
