//! The local member of the election.
//!
//! Preserves these parts of the released `vipcast::paxos`. Each method forwards to the daemon's `Member`, and
//! [`Trouble`] converts from `ProposalError`.

use std::collections::BTreeSet;
use std::time::Duration;
use std::{fmt, io};

use serde_json::Value;
use tokio::sync::watch;

use super::{Learned, Numbered, Wish};
use crate::compat::channel::export;
use crate::ownership::paxos::{self, ProposalError};
use crate::settings::{MemberConfig, MembersConfig};

/// Why a read or write failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// The version did not match.
    Differs,
    /// Other proposers preempted every attempt.
    Contended,
    /// Too few members vote.
    NoMajority {
        /// The quorum size.
        needed: usize,
        /// The cluster size.
        members: usize,
        /// The members that voted.
        voting: usize,
    },
}

impl Trouble {
    const fn from_internal(internal: ProposalError) -> Self {
        match internal {
            ProposalError::Mismatch | ProposalError::UncertainMismatch => Self::Differs,
            ProposalError::Contended => Self::Contended,
            ProposalError::NoMajority { needed, members, voting } => Self::NoMajority { needed, members, voting },
        }
    }
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let internal = match *self {
            Self::Differs => ProposalError::Mismatch,
            Self::Contended => ProposalError::Contended,
            Self::NoMajority { needed, members, voting } => ProposalError::NoMajority { needed, members, voting },
        };
        internal.fmt(f)
    }
}

impl std::error::Error for Trouble {}

/// A handle on the local member.
#[derive(Clone, Debug)]
pub struct Member(pub(in crate::compat) paxos::Member);

impl Member {
    /// Returns the member and the task that runs it. `secret` is the shared key, `lease` the longest lease duration,
    /// and `is_clean` is false if a previous process left a VIP on this node.
    ///
    /// # Errors
    /// If the key is too short.
    pub fn new(
        config: MembersConfig,
        secret: Option<&[u8]>,
        lease: Duration,
        is_clean: bool,
    ) -> Result<(Self, impl Future<Output = ()> + Send + use<>), String> {
        let (member, run) =
            paxos::Member::create(config, secret, lease, is_clean).map_err(|error| error.to_string())?;
        Ok((Self(member), run))
    }

    /// How many members there are.
    #[must_use]
    pub fn members(&self) -> usize {
        self.0.members()
    }

    /// Whether this member votes. After a restart it abstains for one lease duration.
    #[must_use]
    pub fn votes(&self) -> bool {
        self.0.votes()
    }

    /// The chosen values that this member has learned. They may lag.
    #[must_use]
    pub fn learned(&self) -> watch::Receiver<Learned> {
        export(self.0.learned(), Clone::clone)
    }

    /// Reads or writes the register `name`, retrying until `limit` has passed.
    ///
    /// # Errors
    /// If the version does not match, or if no majority accepts the proposal.
    pub async fn propose(
        &self,
        name: &str,
        wish: Wish<Value>,
        limit: Duration,
    ) -> Result<Option<Numbered<Value>>, Trouble> {
        self.0.propose(name, wish, limit).await.map_err(Trouble::from_internal)
    }

    /// The names of the registers that a majority knows.
    ///
    /// # Errors
    /// If no majority responds within `limit`.
    pub async fn names(&self, limit: Duration) -> Result<BTreeSet<String>, Trouble> {
        self.0.names(limit).await.map_err(Trouble::from_internal)
    }

    /// Probes the other members and returns those that fail, with the error.
    pub async fn silent(&self) -> Vec<(MemberConfig, io::Error)> {
        self.0.probe_members().await
    }

    /// Describes the missing quorum, if too few members are reachable.
    #[must_use]
    pub fn lacks(&self) -> Option<String> {
        self.0.quorum_error()
    }
}
