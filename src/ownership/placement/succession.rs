//! A successor's part in the failure of an owner: it revokes the owner's epoch early and, while the API is down, serves
//! the owner's ARP addresses itself. That is the one case in which ownership changes without the lease store.

mod cells;
mod takeover;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::plan::Node;
use super::report::{MemberState, Penalty, Profile};
use super::roster::{Member, Roster};
use crate::base::keyed::Map;
use crate::base::time::Instant;
use crate::integrations::kube::inventory::Inventory;
use crate::ownership::election::record::Version;
use crate::ownership::liveness::{Contact, Evidence, Extension, Guard, Holdover, Key, Opinion, Path, StoreHealth};
pub(crate) use cells::{Assigner, Cell, CellReport, FormerPeers, requested_cell};
pub(crate) use takeover::Addresses;
use takeover::{ClusterView, Successor, Takeover, VacantOwner};

/// An owner whose addresses this node takes while the API is down.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Vacancy {
    /// The owner's member Lease as last seen.
    version: Version,
    /// A live successor that ranks before this node, and takes the addresses that it can serve.
    preceding_successor: Option<Node>,
    is_host_silent: bool,
}

/// An address that this node serves in place of its owner. It keeps the owner's term, so any later one outranks it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Interim {
    pub(crate) owner: Node,
    pub(crate) term: u64,
    /// Whether the owner's host is silent. If it answers, the owner may be alive and may only have named other
    /// successors, so the address is not defended against it.
    pub(crate) is_defended: bool,
}

/// An owner whose addresses this node serves.
#[derive(Clone, Debug)]
struct Replaced {
    /// How many of them it serves.
    addresses: usize,
    /// The owner's member Lease at the takeover.
    version: Version,
    /// Whether `version` is a renewal that appeared after the takeover.
    is_late_renewal: bool,
}

impl Replaced {
    /// A renewal that waited in the API can be stored after its sender has failed. Only one can, because each is a
    /// compare-and-swap, so the next one shows the owner's present state.
    fn discount_late_renewal(&mut self, owner: &Member) {
        if !self.is_late_renewal && owner.version != self.version {
            self.version = owner.version.clone();
            self.is_late_renewal = true;
        }
    }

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
    pub(crate) addresses: Addresses,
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

#[derive(Clone, Debug, Default)]
pub(crate) struct Succession {
    /// The owners that have fenced themselves, each with the version of its member Lease that may be revoked.
    failed: BTreeMap<Node, Version>,
    vacancies: BTreeMap<Node, Vacancy>,
    replaced: BTreeMap<Node, Replaced>,
    takeover: Takeover,
    holdover: Holdover,
    pub(super) assigner: Assigner,
    pub(super) former_peers: FormerPeers,
}

/// Orders the candidates for successors; lower is better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_implausible: bool,
    /// How many of the owner's addresses the candidate can serve.
    servable: Reverse<usize>,
    penalty: Penalty,
    /// Starting with the names after the owner's spreads the heartbeats over the cluster.
    precedes_owner: bool,
}

/// The candidates for this node's successors, best first. In ARP mode they must be able to probe its host.
pub(crate) fn candidates<'a>(
    node: &str,
    profile: &Profile,
    members: impl Iterator<Item = (&'a Node, &'a Member)>,
    can_serve: impl Fn(&str, &Profile) -> usize,
) -> Vec<Contact> {
    let mut ranked = Vec::new();
    for (name, member) in members {
        let report = &member.report;
        let Some(contact) = &report.contact else { continue };
        let is_available = report.state != MemberState::Revoked && report.profile.is_available();
        if **name == *node || !is_available || !is_on_link(profile, contact) {
            continue;
        }

        let rank = Rank {
            is_implausible: !member.is_plausible,
            servable: Reverse(can_serve(name, &report.profile)),
            penalty: report.profile.penalty(),
            precedes_owner: **name < *node,
        };
        ranked.push((rank, contact));
    }

    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, contact)| contact.clone()).collect()
}

/// Whether `contact` is on a link on which the node with `profile` announces.
fn is_on_link(profile: &Profile, contact: &Contact) -> bool {
    // Without ARP, no successor has to probe the owner's host.
    if profile.interface.is_empty() {
        return true;
    }
    profile.default_links().iter().any(|link| link.contains(contact.address.ip()))
}

impl Succession {
    /// Applies the evidence. `lifetime` is set if this node may replace owners, to the time for which a dead process's
    /// kernel may answer. Returns whether [`Self::update`] must be called.
    pub(crate) fn assess(
        &mut self,
        now: Instant,
        evidence: &Evidence,
        store: &StoreHealth,
        roster: &Roster,
        lifetime: Option<Duration>,
    ) -> bool {
        // A member that has written again has not failed.
        self.failed.retain(|node, version| roster.get(node).is_some_and(|member| member.version == *version));

        let mut vacancies = BTreeMap::new();
        if !evidence.silent.is_empty() {
            for (node, member) in roster.iter().filter(|(_, member)| member.report.state == MemberState::Active) {
                if member.report.group.as_ref().is_some_and(|group| evidence.has_failed(group, member.changed)) {
                    self.failed.insert(node.clone(), member.version.clone());
                }
                // While the store works, it alone changes ownership.
                if store.is_failing(now)
                    && let Some(lifetime) = lifetime
                    && let Some(vacancy) = vacancy(now, evidence, member, lifetime)
                {
                    vacancies.insert(node.clone(), vacancy);
                }
            }
        }
        let have_vacancies_changed = vacancies != self.vacancies;
        self.vacancies = vacancies;

        for (node, replaced) in &mut self.replaced {
            if let Some(owner) = roster.get(node) {
                replaced.discount_late_renewal(owner);
            }
        }
        self.holdover.extend(now, store);
        // A node without a path would not notice the owner's return.
        let is_over = !self.replaced.is_empty() && (evidence.path.is_down() || self.extension(now).is_none());
        if is_over {
            self.replaced.clear();
            self.takeover = Takeover::default();
        }
        have_vacancies_changed || is_over
    }

