//! Configures the BGP speaker and checks negotiated hold times against the lease duration.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use crate::base::clock::now;
use crate::base::publish;
use crate::base::tasks::Tasks;
use crate::base::time::LogThrottle;
use crate::host::net::{LinkWatch, Links};
use crate::protocols::bgp::{HostAddresses, PeerKey, PeerSettings, PeerStatus, SpeakerConfig};
use crate::settings::{Config, LeaseConfig, ROUTER_SLACK};

/// The pause after the kernel did not list the links.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum hold time, in seconds (RFC 4271 §4.2).
const MIN_HOLD_TIME: u64 = 3;

/// The speaker's configuration.
pub(crate) fn settings(config: &Config, router_id: Ipv4Addr) -> SpeakerConfig {
    let vips = config.vip_addresses();
    let peer = |peer: &PeerSettings| PeerSettings { avoid_source: vips.clone(), ..peer.clone() };
    SpeakerConfig {
        local_as: config.bgp.local_as,
        router_id,
        hold_time: config.bgp.hold_time,
        keepalive: config.bgp.keepalive,
        listen_port: config.bgp.listen_port,
        peers: config.bgp.peers.iter().map(peer).collect(),
    }
}

/// Starts the link watch, retrying until it succeeds, and publishes the host's addresses for the speaker.
pub(crate) async fn watch_links(tasks: &mut Tasks) -> (watch::Receiver<Links>, watch::Receiver<HostAddresses>) {
    let mut log_throttle = LogThrottle::default();
    let (watch, all) = loop {
        match LinkWatch::new().await {
            Ok(started) => break started,
            Err(error) if log_throttle.should_log(now(), &error.to_string()) => {
                tracing::warn!(reason = %error, event = "link_watch_failed", "failed to list network interfaces; retrying every second");
            }
            Err(_) => {}
        }
        sleep(RETRY_INTERVAL).await;
    };
    tasks.spawn("link watch", watch.run());

    let mut links = all.clone();
    let (sender, addresses) = watch::channel(host_addresses(&links.borrow_and_update()));
    tasks.spawn("address watch", async move {
        while links.changed().await.is_ok() {
            let current = host_addresses(&links.borrow_and_update());
            publish::set(&sender, current);
        }
    });
    (all, addresses)
}

fn host_addresses(links: &Links) -> HostAddresses {
    links.values().map(|link| (link.name.clone(), link.addresses())).collect()
}

/// Logs once per peer if its hold time outlasts the lease, so that failover depends on the router comparing MED.
///
/// With the default lease that is true of every hold time, so it is a warning only if routes never expire (hold time 0).
pub(crate) fn warn_of_long_holds(
    status: watch::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    lease: LeaseConfig,
    config: &Config,
) -> impl Future<Output = ()> + Send + use<> {
    let has_path_fence = config.bgp.as_path_fence.is_some();
    warn_of_holds(status, move |hold_time| {
        // With the AS-path fence, failover does not depend on MED.
        if has_path_fence && hold_time.is_some() {
            return None;
        }
        hold_time_warning(hold_time, &lease)
    })
}

async fn warn_of_holds(
    mut status: watch::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    warning: impl Fn(Option<Duration>) -> Option<String> + Send,
) {
    let mut warned: BTreeSet<PeerKey> = BTreeSet::new();
    loop {
        warned.retain(|peer| status.borrow().contains_key(peer));
        let hold_times = hold_times(&status.borrow_and_update());
        for (peer, hold_time) in hold_times {
            let Some(text) = warning(hold_time) else { continue };
            if !warned.insert(peer.clone()) {
                continue;
            }
            if hold_time.is_some() {
                tracing::info!(%peer, event = "hold_time_long", "{text}");
            } else {
                tracing::warn!(%peer, event = "hold_time_long", "{text}");
            }
        }
        if status.changed().await.is_err() {
            return;
        }
    }
}

/// The negotiated hold time of each established session.
fn hold_times(statuses: &BTreeMap<PeerKey, PeerStatus>) -> BTreeMap<PeerKey, Option<Duration>> {
    statuses.iter().filter_map(|(peer, status)| Some((peer.clone(), status.session()?.hold_time))).collect()
}

/// Explains why routes can outlast the lease with this hold time, if they can.
fn hold_time_warning(hold_time: Option<Duration>, lease: &LeaseConfig) -> Option<String> {
    let takeover = lease.duration.saturating_sub(lease.retry_period);
    let Some(hold) = hold_time else {
        return Some(
            "hold time 0 was negotiated, so this router never removes the route of an unreachable leader and \
             failover depends on MED; set a hold time of at least 3 s on both sides"
                .to_owned(),
        );
    };
    let bound = hold * ROUTER_SLACK;
    if bound <= takeover {
        return None;
    }

    let fitting = (takeover / ROUTER_SLACK).as_secs();
    let remedy = match fitting {
        0..MIN_HOLD_TIME => "increase --leaseDuration (vip_leaseduration)".to_owned(),
        _ => format!("set --bgpHoldTimer (bgp_hold_time) to {fitting} or less"),
    };
    Some(format!(
        "this router keeps the route of an unreachable leader for {} to {} s (hold time {} s), but another node \
             can take the lease after {} s, so failover depends on MED; {remedy} if this router does not compare MED",
        hold.as_secs(),
        bound.as_secs(),
        hold.as_secs(),
        takeover.as_secs(),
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
        let long = LeaseConfig { duration: Duration::from_secs(15), ..lease() };
        assert_eq!(hold_time_warning(Some(Duration::from_secs(7)), &long), None);
        assert_eq!(
            hold_time_warning(Some(Duration::from_secs(9)), &long).as_deref(),
            Some(
                "this router keeps the route of an unreachable leader for 9 to 18 s (hold time 9 s), but another node \
             can take the lease after 14 s, so failover depends on MED; set --bgpHoldTimer (bgp_hold_time) to 7 or less \
             if this router does not compare MED"
            )
        );
        let short = hold_time_warning(Some(Duration::from_secs(3)), &lease());
        assert!(short.is_some_and(|text| text.contains("increase --leaseDuration (vip_leaseduration)")));
        assert!(hold_time_warning(None, &lease()).is_some_and(|text| text.starts_with("hold time 0")));
    }
}
