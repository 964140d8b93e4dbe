//! Configuration and socket errors of the BGP speaker.

use std::io;
use std::net::{IpAddr, SocketAddr};

use super::settings::PeerKey;

/// An error of the speaker; the text fits after "failed to start the BGP speaker: " or "failed to reach the peer: ".
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A hold time BGP cannot express.
    #[error("invalid hold time {0} s: expected 0, or 3 to 65535 whole seconds")]
    HoldTime(u64),
    /// A peer is configured twice.
    #[error("peer {0} is configured twice: remove one of them")]
    Duplicate(PeerKey),
    /// The password length is invalid.
    #[error("the password of peer {0} has {1} bytes; TCP-MD5 requires 1 to 80")]
    PasswordLength(PeerKey, usize),
    /// The kernel rejected the TCP-MD5 key.
    #[error(
        "the kernel rejected the TCP-MD5 key for peer {0} ({1}), so the session stays down; use a kernel with \
         CONFIG_TCP_MD5SIG"
    )]
    Md5Refused(PeerKey, io::Error),
    /// The kernel rejected the minimum TTL option.
    #[error(
        "the kernel rejected ttl-security for peer {0} ({1}), so the session stays down; use a kernel with IP_MINTTL \
         and IPV6_MINHOPCOUNT"
    )]
    TtlRefused(PeerKey, io::Error),
    /// The configured source address is a VIP.
    #[error("source address {1} for peer {0} is a VIP, which moves on failover; use one of the node's own addresses")]
    SourceIsVip(PeerKey, IpAddr),
    /// The only usable source address is a VIP.
    #[error(
        "no source address for peer {0}: only the VIP {1} can reach it; add an address to the node, or set sourceIP"
    )]
    NoSource(PeerKey, IpAddr),
    /// A socket operation failed during connection setup.
    #[error("{step} for peer {peer}: {source}")]
    Socket {
        /// The affected peer.
        peer: PeerKey,
        /// The operation that failed.
        step: &'static str,
        /// The underlying OS error.
        source: io::Error,
    },
    /// The watchdog could not be started: without it nothing is announced.
    #[error("start the watchdog thread: {0}")]
    Watchdog(io::Error),
    /// BFD could not be started.
    #[error("start the BFD thread: {0}")]
    Bfd(io::Error),
    /// A peer's timer could not be created.
    #[error("create a timer for peer {0}: {1}")]
    Timer(PeerKey, io::Error),
    /// An unnumbered peer with a password accepts incoming connections, but TCP-MD5 needs its address in advance.
    #[error(
        "unnumbered peer {0} cannot use a password for incoming connections, because TCP-MD5 needs its address; \
         configure the address, or set connect=active"
    )]
    AwaitedUnnumbered(PeerKey),
    /// Two peers share an address, so their incoming connections cannot be distinguished.
    #[error(
        "peers {0} and {1} share an address and both accept incoming connections; set connect=active for one of them"
    )]
    SameHost(PeerKey, PeerKey),
    /// Two BFD peers share an address, which is all that identifies them to BFD.
    #[error("peers {0} and {1} share an address and both use BFD; enable it for only one of them")]
    SameHostBfd(PeerKey, PeerKey),
    /// The listen address is in use.
    #[error(
        "cannot listen for peers at {0}: the address is in use, probably by another BGP daemon; stop it, change \
         --bgpListenPort, or set connect=active for all peers"
    )]
    PortInUse(SocketAddr),
    /// The process may not bind a privileged port.
    #[error(
        "cannot listen for peers at {0}: permission denied; grant CAP_NET_BIND_SERVICE, set --bgpListenPort to 1024 \
         or higher, or set connect=active for all peers"
    )]
    PortDenied(SocketAddr),
    /// A socket operation failed during listener setup.
    #[error("{step} at {at}: {source}")]
    Listen {
        /// The listen address.
        at: SocketAddr,
        /// The operation that failed.
        step: &'static str,
        /// The underlying OS error.
        source: io::Error,
    },
    /// The speaker is shutting down and cannot be reconfigured.
    #[error("the BGP speaker is shutting down")]
    Ending,
    /// The listening sockets could not be registered with the runtime.
    #[error("accept connections: {0}")]
    Accept(io::Error),
}
