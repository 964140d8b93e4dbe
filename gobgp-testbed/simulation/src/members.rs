//! The member election, in which the nodes store the Lease themselves. This module has each member's start and its
//! roles as Paxos acceptor and learner, and `proposals` its role as proposer.
//!
//! A member loses its state when its process exits, and its messages suffer the same network faults as API requests.
//! The checker counts all acceptances, and treats a value as the Lease once a majority has accepted it.
//!
//! A restarted member may have forgotten a vote for a lease that is still in force, so it abstains for a lease
//! duration. A new cluster need not wait: the members exchange *greetings*, and if all of them are new, they are its
//! *founders* and vote at once. A member's [`VotingState`] is `New` at first, `Waiting` if it has seen a value
//! or a leftover VIP, and `Open` once it votes. `Open` lists the founders, if the member is one of them.

use std::collections::BTreeMap;
use std::time::Duration;

use vipcast::election::record::{Record, Version};
use vipcast::paxos::opening::{Greeting, State as VotingState, founders};
use vipcast::paxos::{Acceptor, Ballot, Numbered as Versioned, Reply, Request as PaxosRequest};
use vipcast::time::Instant;

use crate::Defect;
use crate::clock::Ms;
use crate::event::{Caller, Event};
use crate::proposals::{ATTEMPT_TIMEOUT, Proposal, RequestId};
use crate::requests::MAX_API_LATENCY;
use crate::scenario::NODES;
use crate::world::World;

/// The interval between checks whether all members are new.
const GREETING_INTERVAL: Ms = 250;
/// All members should learn an accepted value within this time.
const LEARN_TIMEOUT: Ms = 200;
/// The longest delay of a late message. It can arrive after its attempt has been repeated.
const MAX_LATE_DELAY: Ms = ATTEMPT_TIMEOUT * 2;
const MAJORITY: usize = NODES / 2 + 1;

/// A process's state as a member.
#[derive(Debug)]
pub(crate) struct Member {
    acceptor: Acceptor<Record>,
    state: VotingState,
    /// When it starts to vote at the latest.
    voting_deadline: Instant,
    /// The result of its last check whether all members are new: their process IDs if so.
    founders: Option<Vec<u64>>,
    /// The ballot of the last value that it knows a majority to have accepted.
    learned: Ballot,
    /// The highest round that it has used or been preempted by.
    pub round: u64,
    /// Its proposals in progress, by ID.
    pub proposals: BTreeMap<u64, Proposal>,
    /// The ID of the last proposal.
    pub last_proposal: u64,
}

impl Default for Member {
    fn default() -> Self {
        Self {
            acceptor: Acceptor::default(),
            state: VotingState::New,
            voting_deadline: Instant::from_boot(Duration::ZERO),
            founders: None,
            learned: Ballot::default(),
            round: 0,
            proposals: BTreeMap::new(),
            last_proposal: 0,
        }
    }
}

impl Member {
    /// A member that knows a value may rely on it, and no longer counts as new.
    pub(crate) fn mark_not_new(&mut self) {
        if self.state == VotingState::New {
            self.state = VotingState::Waiting;
        }
    }
}

/// An event for a member.
#[derive(Debug)]
pub(crate) enum MemberEvent {
    /// A proposer's request reaches this acceptor.
    Request(RequestId, PaxosRequest<Record>),
    /// An acceptor's reply reaches the proposer.
    Reply(RequestId, Reply<Record>),
    /// A majority has accepted this value.
    Learn(Ballot, Versioned<Record>),
    /// The member accepted this value a while ago, and should have learned it by now.
    LearnTimeout(Ballot, Versioned<Record>),
    /// Starts a proposal, or restarts it if this request is still unanswered.
    Attempt { proposal: u64, request_number: u32 },
    /// A starting member checks whether it may vote.
    CheckFounders,
}

