//! The table of other candidates, built from their per-node Leases, and the expiry of its entries.
//!
//! Preserves the released `vipcast::election::candidates`. [`Table`] wraps the daemon's `CandidateTable`, and [`Note`]
//! converts to `CandidateRecord`.
//!
//! The released names cannot change. *Fitness* is a node's health, and `heard_by` is its number of BGP sessions.

use super::record::{MicroTime, Version};
use super::{Candidate, Neighbour, Others};
use crate::base::time::Instant;
use crate::compat::convert::Released;
use crate::compat::vip::Fitness;
use crate::ownership::election::candidates::{CandidateRecord, CandidateTable, encode_health, parse_health};
pub use crate::ownership::election::candidates::{
    GONE_AFTER, HEALTH as FITNESS, LEASE, PAGE, PERIOD, REASON, SESSIONS as HEARD_BY,
};

/// Encodes a health state for the [`FITNESS`] annotation.
#[must_use]
pub const fn word(fitness: Fitness) -> &'static str {
    encode_health(fitness.into_internal())
}

/// Parses a health state. An unrecognized value means `Unknown`.
#[must_use]
pub fn of_word(text: &str) -> Fitness {
    Fitness::from_internal(&parse_health(text))
}

/// A candidate's own Lease, as read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Note {
    /// The candidate's identity.
    pub candidate: Candidate,
    /// The candidate's health.
    pub fitness: Fitness,
    /// Why the candidate is unhealthy.
    pub reason: String,
    /// The number of routers that it has a session with.
    pub heard_by: usize,
    /// The URL of its status page.
    pub page: Option<String>,
    /// The write time on the candidate's wall clock. Never compared with the local clock.
    pub renewed: Option<MicroTime>,
    /// The Lease's `metadata.resourceVersion`.
    pub version: Version,
}

impl Note {
    fn into_internal(self) -> CandidateRecord {
        let Self { candidate, fitness, reason, heard_by, page, renewed, version } = self;
        let health = fitness.into_internal();
        CandidateRecord {
            candidate,
            health,
            impairment: None,
            reason,
            established_sessions: heard_by,
            page,
            renewed,
            version,
        }
    }
}

/// The candidate Leases of all other nodes.
#[derive(Debug)]
pub struct Table(CandidateTable);

impl Table {
    /// Creates an empty table that ignores the node named `own`.
    #[must_use]
    pub fn new(now: Instant, own: &str) -> Self {
        Self(CandidateTable::new(now, own))
    }

    /// Applies a full list taken at `version`. Unlisted entries are removed unless they are newer than the list.
    pub fn replace(&mut self, now: Instant, version: &Version, notes: Vec<Note>) {
        self.0.replace(now, version, notes.into_iter().map(Note::into_internal).collect());
    }

    /// Adds or updates one candidate.
    pub fn set(&mut self, now: Instant, note: Note) {
        self.0.set(now, note.into_internal());
    }

    /// Removes `node` after its Lease was deleted.
    pub fn remove(&mut self, node: &str) {
        self.0.remove(node);
    }

    /// The healthy candidates, ordered by most routers, then by longest time healthy.
    #[must_use]
    pub fn others(&self, now: Instant) -> Others {
        Others::from_candidates(self.0.others(now))
    }

    /// All unexpired candidates, with the health that they report.
    #[must_use]
    pub fn neighbours(&self, now: Instant) -> Vec<Neighbour> {
        Released::from_internal(&self.0.statuses(now))
    }

    /// When an expiry next changes the result of [`Table::others`].
    #[must_use]
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        self.0.next_deadline(now)
    }
}
