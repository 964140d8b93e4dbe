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
    /// The same peer twice.
    #[error("peer {0} is configured twice: remove one of them")]
    Duplicate(PeerKey),
    /// The password does not fit.
    #[error("the password of peer {0} has {1} bytes; TCP-MD5 requires 1 to 80")]
    PasswordLength(PeerKey, usize),
    /// The kernel does not do TCP-MD5.
    #[error(
        "the kernel rejected the TCP-MD5 key for peer {0} ({1}), so the session stays down; use a kernel with \
         CONFIG_TCP_MD5SIG"
    )]
    Md5Refused(PeerKey, io::Error),
    /// The kernel does not check the TTL of what arrives.
    #[error(
        "the kernel rejected ttl-security for peer {0} ({1}), so the session stays down; use a kernel with IP_MINTTL \
         and IPV6_MINHOPCOUNT"
    )]
    TtlRefused(PeerKey, io::Error),
    /// The source address asked for is a VIP.
    #[error("source address {1} for peer {0} is a VIP, which moves on failover; use one of the node's own addresses")]
    SourceIsVip(PeerKey, IpAddr),
    /// Only a VIP would do as source.
    #[error(
        "no source address for peer {0}: only the VIP {1} can reach it; add an address to the node, or set sourceIP"
    )]
    NoSource(PeerKey, IpAddr),
    /// A step on the way to a connection.
    #[error("{step} for peer {peer}: {source}")]
    Socket {
        /// Whose session.
        peer: PeerKey,
        /// What was tried.
        step: &'static str,
        /// What the kernel says.
        source: io::Error,
    },
    /// The watchdog could not be started: without it nothing is announced.
    #[error("start the watchdog thread: {0}")]
    Watchdog(io::Error),
    /// BFD could not be started.
    #[error("start the BFD thread: {0}")]
    Bfd(io::Error),
    /// No timer for a peer.
    #[error("create a timer for peer {0}: {1}")]
    Timer(PeerKey, io::Error),
    /// Nobody knows from where it would come.
    #[error(
        "unnumbered peer {0} cannot use a password for incoming connections, because TCP-MD5 needs its address; \
         configure the address, or set connect=active"
    )]
    AwaitedUnnumbered(PeerKey),
    /// Which of them a connection belongs to cannot be known.
    #[error(
        "peers {0} and {1} share an address and both accept incoming connections; set connect=active for one of them"
    )]
    SameHost(PeerKey, PeerKey),
    /// BFD knows them by the address alone.
    #[error("peers {0} and {1} share an address and both use BFD; enable it for only one of them")]
    SameHostBfd(PeerKey, PeerKey),
    /// Somebody else listens there.
    #[error(
        "cannot listen for peers at {0}: the address is in use, probably by another BGP daemon; stop it, change \
         --bgpListenPort, or set connect=active for all peers"
    )]
    PortInUse(SocketAddr),
    /// Low ports are for the privileged.
    #[error(
        "cannot listen for peers at {0}: permission denied; grant CAP_NET_BIND_SERVICE, set --bgpListenPort to 1024 \
         or higher, or set connect=active for all peers"
    )]
    PortDenied(SocketAddr),
    /// A step on the way to listening.
    #[error("{step} at {at}: {source}")]
    Listen {
        /// Where.
        at: SocketAddr,
        /// What was tried.
        step: &'static str,
        /// What the kernel says.
        source: io::Error,
    },
    /// It cannot be changed any more.
    #[error("the BGP speaker is shutting down")]
    Ending,
    /// The runtime does not take the sockets.
    #[error("accept connections: {0}")]
    Accept(io::Error),
}
