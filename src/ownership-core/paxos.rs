//! An in-memory compare-and-swap register, replicated to a majority of the nodes by Paxos without a log.
//!
//! Each value has a version number, and a write names the version that it replaces. Proposers and acceptors follow
//! CASPaxos (Rystsov, arXiv 1802.07000). As in PaxosLease (Trencséni et al., arXiv 1209.4187) nothing is written to
//! disk: a restarted member abstains until every earlier lease has expired ([`voting`]).

pub mod message;
pub mod proposal;
pub mod replica;
pub mod startup;
pub mod survey;

pub mod voting;

pub use proposal::ProposalError;

use serde::{Deserialize, Serialize};

/// Orders proposals by round, then by proposer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ballot {
    /// Higher than any round that the proposer has seen.
    pub round: u64,
    /// The process that proposes.
    pub by: u64,
}

/// A value with its version.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Versioned<V> {
    /// The version, unique to each write.
    pub number: u64,
    /// The value.
    pub value: V,
}

/// A value, and the proposal that it was accepted with.
pub(crate) type Accepted<V> = Option<(Ballot, Versioned<V>)>;

/// A proposer's request to every acceptor.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Request<V> {
    /// The accepted value.
    Read,
    /// Phase 1: return the accepted value and promise to reject lower ballots.
    Prepare(Ballot),
    /// Phase 2: accept this value.
    Accept(Ballot, Versioned<V>),
}

/// An acceptor's reply.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Reply<V> {
    /// The accepted value.
    #[serde(rename = "Has")]
    Current(Accepted<V>),
    /// The value was accepted.
    Accepted,
    /// Rejected: the acceptor has promised this higher ballot.
    Promised(Ballot),
}

/// The acceptor state of one register.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Acceptor<V> {
    /// The highest ballot so far. Requests with a lower one are rejected.
    promised: Ballot,
    accepted: Accepted<V>,
}

impl<V> Default for Acceptor<V> {
    fn default() -> Self {
        Self { promised: Ballot::default(), accepted: None }
    }
}

impl<V: Clone> Acceptor<V> {
    /// Responds to a proposer.
    pub fn handle(&mut self, request: Request<V>) -> Reply<V> {
        match request {
            Request::Read => Reply::Current(self.accepted.clone()),
            // The reply rejects the request, and tells the proposer which ballot to beat.
            Request::Prepare(ballot) | Request::Accept(ballot, _) if ballot < self.promised => {
                Reply::Promised(self.promised)
            }
            Request::Prepare(ballot) => {
                self.promised = ballot;
                Reply::Current(self.accepted.clone())
            }
            Request::Accept(ballot, value) => {
                self.promised = ballot;
                self.accepted = Some((ballot, value));
                Reply::Accepted
            }
        }
    }

    /// The ballot of the accepted value.
    fn accepted_ballot(&self) -> Option<Ballot> {
        self.accepted.as_ref().map(|(ballot, _)| *ballot)
    }

    /// Adopts a chosen value if the local one is older.
    pub(crate) fn learn(&mut self, ballot: Ballot, value: Versioned<V>) {
        if self.accepted.as_ref().is_none_or(|(accepted_ballot, _)| *accepted_ballot < ballot) {
            self.promised = self.promised.max(ballot);
            self.accepted = Some((ballot, value));
        }
    }
}

/// An operation on the register.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Operation<V> {
    /// A linearizable read.
    Read,
    /// Compare-and-swap against this version. `None` requires an empty register.
    Replace(Option<u64>, Versioned<V>),
}

/// The next step of a proposal.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step<V> {
    /// Send this request to every member and discard earlier replies.
    Send(Request<V>),
    /// The register holds this value.
    Done(Option<Versioned<V>>),
    /// The version did not match. This attempt has written nothing.
    Mismatch,
    /// Retry with a round above this ballot.
    Preempted(Ballot),
}

/// One attempt at an operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Proposer<V> {
    /// How many members make a majority.
    majority: usize,
    ballot: Ballot,
    operation: Operation<V>,
    phase: Phase<V>,
}

