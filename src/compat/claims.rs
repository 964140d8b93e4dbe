//! Derives the control-plane VIP claims and their leases from the configuration.
//!
//! Preserves the released `vipcast::claims`. It converts the configuration and calls `ownership::claims`.

use crate::compat::config::{Config, LeaseConfig};
use crate::compat::convert::Released;
use crate::compat::vip::Claim;
use crate::ownership::claims;

/// The claims for the configured control-plane VIPs.
#[must_use]
pub fn of_control_plane(config: &Config) -> Vec<Claim> {
    Released::from_internal(&claims::of_control_plane(&config.to_internal()))
}

/// The leases of the control-plane VIPs, starting with the main one. They differ only in name.
#[must_use]
pub fn leases(config: &Config) -> Vec<LeaseConfig> {
    claims::leases(&config.to_internal())
}

#[doc(hidden)]
#[deprecated(note = "moved to `vipcast::services`")]
pub mod services {
    pub use crate::compat::services::ipam::pool;
    pub use crate::compat::services::*;
}
