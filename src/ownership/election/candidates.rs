//! The table of other candidates, built from their per-node Leases, and the expiry of its entries. Pure.
//!
//! Only the leader writes the shared Lease, because any other write would make its renewal conflict. Each candidate
//! writes its identity and health to `<lease>.<node>`, on change and every 12 seconds. Entries age on the local clock
//! from the last observed change; their timestamps only reveal that they changed.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::time::Instant;
use crate::base::vip::{Condition, Fitness};
use crate::ownership::election::record::{MicroTime, Version};
use crate::ownership::election::{Candidate, Neighbour, Others};
use crate::ownership::legacy::releases::{Census, is_placing};
use crate::settings::Priority;

/// The label on a candidate's own Lease: the name of the Lease it is a candidate for.
pub const LEASE: &str = "vipcast.io/lease";
/// The annotation with the candidate's health, encoded by [`word`].
pub const FITNESS: &str = "vipcast.io/fitness";
/// The annotation with the reason why the candidate is unhealthy. Empty if it is healthy.
pub const REASON: &str = "vipcast.io/reason";

/// The annotation with the number of routers that the candidate has a session with.
pub const HEARD_BY: &str = "vipcast.io/heard-by";
/// The annotation with the URL of the candidate's status page.
pub const PAGE: &str = "vipcast.io/page";

/// The maximum interval between heartbeats.
pub const PERIOD: Duration = Duration::from_secs(12);
/// A candidate expires after this long without an update, which tolerates one lost heartbeat.
pub const GONE_AFTER: Duration = Duration::from_secs(25);

/// All health states, for parsing.
const ALL: [Fitness; 6] =
    [Fitness::Unknown, Fitness::Fit, Fitness::Starting, Fitness::Unheard, Fitness::Unfit, Fitness::Drained];

/// Encodes a health state for the [`FITNESS`] annotation.
#[must_use]
pub const fn word(fitness: Fitness) -> &'static str {
    match fitness {
        Fitness::Unknown => "unknown",
        Fitness::Fit => "fit",
        Fitness::Starting => "starting",
        Fitness::Unheard => "unheard",
        Fitness::Unfit => "unfit",
        Fitness::Drained => "drained",
    }
}

/// Parses a health state. An unrecognized value means `Unknown`.
#[must_use]
pub fn of_word(text: &str) -> Fitness {
    ALL.into_iter().find(|fitness| word(*fitness) == text).unwrap_or_default()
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
    /// Compares the contents, ignoring the version, which foreign annotations also change.
    fn says_what(&self, other: &Self) -> bool {
        *self == Self { version: self.version.clone(), ..other.clone() }
    }

    /// Whether this note predates `other` from the same node. Version and timestamp must agree, because a clock can be
    /// set back and an etcd restore rewinds versions.
    fn is_before(&self, other: &Self) -> bool {
        self.version.is_before(&other.version) == Some(true) && self.renewed <= other.renewed
    }
}

/// The candidate Leases of all other nodes.
#[derive(Debug)]
pub struct Table {
    own: String,
    /// By node.
    entries: BTreeMap<String, Entry>,
    /// When an entry was last added or changed, initially the creation time of the table.
    heard_at: Instant,
    /// Whether the initial list has been received. Later events are live updates.
    complete: bool,
}

#[derive(Debug)]
struct Entry {
    note: Note,
    /// When we saw it change last, or saw it first.
    changed: Instant,
    /// Whether a live update was observed. An entry known only from a list may belong to a failed node.
    alive: bool,
    /// Since when the same instance has been continuously observed as healthy.
    fit_since: Option<Instant>,
}

impl Entry {
    fn is_gone(&self, now: Instant) -> bool {
        now >= self.changed + GONE_AFTER
    }
}

impl Table {
    /// Creates an empty table that ignores the node named `own`.
    #[must_use]
    pub fn new(now: Instant, own: &str) -> Self {
        Self { own: own.to_owned(), entries: BTreeMap::new(), heard_at: now, complete: false }
    }

    /// Applies a full list taken at `version`. Unlisted entries are removed unless they are newer than the list, which
    /// may come from a lagging server. Being listed does not prove that a node is alive.
    pub fn replace(&mut self, now: Instant, version: &Version, notes: Vec<Note>) {
        self.entries.retain(|node, entry| {
            let is_listed = notes.iter().any(|note| note.candidate.node == *node);
            is_listed || version.is_before(&entry.note.version) == Some(true)
        });
        notes.into_iter().for_each(|note| self.take(now, note, false));
        self.complete = true;
    }

