//! Configures the BGP speaker and checks negotiated hold times against the lease duration.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use tokio::time::sleep;

use crate::base::clock::now;
use crate::base::peer::DeclaredPeer;
use crate::base::publish;
use crate::base::tasks::Tasks;
use crate::base::time::LogThrottle;
use crate::host::net::{LinkWatch, Links};
use crate::protocols::bgp::{HostAddresses, PeerKey, PeerSettings, PeerStatus, SpeakerConfig, SpeakerHandle};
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

/// Passes the declared peers to the speaker. `vips` are those of the control plane, which no session may use as source.
pub(crate) async fn follow_declared_peers(
    mut declared: publish::Receiver<Vec<DeclaredPeer>>,
    mut vips: publish::Receiver<Vec<IpAddr>>,
    speaker: SpeakerHandle,
) -> Infallible {
    loop {
        let vips_now = vips.get_and_update();
        let mut peers = declared.get_and_update().to_vec();
        for peer in &mut peers {
            peer.settings.avoid_source = vips_now.to_vec();
        }
        // The speaker stops before the process does.
        if speaker.declare(peers).await.is_err() {
            return std::future::pending().await;
        }
        tokio::select! {
            Ok(()) = declared.changed() => {}
            Ok(()) = vips.changed() => {}
            else => std::future::pending().await,
        }
    }
}

/// Starts the link watch, retrying until it succeeds, and publishes the host's addresses for the speaker.
pub(crate) async fn watch_links(tasks: &mut Tasks) -> (publish::Receiver<Links>, publish::Receiver<HostAddresses>) {
    let mut log_throttle = LogThrottle::default();
    let (watch, all) = loop {
        match LinkWatch::new().await {
            Ok(started) => break started,
            Err(error) if log_throttle.should_log(now(), &error.to_string()) => {
                tracing::warn!(
                    reason = %error,
                    event = "link_watch_failed",
                    "failed to list network interfaces; retrying every second"
                );
            }
            Err(_) => {}
        }
        sleep(RETRY_INTERVAL).await;
    };
    tasks.spawn("link watch", watch.run());

    let mut links = all.clone();
    let (sender, addresses) = publish::channel(host_addresses(&links.get_and_update()));
    tasks.spawn("address watch", async move {
        while links.changed().await.is_ok() {
            let current = host_addresses(&links.get_and_update());
            sender.set(current);
        }
    });
    (all, addresses)
}

/// The addresses that may be next hops. `links` does not list this node's VIPs. In IPVS mode, kube-proxy binds every
/// Service address to one interface, which is left out so that a new Service does not make each peer reselect its next
/// hops.
fn host_addresses(links: &Links) -> HostAddresses {
    let eligible = links.values().filter(|link| !link.is_for_ipvs());
    eligible.map(|link| (link.name.clone(), link.addresses())).collect()
}

/// Logs once per peer if its hold time outlasts the lease, so that failover depends on the router comparing MED.
///
/// With the default lease that is true of every hold time, so it is a warning only if routes never expire
/// (hold time 0).
pub(crate) fn warn_of_long_holds(
    status: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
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
    mut status: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    warning: impl Fn(Option<Duration>) -> Option<String> + Send,
) {
    let mut warned: BTreeSet<PeerKey> = BTreeSet::new();
    loop {
        let hold_times = hold_times(&status.get_and_update());
        warned.retain(|peer| status.get().contains_key(peer));
        for (peer, hold_time) in hold_times {
            if warned.contains(&peer) {
                continue;
            }
            let Some(text) = warning(hold_time) else { continue };
            warned.insert(peer.clone());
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
    use crate::host::net::Link;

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
    fn the_service_addresses_of_ipvs_are_no_host_addresses() {
        let own = "10.0.0.1/24".parse().unwrap();
        let ipvs = Link::new("kube-ipvs0", false, &["10.96.0.1/32".parse().unwrap()]);
        let links = [(1, Link::new("eth0", true, &[own])), (2, ipvs)].into();
        assert_eq!(host_addresses(&links), [("eth0".to_owned(), vec![own])].into());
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
