//! Remembers the processes that have just left this node's watch, because one of the two has changed its cell.
//!
//! In a large cluster a node watches only its *cell*, a small group of members that acknowledge each other's
//! heartbeats. An owner that changes its cell depends on its old successors until its next write is confirmed. They
//! must therefore go on acknowledging its heartbeats.

use std::collections::BTreeMap;

use crate::liveness::{Contact, Key};
use vipcast_base::time::Instant;

/// A process that has left the watch.
#[derive(Clone, Debug)]
struct FormerPeer {
    contact: Contact,
    /// When its heartbeats are no longer acknowledged.
    expires_at: Instant,
}

/// Compares successive states of the watch to find the processes that have left it.
#[derive(Clone, Debug, Default)]
pub(crate) struct FormerPeers {
    /// The processes that the watch showed at the last update.
    current: BTreeMap<Key, Contact>,
    former: BTreeMap<Key, FormerPeer>,
}

impl FormerPeers {
    /// Applies the processes that are watched now. The others are remembered until `until`.
    pub(crate) fn update<'a>(&mut self, now: Instant, until: Instant, peers: impl Iterator<Item = &'a Contact>) {
        let current_peers = peers.map(|contact| (contact.key, contact.clone())).collect();
        let previous_peers = std::mem::replace(&mut self.current, current_peers);
        // Every process of the last update is entered, and those that are still watched are removed again.
        for (key, contact) in previous_peers {
            self.former.insert(key, FormerPeer { contact, expires_at: until });
        }
        self.former.retain(|key, peer| now < peer.expires_at && !self.current.contains_key(key));
    }

    /// The processes that have left the watch and are not forgotten yet.
    pub(crate) fn contacts(&self) -> impl Iterator<Item = &Contact> {
        self.former.values().map(|peer| &peer.contact)
    }
}
