//! A successor's part in the failure of an owner whose heartbeats it receives.
//!
//! - While the API works, the successor revokes the owner's epoch early, and the coordinator reassigns the addresses.
//! - While the API is down, the failed owner leaves a *vacancy*. The successor then serves its ARP addresses as
//!   *interim* addresses, until some node serves them under the plan. That is the one case in which ownership changes
//!   without the lease store.
//!
//! See "Takeover during an outage" in docs/design/failover.md.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::demand::{Demand, Demands};
use super::duties::Duty;
use super::eligibility::Candidate;
use super::plan::{Entry, Node, Phase};
use super::report::{Attachment, Impairment, MemberState, Penalty, Profile, Report, Subnet};
use super::roster::{Member, Roster};
use crate::base::keyed::Map;
use crate::base::time::Instant;
use crate::integrations::kube::inventory::Inventory;
use crate::ownership::election::record::Version;
use crate::ownership::liveness::{Contact, Evidence, Extension, Guard, Holdover, Key, Opinion, Path, StoreHealth};

/// A larger cell is split. This bounds the watch events and the heartbeats of each node.
const MAX_SIZE: usize = 8;
/// The largest cell that a split creates. It leaves room, so that few nodes move when one joins.
const SPLIT_SIZE: usize = 6;
/// Bounds the size of the coordinator's Lease. Further moves follow with later renewals.
const MAX_MOVES: usize = 256;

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

// Ranks the members that an owner could name as its successors: the nodes that receive its heartbeats, and may take
// over before its Lease expires.

/// Orders the candidates for successors; lower is better. The fields are compared in the order of their declaration.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Whether its Lease may be that of a process which has long stopped.
    may_have_stopped: bool,
    /// How many of the owner's addresses the candidate can serve.
    servable: Reverse<usize>,
    penalty: Penalty,
    /// Whether the candidate's name sorts before the owner's. Preferring the names after it spreads the heartbeats over
    /// the cluster.
    precedes_owner: bool,
}

/// The `members` that can succeed `node`, best first. In ARP mode they must be able to probe its host.
///
/// `count_servable` tells how many of the node's addresses a member with this name and profile could serve.
pub(crate) fn rank_candidates<'a>(
    node: &str,
    profile: &Profile,
    members: impl Iterator<Item = (&'a Node, &'a Member)>,
    count_servable: impl Fn(&str, &Profile) -> usize,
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
            may_have_stopped: !member.was_running,
            servable: Reverse(count_servable(name, &report.profile)),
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
    if !profile.uses_arp() {
        return true;
    }
    profile.default_links().iter().any(|link| link.contains(contact.address.ip()))
}

// Divides a large cluster into cells of a few members, which watch and succeed each other.
//
// Each member states its cell in its own Lease. The coordinator lists in its Lease only the members that are to change
// theirs, so the assignment costs nothing at rest and survives a change of the coordinator. A wrong or outdated
// assignment is safe: it only limits the candidates for an owner's successors, and a takeover still needs the evidence
// of heartbeats.

/// An owner and its two successors. A smaller cell is dissolved.
const MIN_SIZE: usize = 3;

/// The number of a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Cell(u32);

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What a member of a large cluster publishes about cells. Older releases publish nothing, and are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct CellReport {
    /// `None` until the coordinator has assigned one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<Cell>,
    /// The members that the coordinator asks to join another cell.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) moves: BTreeMap<String, Cell>,
}

impl Report {
    pub(crate) fn cell(&self) -> Option<Cell> {
        self.cell.as_ref()?.id
    }
}

/// The cell that the coordinator asks `node` to join.
pub(crate) fn requested_cell(now: Instant, node: &str, roster: &Roster) -> Option<Cell> {
    let requests = roster.alive(now).filter_map(|(_, member)| {
        let cell = member.report.cell.as_ref()?.moves.get(node)?;
        Some((member.changed_at, *cell))
    });
    // A failed coordinator's requests stay in its Lease, so the most recent one counts.
    requests.max().map(|(_, cell)| cell)
}