/// The checker's view of all ballots.
#[derive(Debug, Default)]
pub(crate) struct Ballots {
    /// How many members have accepted each ballot.
    accepted: BTreeMap<Ballot, usize>,
    /// The highest ballot that a majority has accepted. A resumed member may accept an older one.
    highest: Ballot,
    /// The request behind each value, keyed by the value's version and its writer's instance ID. The version alone is
    /// not unique, because two writers whose clocks are behind can choose the same one.
    pub authors: BTreeMap<(u64, String), Caller>,
}

/// A unique ID for one process of a node. The lowest byte is the node, and the rest the incarnation.
pub(crate) fn process_id(node: usize, incarnation: u32) -> u64 {
    (u64::from(incarnation) << u8::BITS) | u64::try_from(node).unwrap_or(0)
}

/// Whether the members have lost `before`: the Lease was recreated, or a returning member brought back an older one.
pub(crate) fn is_record_lost(before: &Record, after: &Record) -> bool {
    before.uid != after.uid || before.term() > after.term()
}

/// The process that wrote a record.
pub(crate) fn author_instance(record: &Record) -> String {
    record.instance().unwrap_or_default().to_owned()
}

/// The record as other nodes read it, with its version as `resourceVersion`.
pub(crate) fn to_record(Versioned { number, value }: Versioned<Record>) -> Record {
    Record { version: Version(number.to_string()), ..value }
}

impl World {
    /// Starts a process as a member.
    pub(crate) fn start_member(&mut self, node: usize) {
        let state = if self.defect == Some(Defect::MemberVotesAtOnce) {
            VotingState::Open(Vec::new())
        } else if self.has_address(node) {
            // An address that a previous process left suggests that a lease may still be in force.
            VotingState::Waiting
        } else {
            VotingState::New
        };
        let host = &mut self.nodes[node];
        let voting_deadline = host.clock.now(self.now) + self.scenario.lease.duration;
        host.member = Member { state, voting_deadline, ..Member::default() };
        self.schedule_member_event(node, 0, MemberEvent::CheckFounders);
    }

    pub(crate) fn schedule_member_event(&mut self, node: usize, delay: Ms, event: MemberEvent) {
        let incarnation = self.nodes[node].incarnation;
        self.schedule_in(delay, Event::Member { node, incarnation, event: Box::new(event) });
    }

    /// Sends an event to another member over the network.
    pub(crate) fn send_member_event(&mut self, from: usize, to: usize, event: MemberEvent) {
        // A member's messages to itself do not cross the network.
        if from == to {
            self.schedule_member_event(to, 0, event);
            return;
        }

        let now = self.now;
        let sender = self.nodes[from].api;
        let receiver = self.nodes[to].api;
        let host = &mut self.nodes[from];
        let is_degraded = now < sender.degraded_until;
        let is_cut = (now < sender.cut_until && !sender.requests_arrive) || now < receiver.cut_until;
        let is_lost = is_cut || (is_degraded && host.random.chance(sender.loss_percent));
        let is_late = is_degraded && host.random.chance(sender.delay_percent);
        let max_delay = if is_late { MAX_LATE_DELAY } else { MAX_API_LATENCY };
        let delay = 1 + host.random.below(max_delay);
        if !is_lost && self.nodes[to].has_any_process() {
            self.schedule_member_event(to, delay, event);
        }
    }

    pub(crate) fn handle_member_event(&mut self, node: usize, incarnation: u32, event: MemberEvent) {
        if !self.nodes[node].has_process(incarnation) {
            return;
        }
        match event {
            MemberEvent::Request(request_id, request) => self.vote(node, request_id, request),
            MemberEvent::Reply(request_id, reply) => self.handle_reply(request_id, reply),
            MemberEvent::Learn(ballot, value) => self.learn(node, ballot, value),
            MemberEvent::LearnTimeout(ballot, value) if self.nodes[node].member.learned < ballot => {
                self.complete_abandoned_write(node, ballot, value);
            }
            // It has learned this value or a later one in time.
            MemberEvent::LearnTimeout(..) => {}
            MemberEvent::Attempt { proposal, request_number } => self.attempt(node, proposal, request_number),
            MemberEvent::CheckFounders => self.check_founders(node),
        }
    }

