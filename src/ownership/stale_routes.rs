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
    use std::net::SocketAddr;
    use std::pin::pin;

    use futures::future::poll_immediate;

    use super::*;
    use vipcast_base::vip::{NodeHealth, Retention};
    use vipcast_host::namespace::expect;
    use vipcast_host::net::Link;
    use vipcast_protocols::bgp::fsm::{Negotiated, StateName};
    use vipcast_settings::testing::config;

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

    /// One established session with each of these hold times.
    fn sessions(hold_seconds: &[u64]) -> BTreeMap<PeerKey, PeerStatus> {
        let session = |(port, seconds): (u16, &u64)| {
            let negotiated = Negotiated {
                hold_time: Some(Duration::from_secs(*seconds)),
                patience: None,
                rejected_hold_time: None,
                keepalive: None,
                families: Default::default(),
                extended_next_hop: false,
                session: Default::default(),
            };
            let idle = PeerStatus::unknown(now(), false);
            let status = PeerStatus { state: StateName::Established, negotiated: Some(negotiated), ..idle };
            (SocketAddr::from(([192, 0, 2, 1], port)).into(), status)
        };
        (1..).zip(hold_seconds).map(session).collect()
    }

    #[tokio::test]
    async fn the_fence_follows_the_longest_hold_time_and_never_shrinks() {
        let peers = Sender::default();
        let bound = Sender::new(Duration::from_secs(1));
        let mut task = pin!(follow_stale_bound(peers.subscribe(), bound.clone()));
        for (hold_seconds, expected) in [(&[][..], 1), (&[9, 400], 800), (&[9], 800), (&[], 800), (&[500], 1000)] {
            peers.send(sessions(hold_seconds));
            assert_eq!(poll_immediate(&mut task).await, None);
            assert_eq!(bound.get().as_secs(), expected, "{hold_seconds:?}");
        }
    }

    #[tokio::test]
    async fn retention_and_sync_follow_the_sessions_the_links_and_the_health_of_each_group() {
        let healthy = || Sender::new(Condition { health: NodeHealth::Healthy, ..Condition::default() });
        let [for_control_plane, for_services] = [healthy(), healthy()];
        let peers = Sender::default();
        let links = Sender::default();
        let inputs = Subscriptions {
            for_control_plane: for_control_plane.subscribe(),
            for_services: for_services.subscribe(),
            peers: peers.subscribe(),
            links: links.subscribe(),
            evidence: publish::constant(Evidence::default()),
        };
        let (facts_tx, mut facts) = publish::channel(Facts::default());
        let mut is_synced = watch(&config(&[], &[]), inputs, facts_tx);
        let mut expect_policy = async |control_plane, services, subnets| {
            let policy = RetentionPolicy { control_plane, services, subnets };
            expect("the policy", facts.wait_for(|facts| facts.retention == policy)).await.unwrap()
        };
        expect_policy(Retention::Brief, Retention::Brief, Vec::new()).await;
        assert!(!*is_synced.get());

        peers.send(sessions(&[9, 90]));
        expect("the sync", is_synced.wait_for(|is_synced| *is_synced)).await.unwrap();
        peers.send(sessions(&[9]));
        for_control_plane.update(|condition| condition.health = NodeHealth::Unhealthy);
        expect_policy(Retention::Off, Retention::Brief, Vec::new()).await;
        for_services.update(|condition| condition.health = NodeHealth::Drained);
        expect_policy(Retention::Off, Retention::Off, Vec::new()).await;
        let subnet = "192.0.2.9/24".parse().unwrap();
        links.send([(2, Link::new("eth0", true, &[subnet]))].into());
        let facts = expect_policy(Retention::Off, Retention::Off, vec![subnet]).await;
        assert_eq!(facts.longest_hold_time, Some(HoldTime::Limited(Duration::from_secs(90))));
    }

    #[test]
    fn no_address_is_retained_where_it_would_answer_arp() {
        let is_enabled = |arp| retention::is_enabled(&config(&[("arp", arp), ("interface", "eth0")], &[]));
        assert_eq!(["false", "true"].map(is_enabled), [true, false]);
    }
}