/// A member as the assignment sees it.
#[derive(Clone, Copy, Debug)]
struct CellMember<'a> {
    node: &'a str,
    contact: &'a Contact,
    cell: Option<Cell>,
}

/// The members by the subnet within which their cell has to stay. Those without one are under `None`.
type MembersBySubnet<'a> = BTreeMap<Option<Subnet>, Vec<CellMember<'a>>>;

/// The coordinator's assignment of members to cells.
#[derive(Clone, Debug, Default)]
pub(crate) struct Assigner {
    /// The moves that their members have not reported yet.
    pending_moves: BTreeMap<String, Cell>,
    /// When the cells are next reviewed. `None` before the first review.
    next_review_at: Option<Instant>,
}

impl Assigner {
    /// Reviews the cells, at most twice per `period` of renewals, because that visits all members.
    pub(crate) fn update(&mut self, now: Instant, period: Duration, roster: &Roster) {
        if self.next_review_at.is_some_and(|at| now < at) {
            return;
        }
        self.next_review_at = Some(now + period / 2);

        let mut by_subnet = self.members_by_subnet(now, roster);
        separate_subnets(&mut by_subnet);

        // A member that returns must not find itself in a new cell with the number of its old one.
        let reported_cells = roster.iter().filter_map(|(_, member)| member.report.cell());
        let mut used_numbers: BTreeSet<Cell> = reported_cells.chain(self.pending_moves.values().copied()).collect();

        self.pending_moves.clear();
        for subnet_members in by_subnet.values() {
            for (cell, members) in divide_into_cells(subnet_members, &mut used_numbers) {
                self.request_moves(cell, &members, roster);
            }
        }
    }

    /// Asks those of `members` to join `cell` that do not report it yet.
    fn request_moves(&mut self, cell: Cell, members: &[CellMember<'_>], roster: &Roster) {
        for CellMember { node, .. } in members {
            let reported_cell = roster.get(node).and_then(|member| member.report.cell());
            if reported_cell != Some(cell) {
                self.pending_moves.insert((*node).to_owned(), cell);
            }
        }
    }

    /// The members that need a cell. A pending move counts as made.
    fn members_by_subnet<'a>(&self, now: Instant, roster: &'a Roster) -> MembersBySubnet<'a> {
        let mut by_subnet = MembersBySubnet::new();
        for (node, member) in roster.alive(now) {
            let report = &member.report;
            if let Some(contact) = &report.contact
                && is_assignable(report)
            {
                let cell = self.pending_moves.get(&**node).copied().or(report.cell());
                let members = by_subnet.entry(heartbeat_subnet(report, contact)).or_default();
                members.push(CellMember { node, contact, cell });
            }
        }
        by_subnet
    }

    /// The cell that `node` is asked to join.
    pub(crate) fn requested_cell_of(&self, node: &str) -> Option<Cell> {
        self.pending_moves.get(node).copied()
    }

    /// The moves to publish.
    pub(crate) fn moves(&self) -> BTreeMap<String, Cell> {
        self.pending_moves.iter().take(MAX_MOVES).map(|(node, cell)| (node.clone(), *cell)).collect()
    }
}

/// Whether the member counts towards a cell. A fault does not exclude it, because all nodes may share that.
fn is_assignable(report: &Report) -> bool {
    let is_retiring = report.profile.is_leaving() || report.profile.impairments.contains(&Impairment::Drained);
    report.cell.is_some() && !is_retiring
}

/// In ARP mode, the subnet on which the member receives heartbeats. Only nodes on it can probe its host.
fn heartbeat_subnet(report: &Report, contact: &Contact) -> Option<Subnet> {
    let links = report.profile.default_links();
    links.iter().find_map(|link| link.subnet_of(contact.address.ip()))
}

