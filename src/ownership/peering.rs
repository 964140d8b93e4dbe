//! What elections and placement need to know about this node's BGP sessions: the AS numbers, and whether a
//! router has fallen silent.

mod silence;

use std::collections::BTreeMap;

use crate::base::publish;
use crate::base::vip::Peering;
use crate::protocols::bgp::{PeerKey, PeerStatus};
use crate::settings::Config;

/// Follows this node's AS numbers. The value is `None` without BGP.
pub(crate) fn watch_peering(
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

/// Follows the number of established sessions whose router has fallen silent.
pub(crate) fn watch_silent_sessions(
    peers: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
) -> publish::Receiver<usize> {
    let (sender, receiver) = publish::channel(0);
    tokio::spawn(silence::publish_count(peers, sender));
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
        if key.host.is_loopback() {
            peering.has_local_router = true;
        }
    }
    peering
}