    /// Takes the addresses of vacant owners, and gives up those that the plan has settled.
    pub(crate) fn update(&mut self, now: Instant, inputs: TakeoverInputs<'_>) {
        let was_idle = self.replaced.is_empty();
        if was_idle && !self.has_vacancy() {
            self.takeover = Takeover::default();
            self.holdover = Holdover::default();
            return;
        }

        let before = self.interim().clone();
        let view = self.cluster_view(&inputs);
        self.takeover.update(view, inputs.addresses);
        self.count_addresses(&before);

        // One holdover covers all interim addresses, from the first takeover until the last address is given up.
        if self.replaced.is_empty() {
            self.holdover = Holdover::default();
        } else if was_idle {
            self.holdover = Holdover::unleased(now);
        }
    }

    fn cluster_view(&self, inputs: &TakeoverInputs<'_>) -> ClusterView {
        let mut vacant = BTreeMap::new();
        for (owner, vacancy) in &self.vacancies {
            let links = inputs.profile_of(owner).map(|profile| profile.links.clone()).unwrap_or_default();
            let preceding_successor = vacancy.preceding_successor.as_ref().and_then(|node| {
                let profile = inputs.profile_of(node)?;
                Some(inputs.successor(node, profile))
            });
            vacant.insert(
                owner.clone(),
                VacantOwner { links, preceding_successor, is_host_silent: vacancy.is_host_silent },
            );
        }

        let mut resumed = BTreeSet::new();
        for (owner, replaced) in &self.replaced {
            if inputs.roster.get(owner).is_some_and(|member| replaced.has_resumed(member)) {
                resumed.insert(owner.clone());
            }
        }

        let own = inputs.successor(inputs.node, inputs.profile);
        ClusterView { own, is_entitled: inputs.is_entitled, vacant, resumed }
    }

    /// Updates the replaced owners by the addresses that have changed since `before`.
    fn count_addresses(&mut self, before: &Map<IpAddr, Interim>) {
        for (owner, vacancy) in &self.vacancies {
            let addresses = self.replaced.get(owner).map_or(0, |replaced| replaced.addresses);
            let replaced = Replaced { addresses, version: vacancy.version.clone(), is_late_renewal: false };
            self.replaced.insert(owner.clone(), replaced);
        }
        for change in self.takeover.interim().changes_since(before) {
            if let Some(replaced) = change.new.and_then(|interim| self.replaced.get_mut(&interim.owner)) {
                replaced.addresses += 1;
            }
            if let Some(replaced) = change.old.and_then(|interim| self.replaced.get_mut(&interim.owner)) {
                replaced.addresses = replaced.addresses.saturating_sub(1);
            }
        }
        self.replaced.retain(|_, replaced| replaced.addresses > 0);
    }

    /// The owners whose epochs this node may revoke.
    pub(crate) fn failed(&self) -> impl Iterator<Item = &Node> {
        self.failed.keys()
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
        self.replaced.keys()
    }

    pub(crate) fn replaced_keys(&self, roster: &Roster) -> BTreeSet<Key> {
        let contacts = self.replaced().filter_map(|node| roster.get(node)?.report.contact.as_ref());
        contacts.map(|contact| contact.key).collect()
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

/// Whether the owner has stopped answering, and no successor that could revoke its epoch has the API.
fn vacancy(now: Instant, evidence: &Evidence, owner: &Member, lifetime: Duration) -> Option<Vacancy> {
    let group = owner.report.group.as_ref()?;
    let own = evidence.own.as_ref()?;
    let rank = group.rank(own.key)?;
    let silence = evidence.silent.get(&group.leader.key)?;

    let mut preceding_successor = None;
    if let Some(other) = group.other(own.key) {
        // Nothing is decided until the other successor has answered or counts as absent.
        let opinion = silence.opinions.get(&other.key)?;
        match opinion {
            // The other successor can revoke the epoch, or still reaches the owner.
            Opinion::Agrees { is_store_failing: false, .. } | Opinion::Disagrees => return None,
            Opinion::Agrees { .. } if rank > 0 => preceding_successor = Some(Node::from(other.node.as_str())),
            Opinion::Agrees { .. } | Opinion::Absent => {}
        }
    }

    // The kernel of a dead process keeps answering until its addresses expire.
    let is_host_silent = silence.is_host_silent;
    let is_gone = is_host_silent || now >= silence.since + lifetime;
    if !is_gone || evidence.path != Path::Works {
        return None;
    }
    Some(Vacancy { version: owner.version.clone(), preceding_successor, is_host_silent })
}