/// The request whose replies a proposer is collecting.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase<V> {
    /// Collects the accepted values without requesting a promise.
    Reading(Vec<Accepted<V>>),
    /// Phase 1: collects promises and the accepted values.
    Preparing(Vec<Accepted<V>>),
    /// Phase 2: counts the acceptors of this value.
    Accepting { count: usize, value: Versioned<V> },
}

impl<V: Clone + PartialEq> Proposer<V> {
    /// Returns the proposer and its first request. Never reuse a ballot.
    #[must_use]
    pub fn new(members: usize, ballot: Ballot, operation: Operation<V>) -> (Self, Request<V>) {
        // A read asks for no promise at first, so that it preempts no writer.
        let (phase, first_request) = match operation {
            Operation::Read => (Phase::Reading(Vec::new()), Request::Read),
            Operation::Replace(..) => (Phase::Preparing(Vec::new()), Request::Prepare(ballot)),
        };
        (Self { majority: members / 2 + 1, ballot, operation, phase }, first_request)
    }

    /// Handles one reply to the last request. Returns `None` until enough have arrived.
    pub fn handle_reply(&mut self, reply: Reply<V>) -> Option<Step<V>> {
        match (&mut self.phase, reply) {
            (_, Reply::Promised(higher)) => Some(Step::Preempted(higher)),
            (Phase::Reading(replies) | Phase::Preparing(replies), Reply::Current(accepted)) => {
                replies.push(accepted);
                if replies.len() == self.majority { Some(self.decide()) } else { None }
            }
            (Phase::Accepting { count, value }, Reply::Accepted) => {
                *count += 1;
                if *count == self.majority { Some(Step::Done(Some(value.clone()))) } else { None }
            }
            // The reply belongs to another request.
            (Phase::Reading(_) | Phase::Preparing(_), Reply::Accepted)
            | (Phase::Accepting { .. }, Reply::Current(_)) => None,
        }
    }

    /// Decides the next step from a majority's replies.
    fn decide(&mut self) -> Step<V> {
        // `handle_reply` calls this only in these phases. In any other, writing nothing is the safe result.
        let (Phase::Reading(replies) | Phase::Preparing(replies)) = &self.phase else { return Step::Mismatch };
        let newest_proposal = replies.iter().flatten().max_by_key(|(ballot, _)| *ballot);
        let newest_ballot = newest_proposal.map(|(ballot, _)| *ballot);
        // A value is chosen once a majority has accepted it with the same ballot.
        let mut ballots = replies.iter().map(|reply| reply.as_ref().map(|(ballot, _)| *ballot));
        let is_chosen = ballots.all(|ballot| ballot == newest_ballot);
        let current_value = newest_proposal.map(|(_, value)| value.clone());

        match &self.operation {
            Operation::Read if is_chosen => Step::Done(current_value),
            // The value may be on a minority only. Complete that write before returning it.
            Operation::Read if matches!(self.phase, Phase::Reading(_)) => {
                self.phase = Phase::Preparing(Vec::new());
                Step::Send(Request::Prepare(self.ballot))
            }
            // A majority has promised, so phase 2 can make the newest value chosen.
            Operation::Read => match current_value {
                Some(value) => self.accept(value),
                None => Step::Done(None),
            },
            Operation::Replace(expected_version, new_value) => {
                // An earlier attempt at this write may have succeeded.
                let is_written = current_value.as_ref() == Some(new_value);
                let is_expected = current_value.map(|value| value.number) == *expected_version;
                if is_written || is_expected { self.accept(new_value.clone()) } else { Step::Mismatch }
            }
        }
    }

    /// Starts phase 2 with `value`.
    fn accept(&mut self, value: Versioned<V>) -> Step<V> {
        self.phase = Phase::Accepting { count: 0, value: value.clone() };
        Step::Send(Request::Accept(self.ballot, value))
    }
}

#[cfg(test)]
mod tests;
