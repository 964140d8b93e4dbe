//! How long routers may keep this node's routes after it fails, and when they are known to have dropped them. A
//! successor's routes must beat them until then.

pub(crate) mod retention;
pub(crate) mod sync;

use std::collections::BTreeMap;
use std::time::Duration;

use self::sync::{Reachability, RouterSync};
use crate::base::clock::{now, sleep_until};
use crate::base::publish::{self, Receiver, Sender};
use crate::ownership::liveness::Liveness;
use crate::ownership::session::STALE_ROUTE_LIFETIME;
use crate::protocols::bgp::{PeerKey, PeerStatus};
use crate::settings::{Config, ROUTER_SLACK};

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

/// How long a fence has to beat such a route. It may have passed routers whose timers are unknown.
pub(crate) fn fence_bound(hold_time: Option<Duration>) -> Duration {
    stale_bound(hold_time).max(STALE_ROUTE_LIFETIME)
}

/// Follows whether this node's routers have just the routes that it currently advertises. Never without BGP.
pub(crate) fn watch_sync(
    config: &Config,
    mut peers: Receiver<BTreeMap<PeerKey, PeerStatus>>,
    liveness: &Liveness,
) -> Receiver<bool> {
    if !config.bgp.is_on {
        return publish::constant(false);
    }

    let mut sync = RouterSync::new(now(), config.bgp.hold_time);
    let mut evidence = liveness.evidence.clone();
    let (sender, receiver) = publish::channel(false);
    tokio::spawn(async move {
        loop {
            let now = now();
            sync.update(now, &peers.get_and_update(), Reachability::of(&evidence.get_and_update()));
            sender.set(sync.is_synced(now));

            let wake_at = sync.deadline(now);
            // The speaker stops before the process does, and the last value then stays in force.
            tokio::select! {
                result = peers.changed() => if result.is_err() { return },
                Ok(()) = evidence.changed() => {}
                () = sleep_until(wake_at.unwrap_or(now)), if wake_at.is_some() => {}
            }
        }
    });
    receiver
}

/// Publishes the longest fence bound of all sessions that have been established.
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
    sessions.map(|session| fence_bound(session.hold_time)).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stale_bound_is_twice_the_hold_time_or_unlimited() {
        let bounds = [Some(9), Some(0), None].map(|hold| stale_bound(hold.map(Duration::from_secs)).as_secs());
        assert_eq!(bounds, [18, u64::from(u32::MAX), u64::from(u32::MAX)]);
    }

    #[test]
    fn a_fence_outlasts_the_default_timers_of_other_routers() {
        let bounds = [9, 240, 400].map(|hold| fence_bound(Some(Duration::from_secs(hold))).as_secs());
        assert_eq!(bounds, [600, 600, 800]);
    }
}
