//! The Leases of the plan in the in-memory API. They are stored as text, and written one per step.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Cluster, Message};
use crate::placement::agent::{Command, WatchEvent, WatchScope};
use crate::placement::membership::RequestFailure;
use crate::placement::report::Stored;
use crate::placement::roster::ObservedLease;
use crate::placement::storage::{Form, Head, PlanWrite, Shard, ShardLease, ShardWrite};

/// The API's limit on the size of an object's annotations.
const MAX_ANNOTATIONS: usize = 256 * 1024;

#[derive(Default)]
pub(super) struct PlanLeases {
    head: Option<Stored<Option<Head>>>,
    shards: BTreeMap<usize, ShardLease>,
}

impl PlanLeases {
    pub(super) fn list(&self, scope: WatchScope, members: Vec<ObservedLease>) -> WatchEvent {
        WatchEvent::List { scope, plan: self.head.clone(), shards: self.shards.clone(), members }
    }
}

fn check_size(text: &str) -> Result<(), RequestFailure> {
    if text.len() > MAX_ANNOTATIONS { Err(RequestFailure::Denied("annotations: too long".to_owned())) } else { Ok(()) }
}

impl Cluster {
    pub(crate) fn form(&self) -> Form {
        self.plan_leases.head.as_ref().unwrap().value.as_ref().unwrap().form()
    }

    pub(crate) fn delete_plan(&mut self) {
        self.plan = None;
        self.plan_leases.head = None;
        self.notify(&WatchEvent::Plan(None), true);
    }

    pub(crate) fn delete_shard(&mut self, slot: usize) {
        if self.plan_leases.shards.remove(&slot).is_some() {
            self.notify(&WatchEvent::Shard { slot, lease: None }, true);
        }
    }

    /// Executes the next write of a plan, and returns the rest or the result.
    pub(super) fn write_plan(&mut self, mut write: Box<PlanWrite>) -> Message {
        if write.shards.is_empty() {
            return Message::Result(self.write_head(*write));
        }
        match self.write_shard(write.shards.remove(0)) {
            Ok(()) => Message::Command(Command::Plan(write)),
            failure => Message::Result(failure),
        }
    }

    fn write_shard(&mut self, ShardWrite { slot, version, text }: ShardWrite) -> Result<(), RequestFailure> {
        if version.as_ref() != self.plan_leases.shards.get(&slot).map(|lease| &lease.version) {
            return Err(RequestFailure::Conflict);
        }
        check_size(&text)?;
        let lease = Stored { version: self.next_version(), value: Some(Arc::new(Shard::decode(&text).unwrap())) };
        self.plan_leases.shards.insert(slot, lease.clone());
        self.notify(&WatchEvent::Shard { slot, lease: Some(lease) }, true);
        Ok(())
    }

    fn write_head(&mut self, write: PlanWrite) -> Result<(), RequestFailure> {
        if write.version.as_ref() != self.plan_leases.head.as_ref().map(|lease| &lease.version) {
            return Err(RequestFailure::Conflict);
        }
        let text = write.head.encode();
        check_size(&text)?;
        let lease = Stored { version: self.next_version(), value: Some(Head::decode(&text).unwrap()) };
        self.plan = Some(Stored { version: lease.version.clone(), value: write.plan });
        self.plan_leases.head = Some(lease.clone());
        self.notify(&WatchEvent::Plan(Some(lease)), true);
        Ok(())
    }
}
