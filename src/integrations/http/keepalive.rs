//! TCP keepalive for connections that carry watches.
//!
//! A server that loses power closes no connection, and a watch sends nothing that could fail. The kernel sends the
//! probes and the server's kernel answers them, so they wake no thread and a slow server passes them.

use std::io;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// The idle time before the first probe, and the interval between probes.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// The connection fails after this many unanswered probes, which is 4 s after the server's last packet.
pub(super) const PROBES: u32 = 3;
/// The same limit for unacknowledged data, during which the kernel sends no probe.
pub(super) const TIMEOUT: Duration = INTERVAL.saturating_mul(PROBES + 1);

/// Enables keepalive on an open connection.
pub fn enable(stream: &TcpStream) -> io::Result<()> {
    let keepalive = TcpKeepalive::new().with_time(INTERVAL).with_interval(INTERVAL).with_retries(PROBES);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}
