//! The entries of the plan that is being made, with the totals and indexes that spare a round of planning a scan.
//!
//! Every change of an entry subtracts the old one from the totals and adds the new one. A *vacant* entry is that of an
//! address without an owner, which is kept only to remember that a route may be stale. It takes room in the plan, but is no
//! change in progress.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::super::plan::{ENTRY_BUDGET, Entry, Node, Phase, entry_size};
use super::super::storage::shard_of;
use vipcast_base::keyed::Map;
use vipcast_base::schedule::Schedule;

/// Whether an entry is being added to the totals or removed from them.
#[derive(Clone, Copy)]
enum Tally {
    Add,
    Remove,
}

impl Tally {
    const fn apply(self, total: &mut usize, amount: usize) {
        match self {
            Self::Add => *total += amount,
            Self::Remove => *total -= amount,
        }
    }
}

/// The longest stored form of the entries, in bytes.
#[derive(Clone, Debug, Default)]
pub(super) struct Sizes {
    by_shard: BTreeMap<usize, usize>,
}

impl Sizes {
    /// Counts the entry for one more address.
    pub(super) fn add(&mut self, address: IpAddr) {
        self.tally(address, Tally::Add);
    }

    /// Whether the shard that would hold an entry for `address` has room for it.
    pub(super) fn has_room(&self, address: IpAddr) -> bool {
        self.by_shard.get(&shard_of(address)).is_none_or(|used| used + entry_size(&address) <= ENTRY_BUDGET)
    }

    fn tally(&mut self, address: IpAddr, tally: Tally) {
        tally.apply(self.by_shard.entry(shard_of(address)).or_default(), entry_size(&address));
    }
}

/// The totals over the entries that name one node.
#[derive(Clone, Debug, Default)]
pub(super) struct NodeUsage {
    /// The addresses that the node owns, is offered or hands over.
    pub(super) addresses: BTreeSet<IpAddr>,
    /// The revision that it has to acknowledge for each address that it owns.
    pub(super) awaited_revisions: Schedule<IpAddr, u64>,
    /// How many entries name it as the owner.
    pub(super) owned_count: usize,
    /// How many addresses it announces without a change in progress.
    pub(super) settled_count: usize,
    /// How many addresses it owns once all changes are complete.
    pub(super) load: usize,
    /// How many of its addresses are being handed over or released, apart from vacant ones.
    pub(super) changing_count: usize,
}

/// The entries of the next plan, with totals that every change of an entry keeps up to date.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    entries: Map<IpAddr, Entry>,
    /// The addresses whose entry is vacant.
    vacant: BTreeSet<IpAddr>,
    /// The totals of every node that an entry names.
    usage_by_node: BTreeMap<Node, NodeUsage>,
    /// The number of entries that are not settled, apart from vacant ones and those that no node has announced yet.
    moving_count: usize,
    sizes: Sizes,
}

impl Ledger {
    pub(super) const fn entries(&self) -> &Map<IpAddr, Entry> {
        &self.entries
    }

    /// The totals of every node that an entry names.
    pub(super) const fn usage_by_node(&self) -> &BTreeMap<Node, NodeUsage> {
        &self.usage_by_node
    }

    /// The number of entries that are not vacant.
    pub(super) fn occupied_count(&self) -> usize {
        self.entries.len() - self.vacant.len()
    }

    pub(super) const fn sizes(&self) -> &Sizes {
        &self.sizes
    }

    /// Whether a change is in progress for any address that a node has already announced.
    pub(super) const fn has_moves(&self) -> bool {
        self.moving_count > 0
    }

    /// Replaces all entries, and returns the addresses that differ.
    pub(super) fn reset(&mut self, entries: &Map<IpAddr, Entry>) -> Vec<IpAddr> {
        let changed: Vec<IpAddr> = entries.changed_keys(&self.entries).copied().collect();
        for address in &changed {
            self.put(*address, entries.get(address).cloned());
        }
        // The next comparison is cheap only if the two share their storage.
        self.entries = entries.clone();
        changed
    }

    /// Sets or removes an entry, which is then not vacant.
    pub(super) fn put(&mut self, address: IpAddr, entry: Option<Entry>) {
        if let Some(old) = self.entries.get(&address).cloned() {
            // `put_vacant` has already taken a vacant entry out of the activity totals.
            let was_vacant = self.vacant.remove(&address);
            if !was_vacant {
                self.tally_activity(&old, Tally::Remove);
            }
            // This comes last, because it forgets a node that has no address left.
            self.tally(address, &old, Tally::Remove);
        }
        if let Some(entry) = &entry {
            self.tally(address, entry, Tally::Add);
            self.tally_activity(entry, Tally::Add);
        }
        self.entries.put(address, entry);
    }

    /// Sets a vacant entry.
    pub(super) fn put_vacant(&mut self, address: IpAddr, entry: &Entry) {
        self.put(address, Some(entry.clone()));
        self.tally_activity(entry, Tally::Remove);
        self.vacant.insert(address);
    }

    /// Updates the totals that include vacant entries.
    fn tally(&mut self, address: IpAddr, entry: &Entry, tally: Tally) {
        self.sizes.tally(address, tally);
        if let Some(destination) = entry.destination() {
            tally.apply(&mut self.usage_mut(destination).load, 1);
        }

        let owner = self.usage_mut(&entry.owner);
        tally.apply(&mut owner.owned_count, 1);
        if entry.phase == Phase::Settled {
            tally.apply(&mut owner.settled_count, 1);
        }
        match tally {
            Tally::Add => {
                owner.awaited_revisions.put(address, entry.phase.since());
                for node in entry.nodes() {
                    self.usage_mut(node).addresses.insert(address);
                }
            }
            Tally::Remove => {
                owner.awaited_revisions.put(address, None);
                for node in entry.nodes() {
                    self.remove_node_address(node, address);
                }
            }
        }
    }

    /// Updates the totals that leave out vacant entries.
    fn tally_activity(&mut self, entry: &Entry, tally: Tally) {
        if entry.phase != Phase::Settled && !entry.needs_probe {
            tally.apply(&mut self.moving_count, 1);
        }
        if !matches!(entry.phase, Phase::Settled | Phase::Starting { .. }) {
            for node in entry.nodes() {
                tally.apply(&mut self.usage_mut(node).changing_count, 1);
            }
        }
    }

    fn usage_mut(&mut self, node: &Node) -> &mut NodeUsage {
        self.usage_by_node.entry(node.clone()).or_default()
    }

    /// Removes an address from the node's totals, and forgets a node that has no address left.
    fn remove_node_address(&mut self, node: &Node, address: IpAddr) {
        let usage = self.usage_mut(node);
        usage.addresses.remove(&address);
        if usage.addresses.is_empty() {
            self.usage_by_node.remove(node);
        }
    }
}
