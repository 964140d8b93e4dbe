//! Keeps the plan in Leases: a small one whole, and a large one as a head and shards. Performs no I/O.
//!
//! The *head* is the only Lease that decides. It lists the recently changed entries, and names each *shard* by the
//! digest of its text. A shard's *index* says which addresses it holds, and its *slot* which Lease holds it: a new
//! version goes into a free slot, and has no effect until a head names it. Every change therefore takes effect by one
//! compare-and-swap. See "Stored plan" in docs/design/placement.md.

mod format;
#[cfg(test)]
mod tests;
mod writing;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use super::plan::{ENTRY_BUDGET, Entry, Node, Phase, Plan, entry_size};
use super::report::Stored;
use crate::ownership::election::record::Version;
use format::Digest;
pub(crate) use format::{Head, Shard, shard_of};
pub(crate) use writing::{Form, PlanWrite, SLOTS};
#[cfg(test)]
pub(crate) use {format::SHARDS, writing::ShardWrite};

/// The sizes that decide how a plan is stored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StorageLimits {
    /// A plan with more entries is sharded, until half as many are left.
    pub(crate) max_whole_entries: usize,
    /// With more completed changes in the head, they are moved into shards.
    pub(crate) max_completed_changes: usize,
    /// The room for entries in the head, in bytes.
    pub(crate) budget: usize,
}

impl StorageLimits {
    /// With these limits, a change of the plan writes a few kilobytes in either form.
    pub(crate) const DEFAULT: Self = Self { max_whole_entries: 256, max_completed_changes: 64, budget: ENTRY_BUDGET };

    /// Whether `plan` can be stored whole.
    fn fits_whole(self, plan: &Plan) -> bool {
        let mut size = 0;
        for address in plan.entries.keys() {
            size += entry_size(address);
            if size > self.budget {
                return false;
            }
        }
        true
    }
}

/// What older releases among the members demand of the plan. They read it only if it is stored whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compatibility {
    /// There is no such member.
    Current,
    /// The plan has to be stored whole, so its entries must not outgrow `budget`.
    Whole { budget: usize },
    /// The plan is too large for that, so these members get no addresses.
    Oversized,
}

/// The Lease of a shard. Its value is `None` if it cannot be parsed.
pub(crate) type ShardLease = Stored<Option<Arc<Shard>>>;

/// The head's Lease as last observed.
#[derive(Clone, Debug)]
struct HeadLease {
    version: Version,
    /// Whether it can be parsed.
    is_valid: bool,
}

/// Where the entries of a plan are stored.
#[derive(Clone, Debug, Default)]
struct Layout {
    form: Form,
    /// The shards that are not empty, by their index.
    shards: BTreeMap<usize, Arc<Shard>>,
    /// The entries in the head, which take precedence over those in the shards. `None` removes an entry.
    overrides: BTreeMap<IpAddr, Option<Entry>>,
}

impl Layout {
    fn in_shard(&self, address: IpAddr) -> Option<&Entry> {
        self.shards.get(&shard_of(address))?.entries.get(&address)
    }

    fn entry(&self, address: IpAddr) -> Option<&Entry> {
        match self.overrides.get(&address) {
            Some(head_entry) => head_entry.as_ref(),
            None => self.in_shard(address),
        }
    }

    fn digest(&self, index: usize) -> Option<Digest> {
        self.shards.get(&index).map(|shard| shard.digest)
    }

    /// The number of removed and settled entries in the head. Any other entry is about to be written again.
    fn completed_changes(&self) -> usize {
        let changing_entries = self.overrides.values().flatten().filter(|entry| entry.phase != Phase::Settled);
        self.overrides.len() - changing_entries.count()
    }

    /// The addresses in the head, and in the shards that `other` does not have. An entry can differ between two layouts
    /// only if one of them lists its address here.
    fn unshared_addresses<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a IpAddr> {
        let unshared_shards = self.shards.iter().filter(|(index, shard)| other.digest(**index) != Some(shard.digest));
        unshared_shards.flat_map(|(_, shard)| shard.entries.keys()).chain(self.overrides.keys())
    }
}

/// A head that names a shard which this node has never seen.
#[derive(Clone, Debug)]
struct IncompleteHead {
    head: Head,
    /// The empty plan from which a coordinator has to start instead.
    replacement: Plan,
}

/// The stored plan as this node has observed it.
#[derive(Clone, Debug)]
pub(crate) struct PlanStore {
    limits: StorageLimits,
    /// `None` if the head's Lease does not exist, or has not been listed yet.
    head: Option<HeadLease>,
    /// The shards' Leases, by slot.
    slots: BTreeMap<usize, ShardLease>,
    /// Shards that were deleted or overwritten before the head that they were written for has arrived, by slot.
    displaced_shards: BTreeMap<usize, Arc<Shard>>,
    /// The last complete plan. It stays in force if its Leases are deleted or damaged.
    plan: Option<Plan>,
    /// Where the entries of that plan are stored.
    layout: Layout,
    /// Set if the latest head is newer than `plan`, and cannot be resolved.
    incomplete_head: Option<IncompleteHead>,
    /// Whether the head holds too many completed changes.
    is_head_full: bool,
    /// The indexes of the shards in `layout` that no Lease holds any more.
    lost_shards: Vec<usize>,
}

impl PlanStore {
    pub(crate) fn new(limits: StorageLimits) -> Self {
        Self {
            limits,
            head: None,
            slots: BTreeMap::new(),
            displaced_shards: BTreeMap::new(),
            plan: None,
            layout: Layout::default(),
            incomplete_head: None,
            is_head_full: false,
            lost_shards: Vec::new(),
        }
    }

