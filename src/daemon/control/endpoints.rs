//! Serves the node's status over HTTP, on the control socket and on SIGUSR1.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use http::{Request, StatusCode};
use tokio::sync::{mpsc, oneshot};

use crate::daemon::control::{ControlServer, Controllable};
use crate::daemon::http::{self as web, NodeAddresses, Page, Pages, TEXT, Visit, liveness_page};
use crate::daemon::shutdown::SignalStream;
use crate::daemon::status::anonymous::AnonymousView;
use crate::daemon::status::document::NodeStatus;
use crate::daemon::status::{page, table};
use vipcast_base::text::{escape, escape_json};
use vipcast_base::time::Instant;
use vipcast_ownership::status_page::StatusKey;
use vipcast_runtime::clock::now;
use vipcast_settings::Config;

/// How long a rendered page is cached. Anyone can send requests, which must not monopolize the CPU.
const CACHE_TTL: Duration = Duration::from_millis(500);

/// A page renderer. Without a view, the page has everything.
type Render = fn(&dyn Controllable, Option<&AnonymousView>) -> Page;

/// All pages, by path.
const PAGES: [(&str, Render); 4] =
    [("/", render_html), ("/metrics", render_metrics), ("/status", render_json), ("/readyz", render_readiness)];

/// Serves the status over HTTP, on the control socket and on SIGUSR1. Never returns.
pub(crate) fn serve_endpoints<N: Controllable>(
    config: &Config,
    addresses: NodeAddresses,
    node: Arc<N>,
) -> impl Future<Output = Infallible> + Send + use<N> {
    let address = config.http;
    let path = config.control_socket.clone();
    let key = StatusKey::of_process(config).filter(|_| node.has_private_names());
    let view = AnonymousView::new(config);
    async move {
        let http_server = async {
            if let Some(address) = address {
                let pages = Arc::new(Renderer::start(node.clone(), key, view));
                web::serve(address, "--prometheusHTTPServer", Some(addresses), pages).await;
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
struct Renderer {
    requests: mpsc::Sender<PageRequest>,
    /// `None` if everybody may read everything.
    key: Option<StatusKey>,
}

/// What a client may read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Access {
    Full,
    /// No name of a Service, namespace or pool.
    Anonymous,
}

impl Access {
    /// Pods arrive with an address of their node, so no other source than loopback is trusted.
    fn of(Visit { source, request }: &Visit, key: Option<StatusKey>) -> Self {
        let Some(key) = key else { return Self::Full };
        if source.to_canonical().is_loopback() || presented_key(request) == Some(key) {
            Self::Full
        } else {
            Self::Anonymous
        }
    }
}

fn presented_key(request: &Request<()>) -> Option<StatusKey> {
    if let Some(header) = request.headers().get(StatusKey::HEADER) {
        return StatusKey::parse(header.to_str().ok()?);
    }
    let mut parameters = form_urlencoded::parse(request.uri().query()?.as_bytes());
    let (_, text) = parameters.find(|(name, _)| name == StatusKey::PARAMETER)?;
    StatusKey::parse(&text)
}

struct PageRequest {
    path: &'static str,
    access: Access,
    render: Render,
    received_at: Instant,
    reply: oneshot::Sender<Page>,
}

impl Renderer {
    fn start(node: Arc<impl Controllable>, key: Option<StatusKey>, view: AnonymousView) -> Self {
        // Further requests wait in their connections, and end with them.
        let (sender, requests) = mpsc::channel(1);
        tokio::task::spawn_blocking(move || render_pages(&*node, &view, requests));
        Self { requests: sender, key }
    }
}

impl Pages for Renderer {
    async fn page(&self, visit: &Visit) -> Option<Page> {
        let path = visit.request.uri().path();
        let Some((path, render)) = PAGES.into_iter().find(|(page_path, _)| *page_path == path) else {
            // The liveness endpoints do not depend on the status.
            return liveness_page(path);
        };
        let (reply, page) = oneshot::channel();
        let access = Access::of(visit, self.key);
        self.requests.send(PageRequest { path, access, render, received_at: now(), reply }).await.ok()?;
        page.await.ok()
    }
}

fn render_pages(node: &dyn Controllable, view: &AnonymousView, mut requests: mpsc::Receiver<PageRequest>) {
    // Each page and the time at which it expires, by path and access.
    let mut cache = BTreeMap::<(&str, Access), (Instant, Page)>::new();
    while let Some(PageRequest { path, access, render, received_at, reply }) = requests.blocking_recv() {
        // This comes first, so that the new page can use the memory of the old ones.
        cache.retain(|_, (expires_at, _)| received_at < *expires_at);
        let view = match access {
            Access::Full => None,
            Access::Anonymous => Some(view),
        };
        let (_, page) = cache.entry((path, access)).or_insert_with(|| (now() + CACHE_TTL, render(node, view)));
        // The client may have gone.
        let _ = reply.send(page.clone());
    }
}

fn visible_status(node: &dyn Controllable, view: Option<&AnonymousView>) -> NodeStatus {
    match view {
        Some(view) => view.status(node.status()),
        None => node.status(),
    }
}

fn render_html(node: &dyn Controllable, view: Option<&AnonymousView>) -> Page {
    Page::new("text/html; charset=utf-8", page::render(&visible_status(node, view)))
}

fn render_metrics(node: &dyn Controllable, view: Option<&AnonymousView>) -> Page {
    let text = match view {
        Some(view) => view.metrics(&node.metrics()),
        None => node.metrics(),
    };
    Page::new("text/plain; version=0.0.4; charset=utf-8", text)
}

fn render_json(node: &dyn Controllable, view: Option<&AnonymousView>) -> Page {
    let document = serde_json::to_string_pretty(&visible_status(node, view)).unwrap_or_default();
    Page::new("application/json", escape_json(&document))
}

/// Responds with 200 or 503, by the same rule as `vipcast status --ready`.
fn render_readiness(node: &dyn Controllable, view: Option<&AnonymousView>) -> Page {
    let reason = match (node.unready_reason(), view) {
        (None, _) => return Page::new(TEXT, "OK\n"),
        (Some(reason), None) => escape(&reason),
        // The reason can name the Lease of a Service.
        (Some(_), Some(_)) => "not ready; run `vipcast status` on the node for the reason".to_owned(),
    };
    Page { status: StatusCode::SERVICE_UNAVAILABLE, ..Page::new(TEXT, reason + "\n") }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt as _;

    use super::*;
    use crate::daemon::control::CommandError;
    use crate::daemon::status::settings::RunningSettings;

    const KEY: &str = "0123456789abcdef0123456789abcdef";

    fn start(node: Arc<impl Controllable>) -> Renderer {
        Renderer::start(node, StatusKey::parse(KEY), AnonymousView::default())
    }

    fn visit(source: &str, target: &str) -> Visit {
        Visit { source: source.parse().unwrap(), request: Request::get(target).body(()).unwrap() }
    }

    /// A node whose metrics are the number of earlier scrapes.
    struct Counter {
        scrapes: AtomicUsize,
        /// Each scrape waits here.
        barrier: Barrier,
    }

    impl Controllable for Counter {
        fn status(&self) -> NodeStatus {
            let mut status = NodeStatus::default();
            status.health.reason = Some("cannot renew tenant/kubevip-web".to_owned());
            status
        }

        fn settings(&self) -> RunningSettings {
            RunningSettings::default()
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

    #[test]
    fn only_loopback_and_the_key_give_full_access() {
        let key = StatusKey::parse(KEY);
        for source in ["127.0.0.1", "127.0.0.2", "::1", "::ffff:127.0.0.1"] {
            assert_eq!(Access::of(&visit(source, "/?key=0"), key), Access::Full, "{source}");
        }
        for source in ["10.0.0.1", "::ffff:10.0.0.1", "fd00::1", "fe80::1"] {
            for target in ["/", "/?key", "/?key=", "/?key=0", &format!("/?key={KEY}0"), &format!("/?other={KEY}")] {
                assert_eq!(Access::of(&visit(source, target), key), Access::Anonymous, "{source} {target}");
            }
            assert_eq!(Access::of(&visit(source, &format!("/?a=b&key={KEY}")), key), Access::Full, "{source}");
            assert_eq!(Access::of(&visit(source, "/"), None), Access::Full, "{source}");
        }
    }

    #[test]
    fn the_key_can_be_a_header_and_no_header_can_claim_loopback() {
        for (name, value, access) in [
            ("Vipcast-Key", KEY, Access::Full),
            ("Vipcast-Key", "", Access::Anonymous),
            ("Host", "127.0.0.1", Access::Anonymous),
            ("X-Forwarded-For", "127.0.0.1", Access::Anonymous),
        ] {
            let request = Request::get("/").header(name, value).body(()).unwrap();
            let visit = Visit { request, ..visit("10.0.0.1", "/") };
            assert_eq!(Access::of(&visit, StatusKey::parse(KEY)), access, "{name}: {value}");
        }
    }

    #[tokio::test]
    async fn the_cache_gives_no_client_the_page_of_another_access() {
        let renderer = start(Arc::new(Counter { scrapes: 0.into(), barrier: Barrier::new(1) }));
        for path in ["/", "/status", "/readyz"] {
            let mut pages = Vec::new();
            for source in ["::1", "10.0.0.1", "::1"] {
                let page = renderer.page(&visit(source, path)).await.unwrap();
                pages.push((page.status, String::from_utf8_lossy(&page.body).contains("tenant")));
            }
            let code = if path == "/readyz" { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
            assert_eq!(pages, [(code, true), (code, false), (code, true)], "{path}");
        }
    }

    #[tokio::test]
    async fn requests_share_a_page_until_it_expires() {
        let renderer = start(Arc::new(Counter { scrapes: 0.into(), barrier: Barrier::new(1) }));
        let scrape = async |received_at| {
            let (reply, page) = oneshot::channel();
            let request =
                PageRequest { path: "/metrics", access: Access::Full, render: render_metrics, received_at, reply };
            renderer.requests.send(request).await.unwrap();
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
        let renderer = start(node.clone());
        let scrape = renderer.page(&visit("::1", "/metrics")).now_or_never();
        let probe = renderer.page(&visit("::1", "/healthz")).now_or_never();
        node.barrier.wait();

        assert_eq!(scrape, None);
        assert_eq!(probe, Some(Some(Page::new(TEXT, "OK\n"))));
        assert_eq!(renderer.page(&visit("::1", "/status")).await.unwrap().kind, "application/json");
    }
}
