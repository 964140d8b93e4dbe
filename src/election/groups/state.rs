//! The published state of this node's elections.

use std::collections::BTreeMap;

use crate::election::history::History;
use crate::election::{Candidate, Leadership};
use crate::time::Instant;
use crate::vip::ObjectName;

/// How the election for one lease stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ElectionState {
    pub(crate) leadership: Leadership,
    /// How it came to that.
    pub(crate) history: History,
    /// Who else is fit to hold it, best first.
    pub(crate) candidates: Vec<Candidate>,
}

impl ElectionState {
    /// Whether another node is said to hold the lease of which nothing was heard for too long.
    pub(crate) fn is_old(&self, now: Instant) -> bool {
        matches!(self.leadership, Leadership::Follower { holder: Some(_), .. }) && self.history.is_old(now)
    }
}

impl Default for ElectionState {
    /// Before anything is known.
    fn default() -> Self {
        Self { leadership: Leadership::UNKNOWN, history: History::default(), candidates: Vec::new() }
    }
}

/// The main lease, which is the control plane's unless there is none, and all elections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Elections {
    /// Whether leases decide who announces, also while there are none.
    pub(crate) are_on: bool,
    /// `None`: there is no election.
    pub(crate) main: Option<ObjectName>,
    pub(crate) all: BTreeMap<ObjectName, ElectionState>,
}

impl Elections {
    /// That for the main lease.
    pub(crate) fn main(&self) -> Option<(&ObjectName, &ElectionState)> {
        self.main.as_ref().and_then(|lease| self.all.get_key_value(lease))
    }
}
