//! Equinix Metal (formerly Packet): BGP neighbour discovery and Elastic IP assignment.
//!
//! `responses` interprets responses and `error` classifies errors; both are pure. [`Metal`] sends the requests.

mod client;
mod error;
mod paging;
mod poller;
mod responses;

pub use client::Metal;
pub use error::{MetalError, Retry, retry_delay};
pub(super) use poller::MetalProvider;
pub use responses::Assignment;
pub use responses::Device;
