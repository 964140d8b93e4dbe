//! Node-wide state that health, elections, Services and status all read.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use tokio::sync::watch;

use crate::announce::State;
use crate::bgp::{PeerKey, PeerStatus};
use crate::config::Config;
use crate::liveness::Liveness;
use crate::net::{Identity, Links};
use crate::vip::Facts;

/// Subscriptions to the node-wide state.
#[derive(Clone, Debug)]
pub(crate) struct NodeState {
    pub(crate) facts: watch::Receiver<Facts>,
    /// The bound and advertised VIPs.
    pub(crate) served: watch::Receiver<State>,
    pub(crate) links: watch::Receiver<Links>,
    pub(crate) peers: watch::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    /// The virtual IPs of the control plane.
    pub(crate) vips: watch::Receiver<Vec<IpAddr>>,
    /// Whether the node is drained.
    pub(crate) drained: watch::Receiver<bool>,
    pub(crate) liveness: Liveness,
}

/// The URL of this node's status page, if other hosts can reach it.
pub(crate) fn page_of(config: &Config) -> Option<String> {
    let address = config.http?;
    let own = || Identity::find(&[], &BTreeSet::new(), &config.vip_addresses());
    let ip = match address.ip() {
        ip if ip.is_loopback() => return None,
        ip if ip.is_unspecified() => own().v4.map(IpAddr::V4).or_else(|| own().v6.map(IpAddr::V6))?,
        ip => ip,
    };
    Some(page_at(SocketAddr::new(ip, address.port())))
}

/// The URL of the status page served at `address`.
pub(crate) fn page_at(address: SocketAddr) -> String {
    format!("http://{address}/")
}
