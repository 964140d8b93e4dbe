//! The HTTP client for the Kubernetes API, health checks, hooks, provider APIs and the status pages of other nodes.
//!
//! A [`Client`] talks to one server and keeps its connections. It follows no redirects, and has no timeout of its own.

pub(super) mod auth;
mod client;
mod connector;
mod error;
pub(crate) mod json;
pub mod keepalive;
mod multiplex;
mod pool;
pub(super) mod response;
pub mod tls;
pub(super) mod url;

pub use client::Client;
pub(super) use client::ClientOptions;
pub use connector::Vips;
pub(crate) use error::SetupError;
pub use error::{RequestError, tls_failure};
pub(super) use error::{error_chain, is_certificate_error, is_connect_error};
pub(super) use multiplex::{ConnectionFull, ConnectionId, StreamGuard};
pub(super) use pool::Usage;
pub use url::{BaseUrl, percent_decode};
