//! Compares the negotiated hold times with the lease duration.
//!
//! A router keeps the route of an unreachable leader until its hold timer expires. If another node can take the lease
//! before that, the router has both routes, and only their attributes make it choose the new one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::publish;
use crate::protocols::bgp::{PeerKey, PeerStatus};
use crate::settings::{Config, LeaseConfig, ROUTER_SLACK};

/// The minimum hold time, in seconds (RFC 4271 §4.2).
const MIN_HOLD_TIME: u64 = 3;

/// Logs once per peer if its hold time outlasts the lease, so that failover depends on the router comparing MED.
///
/// With the default lease that is true of every hold time, so it is a warning only if routes never expire
/// (hold time 0).
pub(crate) fn warn_of_long_holds(
    mut status: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    lease: LeaseConfig,
    config: &Config,
) -> impl Future<Output = ()> + Send + use<> {
    let has_path_fence = config.bgp.as_path_fence.is_some();
    async move {
        let mut reported_peers: BTreeSet<PeerKey> = BTreeSet::new();
        loop {
            let hold_times = hold_times(&status.get_and_update());
            // A peer that is removed and added again is reported again.
            reported_peers.retain(|peer| status.get().contains_key(peer));
            for (peer, hold_time) in hold_times {
                // With the AS-path fence, a new leader's route has a shorter AS path, so failover does not depend on MED.
                // Routes that never expire are reported regardless.
                let do_routes_expire = hold_time.is_some();
                let is_fenced = has_path_fence && do_routes_expire;
                if is_fenced || reported_peers.contains(&peer) {
                    continue;
                }
                let Some(text) = hold_time_warning(hold_time, &lease) else { continue };
                if do_routes_expire {
                    tracing::info!(%peer, event = "hold_time_long", "{text}");
                } else {
                    tracing::warn!(%peer, event = "hold_time_long", "{text}");
                }
                reported_peers.insert(peer);
            }

            if status.changed().await.is_err() {
                return;
            }
        }
    }
}

/// The negotiated hold time of each established session. `None` stands for 0, which never expires.
fn hold_times(statuses: &BTreeMap<PeerKey, PeerStatus>) -> BTreeMap<PeerKey, Option<Duration>> {
    statuses.iter().filter_map(|(peer, status)| Some((peer.clone(), status.session()?.hold_time))).collect()
}

/// Explains why routes can outlast the lease with this hold time, if they can.
fn hold_time_warning(hold_time: Option<Duration>, lease: &LeaseConfig) -> Option<String> {
    // A leader may fail just before a renewal, when one retry period of its lease has passed.
    let earliest_takeover = lease.duration.saturating_sub(lease.retry_period);
    let Some(hold) = hold_time else {
        return Some(
            "hold time 0 was negotiated, so this router never removes the route of an unreachable leader and \
             failover depends on MED; set a hold time of at least 3 s on both sides"
                .to_owned(),
        );
    };
    // Some routers take a multiple of the hold time to remove the routes.
    let max_route_lifetime = hold * ROUTER_SLACK;
    if max_route_lifetime <= earliest_takeover {
        return None;
    }

    let max_hold_seconds = (earliest_takeover / ROUTER_SLACK).as_secs();
    let remedy = if max_hold_seconds < MIN_HOLD_TIME {
        "increase --leaseDuration (vip_leaseduration)".to_owned()
    } else {
        format!("set --bgpHoldTimer (bgp_hold_time) to {max_hold_seconds} or less")
    };
    Some(format!(
        "this router keeps the route of an unreachable leader for {} to {} s (hold time {} s), but another node \
             can take the lease after {} s, so failover depends on MED; {remedy} if this router does not compare MED",
        hold.as_secs(),
        max_route_lifetime.as_secs(),
        hold.as_secs(),
        earliest_takeover.as_secs(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease() -> LeaseConfig {
        LeaseConfig {
            name: "plndr-cp-lock".to_owned(),
            namespace: "kube-system".to_owned(),
            duration: Duration::from_secs(5),
            renew_deadline: Duration::from_secs(3),
            retry_period: Duration::from_secs(1),
        }
    }

    #[test]
    fn a_hold_time_that_outlasts_the_lease_is_reported_with_a_remedy() {
        let long_lease = LeaseConfig { duration: Duration::from_secs(15), ..lease() };
        assert_eq!(hold_time_warning(Some(Duration::from_secs(7)), &long_lease), None);
        assert_eq!(
            hold_time_warning(Some(Duration::from_secs(9)), &long_lease).as_deref(),
            Some(
                "this router keeps the route of an unreachable leader for 9 to 18 s (hold time 9 s), but another node \
             can take the lease after 14 s, so failover depends on MED; set --bgpHoldTimer (bgp_hold_time) to 7 or less \
             if this router does not compare MED"
            )
        );
        let short_lease_warning = hold_time_warning(Some(Duration::from_secs(3)), &lease());
        assert!(short_lease_warning.is_some_and(|text| text.contains("increase --leaseDuration (vip_leaseduration)")));
        assert!(hold_time_warning(None, &lease()).is_some_and(|text| text.starts_with("hold time 0")));
    }
}
