//! Everything that the other candidates publish in their Leases, in two views. Pure.
//!
//! - The [`CandidateTable`] ranks the healthy candidates, and drops one that stops writing its Lease.
//! - The [`Rivals`] are each candidate's last published heartbeat addresses, sessions and priority. They never expire,
//!   because an API outage stops all writes, and heartbeats must continue through it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::OtherCandidates;
use super::agreement::{OtherSettings, SharedSettings};
use super::candidates::{CandidateRecord, CandidateTable};
use super::elector::Moment;
use super::record::Version;
use crate::liveness::{Contact, Interest};
use vipcast_base::time::Instant;
use vipcast_base::vip::{HealthImpairment, NodeHealth, Peering};
use vipcast_settings::Priority;

/// For each lease that lists a stale route of a node: the term before which its routers have none of its routes.
pub type WithdrawnTerms = BTreeMap<String, u64>;

/// The number of leases for which a candidate Lease confirms a withdrawal. It bounds the size of that Lease.
const MAX_WITHDRAWN_TERMS: usize = 256;

/// Whether this node can confirm to the leader of a lease that its route is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirmation {
    /// The leader does not have to beat a route of this node.
    NotNeeded,
    /// The route is not withdrawn yet.
    Pending,
    /// The routes from before this term are withdrawn.
    Withdrawn(u64),
}

impl Confirmation {
    /// Updates the entry of `lease`. `is_synced` is whether the routers have just the routes that this node advertises.
    /// Returns whether the candidate Lease has to be written at once.
    pub fn apply(self, terms: &mut WithdrawnTerms, lease: &str, is_synced: bool) -> bool {
        match self {
            // The next periodic write is early enough to drop a confirmation.
            Self::NotNeeded => {
                terms.remove(lease);
                false
            }
            Self::Withdrawn(term) if is_synced => {
                let has_room = terms.len() < MAX_WITHDRAWN_TERMS || terms.contains_key(lease);
                has_room && terms.insert(lease.to_owned(), term) != Some(term)
            }
            Self::Pending | Self::Withdrawn(_) => false,
        }
    }
}

/// The contents of one candidate Lease.
pub struct CandidateReport {
    pub record: CandidateRecord,
    /// Where it receives heartbeats, if it does.
    pub contact: Option<Contact>,
    /// Its AS and those of its routers. `None` without BGP.
    pub peering: Option<Peering>,
    pub withdrawn: WithdrawnTerms,
    pub priority: Priority,
    /// `None` for an older release.
    pub settings: Option<Arc<SharedSettings>>,
}

/// Another candidate for the same lease, as its Lease last described it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rival {
    pub(crate) instance: String,
    /// Where it receives heartbeats, if it does.
    pub(crate) contact: Option<Contact>,
    /// Its AS and those of its routers. `None` without BGP.
    pub(crate) peering: Option<Peering>,
    pub(crate) withdrawn: WithdrawnTerms,
    pub(crate) health: NodeHealth,
    pub(crate) impairment: Option<HealthImpairment>,
    /// The number of its BGP sessions.
    pub(crate) sessions: usize,
    pub(crate) priority: Priority,
    /// When it was last seen to write its Lease. Tracked only if it has fail-back enabled.
    pub(crate) written_at: Option<Instant>,
    /// Whether the watch shows that this node is unhealthy. It has then delivered all writes from before that fault.
    pub(crate) is_current_at_own_fault: bool,
}

impl Rival {
    pub(super) fn lacks_family(&self) -> bool {
        self.impairment == Some(HealthImpairment::MissingFamily)
    }
}

/// The other candidates, by node name.
pub type Rivals = BTreeMap<String, Rival>;

/// The other candidates for one lease. It applies each watch event to both views.
#[derive(Clone)]
pub struct Directory {
    /// This node's name.
    own_node: String,
    /// Whether this node is unhealthy according to its own Lease in the watch.
    shows_own_fault: bool,
    pub table: CandidateTable,
    pub rivals: Rivals,
    /// What each candidate has published of its settings. The elections do not read this.
    pub settings: BTreeMap<String, Arc<SharedSettings>>,
}

impl Directory {
    /// Creates an empty directory that ignores the node named `own_node`.
    pub fn new(now: Instant, own_node: &str) -> Self {
        Self {
            own_node: own_node.to_owned(),
            shows_own_fault: false,
            table: CandidateTable::new(now, own_node),
            rivals: Rivals::new(),
            settings: BTreeMap::new(),
        }
    }

