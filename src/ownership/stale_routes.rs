//! How long routers may keep this node's routes after it fails. A successor's routes must beat them for that long.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::publish::{Receiver, Sender};
use crate::protocols::bgp::{PeerKey, PeerStatus};
use crate::settings::ROUTER_SLACK;

/// The longest time that the Lease's `vipcast.io/stale` annotation can hold.
const FOREVER: Duration = Duration::from_secs(u32::MAX as u64);

/// How long a router may keep a failed peer's routes: the hold time, with slack for routers that act late. Without a
/// hold time, that is effectively forever.
pub(crate) fn stale_bound(hold_time: Option<Duration>) -> Duration {
    match hold_time {
        Some(hold_time) if !hold_time.is_zero() => hold_time * ROUTER_SLACK,
        Some(_) | None => FOREVER,
    }
}

/// Publishes the longest bound of all sessions that have been established.
pub(crate) async fn follow_stale_bound(mut peers: Receiver<BTreeMap<PeerKey, PeerStatus>>, bound: Sender<Duration>) {
    let mut longest = None;
    loop {
        let current = longest_bound(&peers.get_and_update());
        // The bound never shrinks, because a router may still have routes from a session that has ended.
        longest = longest.max(current);
        if let Some(longest) = longest {
            bound.set(longest);
        }
        if peers.changed().await.is_err() {
            return;
        }
    }
}

fn longest_bound(peers: &BTreeMap<PeerKey, PeerStatus>) -> Option<Duration> {
    let sessions = peers.values().filter_map(PeerStatus::session);
    sessions.map(|session| stale_bound(session.hold_time)).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stale_bound_is_twice_the_hold_time_or_unlimited() {
        let bounds = [Some(9), Some(0), None].map(|hold| stale_bound(hold.map(Duration::from_secs)).as_secs());
        assert_eq!(bounds, [18, u64::from(u32::MAX), u64::from(u32::MAX)]);
    }
}
