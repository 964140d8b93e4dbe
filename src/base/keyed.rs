//! Ordered collections that are cheap to copy and to compare with an earlier copy.
//!
//! Copies share their storage. A copy takes constant time, an edit copies one path of the tree, and a comparison skips
//! what is shared. A component can therefore publish its whole state, and a consumer pays only for the keys that
//! changed.
//!
//! This holds only between versions of one collection: one that is built again shares nothing. An edit clones up to 16
//! neighbouring values, so large values belong in an `Arc`.

use std::borrow::Borrow;
use std::fmt;
use std::ops::{Deref, DerefMut};

use imbl::{OrdMap, OrdSet, ordmap, ordset};

/// An ordered map whose copies share storage.
pub struct Map<K, V>(OrdMap<K, V>);

/// An ordered set whose copies share storage.
pub struct Set<K>(OrdSet<K>);

/// How the value of one key differs between two versions of a [`Map`].
#[derive(Debug, PartialEq, Eq)]
pub struct Change<'a, K, V> {
    pub key: &'a K,
    pub old: Option<&'a V>,
    pub new: Option<&'a V>,
}

impl<K, V> Map<K, V> {
    pub fn new() -> Self {
        Self(OrdMap::new())
    }
}

impl<K: Ord, V: PartialEq> Map<K, V> {
    /// The differences from `earlier`, in the order of the keys.
    pub fn changes_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = Change<'a, K, V>> {
        earlier.0.diff(&self.0).map(|item| match item {
            ordmap::DiffItem::Add(key, new) => Change { key, old: None, new: Some(new) },
            ordmap::DiffItem::Remove(key, old) => Change { key, old: Some(old), new: None },
            ordmap::DiffItem::Update { old: (_, old), new: (key, new) } => {
                Change { key, old: Some(old), new: Some(new) }
            }
        })
    }

    /// The keys that were added, removed or given another value since `earlier`.
    pub fn changed_keys<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = &'a K> {
        self.changes_since(earlier).map(|change| change.key)
    }
}

impl<K: Ord + Clone, V: Clone> Map<K, V> {
    /// Sets or removes the value of `key`, and returns whether it changed. An equal value leaves the storage shared.
    pub fn put(&mut self, key: K, value: Option<V>) -> bool
    where
        V: PartialEq,
    {
        if self.0.get(&key) == value.as_ref() {
            return false;
        }
        match value {
            Some(value) => self.0.insert(key, value),
            None => self.0.remove(&key),
        };
        true
    }

    /// Removes the entries that `keep` rejects. Visits every entry.
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &V) -> bool) {
        let before = self.0.clone();
        for (key, value) in &before {
            if !keep(key, value) {
                self.0.remove(key);
            }
        }
    }
}

impl<K> Set<K> {
    pub fn new() -> Self {
        Self(OrdSet::new())
    }
}

impl<K: Ord> Set<K> {
    /// The keys that were added or removed since `earlier`, in order.
    pub fn changed_keys<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = &'a K> {
        earlier.0.diff(&self.0).map(|(ordset::DiffItem::Add(key) | ordset::DiffItem::Remove(key))| key)
    }
}

impl<K: Ord + Clone> Set<K> {
    /// Adds `key`, and returns whether it is new.
    pub fn insert(&mut self, key: K) -> bool {
        // An edit would copy shared storage even if it changed nothing.
        if self.0.contains(&key) {
            return false;
        }
        self.0.insert(key).is_none()
    }

    /// Removes `key`, and returns whether it was there.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        if !self.0.contains(key) {
            return false;
        }
        self.0.remove(key).is_some()
    }

    /// Adds or removes `key`, and returns whether the set changed.
    pub fn put(&mut self, key: K, is_member: bool) -> bool {
        if is_member { self.insert(key) } else { self.remove(&key) }
    }

    /// Removes the keys that `keep` rejects. Visits every key.
    #[cfg(any(test, feature = "testing"))]
    pub fn retain(&mut self, mut keep: impl FnMut(&K) -> bool) {
        let before = self.0.clone();
        for key in &before {
            if !keep(key) {
                self.0.remove(key);
            }
        }
    }
}

impl<K, V> Deref for Map<K, V> {
    type Target = OrdMap<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<K, V> DerefMut for Map<K, V> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

impl<K, V> Clone for Map<K, V> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K, V> Default for Map<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Ord, V: PartialEq> PartialEq for Map<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.0.ptr_eq(&other.0) || self.0 == other.0
    }
}

impl<K: Ord, V: Eq> Eq for Map<K, V> {}

impl<K: Ord + fmt::Debug, V: fmt::Debug> fmt::Debug for Map<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.0.iter()).finish()
    }
}