    /// Applies a full list taken at `version`.
    pub fn replace(&mut self, now: Instant, version: &Version, reports: Vec<CandidateReport>) {
        self.rivals.clear();
        self.settings.clear();
        let records = reports.into_iter().map(|report| self.insert_rival(report, None)).collect();
        self.table.replace(now, version, records);
    }

    /// Applies a write of one candidate Lease.
    pub fn set(&mut self, now: Instant, report: CandidateReport) {
        let record = self.insert_rival(report, Some(now));
        self.table.set(now, record);
    }

    /// Removes `node` after its Lease was deleted.
    pub fn remove(&mut self, node: &str) {
        self.rivals.remove(node);
        self.settings.remove(node);
        self.table.remove(node);
    }

    /// Records the candidate as a rival, and returns the rest of `report` for the table. `written_at` is `None` for a
    /// listed Lease, whose write was not observed.
    fn insert_rival(&mut self, report: CandidateReport, written_at: Option<Instant>) -> CandidateRecord {
        let CandidateReport { record, contact, peering, withdrawn, priority, settings } = report;
        if record.candidate.node == self.own_node {
            self.shows_own_fault = record.health == NodeHealth::Unhealthy;
            for rival in self.rivals.values_mut() {
                rival.is_current_at_own_fault = self.shows_own_fault;
            }
            return record;
        }

        match settings {
            Some(settings) => self.settings.insert(record.candidate.node.clone(), settings),
            None => self.settings.remove(&record.candidate.node),
        };
        let rival = Rival {
            instance: record.candidate.instance.clone(),
            contact,
            peering,
            withdrawn,
            health: record.health,
            impairment: record.impairment,
            sessions: record.established_sessions,
            priority,
            // Only fail-back needs this, and it makes every periodic write wake the elections.
            written_at: if priority.failback.is_some() { written_at } else { None },
            is_current_at_own_fault: self.shows_own_fault,
        };
        self.rivals.insert(record.candidate.node.clone(), rival);
        record
    }

    pub const fn table(&self) -> &CandidateTable {
        &self.table
    }

    pub const fn rivals(&self) -> &Rivals {
        &self.rivals
    }

    /// The possible successors, most preferred first.
    pub fn others(&self, now: Instant) -> OtherCandidates {
        self.table.others_by_priority(now, |node| self.priority_of(node))
    }

    /// The settings of the candidates that are running.
    pub fn settings(&self, at: Moment) -> Vec<OtherSettings> {
        let mut all = Vec::new();
        for CandidateRecord { candidate, health, .. } in self.table.running(at) {
            let Some(settings) = self.settings.get(&candidate.node).cloned() else { continue };
            let is_healthy = *health == NodeHealth::Healthy;
            all.push(OtherSettings { node: candidate.node.clone(), is_healthy, settings });
        }
        all
    }

    fn priority_of(&self, node: &str) -> Priority {
        self.rivals.get(node).map(|rival| rival.priority).unwrap_or_default()
    }

    /// Lets the failure detector accept the heartbeats of every candidate.
    pub fn interest(&self) -> Interest {
        let peers = self.rivals.values().filter_map(|rival| rival.contact.clone()).collect();
        Interest { peers, ..Interest::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_withdrawal_is_written_at_once_if_the_node_is_synced_and_dropped_lazily() {
        let mut terms = WithdrawnTerms::new();
        for (confirmation, is_synced, expected_write, expected_term) in [
            (Confirmation::Pending, true, false, None),
            (Confirmation::Withdrawn(7), false, false, None),
            (Confirmation::Withdrawn(7), true, true, Some(7)),
            (Confirmation::Withdrawn(7), true, false, Some(7)),
            (Confirmation::Pending, true, false, Some(7)),
            (Confirmation::NotNeeded, true, false, None),
        ] {
            let needs_write = confirmation.apply(&mut terms, "ns/a", is_synced);
            assert_eq!((needs_write, terms.get("ns/a").copied()), (expected_write, expected_term));
        }
    }

    #[test]
    fn a_full_candidate_lease_only_updates_its_entries() {
        let mut terms: WithdrawnTerms = (0..MAX_WITHDRAWN_TERMS).map(|lease| (lease.to_string(), 1)).collect();
        let written = ["new", "0"].map(|lease| Confirmation::Withdrawn(2).apply(&mut terms, lease, true));
        assert_eq!((written, terms.len()), ([false, true], MAX_WITHDRAWN_TERMS));
    }
}
