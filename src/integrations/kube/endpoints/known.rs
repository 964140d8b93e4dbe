//! The discovered API servers. Performs no I/O.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use vipcast_base::time::Instant;

/// How long a server stays known after it has left the `kubernetes` Service. Each server renews its entry in etcd every
/// 10 s with a TTL of 15 s, so an etcd outage removes healthy servers, and they return one by one.
const RETENTION: Duration = Duration::from_secs(30);

/// The discovered servers, each with the time since which it has been missing, if it is.
#[derive(Debug, Default)]
pub(super) struct KnownServers(BTreeMap<SocketAddr, Option<Instant>>);

impl KnownServers {
    /// Applies the result of a discovery, and returns whether the addresses have changed.
    pub(super) fn update(&mut self, now: Instant, listed: &[SocketAddr]) -> bool {
        // The server that answered exists, so an empty list is wrong.
        if listed.is_empty() {
            return false;
        }

        let previous_addresses = self.addresses();
        for address in listed {
            self.0.insert(*address, None);
        }
        self.0.retain(|address, missing_since| {
            if listed.contains(address) {
                return true;
            }
            let missing_since = *missing_since.get_or_insert(now);
            now < missing_since + RETENTION
        });
        self.addresses() != previous_addresses
    }

    /// The known servers, sorted.
    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.0.keys().copied().collect()
    }

    /// Whether the last discovery lacked a known server.
    pub(super) fn has_missing(&self) -> bool {
        self.0.values().any(Option::is_some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_forgotten_only_after_it_has_been_missing_for_a_while() {
        let at = |seconds| Instant::from_boot(Duration::from_secs(seconds));
        let servers = ["10.0.0.1:6443", "10.0.0.2:6443"].map(|address| address.parse().unwrap());
        let mut known = KnownServers::default();
        assert!(known.update(at(0), &servers));

        // The second server returns in time, which ends its retention period.
        assert!(!known.update(at(10), &servers[..1]));
        assert!(!known.update(at(20), &servers));
        assert!(!known.has_missing());

        // It goes missing again at 30 s, and is forgotten 30 s later, but not on the evidence of an empty list.
        assert!(!known.update(at(30), &servers[..1]));
        assert!(!known.update(at(59), &servers[..1]));
        assert!(known.has_missing());
        assert!(!known.update(at(60), &[]));
        assert!(known.update(at(60), &servers[..1]));
        assert_eq!(known.addresses(), servers[..1]);
    }
}
