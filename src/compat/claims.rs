//! Derives the control-plane VIP claims and their leases from the configuration.

pub use crate::ownership::claims::{leases, of_control_plane};

#[doc(hidden)]
#[deprecated(note = "moved to `vipcast::services`")]
pub mod services {
    pub use crate::compat::services::ipam::pool;
    pub use crate::compat::services::*;
}
