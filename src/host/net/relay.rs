//! The kernel state that passes the TCP segments of unknown connections from node to node, until one knows them.
//!
//! ```text
//! client ─► owner ─► tunnel ─► previous owner ─► tunnel ─► the one before ─► reset
//! client ◄──────────────────── its pod
//! ```
//!
//! A node that knows the connection has its conntrack entry, translates the segment, and replies directly.

mod packets;
mod routes;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::time::Duration;

use ipnetwork::IpNetwork;
use rtnetlink::sys::protocols::NETLINK_ROUTE;

pub use self::packets::{Connection, Probe, prompt};
pub(super) use self::packets::{echo_request, probe_source};
pub(super) use self::routes::{Oversize, gateway};
use super::netlink::Socket;
use super::step::StepError;
use super::vxlan::{Device, Hop, REQUIRES};
use super::{Firewall, conntrack};

/// The name of the tunnel interface, of the tables that stay after an exit, and of the socket that reserves them.
pub const NAME: &str = "vipcast-relay";
const DEVICE: Device = Device { name: NAME, address: Ipv4Addr::new(127, 118, 0, 3) };
/// The interface takes any packet. Each route has its own MTU.
const MTU: u16 = 65_000;
/// The TTL with which a segment arrives at the last node that it may visit.
pub(super) const LAST_TTL: u8 = 64;
/// What the kernel needs for the nftables rules, as shown in errors.
const NFTABLES: &str = "to be Linux 5.12 or later, with the modules nf_tables, nft_ct, nft_dup_ipv4, nft_dup_ipv6, \
                        nft_reject_ipv4 and nft_reject_ipv6";

/// The desired state on this node, by the addresses and ports of Services.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Where the unknown segments of clients go first.
    pub starts: BTreeMap<Start, BTreeSet<SocketAddr>>,
    /// The destinations that admit only the clients of some networks, which are of their family.
    pub clients: BTreeMap<BTreeSet<IpNetwork>, BTreeSet<SocketAddr>>,
    /// What may come out of the tunnel.
    pub received: BTreeSet<SocketAddr>,
    /// Where the unknown segments from the tunnel go next.
    pub onward: BTreeMap<Hop, BTreeSet<SocketAddr>>,
    /// The nodes that are probed, which include all that segments go to.
    pub peers: BTreeSet<Hop>,
    /// The addresses that may send into the tunnel.
    pub nodes: BTreeSet<IpAddr>,
}

/// The beginning of a segment's way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Start {
    pub hop: Hop,
    /// How many nodes the segment may visit. The TTL counts them.
    pub visits: u8,
}

/// The kernel state, which only one process on a host can have. All methods block.
#[derive(Debug)]
pub struct Relay {
    port: u16,
    firewall: Firewall,
    /// The last plan that was applied.
    applied: Option<Plan>,
    /// How long the tunnel stays open after this value is dropped. With `None`, it is removed.
    pub retention: Option<Duration>,
    /// An abstract Unix socket, which disappears with the process.
    _claim: UnixDatagram,
}

impl Relay {
    /// Takes over what an earlier process has left. `port` is the tunnel's.
    pub fn claim(port: u16) -> Result<Self, StepError> {
        let claim = unix::SocketAddr::from_abstract_name(NAME).and_then(|name| UnixDatagram::bind_addr(&name));
        let step = format!("reserve the interface {NAME}, which only one vipcast on a node can use");
        let claim = claim.map_err(StepError::of(step, "Unix sockets"))?;
        Ok(Self {
            port,
            firewall: Firewall::new().map_err(nftables_error)?,
            applied: None,
            retention: None,
            _claim: claim,
        })
    }

    /// Removes what an earlier process has left, unless a running one uses it.
    pub fn remove_leftovers() {
        if Socket::open(NETLINK_ROUTE).is_ok_and(|mut socket| DEVICE.index(&mut socket).is_ok()) {
            drop(Self::claim(0));
        }
    }

    /// Tests whether the kernel has what the relay needs, without changing anything.
    pub fn check() -> Result<(), StepError> {
        Firewall::new().and_then(|firewall| firewall.check_relay()).map_err(nftables_error)?;
        let support = Socket::open(NETLINK_ROUTE).and_then(|mut socket| Device::check(&mut socket));
        support.map_err(StepError::of(format!("create the interface {NAME}"), REQUIRES))?;
        conntrack::open_connections(|_| false).map(drop)
    }

    /// Makes the kernel state match `plan`, and restores what another program has removed.
    pub fn apply(&mut self, plan: &Plan) -> Result<(), StepError> {
        packets::check().map_err(StepError::of("open a raw socket, which needs CAP_NET_RAW", "IPv4"))?;
        let tunnel_error = || StepError::of(format!("set up the interface {NAME} on UDP port {}", self.port), REQUIRES);
        let mut socket = Socket::open(NETLINK_ROUTE).map_err(tunnel_error())?;
        self.create_interface(&mut socket).map_err(tunnel_error())?;
        let index = DEVICE.configure(&mut socket, MTU).map_err(tunnel_error())?;
        routes::add(&mut socket, plan, index).map_err(StepError::routing(format!("add the routes through {NAME}")))?;
        self.firewall.relay(plan, self.port).map_err(nftables_error)?;
        if self.applied.is_none() {
            self.firewall.remove_left_relay().map_err(nftables_error)?;
        }
        self.applied = Some(plan.clone());
        Ok(())
    }

    /// The connections whose segments this node has recently passed on.
    pub fn connections(&self) -> Result<Vec<Connection>, StepError> {
        self.firewall.relayed_connections().map_err(StepError::of("list the forwarded connections", NFTABLES))
    }

    /// Removes all state.
    pub fn discard(mut self) {
        self.retention = None;
    }

    fn create_interface(&self, socket: &mut Socket) -> io::Result<()> {
        if DEVICE.exists(socket, self.port) {
            return Ok(());
        }
        DEVICE.delete(socket)?;
        DEVICE.create(socket, self.port)
    }

    fn remove(&self) -> io::Result<()> {
        let mut socket = Socket::open(NETLINK_ROUTE)?;
        DEVICE.delete(&mut socket)?;
        routes::remove_rules(&mut socket);
        self.firewall.remove_left_relay()
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        let result = match (&self.applied, self.retention) {
            (Some(plan), Some(retention)) => self.firewall.leave_relay(plan, self.port, retention),
            _ => self.remove(),
        };
        if let Err(error) = result {
            tracing::debug!(event = "relay_cleanup_failed", "failed to release {NAME}: {error}");
        }
    }
}

fn nftables_error(source: io::Error) -> StepError {
    StepError::of("install the nftables rules that forward open connections", NFTABLES)(source)
}

#[cfg(test)]
mod tests;
