//! How long routers may keep this node's routes after it fails, and when they are known to have dropped them. A
//! successor's routes must beat them until then.

pub mod retention;
pub mod sync;

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;

use self::sync::{Reachability, RouterSync};
use vipcast_base::peer::HoldTime;
use vipcast_base::vip::{Condition, Facts, RetentionPolicy};
use vipcast_host::net::Links;
use vipcast_ownership_core::liveness::Evidence;
use vipcast_ownership_core::session::STALE_ROUTE_LIFETIME;
use vipcast_protocols::bgp::{PeerKey, PeerStatus};
use vipcast_runtime::clock::now;
use vipcast_runtime::publish::{self, Receiver, Sender};
use vipcast_settings::{Config, ROUTER_SLACK};

/// The longest time that the Lease's `vipcast.io/stale` annotation can hold.
const FOREVER: Duration = Duration::from_secs(u32::MAX as u64);

/// How long a router may keep a failed peer's routes: the hold time, with slack for routers that act late. Without a
/// hold time, that is effectively forever.
pub fn stale_bound(hold_time: Option<Duration>) -> Duration {
    match hold_time {
        Some(hold_time) if !hold_time.is_zero() => hold_time * ROUTER_SLACK,
        Some(_) | None => FOREVER,
    }
}

/// How long a fence has to beat such a route. It may have passed routers whose timers are unknown.
pub fn fence_bound(hold_time: Option<Duration>) -> Duration {
    stale_bound(hold_time).max(STALE_ROUTE_LIFETIME)
}

/// The node's state that [`watch`] follows.
pub struct Subscriptions {
    pub for_control_plane: Receiver<Condition>,
    pub for_services: Receiver<Condition>,
    pub peers: Receiver<BTreeMap<PeerKey, PeerStatus>>,
    pub links: Receiver<Links>,
    pub evidence: Receiver<Evidence>,
}

/// Keeps [`Facts::retention`] and [`Facts::longest_hold_time`] up to date. Returns whether this node's routers have just
/// the routes that it currently advertises, which is never so without BGP.
pub fn watch(config: &Config, mut inputs: Subscriptions, facts: Sender<Facts>) -> Receiver<bool> {
    if !config.bgp.is_on {
        return publish::constant(false);
    }

    let retains_addresses = retention::is_enabled(config);
    let mut sync = RouterSync::new(now(), config.bgp.hold_time);
    let subnets = retention::subnets(&inputs.links.get_and_update());
    let mut policy = RetentionPolicy { subnets, ..RetentionPolicy::default() };
    let (is_synced, receiver) = publish::channel(false);
    tokio::spawn(async move {
        let mut has_speaker = true;
        loop {
            let now = now();
            let peers = inputs.peers.get_and_update();
            sync.update(now, &peers, Reachability::of(&inputs.evidence.get_and_update()));
            // The speaker stops before the process does, and the last value then stays in force.
            if has_speaker {
                is_synced.set(sync.is_synced(now));
            }

            policy.control_plane = sync.retention(now, inputs.for_control_plane.get_and_update().health);
            policy.services = sync.retention(now, inputs.for_services.get_and_update().health);
            if retains_addresses && facts.get().retention != policy {
                facts.update(|facts| facts.retention = policy.clone());
            }

            let hold_time = hold_times(&peers).max();
            if hold_time > facts.get().longest_hold_time {
                facts.update(|facts| facts.longest_hold_time = hold_time);
            }

            // This timer needs no descriptor, but stops during a suspend. Being synced late is safe, and a retained
            // address has a lifetime.
            let delay = sync.deadline(now).map(|deadline| deadline.saturating_since(now));
            tokio::select! {
                result = inputs.peers.changed(), if has_speaker => has_speaker = result.is_ok(),
                Ok(()) = inputs.evidence.changed() => {}
                Ok(()) = inputs.for_control_plane.changed() => {}
                Ok(()) = inputs.for_services.changed() => {}
                Ok(()) = inputs.links.changed() => policy.subnets = retention::subnets(&inputs.links.get_and_update()),
                () = sleep(delay.unwrap_or_default()), if delay.is_some() => {}
                else => return,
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

fn hold_times(peers: &BTreeMap<PeerKey, PeerStatus>) -> impl Iterator<Item = HoldTime> {
    let sessions = peers.values().filter_map(PeerStatus::session);
    sessions.map(|session| session.hold_time.map_or(HoldTime::Unlimited, HoldTime::Limited))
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
