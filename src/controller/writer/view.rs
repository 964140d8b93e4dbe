//! What decides the writes to Services, and which Services a change of it affects. Pure.
//!
//! A Service under a lease is written by the leader alone. Without an election, any node may write. The nodes then wait
//! according to their position in the write order, so that the later ones see the result and do not write at all.

use std::collections::BTreeSet;
use std::time::Duration;

use super::terms::Terms;
use crate::index::Index;
use crate::reconcile::{DesiredServices, ServiceVerdict};
use vipcast_base::vip::{Nodes, ObjectName};
use vipcast_ownership::placement::Placements;

/// If there is no leader and the Nodes are not listed, each node delays its write by a different time below this limit,
/// so that usually only one writes.
const MAX_JITTER_MILLIS: u64 = 100;

/// The delay between successive groups of nodes. Each group is larger than the previous one, so one node writes if the
/// first is running, and few do after a short delay if it is not.
const GROUP_DELAY: Duration = Duration::from_millis(300);
/// The factor by which each group is larger than the previous one.
const GROUP_GROWTH: usize = 4;
/// The number of distinct delays within one group.
const SLOTS_PER_GROUP: u32 = 256;

/// A consistent copy of the inputs of a task that writes to Services.
#[derive(Debug, Default)]
pub(crate) struct View {
    /// This node's name.
    pub(crate) node: String,
    pub(crate) desired: DesiredServices,
    pub(crate) placements: Placements,
    pub(crate) terms: Terms,
    /// The Services of each key in `terms`.
    by_nodes: Index<Nodes>,
}

impl View {
    pub(crate) fn new(node: String) -> Self {
        Self { node, ..Self::default() }
    }

    /// Returns the Services whose verdict, owner or term has changed.
    pub(crate) fn update(
        &mut self,
        desired: &DesiredServices,
        placements: &Placements,
        terms: &Terms,
    ) -> BTreeSet<ObjectName> {
        let mut changed = BTreeSet::new();
        for change in desired.verdicts.changes_since(&self.desired.verdicts) {
            let old = change.old.map(|verdict| &verdict.nodes);
            let new = change.new.map(|verdict| &verdict.nodes);
            if old != new {
                if let Some(old) = old {
                    self.by_nodes.remove(old, change.key);
                }
                if let Some(new) = new {
                    self.by_nodes.insert(new.clone(), change.key);
                }
            }
            changed.insert(change.key.clone());
        }
        changed.extend(placements.services.changed_keys(&self.placements.services).cloned());
        for nodes in terms.changed_keys(&self.terms) {
            changed.extend(self.by_nodes.get(nodes).iter().cloned());
        }

        self.desired = desired.clone();
        self.placements = placements.clone();
        self.terms = terms.clone();
        changed
    }

    /// The delay before this node writes to a Service; `None` if it is drained or another node is the leader.
    pub(crate) fn delay(&self, verdict: &ServiceVerdict) -> Option<Duration> {
        let is_leader = self.terms.get(&verdict.nodes)?.is_some();
        if is_leader {
            return Some(Duration::ZERO);
        }
        Some(shared_delay(self.placements.write_position, verdict.name.hash_with(&self.node)))
    }
}

/// The delay before the node at this `position` in the write order writes to a Service that all nodes announce.
/// `hash` separates the nodes of a group.
fn shared_delay(position: Option<usize>, hash: u64) -> Duration {
    match position {
        None => Duration::from_millis(hash % MAX_JITTER_MILLIS),
        Some(0) => Duration::ZERO,
        Some(position) => {
            let group = position.ilog(GROUP_GROWTH) + 1;
            let slot = u32::try_from(hash % u64::from(SLOTS_PER_GROUP)).unwrap_or_default();
            GROUP_DELAY * group + GROUP_DELAY * slot / SLOTS_PER_GROUP
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_of_500_nodes_write_before_they_see_the_first_write() {
        let writers = |first: usize| {
            let delay =
                |position| shared_delay(Some(position), ObjectName::new("a", "web").hash_with(&format!("n{position}")));
            let earliest = (first..500).map(delay).min().unwrap();
            (first..500).filter(|position| delay(*position) < earliest + Duration::from_millis(50)).count()
        };
        assert_eq!(writers(0), 1);
        // The control-plane nodes come first and do not run vipcast.
        assert!(writers(3) <= 3 && writers(5) <= 5, "{} {}", writers(3), writers(5));
    }

    #[test]
    fn a_change_affects_only_the_services_that_depend_on_it() {
        let mut desired = crate::reconcile::tests::numbered_services(1000).desired;
        let mut placements = Placements::default();
        let mut view = View::new("n1".to_owned());
        let mut terms = Terms::new();
        assert_eq!(view.update(&desired, &placements, &terms).len(), 1000);
        assert_eq!(view.update(&desired, &placements, &terms).len(), 0);

        let [deleted, moved] = ["web-1", "web-2"].map(|name| ObjectName::new("a", name));
        desired.verdicts.remove(&deleted);
        placements.services.insert(moved.clone(), None);
        terms.insert(Nodes::Holder(ObjectName::new("a", "other")), Some(1));
        assert_eq!(view.update(&desired, &placements, &terms), [deleted, moved].into());
        terms.insert(Nodes::All, None);
        assert_eq!(view.update(&desired, &placements, &terms).len(), 999);
    }
}