/// Leaves each cell to the first subnet that uses it, and takes the members on other subnets out of it. A node keeps its
/// cell when it restarts, even on another subnet.
///
/// Members without a subnet are left alone, because a node that has lost its address must not change its cell.
fn separate_subnets(by_subnet: &mut MembersBySubnet<'_>) {
    let mut subnet_of_cell = BTreeMap::new();
    for (subnet, members) in by_subnet {
        let Some(subnet) = subnet else { continue };
        for member in members {
            let Some(cell) = member.cell else { continue };
            let first_subnet = *subnet_of_cell.entry(cell).or_insert(subnet);
            if first_subnet != subnet {
                member.cell = None;
            }
        }
    }
}

/// The cells of the members of one subnet. It moves as few as it can, because a move changes successors.
fn divide_into_cells<'a>(
    nodes: &[CellMember<'a>],
    used_numbers: &mut BTreeSet<Cell>,
) -> BTreeMap<Cell, Vec<CellMember<'a>>> {
    let mut cells: BTreeMap<Cell, Vec<CellMember<'a>>> = BTreeMap::new();
    let mut unassigned_members = Vec::new();
    for member in nodes {
        match member.cell {
            Some(cell) => cells.entry(cell).or_default().push(*member),
            None => unassigned_members.push(*member),
        }
    }

    // The largest cell stays however small it is, because its members have nowhere else to go.
    let largest_cell = cells.iter().max_by_key(|(_, members)| members.len()).map(|(cell, _)| *cell);
    let dissolved_cells = cells.extract_if(.., |cell, members| members.len() < MIN_SIZE && Some(*cell) != largest_cell);
    unassigned_members.extend(dissolved_cells.flat_map(|(_, members)| members));

    for member in unassigned_members {
        let smallest_cell = cells.iter().min_by_key(|(_, members)| members.len()).map(|(cell, _)| *cell);
        let cell = smallest_cell.unwrap_or_else(|| allocate_cell(used_numbers));
        cells.entry(cell).or_default().push(member);
    }

    split_oversized(&mut cells, used_numbers);
    cells
}

/// Splits the cells with more than [`MAX_SIZE`] members. The first part of each keeps its number.
fn split_oversized(cells: &mut BTreeMap<Cell, Vec<CellMember<'_>>>, used_numbers: &mut BTreeSet<Cell>) {
    let oversized_cells: Vec<_> = cells.extract_if(.., |_, members| members.len() > MAX_SIZE).collect();
    for (cell, mut members) in oversized_cells {
        let mut parts = vec![cell];
        while parts.len() < members.len().div_ceil(SPLIT_SIZE) {
            parts.push(allocate_cell(used_numbers));
        }

        // A rack fails as a whole, so its nodes are dealt out over the parts.
        members.sort_by_key(|member| (member.contact.rack(), member.node));
        for (member, part) in members.into_iter().zip(parts.iter().cycle()) {
            cells.entry(*part).or_default().push(member);
        }
    }
}

/// Reserves and returns the lowest number that no cell has.
fn allocate_cell(used_numbers: &mut BTreeSet<Cell>) -> Cell {
    let mut cell = Cell(1);
    while used_numbers.contains(&cell) {
        cell.0 += 1;
    }
    used_numbers.insert(cell);
    cell
}

// Remembers the processes that have just left this node's watch, because one of the two has changed its cell.
//
// In a large cluster a node watches only its *cell*, a small group of members that acknowledge each other's
// heartbeats. An owner that changes its cell depends on its old successors until its next write is confirmed. They
// must therefore go on acknowledging its heartbeats.

/// A process that has left the watch.
#[derive(Clone, Debug)]
struct FormerPeer {
    contact: Contact,
    /// When its heartbeats are no longer acknowledged.
    expires_at: Instant,
}

