//! Configures the BGP speaker and checks negotiated hold times against the lease duration.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use crate::base::clock::now;
use crate::base::publish;
use crate::base::tasks::Tasks;
use crate::base::time::Said;
use crate::host::net::{LinkWatch, Links};
use crate::protocols::bgp::{HostAddresses, PeerKey, PeerSettings, PeerStatus, SpeakerConfig};
use crate::settings::{Config, LeaseConfig, ROUTER_SLACK};

/// The pause after the kernel did not list the links.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest hold time there is, in seconds (RFC 4271 §4.2).
const SHORTEST_HOLD: u64 = 3;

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
    let mut log_throttle = Said::default();
    let (watch, all) = loop {
        match LinkWatch::new().await {
            Ok(begun) => break begun,
            Err(error) if log_throttle.is_news(now(), &error.to_string()) => {
                tracing::warn!(reason = %error, event = "link_watch_failed", "failed to list network interfaces; retrying every second");
            }
            Err(_) => {}
        }
        sleep(RETRY_INTERVAL).await;
    };
    tasks.spawn("link watch", watch.run());
    let of =
        |links: &Links| -> HostAddresses { links.values().map(|link| (link.name.clone(), link.addresses())).collect() };
    let mut links = all.clone();
    let (tx, addresses) = watch::channel(of(&links.borrow_and_update()));
    tasks.spawn("address watch", async move {
        while links.changed().await.is_ok() {
            publish::set(&tx, of(&links.borrow_and_update()));
        }
    });
    (all, addresses)
}

/// Logs once per peer if its hold time outlasts the lease, so that failover depends on the router comparing MED.
///
/// With the default lease that is true of every hold time, so it is a warning only if routes never expire (hold time 0).
pub(crate) fn warn_of_long_holds(
    status: watch::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    lease: LeaseConfig,
    config: &Config,
) -> impl Future<Output = ()> + Send + use<> {
    let by_path = config.bgp.as_path_fence.is_some();
    warn_of_holds(status, move |hold_time| stale(hold_time, &lease).filter(|_| hold_time.is_none() || !by_path))
}

async fn warn_of_holds(
    mut status: watch::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    wrong: impl Fn(Option<Duration>) -> Option<String> + Send,
) {
    let mut warned: BTreeSet<PeerKey> = BTreeSet::new();
    loop {
        warned.retain(|peer| status.borrow().contains_key(peer));
        for (peer, status) in &*status.borrow_and_update() {
            let Some(negotiated) = status.negotiated.as_ref().filter(|_| status.established()) else { continue };
            let Some(text) = wrong(negotiated.hold_time) else { continue };
            if !warned.insert(peer.clone()) {
                continue;
            }
            if negotiated.hold_time.is_some() {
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

/// Publishes the longest time for which any router may keep this node's routes after the node fails.
pub(crate) async fn follow_stale_bound(
    mut status: watch::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    bound: watch::Sender<Duration>,
) {
    let mut longest = None;
    loop {
        let holds = negotiated(&status.borrow_and_update());
        longest = longest.max(holds.into_iter().map(stale_bound).max());
        bound.send_if_modified(|known| longest.is_some_and(|longest| std::mem::replace(known, longest) != longest));
        if status.changed().await.is_err() {
            return;
        }
    }
}

fn negotiated(statuses: &BTreeMap<PeerKey, PeerStatus>) -> Vec<Option<Duration>> {
    let up = statuses.values().filter(|status| status.established());
    up.filter_map(|status| Some(status.negotiated.as_ref()?.hold_time)).collect()
}

/// How long a router may keep a failed peer's routes. Without a hold time, that is effectively forever.
pub(crate) fn stale_bound(hold_time: Option<Duration>) -> Duration {
    let hold = hold_time.filter(|hold| !hold.is_zero());
    hold.map_or(Duration::from_secs(u32::MAX.into()), |hold| hold * ROUTER_SLACK)
}

/// What is wrong with this hold time under this lease, if anything.
fn stale(hold_time: Option<Duration>, lease: &LeaseConfig) -> Option<String> {
    let takeover = lease.duration.saturating_sub(lease.retry_period);
    let Some(hold) = hold_time else {
        return Some(
            "hold time 0 was negotiated, so this router never removes the route of an unreachable leader and \
             failover depends on MED; set a hold time of at least 3 s on both sides"
                .to_owned(),
        );
    };
    let bound = hold * ROUTER_SLACK;
    let fitting = (takeover / ROUTER_SLACK).as_secs();
    let remedy = match fitting {
        0..SHORTEST_HOLD => "increase --leaseDuration (vip_leaseduration)".to_owned(),
        _ => format!("set --bgpHoldTimer (bgp_hold_time) to {fitting} or less"),
    };
    (bound > takeover).then(|| {
        format!(
            "this router keeps the route of an unreachable leader for {} to {} s (hold time {} s), but another node \
             can take the lease after {} s, so failover depends on MED; {remedy} if this router does not compare MED",
            hold.as_secs(),
            bound.as_secs(),
            hold.as_secs(),
            takeover.as_secs(),
        )
    })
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
    fn routers_keep_routes_for_twice_the_hold_time_and_without_one_for_ever() {
        let bounds = [Some(9), Some(0), None].map(|hold| stale_bound(hold.map(Duration::from_secs)).as_secs());
        assert_eq!(bounds, [18, u64::from(u32::MAX), u64::from(u32::MAX)]);
    }

    #[test]
    fn a_stale_bound_beyond_lease_minus_retry_is_named_with_its_seconds() {
        let long = LeaseConfig { duration: Duration::from_secs(15), ..lease() };
        assert_eq!(stale(Some(Duration::from_secs(7)), &long), None);
        assert_eq!(
            stale(Some(Duration::from_secs(9)), &long).as_deref(),
            Some(
                "this router keeps the route of an unreachable leader for 9 to 18 s (hold time 9 s), but another node \
             can take the lease after 14 s, so failover depends on MED; set --bgpHoldTimer (bgp_hold_time) to 7 or less \
             if this router does not compare MED"
            )
        );
        let short = stale(Some(Duration::from_secs(3)), &lease());
        assert!(short.is_some_and(|text| text.contains("increase --leaseDuration (vip_leaseduration)")));
        assert!(stale(None, &lease()).is_some_and(|text| text.starts_with("hold time 0")));
    }
}
