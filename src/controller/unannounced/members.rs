//! Finds out whether a node runs vipcast. Each process renews a member Lease that is named after its node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;

use crate::base::clock::{now, wall};
use crate::base::time::Instant;
use crate::controller::events::notices::REPEAT_INTERVAL;
use crate::ownership::election::store::LeaseStore;
use crate::ownership::placement::records::Records;

/// A member Lease of this age has no running writer, even if the clocks differ by minutes.
const ABANDONED_AFTER: Duration = Duration::from_secs(600);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether a node runs vipcast, according to its member Lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    Present,
    Missing,
    /// The Lease cannot be read.
    Unknown,
}

impl Presence {
    /// `now` is the time since 1970.
    fn of(lease: Option<&Lease>, now: Duration) -> Self {
        let Some(lease) = lease else { return Self::Missing };
        let Some(renewed) = lease.spec.as_ref().and_then(|spec| spec.renew_time.as_ref()) else { return Self::Unknown };
        let renewed = Duration::from_secs(renewed.0.as_second().try_into().unwrap_or_default());
        if now < renewed + ABANDONED_AFTER { Self::Present } else { Self::Missing }
    }
}

struct CachedPresence {
    presence: Presence,
    /// When the Lease has to be read again.
    until: Instant,
}

/// Reads member Leases, and remembers the results.
pub(in crate::controller) struct Members {
    store: Box<dyn LeaseStore>,
    records: Records,
    /// The last result of each node that was not missing.
    cache: BTreeMap<String, CachedPresence>,
    /// The nodes that the current check has found missing.
    missing: BTreeSet<String>,
}

impl Members {
    pub(in crate::controller) const fn new(store: Box<dyn LeaseStore>, records: Records) -> Self {
        Self { store, records, cache: BTreeMap::new(), missing: BTreeSet::new() }
    }

    pub(super) async fn are_all_missing(&mut self, nodes: &BTreeSet<String>) -> bool {
        for node in nodes {
            if self.presence(node).await != Presence::Missing {
                return false;
            }
        }
        true
    }

    /// Reads the member Lease of a node, unless its result is cached.
    pub(super) async fn presence(&mut self, node: &str) -> Presence {
        if let Some(cached) = self.cache.get(node) {
            return cached.presence;
        }
        if self.missing.contains(node) {
            return Presence::Missing;
        }

        let lease = self.store.get(self.records.member(node), REQUEST_TIMEOUT).await;
        let presence = lease.map_or(Presence::Unknown, |lease| Presence::of(lease.as_ref(), wall()));
        if presence == Presence::Missing {
            self.missing.insert(node.to_owned());
        } else {
            self.cache.insert(node.to_owned(), CachedPresence { presence, until: now() + REPEAT_INTERVAL });
        }
        presence
    }

    /// Forgets the results that the next check has to read again.
    pub(super) fn expire(&mut self) {
        self.missing.clear();
        self.cache.retain(|_, cached| now() < cached.until);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_missing_if_its_lease_is_absent_or_abandoned() {
        let lease: Lease =
            serde_json::from_str(r#"{"metadata": {}, "spec": {"renewTime": "1970-01-01T00:01:00.000000Z"}}"#).unwrap();
        let renewed = Duration::from_secs(60);
        assert_eq!(Presence::of(None, renewed), Presence::Missing);
        assert_eq!(Presence::of(Some(&lease), renewed), Presence::Present);
        assert_eq!(Presence::of(Some(&lease), renewed + ABANDONED_AFTER), Presence::Missing);
    }
}
