//! Spreads recently placed addresses to nodes that have just joined.
//!
//! The pods of a new DaemonSet start one after another, and the first would keep every address. An address is therefore
//! *recent* for [`super::SPREAD_WINDOW`] after its first placement, and may move to a *newcomer* in that time. A
//! newcomer becomes *established* once it has had its share, so that a later restart moves nothing.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::super::choice::Chooser;
use super::super::plan::Node;
use super::{Planner, Round};

impl Planner {
    /// Ends the spreading of recent addresses to those `newcomers` that have had their share.
    pub(super) fn record_established_nodes(&mut self, chooser: &Chooser<'_>, newcomers: BTreeSet<Node>) {
        // This round's plan may never be stored, and the next round must then start the same moves.
        if self.cache.ledger.has_moves() {
            return;
        }
        for node in newcomers {
            let has_served = self.cache.ledger.usage_by_node().get(&node).is_some_and(|usage| usage.settled_count > 0);
            // An impaired node gets only the addresses that no other node can serve, which are not its share.
            if has_served && chooser.is_among_healthiest(&node) {
                self.established_nodes.insert(node);
            }
        }
    }

    /// The nodes that can be given an address and are not established.
    pub(super) fn newcomers(&self, round: &Round<'_>) -> BTreeSet<Node> {
        // A node that gets its first address while others are moving must still receive its share afterwards.
        if self.cache.ledger.has_moves() {
            return BTreeSet::new();
        }
        let candidates = round.inputs.candidates().map(|(node, _)| node);
        candidates.filter(|node| !self.established_nodes.contains(*node)).cloned().collect()
    }

    /// The recent addresses that may have to move to one of the `newcomers`.
    pub(super) fn take_spread_candidates(&mut self, round: &Round<'_>, newcomers: &BTreeSet<Node>) -> BTreeSet<IpAddr> {
        let expired: Vec<IpAddr> = self.spread_until.due(round.inputs.at.now).collect();
        for address in expired {
            self.spread_until.put(address, None);
            self.cache.spread_candidates.remove(&address);
        }
        if newcomers.is_empty() {
            return BTreeSet::new();
        }

        // A newcomer that the last comparison did not include affects all recent addresses.
        let mut addresses = std::mem::take(&mut self.cache.spread_candidates);
        if !newcomers.is_subset(&self.cache.compared_newcomers) {
            addresses.extend(self.spread_until.keys().copied());
        }
        self.cache.compared_newcomers.clone_from(newcomers);
        addresses
    }
}
