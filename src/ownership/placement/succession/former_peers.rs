//! Remembers the processes that have just left this node's watch, because one of the two has changed its cell.
//!
//! An owner that changes its cell depends on its old successors until its next write is confirmed. They must therefore
//! go on acknowledging its heartbeats.

use std::collections::BTreeMap;

use crate::base::time::Instant;
use crate::ownership::liveness::{Contact, Key};

#[derive(Clone, Debug, Default)]
pub(crate) struct FormerPeers {
    /// The processes that the watch showed at the last update.
    current: BTreeMap<Key, Contact>,
    /// Each with the time at which it is forgotten.
    former: BTreeMap<Key, (Contact, Instant)>,
}

impl FormerPeers {
    /// Applies the processes that are watched now. The others are remembered until `until`.
    pub(crate) fn update<'a>(&mut self, now: Instant, until: Instant, peers: impl Iterator<Item = &'a Contact>) {
        let current = peers.map(|contact| (contact.key, contact.clone())).collect();
        let before = std::mem::replace(&mut self.current, current);
        self.former.extend(before.into_iter().map(|(key, contact)| (key, (contact, until))));
        self.former.retain(|key, (_, until)| now < *until && !self.current.contains_key(key));
    }

    /// The processes that have left the watch and are not forgotten yet.
    pub(crate) fn contacts(&self) -> impl Iterator<Item = &Contact> {
        self.former.values().map(|(contact, _)| contact)
    }
}