    /// Starts to vote if all members are new or the voting deadline has passed. Otherwise it schedules another check.
    fn check_founders(&mut self, node: usize) {
        let current_founders = self.find_founders(node);

        let host = &mut self.nodes[node];
        // As in the daemon, two checks must agree, because a member may restart during one.
        let is_confirmed = current_founders.is_some() && current_founders == host.member.founders;
        if is_confirmed || host.clock.now(self.now) >= host.member.voting_deadline {
            let founders = if is_confirmed { current_founders.unwrap_or_default() } else { Vec::new() };
            host.member.state = VotingState::Open(founders);
            self.trace(|| format!("node-{node} votes"));
            return;
        }
        host.member.founders = current_founders;
        self.schedule_member_event(node, GREETING_INTERVAL, MemberEvent::CheckFounders);
    }

    /// Greets the members that this one can reach. Returns their sorted process IDs if all of them are new.
    fn find_founders(&self, node: usize) -> Option<Vec<u64>> {
        let is_cut = self.now < self.nodes[node].api.cut_until;
        let mut others = Vec::new();
        for (other, host) in self.nodes.iter().enumerate() {
            let responds = host.is_running(self.now) && self.now >= host.api.cut_until;
            if other != node && responds && !is_cut {
                others.push(self.greeting(other));
            }
        }

        let mut process_ids = founders(&self.greeting(node), &others, NODES)?;
        process_ids.sort_unstable();
        Some(process_ids)
    }

    /// How a member describes itself to the others. None of them is the preferred first leader (`leads`).
    fn greeting(&self, node: usize) -> Greeting {
        let host = &self.nodes[node];
        Greeting { process: process_id(node, host.incarnation), state: host.member.state.clone(), leads: false }
    }

    /// Replies to a request, if this member votes.
    fn vote(&mut self, node: usize, request_id: RequestId, request: PaxosRequest<Record>) {
        let member = &mut self.nodes[node].member;
        if !matches!(member.state, VotingState::Open(_)) {
            return;
        }
        let reply = member.acceptor.answer(request.clone());
        if matches!(reply, Reply::Accepted)
            && let PaxosRequest::Accept(ballot, value) = request
        {
            // If the proposer fails before it announces the result, this member completes the write.
            self.schedule_member_event(node, LEARN_TIMEOUT, MemberEvent::LearnTimeout(ballot, value.clone()));
            self.count_acceptance(ballot, value);
        }
        self.send_member_event(node, request_id.node, MemberEvent::Reply(request_id, reply));
    }

    /// Applies a chosen value, which the elector sees as a watch event.
    fn learn(&mut self, node: usize, ballot: Ballot, value: Versioned<Record>) {
        let host = &mut self.nodes[node];
        host.member.mark_not_new();
        host.member.acceptor.learn(ballot, value.clone());
        // Messages can overtake each other, but a watch delivers its events in order.
        if host.member.learned < ballot {
            host.member.learned = ballot;
            let incarnation = host.incarnation;
            let record = to_record(value);
            self.receive_watch_event(node, incarnation, record.version.clone(), Some(record));
        }
    }

    /// Counts one acceptance. With a majority, the value is the Lease.
    fn count_acceptance(&mut self, ballot: Ballot, value: Versioned<Record>) {
        let votes = self.ballots.accepted.entry(ballot).or_default();
        *votes += 1;
        // Only the vote that completes the majority counts, and a late majority does not undo a newer one.
        if *votes != MAJORITY || ballot < self.ballots.highest {
            return;
        }

        self.ballots.highest = ballot;
        let version = value.number;
        let record = to_record(value);
        // A read can make a majority accept the stored value again, which is no write.
        let is_new = self.api.object.as_ref().is_none_or(|stored| stored.version != record.version);
        let author = self.ballots.authors.get(&(version, author_instance(&record))).copied();
        if is_new && let Some(author) = author {
            let before = self.api.object.replace(record.clone());
            if before.as_ref().is_some_and(|before| is_record_lost(before, &record)) {
                self.checker.is_record_lost = true;
            }
            self.check_write(author, before.as_ref());
            self.update_holder();
        }
    }
}
