//! Configuration and socket errors of the BGP speaker.

use std::io;
use std::net::{IpAddr, SocketAddr};

use super::settings::PeerKey;

/// An error of the speaker. The text fits after "failed to start the BGP speaker: ", but not after "failed to ".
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
    #[error("the kernel rejected the TCP-MD5 key for peer {} ({}), so the session stays down; {}", .0, .1, md5_remedy(.1))]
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

impl Error {
    /// The text on its own. Some errors name the step that has failed, and the others are sentences already.
    pub fn sentence(&self) -> String {
        match self {
            Self::Socket { .. }
            | Self::Watchdog(_)
            | Self::Bfd(_)
            | Self::Timer(..)
            | Self::Listen { .. }
            | Self::Accept(_) => format!("failed to {self}"),
            Self::HoldTime(_)
            | Self::Duplicate(_)
            | Self::PasswordLength(..)
            | Self::Md5Refused(..)
            | Self::TtlRefused(..)
            | Self::SourceIsVip(..)
            | Self::NoSource(..)
            | Self::AwaitedUnnumbered(_)
            | Self::SameHost(..)
            | Self::SameHostBfd(..)
            | Self::PortInUse(_)
            | Self::PortDenied(_)
            | Self::Ending => self.to_string(),
        }
    }
}

fn md5_remedy(error: &io::Error) -> &'static str {
    match error.raw_os_error() {
        Some(libc::EOPNOTSUPP) => {
            "FIPS mode forbids MD5, so remove the password here and on the router, or boot without fips=1"
        }
        // The keys of a socket count against this limit.
        Some(libc::ENOMEM) => "free memory, or raise the sysctl net.core.optmem_max",
        _ => "use Linux 4.13 or later with CONFIG_TCP_MD5SIG",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer() -> PeerKey {
        SocketAddr::from(([192, 0, 2, 1], 179)).into()
    }

    #[test]
    fn the_advice_for_a_rejected_key_depends_on_the_cause() {
        let causes = [
            (libc::EOPNOTSUPP, "fips=1"),
            (libc::ENOMEM, "net.core.optmem_max"),
            (libc::ENOPROTOOPT, "CONFIG_TCP_MD5SIG"),
        ];
        for (errno, expected) in causes {
            let text = Error::Md5Refused(peer(), io::Error::from_raw_os_error(errno)).to_string();
            let named: Vec<&str> = causes.iter().map(|(_, name)| *name).filter(|name| text.contains(name)).collect();
            assert_eq!(named, [expected]);
        }
    }

    #[test]
    fn only_a_step_follows_failed_to() {
        let denied = || io::Error::from(io::ErrorKind::PermissionDenied);
        for (error, start) in [
            (Error::Socket { peer: peer(), step: "open a socket", source: denied() }, "failed to open a socket"),
            (Error::Bfd(denied()), "failed to start the BFD thread"),
            (Error::Md5Refused(peer(), denied()), "the kernel rejected the TCP-MD5 key"),
            (Error::TtlRefused(peer(), denied()), "the kernel rejected ttl-security"),
            (Error::NoSource(peer(), [192, 0, 2, 9].into()), "no source address"),
            (Error::PortInUse(([0, 0, 0, 0], 179).into()), "cannot listen"),
        ] {
            assert!(error.sentence().starts_with(start), "{}", error.sentence());
        }
    }
}
