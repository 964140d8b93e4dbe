//! What differs between the soak test's modes: the routers, the nodes' flags, and how ownership is observed.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Result, bail, ensure};

use super::options::Mode;
use crate::clock;
use crate::cluster::Cluster;
use crate::fabric::{Fabric, Layout};
use crate::host::Host;
use crate::lab::{Net, node_ipv4};
use crate::parts::probe::{Probe, Reply};
use crate::parts::responders::{Responders, Sample};
use crate::parts::router::RouterKind;
use crate::parts::vipcast::VipcastSpec;
use crate::site::Site;

/// The host number of the LAN client whose ARP cache is checked.
const NEIGHBOR_HOST: u8 = 70;
const PING_INTERVAL: Duration = Duration::from_millis(20);
/// A longer gap between two replies is an outage.
const MAX_REPLY_GAP: Duration = Duration::from_millis(100);

/// The network around the nodes: a LAN in ARP mode, and a routed fabric in BGP mode.
pub(super) enum Network {
    /// An observer on the data network records who answers its ARP requests.
    Lan { responders: Responders, gateway: Host, neighbor: Host },
    /// The client behind the spine records who answers its pings, with one probe per address.
    Routed { fabric: Fabric, probes: Vec<Probe> },
}

impl Network {
    pub(super) fn start(site: &mut Site, mode: Mode) -> Result<Self> {
        Ok(match mode {
            Mode::Arp => Self::Lan {
                gateway: site.router_host(RouterKind::Bird)?,
                responders: Responders::watch(site, mode.addresses().to_vec())?,
                neighbor: site.host("neighbour", NEIGHBOR_HOST)?,
            },
            Mode::Bgp => {
                Self::Routed { fabric: Fabric::start(site, Layout::THREE_RACKS)?, probes: start_probes(site)? }
            }
        })
    }

    /// A node's flags for the control plane.
    pub(super) fn spec(&self, cluster: &Cluster, node: u8) -> Result<VipcastSpec> {
        match self {
            Self::Lan { .. } => cluster.lan_spec(node, Net::Data.device()),
            // Only a bound Service address answers pings.
            Self::Routed { fabric, .. } => Ok(fabric
                .peered(cluster.spec(node, &[])?, node)
                .flag("bgpFence", "origin")
                .switch("bgpAttachIPToInterface")),
        }
    }

    /// A node's address on the data path.
    pub(super) fn node_address(&self, node: u8) -> Ipv4Addr {
        match self {
            Self::Lan { .. } => node_ipv4(node),
            Self::Routed { fabric, .. } => fabric.layout.node_address(node),
        }
    }

    pub(super) fn fabric(&self) -> Result<&Fabric> {
        match self {
            Self::Lan { .. } => bail!("ARP mode has no fabric"),
            Self::Routed { fabric, .. } => Ok(fabric),
        }
    }

    /// Stops the router that all clients use: the gateway, or the spine's BGP daemon.
    pub(super) fn stop_router(&self, site: &Site) -> Result<()> {
        match self {
            Self::Lan { gateway, .. } => site.lab.drop_carrier(gateway, Net::Data),
            Self::Routed { fabric, .. } => fabric.spine.stop(),
        }
    }

    /// Undoes [`Network::stop_router`].
    pub(super) fn restart_router(&self, site: &Site) -> Result<()> {
        match self {
            Self::Lan { gateway, .. } => site.lab.restore_carrier(gateway, Net::Data),
            Self::Routed { fabric, .. } => fabric.spine.restart(),
        }
    }

    /// The observations since `from`, oldest first for each address.
    pub(super) fn samples(&self, from: Duration) -> Result<Vec<Sample>> {
        match self {
            Self::Lan { responders, .. } => responders.since(from),
            Self::Routed { probes, .. } => {
                let mut samples = Vec::new();
                for (probe, address) in probes.iter().zip(Mode::Bgp.addresses()) {
                    let now = clock::now();
                    samples.extend(replies_to_samples(address, &probe.replies()?, now));
                }
                samples.retain(|sample| sample.at >= from);
                Ok(samples)
            }
        }
    }

