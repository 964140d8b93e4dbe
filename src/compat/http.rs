//! A read-only HTTP server for health probes, metrics and the status page.
//!
//! Preserves the released `vipcast::http`, whose pages are not async.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::daemon::http as current;
pub use crate::daemon::http::{Alive, Page, TEXT};

/// Routes request paths to responses.
pub trait Pages: Send + Sync + 'static {
    /// The response for `path`, or `None` for 404.
    fn page(&self, path: &str) -> Option<Page>;
}

impl Pages for Alive {
    fn page(&self, path: &str) -> Option<Page> {
        current::liveness_page(path)
    }
}

struct Adapter<P>(Arc<P>);

impl<P: Pages> current::Pages for Adapter<P> {
    async fn page(&self, path: &str) -> Option<Page> {
        self.0.page(path)
    }
}

/// Serves `pages` on `address` and never returns. `option` names the setting in bind errors.
pub async fn serve(address: SocketAddr, option: &str, pages: Arc<impl Pages>) {
    current::serve(address, option, Arc::new(Adapter(pages))).await;
}

#[doc(hidden)]
#[deprecated(note = "use `serve`")]
pub async fn healthz(port: u16) {
    serve(super::listen::everywhere(port), "--healthCheckPort", Arc::new(Alive)).await;
}
