//! The member election. It answers a process's requests with the shipped proposer, acceptor and voting rule, as
//! `paxos::Member` and its lease store do.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt as _;

use super::{Caller, Context, Input, Output, Process, Program};
use crate::base::time::Instant;
use crate::base::vip::Vip;
use crate::ownership::election::record::Version;
use crate::ownership::paxos::voting::{Greeting, VotingState, founders};
use crate::ownership::paxos::{self, Acceptor, Ballot, Operation, Proposer, Reply, Step, Versioned};
use crate::simulation::api::{ApiError, Content, Lease, LeaseName, Purpose, Request, Response, Selector, WatchEvent};
use crate::simulation::defect::Defect;
use crate::simulation::host::Host;

const GREETING_INTERVAL: Duration = Duration::from_millis(250);
/// How long an attempt waits for a majority.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(300);
/// After this time, a member completes a write that it has accepted but not seen chosen.
const LEARN_TIMEOUT: Duration = Duration::from_millis(200);
/// The delays in milliseconds that separate duelling proposers.
const BACKOFF: std::ops::Range<u64> = 5..80;

/// A `u64` identifies the request that a reply belongs to.
#[derive(Clone)]
pub(in crate::simulation) enum Message {
    Greet,
    Greeting(Greeting),
    Request(u64, LeaseName, paxos::Request<Lease>),
    Reply(u64, Reply<Lease>),
    Chosen(Ballot, Versioned<Lease>),
}

/// What a proposal is for.
enum Client {
    Caller(Caller),
    /// The read with which a watch begins.
    Watch,
    /// Completes another member's write.
    Completion(Ballot, Versioned<Lease>),
}

struct Proposal {
    client: Client,
    name: LeaseName,
    operation: Operation<Lease>,
    attempt: Option<Attempt>,
    /// Whether any attempt has reached phase 2.
    has_sent_value: bool,
    retry_at: Instant,
    deadline: Instant,
}

struct Attempt {
    ballot: Ballot,
    proposer: Proposer<Lease>,
    request: u64,
    is_write: bool,
}

/// A process together with its part of the lease store.
pub(super) struct Member {
    process: Process,
    /// The responses and watch events for the process.
    inputs: Vec<Input>,
    own: Greeting,
    /// The answers to the last [`Message::Greet`], by node.
    greetings: BTreeMap<usize, Greeting>,
    /// The result of the last check. Two must agree, because a member may restart during one.
    founders: Option<Vec<u64>>,
    /// `None` once it votes.
    greet_at: Option<Instant>,
    abstains_until: Instant,
    acceptors: BTreeMap<LeaseName, Acceptor<Lease>>,
    learned: BTreeMap<LeaseName, Ballot>,
    round: u64,
    proposals: Vec<Proposal>,
}

impl Member {
    pub(super) fn new(now: Instant, id: u64, process: Process, host: &Host) -> Self {
        let settings = process.settings.clone();
        let is_hasty = settings.topology.defect == Some(Defect::HastyMember);
        let state = if host.addresses.is_empty() { VotingState::New } else { VotingState::Waiting };
        let mut member = Self {
            process,
            inputs: vec![Input::Watch(Selector::Candidates(Purpose::ControlPlane), empty_list())],
            own: Greeting { process: id, state, leads: false },
            greetings: BTreeMap::new(),
            founders: None,
            greet_at: Some(now),
            abstains_until: if is_hasty { now } else { now + settings.lease(Purpose::ControlPlane).duration },
            acceptors: BTreeMap::new(),
            learned: BTreeMap::new(),
            round: 0,
            proposals: Vec::new(),
        };
        let candidates = (0..member.size()).map(|node| LeaseName::Candidate(Purpose::ControlPlane, node));
        for name in candidates.chain([LeaseName::Election(Purpose::ControlPlane)]) {
            member.propose(now, Client::Watch, name, Operation::Read);
        }
        member
    }

    fn size(&self) -> usize {
        self.process.settings.topology.nodes
    }

    fn broadcast(&self, context: &mut Context<'_>, message: &Message) {
        context.outputs.extend((0..self.size()).map(|to| Output::Member(to, message.clone())));
    }

