//! An in-memory compare-and-swap register, replicated to a majority of the nodes by Paxos without a log.

pub use crate::ownership::paxos::{Accepted, Acceptor, Ballot, Numbered, Proposer, Reply, Request, Step, Wish};
#[cfg(feature = "daemon")]
pub use crate::ownership::paxos::{Learned, Member, Trouble};

/// Decides when a restarted member may vote, given that it has lost its promises and accepted values.
pub mod opening {
    pub use crate::ownership::paxos::opening::{Greeting, State, founders};
}
