//! Keeps the plan in Leases: a small one whole, and a large one as a head and shards. Performs no I/O.
//!
//! The *head* is the only Lease that decides. It lists the recently changed entries, and names each *shard* by the
//! digest of its text. A shard's *index* says which addresses it holds, and its *slot* which Lease holds it: a new
//! version goes into a free slot, and has no effect until a head names it. Every change therefore takes effect by one
//! compare-and-swap. See "Stored plan" in docs/design/placement.md.
//!
//! A change of a sharded plan normally writes only the head. Shards are rewritten if one is lost, if the head would
//! outgrow its Lease, or to compact the head while nothing else changes. `format` has the JSON of both.

mod format;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::plan::{ENTRY_BUDGET, Entry, Node, Phase, Plan, entry_size};
use super::report::Stored;
use crate::election::record::Version;
pub(crate) use format::SHARDS;
use format::{Digest, Sharding};
pub use format::{Head, Shard, shard_of};
use vipcast_base::keyed::Map;

/// The number of Leases that can hold a shard: enough for the shards of the current plan and of two attempts to replace
/// it.
pub const SLOTS: usize = SHARDS * 3;
/// How many shards one command writes merely to shorten the head. A revocation or a change may have to wait for them.
const COMPACTION_BATCH: usize = 8;

/// The sizes that decide how a plan is stored.
#[derive(Clone, Copy, Debug)]
pub struct StorageLimits {
    /// A plan with more entries is sharded, until half as many are left.
    pub(crate) max_whole_entries: usize,
    /// With more completed changes in the head, they are moved into shards.
    pub(crate) max_completed_changes: usize,
    /// The room for entries in the head, in bytes.
    pub(crate) budget: usize,
}

impl StorageLimits {
    /// With these limits, a change of the plan writes a few kilobytes in either form.
    pub const DEFAULT: Self = Self { max_whole_entries: 256, max_completed_changes: 64, budget: ENTRY_BUDGET };
}

/// How a plan is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Form {
    /// In the head alone.
    #[default]
    Whole,
    Sharded,
}

/// The Lease of a shard. Its value is `None` if it cannot be parsed.
pub type ShardLease = Stored<Option<Arc<Shard>>>;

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

/// The writes that store a plan. The shards come first, and a failure of any write ends the attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlanWrite {
    /// The complete plan.
    pub plan: Plan,
    pub shards: Vec<ShardWrite>,
    pub head: Head,
    /// The version of the head that it replaces. `None` creates the Lease.
    pub version: Option<Version>,
}

/// The write of one shard into the Lease of a free slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardWrite {
    pub slot: usize,
    /// The version that it replaces. `None` creates the Lease.
    pub version: Option<Version>,
    pub text: String,
}

/// For each shard, the addresses whose entries differ from those that it holds.
type Differences = BTreeMap<usize, BTreeSet<IpAddr>>;

