//! Binds listening sockets, and retries while a port is in use: the previous pod may still hold it.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use socket2::{Domain, Socket, Type};
use tokio::time::sleep;

use vipcast_base::time::LogThrottle;
use vipcast_runtime::clock::now;

/// Delay between bind attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The dual-stack wildcard address. [`bind_with_retry`] falls back to IPv4 on a host without IPv6.
#[must_use]
pub fn wildcard(port: u16) -> SocketAddr {
    (Ipv6Addr::UNSPECIFIED, port).into()
}

/// Calls `bind` until it succeeds. `purpose` names the listener in the log.
pub async fn bind_with_retry<T>(
    address: SocketAddr,
    purpose: &str,
    bind: impl AsyncFn(SocketAddr) -> io::Result<T>,
) -> T {
    let mut log_throttle = LogThrottle::default();
    loop {
        let result = match bind(address).await {
            // A host without IPv6 cannot bind the dual-stack wildcard.
            Err(error) if error.kind() != ErrorKind::AddrInUse && address.ip() == IpAddr::V6(Ipv6Addr::UNSPECIFIED) => {
                bind((Ipv4Addr::UNSPECIFIED, address.port()).into()).await
            }
            result => result,
        };

        match result {
            Ok(listener) => return listener,
            Err(error) => {
                let reason = error.to_string();
                if log_throttle.should_log(now(), &reason) {
                    log_bind_failure(address, purpose, error.kind(), &reason);
                }
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Whether a socket would accept connections to `address` if the node had that address. A bind conflicts with exactly
/// those sockets. With SO_REUSEADDR it ignores connections, and does not keep a starting server from the port.
pub fn has_listener(address: SocketAddr) -> io::Result<bool> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    // Only the leader has a VIP, so the bind must not require the address.
    match address {
        SocketAddr::V4(_) => socket.set_freebind_v4(true)?,
        SocketAddr::V6(_) => socket.set_freebind_v6(true)?,
    }
    match socket.bind(&address.into()) {
        Ok(()) => Ok(false),
        Err(error) if error.kind() == ErrorKind::AddrInUse => Ok(true),
        Err(error) => Err(error),
    }
}

fn log_bind_failure(address: SocketAddr, purpose: &str, kind: ErrorKind, reason: &str) {
    let remedy = match kind {
        ErrorKind::AddrNotAvailable => "configure an address that is assigned to this node",
        _ => "free the port or configure a different one",
    };
    tracing::error!(
        %address,
        reason,
        event = "listen_failed",
        "failed to listen for {purpose}; {remedy}; retrying every second"
    );
}
