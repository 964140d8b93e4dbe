//! Configures the BGP speaker, with the peers from the settings and those that MetalLB's objects declare.

mod hold_time;
mod links;

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr};

pub(crate) use self::hold_time::warn_of_long_holds;
pub(crate) use self::links::watch_links;
use crate::base::peer::DeclaredPeer;
use crate::base::publish;
use crate::protocols::bgp::{SpeakerConfig, SpeakerHandle};
use crate::settings::Config;

/// The speaker's configuration. No session may use a VIP as its source, because the VIP can move to another node.
pub(crate) fn settings(config: &Config, router_id: Ipv4Addr) -> SpeakerConfig {
    let vips = config.vip_addresses();
    let mut peers = config.bgp.peers.clone();
    for peer in &mut peers {
        peer.avoid_source.clone_from(&vips);
    }
    SpeakerConfig {
        local_as: config.bgp.local_as,
        router_id,
        hold_time: config.bgp.hold_time,
        keepalive: config.bgp.keepalive,
        listen_port: config.bgp.listen_port,
        peers,
    }
}

/// Passes the declared peers to the speaker. `vips` are those of the control plane, which no session may use as source.
pub(crate) async fn follow_declared_peers(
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
