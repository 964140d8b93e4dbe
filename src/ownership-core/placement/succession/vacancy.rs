//! Finds the *vacancies*: the owners that have failed while none of their successors reaches the API, so that nobody can
//! revoke their epochs. An owner names up to two successors, which ask each other for an [`Opinion`] on its silence.

use std::collections::BTreeMap;
use std::time::Duration;

use super::super::plan::Node;
use super::super::roster::{Member, Roster};
use super::members_to_assess;
use crate::election::record::Version;
use crate::liveness::{Evidence, Opinion, Path};
use vipcast_base::time::Instant;

/// The rank of the successor that an owner names first.
const FIRST_RANK: usize = 0;

/// An owner whose addresses this node takes while the API is down.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Vacancy {
    /// The owner's member Lease as last seen.
    pub(super) version: Version,
    /// A live successor that ranks before this node, and takes the addresses that it can serve.
    pub(super) preceding_successor: Option<Node>,
    /// Whether the owner's kernel has stopped answering ARP or NDP.
    pub(super) is_host_silent: bool,
}

/// The vacancy of each monitored owner that has one. `address_lifetime` is the time for which a dead process's kernel
/// may answer for its addresses.
pub(super) fn find_vacancies(
    now: Instant,
    evidence: &Evidence,
    roster: &Roster,
    address_lifetime: Duration,
) -> BTreeMap<Node, Vacancy> {
    let mut vacancies = BTreeMap::new();
    for (node, member) in members_to_assess(evidence, roster) {
        if let Some(vacancy) = vacancy_of(now, evidence, member, address_lifetime) {
            vacancies.insert(node.clone(), vacancy);
        }
    }
    vacancies
}

/// The owner's vacancy, if it has stopped answering and no successor that could revoke its epoch has the API.
fn vacancy_of(now: Instant, evidence: &Evidence, owner: &Member, address_lifetime: Duration) -> Option<Vacancy> {
    // Only a successor that the owner has named may take over, and only once the owner's heartbeats have stopped.
    let group = owner.report.group.as_ref()?;
    let own_contact = evidence.own.as_ref()?;
    let is_first_successor = group.rank(own_contact.key)? == FIRST_RANK;
    let silence = evidence.silent.get(&group.leader.key)?;

    let mut preceding_successor = None;
    if let Some(other_successor) = group.other(own_contact.key) {
        // Nothing is decided until the other successor has answered or counts as absent.
        let opinion = silence.opinions.get(&other_successor.key)?;
        match opinion {
            // The other successor can revoke the epoch, or still reaches the owner.
            Opinion::Agrees { is_store_failing: false, .. } | Opinion::Disagrees => return None,
            // The other successor takes over too, and has the first choice of the addresses.
            Opinion::Agrees { .. } if !is_first_successor => {
                preceding_successor = Some(Node::from(other_successor.node.as_str()));
            }
            // This node has the first choice, or is the only successor left.
            Opinion::Agrees { .. } | Opinion::Absent => {}
        }
    }

    // The kernel of a dead process keeps answering until its addresses expire.
    let is_host_silent = silence.is_host_silent;
    let is_gone = is_host_silent || now >= silence.since + address_lifetime;
    // Silence proves nothing if this node's own path is in doubt.
    if !is_gone || evidence.path != Path::Works {
        return None;
    }
    Some(Vacancy { version: owner.version.clone(), preceding_successor, is_host_silent })
}
