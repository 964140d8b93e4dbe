//! An in-memory compare-and-swap register, replicated to a majority of the nodes by Paxos without a log.
//!
//! Preserves the released `vipcast::paxos`. It re-exports `ownership::paxos` under the released names, and converts
//! [`Reply`] and [`Step`], whose variants were renamed.
//!
//! The released names cannot change. A *wish* is an operation on the register, and a *numbered* value is one with its
//! version.

#[cfg(feature = "daemon")]
mod member;

#[cfg(feature = "daemon")]
pub use member::{Member, Trouble};
use serde::{Deserialize, Serialize};

use crate::ownership::paxos;
#[cfg(feature = "daemon")]
pub use crate::ownership::paxos::Learned;
pub use crate::ownership::paxos::{
    Accepted, Acceptor, Ballot, Operation as Wish, Proposer, Request, Versioned as Numbered,
};

/// Decides when a restarted member may vote, given that it has lost its promises and accepted values.
pub mod opening {
    pub use crate::ownership::paxos::voting::{Greeting, VotingState as State, founders};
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

impl<V: Clone> Acceptor<V> {
    /// Answers a proposer.
    pub fn answer(&mut self, request: Request<V>) -> Reply<V> {
        match self.handle(request) {
            paxos::Reply::Current(accepted) => Reply::Has(accepted),
            paxos::Reply::Accepted => Reply::Accepted,
            paxos::Reply::Promised(ballot) => Reply::Promised(ballot),
        }
    }
}

impl<V: Clone + PartialEq> Proposer<V> {
    /// Handles one reply to the last request. Returns `None` until enough have arrived.
    pub fn hear(&mut self, reply: Reply<V>) -> Option<Step<V>> {
        let reply = match reply {
            Reply::Has(accepted) => paxos::Reply::Current(accepted),
            Reply::Accepted => paxos::Reply::Accepted,
            Reply::Promised(ballot) => paxos::Reply::Promised(ballot),
        };
        Some(match self.handle_reply(reply)? {
            paxos::Step::Send(request) => Step::Ask(request),
            paxos::Step::Done(value) => Step::Is(value),
            paxos::Step::Mismatch => Step::Differs,
            paxos::Step::Preempted(ballot) => Step::Late(ballot),
        })
    }
}
