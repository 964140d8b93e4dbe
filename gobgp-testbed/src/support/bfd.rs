//! BFD sessions with FRR's bfdd and BIRD, for scenarios and benchmarks.

use std::net::{IpAddr, UdpSocket};
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;

use crate::events::Pattern;
use crate::expect::peer_name;
use crate::host::Host;
use crate::lab::node_address;
use crate::parts::bfd::Bfd;
use crate::parts::router::{Neighbor, Router, RouterConfig, RouterKind};
use crate::parts::vipcast::PeerDistance;
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::wait::TIMEOUT;

/// The node under test.
pub(crate) const NODE: u8 = 1;

/// 50 ms × 3 in both directions.
pub(crate) const FAST: Bfd = Bfd { tx: 50, rx: 50, multiplier: 3 };

/// The UDP ports of single-hop BFD (RFC 5881 §4) and multihop BFD (RFC 5883 §5).
pub(crate) const SINGLE_HOP_PORT: u16 = 3784;
pub(crate) const MULTIHOP_PORT: u16 = 4784;
/// The only TTL that single-hop BFD accepts (RFC 5881 §5).
pub(crate) const SINGLE_HOP_TTL: u8 = 255;

/// How long the sessions are watched after an event that must not affect them: several detection times of [`FAST`].
pub(crate) const OBSERVATION: Duration = Duration::from_secs(1);

/// Formats a `--bgppeers` entry with BFD.
fn peer_text(address: IpAddr, asn: u32, distance: PeerDistance, bfd: Bfd) -> String {
    let multihop = distance == PeerDistance::Multihop;
    let address = match address {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => format!("[{address}]"),
    };
    let Bfd { tx, rx, multiplier } = bfd;
    // The fields are address, AS, password, multihop, port, multiprotocol options and BFD.
    format!("{address}:{asn}::{multihop}:::true;{rx};{tx};{multiplier}")
}

/// A `--bgppeers` entry for a directly connected peer with BFD.
pub(crate) fn direct_peer(address: IpAddr, asn: u32, bfd: Bfd) -> String {
    peer_text(address, asn, PeerDistance::Direct, bfd)
}

/// A `--bgppeers` entry for a multihop peer with BFD.
pub(crate) fn multihop_peer(address: IpAddr, asn: u32, bfd: Bfd) -> String {
    peer_text(address, asn, PeerDistance::Multihop, bfd)
}

/// A BGP session between a router and the node, with BFD at both ends.
pub(crate) struct BfdPeering {
    pub(crate) router: Rc<Router>,
    pub(crate) vipcast: Rc<Process>,
    /// The router's address.
    pub(crate) peer: IpAddr,
    /// The node's address.
    pub(crate) node: IpAddr,
}

impl BfdPeering {
    /// Starts one router of each kind and one vipcast on the data network, with `timers` at both ends.
    pub(crate) fn start(site: &mut Site, kinds: &[RouterKind], timers: Bfd) -> Result<Vec<Self>> {
        let node = node_address(NODE);
        let mut routers = Vec::new();
        let mut spec = site.spec(NODE, &[]);
        for kind in kinds {
            let neighbors = vec![Neighbor { bfd: Some(timers), ..Neighbor::new(node) }];
            routers.push(site.router(*kind, RouterConfig { neighbors, ..RouterConfig::new(*kind) })?);
            spec = spec.peer_text(direct_peer(kind.address(), kind.asn(), timers));
        }
        let vipcast = site.vipcast(NODE, &spec)?;

        let mut peerings = Vec::new();
        for router in routers {
            let peer = router.kind().address();
            peerings.push(Self { router, vipcast: Rc::clone(&vipcast), peer, node });
        }
        for peering in &peerings {
            peering.wait_up()?;
        }
        Ok(peerings)
    }

    /// Waits until the router reports BFD as up and has the node's route.
    pub(crate) fn wait_up(&self) -> Result<()> {
        self.router.wait_bfd(self.node, "up", TIMEOUT, |session| session.is_up())?;
        self.router.wait_best(PREFIX, self.node, TIMEOUT).map(drop)
    }

    /// Waits for a log event about this peer.
    pub(crate) fn wait_log(&self, mark: u64, pattern: Pattern) -> Result<String> {
        self.vipcast.wait_log_since(mark, &pattern.field("peer", peer_name(self.peer)), TIMEOUT)
    }
}

/// A BFD Down packet (RFC 5880 §4.1). It has no remote discriminator, so the receiver matches it by its addresses.
fn down_packet() -> Vec<u8> {
    const VERSION_1: u8 = 0x20;
    const STATE_DOWN: u8 = 0x40;
    const MULTIPLIER: u8 = 3;
    const LENGTH: u8 = 24;
    let local_discriminator = 9_u32.to_be_bytes();
    let remote_discriminator = [0; 4];
    // Both the transmit and the receive interval are 1 s, in microseconds.
    let interval = 1_000_000_u32.to_be_bytes();
    let no_echo = [0; 4];
    let header = [VERSION_1, STATE_DOWN, MULTIPLIER, LENGTH];
    [header, local_discriminator, remote_discriminator, interval, interval, no_echo].concat()
}

/// Sends one [`down_packet`] from `from` to `to`.
pub(crate) fn send_down(host: &Host, from: IpAddr, to: (IpAddr, u16), ttl: u8) -> Result<()> {
    let packet = down_packet();
    host.in_namespace(|| {
        let socket = UdpSocket::bind((from, 0))?;
        socket.set_ttl(ttl.into())?;
        socket.send_to(&packet, to)?;
        Ok(())
    })
}
