//! Equinix Metal (formerly Packet): BGP neighbour discovery and Elastic IP assignment.
//!
//! `responses` interprets responses and `error` classifies errors; both are pure. [`Metal`] sends the requests.

#[cfg(feature = "daemon")]
mod client;
mod error;
#[cfg(feature = "daemon")]
mod paging;
#[cfg(feature = "daemon")]
mod poller;
#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon calls the API"))]
mod responses;

#[cfg(feature = "daemon")]
pub use client::Metal;
pub use error::{MetalError, Retry, retry_delay};
#[cfg(feature = "daemon")]
pub(super) use poller::MetalProvider;
pub use responses::Assignment;
pub use responses::Device;