    /// Restarts the probes, because reading one takes longer the longer it has run. Their samples are lost.
    pub(super) fn restart_probes(&mut self, site: &Site) -> Result<()> {
        if let Self::Routed { probes, .. } = self {
            probes.clear();
            *probes = start_probes(site)?;
        }
        Ok(())
    }

    /// How long the network may take to follow the owners.
    pub(super) const fn convergence_timeout(&self) -> Duration {
        match self {
            // Shorter than the time after which a client's kernel replaces a stale ARP entry by itself.
            Self::Lan { .. } => Duration::from_secs(10),
            // The hold time, and a connection attempt that has backed off.
            Self::Routed { .. } => Duration::from_secs(30),
        }
    }

    /// Asserts that the network leads only to these owners: a neighbour's ARP cache, or the routes of all leaves.
    pub(super) fn expect_converged(&self, owners: &[u8]) -> Result<()> {
        match self {
            Self::Lan { neighbor, .. } => {
                // The neighbor keeps its ARP cache between rounds, so a stale entry makes its ping fail.
                for address in Mode::Arp.addresses() {
                    neighbor.exec("ping", &["-c", "1", "-W", "1", &address.to_string()])?;
                }
                Ok(())
            }
            Self::Routed { fabric, .. } => {
                fabric.layout.nodes().try_for_each(|node| expect_routes(fabric, node, owners))
            }
        }
    }
}

/// Starts a ping from the client to each address.
fn start_probes(site: &Site) -> Result<Vec<Probe>> {
    Mode::Bgp
        .addresses()
        .into_iter()
        .map(|address| Probe::start(&site.lab.client, address.into(), PING_INTERVAL))
        .collect()
}

/// Asserts that a node's leaf has both of its sessions, and the node's routes for exactly the addresses that it owns.
fn expect_routes(fabric: &Fabric, node: u8, owners: &[u8]) -> Result<()> {
    let leaf = fabric.leaf_of(node);
    let sessions = leaf.sessions()?;
    ensure!(sessions.iter().all(|session| session.established), "n{node}'s leaf has {sessions:?}");
    for (address, owner) in Mode::Bgp.addresses().into_iter().zip(owners) {
        let paths = leaf.paths(&format!("{address}/32"))?;
        let is_advertised = paths.iter().any(|path| path.next_hop == fabric.session_address(node));
        ensure!(is_advertised == (*owner == node), "n{owner} answers for {address}, and n{node}'s leaf has {paths:?}");
    }
    Ok(())
}

/// One sample for each reply, and one without a node at each end of an outage.
fn replies_to_samples(address: Ipv4Addr, replies: &[Reply], now: Duration) -> Vec<Sample> {
    let unanswered = |at| Sample { at, address, nodes: BTreeSet::new() };
    let mut samples = Vec::new();
    // Each reply is paired with the next one. The last is paired with `now`, to show an outage that has not ended.
    let next_times = replies.iter().skip(1).map(|reply| reply.sent).chain([now]);
    for (reply, next_sent_at) in replies.iter().zip(next_times) {
        samples.push(Sample { at: reply.sent, address, nodes: reply.node.into_iter().collect() });
        if next_sent_at > reply.sent + MAX_REPLY_GAP {
            samples.extend([unanswered(reply.sent + PING_INTERVAL), unanswered(next_sent_at)]);
        }
    }

    samples
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::VIP;
    use crate::parts::responders::longest;

    #[test]
    fn missing_replies_become_an_outage() {
        let millis = Duration::from_millis;
        let replies = [0, 20, 540, 560].map(|at| Reply { sent: millis(at), received: millis(at), node: Some(1) });
        let outage =
            |now| longest(&replies_to_samples(VIP, &replies, millis(now)), VIP, |sample| sample.nodes.is_empty());
        assert_eq!([outage(580), outage(2580)], [millis(500), millis(2000)]);
    }
}
