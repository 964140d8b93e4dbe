//! HTTP for probes, monitoring and people: pages that are read, and nothing else.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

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

use crate::listen;

/// How many connections are open at once. For one more the oldest is closed: a probe is answered at once, so that one is
/// none, and whoever holds connections open must not keep a kubelet's probe out.
const CONNECTIONS: usize = 32;
/// How long one may last.
const LASTS: Duration = Duration::from_secs(10);
/// How long none is accepted where that fails.
const ACCEPT_BACKOFF: Duration = Duration::from_secs(1);

/// Text for people and programs.
pub const TEXT: &str = "text/plain; charset=utf-8";

/// What a path leads to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// 200, unless it says that something is not so.
    pub status: StatusCode,
    /// Its media type.
    pub kind: &'static str,
    /// Itself.
    pub body: Bytes,
}

impl Page {
    /// One of this media type.
    #[must_use]
    pub fn new(kind: &'static str, body: impl Into<Bytes>) -> Self {
        Self { status: StatusCode::OK, kind, body: body.into() }
    }
}

/// Who has pages.
pub trait Pages: Send + Sync + 'static {
    /// The page of this path, if there is one.
    fn page(&self, path: &str) -> Option<Page>;
}

/// `/healthz` alone, for probes that kube-vip's manifests have (`health_check_port`): 200 for as long as this process runs
/// its tasks. Whether the node is fit `/readyz` says, and `vipcast status --ready`.
#[derive(Debug)]
pub struct Alive;

impl Pages for Alive {
    fn page(&self, path: &str) -> Option<Page> {
        matches!(path, "/healthz" | "/livez").then(|| Page::new(TEXT, "OK\n"))
    }
}

/// Answers at this address for ever; `option`: whose address it is.
pub async fn serve(address: SocketAddr, option: &str, pages: Arc<impl Pages>) {
    accept(listen::at(address, &format!("HTTP ({option})"), TcpListener::bind).await, pages).await;
}

async fn accept(listener: TcpListener, pages: Arc<impl Pages>) {
    // The oldest first.
    let mut open: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                open.retain(|task| !task.is_finished());
                if open.len() >= CONNECTIONS {
                    open.pop_front().iter().for_each(AbortHandle::abort);
                }
                let pages = pages.clone();
                // Whoever says nothing is closed; its errors are its own.
                let task = tokio::spawn(async move { drop(timeout(LASTS, answer_on(stream, pages)).await) });
                open.push_back(task.abort_handle());
                // In a flood what was asked already is answered before the next one comes in.
                yield_now().await;
            }
            // Out of descriptors, mostly.
            Err(_) => sleep(ACCEPT_BACKOFF).await,
        }
    }
}

async fn answer_on(stream: TcpStream, pages: Arc<impl Pages>) -> hyper::Result<()> {
    let mut server = http1::Builder::new();
    server.keep_alive(false).timer(TokioTimer::new()).header_read_timeout(LASTS).max_buf_size(8 * 1024);
    let answer = |request: Request<Incoming>| {
        let answer = answer(&request, &*pages);
        async move { Ok::<_, Infallible>(answer) }
    };
    server.serve_connection(TokioIo::new(stream), service_fn(answer)).await
}

fn answer<B>(request: &Request<B>, pages: &impl Pages) -> Response<Full<Bytes>> {
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    let page = match is_read.then(|| pages.page(request.uri().path())) {
        Some(Some(page)) => page,
        Some(None) => Page { status: StatusCode::NOT_FOUND, ..Page::new(TEXT, "there is no such page\n") },
        None => Page { status: StatusCode::METHOD_NOT_ALLOWED, ..Page::new(TEXT, "pages are read here: GET\n") },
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

    /// The first line that a probe hears, or nothing.
    async fn probe(listener: SocketAddr) -> String {
        let mut stream = TcpStream::connect(listener).await.unwrap();
        let mut answer = String::new();
        // Whoever is turned away may hear a reset.
        let _ = stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: node\r\n\r\n").await;
        let _ = timeout(Duration::from_secs(2), stream.read_to_string(&mut answer)).await;
        answer.lines().next().unwrap_or_default().to_owned()
    }

    #[tokio::test]
    async fn connections_that_say_nothing_keep_no_probe_out() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(accept(listener, Arc::new(Alive)));
        let mut silent = Vec::new();
        for _ in 0..3 * CONNECTIONS {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        assert_eq!(probe(address).await, "HTTP/1.1 200 OK");
    }

    #[test]
    fn pages_are_read_and_nothing_else() {
        let code = |method: Method, path: &str| {
            let request = Request::builder().method(method).uri(path).body(()).unwrap();
            answer(&request, &Alive).status().as_u16()
        };
        let asked =
            [(Method::GET, "/healthz"), (Method::HEAD, "/livez"), (Method::POST, "/healthz"), (Method::GET, "/")];
        assert_eq!(asked.map(|(method, path)| code(method, path)), [200, 200, 405, 404]);
    }
}