/// The stored plan as this node has observed it.
#[derive(Clone, Debug)]
pub struct PlanStore {
    limits: StorageLimits,
    /// `None` if the head's Lease does not exist, or has not been listed yet.
    head: Option<HeadLease>,
    /// The shards' Leases, by slot.
    slots: BTreeMap<usize, ShardLease>,
    /// Shards that were deleted or overwritten before the head that they were written for has arrived, by slot.
    displaced_shards: BTreeMap<usize, Arc<Shard>>,
    /// The last complete plan. It stays in force if its Leases are deleted or damaged.
    pub plan: Option<Plan>,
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
    pub fn new(limits: StorageLimits) -> Self {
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
    pub const fn plan(&self) -> Option<&Plan> {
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

    /// Applies a complete list of the shards. The caller then passes the head to [`Self::observe_head`].
    pub fn replace_shards(&mut self, shard_leases: BTreeMap<usize, ShardLease>) {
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
    pub fn observe_head(&mut self, lease: Option<Stored<Option<Head>>>) {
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

    /// The form in which to store `plan`.
    pub(crate) fn form_for(&self, plan: &Plan) -> Form {
        let limit = match self.form() {
            Form::Whole => self.limits.max_whole_entries,
            // The margin keeps one Service that comes and goes from converting the plan each time.
            Form::Sharded => self.limits.max_whole_entries / 2,
        };
        if plan.entries.len() <= limit { Form::Whole } else { Form::Sharded }
    }

    /// Whether the Leases hold `plan` in this form, and need no maintenance.
    pub(crate) fn is_up_to_date(&self, plan: &Plan, form: Form) -> bool {
        let is_intact = self.head.as_ref().is_some_and(|lease| lease.is_valid) && self.lost_shards.is_empty();
        let is_current = self.incomplete_head.is_none() && self.form() == form && self.plan.as_ref() == Some(plan);
        is_intact && is_current && !self.is_head_full
    }

    /// The writes that store `plan`, which continues [`Self::base`], as `revision`.
    pub(crate) fn write(&self, plan: &Plan, revision: u64, form: Form) -> PlanWrite {
        let is_unchanged = self.plan.as_ref() == Some(plan);
        let plan = Plan { revision, ..plan.clone() };
        let version = self.version().cloned();
        if form == Form::Whole {
            return PlanWrite { head: Head::whole(plan.clone()), plan, shards: Vec::new(), version };
        }

        // Move some differences into new shards. The head carries the rest.
        let mut differences = self.differences(&plan);
        let mut digests: [Option<Digest>; SHARDS] = std::array::from_fn(|index| self.layout.digest(index));
        let rewritten_indexes = self.shards_to_write(&differences, is_unchanged);
        let mut texts = Vec::new();
        for (index, digest) in digests.iter_mut().enumerate() {
            if !rewritten_indexes.contains(&index) {
                continue;
            }
            let outdated_addresses = differences.remove(&index).unwrap_or_default();
            let entries = shard_entries(&self.layout, index, &outdated_addresses, &plan);
            // An empty shard needs no Lease.
            if entries.is_empty() {
                *digest = None;
                continue;
            }
            let text = Shard::encode(revision, &entries);
            *digest = Some(Digest::of(&text));
            texts.push(text);
        }

        let head = sharded_head(&plan, &differences, digests);
        PlanWrite { plan, shards: self.assign_slots(texts), head, version }
    }

    /// The writes that put each of the encoded shards into a free slot.
    fn assign_slots(&self, texts: Vec<String>) -> Vec<ShardWrite> {
        let mut writes = Vec::new();
        for (slot, text) in self.free_slots().into_iter().zip(texts) {
            let version = self.slots.get(&slot).map(|lease| lease.version.clone());
            writes.push(ShardWrite { slot, version, text });
        }
        writes
    }

    /// Where `plan` differs from the shards. That can only be in an entry that has changed or that the head lists.
    fn differences(&self, plan: &Plan) -> Differences {
        let stored = self.plan.as_ref().map(|plan| plan.entries.clone()).unwrap_or_default();
        let mut differences = Differences::new();
        for &address in plan.entries.changed_keys(&stored).chain(self.layout.overrides.keys()) {
            if plan.entries.get(&address) != self.layout.in_shard(address) {
                differences.entry(shard_of(address)).or_default().insert(address);
            }
        }
        differences
    }

    /// The indexes of the shards to write. A change of the plan waits only for those that it cannot do without.
    fn shards_to_write(&self, differences: &Differences, is_unchanged: bool) -> BTreeSet<usize> {
        let mut chosen_indexes: BTreeSet<usize> = self.lost_shards.iter().copied().collect();
        let mut other_shards: Vec<_> =
            differences.iter().filter(|(index, _)| !chosen_indexes.contains(*index)).collect();
        other_shards.sort_by_key(|(_, addresses)| Reverse(addresses.len()));

        // The shards that relieve the head most are written until it fits its budget. If the plan is unchanged and the
        // head is full, a batch of further shards is written to compact it.
        let mut head_bytes: usize = other_shards.iter().map(|(_, addresses)| entries_size(addresses)).sum();
        let mut head_entries: usize = other_shards.iter().map(|(_, addresses)| addresses.len()).sum();
        let may_compact = is_unchanged && self.is_head_full;
        // Compacting to half the limit leaves room, so that the next change does not fill the head again.
        let compacted_entries = self.limits.max_completed_changes / 2;
        for (index, addresses) in other_shards {
            let is_compacting =
                may_compact && chosen_indexes.len() < COMPACTION_BATCH && head_entries > compacted_entries;
            if head_bytes <= self.limits.budget && !is_compacting {
                break;
            }
            chosen_indexes.insert(*index);
            head_bytes -= entries_size(addresses);
            head_entries -= addresses.len();
        }
        chosen_indexes
    }

    /// The slots whose shard the plan does not use, best first. A shard that was written for a later revision may be
    /// about to be named by another coordinator's head, so it is overwritten only as a last resort.
    fn free_slots(&self) -> Vec<usize> {
        let revision = self.base().map_or(0, |plan| plan.revision);

        // Failed attempts leave copies of a shard. Only the first is kept, so that every shard always has a free slot.
        let used_slots: BTreeSet<usize> =
            self.layout.shards.values().filter_map(|shard| self.first_slot_with(shard.digest)).collect();

        let mut free_slots: Vec<usize> = (0..SLOTS).filter(|slot| !used_slots.contains(slot)).collect();
        // `false` sorts first, so the slots with a shard for a later revision come last.
        free_slots.sort_by_key(|slot| self.shard_in(*slot).is_some_and(|shard| shard.revision > revision));
        free_slots
    }

    fn first_slot_with(&self, digest: Digest) -> Option<usize> {
        (0..SLOTS).find(|slot| self.shard_in(*slot).is_some_and(|shard| shard.digest == digest))
    }

    fn shard_in(&self, slot: usize) -> Option<&Shard> {
        self.slots.get(&slot)?.value.as_deref()
    }
}

/// The longest stored form of the entries for `addresses`, in bytes.
fn entries_size(addresses: &BTreeSet<IpAddr>) -> usize {
    addresses.iter().map(entry_size).sum()
}

/// The entries of `plan` that belong in the shard with this index. `outdated_addresses` are those in which the stored
/// shard differs from the plan.
fn shard_entries<'a>(
    layout: &Layout,
    index: usize,
    outdated_addresses: &BTreeSet<IpAddr>,
    plan: &'a Plan,
) -> BTreeMap<IpAddr, &'a Entry> {
    let stored = layout.shards.get(&index).into_iter().flat_map(|shard| shard.entries.keys());
    stored.chain(outdated_addresses).filter_map(|address| Some((*address, plan.entries.get(address)?))).collect()
}

/// The head that names `shards`, and lists the entries in which `plan` differs from them.
fn sharded_head(plan: &Plan, differences: &Differences, shards: [Option<Digest>; SHARDS]) -> Head {
    let mut entries = Map::new();
    let mut removed = BTreeSet::new();
    for &address in differences.values().flatten() {
        if let Some(entry) = plan.entries.get(&address) {
            entries.insert(address, entry.clone());
        } else {
            removed.insert(address);
        }
    }
    Head { plan: Plan { entries, ..plan.clone() }, sharding: Some(Sharding { removed, shards }) }
}