    fn check_founders(&mut self, context: &mut Context<'_>) {
        self.greetings.remove(&context.node);
        let others: Vec<Greeting> = std::mem::take(&mut self.greetings).into_values().collect();
        let current = founders(&self.own, &others, self.size());
        let is_confirmed = current.is_some() && current == self.founders;
        if is_confirmed || context.now >= self.abstains_until {
            self.own.state = VotingState::Open(if is_confirmed { current.unwrap() } else { Vec::new() });
            self.greet_at = None;
            return;
        }
        self.founders = current;
        self.greet_at = Some(self.abstains_until.min(context.now + GREETING_INTERVAL));
        self.broadcast(context, &Message::Greet);
    }

    fn mark_not_new(&mut self) {
        if self.own.state == VotingState::New {
            self.own.state = VotingState::Waiting;
        }
    }

    fn receive(&mut self, context: &mut Context<'_>, from: usize, message: Message) {
        match message {
            Message::Greet => context.outputs.push(Output::Member(from, Message::Greeting(self.own.clone()))),
            Message::Greeting(greeting) => _ = self.greetings.insert(from, greeting),
            Message::Request(..) if !matches!(self.own.state, VotingState::Open(_)) => {}
            Message::Request(id, name, request) => {
                let reply = self.acceptors.entry(name).or_default().handle(request.clone());
                if let (Reply::Accepted, paxos::Request::Accept(ballot, value)) = (&reply, request) {
                    self.cancel_completions(name, ballot);
                    if self.learned.get(&name) < Some(&ballot) {
                        self.propose(
                            context.now + LEARN_TIMEOUT,
                            Client::Completion(ballot, value),
                            name,
                            Operation::Read,
                        );
                    }
                }
                context.outputs.push(Output::Member(from, Message::Reply(id, reply)));
            }
            Message::Reply(id, reply) => self.handle_reply(context, id, reply),
            Message::Chosen(ballot, chosen) => {
                let name = chosen.value.name;
                self.mark_not_new();
                self.cancel_completions(name, ballot);
                self.acceptors.entry(name).or_default().learn(ballot, chosen.clone());
                if self.learned.get(&name) < Some(&ballot) {
                    self.learned.insert(name, ballot);
                    self.inputs.push(Input::Watch(name.selector(), WatchEvent::Changed(chosen.value)));
                }
            }
        }
    }

    /// Drops the completions up to the ballot `latest`, apart from one whose own write that is.
    fn cancel_completions(&mut self, name: LeaseName, latest: Ballot) {
        self.proposals.retain(|proposal| {
            let is_outdated = matches!(proposal.client, Client::Completion(ballot, _) if ballot <= latest);
            let is_author = proposal.attempt.as_ref().is_some_and(|attempt| attempt.ballot == latest);
            proposal.name != name || !is_outdated || is_author
        });
    }

    fn handle_request(&mut self, context: &Context<'_>, caller: Caller, request: Request) {
        let (name, operation) = match request {
            Request::Get(name) => (name, Operation::Read),
            Request::Put { name, version, content } => {
                let expected: Option<u64> = version.map(|version| version.0.parse().unwrap());
                let number = wall_micros(context).max(expected.unwrap_or(0) + 1);
                let uid = match &*content {
                    Content::Election(record) if expected.is_some() => record.uid.parse().unwrap(),
                    _ => number.try_into().unwrap(),
                };
                let value = Lease { name, version: Version(number.to_string()), uid, content };
                (name, Operation::Replace(expected, Versioned { number, value }))
            }
        };
        self.propose(context.now, Client::Caller(caller), name, operation);
    }

    fn propose(&mut self, start: Instant, client: Client, name: LeaseName, operation: Operation<Lease>) {
        let deadline = start + self.process.settings.request_timeout();
        self.proposals.push(Proposal {
            client,
            name,
            operation,
            attempt: None,
            has_sent_value: false,
            retry_at: start,
            deadline,
        });
    }

    /// Ends the proposals whose time is up, and starts the attempts that are due.
    fn run_proposals(&mut self, context: &mut Context<'_>) {
        for proposal in std::mem::take(&mut self.proposals) {
            if context.now >= proposal.deadline {
                self.finish(context, proposal, Err(ApiError::Unavailable));
            } else if context.now >= proposal.retry_at {
                self.round = self.round.max(wall_micros(context)) + 1;
                let ballot = Ballot { round: self.round, by: self.own.process };
                let (proposer, request) = Proposer::new(self.size(), ballot, proposal.operation.clone());
                let attempt = Some(Attempt { ballot, proposer, request: 0, is_write: false });
                self.send(context, Proposal { attempt, ..proposal }, request);
            } else {
                self.proposals.push(proposal);
            }
        }
    }

