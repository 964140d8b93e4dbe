//! The control socket and HTTP endpoints.

#[cfg(feature = "daemon")]
pub use crate::daemon::control::{Node, Server};

/// The control socket client.
#[cfg(feature = "daemon")]
pub mod client {
    pub use crate::daemon::control::client::{Error, ask, drain};
}

/// The control protocol.
pub mod protocol {
    pub use crate::daemon::control::protocol::{Answer, Command, LONGEST_ANSWER, LONGEST_REQUEST, Request};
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
