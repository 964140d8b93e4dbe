//! The control protocol: one JSON request line and one JSON response line per connection. Pure.

use serde::{Deserialize, Serialize};

use crate::daemon::status::document::{NodeStatus, VERSION};
use crate::daemon::status::settings::RunningSettings;

/// The maximum request size in bytes, including the newline.
pub(crate) const MAX_REQUEST_BYTES: usize = 1024;
/// The maximum response size in bytes: enough for thousands of addresses with dozens of peers each.
pub(crate) const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// A request. Unknown fields are rejected, so that a command is never partly understood.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Request {
    /// [`VERSION`].
    pub(crate) version: u32,
    /// The operation.
    pub(crate) command: Command,
    /// For `drain`: whether the drain survives a restart.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) persistent: bool,
    /// For `log`: the minimum level, named as in configuration files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) level: Option<String>,
}

/// An operation on the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Command {
    /// Return the status document.
    Status,
    /// Hand leases over, withdraw the VIPs and stop campaigning. The response does not wait for completion.
    Drain,
    /// Cancel a drain.
    Undrain,
    /// Change the log level.
    Log,
    /// Return only why the node is not ready, which visits no VIP or Service.
    Readiness,
    /// Return the running settings.
    Settings,
    /// Return the last lines of the log.
    RecentLog,
}

impl Request {
    /// Creates a request with the current protocol version.
    #[must_use]
    pub(crate) const fn new(command: Command) -> Self {
        Self { version: VERSION, command, persistent: false, level: None }
    }
}

/// A response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Response {
    /// The status immediately after the command.
    Status(Box<NodeStatus>),
    /// The response to [`Command::Readiness`].
    Readiness { unready_reason: Option<String> },
    /// The response to [`Command::Settings`].
    Settings(Box<RunningSettings>),
    /// The response to [`Command::RecentLog`].
    RecentLog(Vec<String>),
    /// Why the request failed. The text completes "failed to ".
    Error(String),
}
