//! An in-memory compare-and-swap register, replicated to a majority of the nodes by Paxos without a log.
//!
//! Each value has a version number, and a write names the version that it replaces. Proposers and acceptors follow
//! CASPaxos (Rystsov, arXiv 1802.07000). As in PaxosLease (Trencséni et al., arXiv 1209.4187) nothing is written to
//! disk: a restarted member abstains until every earlier lease has expired ([`opening`]).

#[cfg(feature = "daemon")]
mod link;
#[cfg(feature = "daemon")]
mod member;
#[cfg(feature = "daemon")]
mod secret;

pub(crate) mod opening;

#[cfg(feature = "daemon")]
pub use member::{Learned, Member, Trouble};

use serde::{Deserialize, Serialize};

/// Orders proposals by round, then by proposer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ballot {
    /// Higher than any round that the proposer has seen.
    pub round: u64,
    /// The process that proposes.
    pub by: u64,
}

/// A value with its number.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Numbered<V> {
    /// The version, unique to each write.
    pub number: u64,
    /// The value.
    pub value: V,
}

/// A value, and the proposal that it was accepted with.
pub type Accepted<V> = Option<(Ballot, Numbered<V>)>;

/// A proposer's request to every acceptor.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Request<V> {
    /// The accepted value.
    Read,
    /// Phase 1: return the accepted value and promise to reject lower ballots.
    Prepare(Ballot),
    /// Phase 2: accept this value.
    Accept(Ballot, Numbered<V>),
}

/// An acceptor's reply.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Reply<V> {
    /// The accepted value.
    Has(Accepted<V>),
    /// The value was accepted.
    Accepted,
    /// Rejected: the acceptor has promised this higher ballot.
    Promised(Ballot),
}

/// The acceptor state of one register.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Acceptor<V> {
    promised: Ballot,
    accepted: Accepted<V>,
}

impl<V> Default for Acceptor<V> {
    fn default() -> Self {
        Self { promised: Ballot::default(), accepted: None }
    }
}

impl<V: Clone> Acceptor<V> {
    /// Answers a proposer.
    pub fn answer(&mut self, request: Request<V>) -> Reply<V> {
        match request {
            Request::Read => Reply::Has(self.accepted.clone()),
            Request::Prepare(ballot) | Request::Accept(ballot, _) if ballot < self.promised => {
                Reply::Promised(self.promised)
            }
            Request::Prepare(ballot) => {
                self.promised = ballot;
                Reply::Has(self.accepted.clone())
            }
            Request::Accept(ballot, value) => {
                (self.promised, self.accepted) = (ballot, Some((ballot, value)));
                Reply::Accepted
            }
        }
    }

    /// Adopts a chosen value if the local one is older.
    pub fn learn(&mut self, ballot: Ballot, value: Numbered<V>) {
        if self.accepted.as_ref().is_none_or(|(known, _)| *known < ballot) {
            (self.promised, self.accepted) = (self.promised.max(ballot), Some((ballot, value)));
        }
    }
}

/// An operation on the register.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Wish<V> {
    /// A linearizable read.
    Read,
    /// Compare-and-swap against this version. `None` requires an empty register.
    Replace(Option<u64>, Numbered<V>),
}

/// The next step of a proposal.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Step<V> {
    /// Send this request to every member and discard earlier replies.
    Ask(Request<V>),
    /// Done: the register holds this value.
    Is(Option<Numbered<V>>),
    /// The version did not match. Nothing was written.
    Differs,
    /// Preempted: retry with a round above this ballot.
    Late(Ballot),
}

/// One attempt at an operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Proposer<V> {
    /// How many members make a majority.
    majority: usize,
    ballot: Ballot,
    wish: Wish<V>,
    phase: Phase<V>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase<V> {
    /// What members have, without a promise.
    Reading(Vec<Accepted<V>>),
    Preparing(Vec<Accepted<V>>),
    /// How many accepted this.
    Accepting(usize, Numbered<V>),
}

impl<V: Clone + PartialEq> Proposer<V> {
    /// Returns the proposer and its first request. Never reuse a ballot.
    #[must_use]
    pub fn new(members: usize, ballot: Ballot, wish: Wish<V>) -> (Self, Request<V>) {
        let (phase, first) = match wish {
            Wish::Read => (Phase::Reading(Vec::new()), Request::Read),
            Wish::Replace(..) => (Phase::Preparing(Vec::new()), Request::Prepare(ballot)),
        };
        (Self { majority: members / 2 + 1, ballot, wish, phase }, first)
    }

    /// Handles one reply to the last request. Returns `None` until enough have arrived.
    pub fn hear(&mut self, reply: Reply<V>) -> Option<Step<V>> {
        match (&mut self.phase, reply) {
            (_, Reply::Promised(later)) => Some(Step::Late(later)),
            (Phase::Reading(heard) | Phase::Preparing(heard), Reply::Has(accepted)) => {
                heard.push(accepted);
                (heard.len() == self.majority).then(|| self.decide())
            }
            (Phase::Accepting(count, value), Reply::Accepted) => {
                *count += 1;
                (*count == self.majority).then(|| Step::Is(Some(value.clone())))
            }
            // No answer to what was asked.
            (Phase::Reading(_) | Phase::Preparing(_), Reply::Accepted) | (Phase::Accepting(..), Reply::Has(_)) => None,
        }
    }

    /// Decides the next step from a majority's replies.
    fn decide(&mut self) -> Step<V> {
        let (Phase::Reading(heard) | Phase::Preparing(heard)) = &self.phase else { return Step::Differs };
        let newest = heard.iter().flatten().max_by_key(|(ballot, _)| *ballot);
        let ballot = newest.map(|(ballot, _)| *ballot);
        let is_chosen = heard.iter().all(|one| one.as_ref().map(|(ballot, _)| *ballot) == ballot);
        let newest = newest.map(|(_, value)| value.clone());
        match (&self.wish, &newest) {
            (Wish::Read, _) if is_chosen => return Step::Is(newest),
            // The value may be on a minority only. Complete that write before returning it.
            (Wish::Read, _) if matches!(self.phase, Phase::Reading(_)) => {
                self.phase = Phase::Preparing(Vec::new());
                return Step::Ask(Request::Prepare(self.ballot));
            }
            (Wish::Read, None) => return Step::Is(None),
            (Wish::Read, Some(value)) => return self.accept(value.clone()),
            (Wish::Replace(..), _) => {}
        }
        let Wish::Replace(over, new) = &self.wish else { return Step::Differs };
        // An earlier attempt at this write may have succeeded.
        if newest.as_ref() == Some(new) || newest.map(|value| value.number) == *over {
            return self.accept(new.clone());
        }
        Step::Differs
    }

    fn accept(&mut self, value: Numbered<V>) -> Step<V> {
        self.phase = Phase::Accepting(0, value.clone());
        Step::Ask(Request::Accept(self.ballot, value))
    }
}

#[cfg(test)]
mod tests;
