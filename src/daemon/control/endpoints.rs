//! Serves the node's status over HTTP, on the control socket and on SIGUSR1.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use tokio::sync::{mpsc, oneshot};

use crate::base::clock::now;
use crate::base::text::{escape, escape_json};
use crate::base::time::Instant;
use crate::daemon::control::{ControlServer, Controllable};
use crate::daemon::http::{self as web, Page, Pages, TEXT, liveness_page};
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
    async move {
        let http_server = async {
            if let Some(address) = address {
                let pages = Arc::new(Renderer::start(node.clone()));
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

/// The HTTP handler, whose thread renders one page at a time. Dropping it ends the thread.
///
/// Rendering thousands of addresses is slow, and must not stall other tasks. glibc keeps the memory that a thread has
/// freed for that thread, so a pool would need that of the largest page once for each of its threads.
struct Renderer(mpsc::Sender<PageRequest>);

struct PageRequest {
    path: &'static str,
    render: Render,
    received_at: Instant,
    reply: oneshot::Sender<Page>,
}

impl Renderer {
    fn start(node: Arc<impl Controllable>) -> Self {
        // Further requests wait in their connections, and end with them.
        let (sender, requests) = mpsc::channel(1);
        tokio::task::spawn_blocking(move || render_pages(&*node, requests));
        Self(sender)
    }
}

impl Pages for Renderer {
    async fn page(&self, path: &str) -> Option<Page> {
        let Some((path, render)) = PAGES.into_iter().find(|(page_path, _)| *page_path == path) else {
            // The liveness endpoints do not depend on the status.
            return liveness_page(path);
        };
        let (reply, page) = oneshot::channel();
        self.0.send(PageRequest { path, render, received_at: now(), reply }).await.ok()?;
        page.await.ok()
    }
}

fn render_pages(node: &dyn Controllable, mut requests: mpsc::Receiver<PageRequest>) {
    // Each page and the time at which it expires, by path.
    let mut cache = BTreeMap::<&str, (Instant, Page)>::new();
    while let Some(PageRequest { path, render, received_at, reply }) = requests.blocking_recv() {
        // This comes first, so that the new page can use the memory of the old ones.
        cache.retain(|_, (expires_at, _)| received_at < *expires_at);
        let (_, page) = cache.entry(path).or_insert_with(|| (now() + CACHE_TTL, render(node)));
        // The client may have gone.
        let _ = reply.send(page.clone());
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

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt as _;

    use super::*;
    use crate::daemon::control::CommandError;
    use crate::daemon::status::document::NodeStatus;

    /// A node whose metrics are the number of earlier scrapes.
    struct Counter {
        scrapes: AtomicUsize,
        /// Each scrape waits here.
        barrier: Barrier,
    }

    impl Controllable for Counter {
        fn status(&self) -> NodeStatus {
            NodeStatus::default()
        }

        fn metrics(&self) -> String {
            self.barrier.wait();
            self.scrapes.fetch_add(1, Ordering::Relaxed).to_string()
        }

        fn drain(&self, _: bool) -> Result<(), CommandError> {
            Ok(())
        }

        fn undrain(&self) -> Result<(), CommandError> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn requests_share_a_page_until_it_expires() {
        let renderer = Renderer::start(Arc::new(Counter { scrapes: 0.into(), barrier: Barrier::new(1) }));
        let scrape = async |received_at| {
            let (reply, page) = oneshot::channel();
            let request = PageRequest { path: "/metrics", render: render_metrics, received_at, reply };
            renderer.0.send(request).await.unwrap();
            page.await.unwrap().body
        };
        let start = now();
        assert_eq!(scrape(start).await, "0");
        assert_eq!(scrape(start + CACHE_TTL / 2).await, "0");
        assert_eq!(scrape(now() + CACHE_TTL).await, "1");
    }

    #[tokio::test]
    async fn a_slow_scrape_delays_no_liveness_probe_and_its_client_may_leave() {
        let node = Arc::new(Counter { scrapes: 0.into(), barrier: Barrier::new(2) });
        let renderer = Renderer::start(node.clone());
        let scrape = renderer.page("/metrics").now_or_never();
        let probe = renderer.page("/healthz").now_or_never();
        node.barrier.wait();

        assert_eq!(scrape, None);
        assert_eq!(probe, Some(Some(Page::new(TEXT, "OK\n"))));
        assert_eq!(renderer.page("/status").await.unwrap().kind, "application/json");
    }
}
