//! Caches DNS answers for their TTL. Failures are not cached, so a new record is found at the next lookup.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use super::Answer;
use crate::base::time::Instant;

/// Bounds how long two nodes can disagree about a VIP whose record has changed.
const MAX_TTL: Duration = Duration::from_secs(30);

/// Addresses and their expiry, by name. It is shared by all name servers, so a hit never waits for a dead one.
pub(super) struct Cache(Mutex<BTreeMap<String, Entry>>);

struct Entry {
    addresses: Vec<IpAddr>,
    expiry: Instant,
}

impl Cache {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    pub(super) fn get(&self, name: &str, now: Instant) -> Option<Vec<IpAddr>> {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.retain(|_, entry| now < entry.expiry);
        entries.get(name).map(|entry| entry.addresses.clone())
    }

    pub(super) fn insert(&self, name: &str, answer: &Answer, now: Instant) {
        let entry = Entry { addresses: answer.addresses.clone(), expiry: now + answer.ttl.min(MAX_TTL) };
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned(), entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_expires_after_its_ttl_or_the_maximum() {
        let at = |seconds| Instant::from_boot(Duration::from_secs(seconds));
        for (ttl, expiry) in [(0, 0), (7, 7), (3600, 30)] {
            let cache = Cache::new();
            let answer = Answer { addresses: vec![[10, 0, 0, 1].into()], ttl: Duration::from_secs(ttl) };
            cache.insert("api", &answer, at(0));
            assert_eq!((0..100).find(|second| cache.get("api", at(*second)).is_none()), Some(expiry));
        }
    }
}
