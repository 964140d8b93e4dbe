//! Serves the node's status over HTTP, on the control socket and on SIGUSR1.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::Write as _;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use http::StatusCode;

use crate::base::clock::now;
use crate::base::text::{escape, escape_json};
use crate::base::time::Instant;
use crate::daemon::control::{ControlServer, Controllable};
use crate::daemon::http::{self as web, Alive, Page, Pages, TEXT};
use crate::daemon::shutdown::SignalStream;
use crate::daemon::status::{page, table};
use crate::settings::Config;

/// How long a rendered page is cached. Requests are unauthenticated and must not monopolize the CPU.
const CACHE_TTL: Duration = Duration::from_millis(500);

/// A page renderer.
type Render = fn(&dyn Controllable) -> Page;

/// All pages, by path.
const PAGES: [(&str, Render); 4] =
    [("/", render_html), ("/metrics", render_metrics), ("/status", render_json), ("/readyz", render_readiness)];

/// Serves the status over HTTP, on the control socket and on SIGUSR1. Never returns.
pub(crate) fn serve_endpoints<N: Controllable>(
    config: &Config,
    node: Arc<N>,
) -> impl Future<Output = Infallible> + Send + use<N> {
    let address = config.http;
    let path = config.control_socket.clone();
    let pages = Arc::new(PageCache::new(node.clone()));
    async move {
        let http_server = async {
            if let Some(address) = address {
                web::serve(address, "--prometheusHTTPServer", pages).await;
            }
        };
        let control_server = async {
            if let Some(path) = path {
                ControlServer::new(path, node.clone()).run().await;
            }
        };
        tokio::join!(http_server, control_server, print_on_sigusr1(node.clone()));
        // Reached only if both servers are disabled and the signal handler could not be installed.
        std::future::pending().await
    }
}

/// Prints the output of `vipcast status` on each SIGUSR1.
async fn print_on_sigusr1<N: Controllable>(node: Arc<N>) {
    let mut signals = match SignalStream::to_print() {
        Ok(signals) => signals,
        Err(error) => {
            tracing::warn!(
                reason = %error,
                event = "signal_handler_failed",
                "failed to install the SIGUSR1 handler; the signal will terminate vipcast"
            );
            return;
        }
    };
    loop {
        signals.next().await;
        let text = table::render(&node.status());
        // A full pipe must not block the runtime. Signals that arrive meanwhile are merged into one.
        let _ = tokio::task::spawn_blocking(move || std::io::stdout().write_all(text.as_bytes())).await;
    }
}

/// The HTTP handler and its page cache.
#[derive(Debug)]
struct PageCache<N> {
    node: Arc<N>,
    /// Each page and the time at which it was rendered, by path.
    rendered: Mutex<BTreeMap<&'static str, (Instant, Page)>>,
}

impl<N: Controllable> PageCache<N> {
    fn new(node: Arc<N>) -> Self {
        Self { node, rendered: Mutex::default() }
    }

    /// Holds the lock while rendering, so that concurrent requests do not each render the page.
    fn cached_or_render(&self, path: &'static str, render: Render) -> Page {
        let now = now();
        let mut rendered = self.rendered.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((rendered_at, page)) = rendered.get(path)
            && now < *rendered_at + CACHE_TTL
        {
            return page.clone();
        }

        let page = render(&*self.node);
        rendered.insert(path, (now, page.clone()));
        page
    }
}

impl<N: Controllable> Pages for PageCache<N> {
    fn page(&self, path: &str) -> Option<Page> {
        let Some((path, render)) = PAGES.iter().find(|(page_path, _)| *page_path == path) else {
            // The liveness endpoints do not depend on the status.
            return Alive.page(path);
        };
        // Rendering thousands of addresses is slow and must not stall other tasks.
        Some(tokio::task::block_in_place(|| self.cached_or_render(path, *render)))
    }
}

fn render_html(node: &dyn Controllable) -> Page {
    Page::new("text/html; charset=utf-8", page::render(&node.status()))
}

fn render_metrics(node: &dyn Controllable) -> Page {
    Page::new("text/plain; version=0.0.4; charset=utf-8", node.metrics())
}

fn render_json(node: &dyn Controllable) -> Page {
    let document = serde_json::to_string_pretty(&node.status()).unwrap_or_default();
    Page::new("application/json", escape_json(&document))
}

/// Responds with 200 or 503, by the same rule as `vipcast status --ready`.
fn render_readiness(node: &dyn Controllable) -> Page {
    match node.unready_reason() {
        None => Page::new(TEXT, "OK\n"),
        Some(reason) => Page { status: StatusCode::SERVICE_UNAVAILABLE, ..Page::new(TEXT, escape(&reason) + "\n") },
    }
}
