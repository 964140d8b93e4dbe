//! What one member keeps in memory, and how it responds to requests. Pure.
//!
//! Each Lease is one *register*, with an acceptor of its own on every member. A value is *chosen* once a majority has
//! accepted it. Its proposer then sends it to all members, which *learn* it.

use std::collections::BTreeMap;

use super::message::{MemberRequest, MemberResponse};
use super::voting::{Greeting, VotingState};
use super::{Acceptor, Ballot, Reply, Request, Versioned};

/// Ballots more than a day ahead of the local clock are ignored, because they would preempt all other proposers.
pub const MAX_CLOCK_LEAD_MICROS: u64 = 24 * 3600 * 1_000_000;
// These limits bound the memory that other members can make this one use.
const MAX_REGISTERS: usize = 1000;
const MAX_NAME_BYTES: usize = 512;

/// A value for a register, with the ballot in which it was proposed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write<V> {
    pub name: String,
    pub ballot: Ballot,
    pub value: Versioned<V>,
}

/// What a request obliges the caller to do, besides sending the response.
#[derive(Debug, PartialEq, Eq)]
pub enum Effect<V> {
    /// Pass this chosen value to the watches. It is newer than any before.
    Publish(Write<V>),
    /// Run a [`Proposal::completion`](super::proposal::Proposal::completion), because the proposer may fail before it
    /// announces the value as chosen.
    Complete(Write<V>),
}

/// The state of one member.
#[derive(Clone)]
pub struct Replica<V> {
    /// The cluster size.
    pub members: usize,
    own: Greeting,
    /// This member's acceptor of each register, by register name.
    acceptors: BTreeMap<String, Acceptor<V>>,
    /// The ballot of the last value that was published, by register name.
    learned: BTreeMap<String, Ballot>,
    /// The highest round that this member has used or been preempted by.
    round: u64,
}

impl<V: Clone> Replica<V> {
    /// `process` distinguishes this member from its earlier runs. `is_clean` is false if one of them left a VIP on this
    /// node.
    pub const fn new(members: usize, process: u64, is_preferred_leader: bool, is_clean: bool) -> Self {
        // A leftover VIP shows that a lease has existed, so the cluster is not new.
        let state = if is_clean { VotingState::New } else { VotingState::Waiting };
        let own = Greeting { process, state, leads: is_preferred_leader };
        Self { members, own, acceptors: BTreeMap::new(), learned: BTreeMap::new(), round: 0 }
    }

    pub const fn members(&self) -> usize {
        self.members
    }

    pub const fn greeting(&self) -> &Greeting {
        &self.own
    }

    pub const fn votes(&self) -> bool {
        matches!(self.own.state, VotingState::Open(_))
    }

    /// Applies the verdict of a [`Startup`](super::startup::Startup). `founders` is empty if the member has waited.
    pub fn start_voting(&mut self, founders: Vec<u64>) {
        self.own.state = VotingState::Open(founders);
    }

    /// Responds to a request from any member, including this one.
    pub fn handle(&mut self, wall_micros: u64, request: MemberRequest<V>) -> (MemberResponse<V>, Option<Effect<V>>) {
        if self.is_out_of_bounds(wall_micros, &request) {
            return (MemberResponse::Abstain, None);
        }

        match request {
            MemberRequest::Greet => (MemberResponse::Greeting(self.own.clone(), wall_micros), None),
            // Learning a chosen value is safe even without a vote.
            MemberRequest::Learn(name, ballot, value) => {
                (MemberResponse::Learned, self.learn(Write { name, ballot, value }))
            }
            // A member that has restarted has lost its promises and values, so it must not be part of a majority yet.
            MemberRequest::Names | MemberRequest::Paxos(..) if !self.votes() => (MemberResponse::Abstain, None),
            MemberRequest::Names => (MemberResponse::Names(self.acceptors.keys().cloned().collect()), None),
            // A read creates no register.
            MemberRequest::Paxos(name, Request::Read) if !self.acceptors.contains_key(&name) => {
                (MemberResponse::Reply(Reply::Current(None)), None)
            }
            MemberRequest::Paxos(name, request) => {
                let reply = self.acceptors.entry(name.clone()).or_default().handle(request.clone());
                let mut effect = None;
                if let (Request::Accept(ballot, value), Reply::Accepted) = (request, &reply) {
                    effect = Some(Effect::Complete(Write { name, ballot, value }));
                }
                (MemberResponse::Reply(reply), effect)
            }
        }
    }