impl<K: Ord + Clone, V: Clone> Extend<(K, V)> for Map<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.0.insert(key, value);
        }
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for Map<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<K: Ord + Clone, V: Clone, const N: usize> From<[(K, V); N]> for Map<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        entries.into_iter().collect()
    }
}

impl<'a, K: Ord, V> IntoIterator for &'a Map<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = <&'a OrdMap<K, V> as IntoIterator>::IntoIter;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter()
    }
}

impl<K: Ord + Clone, V: Clone> IntoIterator for Map<K, V> {
    type Item = (K, V);
    type IntoIter = <OrdMap<K, V> as IntoIterator>::IntoIter;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl<K> Deref for Set<K> {
    type Target = OrdSet<K>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<K> Clone for Set<K> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K> Default for Set<K> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Ord> PartialEq for Set<K> {
    fn eq(&self, other: &Self) -> bool {
        self.0.ptr_eq(&other.0) || self.0 == other.0
    }
}

impl<K: Ord> Eq for Set<K> {}

impl<K: Ord + fmt::Debug> fmt::Debug for Set<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.iter()).finish()
    }
}

impl<K: Ord + Clone> Extend<K> for Set<K> {
    fn extend<I: IntoIterator<Item = K>>(&mut self, keys: I) {
        for key in keys {
            self.insert(key);
        }
    }
}

impl<K: Ord + Clone> FromIterator<K> for Set<K> {
    fn from_iter<I: IntoIterator<Item = K>>(keys: I) -> Self {
        let mut set = Self::new();
        set.extend(keys);
        set
    }
}

impl<K: Ord + Clone, const N: usize> From<[K; N]> for Set<K> {
    fn from(keys: [K; N]) -> Self {
        keys.into_iter().collect()
    }
}

impl<'a, K: Ord> IntoIterator for &'a Set<K> {
    type Item = &'a K;
    type IntoIter = <&'a OrdSet<K> as IntoIterator>::IntoIter;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    thread_local! {
        static COMPARISONS: Cell<usize> = const { Cell::new(0) };
    }

    /// A value that counts how often it is compared.
    #[derive(Clone, Debug)]
    struct Counted(u32);

    impl PartialEq for Counted {
        fn eq(&self, other: &Self) -> bool {
            COMPARISONS.set(COMPARISONS.get() + 1);
            self.0 == other.0
        }
    }

    #[test]
    fn finding_one_change_does_not_visit_the_other_entries() {
        let before: Map<u32, Counted> = (0..10_000).map(|key| (key, Counted(0))).collect();
        let mut after = before.clone();
        assert!(after.put(4321, Some(Counted(1))));

        COMPARISONS.set(0);
        assert_eq!(after.changed_keys(&before).collect::<Vec<_>>(), [&4321]);
        assert!(COMPARISONS.get() < 100, "{} comparisons", COMPARISONS.get());
    }

    fn edits() -> impl Strategy<Value = Vec<(u16, Option<u8>)>> {
        prop::collection::vec((0..600_u16, prop::option::of(0..3_u8)), 0..40)
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 64, ..ProptestConfig::default() })]

        #[test]
        fn changes_agree_with_a_comparison_of_all_keys(size in 0..600_u16, rounds in prop::collection::vec(edits(), 1..8)) {
            let mut model: BTreeMap<u16, u8> = (0..size).map(|key| (key, 0)).collect();
            let mut map: Map<u16, u8> = model.clone().into_iter().collect();
            let mut set: Set<u16> = model.keys().copied().collect();
            for edits in rounds {
                let old_model = model.clone();
                let old_map = map.clone();
                let old_set = set.clone();
                for (key, value) in edits {
                    let previous = match value {
                        Some(value) => model.insert(key, value),
                        None => model.remove(&key),
                    };
                    prop_assert_eq!(map.put(key, value), previous != value);
                    prop_assert_eq!(set.put(key, value.is_some()), previous.is_some() != value.is_some());
                }

                let keys: BTreeSet<&u16> = model.keys().chain(old_model.keys()).collect();
                let all = keys.into_iter().map(|key| Change { key, old: old_model.get(key), new: model.get(key) });
                let expected: Vec<_> = all.filter(|change| change.old != change.new).collect();
                let toggled = expected.iter().filter(|change| change.old.is_some() != change.new.is_some());
                let toggled: Vec<_> = toggled.map(|change| change.key).collect();
                prop_assert_eq!(map == old_map, expected.is_empty());
                prop_assert_eq!(set.changed_keys(&old_set).collect::<Vec<_>>(), toggled);
                prop_assert_eq!(map.changes_since(&old_map).collect::<Vec<_>>(), expected);
            }
        }
    }
}
