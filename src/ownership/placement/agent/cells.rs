//! The agent's part in the cells of a large cluster.
//!
//! A *cell* is a group of a few members that watch each other's Leases, so that they can be each other's successors.
//! The coordinator assigns the cells, and each member states its own in its Lease. See "Cells" in
//! docs/design/failover.md.

use super::super::succession::{Assigner, CellReport, FormerPeers, requested_cell};
use super::{Agent, WatchScope};
use crate::base::time::Instant;

impl Agent {
    /// The records that a node watches in a large cluster, unless it is the coordinator.
    pub(super) fn follower_scope(&self) -> WatchScope {
        self.membership.cell().map_or(WatchScope::Broadcast, WatchScope::Cell)
    }

    /// Joins the cell that the coordinator asks for and, as the coordinator, assigns the cells.
    pub(super) fn update_cell(&mut self, now: Instant) {
        // Until the plan is known, a restarted process stays in the cell of the previous one.
        let is_large = self.plan().map_or(self.membership.cell().is_some(), |plan| plan.is_large);
        if !is_large {
            self.cell_assigner = Assigner::default();
            self.membership.set_cell(None);
            return;
        }

        // Only live members get a cell. A narrower watch misses some, and after an API outage all look dead until they
        // have renewed.
        let is_liveness_known =
            self.listed_scope == Some(WatchScope::All) && !self.was_api_failing && !self.grace.is_active(now);
        if !self.is_coordinator {
            self.cell_assigner = Assigner::default();
        } else if is_liveness_known {
            self.cell_assigner.update(now, self.settings.lease.retry_period, &self.roster);
        }

        // The coordinator receives every member's renewals, and must not search them all each time.
        let requested_id = if self.is_coordinator {
            self.cell_assigner.requested_cell_of(&self.settings.node)
        } else {
            requested_cell(now, &self.settings.node, &self.roster)
        };
        let id = requested_id.or(self.membership.cell());
        // The watch and the candidates for successors depend on the cell.
        if id != self.membership.cell() {
            self.is_dirty = true;
        }
        self.membership.set_cell(Some(CellReport { id, moves: self.cell_assigner.moves() }));
    }

    /// Notes which processes have left this node's watch, so that their heartbeats are still acknowledged. A node that
    /// watches all members loses sight of none that still runs, and needs no such memory.
    pub(super) fn remember_peers(&mut self, now: Instant) {
        let is_large = self.plan().is_some_and(|plan| plan.is_large);
        if !is_large || self.is_coordinator {
            self.former_peers = FormerPeers::default();
            return;
        }
        let peers = self.roster.iter().filter_map(|(_, member)| member.report.contact.as_ref());
        let remember_until = now + self.settings.lease.duration;
        self.former_peers.update(now, remember_until, peers);
    }
}
