//! What this node knows from the API: the records that its watch has shown, and the outcomes of its requests.

use super::super::roster::{Roster, Source};
use super::super::storage::{PlanStore, StorageLimits};
use super::failures::RequestFailures;
use super::types::{WatchEvent, WatchScope};
use crate::election::elector::Moment;

#[derive(Clone, Debug)]
pub(super) struct View {
    /// The member Leases of the nodes in the scope of the watch.
    pub(super) roster: Roster,
    pub(super) plan_store: PlanStore,
    /// The scope of the current watch. `None` until its first list.
    pub(super) listed_scope: Option<WatchScope>,
    pub(super) failures: RequestFailures,
}

impl View {
    pub(super) fn new(limits: StorageLimits) -> Self {
        let plan_store = PlanStore::new(limits);
        Self { roster: Roster::default(), plan_store, listed_scope: None, failures: RequestFailures::default() }
    }

    /// Applies a watch event. Returns whether it needs an evaluation.
    pub(super) fn apply(&mut self, at: Moment, event: WatchEvent) -> bool {
        match event {
            WatchEvent::List { scope, plan, shards, members } => {
                self.listed_scope = Some(scope);
                self.roster.replace(at, members);
                self.plan_store.replace_shards(shards);
                self.plan_store.observe_head(plan);
            }
            WatchEvent::Plan(lease) => self.plan_store.observe_head(lease),
            WatchEvent::Shard { slot, lease } => return self.plan_store.observe_shard(slot, lease),
            WatchEvent::Member(lease) => return self.roster.observe(at, *lease, Source::Event),
            WatchEvent::MemberGone(node) => self.roster.remove(&node),
        }
        true
    }

    pub(super) fn plan_revision(&self) -> Option<u64> {
        self.plan_store.plan().map(|plan| plan.revision)
    }
}