    fn send(&mut self, context: &mut Context<'_>, mut proposal: Proposal, request: paxos::Request<Lease>) {
        let attempt = proposal.attempt.as_mut().unwrap();
        attempt.request = context.random.random();
        attempt.is_write = matches!(request, paxos::Request::Accept(..));
        proposal.has_sent_value |= attempt.is_write;
        self.broadcast(context, &Message::Request(attempt.request, proposal.name, request));
        self.proposals.push(Proposal { retry_at: context.now + ATTEMPT_TIMEOUT, ..proposal });
    }

    fn handle_reply(&mut self, context: &mut Context<'_>, id: u64, reply: Reply<Lease>) {
        let mut attempts = self.proposals.iter().map(|proposal| proposal.attempt.as_ref());
        let Some(index) = attempts.position(|attempt| attempt.is_some_and(|attempt| attempt.request == id)) else {
            return;
        };
        let mut proposal = self.proposals.remove(index);
        let attempt = proposal.attempt.as_mut().unwrap();
        match attempt.proposer.handle_reply(reply) {
            None => self.proposals.push(proposal),
            Some(Step::Send(request)) => self.send(context, proposal, request),
            Some(Step::Preempted(higher)) => {
                self.round = self.round.max(higher.round);
                let retry_at = context.now + Duration::from_millis(context.random.random_range(BACKOFF));
                self.proposals.push(Proposal { attempt: None, retry_at, ..proposal });
            }
            Some(Step::Mismatch) if proposal.has_sent_value => {
                self.finish(context, proposal, Err(ApiError::UncertainConflict));
            }
            Some(Step::Mismatch) => self.finish(context, proposal, Err(ApiError::Conflict)),
            Some(Step::Done(None)) => self.finish(context, proposal, Ok(None)),
            Some(Step::Done(Some(chosen))) => {
                self.mark_not_new();
                if attempt.is_write {
                    self.broadcast(context, &Message::Chosen(attempt.ballot, chosen.clone()));
                }
                self.finish(context, proposal, Ok(Some(chosen.value)));
            }
        }
    }

    fn finish(&mut self, context: &mut Context<'_>, proposal: Proposal, response: Response) {
        let name = proposal.name;
        match (proposal.client, response) {
            (Client::Caller(caller), response) => self.inputs.push(Input::Response(caller, response)),
            // The watch has delivered a value already.
            (Client::Watch, _) if self.learned.contains_key(&name) => {}
            (Client::Watch, Err(_)) => self.propose(context.now, Client::Watch, name, Operation::Read),
            (Client::Watch, Ok(None)) if matches!(name, LeaseName::Candidate(..)) => {}
            (Client::Watch, Ok(lease)) => {
                self.inputs.push(Input::Watch(name.selector(), lease.map_or_else(empty_list, WatchEvent::Changed)));
            }
            (Client::Completion(ballot, accepted), Ok(Some(lease))) if lease == accepted.value => {
                self.broadcast(context, &Message::Chosen(ballot, accepted));
            }
            (Client::Completion(..), _) => {}
        }
    }
}

impl Program for Member {
    fn step(&mut self, context: &mut Context<'_>, inputs: Vec<Input>) {
        // Timeouts come first, because a process that was frozen may hold promises that the acceptors have forgotten.
        self.run_proposals(context);
        for input in inputs {
            match input {
                Input::Member(from, message) => self.receive(context, from, message),
                other => self.inputs.push(other),
            }
        }
        if context.is_due(self.greet_at) {
            self.check_founders(context);
        }

        self.process.step(context, std::mem::take(&mut self.inputs));
        for output in std::mem::take(&mut context.outputs) {
            match output {
                Output::Request(caller, request) => self.handle_request(context, caller, request),
                other => context.outputs.push(other),
            }
        }
    }

    fn deadline(&self) -> Option<Instant> {
        let timers = self.proposals.iter().map(|proposal| proposal.retry_at.min(proposal.deadline));
        timers.chain(self.greet_at).chain(self.process.deadline()).min()
    }

    fn leased_term(&self, now: Instant, vip: Vip) -> Option<u64> {
        self.process.leased_term(now, vip)
    }
}

/// Versions and rounds follow the wall clock, because a restarted member has lost its last ones.
fn wall_micros(context: &Context<'_>) -> u64 {
    context.moment().wall.0.try_into().unwrap()
}

fn empty_list() -> WatchEvent {
    WatchEvent::List { version: Version("0".to_owned()), leases: Vec::new() }
}