    /// Whether a request has a ballot from the far future, or would create a register that no election needs.
    fn is_out_of_bounds(&self, wall_micros: u64, request: &MemberRequest<V>) -> bool {
        let (name, ballot) = match request {
            MemberRequest::Greet | MemberRequest::Names => return false,
            MemberRequest::Paxos(name, Request::Read) => (name, None),
            MemberRequest::Paxos(name, Request::Prepare(ballot) | Request::Accept(ballot, _))
            | MemberRequest::Learn(name, ballot, _) => (name, Some(ballot)),
        };
        if ballot.is_some_and(|ballot| is_far_ahead(ballot.round, wall_micros)) {
            return true;
        }
        let is_new = !self.acceptors.contains_key(name);
        is_new && (self.acceptors.len() >= MAX_REGISTERS || name.len() > MAX_NAME_BYTES)
    }

    fn learn(&mut self, chosen: Write<V>) -> Option<Effect<V>> {
        self.acceptors.entry(chosen.name.clone()).or_default().learn(chosen.ballot, chosen.value.clone());
        self.mark_not_new();
        if self.has_learned(&chosen.name, chosen.ballot) {
            return None;
        }
        self.learned.insert(chosen.name.clone(), chosen.ballot);
        Some(Effect::Publish(chosen))
    }

    /// Whether the value of `ballot`, or a later one, is known to be chosen.
    fn has_learned(&self, name: &str, ballot: Ballot) -> bool {
        self.learned.get(name).is_some_and(|learned| *learned >= ballot)
    }

    /// Whether `ballot` is the latest that this member has accepted, and its value is not known to be chosen.
    pub(super) fn is_unfinished(&self, name: &str, ballot: Ballot) -> bool {
        let accepted_ballot = self.acceptors.get(name).and_then(Acceptor::accepted_ballot);
        accepted_ballot == Some(ballot) && !self.has_learned(name, ballot)
    }

    /// Once a value exists a lease may depend on it, so this member is no longer new.
    pub(super) fn mark_not_new(&mut self) {
        if self.own.state == VotingState::New {
            self.own.state = VotingState::Waiting;
        }
    }

    pub(super) fn next_ballot(&mut self, wall_micros: u64) -> Ballot {
        // Rounds follow the wall clock, so they keep increasing after all members have restarted.
        self.round = self.round.max(wall_micros).wrapping_add(1);
        Ballot { round: self.round, by: self.own.process }
    }

    /// Makes the next ballot beat `higher`.
    pub(super) fn record_preemption(&mut self, higher: Ballot) {
        self.round = self.round.max(higher.round);
    }

    /// Resets the state as a restart would, if the clock stepped back so far that other members reject this one's
    /// ballots. Returns whether it did. `new_process` is a random ID.
    pub fn reset_after_clock_step(&mut self, wall_micros: u64, new_process: u64) -> bool {
        let mut rounds = self.acceptors.values().map(|acceptor| acceptor.promised.round).chain([self.round]);
        if !rounds.any(|round| is_far_ahead(round, wall_micros)) {
            return false;
        }
        // With a new ID the member is no founder, so it waits for a lease duration.
        let is_clean = false;
        *self = Self::new(self.members, new_process, self.own.leads, is_clean);
        true
    }
}

/// Whether a round is more than [`MAX_CLOCK_LEAD_MICROS`] ahead of the local clock. Rounds are Unix microseconds.
pub(super) const fn is_far_ahead(round: u64, wall_micros: u64) -> bool {
    round > wall_micros + MAX_CLOCK_LEAD_MICROS
}

