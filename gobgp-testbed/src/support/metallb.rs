//! Finds out which nodes answer for an L2 address of MetalLB's pools.

pub(crate) mod responder;
pub(crate) mod resumption;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use anyhow::{Context, Result, bail, ensure};

use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::{Net, node_address, node_host_number};
use crate::parts::arp::Observer;
use crate::parts::router::Router;
use crate::site::Site;
use crate::wait::{self, TIMEOUT};

/// The hold time of the routers in seconds, which is MetalLB's default.
pub(crate) const HOLD_TIME: u16 = 90;
/// The number of the host that sends ARP requests.
const OBSERVER: u8 = 74;

pub(crate) fn arp_observer(site: &mut Site) -> Result<Observer> {
    Observer::start(&site.host("observer", OBSERVER)?, OBSERVER)
}

/// A further LAN, in which the nodes have no address. It stands in for a VLAN, which the host's kernel may lack.
pub(crate) struct BareLan {
    /// The switch, whose ports have the names of the nodes. Its bridge has the name of a data link.
    pub(crate) host: Host,
    pub(crate) observer: Observer,
    pub(crate) nodes: Vec<Host>,
}

impl BareLan {
    /// The nodes' interface.
    pub(crate) const DEVICE: &str = "bare0";

    pub(crate) fn build(cluster: &Cluster) -> Result<Self> {
        let host = cluster.site.lab.host("bare", &[])?;
        let bridge = Net::Data.device();
        host.ip(&format!("link add {bridge} address {} up type bridge", Net::Data.mac(OBSERVER)))?;
        let lan = Self { observer: Observer::start(&host, OBSERVER)?, host, nodes: cluster.site.lab.nodes.clone() };

        for (node, number) in lan.nodes.iter().zip(1..) {
            // The observer identifies a node by the end of its MAC address.
            let mac = Net::Far.mac(node_host_number(number));
            let peer = format!("{} netns {}", node.name(), lan.host.namespace());
            node.ip(&format!("link add {} address {mac} type veth peer name {peer}", Self::DEVICE))?;
            node.sysctl(&[&format!("net.ipv6.conf.{}.accept_dad=0", Self::DEVICE)])?;
            node.ip(&format!("link set {} up", Self::DEVICE))?;
            lan.host.ip(&format!("link set {} master {bridge} up", node.name()))?;
        }
        Ok(lan)
    }

    /// Applies what kube-proxy's `strictARP` sets, until the LAN is dropped.
    pub(crate) fn set_strict_arp(&self, is_strict: bool) -> Result<()> {
        let settings = if is_strict {
            ["net.ipv4.conf.all.arp_ignore=1", "net.ipv4.conf.all.arp_announce=2"]
        } else {
            ["net.ipv4.conf.all.arp_ignore=0", "net.ipv4.conf.all.arp_announce=0"]
        };
        self.nodes.iter().try_for_each(|node| node.sysctl(&settings))
    }
}

impl Drop for BareLan {
    fn drop(&mut self) {
        let removal = self.nodes.iter().try_for_each(|node| node.ip(&format!("link del {}", Self::DEVICE)).map(drop));
        if let Err(error) = removal.and(self.set_strict_arp(false)) {
            println!("    cleanup failed: {error:#}");
        }
    }
}

/// The nodes that answer ARP for an address.
pub(crate) fn l2_owners(observer: &Observer, address: Ipv4Addr) -> Result<Vec<u8>> {
    Ok(observer.sweep(&[address])?.into_keys().collect())
}

/// Waits until exactly one node answers ARP for an address, and returns it.
pub(crate) fn wait_l2_owner(observer: &Observer, address: Ipv4Addr) -> Result<u8> {
    wait::until(&format!("one node to answer ARP for {address}"), TIMEOUT, || {
        match l2_owners(observer, address)?.as_slice() {
            [owner] => Ok(*owner),
            owners => bail!("{owners:?} answer"),
        }
    })
}

/// The node's end of its established session with a router. Its port changes with each new session.
pub(crate) fn session_socket(router: &Router, node: u8) -> Result<String> {
    let address = node_address(node);
    ensure!(router.session(address)?.established, "the session with n{node} is down");
    let sockets = router.host().exec("ss", &["-Htn", "state", "established", "dst", &address.to_string()])?;
    Ok(sockets.split_whitespace().last().context("the router has no connection")?.to_owned())
}

/// Fails unless the router has a host route to the address from exactly these nodes.
pub(crate) fn expect_routes(router: &Router, address: Ipv4Addr, nodes: &[u8]) -> Result<()> {
    let hops: BTreeSet<_> = router.paths(&format!("{address}/32"))?.iter().map(|path| path.next_hop).collect();
    ensure!(hops == nodes.iter().copied().map(node_address).collect(), "{address} has the next hops {hops:?}");
    Ok(())
}

pub(crate) fn wait_routes(router: &Router, address: Ipv4Addr, nodes: &[u8]) -> Result<()> {
    let condition = format!("{} to have {address} from {nodes:?}", router.host().name());
    wait::until(&condition, TIMEOUT, || expect_routes(router, address, nodes))
}