    /// The plan to follow. Its entries share their storage with those of earlier plans.
    pub(crate) const fn plan(&self) -> Option<&Plan> {
        self.plan.as_ref()
    }

    /// The plan that the next one has to start from. Other nodes may follow a head that is incomplete on this one, so
    /// the last complete plan must not be continued then.
    pub(crate) fn base(&self) -> Option<&Plan> {
        self.incomplete_head.as_ref().map(|incomplete| &incomplete.replacement).or(self.plan.as_ref())
    }

    /// The nodes that an incomplete head names. They may follow it until they have acknowledged its replacement.
    pub(crate) fn lost_owners(&self) -> impl Iterator<Item = &Node> {
        self.incomplete_head.iter().flat_map(|incomplete| incomplete.head.plan.epochs.keys())
    }

    pub(crate) const fn form(&self) -> Form {
        self.layout.form
    }

    /// The version of the head's Lease, if it exists.
    pub(crate) fn version(&self) -> Option<&Version> {
        self.head.as_ref().map(|lease| &lease.version)
    }

    /// The constraint on the plan, which depends on whether an older release is among the members.
    pub(crate) fn compatibility(&self, has_older_member: bool) -> Compatibility {
        if !has_older_member {
            return Compatibility::Current;
        }
        let is_oversized =
            self.form() == Form::Sharded && self.base().is_some_and(|plan| !self.limits.fits_whole(plan));
        if is_oversized { Compatibility::Oversized } else { Compatibility::Whole { budget: self.limits.budget } }
    }

    /// Applies a complete list of the shards. The caller then passes the head to [`Self::observe_head`].
    pub(crate) fn replace_shards(&mut self, shard_leases: BTreeMap<usize, ShardLease>) {
        self.slots = shard_leases;
    }

    /// Applies the Lease of one slot, or its deletion. Returns whether that may have changed the plan.
    pub(crate) fn observe_shard(&mut self, slot: usize, lease: Option<ShardLease>) -> bool {
        // A head that has not arrived yet may name the shard that this event replaces.
        let revision = self.plan.as_ref().map_or(0, |plan| plan.revision);
        let replaced_lease = self.slots.remove(&slot);
        if let Some(Stored { value: Some(shard), .. }) = replaced_lease
            && shard.revision > revision
        {
            self.displaced_shards.insert(slot, shard);
        }
        if let Some(lease) = lease {
            self.slots.insert(slot, lease);
        }

        // This may be the shard that an incomplete head lacks.
        let was_incomplete = self.incomplete_head.is_some();
        if let Some(IncompleteHead { head, .. }) = self.incomplete_head.take() {
            self.resolve(head);
        }
        self.update_lost_shards();
        was_incomplete
    }

    /// Applies the head's Lease, or its deletion. Its value is `None` if it cannot be parsed.
    pub(crate) fn observe_head(&mut self, lease: Option<Stored<Option<Head>>>) {
        self.head =
            lease.as_ref().map(|lease| HeadLease { version: lease.version.clone(), is_valid: lease.value.is_some() });
        if let Some(head) = lease.and_then(|lease| lease.value) {
            self.resolve(head);
        }
        self.update_lost_shards();
    }

    /// Makes the plan of `head` the current one, if all its shards are known.
    fn resolve(&mut self, head: Head) {
        let Some(shards) = self.shards_of(&head) else {
            let replacement = head.placeholder();
            self.incomplete_head = Some(IncompleteHead { head, replacement });
            return;
        };
        let layout = Layout { form: head.form(), shards, overrides: head.overrides() };

        // Editing the previous entries keeps their storage shared, so that readers can compare the plans cheaply.
        let mut entries = self.plan.take().map(|plan| plan.entries).unwrap_or_default();
        for address in layout.unshared_addresses(&self.layout).chain(self.layout.unshared_addresses(&layout)) {
            entries.put(*address, layout.entry(*address).cloned());
        }

        self.is_head_full =
            layout.form == Form::Sharded && layout.completed_changes() > self.limits.max_completed_changes;
        self.displaced_shards.retain(|_, shard| shard.revision > head.plan.revision);
        self.plan = Some(Plan { entries, ..head.plan });
        self.layout = layout;
        self.incomplete_head = None;
    }

    /// The shards that `head` names, by their index. `None` if one is unknown.
    fn shards_of(&self, head: &Head) -> Option<BTreeMap<usize, Arc<Shard>>> {
        let mut shards = BTreeMap::new();
        for (index, digest) in head.digests() {
            let shard = self.shard(index, digest)?;
            shards.insert(index, shard.clone());
        }
        Some(shards)
    }

    /// The shard with this digest. One that this node has seen serves even if its Lease is gone.
    fn shard(&self, index: usize, digest: Digest) -> Option<&Arc<Shard>> {
        let remembered_shards = self.layout.shards.get(&index).into_iter().chain(self.displaced_shards.values());
        remembered_shards.chain(self.stored_shards()).find(|shard| shard.digest == digest)
    }

    fn stored_shards(&self) -> impl Iterator<Item = &Arc<Shard>> {
        self.slots.values().filter_map(|lease| lease.value.as_ref())
    }

    fn update_lost_shards(&mut self) {
        let lost_shards = self.layout.shards.iter().filter(|(_, shard)| !self.is_stored(shard));
        self.lost_shards = lost_shards.map(|(index, _)| *index).collect();
    }

    fn is_stored(&self, shard: &Shard) -> bool {
        self.stored_shards().any(|stored| stored.digest == shard.digest)
    }
}
