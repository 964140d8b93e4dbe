//! The entries of the plan that is being made, with the totals and indexes that spare a round of planning a scan.
//!
//! Every change of an entry subtracts the old one from the totals and adds the new one. A *vacant* entry is that of an
//! address without an owner, which is kept only to remember its AS prepend count. It takes room in the plan, but is no
//! change in progress.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::super::plan::{ENTRY_BUDGET, Entry, Node, Phase, entry_size};
use super::super::schedule::Schedule;
use super::super::storage::{Compatibility, shard_of};
use crate::base::keyed::Map;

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
    total: usize,
    by_shard: BTreeMap<usize, usize>,
}

impl Sizes {
    /// Counts the entry for one more address.
    pub(super) fn add(&mut self, address: IpAddr) {
        self.tally(address, Tally::Add);
    }

    /// Whether the Lease that would hold an entry for `address` has room for it.
    pub(super) fn has_room(&self, address: IpAddr, compatibility: Compatibility) -> bool {
        let size = entry_size(&address);
        match compatibility {
            Compatibility::Whole { budget } => self.total + size <= budget,
            Compatibility::Current | Compatibility::Oversized => {
                self.by_shard.get(&shard_of(address)).is_none_or(|used| used + size <= ENTRY_BUDGET)
            }
        }
    }

    fn tally(&mut self, address: IpAddr, tally: Tally) {
        tally.apply(&mut self.total, entry_size(&address));
        tally.apply(self.by_shard.entry(shard_of(address)).or_default(), entry_size(&address));
    }
}

/// The entries that name one node.
#[derive(Clone, Debug, Default)]
pub(super) struct Account {
    /// The addresses that it owns, is offered or hands over.
    pub(super) addresses: BTreeSet<IpAddr>,
    /// The revision that it has to acknowledge for each address that it owns.
    pub(super) awaited: Schedule<u64>,
    /// How many entries name it as the owner.
    pub(super) owned: usize,
    /// How many addresses it announces without a change in progress.
    pub(super) settled: usize,
    /// How many addresses it owns once all changes are complete.
    pub(super) load: usize,
    /// How many of its addresses are being handed over or released, apart from vacant ones.
    pub(super) changing: usize,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    entries: Map<IpAddr, Entry>,
    /// The addresses whose entry is vacant.
    vacant: BTreeSet<IpAddr>,
    accounts: BTreeMap<Node, Account>,
    /// The number of entries that are not settled, apart from vacant ones and those that no node has announced yet.
    moving: usize,
    /// The number of addresses with each prepend count, apart from released ones.
    prepends: BTreeMap<u8, usize>,
    sizes: Sizes,
}

impl Ledger {
    pub(super) const fn entries(&self) -> &Map<IpAddr, Entry> {
        &self.entries
    }

    /// Every node that an entry names.
    pub(super) const fn accounts(&self) -> &BTreeMap<Node, Account> {
        &self.accounts
    }

    /// The number of entries that are not vacant.
    pub(super) fn occupied(&self) -> usize {
        self.entries.len() - self.vacant.len()
    }

    pub(super) const fn sizes(&self) -> &Sizes {
        &self.sizes
    }

    /// Whether an address that has been served is changing.
    pub(super) const fn has_moves(&self) -> bool {
        self.moving > 0
    }

    /// Whether a route has fewer prepends than `full_prepend`.
    pub(super) fn has_short_route(&self, full_prepend: u8) -> bool {
        self.prepends.range(..full_prepend).any(|(_, count)| *count > 0)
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
            if !self.vacant.remove(&address) {
                self.tally_activity(&old, Tally::Remove);
            }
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
            tally.apply(&mut self.account(destination).load, 1);
            tally.apply(self.prepends.entry(entry.prepend).or_default(), 1);
        }

        let owner = self.account(&entry.owner);
        tally.apply(&mut owner.owned, 1);
        if entry.phase == Phase::Settled {
            tally.apply(&mut owner.settled, 1);
        }
        match tally {
            Tally::Add => {
                owner.awaited.put(address, entry.phase.since());
                for node in entry.nodes() {
                    self.account(node).addresses.insert(address);
                }
            }
            Tally::Remove => {
                owner.awaited.put(address, None);
                for node in entry.nodes() {
                    self.unlist(node, address);
                }
            }
        }
    }

    /// Updates the totals that leave out vacant entries.
    fn tally_activity(&mut self, entry: &Entry, tally: Tally) {
        if entry.phase != Phase::Settled && !entry.needs_probe {
            tally.apply(&mut self.moving, 1);
        }
        if !matches!(entry.phase, Phase::Settled | Phase::Starting { .. }) {
            for node in entry.nodes() {
                tally.apply(&mut self.account(node).changing, 1);
            }
        }
    }

    fn account(&mut self, node: &Node) -> &mut Account {
        self.accounts.entry(node.clone()).or_default()
    }

    /// Removes an address from the node's account, and the account with its last address.
    fn unlist(&mut self, node: &Node, address: IpAddr) {
        let account = self.account(node);
        account.addresses.remove(&address);
        if account.addresses.is_empty() {
            self.accounts.remove(node);
        }
    }
}