/// Compares successive states of the watch to find the processes that have left it.
#[derive(Clone, Debug, Default)]
pub(crate) struct FormerPeers {
    /// The processes that the watch showed at the last update.
    current: BTreeMap<Key, Contact>,
    former: BTreeMap<Key, FormerPeer>,
}

impl FormerPeers {
    /// Applies the processes that are watched now. The others are remembered until `until`.
    pub(crate) fn update<'a>(&mut self, now: Instant, until: Instant, peers: impl Iterator<Item = &'a Contact>) {
        let current_peers = peers.map(|contact| (contact.key, contact.clone())).collect();
        let previous_peers = std::mem::replace(&mut self.current, current_peers);
        // Every process of the last update is entered, and those that are still watched are removed again.
        for (key, contact) in previous_peers {
            self.former.insert(key, FormerPeer { contact, expires_at: until });
        }
        self.former.retain(|key, peer| now < peer.expires_at && !self.current.contains_key(key));
    }

    /// The processes that have left the watch and are not forgotten yet.
    pub(crate) fn contacts(&self) -> impl Iterator<Item = &Contact> {
        self.former.values().map(|peer| &peer.contact)
    }
}

// Decides which addresses this node serves in place of failed owners while the API is down.
//
// An owner is *vacant* if it has failed and no successor can revoke its epoch. Each of its addresses goes to the first
// live successor that can serve it, as an *interim* address. That needs no agreement, because all nodes know the last
// plan and the order of succession. Only the addresses that a change affects are evaluated.

/// The inputs that are kept by address.
#[derive(Clone, Debug, Default)]
pub(crate) struct AddressInputs {
    /// Empty unless the plan is in force.
    pub(crate) entries: Map<IpAddr, Entry>,
    pub(crate) demands: Demands,
    pub(crate) duties: Map<IpAddr, Duty>,
}

/// A node that may inherit addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Successor {
    name: Node,
    profile: Profile,
    labels: Option<BTreeMap<String, String>>,
}

impl Successor {
    /// Whether the node can serve `demand` in place of `owner`.
    fn can_serve(&self, demand: &Demand, owner: &VacantOwner) -> bool {
        let candidate = Candidate { name: &self.name, profile: &self.profile, labels: self.labels.as_ref() };
        let is_on_a_lan = || owner.links.iter().any(|link| link.contains(demand.address));
        candidate.obstacle(demand, is_on_a_lan).is_none()
    }
}

/// What this node knows about a vacant owner.
#[derive(Clone, Debug, PartialEq, Eq)]
struct VacantOwner {
    /// The owner's interfaces, which tell whether an address is on a LAN.
    links: Vec<Attachment>,
    /// The live successor that ranks before this node.
    preceding_successor: Option<Successor>,
    /// Whether its kernel has stopped answering ARP or NDP.
    is_host_silent: bool,
}

/// The inputs that concern all addresses. Neither a heartbeat nor a renewal on time changes them.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ClusterView {
    own_node: Successor,
    /// Whether this node can carry out its duties.
    is_entitled: bool,
    /// The owners that have failed while none of their successors reaches the API.
    vacant_owners: BTreeMap<Node, VacantOwner>,
    /// The replaced owners that serve again.
    resumed_owners: BTreeSet<Node>,
}

/// Derives the interim addresses from the plan and the vacant owners.
#[derive(Clone, Debug, Default)]
struct Takeover {
    // The inputs of the last update, against which changes are detected.
    view: Option<ClusterView>,
    addresses: AddressInputs,

    /// The addresses that this node serves in place of their owners.
    interim: Map<IpAddr, Interim>,
}

impl Takeover {
    const fn interim(&self) -> &Map<IpAddr, Interim> {
        &self.interim
    }