#[cfg(test)]
mod tests {
    use super::*;

    const WALL: u64 = 1000;
    const FAR_AHEAD: u64 = WALL + MAX_CLOCK_LEAD_MICROS + 1;

    fn write(round: u64) -> Write<char> {
        Write { name: "a".to_owned(), ballot: Ballot { round, by: 9 }, value: Versioned { number: round, value: 'x' } }
    }

    fn accept(round: u64) -> MemberRequest<char> {
        let Write { name, ballot, value } = write(round);
        MemberRequest::Paxos(name, Request::Accept(ballot, value))
    }

    fn learn(round: u64) -> MemberRequest<char> {
        let Write { name, ballot, value } = write(round);
        MemberRequest::Learn(name, ballot, value)
    }

    fn voting_replica() -> Replica<char> {
        let mut replica = Replica::new(3, 1, false, true);
        replica.start_voting(Vec::new());
        replica
    }

    #[test]
    fn a_member_without_a_vote_only_learns_and_is_then_no_longer_new() {
        let mut replica = Replica::new(3, 1, false, true);
        assert_eq!(replica.handle(WALL, accept(5)), (MemberResponse::Abstain, None));
        assert_eq!(replica.handle(WALL, MemberRequest::Names), (MemberResponse::Abstain, None));
        assert_eq!(replica.greeting().state, VotingState::New);

        assert_eq!(replica.handle(WALL, learn(5)), (MemberResponse::Learned, Some(Effect::Publish(write(5)))));
        assert_eq!(replica.handle(WALL, learn(5)), (MemberResponse::Learned, None));
        assert_eq!(replica.handle(WALL, learn(4)), (MemberResponse::Learned, None));
        assert_eq!(replica.greeting().state, VotingState::Waiting);
    }

    #[test]
    fn only_the_latest_accepted_write_is_unfinished_until_it_is_learned() {
        let mut replica = voting_replica();
        let unfinished = |replica: &Replica<char>| [5, 6].map(|round| replica.is_unfinished("a", write(round).ballot));
        let accepted = MemberResponse::Reply(Reply::Accepted);
        assert_eq!(replica.handle(WALL, accept(5)), (accepted, Some(Effect::Complete(write(5)))));
        assert_eq!(unfinished(&replica), [true, false]);
        replica.handle(WALL, accept(6));
        assert_eq!(unfinished(&replica), [false, true]);
        replica.handle(WALL, learn(6));
        assert_eq!(unfinished(&replica), [false, false]);
    }

    #[test]
    fn a_read_or_a_request_out_of_bounds_creates_no_register() {
        let mut replica = voting_replica();
        let read = |name: String| MemberRequest::Paxos(name, Request::Read);
        assert_eq!(replica.handle(WALL, read("a".to_owned())), (MemberResponse::Reply(Reply::Current(None)), None));
        assert_eq!(replica.handle(WALL, read("a".repeat(MAX_NAME_BYTES + 1))), (MemberResponse::Abstain, None));
        assert_eq!(replica.handle(WALL, accept(FAR_AHEAD)), (MemberResponse::Abstain, None));
        assert_eq!(replica.handle(WALL, MemberRequest::Names), (MemberResponse::Names([].into()), None));
    }

    #[test]
    fn after_a_clock_step_the_member_abstains_and_learns_lower_ballots() {
        let mut replica = voting_replica();
        replica.handle(FAR_AHEAD, learn(FAR_AHEAD));
        assert!(!replica.reset_after_clock_step(FAR_AHEAD, 2));
        assert!(replica.reset_after_clock_step(WALL, 2));
        assert_eq!(*replica.greeting(), Greeting { process: 2, state: VotingState::Waiting, leads: false });
        assert_eq!(replica.handle(WALL, learn(5)), (MemberResponse::Learned, Some(Effect::Publish(write(5)))));
    }
}
