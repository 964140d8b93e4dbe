//! Decides which Leases the coordinator writes to store a plan.
//!
//! A change of a sharded plan normally writes only the head, which lists the entries that differ from the shards.
//! Shards are rewritten if one is lost, if the head would outgrow its Lease, or to compact the head while nothing else
//! changes. A new version of a shard goes into a free *slot*, one of the Leases that the head does not refer to.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::super::plan::{Entry, Plan, entry_size};
use super::format::{Digest, Head, SHARDS, Shard, Sharding, shard_of};
use super::{Layout, PlanStore};
use crate::base::keyed::Map;
use crate::ownership::election::record::Version;

/// The number of Leases that can hold a shard: enough for the shards of the current plan and of two attempts to replace
/// it.
pub(crate) const SLOTS: usize = SHARDS * 3;
/// How many shards one command writes merely to shorten the head. A revocation or a change may have to wait for them.
const COMPACTION_BATCH: usize = 8;

/// How a plan is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Form {
    /// In the head alone, as older releases do.
    #[default]
    Whole,
    Sharded,
}

/// The writes that store a plan. The shards come first, and a failure of any write ends the attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlanWrite {
    /// The complete plan.
    pub(crate) plan: Plan,
    pub(crate) shards: Vec<ShardWrite>,
    pub(crate) head: Head,
    /// The version of the head that it replaces. `None` creates the Lease.
    pub(crate) version: Option<Version>,
}

/// The write of one shard into the Lease of a free slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ShardWrite {
    pub(crate) slot: usize,
    /// The version that it replaces. `None` creates the Lease.
    pub(crate) version: Option<Version>,
    pub(crate) text: String,
}

/// For each shard, the addresses whose entries differ from those that it holds.
type Differences = BTreeMap<usize, BTreeSet<IpAddr>>;

impl PlanStore {
    /// The form in which to store `plan`. `prefers_whole` is set if an older release may have to read it.
    pub(crate) fn form_for(&self, plan: &Plan, prefers_whole: bool) -> Form {
        let limit = match self.form() {
            Form::Whole => self.limits.max_whole_entries,
            // The margin keeps one Service that comes and goes from converting the plan each time.
            Form::Sharded => self.limits.max_whole_entries / 2,
        };
        let is_small = plan.entries.len() <= limit;
        if is_small || (prefers_whole && self.limits.fits_whole(plan)) { Form::Whole } else { Form::Sharded }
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
        let mut plan = Plan { revision, ..plan.clone() };
        let version = self.version().cloned();
        if form == Form::Whole {
            // While the plan was sharded, an older release saw only an empty placeholder. It has acknowledged those
            // revisions without carrying anything out, so the changes in progress need a new acknowledgement.
            if self.form() == Form::Sharded {
                plan.reissue();
            }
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
