//! Groups the addresses that share one mandate.

use super::agent::Agent;
use super::duties::Duty;
use crate::base::time::Instant;
use crate::base::vip::{Leftovers, Mandate, Nodes};

/// What this node does with a group of addresses. Each role is one key in the mandates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Serve(Duty),
    /// The owner has failed during an API outage, and this node serves the address in the owner's term.
    Interim {
        term: u64,
        is_defended: bool,
    },
    /// The address may be assigned to this node, so a binding from a previous process stays.
    Await,
    /// Another node owns the address; this node could serve it.
    Standby,
    Idle,
}

impl Role {
    pub(crate) fn key(self) -> Nodes {
        Nodes::placed(&match self {
            Self::Serve(Duty { term, prepend, tenure, limit, since: _ }) => {
                format!("{term} {prepend} {tenure:?} {:?}", limit.map(|at| at.since_boot().as_millis()))
            }
            Self::Interim { .. } | Self::Await | Self::Standby | Self::Idle => format!("{self:?}"),
        })
    }

    /// `standby` is the mandate for standby routes, if they apply.
    pub(crate) fn mandate(self, now: Instant, agent: &Agent, standby: Option<Mandate>) -> Mandate {
        match self {
            Self::Serve(duty) => agent.mandate(now, duty),
            Self::Interim { term, is_defended } => agent.interim_mandate(now, term, is_defended),
            Self::Await => Mandate::Silent(Leftovers::Keep),
            Self::Standby => standby.unwrap_or(Mandate::Silent(Leftovers::Remove)),
            Self::Idle => Mandate::Silent(Leftovers::Remove),
        }
    }
}
