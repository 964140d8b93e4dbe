//! The control socket and HTTP endpoints: status queries, draining and the log level.
//!
//! ```text
//! vipcast status ─► one JSON line ─► /run/vipcast/vipcast.sock ─► Server ─► Node (app) ─► one JSON line ─► table
//! ```
//!
//! This module makes no decisions. `status` builds the document, and the other components execute the requests.

#[cfg(feature = "daemon")]
pub mod client;
#[cfg(feature = "daemon")]
pub(crate) mod endpoints;
#[cfg(feature = "daemon")]
pub(crate) mod location;
pub mod protocol;
#[cfg(feature = "daemon")]
pub(crate) mod running;
#[cfg(feature = "daemon")]
mod server;
#[cfg(feature = "daemon")]
pub(crate) mod starting;

#[cfg(feature = "daemon")]
pub use server::{Node, Server};

#[doc(hidden)]
#[deprecated(note = "moved to `vipcast::status::document`")]
pub mod status {
    pub use crate::status::document::*;
}

#[doc(hidden)]
#[deprecated(note = "moved to `vipcast::status::events`")]
pub mod events {
    pub use crate::status::events::*;
}

#[doc(hidden)]
#[deprecated(note = "moved to `vipcast::status::table`")]
pub mod table {
    pub use crate::status::table::*;
}

#[doc(hidden)]
#[deprecated(note = "moved to `vipcast::status::timestamps`")]
pub mod timestamps {
    pub use crate::status::timestamps::*;
}

#[cfg(feature = "daemon")]
#[doc(hidden)]
#[deprecated(note = "moved to `vipcast::status::metrics`")]
pub mod metrics {
    pub use crate::status::metrics::*;
}

#[cfg(feature = "daemon")]
#[doc(hidden)]
#[deprecated(note = "moved to `vipcast::status::page`")]
pub mod page {
    pub use crate::status::page::*;
}

#[doc(hidden)]
#[deprecated(note = "use `vipcast::status::timestamps`")]
pub mod wall {
    pub use crate::status::timestamps::*;
}
