//! Runs the health checks, and follows the links, sessions and VIPs for the trackers of
//! [`vipcast_ownership_core::health`].

pub mod checker;
mod coverage;
pub mod monitor;
mod path;
mod probe;
pub mod vip_port;

pub use probe::{HealthCheck, probe};
