//! The control socket and HTTP endpoints.
//!
//! Preserves the released `vipcast::control`. It forwards to `daemon::control`, and converts the status document.

#[cfg(feature = "daemon")]
mod server;

#[cfg(feature = "daemon")]
pub use server::{Node, Server};

/// The control socket client.
#[cfg(feature = "daemon")]
pub mod client {
    use std::path::Path;
    use std::time::Duration;

    use super::protocol::Request;
    use crate::compat::status::document::Status;
    use crate::daemon::control::client;
    pub use crate::daemon::control::client::Error;

    /// Sends a request and reads the response.
    ///
    /// # Errors
    /// If the connection fails, the response is invalid, or the daemon rejects the request.
    pub fn ask(path: &Path, request: &Request) -> Result<Status, Error> {
        client::send(path, request).map(Status::from_document)
    }

    /// Requests a drain and waits until nothing is announced or bound. A zero `timeout` skips the wait.
    ///
    /// # Errors
    /// As for [`ask`], or if the drain times out.
    pub fn drain(path: &Path, persistent: bool, timeout: Duration) -> Result<Status, Error> {
        client::drain(path, persistent, timeout).map(Status::from_document)
    }
}

/// The control protocol.
pub mod protocol {
    use crate::compat::status::document::Status;
    pub use crate::daemon::control::protocol::{
        Command, MAX_REQUEST_BYTES as LONGEST_REQUEST, MAX_RESPONSE_BYTES as LONGEST_ANSWER, Request,
    };

    /// A response.
    #[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum Answer {
        /// The status immediately after the command.
        Status(Box<Status>),
        /// Why the request failed. The text completes "failed to ".
        Error(String),
    }
}

#[doc(hidden)]
#[deprecated(note = "moved to `vipcast::status::document`")]
pub mod status {
    pub use crate::compat::status::document::*;
}

#[doc(hidden)]
#[deprecated(note = "moved to `vipcast::status::events`")]
pub mod events {
    pub use crate::compat::status::events::*;
}

#[doc(hidden)]
#[deprecated(note = "moved to `vipcast::status::table`")]
pub mod table {
    pub use crate::compat::status::table::*;
}

#[doc(hidden)]
#[deprecated(note = "moved to `vipcast::status::timestamps`")]
pub mod timestamps {
    pub use crate::compat::status::timestamps::*;
}

#[cfg(feature = "daemon")]
#[doc(hidden)]
#[deprecated(note = "moved to `vipcast::status::metrics`")]
pub mod metrics {
    pub use crate::compat::status::metrics::*;
}

#[cfg(feature = "daemon")]
#[doc(hidden)]
#[deprecated(note = "moved to `vipcast::status::page`")]
pub mod page {
    pub use crate::compat::status::page::*;
}

#[doc(hidden)]
#[deprecated(note = "use `vipcast::status::timestamps`")]
pub mod wall {
    pub use crate::compat::status::timestamps::*;
}
