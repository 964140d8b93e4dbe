//! What elections and placement need to know about this node's BGP sessions: the AS numbers, and whether a
//! router has fallen silent.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;

use vipcast_base::time::Instant;
use vipcast_base::vip::Peering;
use vipcast_protocols::bgp::{PeerKey, PeerStatus};
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;
use vipcast_settings::Config;

/// How often a silent session is checked, because a received message causes no event.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Follows this node's AS numbers. The value is `None` without BGP.
pub fn watch_peering(
    config: &Config,
    mut peers: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
) -> publish::Receiver<Option<Peering>> {
    if !config.bgp.is_on {
        return publish::constant(None);
    }

    let local_as = config.bgp.local_as;
    let initial = summarize_peering(local_as, &peers.get_and_update());
    let (sender, receiver) = publish::channel(Some(initial));
    tokio::spawn(async move {
        while peers.changed().await.is_ok() {
            let current = summarize_peering(local_as, &peers.get_and_update());
            sender.set(Some(current));
        }
    });
    receiver
}

/// This node's AS and those of its routers, which decide whether routers can compare the MED of two nodes.
fn summarize_peering(default_local_as: u32, peers: &BTreeMap<PeerKey, PeerStatus>) -> Peering {
    // A peer can have a local AS of its own. If the sessions differ in that, the first one stands for the node,
    // preferably one whose router's AS is known.
    let peer_with_router_as = peers.values().find(|status| status.remote_as().is_some());
    let first_peer = peer_with_router_as.or_else(|| peers.values().next());
    let local_as = first_peer.and_then(|status| status.local_as).unwrap_or(default_local_as);
    let mut peering = Peering { local_as, ..Peering::default() };
    for (key, status) in peers {
        let Some(router_as) = status.remote_as() else { continue };
        peering.router_as.insert(router_as);
        peering.router_ids.extend(status.remote_id());
        if is_on_this_host(key, status) {
            peering.has_local_router = true;
        }
    }
    peering
}

/// Whether the peer is a routing daemon on this node: at a loopback address, or at the node's own.
pub fn is_on_this_host(key: &PeerKey, status: &PeerStatus) -> bool {
    let source = status.local.map(|local| local.ip());
    key.host.is_loopback() || source.is_some_and(|source| source.is_loopback() || Some(source) == key.host.address())
}

/// Follows the number of established sessions whose router has fallen silent.
///
/// When a router hangs or loses power, the nodes' hold timers expire up to a keepalive interval apart. A node that has
/// not noticed yet must not look like a better leader than one that has.
pub fn watch_silent_sessions(peers: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>) -> publish::Receiver<usize> {
    let (sender, receiver) = publish::channel(0);
    tokio::spawn(publish_silent_count(peers, sender));
    receiver
}

/// When the router has missed at least two KEEPALIVEs. No other node's hold timer expires earlier.
fn silent_at(status: &PeerStatus) -> Option<Instant> {
    let patience = status.session()?.patience?;
    let last_message = status.traffic.counts().last_received_at?;
    // Routers send a KEEPALIVE every third of the hold time, which is no longer than the patience.
    Some(last_message + patience * 2 / 3)
}

/// Publishes the number of silent sessions.
async fn publish_silent_count(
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

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_protocols::bgp::PeerHost;

    #[test]
    fn a_routing_daemon_on_the_node_is_recognized_at_any_address_that_proves_it() {
        let is_local = |(peer, source): (&str, Option<&str>)| {
            let key = PeerKey { host: PeerHost::Address(peer.parse().unwrap()), port: 179 };
            let local = source.map(|source| source.parse().unwrap());
            is_on_this_host(
                &key,
                &PeerStatus { local, ..PeerStatus::unknown(Instant::from_boot(Duration::ZERO), false) },
            )
        };
        let local = [("::1", None), ("10.0.0.1", Some("10.0.0.1:9")), ("10.0.0.1", Some("127.0.0.2:9"))];
        assert_eq!(local.map(is_local), [true; 3]);
        assert_eq!([("10.0.0.1", None), ("10.0.0.1", Some("10.0.0.2:9"))].map(is_local), [false; 2]);
    }

    #[tokio::test]
    async fn the_peering_follows_the_local_as_of_the_sessions() {
        let mut config = vipcast_settings::testing::config(&[], &[]);
        let peers = publish::Sender::default();
        let mut peering = watch_peering(&config, peers.subscribe());
        let with_as = |local_as| Some(Peering { local_as, ..Peering::default() });
        assert_eq!(*peering.get(), with_as(65000));

        let status = PeerStatus { local_as: Some(65009), ..PeerStatus::unknown(now(), false) };
        peers.send([(config.bgp.peers[0].key(), status)].into());
        vipcast_host::namespace::expect("the change", peering.changed()).await.unwrap();
        assert_eq!(*peering.get(), with_as(65009));

        config.bgp.is_on = false;
        assert_eq!(*watch_peering(&config, peers.subscribe()).get(), None);
    }
}
