//! Counts the established BGP sessions whose router has fallen silent.
//!
//! When a router hangs or loses power, the nodes' hold timers expire up to a keepalive interval apart. A node that has
//! not noticed yet must not look like a better leader than one that has.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;

use crate::base::clock::now;
use crate::base::publish;
use crate::base::time::Instant;
use crate::protocols::bgp::{PeerKey, PeerStatus};

/// How often a silent session is checked, because a received message causes no event.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// When the router has missed two KEEPALIVEs. No other node's hold timer expires earlier.
fn silent_at(status: &PeerStatus) -> Option<Instant> {
    let hold_time = status.session()?.hold_time?;
    let last_message = status.traffic.counts().last_received_at?;
    // Routers send a KEEPALIVE every third of the hold time.
    Some(last_message + hold_time * 2 / 3)
}

/// Publishes the number of silent sessions.
pub(super) async fn publish_count(
    mut peers: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    silent: publish::Sender<usize>,
) {
    loop {
        let deadlines: Vec<Instant> = peers.get_and_update().values().filter_map(silent_at).collect();
        let at = now();
        let silent_sessions = deadlines.iter().filter(|deadline| **deadline <= at).count();
        silent.set(silent_sessions);

        // Wake when the next session would fall silent, or when a silent one may have recovered.
        let waits = deadlines.into_iter().map(|deadline| if deadline <= at { RECHECK_INTERVAL } else { deadline - at });
        let wait = waits.min();
        tokio::select! {
            result = peers.changed() => if result.is_err() { return },
            () = sleep(wait.unwrap_or_default()), if wait.is_some() => {}
        }
    }
}
