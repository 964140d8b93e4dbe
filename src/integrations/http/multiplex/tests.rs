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
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

use super::*;
use crate::http::{error_chain, is_connect_error};
use vipcast_runtime::publish;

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

#[tokio::test]
async fn a_request_for_one_connection_takes_no_other() {
    for (max_streams, watches, status, expected) in [
        (100, 1, "200", Ok(())),
        (100, 64, "200", Ok(())),
        (2, 2, "200", Err("the server allows no further stream on this connection")),
        (100, 1, "401", Err("the connection accepts no further request")),
    ] {
        let server = Server::default();
        let client = server.client(max_streams);
        let mut open = Vec::new();
        for _ in 0..watches {
            open.push(get(&client, status).await);
        }
        let mut probe = request("200");
        probe.extensions_mut().insert(open[0].extensions().get::<StreamGuard>().unwrap().connection());
        let result = client.send(&probe).await.map(drop).map_err(|error| error.to_string());
        assert_eq!((result, *server.handshakes.get()), (expected.map_err(str::to_owned), 1));
    }
}

/// What a scripted server does with a request.
#[derive(Clone, Copy, Debug)]
enum Reaction {
    Answer,
    Reset(Reason),
    /// Sends a GOAWAY that excludes the request.
    GoAwayBefore,
    /// Sends a GOAWAY that includes the request, and closes the connection.
    GoAwayAfter,
    Close,
}

// The frame types of RFC 9113 §6.
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, u8::try_from(payload.len()).unwrap(), kind, flags][..], &stream.to_be_bytes(), payload].concat()
}

/// Serves one connection frame by frame. `requests` counts those of all connections, and selects the reaction.
async fn follow_script(mut io: DuplexStream, script: Vec<Reaction>, requests: Arc<AtomicUsize>) -> std::io::Result<()> {
    let mut preface = [0; 24];
    io.read_exact(&mut preface).await?;
    io.write_all(&frame(SETTINGS, 0, 0, &[])).await?;
    loop {
        let mut head = [0; 5];
        io.read_exact(&mut head).await?;
        let stream = io.read_u32().await?;
        io.read_exact(&mut vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))]).await?;
        if head[3] != HEADERS {
            continue;
        }
        let go_away = |last: u32| frame(GOAWAY, 0, 0, &[last.to_be_bytes(), [0; 4]].concat());
        let reply = match script[requests.fetch_add(1, Ordering::Relaxed)] {
            // END_STREAM and END_HEADERS, and the status 200 from HPACK's static table.
            Reaction::Answer => frame(HEADERS, 0b101, stream, &[0x88]),
            Reaction::Reset(reason) => frame(RST_STREAM, 0, stream, &u32::from(reason).to_be_bytes()),
            Reaction::GoAwayBefore => go_away(stream.saturating_sub(2)),
            Reaction::GoAwayAfter => return io.write_all(&go_away(stream)).await,
            Reaction::Close => return Ok(()),
        };
        io.write_all(&reply).await?;
    }
}

/// Whether one write succeeds, and how often the server receives it.
async fn write_to(script: &[Reaction]) -> (bool, usize) {
    let script = [script, &[Reaction::Answer]].concat();
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = requests.clone();
    let client = Multiplexer::new(Box::new(move || {
        let (near, far) = duplex(1 << 16);
        tokio::spawn(follow_script(far, script.clone(), counter.clone()));
        std::future::ready(Ok(Some(TokioIo::new(near)))).boxed()
    }));
    let write = Request::put("https://server.test/lease").body(Full::from("{}")).unwrap();
    let result = client.send(&write).await;
    (result.is_ok(), requests.load(Ordering::Relaxed))
}

#[tokio::test]
async fn a_request_that_the_server_has_not_processed_is_repeated_a_few_times() {
    let refused = Reaction::Reset(Reason::REFUSED_STREAM);
    assert_eq!(write_to(&[refused]).await, (true, 2));
    assert_eq!(write_to(&[Reaction::GoAwayBefore]).await, (true, 2));
    assert_eq!(write_to(&[Reaction::GoAwayBefore, refused, Reaction::GoAwayBefore]).await, (true, 4));
    assert_eq!(write_to(&[refused; 9]).await, (false, 5));
    assert_eq!(write_to(&[Reaction::GoAwayBefore; 9]).await, (false, 5));
}

#[tokio::test]
async fn a_write_with_an_unknown_outcome_is_not_repeated() {
    let resets =
        [Reason::NO_ERROR, Reason::INTERNAL_ERROR, Reason::CANCEL, Reason::PROTOCOL_ERROR].map(Reaction::Reset);
    for reaction in resets.into_iter().chain([Reaction::GoAwayAfter, Reaction::Close]) {
        assert_eq!(write_to(&[reaction]).await, (false, 1), "{reaction:?}");
    }
}
