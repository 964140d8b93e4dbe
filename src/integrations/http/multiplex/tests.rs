//! Tests against an HTTP/2 server in memory.

use std::convert::Infallible;
use std::future::pending;

use futures::future::join_all;
use futures::stream;
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{DuplexStream, duplex};

use super::*;
use crate::base::publish;
use crate::integrations::http::{error_chain, is_connect_error};

/// Controls and observes the server.
#[derive(Clone, Default)]
struct Server {
    handshakes: publish::Sender<usize>,
    delays_handshakes: publish::Sender<bool>,
    hanging_requests: publish::Sender<usize>,
    /// A change makes every connection send GOAWAY.
    go_away: publish::Sender<()>,
}

impl Server {
    fn client(&self, max_streams: u32) -> Multiplexer<TokioIo<DuplexStream>> {
        let server = self.clone();
        Multiplexer::new(Box::new(move || server.clone().accept(max_streams).boxed()))
    }

    /// Every response has an endless body, like a watch. The path is its status, or `hang`.
    async fn accept(self, max_streams: u32) -> Result<Option<TokioIo<DuplexStream>>, BoxError> {
        self.handshakes.update(|count| *count += 1);
        self.delays_handshakes.subscribe().wait_for(|delays| !delays).await.unwrap();
        let mut go_away = self.go_away.subscribe();
        let service = service_fn(move |request: Request<Incoming>| {
            let hanging_requests = self.hanging_requests.clone();
            async move {
                if request.uri().path() == "/hang" {
                    hanging_requests.update(|count| *count += 1);
                    pending::<()>().await;
                }
                let body = StreamBody::new(stream::pending::<Result<Frame<Bytes>, Infallible>>());
                Response::builder().status(&request.uri().path()[1..]).body(body)
            }
        });
        let (near, far) = duplex(1 << 16);
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.max_concurrent_streams(max_streams);
        let mut connection = Box::pin(builder.serve_connection(TokioIo::new(far), service));
        tokio::spawn(async move {
            tokio::select! {
                _ = &mut connection => return,
                _ = go_away.changed() => connection.as_mut().graceful_shutdown(),
            }
            let _ = connection.await;
        });
        Ok(Some(TokioIo::new(near)))
    }
}

fn request(path: &str) -> Request<Full<Bytes>> {
    Request::get(format!("https://server.test/{path}")).body(Full::default()).unwrap()
}

async fn get(client: &Multiplexer<TokioIo<DuplexStream>>, path: &str) -> Response<Incoming> {
    client.send(&request(path)).await.unwrap().unwrap()
}

/// Cancels a request once `count` is positive.
async fn cancel(client: &Multiplexer<TokioIo<DuplexStream>>, mut count: publish::Receiver<usize>) {
    tokio::select! {
        response = get(client, "hang") => panic!("{response:?}"),
        _ = count.wait_for(|count| *count > 0) => {}
    }
}

#[tokio::test]
async fn neither_concurrent_nor_cancelled_requests_cause_another_handshake() {
    let server = Server::default();
    let client = server.client(100);
    server.delays_handshakes.send(true);
    cancel(&client, server.handshakes.subscribe()).await;
    server.delays_handshakes.send(false);
    join_all((0..20).map(|_| get(&client, "200"))).await;
    cancel(&client, server.hanging_requests.subscribe()).await;
    get(&client, "200").await;
    assert_eq!(*server.handshakes.get(), 1);
}

#[tokio::test]
async fn open_watches_never_block_a_request() {
    for (max_streams, watches, connections) in [(100, 64, 1), (100, 65, 2), (100, 150, 3), (10, 25, 3)] {
        let server = Server::default();
        let client = server.client(max_streams);
        let mut open = Vec::new();
        for _ in 0..watches {
            open.push(get(&client, "200").await);
        }
        // Their streams are free again afterwards.
        open.clear();
        get(&client, "200").await;
        assert_eq!(*server.handshakes.get(), connections, "{watches} watches");
    }
}

#[tokio::test]
async fn goaway_and_a_401_lead_to_a_new_connection() {
    let server = Server::default();
    let client = server.client(100);
    let _watch = get(&client, "200").await;
    server.go_away.send(());
    // All tasks share this thread and wait for no I/O, so this delivers the frame.
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    get(&client, "401").await;
    assert_eq!(*server.handshakes.get(), 2);
    get(&client, "200").await;
    assert_eq!(*server.handshakes.get(), 3);
}

#[tokio::test]
async fn a_failed_handshake_is_repeated_and_a_choice_of_http1_is_remembered() {
    let dials = AtomicUsize::new(0);
    let client = Multiplexer::<TokioIo<DuplexStream>>::new(Box::new(move || {
        let result = if dials.fetch_add(1, Ordering::Relaxed) == 1 { Ok(None) } else { Err("refused".into()) };
        std::future::ready(result).boxed()
    }));
    let error = client.send(&request("200")).await.unwrap_err();
    assert_eq!((is_connect_error(&*error), error_chain(&*error).as_str()), (true, "no connection: refused"));
    for _ in 0..2 {
        assert!(client.send(&request("200")).await.unwrap().is_none());
    }
}
