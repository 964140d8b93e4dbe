//! The watched objects. Performs no I/O.
//!
//! An object that was deleted together with its CRD or namespace stays in effect as an *orphan*, so that removing a CRD
//! withdraws no address. It goes when an object of its name exists again, or some time after any object of its kind
//! does.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;

use super::object::{Kind, Object};
use super::pools::intended_annotation;
use vipcast_base::time::Instant;
use vipcast_integrations::kube::WatchUpdate;

/// How long orphans stay after an object of their kind exists again: the time to restore the rest of a backup.
const RESTORE_PERIOD: Duration = Duration::from_secs(60);

/// The objects of all watched kinds, as the watches last reported them.
#[derive(Default)]
pub struct Store {
    kinds: BTreeMap<Kind, Collection>,
}

/// The objects of one kind, by name.
#[derive(Default)]
struct Collection {
    /// The objects that exist in the API.
    live: BTreeMap<String, Object>,
    /// Objects that are gone, but still apply.
    orphans: BTreeMap<String, Object>,
    /// When the orphans are dropped. `None` until a restore has begun.
    orphans_until: Option<Instant>,
}

/// What a watch update did.
#[derive(Default)]
pub struct UpdateEffect {
    /// Whether anything that translation reads has changed.
    pub(super) is_changed: bool,
    /// The objects that are gone. The caller decides which of them stay as orphans.
    pub(super) deleted: Vec<Object>,
}

impl Store {
    /// Applies an update. A change of the status alone is no change.
    pub fn apply(&mut self, kind: Kind, update: WatchUpdate<Object>) -> UpdateEffect {
        let collection = self.kinds.entry(kind).or_default();
        let mut effect = UpdateEffect::default();
        let current_objects = match update {
            WatchUpdate::Listed { items, .. } => {
                // A list is complete, so whatever it lacks was deleted while no watch was open.
                let names: BTreeSet<&str> = items.iter().map(Object::name).collect();
                let missing = collection.live.extract_if(.., |name, _| !names.contains(name.as_str()));
                effect.deleted.extend(missing.map(|(_, object)| object));
                items
            }
            WatchUpdate::Added(object) | WatchUpdate::Modified(object) => vec![object],
            WatchUpdate::Deleted(object) => {
                let removed_object = collection.live.remove(object.name());
                effect.deleted.extend(removed_object);
                Vec::new()
            }
        };

        effect.is_changed = !effect.deleted.is_empty();
        for mut object in current_objects {
            // Translation reads none of these, so they must not count as a change.
            object.status = Value::Null;
            object.metadata.resource_version = None;
            let annotations = object.metadata.annotations.get_or_insert_default();
            annotations.retain(|key, _| kind == Kind::Pool && intended_annotation(key).is_some());
            collection.orphans.remove(object.name());
            if collection.live.get(object.name()) != Some(&object) {
                effect.is_changed = true;
            }
            collection.live.insert(object.name().to_owned(), object);
        }
        effect
    }

    /// Keeps a deleted object in effect, unless it has been recreated.
    pub(super) fn keep(&mut self, kind: Kind, object: Object) {
        let collection = self.kinds.entry(kind).or_default();
        if !collection.live.contains_key(object.name()) {
            collection.orphans.insert(object.name().to_owned(), object);
        }
    }

    /// Drops the orphans whose time is up, and returns whether there were any. Call it after each change.
    pub(super) fn expire(&mut self, now: Instant) -> bool {
        let mut is_changed = false;
        for Collection { live, orphans, orphans_until } in self.kinds.values_mut() {
            // Orphans do not expire until a restore has begun, which the first live object of their kind shows.
            if orphans.is_empty() || live.is_empty() {
                *orphans_until = None;
                continue;
            }
            let until = *orphans_until.get_or_insert(now + RESTORE_PERIOD);
            if until <= now {
                orphans.clear();
                *orphans_until = None;
                is_changed = true;
            }
        }
        is_changed
    }

    pub(super) fn next_expiry(&self) -> Option<Instant> {
        self.kinds.values().filter_map(|collection| collection.orphans_until).min()
    }

    /// The objects, the oldest first and orphans last.
    pub fn objects(&self, kind: Kind) -> Vec<&Object> {
        let Some(collection) = self.kinds.get(&kind) else { return Vec::new() };
        let mut objects: Vec<&Object> = collection.live.values().collect();
        objects.sort_by_key(|object| object.metadata.creation_timestamp.clone());
        objects.extend(collection.orphans.values());
        objects
    }

    pub(super) fn is_orphan(&self, kind: Kind, name: &str) -> bool {
        self.kinds.get(&kind).is_some_and(|collection| collection.orphans.contains_key(name))
    }

    pub(super) fn get(&self, kind: Kind, name: &str) -> Option<&Object> {
        let collection = self.kinds.get(&kind)?;
        collection.live.get(name).or_else(|| collection.orphans.get(name))
    }
}
