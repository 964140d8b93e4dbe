//! Divides a large cluster into cells of a few members, which watch and succeed each other.
//!
//! Each member states its cell in its own Lease. The coordinator lists in its Lease only the members that are to change
//! theirs, so the assignment costs nothing at rest and survives a change of the coordinator. A wrong or outdated
//! assignment is safe: it only limits the candidates for an owner's successors, and a takeover still needs the evidence
//! of heartbeats.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::super::report::{Impairment, Report, Subnet};
use super::super::roster::Roster;
use crate::liveness::Contact;
use vipcast_base::time::Instant;

/// An owner and its two successors. A smaller cell is dissolved.
const MIN_SIZE: usize = 3;
/// A larger cell is split. This bounds the watch events and the heartbeats of each node.
const MAX_SIZE: usize = 8;
/// The largest cell that a split creates. It leaves room, so that few nodes move when one joins.
const SPLIT_SIZE: usize = 6;
/// Bounds the size of the coordinator's Lease. Further moves follow with later renewals.
const MAX_MOVES: usize = 256;

/// The number of a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cell(u32);

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// What a member of a large cluster publishes about cells. Older releases publish nothing, and are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CellReport {
    /// `None` until the coordinator has assigned one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) id: Option<Cell>,
    /// The members that the coordinator asks to join another cell.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) moves: BTreeMap<String, Cell>,
}

impl Report {
    pub fn cell(&self) -> Option<Cell> {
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

#[cfg(test)]
mod tests;
