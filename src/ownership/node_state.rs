//! Node-wide state that health, elections, Services and status all read.

mod silence;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use tokio::sync::watch;

use crate::base::observed::AnnouncerState;
use crate::base::publish;
use crate::base::vip::{Facts, Peering};
use crate::host::net::{Identity, Links};
use crate::ownership::liveness::Liveness;
use crate::protocols::bgp::{PeerKey, PeerStatus};
use crate::settings::Config;

/// Subscriptions to the node-wide state.
#[derive(Clone, Debug)]
pub(crate) struct NodeState {
    pub(crate) facts: watch::Receiver<Facts>,
    /// The bound and advertised VIPs.
    pub(crate) served: watch::Receiver<AnnouncerState>,
    pub(crate) links: watch::Receiver<Links>,
    pub(crate) peers: watch::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    /// The virtual IPs of the control plane.
    pub(crate) vips: watch::Receiver<Vec<IpAddr>>,
    /// Whether the node is drained.
    pub(crate) drained: watch::Receiver<bool>,
    pub(crate) liveness: Liveness,
}

impl NodeState {
    /// Follows this node's AS numbers. The value is `None` without BGP.
    pub(crate) fn watch_peering(&self, config: &Config) -> watch::Receiver<Option<Peering>> {
        let (sender, receiver) = watch::channel(None);
        if !config.bgp.is_on {
            return receiver;
        }
        let local_as = config.bgp.local_as;
        let mut peers = self.peers.clone();
        let initial = peering(local_as, &peers.borrow_and_update());
        sender.send_replace(Some(initial));
        tokio::spawn(async move {
            while peers.changed().await.is_ok() {
                let current = peering(local_as, &peers.borrow_and_update());
                publish::set(&sender, Some(current));
            }
        });
        receiver
    }

    /// Follows the number of established sessions whose router has fallen silent.
    pub(crate) fn watch_silent_sessions(&self) -> watch::Receiver<usize> {
        let (sender, receiver) = watch::channel(0);
        tokio::spawn(silence::count(self.peers.clone(), sender));
        receiver
    }
}

fn peering(local_as: u32, peers: &BTreeMap<PeerKey, PeerStatus>) -> Peering {
    let mut peering = Peering { local_as, ..Peering::default() };
    for (key, status) in peers {
        let Some(asn) = status.remote_as() else { continue };
        peering.router_as.insert(asn);
        if key.host.is_loopback() {
            peering.has_local_router = true;
        }
    }
    peering
}

/// The URL of this node's status page, if other hosts can reach it.
pub(crate) fn status_page_url(config: &Config) -> Option<String> {
    let address = config.http?;
    let ip = match address.ip() {
        ip if ip.is_loopback() => return None,
        ip if ip.is_unspecified() => {
            let own = Identity::find(&[], &BTreeSet::new(), &config.vip_addresses());
            own.v4.map(IpAddr::V4).or(own.v6.map(IpAddr::V6))?
        }
        ip => ip,
    };
    Some(status_page_at(SocketAddr::new(ip, address.port())))
}

/// The URL of the status page served at `address`.
pub(crate) fn status_page_at(address: SocketAddr) -> String {
    format!("http://{address}/")
}