    fn update(&mut self, view: ClusterView, addresses: AddressInputs) {
        for address in self.affected_addresses(&view, &addresses) {
            let mut interim = view.take_over(address, &addresses);
            if interim.is_none()
                && let Some(previous) = self.interim.get(&address)
            {
                interim = view.keep_until_served(address, previous, &addresses);
            }
            self.interim.put(address, interim);
        }
        self.view = Some(view);
        self.addresses = addresses;
    }

    /// The addresses whose result may differ from that of the last update.
    fn affected_addresses(&self, view: &ClusterView, addresses: &AddressInputs) -> BTreeSet<IpAddr> {
        if self.view.as_ref() != Some(view) {
            return addresses.entries.keys().chain(self.interim.keys()).copied().collect();
        }
        let entries = addresses.entries.changed_keys(&self.addresses.entries);
        let demands = addresses.demands.changed_keys(&self.addresses.demands);
        let duties = addresses.duties.changed_keys(&self.addresses.duties);
        entries.chain(demands).chain(duties).copied().collect()
    }
}

impl ClusterView {
    /// Takes the address if its owner is vacant, and this node is the first live successor that can serve it.
    fn take_over(&self, address: IpAddr, addresses: &AddressInputs) -> Option<Interim> {
        let entry = addresses.entries.get(&address)?;
        let owner = self.vacant_owners.get(&entry.owner)?;
        // An address that no node has served yet may belong to another host.
        if entry.needs_probe || entry.is_releasing() {
            return None;
        }
        let demands = addresses.demands.get(&address)?;
        if !demands.iter().any(|demand| self.is_first_eligible(demand, owner)) {
            return None;
        }
        Some(Interim { owner: entry.owner.clone(), term: entry.term, is_defended: owner.is_host_silent })
    }

    /// Whether this node can serve `demand`, and the successor that ranks before it cannot.
    fn is_first_eligible(&self, demand: &Demand, owner: &VacantOwner) -> bool {
        if demand.local_problem.is_some() || !self.own_node.can_serve(demand, owner) {
            return false;
        }
        owner.preceding_successor.as_ref().is_none_or(|successor| !successor.can_serve(demand, owner))
    }

    /// Keeps an address whose owner is no longer vacant, until some node serves it under the plan.
    fn keep_until_served(&self, address: IpAddr, interim: &Interim, addresses: &AddressInputs) -> Option<Interim> {
        let entry = addresses.entries.get(&address)?;
        // While the owner is vacant, `take_over` alone decides. A released address needs no node at all.
        if self.vacant_owners.contains_key(&interim.owner) || entry.is_releasing() {
            return None;
        }

        let is_served = if entry.owner == interim.owner {
            // The plan has left the address with its old owner.
            self.resumed_owners.contains(&entry.owner)
        } else if entry.owner == self.own_node.name {
            // The plan has given it to this node, whose duty must take over without a gap.
            self.is_entitled && addresses.duties.contains_key(&address)
        } else {
            // The plan has given it to a third node, which may not have announced it yet.
            entry.phase == Phase::Settled
        };
        if is_served {
            return None;
        }
        // The owner is no longer silent, and may be alive.
        Some(Interim { is_defended: false, ..interim.clone() })
    }
}

// Finds the *vacancies*: the owners that have failed while none of their successors reaches the API, so that nobody can
// revoke their epochs. An owner names up to two successors, which ask each other for an [`Opinion`] on its silence.

/// The rank of the successor that an owner names first.
const FIRST_RANK: usize = 0;

/// An owner whose addresses this node takes while the API is down.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Vacancy {
    /// The owner's member Lease as last seen.
    version: Version,
    /// A live successor that ranks before this node, and takes the addresses that it can serve.
    preceding_successor: Option<Node>,
    /// Whether the owner's kernel has stopped answering ARP or NDP.
    is_host_silent: bool,
}

/// The vacancy of each monitored owner that has one. `address_lifetime` is the time for which a dead process's kernel
/// may answer for its addresses.
fn find_vacancies(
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

#[cfg(test)]
mod tests;