    /// Adds or updates one candidate.
    pub fn set(&mut self, now: Instant, note: Note) {
        self.take(now, note, self.complete);
    }

    /// `is_life` is true if the update proves that the node is alive.
    fn take(&mut self, now: Instant, note: Note, is_life: bool) {
        if note.candidate.node == self.own {
            return;
        }
        let fit = note.fitness == Fitness::Fit;
        match self.entries.get_mut(&note.candidate.node) {
            Some(entry) if note.says_what(&entry.note) || note.is_before(&entry.note) => {}
            Some(entry) => {
                let since = entry.fit_since.filter(|_| !entry.is_gone(now));
                let since = since.filter(|_| entry.note.candidate.instance == note.candidate.instance);
                entry.fit_since = fit.then(|| since.unwrap_or(now));
                // A list does not prove an expired candidate alive: the change may predate its failure.
                let alive = is_life || (entry.alive && !entry.is_gone(now));
                (entry.changed, entry.alive, entry.note) = (now, alive, note);
                self.heard_at = now;
            }
            None => {
                let node = note.candidate.node.clone();
                let fit_since = fit.then_some(now);
                self.entries.insert(node, Entry { note, changed: now, alive: is_life, fit_since });
                self.heard_at = now;
            }
        }
    }

    /// Removes `node` after its Lease was deleted.
    pub fn remove(&mut self, node: &str) {
        self.entries.remove(node);
    }

    /// The healthy candidates, ordered by most routers, then by longest time healthy. Candidates known only from a list
    /// may have failed long ago and come last. An older release would take all Services, so it follows even those.
    #[must_use]
    pub fn others(&self, now: Instant) -> Others {
        self.by_priority(now, |_| Priority::default())
    }

    /// Like [`Self::others`]; among candidates with equally many routers, a higher priority comes first. If
    /// priorities differ, being known only from a list just breaks ties, or a new leader would ignore them for 12 s.
    pub(crate) fn by_priority(&self, now: Instant, priority: impl Fn(&str) -> Priority) -> Others {
        let living = self.entries.values().filter(|entry| entry.fit_since.is_some() && !entry.is_gone(now));
        let mut fit: Vec<&Entry> = living.collect();
        let is_older = |entry: &Entry| !is_placing(&entry.note.candidate.instance);
        let value = |entry: &Entry| priority(&entry.note.candidate.node).value;
        let are_equal = fit.first().is_none_or(|first| fit.iter().all(|entry| value(entry) == value(first)));
        fit.sort_by_key(|entry| {
            let rank = Reverse((entry.note.heard_by, value(entry)));
            (is_older(entry), are_equal && !entry.alive, rank, !entry.alive, entry.fit_since)
        });
        let fit = fit.into_iter().map(|entry| entry.note.candidate.clone()).collect();
        Others { fit, are_unknown: now >= self.unknown_at() }
    }

    /// Whether any unexpired candidate is an older vipcast.
    #[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon places Services"))]
    pub(crate) fn census(&self, at: super::elector::Moment) -> Census {
        let is_recent = |time: MicroTime| time.seconds().abs_diff(at.wall.seconds()) <= GONE_AFTER.as_secs();
        let of = |entry: &Entry| match entry.alive || entry.note.renewed.is_some_and(is_recent) {
            _ if entry.is_gone(at.now) || is_placing(&entry.note.candidate.instance) => Census::Current,
            true => Census::Older,
            false => Census::PerhapsOlder,
        };
        if self.complete { self.entries.values().map(of).fold(Census::Current, Census::max) } else { Census::Unknown }
    }

    /// All unexpired candidates, with the health that they report.
    #[must_use]
    pub fn neighbours(&self, now: Instant) -> Vec<Neighbour> {
        let living = self.entries.values().filter(|entry| !entry.is_gone(now));
        let said = living.map(|Entry { note: Note { candidate, fitness, reason, page, .. }, .. }| Neighbour {
            node: candidate.node.clone(),
            condition: Condition { fitness: *fitness, reason: reason.clone(), ..Condition::default() },
            page: page.clone(),
        });
        said.collect()
    }

    /// When to conclude that no other vipcast publishes a candidate Lease.
    fn unknown_at(&self) -> Instant {
        self.heard_at + GONE_AFTER
    }

    /// When an expiry next changes the result of [`Table::others`].
    #[must_use]
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let living = self.entries.values().filter(|entry| !entry.is_gone(now));
        let unknown = Some(self.unknown_at()).filter(|at| now < *at);
        living.map(|entry| entry.changed + GONE_AFTER).chain(unknown).min()
    }
}

#[cfg(test)]
mod tests;
