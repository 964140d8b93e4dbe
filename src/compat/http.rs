//! A read-only HTTP server for health probes, metrics and the status page.

pub use crate::daemon::http::{Alive, Page, Pages, TEXT, serve};

#[expect(deprecated, reason = "a released path")]
pub use crate::daemon::http::healthz;
