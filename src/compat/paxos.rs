//! An in-memory compare-and-swap register, replicated to a majority of the nodes by Paxos without a log.

use crate::ownership::paxos;
pub use crate::ownership::paxos::{
    Accepted, Acceptor, Ballot, Operation as Wish, Proposer, Reply, Request, Versioned as Numbered,
};
#[cfg(feature = "daemon")]
pub use crate::ownership::paxos::{Learned, Member, ProposalError as Trouble};
#[cfg(feature = "daemon")]
use crate::settings::{MemberConfig, MembersConfig};

/// Decides when a restarted member may vote, given that it has lost its promises and accepted values.
pub mod opening {
    pub use crate::ownership::paxos::voting::{Greeting, VotingState as State, founders};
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
        self.handle(request)
    }
}

impl<V: Clone + PartialEq> Proposer<V> {
    /// Handles one reply to the last request. Returns `None` until enough have arrived.
    pub fn hear(&mut self, reply: Reply<V>) -> Option<Step<V>> {
        Some(match self.handle_reply(reply)? {
            paxos::Step::Send(request) => Step::Ask(request),
            paxos::Step::Done(value) => Step::Is(value),
            paxos::Step::Mismatch => Step::Differs,
            paxos::Step::Preempted(ballot) => Step::Late(ballot),
        })
    }
}

#[cfg(feature = "daemon")]
impl Member {
    /// Returns the member and the task that runs it. `secret` is the shared key, `lease` the longest lease duration,
    /// and `is_clean` is false if a previous process left a VIP on this node.
    ///
    /// # Errors
    /// If the key is too short.
    pub fn new(
        config: MembersConfig,
        secret: Option<&[u8]>,
        lease: std::time::Duration,
        is_clean: bool,
    ) -> Result<(Self, impl Future<Output = ()> + Send + use<>), String> {
        Self::create(config, secret, lease, is_clean).map_err(|error| error.to_string())
    }

    /// Probes the other members and returns those that fail, with the error.
    pub async fn silent(&self) -> Vec<(MemberConfig, std::io::Error)> {
        self.probe_members().await
    }

    /// Describes the missing quorum, if too few members are reachable.
    #[must_use]
    pub fn lacks(&self) -> Option<String> {
        self.quorum_error()
    }
}
