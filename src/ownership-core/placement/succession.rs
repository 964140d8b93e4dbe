//! A successor's part in the failure of an owner whose heartbeats it receives.
//!
//! - While the API works, the successor revokes the owner's epoch early, and the coordinator reassigns the addresses.
//! - While the API is down, the failed owner leaves a *vacancy*. The successor then serves its ARP addresses as
//!   *interim* addresses, until some node serves them under the plan. That is the one case in which ownership changes
//!   without the lease store.
//!
//! See "Takeover during an outage" in docs/design/failover.md.

mod candidates;
mod cells;
mod former_peers;
mod takeover;
mod vacancy;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::plan::Node;
use super::report::{MemberState, Profile};
use super::roster::{Member, Roster};
use crate::election::record::Version;
use crate::liveness::{Evidence, Extension, Guard, Holdover, StoreHealth};
pub(crate) use candidates::{Tier, rank_candidates};
pub use cells::Cell;
pub(crate) use cells::{Assigner, CellReport, requested_cell};
pub(crate) use former_peers::FormerPeers;
pub(crate) use takeover::AddressInputs;
use takeover::{ClusterView, Successor, Takeover, VacantOwner};
use vacancy::{Vacancy, find_vacancies};
use vipcast_base::inventory::Inventory;
use vipcast_base::keyed::Map;
use vipcast_base::time::Instant;

/// An address that this node serves in place of its owner. It keeps the owner's term, so any later one outranks it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interim {
    pub(crate) owner: Node,
    pub term: u64,
    /// Whether the owner's host is silent. If it answers, the owner may be alive and may only have named other
    /// successors, so the address is not defended against it.
    pub is_defended: bool,
}

/// An owner whose addresses this node serves.
#[derive(Clone, Debug)]
struct ReplacedOwner {
    /// How many of the owner's addresses this node serves.
    address_count: usize,
    /// The owner's member Lease at the takeover.
    version: Version,
    /// Whether `version` is a renewal that appeared after the takeover.
    is_late_renewal: bool,
}

impl ReplacedOwner {
    /// A renewal that waited in the API can be stored after its sender has failed. Only one can, because each is a
    /// compare-and-swap, so the next one shows the owner's present state.
    fn discount_late_renewal(&mut self, owner: &Member) {
        if !self.is_late_renewal && owner.version != self.version {
            self.version = owner.version.clone();
            self.is_late_renewal = true;
        }
    }

    /// Whether the owner has renewed since the takeover, and serves again.
    fn has_resumed(&self, owner: &Member) -> bool {
        let has_renewed = owner.version != self.version && owner.report.state != MemberState::Revoked;
        has_renewed && !owner.report.progress.is_absent
    }
}

/// The inputs of [`Succession::update`].
pub(crate) struct TakeoverInputs<'a> {
    pub(crate) node: &'a str,
    pub(crate) profile: &'a Profile,
    pub(crate) roster: &'a Roster,
    pub(crate) inventory: &'a Inventory,
    pub(crate) addresses: AddressInputs,
    /// Whether enough of this node's entitlement is left to carry out its duties.
    pub(crate) is_entitled: bool,
}

impl TakeoverInputs<'_> {
    fn profile_of(&self, node: &str) -> Option<&Profile> {
        self.roster.get(node).map(|member| &member.report.profile)
    }

    fn successor(&self, node: &str, profile: &Profile) -> Successor {
        let labels = self.inventory.get(node).map(|node| node.labels.clone());
        Successor { name: node.into(), profile: profile.clone(), labels }
    }
}

/// This node's state as a successor of other members.
#[derive(Clone, Debug, Default)]
pub(crate) struct Succession {
    /// The owners whose successors agree that their heartbeats have stopped, each with the version of its member Lease
    /// that may be revoked.
    failed_owners: BTreeMap<Node, Version>,
    /// The owners that have failed while none of their successors reaches the API.
    vacancies: BTreeMap<Node, Vacancy>,
    /// The owners of the interim addresses. One stays here after its vacancy has ended, until all its addresses are
    /// given up.
    replaced_owners: BTreeMap<Node, ReplacedOwner>,
    /// Selects the interim addresses.
    takeover: Takeover,
    /// Limits how long the interim addresses are served.
    holdover: Holdover,
}

impl Succession {
    /// Applies the failure detector's evidence, and extends or ends the service of the interim addresses. Returns
    /// whether [`Self::update`] must be called.
    ///
    /// `address_lifetime` is the time for which a dead process's kernel may answer for its addresses. It is `None` if
    /// this node must not take addresses without the lease store.
    pub(crate) fn assess(
        &mut self,
        now: Instant,
        evidence: &Evidence,
        store: &StoreHealth,
        roster: &Roster,
        address_lifetime: Option<Duration>,
    ) -> bool {
        self.update_failed(evidence, roster);

        let vacancies = match address_lifetime {
            Some(lifetime) if store.is_failing(now) => find_vacancies(now, evidence, roster, lifetime),
            // While the store works, it alone changes ownership.
            Some(_) | None => BTreeMap::new(),
        };
        let have_vacancies_changed = vacancies != self.vacancies;
        self.vacancies = vacancies;

        for (node, replaced) in &mut self.replaced_owners {
            if let Some(owner) = roster.get(node) {
                replaced.discount_late_renewal(owner);
            }
        }

        self.holdover.extend(now, store);
        // A node without a path would not notice the owner's return.
        let may_serve = !evidence.path.is_down() && self.extension(now).is_some();
        let must_stop = !self.replaced_owners.is_empty() && !may_serve;
        if must_stop {
            self.replaced_owners.clear();
            self.takeover = Takeover::default();
        }
        have_vacancies_changed || must_stop
    }

