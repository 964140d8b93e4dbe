//! A read-only HTTP server for health probes, metrics and the status page.

mod destinations;

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use http::header::{ALLOW, CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, yield_now};
use tokio::time::{sleep, timeout};

pub(crate) use self::destinations::NodeAddresses;
use self::destinations::Restriction;
use vipcast_host::listen;

/// The default port of `--prometheusHTTPServer`.
pub(crate) const DEFAULT_PORT: u16 = 2112;
/// At this limit, a new connection closes the oldest one, so idle clients cannot lock out kubelet's probes.
const MAX_CONNECTIONS: usize = 32;
/// The maximum lifetime of a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The buffer size of a connection, which limits the request headers.
const BUFFER_SIZE: usize = 8 * 1024;
/// Delay after a failed `accept`.
const ACCEPT_BACKOFF: Duration = Duration::from_secs(1);

/// The content type of plain text.
pub(crate) const TEXT: &str = "text/plain; charset=utf-8";

/// An HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Page {
    /// The status code.
    pub(crate) status: StatusCode,
    /// The content type.
    pub(crate) kind: &'static str,
    /// The response body.
    pub(crate) body: Bytes,
}

impl Page {
    /// A 200 response with this content type.
    #[must_use]
    pub(crate) fn new(kind: &'static str, body: impl Into<Bytes>) -> Self {
        Self { status: StatusCode::OK, kind, body: body.into() }
    }
}

/// A request for a page.
pub(crate) struct Visit {
    /// The client's address.
    pub(crate) source: IpAddr,
    pub(crate) request: Request<()>,
}

/// Routes request paths to responses.
pub(crate) trait Pages: Send + Sync + 'static {
    /// The response, or `None` for 404.
    fn page(&self, visit: &Visit) -> impl Future<Output = Option<Page>> + Send;
}

/// The liveness endpoint of kube-vip's manifests (`health_check_port`): `/healthz` and `/livez` return 200 while the
/// process is responsive. For node health, use `/readyz` or `vipcast status --ready`.
#[derive(Debug)]
pub(crate) struct Alive;

impl Pages for Alive {
    async fn page(&self, visit: &Visit) -> Option<Page> {
        liveness_page(visit.request.uri().path())
    }
}

pub(crate) fn liveness_page(path: &str) -> Option<Page> {
    match path {
        "/healthz" | "/livez" => Some(Page::new(TEXT, "OK\n")),
        _ => None,
    }
}

/// Serves `pages` on `address` and never returns. `option` names the setting in bind errors.
///
/// With `only_at`, a wildcard `address` stands for those addresses. Any other `address` is served even if it is a VIP.
pub(crate) async fn serve(address: SocketAddr, option: &str, only_at: Option<NodeAddresses>, pages: Arc<impl Pages>) {
    let purpose = format!("HTTP ({option})");
    let listener = listen::bind_with_retry(address, &purpose, TcpListener::bind).await;
    let restriction = match only_at {
        Some(addresses) if address.ip().to_canonical().is_unspecified() => Some(Restriction::new(&listener, addresses)),
        Some(_) | None => None,
    };
    accept(listener, restriction, pages).await;
}

async fn accept(listener: TcpListener, mut restriction: Option<Restriction>, pages: Arc<impl Pages>) {
    // The tasks of the open connections, the oldest first.
    let mut connections: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        let update = OptionFuture::from(restriction.as_mut().map(|restriction| restriction.update(&listener)));
        let accepted = tokio::select! {
            Some(()) = update => continue,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, _)) if restriction.as_ref().is_some_and(|restriction| !restriction.allows(&stream)) => {}
            Ok((stream, source)) => {
                connections.retain(|task| !task.is_finished());
                if connections.len() >= MAX_CONNECTIONS
                    && let Some(oldest) = connections.pop_front()
                {
                    oldest.abort();
                }
                // Client errors and timeouts are not logged.
                let connection = serve_connection(stream, source.ip(), pages.clone());
                let task = tokio::spawn(timeout(CONNECTION_TIMEOUT, connection));
                connections.push_back(task.abort_handle());
                // Under load, answer pending requests before accepting more connections.
                yield_now().await;
            }
            // Usually the file descriptor limit.
            Err(_) => sleep(ACCEPT_BACKOFF).await,
        }
    }
}

async fn serve_connection(stream: TcpStream, source: IpAddr, pages: Arc<impl Pages>) -> hyper::Result<()> {
    let mut server = http1::Builder::new();
    server.keep_alive(false).timer(TokioTimer::new()).header_read_timeout(CONNECTION_TIMEOUT).max_buf_size(BUFFER_SIZE);
    // A client such as netcat closes its side after the request, while the page is still being rendered.
    server.half_close(true);
    let service = service_fn(|request: Request<Incoming>| {
        let pages = pages.clone();
        let visit = Visit { source, request: request.map(drop) };
        async move { Ok::<_, Infallible>(respond(&visit, &*pages).await) }
    });
    server.serve_connection(TokioIo::new(stream), service).await
}

async fn respond(visit: &Visit, pages: &impl Pages) -> Response<Full<Bytes>> {
    let is_read = matches!(*visit.request.method(), Method::GET | Method::HEAD);
    let page = if is_read {
        let not_found = || Page { status: StatusCode::NOT_FOUND, ..Page::new(TEXT, "404 page not found\n") };
        pages.page(visit).await.unwrap_or_else(not_found)
    } else {
        Page { status: StatusCode::METHOD_NOT_ALLOWED, ..Page::new(TEXT, "405 method not allowed; use GET or HEAD\n") }
    };

    let mut response = Response::new(Full::new(page.body));
    *response.status_mut() = page.status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(page.kind));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if !is_read {
        headers.insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
    }
    response
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// The status line of the response, or an empty string.
    async fn probe(listener: SocketAddr) -> String {
        let mut stream = TcpStream::connect(listener).await.unwrap();
        let mut response = String::new();
        // A rejected client may receive a reset.
        let _ = stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: node\r\n\r\n").await;
        let _ = timeout(Duration::from_secs(2), stream.read_to_string(&mut response)).await;
        response.lines().next().unwrap_or_default().to_owned()
    }

    #[tokio::test]
    async fn idle_connections_do_not_block_a_probe() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(accept(listener, None, Arc::new(Alive)));
        let mut idle = Vec::new();
        for _ in 0..3 * MAX_CONNECTIONS {
            idle.push(TcpStream::connect(address).await.unwrap());
        }
        assert_eq!(probe(address).await, "HTTP/1.1 200 OK");
    }

    #[tokio::test]
    async fn a_client_that_has_closed_its_side_gets_the_page() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let mut stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: node\r\n\r\n").await.unwrap();
        stream.shutdown().await.unwrap();
        tokio::spawn(accept(listener, None, Arc::new(Alive)));
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert_eq!(response.lines().next(), Some("HTTP/1.1 200 OK"));
    }

    #[tokio::test]
    async fn only_get_and_head_are_allowed() {
        for (method, path, code) in [
            (Method::GET, "/healthz", 200),
            (Method::HEAD, "/livez", 200),
            (Method::POST, "/healthz", 405),
            (Method::GET, "/", 404),
        ] {
            let request = Request::builder().method(&method).uri(path).body(()).unwrap();
            let visit = Visit { source: Ipv4Addr::LOCALHOST.into(), request };
            assert_eq!(respond(&visit, &Alive).await.status(), code, "{method} {path}");
        }
    }
}
