//! Spreads per-Service leases across nodes by rendezvous hashing. Pure.
//!
//! Each lease has a *preferred* node: the healthy, eligible one with the highest hash. The elector knows nothing of
//! that. This module steers it by adjusting the health and the candidates that it sees for this lease.

use std::collections::BTreeSet;

use crate::election::{Candidate, OtherCandidates};
use vipcast_base::vip::{Condition, NodeHealth, ObjectName};

/// The reason that is reported for a node that is not eligible.
const NO_ENDPOINT: &str = "the Services of this lease have no endpoint on this node";

/// What decides whether this node should hold one per-Service lease.
#[derive(Clone, Copy, Debug)]
pub struct LeaseSpread<'a> {
    /// The lease's name.
    pub lease: &'a ObjectName,
    /// The nodes that have an endpoint for the lease's Services. `None` means all nodes.
    pub eligible: Option<&'a BTreeSet<String>>,
    /// This node's name.
    pub node: &'a str,
    /// Whether this node holds it.
    pub is_held: bool,
}

impl LeaseSpread<'_> {
    /// Adjusts this node's `condition` for the lease, and ranks the other eligible candidates. Any eligible node claims
    /// a vacant lease immediately; the holder then hands it over to the preferred node.
    #[must_use]
    pub fn adjust(&self, condition: &Condition, others: &OtherCandidates) -> (Condition, OtherCandidates) {
        let mut healthy: Vec<Candidate> = others.healthy.clone();
        healthy.retain(|other| self.is_eligible(&other.node));
        healthy.sort_by_key(|other| std::cmp::Reverse(self.rank(&other.node)));
        let mut others = OtherCandidates { healthy, degraded: Vec::new(), ..*others };

        if !self.is_eligible(self.node) {
            return (self.condition_without_endpoint(condition), others);
        }

        let own_rank = self.rank(self.node);
        let is_healthy_holder = self.is_held && condition.health == NodeHealth::Healthy;
        let preferred_holder = others.healthy.first().filter(|first| self.rank(&first.node) > own_rank);
        if is_healthy_holder && let Some(preferred_holder) = preferred_holder {
            let reason = format!("{} is the preferred holder of this lease", preferred_holder.node);
            // Do not fall back to a lower-ranked node if the preferred one has just failed.
            others.healthy.retain(|other| self.rank(&other.node) > own_rank);
            // This state makes the elector hand over, and still lets it claim if no other node does.
            return (substitute_condition(NodeHealth::Disconnected, reason), others);
        }
        (condition.clone(), others)
    }

    /// The health to report for a node that is not eligible for the lease.
    fn condition_without_endpoint(&self, condition: &Condition) -> Condition {
        // A node whose health is unknown never claims the lease.
        if !self.is_held {
            return substitute_condition(NodeHealth::Unknown, NO_ENDPOINT.to_owned());
        }
        match condition.health {
            // A drained holder hands over immediately.
            NodeHealth::Healthy | NodeHealth::Starting | NodeHealth::Disconnected => {
                substitute_condition(NodeHealth::Drained, NO_ENDPOINT.to_owned())
            }
            NodeHealth::Unknown | NodeHealth::Unhealthy | NodeHealth::Drained => condition.clone(),
        }
    }

    fn is_eligible(&self, node: &str) -> bool {
        self.eligible.is_none_or(|eligible| eligible.contains(node))
    }

    /// The rendezvous hash. The healthy node with the highest rank is preferred, so adding or removing a node moves
    /// only that node's leases.
    fn rank(&self, node: &str) -> u64 {
        self.lease.hash_with(node)
    }
}

/// A condition that replaces this node's real health for one lease.
fn substitute_condition(health: NodeHealth, reason: String) -> Condition {
    Condition { health, reason, ..Condition::default() }
}

#[cfg(test)]
mod tests {
    use crate::election::spread::*;

    fn others(names: &[&str]) -> OtherCandidates {
        let candidate = |name: &&str| Candidate { node: (*name).to_owned(), instance: format!("{name}/1") };
        OtherCandidates { healthy: names.iter().map(candidate).collect(), ..OtherCandidates::default() }
    }

    fn healthy() -> Condition {
        Condition { health: NodeHealth::Healthy, reason: String::new(), ..Condition::default() }
    }

    /// Whether `node`, as the holder, keeps the lease instead of handing it over to another of `nodes`.
    fn keeps_lease(lease: &ObjectName, node: &str, nodes: &[&str]) -> bool {
        let other_nodes: Vec<&str> = nodes.iter().copied().filter(|other| *other != node).collect();
        let spread = LeaseSpread { lease, eligible: None, node, is_held: true };
        let (condition, _) = spread.adjust(&healthy(), &others(&other_nodes));
        condition == healthy()
    }

    /// The preferred holder of each of `count` leases. Asserts that each has exactly one.
    fn holders(nodes: &[&str], count: usize) -> Vec<String> {
        let mut holders = Vec::new();
        for number in 0..count {
            let lease = ObjectName::new("kube-system", &format!("plndr-svcs-lock-{number}"));
            let keepers: Vec<&str> = nodes.iter().copied().filter(|node| keeps_lease(&lease, node, nodes)).collect();
            assert_eq!(keepers.len(), 1);
            holders.push(keepers[0].to_owned());
        }
        holders
    }

    #[test]
    fn leases_are_spread_and_only_those_of_a_removed_node_move() {
        let with_n3 = holders(&["n1", "n2", "n3"], 100);
        let without_n3 = holders(&["n1", "n2"], 100);
        let count = |node: &str| with_n3.iter().filter(|holder| *holder == node).count();
        // Each node gets roughly a third of the leases.
        assert!(["n1", "n2", "n3"].iter().all(|node| (20..=47).contains(&count(node))), "{with_n3:?}");
        assert!(with_n3.iter().zip(&without_n3).all(|(before, after)| before == after || before == "n3"));
    }

    #[test]
    fn any_healthy_eligible_node_claims_a_vacant_lease() {
        let lease = ObjectName::new("a", "b");
        let eligible = BTreeSet::from(["n1".to_owned(), "n2".to_owned()]);
        let adjust = |node, others: &OtherCandidates| {
            LeaseSpread { lease: &lease, eligible: Some(&eligible), node, is_held: false }.adjust(&healthy(), others)
        };
        assert_eq!(adjust("n1", &others(&["n2", "n3"])), (healthy(), others(&["n2"])));
        assert_eq!(adjust("n3", &others(&["n2"])).0.health, NodeHealth::Unknown);
    }
}
