//! Tracks which nodes at the other end of the tunnel have gone silent. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipcast_base::time::Instant;

/// How often the tunnel is probed.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Long enough for a few lost probes, and for the other node to learn of a new owner.
const SILENCE_LIMIT: Duration = Duration::from_secs(5);

/// Remembers when the tunnel packets of each peer last arrived. A peer is *silent* after [`SILENCE_LIMIT`] without any.
#[derive(Debug, Default)]
pub(super) struct Reachability {
    /// When each peer's packets last arrived, or else when it became a peer.
    last_received: BTreeMap<String, Instant>,
}

impl Reachability {
    /// Records a round of probes, which tells for every current peer whether its packets arrive.
    pub(super) fn record(&mut self, now: Instant, results: BTreeMap<String, bool>) {
        let previous = std::mem::take(&mut self.last_received);
        for (node, is_receiving) in results {
            let last_received = match previous.get(&node) {
                Some(&earlier) if !is_receiving => earlier,
                // A new peer gets the whole limit to answer.
                Some(_) | None => now,
            };
            self.last_received.insert(node, last_received);
        }
    }

    pub(super) fn silent_nodes(&self, now: Instant) -> BTreeSet<String> {
        let silent_peers = self.last_received.iter().filter(|(_, last)| now.saturating_since(**last) >= SILENCE_LIMIT);
        silent_peers.map(|(node, _)| node.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_silent_after_the_limit_until_it_answers_or_leaves() {
        let mut reachability = Reachability::default();
        let mut round = |seconds, results: &[(&str, bool)]| {
            let now = Instant::from_boot(Duration::from_secs(seconds));
            reachability.record(now, results.iter().map(|(node, result)| ((*node).to_owned(), *result)).collect());
            Vec::from_iter(reachability.silent_nodes(now)).join(" ")
        };
        assert_eq!(round(10, &[("n2", false), ("n3", false)]), "");
        assert_eq!(round(14, &[("n2", false), ("n3", true)]), "");
        assert_eq!(round(15, &[("n2", false), ("n3", false)]), "n2");
        assert_eq!(round(19, &[("n2", false), ("n3", false)]), "n2 n3");
        assert_eq!(round(20, &[("n2", true)]), "");
        assert_eq!(round(21, &[("n2", false), ("n3", false)]), "");
    }
}
