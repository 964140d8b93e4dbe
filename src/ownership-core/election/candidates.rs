//! The table of other candidates, built from their per-node Leases, and the expiry of its entries. Pure.
//!
//! Only the leader writes the shared Lease, because any other write would make its renewal conflict. Each candidate
//! writes its identity and health to `<lease>.<node>`, on change and every 12 seconds. Entries age on the local clock
//! from the last observed change; their timestamps only reveal that they changed.
//!
//! A failed node's Lease stays in the store and still reports good health. So an entry that is known only from a list
//! is less trustworthy than one whose write the watch has delivered.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::election::elector::Moment;
use crate::election::record::{MicroTime, Version};
use crate::election::{Candidate, OtherCandidates, OtherNode};
use crate::kube_vip::holder::is_placing;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Condition, HealthImpairment, NodeHealth};
use vipcast_settings::Priority;

/// The label on a candidate's own Lease: the name of the Lease it is a candidate for.
pub const LEASE: &str = "vipcast.io/lease";
/// The annotation with the candidate's health, encoded by [`encode_health`].
pub const HEALTH: &str = "vipcast.io/fitness";
/// The annotation with the reason why the candidate is unhealthy. Empty if it is healthy.
pub const REASON: &str = "vipcast.io/reason";

/// The annotation with the number of routers that the candidate has a session with.
pub const SESSIONS: &str = "vipcast.io/heard-by";
/// The annotation with the URL of the candidate's status page.
pub const PAGE: &str = "vipcast.io/page";

/// The maximum interval between two writes of a candidate Lease.
pub(crate) const PERIOD: Duration = Duration::from_secs(12);
/// A candidate expires after this long without an update, which tolerates one lost write.
pub const GONE_AFTER: Duration = Duration::from_secs(25);

/// All health states, for parsing.
const HEALTH_STATES: [NodeHealth; 6] = [
    NodeHealth::Unknown,
    NodeHealth::Healthy,
    NodeHealth::Starting,
    NodeHealth::Disconnected,
    NodeHealth::Unhealthy,
    NodeHealth::Drained,
];

/// Encodes a health state for the [`HEALTH`] annotation. Older releases read these values, so they cannot change.
pub const fn encode_health(health: NodeHealth) -> &'static str {
    match health {
        NodeHealth::Unknown => "unknown",
        NodeHealth::Healthy => "fit",
        NodeHealth::Starting => "starting",
        NodeHealth::Disconnected => "unheard",
        NodeHealth::Unhealthy => "unfit",
        NodeHealth::Drained => "drained",
    }
}

/// Parses a health state. An unrecognized value means `Unknown`.
pub fn parse_health(text: &str) -> NodeHealth {
    HEALTH_STATES.into_iter().find(|health| encode_health(*health) == text).unwrap_or_default()
}

/// The stored form of an impairment, if the other candidates act on it.
pub const fn encode_impairment(impairment: HealthImpairment) -> Option<&'static str> {
    match impairment {
        HealthImpairment::MissingFamily => Some("missing-family"),
        HealthImpairment::Degraded => Some("degraded"),
        HealthImpairment::LostSession | HealthImpairment::CheckTimedOut | HealthImpairment::CheckFailed => None,
    }
}

pub fn parse_impairment(text: &str) -> Option<HealthImpairment> {
    let stored = [HealthImpairment::MissingFamily, HealthImpairment::Degraded];
    stored.into_iter().find(|impairment| encode_impairment(*impairment) == Some(text))
}

/// A candidate's own Lease, as read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CandidateRecord {
    /// The candidate's identity.
    pub candidate: Candidate,
    /// The candidate's health.
    pub health: NodeHealth,
    /// Older releases report none.
    pub impairment: Option<HealthImpairment>,
    /// Why the candidate is unhealthy.
    pub reason: String,
    /// The number of routers that it has a session with.
    pub established_sessions: usize,
    /// The URL of its status page.
    pub page: Option<String>,
    /// The write time on the candidate's wall clock. Never used for expiry.
    pub renewed: Option<MicroTime>,
    /// The Lease's `metadata.resourceVersion`.
    pub version: Version,
}

impl CandidateRecord {
    fn status(&self) -> OtherNode {
        OtherNode {
            node: self.candidate.node.clone(),
            condition: Condition { health: self.health, reason: self.reason.clone(), ..Condition::default() },
            page: self.page.clone(),
        }
    }

