//! TCP traffic through the VIP: a server on every node, with short-lived and long-lived clients.
//!
//! The helpers run inside the namespaces. The server sends its node's name to each client, and the clients print
//! their results, which [`TcpProbe`] and [`PersistentClient`] parse.

mod client;
mod persistent;
mod probe;
mod server;

use std::time::Duration;

use anyhow::Result;

use crate::host::Host;
use crate::paths;
use crate::process::Process;

pub use client::{run_persistent_client, run_probe};
pub use persistent::{ConnectionChange, PersistentClient, TrafficPattern};
pub use probe::{TcpAttempt, TcpProbe};
pub use server::run_server;

/// The servers' port.
pub const PORT: u16 = 7000;
/// The connect and read timeout. Lost SYNs are retransmitted after 1 and 3 s.
const TIMEOUT: Duration = Duration::from_secs(5);

// The first byte that a client sends is its *selector*. It selects what the server does after it has sent its name.
/// The server closes the connection.
pub(crate) const CLOSE: u8 = b'o';
/// The server keeps the connection open, and sends nothing more.
const IDLE: u8 = b's';
/// The server keeps sending its name.
const STREAM: u8 = b't';
/// The server sends back everything that it receives.
pub(crate) const ECHO: u8 = b'e';

/// Starts a server that identifies itself as `name`. Like an API server, it listens on all of the host's addresses.
///
/// # Errors
/// If the helper cannot be started.
pub fn serve(host: &Host, name: &str) -> Result<Process> {
    host.spawn("tcp-server", &paths::current_exe()?, |command| {
        command.args(["serve", name]);
    })
}

/// Parses a time that a helper printed, in nanoseconds since boot.
fn parse_time(text: &str) -> Option<Duration> {
    text.parse().ok().map(Duration::from_nanos)
}
