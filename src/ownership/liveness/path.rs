//! Finds this node's *data path*: its attachment to the network that clients use.
//!
//! Heartbeats must use that network, because on another one they would hide its failure. The path consists of the
//! addresses for heartbeats, the node's rack, and its *witnesses*: the gateway or routers whose answers to ARP or NDP
//! show that the node's own link works. See "Paths" in docs/design/failover.md.
//!
//! `lan` finds the path in ARP mode, and `bgp` otherwise.

mod bgp;
mod lan;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::announce_mode::AnnounceMode;
use super::evidence::Unreachable;
use super::rack::Rack;
use crate::base::publish::{Receiver, Sender};
use crate::host::net::{Identity, Links};
use crate::protocols::bgp::{PeerKey, PeerStatus};
use crate::settings::Config;
use bgp::bgp_path;
use lan::lan_path;

/// How often a node without an address looks for one. Changes of the default route cause no event.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

pub(super) type PeerStatuses = BTreeMap<PeerKey, PeerStatus>;

/// This node's attachment to the network that clients use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DataPath {
    /// The addresses on which this node receives heartbeats, or why it has none.
    pub(super) addresses: Result<Vec<IpAddr>, Unreachable>,
    /// The addresses that attach the node to the data path, unlike an additional address on `lo`. If the last one
    /// disappears, the node cannot carry traffic.
    anchors: Vec<IpAddr>,
    pub(super) rack: Rack,
    /// In ARP mode, the index of the only interface on which probes count.
    pub(super) link: Option<u32>,
    /// Destinations whose next hop is a gateway or a router.
    pub(super) witnesses: BTreeSet<IpAddr>,
}

/// Keeps the [`DataPath`] up to date with the node's links and BGP sessions.
pub(super) struct PathFinder {
    /// The interface of the VIPs, in ARP mode.
    lan_interface: Option<String>,
    /// Whether the first VIP is IPv6. In ARP mode, heartbeats use its family if the node has such an address.
    prefers_v6: bool,
    /// The VIPs move between nodes, so none of them can be this node's address.
    vips: Vec<IpAddr>,
    links: Receiver<Links>,
    peers: Receiver<PeerStatuses>,
}

impl PathFinder {
    /// `interface` carries the VIPs.
    pub(super) fn new(config: &Config, interface: &str, links: Receiver<Links>, peers: Receiver<PeerStatuses>) -> Self {
        let lan_interface = if AnnounceMode::of(config).uses_arp() { Some(interface.to_owned()) } else { None };
        Self {
            lan_interface,
            prefers_v6: config.vips.first().is_some_and(|vip| vip.address().is_ipv6()),
            vips: config.vip_addresses(),
            links,
            peers,
        }
    }

    /// The current path. It keeps as much of the `previous` one as it can, because other nodes know those addresses.
    pub(super) fn find(&self, previous: Option<&DataPath>) -> DataPath {
        if let Some(name) = &self.lan_interface {
            return lan_path(&self.links.get(), name, self.prefers_v6, previous);
        }
        // Without peers and further addresses to choose from, this yields the source address of the default route.
        let default_source = Identity::find(&[], &BTreeSet::new(), &self.vips);
        bgp_path(&self.links.get(), &self.peers.get(), default_source, previous)
    }

    /// Publishes the path whenever the links or the sessions change.
    pub(super) async fn run(mut self, path: Sender<DataPath>) {
        loop {
            let previous = path.get();
            tokio::select! {
                () = tokio::time::sleep(RETRY_INTERVAL), if previous.addresses.is_err() => {}
                Ok(()) = self.links.changed() => {}
                Ok(()) = self.peers.changed() => {}
                // No input can change any more.
                else => return,
            }
            path.set(self.find(Some(&previous)));
        }
    }
}