    /// Compares the contents, ignoring the version, which foreign annotations also change.
    fn has_same_content(&self, other: &Self) -> bool {
        *self == Self { version: self.version.clone(), ..other.clone() }
    }

    /// Whether this record predates `other` from the same node. Version and timestamp must agree, because a clock can
    /// be set back and an etcd restore rewinds versions.
    fn is_before(&self, other: &Self) -> bool {
        self.version.is_older_than(&other.version) && self.renewed <= other.renewed
    }
}

/// The candidate Leases of all other nodes.
#[derive(Clone, Debug)]
pub struct CandidateTable {
    /// This node's name. Its own Lease is ignored.
    own_node: String,
    /// The candidates by node name, including expired ones.
    entries: BTreeMap<String, Entry>,
    /// When an entry was last added or changed, initially the creation time of the table.
    updated_at: Instant,
    /// Whether the initial list has been received. Later events are live updates.
    is_listed: bool,
}

/// How a record has reached this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    /// A list, which may show a Lease that was last written long ago.
    List,
    /// A watch event for a write, which proves that the node is alive.
    LiveUpdate,
}

/// A candidate's Lease, and what the watch has shown of its history.
#[derive(Clone, Debug)]
struct Entry {
    record: CandidateRecord,
    /// When it was last seen to change, or first seen.
    changed_at: Instant,
    /// Whether a live update was observed. An entry known only from a list may belong to a failed node.
    is_alive: bool,
    /// Since when the same instance has been continuously observed as healthy.
    healthy_since: Option<Instant>,
}

impl Entry {
    fn is_expired(&self, now: Instant) -> bool {
        now >= self.changed_at + GONE_AFTER
    }

    fn is_healthy(&self, now: Instant) -> bool {
        self.healthy_since.is_some() && !self.is_expired(now)
    }

    /// Whether the node probably runs. An entry that is known only from a list has no sign of life but its timestamp.
    fn seems_alive(&self, wall: MicroTime) -> bool {
        let age = self.record.renewed.map(|renewed| renewed.seconds().abs_diff(wall.seconds()));
        self.is_alive || age.is_some_and(|seconds| seconds <= GONE_AFTER.as_secs())
    }
}

/// The sort key of a candidate, most significant field first. The lowest is preferred.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Whether the process does not place Service addresses, as with ECMP. As the holder, it would suspend the plan.
    does_not_place: bool,
    /// Whether no live update has been seen and all priorities are equal. Such a candidate ranks behind the live ones,
    /// however many sessions it has. If priorities differ this rule is off, or a new leader would ignore them for up to
    /// a [`PERIOD`].
    is_demoted: bool,
    lacks_family: bool,
    sessions: Reverse<usize>,
    priority: Reverse<u8>,
    /// Whether no live update has been seen, so that the node may have failed long ago.
    is_only_listed: bool,
    /// The candidate that has been healthy longest wins a tie.
    healthy_since: Option<Instant>,
}

/// The candidates of `entries` in the order of their [`Rank`].
fn by_rank(mut entries: Vec<&Entry>, priority: &impl Fn(&str) -> Priority) -> Vec<Candidate> {
    let priority_of = |entry: &Entry| priority(&entry.record.candidate.node).value;
    let first_priority = entries.first().map(|first| priority_of(first));
    let are_priorities_equal = entries.iter().all(|entry| Some(priority_of(entry)) == first_priority);
    entries.sort_by_key(|entry| Rank {
        does_not_place: !is_placing(&entry.record.candidate.instance),
        is_demoted: are_priorities_equal && !entry.is_alive,
        lacks_family: entry.record.impairment == Some(HealthImpairment::MissingFamily),
        sessions: Reverse(entry.record.established_sessions),
        priority: Reverse(priority_of(entry)),
        is_only_listed: !entry.is_alive,
        healthy_since: entry.healthy_since,
    });
    entries.into_iter().map(|entry| entry.record.candidate.clone()).collect()
}

impl CandidateTable {
    /// Creates an empty table that ignores the node named `own_node`.
    pub(crate) fn new(now: Instant, own_node: &str) -> Self {
        Self { own_node: own_node.to_owned(), entries: BTreeMap::new(), updated_at: now, is_listed: false }
    }

