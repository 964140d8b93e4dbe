//! One snapshot of the node and its renderings.

/// The JSON document of `vipcast status`.
pub mod document {
    pub use crate::daemon::status::document::{
        Announced, BUILD, Balancer, BalancerServer, Bfd, Configuration, Counts, Drain, Event, Fitness, LastHolder,
        Leadership, Mode, OtherNode, Peer, Refused, Role, Said, Service, Since, Status, Unsendable, VERSION, Vip,
        seconds,
    };
}

/// A ring buffer of recent events.
pub mod events {
    pub use crate::daemon::status::events::{Event, Events, KEPT, Kind};
}

/// The status of optional features.
pub mod extras {
    pub use crate::daemon::status::extras::Extras;
}

/// The `failover` object of the status.
pub mod failover {
    pub use crate::daemon::status::failover::{Detection, Failover};
}

/// Renders the status as Prometheus metrics.
#[cfg(feature = "daemon")]
pub mod metrics {
    pub use crate::daemon::status::metrics::render;
}

/// Renders the status as a self-contained web page that refreshes without JavaScript.
#[cfg(feature = "daemon")]
pub mod page {
    pub use crate::daemon::status::page::render;
}

/// Renders the status as text, wrapped at 100 columns.
pub mod table {
    pub use crate::daemon::status::table::render;
}

/// Wall-clock timestamps, for display only.
pub mod timestamps {
    pub use crate::daemon::status::timestamps::{Moment, Utc};
}
