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

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::net::TcpListener;

    use super::*;
    use crate::namespace::{expect, isolate};
    use vipcast_runtime::captured_log::CapturedLog;

    #[tokio::test]
    async fn only_the_wildcard_falls_back_to_ipv4_and_not_if_its_port_is_in_use() {
        let loopback = SocketAddr::from((Ipv6Addr::LOCALHOST, 80));
        let log = CapturedLog::start();
        // Returns the address of the second attempt.
        let after = async |address, error: ErrorKind| {
            let error = RefCell::new(Some(error));
            bind_with_retry(address, "tests", async |address| error.take().map_or(Ok(address), |kind| Err(kind.into())))
                .await
        };
        let attempts = async {
            tokio::join!(
                after(wildcard(80), ErrorKind::Unsupported),
                after(wildcard(80), ErrorKind::AddrInUse),
                after(loopback, ErrorKind::AddrNotAvailable),
            )
        };
        assert_eq!(expect("the retries", attempts).await, ((Ipv4Addr::UNSPECIFIED, 80).into(), wildcard(80), loopback));
        assert_eq!(log.values("listen_failed", "address"), ["[::]:80", "[::1]:80"]);
    }

    #[test]
    #[ignore = "needs root"]
    fn a_listener_is_found_for_an_address_that_this_node_does_not_have() {
        isolate();
        let _listener = TcpListener::bind(wildcard(80)).unwrap();
        let addresses = ["10.0.0.40:80", "[fd00::40]:80", "10.0.0.40:81", "[fd00::40]:81"];
        assert_eq!(
            addresses.map(|address| has_listener(address.parse().unwrap()).unwrap()),
            [true, true, false, false]
        );
    }
}