    /// Finds the owners whose epochs this node may revoke.
    fn update_failed(&mut self, evidence: &Evidence, roster: &Roster) {
        // A member that has written again has not failed.
        self.failed_owners.retain(|node, version| roster.get(node).is_some_and(|member| member.version == *version));

        for (node, member) in members_to_assess(evidence, roster) {
            let Some(group) = &member.report.group else { continue };
            if evidence.has_failed(group, member.changed_at) {
                self.failed_owners.insert(node.clone(), member.version.clone());
            }
        }
    }

    /// Takes the addresses of vacant owners, and gives up those that the plan has settled.
    pub(crate) fn update(&mut self, now: Instant, inputs: TakeoverInputs<'_>) {
        let had_no_takeover = self.replaced_owners.is_empty();
        if had_no_takeover && !self.has_vacancy() {
            // This is the state at rest, in which no address has to be evaluated.
            self.takeover = Takeover::default();
            self.holdover = Holdover::default();
            return;
        }

        let previous_interim = self.interim().clone();
        let view = self.cluster_view(&inputs);
        self.takeover.update(view, inputs.addresses);
        self.count_addresses(&previous_interim);

        // One holdover covers all interim addresses, from the first takeover until the last address is given up.
        if self.replaced_owners.is_empty() {
            self.holdover = Holdover::default();
        } else if had_no_takeover {
            self.holdover = Holdover::unleased(now);
        }
    }

    /// Collects what [`Takeover`] needs to know about this node and the failed owners.
    fn cluster_view(&self, inputs: &TakeoverInputs<'_>) -> ClusterView {
        let mut vacant_owners = BTreeMap::new();
        for (owner, vacancy) in &self.vacancies {
            let links = inputs.profile_of(owner).map(|profile| profile.links.clone()).unwrap_or_default();
            let preceding_successor = vacancy.preceding_successor.as_ref().and_then(|node| {
                let profile = inputs.profile_of(node)?;
                Some(inputs.successor(node, profile))
            });
            vacant_owners.insert(
                owner.clone(),
                VacantOwner { links, preceding_successor, is_host_silent: vacancy.is_host_silent },
            );
        }

        let mut resumed_owners = BTreeSet::new();
        for (owner, replaced) in &self.replaced_owners {
            if inputs.roster.get(owner).is_some_and(|member| replaced.has_resumed(member)) {
                resumed_owners.insert(owner.clone());
            }
        }

        let own_node = inputs.successor(inputs.node, inputs.profile);
        ClusterView { own_node, is_entitled: inputs.is_entitled, vacant_owners, resumed_owners }
    }

    /// Updates the replaced owners by the addresses that have changed since `previous_interim`.
    fn count_addresses(&mut self, previous_interim: &Map<IpAddr, Interim>) {
        // While a vacancy lasts, the takeover refers to the owner's latest Lease. Only later writes show its return.
        for (owner, vacancy) in &self.vacancies {
            let address_count = self.replaced_owners.get(owner).map_or(0, |replaced| replaced.address_count);
            let replaced = ReplacedOwner { address_count, version: vacancy.version.clone(), is_late_renewal: false };
            self.replaced_owners.insert(owner.clone(), replaced);
        }
        for change in self.takeover.interim().changes_since(previous_interim) {
            if let Some(replaced) = change.new.and_then(|interim| self.replaced_owners.get_mut(&interim.owner)) {
                replaced.address_count += 1;
            }
            if let Some(replaced) = change.old.and_then(|interim| self.replaced_owners.get_mut(&interim.owner)) {
                replaced.address_count = replaced.address_count.saturating_sub(1);
            }
        }
        self.replaced_owners.retain(|_, replaced| replaced.address_count > 0);
    }

    /// The owners whose epochs this node may revoke.
    pub(crate) fn failed(&self) -> impl Iterator<Item = &Node> {
        self.failed_owners.keys()
    }

    /// Whether an owner has failed while none of its successors reaches the API.
    pub(crate) fn has_vacancy(&self) -> bool {
        !self.vacancies.is_empty()
    }

    pub(crate) const fn interim(&self) -> &Map<IpAddr, Interim> {
        self.takeover.interim()
    }

    /// The owners whose addresses this node serves.
    pub(crate) fn replaced(&self) -> impl Iterator<Item = &Node> {
        self.replaced_owners.keys()
    }

    /// The names by which the detector knows those owners. Acknowledgements tell them that they have been replaced.
    pub(crate) fn replaced_names(&self, roster: &Roster) -> BTreeSet<String> {
        let contacts = self.replaced().filter_map(|node| roster.get(node)?.report.contact.as_ref());
        contacts.map(|contact| contact.node.clone()).collect()
    }

    /// Until when this node may serve the interim addresses.
    pub(crate) fn extension(&self, now: Instant) -> Option<Extension> {
        // These addresses rest on no Lease, so no successor is named for them and nothing fences them.
        self.holdover.extension(now, &Guard::default())
    }

    pub(crate) fn deadline(&self, now: Instant) -> Option<Instant> {
        self.holdover.deadline(now)
    }
}

/// The members that may have failed: the active ones, but only while any leader is silent. That spares a poll at rest
/// a scan of the roster.
fn members_to_assess<'a>(evidence: &Evidence, roster: &'a Roster) -> Vec<(&'a Node, &'a Member)> {
    if evidence.silent.is_empty() {
        return Vec::new();
    }
    roster.iter().filter(|(_, member)| member.report.state == MemberState::Active).collect()
}
