//! Configures the BGP speaker: the peers from the settings, those that MetalLB's objects declare, and the host's
//! addresses that may be next hops. It also warns if a negotiated hold time is too long for the lease duration.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use tokio::time::sleep;

use vipcast_base::peer::DeclaredPeer;
use vipcast_base::time::LogThrottle;
use vipcast_host::net::{LinkWatch, Links};
use vipcast_protocols::bgp::{HostAddresses, PeerKey, PeerSettings, PeerStatus, SpeakerConfig, SpeakerHandle};
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::{Config, LeaseConfig, ROUTER_SLACK};

/// The pause after the kernel did not list the links.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum hold time, in seconds (RFC 4271 §4.2).
const MIN_HOLD_TIME: u64 = 3;

/// The speaker's configuration. No session may use a VIP as its source, because the VIP can move to another node.
pub fn settings(config: &Config, router_id: Ipv4Addr) -> SpeakerConfig {
    let vips = config.vip_addresses();
    let mut peers = config.bgp.peers.clone();
    for peer in &mut peers {
        peer.avoid_source.clone_from(&vips);
        if needs_one_family(config, peer) {
            peer.families = [peer.transport()].into();
        }
    }
    SpeakerConfig {
        local_as: config.bgp.local_as,
        router_id,
        hold_time: config.bgp.hold_time,
        keepalive: config.bgp.keepalive,
        patience: config.bgp.patience,
        listen_port: config.bgp.listen_port,
        peers,
    }
}

/// Whether the session can only ever carry the family of the peer's address. It then offers no other, like kube-vip's.
/// Adding a family later would reset the session.
fn needs_one_family(config: &Config, peer: &PeerSettings) -> bool {
    let Some(address) = peer.host.address() else { return false };
    let may_gain_addresses = config.services.is_some() || config.names.is_some() || config.has_file;
    let has_other_vip = config.vips.iter().any(|vip| vip.address().is_ipv4() != address.is_ipv4());
    // kube-vip offers both with `mpbgp_nexthop`.
    let has_other_next_hop = if address.is_ipv4() { peer.next_hop_v6.is_some() } else { peer.next_hop_v4.is_some() };
    peer.chooses_families() && !may_gain_addresses && !has_other_vip && !has_other_next_hop
}

