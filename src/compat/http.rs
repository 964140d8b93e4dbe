//! A read-only HTTP server for health probes, metrics and the status page.
//!
//! Preserves the released `vipcast::http` by re-exporting `daemon::http`.

pub use crate::daemon::http::{Alive, Page, Pages, TEXT, serve};

#[doc(hidden)]
#[deprecated(note = "use `serve`")]
pub async fn healthz(port: u16) {
    serve(super::listen::everywhere(port), "--healthCheckPort", std::sync::Arc::new(Alive)).await;
}