    /// Applies a full list taken at `version`. Unlisted entries are removed unless they are newer than the list, which
    /// may come from a lagging server. Being listed does not prove that a node is alive.
    pub(crate) fn replace(&mut self, now: Instant, version: &Version, records: Vec<CandidateRecord>) {
        self.entries.retain(|node, entry| {
            let is_in_list = records.iter().any(|record| record.candidate.node == *node);
            is_in_list || version.is_older_than(&entry.record.version)
        });
        for record in records {
            self.update(now, record, Source::List);
        }
        self.is_listed = true;
    }

    /// Adds or updates one candidate.
    pub(crate) fn set(&mut self, now: Instant, record: CandidateRecord) {
        let source = if self.is_listed { Source::LiveUpdate } else { Source::List };
        self.update(now, record, source);
    }

    /// Stores `record` unless it repeats or predates the stored one.
    fn update(&mut self, now: Instant, record: CandidateRecord, source: Source) {
        if record.candidate.node == self.own_node {
            return;
        }
        let previous = self.entries.get(&record.candidate.node);
        if previous.is_some_and(|entry| record.has_same_content(&entry.record) || record.is_before(&entry.record)) {
            return;
        }

        // An expired entry starts afresh. A list does not prove it alive: the change may predate its failure.
        let current_entry = previous.filter(|entry| !entry.is_expired(now));
        let is_alive = source == Source::LiveUpdate || current_entry.is_some_and(|entry| entry.is_alive);

        // A restart interrupts the time for which a node has been healthy.
        let same_process = current_entry.filter(|entry| entry.record.candidate.instance == record.candidate.instance);
        let was_healthy_since = same_process.and_then(|entry| entry.healthy_since);
        let is_healthy = record.health == NodeHealth::Healthy;
        let healthy_since = if is_healthy { Some(was_healthy_since.unwrap_or(now)) } else { None };

        self.entries.insert(record.candidate.node.clone(), Entry { record, changed_at: now, is_alive, healthy_since });
        self.updated_at = now;
    }

    /// Removes `node` after its Lease was deleted.
    pub(crate) fn remove(&mut self, node: &str) {
        self.entries.remove(node);
    }

    /// The healthy candidates in the order of their [`Rank`], if all have the default priority.
    #[cfg(test)]
    pub(crate) fn others(&self, now: Instant) -> OtherCandidates {
        self.others_by_priority(now, |_| Priority::default())
    }

    /// The healthy candidates in the order of their [`Rank`]. `priority` returns the priority of a node.
    pub(crate) fn others_by_priority(&self, now: Instant, priority: impl Fn(&str) -> Priority) -> OtherCandidates {
        let healthy = self.entries.values().filter(|entry| entry.is_healthy(now));
        let degraded =
            self.unexpired_entries(now).filter(|entry| entry.record.impairment == Some(HealthImpairment::Degraded));
        OtherCandidates {
            healthy: by_rank(healthy.collect(), &priority),
            degraded: by_rank(degraded.collect(), &priority),
            are_unknown: now >= self.unknown_at(),
        }
    }

    /// All unexpired candidates, with the health that they report.
    #[must_use]
    pub fn statuses(&self, now: Instant) -> Vec<OtherNode> {
        self.unexpired_entries(now).map(|entry| entry.record.status()).collect()
    }

    /// The unexpired candidates, without those whose Lease was left behind long ago.
    pub fn running(&self, at: Moment) -> impl Iterator<Item = &CandidateRecord> {
        self.unexpired_entries(at.now).filter(move |entry| entry.seems_alive(at.wall)).map(|entry| &entry.record)
    }

    fn unexpired_entries(&self, now: Instant) -> impl Iterator<Item = &Entry> {
        self.entries.values().filter(move |entry| !entry.is_expired(now))
    }

    /// When to conclude that no other vipcast publishes a candidate Lease.
    fn unknown_at(&self) -> Instant {
        self.updated_at + GONE_AFTER
    }

    /// When an expiry next changes the result of [`CandidateTable::others`].
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let expiries = self.unexpired_entries(now).map(|entry| entry.changed_at + GONE_AFTER);
        expiries.chain([self.unknown_at()]).filter(|at| now < *at).min()
    }
}

#[cfg(test)]
mod tests;