/// Passes the declared peers to the speaker. `vips` are those of the control plane, which no session may use as source.
pub async fn follow_declared_peers(
    mut declared: publish::Receiver<Vec<DeclaredPeer>>,
    mut vips: publish::Receiver<Vec<IpAddr>>,
    speaker: SpeakerHandle,
) -> Infallible {
    loop {
        let current_vips = vips.get_and_update();
        let mut peers = declared.get_and_update().to_vec();
        for peer in &mut peers {
            peer.settings.avoid_source = current_vips.to_vec();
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
pub async fn watch_links(tasks: &mut Tasks) -> (publish::Receiver<Links>, publish::Receiver<HostAddresses>) {
    let (watch, links_rx) = open_link_watch().await;
    tasks.spawn("link watch", watch.run());

    let mut links = links_rx.clone();
    let (sender, addresses) = publish::channel(host_addresses(&links.get_and_update()));
    tasks.spawn("address watch", async move {
        while links.changed().await.is_ok() {
            let current = host_addresses(&links.get_and_update());
            sender.set(current);
        }
    });
    (links_rx, addresses)
}

/// Retries until the kernel lists the links.
async fn open_link_watch() -> (LinkWatch, publish::Receiver<Links>) {
    let mut log_throttle = LogThrottle::default();
    loop {
        let error = match LinkWatch::new().await {
            Ok(opened) => return opened,
            Err(error) => error,
        };
        if log_throttle.should_log(now(), &error.to_string()) {
            tracing::warn!(
                reason = %error,
                event = "link_watch_failed",
                "failed to list network interfaces; retrying every second"
            );
        }
        sleep(RETRY_INTERVAL).await;
    }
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
///
/// A router keeps the route of an unreachable leader until its hold timer expires. If another node can take the lease
/// before that, the router has both routes, and only their attributes make it choose the new one.
pub fn warn_of_long_holds(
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
    let shorter_hold_time = if max_hold_seconds < MIN_HOLD_TIME {
        String::new()
    } else {
        format!(", or --bgpHoldTimer (bgp_hold_time) to {max_hold_seconds} or less")
    };
    Some(format!(
        "this router keeps the route of an unreachable leader for {} to {} s (hold time {} s), but another node \
             can take the lease after {} s, so failover depends on MED; if this router does not compare MED, \
             enable BFD, or set --bgpFence (bgp_fence) to origin{shorter_hold_time}",
        hold.as_secs(),
        max_route_lifetime.as_secs(),
        hold.as_secs(),
        earliest_takeover.as_secs(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_host::net::Link;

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
             can take the lease after 14 s, so failover depends on MED; if this router does not compare MED, enable \
             BFD, or set --bgpFence (bgp_fence) to origin, or --bgpHoldTimer (bgp_hold_time) to 7 or less"
            )
        );
        let short_lease_warning = hold_time_warning(Some(Duration::from_secs(3)), &lease());
        assert!(short_lease_warning.is_some_and(|text| text.ends_with("or set --bgpFence (bgp_fence) to origin")));
        assert!(hold_time_warning(None, &lease()).is_some_and(|text| text.starts_with("hold time 0")));
    }

    #[test]
    fn the_service_addresses_of_ipvs_are_no_host_addresses() {
        let own = "10.0.0.1/24".parse().unwrap();
        let ipvs = Link::new("kube-ipvs0", false, &["10.96.0.1/32".parse().unwrap()]);
        let links = [(1, Link::new("eth0", true, &[own])), (2, ipvs)].into();
        assert_eq!(host_addresses(&links), [("eth0".to_owned(), vec![own])].into());
    }

    #[test]
    fn a_session_offers_the_other_family_only_if_it_may_carry_it() {
        use vipcast_wire::bgp::Family::{Ipv4Unicast as V4, Ipv6Unicast as V6};
        let offered = |flags: &[(&str, &str)]| {
            let speaker = settings(&vipcast_settings::testing::config(flags, &[]), Ipv4Addr::LOCALHOST);
            Vec::from_iter(speaker.peers[0].families.clone())
        };
        let over_ipv6 = ("bgppeers", "[fd00::1]:65001");
        assert_eq!(offered(&[]), [V4]);
        assert_eq!(offered(&[over_ipv6, ("address", "fd88::40")]), [V6]);
        assert_eq!(offered(&[("bgpPeerOptions", "*;families=ipv6")]), [V6]);
        for flag in [
            over_ipv6,
            ("address", "10.88.0.40,fd88::40"),
            ("services", "true"),
            ("bgppeers", "unnumbered:eth0"),
            ("bgpPeerOptions", "*;families=ipv4 ipv6"),
            ("bgpPeerOptions", "*;require-families"),
            ("bgpPeerOptions", "*;next-hop=fd00::9"),
        ] {
            assert_eq!(offered(&[flag]), [V4, V6], "{flag:?}");
        }
        let reloadable = Config { has_file: true, ..vipcast_settings::testing::config(&[], &[]) };
        assert_eq!(settings(&reloadable, Ipv4Addr::LOCALHOST).peers[0].families, [V4, V6].into());
    }

    #[test]
    fn the_speaker_has_the_timers_and_the_port_of_the_flags() {
        let mut config = vipcast_settings::testing::config(&[], &[]);
        let seconds = Duration::from_secs;
        config.bgp.hold_time = seconds(20);
        config.bgp.keepalive = seconds(4);
        config.bgp.patience = Some(seconds(60));
        config.bgp.listen_port = 1179;
        let SpeakerConfig { hold_time, keepalive, patience, listen_port, .. } = settings(&config, Ipv4Addr::LOCALHOST);
        assert_eq!((hold_time, keepalive, patience, listen_port), (seconds(20), seconds(4), Some(seconds(60)), 1179));
    }
}
