//! Finds the nodes that can serve a unit, the demands that must be served by one node, and explains why a demand cannot
//! be served. `eligibility` has the rules for one node and one demand.

use std::cell::OnceCell;

use super::super::demand::Demand;
use super::super::eligibility::{Obstacle, explain};
use super::super::plan::Node;
use super::super::roster::Member;
use super::{Chooser, Members};

/// Tests one demand against many nodes.
struct DemandCheck<'a> {
    chooser: &'a Chooser<'a>,
    demand: &'a Demand,
    /// Whether any node is attached to the address's subnet. That takes a search of all nodes, which runs at most once.
    is_on_a_lan: OnceCell<bool>,
}

impl DemandCheck<'_> {
    fn obstacle(&self, node: &Node, member: &Member) -> Option<Obstacle> {
        self.chooser.candidate(node, member).obstacle(self.demand, || self.is_on_a_lan())
    }

    fn is_on_a_lan(&self) -> bool {
        *self.is_on_a_lan.get_or_init(|| self.chooser.is_on_a_lan(self.demand.address))
    }

    /// Why none of the nodes that the earlier demands of the unit have left can serve this one.
    fn explain_unserved(&self) -> String {
        let candidates = &self.chooser.candidates;
        let mut staying_nodes = candidates.iter().filter(|(_, member)| !member.report.profile.is_leaving());
        let is_servable_alone = staying_nodes.any(|(node, member)| self.obstacle(node, member).is_none());
        if is_servable_alone {
            return format!(
                "no node can serve {} together with the addresses that it is grouped with; align the endpoints and \
                 node selectors of their Services",
                self.demand.address
            );
        }

        // Obstacles are ordered as they are checked, so the greatest is that of the node that came closest.
        let furthest_obstacle = candidates.iter().filter_map(|(node, member)| self.obstacle(node, member)).max();
        explain(self.demand, furthest_obstacle.as_ref())
    }
}

impl<'a> Chooser<'a> {
    /// The nodes that can serve the unit, and the demands that they cannot serve. A demand that would leave no node is
    /// skipped, so that it cannot take down the older Services that it shares an address with.
    pub(super) fn find_eligible<'d>(
        &self,
        unit: &[&'d Demand],
        current: Option<&Node>,
    ) -> (Members<'a>, Vec<(&'d Demand, String)>) {
        let mut nodes = self.candidates.clone();
        // A node that is shutting down gets no new unit, but keeps one that no other node can serve.
        nodes.retain(|(node, member)| !member.report.profile.is_leaving() || Some(*node) == current);

        let mut unserved = Vec::new();
        for demand in unit {
            let check = DemandCheck { chooser: self, demand, is_on_a_lan: OnceCell::new() };
            let mut remaining_nodes = nodes.clone();
            remaining_nodes.retain(|(node, member)| check.obstacle(node, member).is_none());
            if remaining_nodes.is_empty() {
                unserved.push((*demand, check.explain_unserved()));
            } else {
                nodes = remaining_nodes;
            }
        }

        // No demand has narrowed the list, but there is nothing to place.
        if unserved.len() == unit.len() {
            nodes.clear();
        }
        (nodes, unserved)
    }
}
