//! AS path fencing.
//!
//! Preserves the released `vipcast::election::fence`. Each method forwards to `ownership::election::fence`, and
//! converts its notices.
//!
//! A leader prepends its AS less often than its predecessor did, so that routers prefer its route to a stale one.
//!
//! The released names cannot change. *Notes* are the fencing annotations of a record, and `took` confirms a write.

use std::time::Duration;

use super::record::{Notes, Record};
use crate::base::time::Instant;
use crate::ownership::election::fence;
use crate::ownership::session::Fences;
pub use crate::ownership::session::{DEFAULT_STEP, LONGEST_STEP, MARGIN, standby_prepend};
use crate::settings::OriginFence;

/// A fencing event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Notice {
    /// The margin is exhausted: a stale route may have the shortest possible path, so routers may keep using it.
    Spent {
        /// The time until the stale routes expire.
        clear_in: Duration,
    },
    /// The previous holder is in another AS, so routers do not compare the two MEDs. Only a step makes this type fence.
    OtherAs {
        /// Its AS.
        theirs: u32,
        /// The local AS.
        ours: u32,
    },
    /// All stale routes have expired, and the full margin is restored.
    Restored,
}

impl Notice {
    pub(super) const fn from_internal(internal: fence::Notice) -> Self {
        match internal {
            fence::Notice::Exhausted { clear_in } => Self::Spent { clear_in },
            fence::Notice::OtherAs { theirs, ours } => Self::OtherAs { theirs, ours },
            fence::Notice::Restored => Self::Restored,
        }
    }

    pub(super) const fn into_internal(self) -> fence::Notice {
        match self {
            Self::Spent { clear_in } => fence::Notice::Exhausted { clear_in },
            Self::OtherAs { theirs, ours } => fence::Notice::OtherAs { theirs, ours },
            Self::Restored => fence::Notice::Restored,
        }
    }
}

/// One candidate's fencing state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Fence(pub(super) fence::Fence);

impl Fence {
    /// Creates the fence for a node in `asn`. Without a `step`, nothing is prepended.
    #[must_use]
    pub fn new(asn: u32, step: Option<u8>) -> Self {
        Self(fence::Fence::new(asn, Fences { step, origin: OriginFence::Auto, ..Fences::default() }))
    }

    /// Sets how long routers may keep this node's routes after it fails: the maximum over all sessions so far.
    pub const fn set_stale(&mut self, stale: Duration) {
        self.0.set_stale_bound(stale);
    }

    /// Applies another holder's record. Its routes may persist for its lease duration plus its stale bound.
    pub fn observe(&mut self, now: Instant, record: &Record) {
        self.0.observe(now, record);
    }

    /// The annotations for a claim.
    #[must_use]
    pub fn claim(&self, now: Instant) -> Notes {
        self.0.claim(now).annotations
    }

    /// The annotations for a renewal. They record the shortest path that a router may still have.
    #[must_use]
    pub fn renewal(&self, now: Instant) -> Notes {
        self.0.renewal(now).annotations
    }

    /// Applies a confirmed write by this node in `term`.
    pub fn took(&mut self, now: Instant, term: u64, record: &Record) -> Vec<Notice> {
        self.0.confirm(now, term, record).into_iter().map(Notice::from_internal).collect()
    }

    /// Restores the full margin once all stale routes have expired.
    pub fn handle_timeout(&mut self, now: Instant) -> Option<Notice> {
        self.0.handle_timeout(now).map(Notice::from_internal)
    }

    /// When [`Self::handle_timeout`] has something to do.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.0.next_deadline()
    }

    /// The prepend count while this node leads.
    #[must_use]
    pub fn prepend(&self) -> u8 {
        self.0.attributes().prepend
    }
}
