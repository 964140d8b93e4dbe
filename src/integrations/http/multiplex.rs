//! The HTTP/2 connections to one server. Cancelling a request resets its stream, and leaves the connection open.
//!
//! hyper-util's pool is not used for them. It starts a handshake for each waiting request, cancels it with that
//! request, and queues requests behind watches once a connection has no stream left.

use std::error::Error as _;
use std::future::poll_fn;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use h2::Reason;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::rt::{Read, Write};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use tokio::sync::Mutex;
use tower::BoxError;

use super::error::ConnectError;

/// The time for TCP, a proxy and TLS together.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(15);
/// A connection with open streams sends a ping after this long without a frame. TCP keepalive ends at a proxy.
const PING_INTERVAL: Duration = Duration::from_secs(3);
const PING_TIMEOUT: Duration = Duration::from_secs(7);
/// The streams of one connection, unless the server allows fewer. RFC 9113 §6.5.2 recommends that it allows 100.
const MAX_STREAMS: u32 = 64;
/// How much of one response may be unread. The connection's window covers all streams, so that none blocks another.
const STREAM_WINDOW: u32 = 1 << 20;
/// How often a request that the server has not processed is repeated. Each repetition can meet another GOAWAY.
const MAX_REPETITIONS: usize = 4;

/// Opens a transport. It yields `None` if the server does not offer HTTP/2.
type Dial<T> = Box<dyn Fn() -> BoxFuture<'static, Result<Option<T>, BoxError>> + Send + Sync>;

/// Counts as an open stream while it exists. It is an extension of the response, and must live as long as the body.
#[derive(Clone, Debug, Default)]
pub(crate) struct StreamGuard(Arc<()>);

impl StreamGuard {
    pub(crate) fn connection(&self) -> ConnectionId {
        ConnectionId(Arc::downgrade(&self.0))
    }
}

/// Identifies a connection. A request with this extension uses no other one.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionId(Weak<()>);

impl PartialEq for ConnectionId {
    fn eq(&self, other: &Self) -> bool {
        self.0.ptr_eq(&other.0)
    }
}

/// A request for a given connection was not sent, because it would wait for the end of a watch.
#[derive(Debug, thiserror::Error)]
#[error("the server allows no further stream on this connection")]
pub(crate) struct ConnectionFull;

/// The result of a handshake.
#[derive(Clone)]
enum Negotiated {
    Http2(SendRequest<Full<Bytes>>),
    Http1,
}

/// A connection that is open or being opened. Each clone counts as one stream.
#[derive(Clone)]
struct Connection {
    handshake: Shared<BoxFuture<'static, Result<Negotiated, ConnectError>>>,
    streams: StreamGuard,
    max_streams: StreamLimit,
}

/// How many streams a server allows on one connection.
type StreamLimit = Arc<AtomicUsize>;

impl Connection {
    fn is_closed(&self) -> bool {
        match self.handshake.peek() {
            None | Some(Ok(Negotiated::Http1)) => false,
            Some(Ok(Negotiated::Http2(sender))) => sender.is_closed(),
            Some(Err(_)) => true,
        }
    }

    fn open_streams(&self) -> usize {
        // The list of connections holds one reference.
        Arc::strong_count(&self.streams.0) - 1
    }

    fn is_at_server_limit(&self) -> bool {
        self.open_streams() >= self.max_streams.load(Ordering::Relaxed)
    }

    fn has_free_stream(&self) -> bool {
        !self.is_at_server_limit() && self.open_streams() < MAX_STREAMS as usize
    }
}

/// Sends requests over as few connections of type `T` as possible.
pub(super) struct Multiplexer<T> {
    dial: Dial<T>,
    connections: Mutex<Vec<Connection>>,
    /// The limit that was seen last. A new connection assumes it until the server's settings arrive.
    last_limit: StreamLimit,
}

impl<T: Read + Write + Send + Unpin + 'static> Multiplexer<T> {
    pub(super) fn new(dial: Dial<T>) -> Self {
        Self { dial, connections: Mutex::default(), last_limit: Arc::new(AtomicUsize::new(MAX_STREAMS as usize)) }
    }

    /// Sends a request. Returns `None`, without sending it, if the server does not offer HTTP/2.
    pub(super) async fn send(&self, request: &Request<Full<Bytes>>) -> Result<Option<Response<Incoming>>, BoxError> {
        let mut may_reconnect = true;
        let mut repetitions = 0;
        loop {
            let Connection { handshake, streams, .. } = match request.extensions().get() {
                Some(id) => self.reserve_stream_on(id).await?,
                None => self.reserve_stream().await,
            };
            let Negotiated::Http2(mut sender) = handshake.await? else { return Ok(None) };
            match sender.try_send_request(request.clone()).await {
                Ok(mut response) => {
                    // kube-apiserver sends GOAWAY after a 401, which the repeated request must not race with.
                    if response.status() == StatusCode::UNAUTHORIZED {
                        self.retire(&streams).await;
                    }
                    response.extensions_mut().insert(streams);
                    return Ok(Some(response));
                }
                // The connection has closed or received GOAWAY, and the request was not sent.
                Err(error) if error.message().is_some() && may_reconnect => {
                    self.retire(&streams).await;
                    may_reconnect = false;
                }
                Err(error) => {
                    let error = error.into_error();
                    let refusal = Refusal::of(&error);
                    if refusal == Some(Refusal::GoAway) {
                        self.retire(&streams).await;
                    }
                    if refusal.is_none() || repetitions == MAX_REPETITIONS {
                        return Err(error.into());
                    }
                    repetitions += 1;
                }
            }
        }
    }

    async fn reserve_stream_on(&self, id: &ConnectionId) -> Result<Connection, BoxError> {
        let connections = self.connections.lock().await;
        match connections.iter().find(|connection| connection.streams.connection() == *id) {
            Some(connection) if connection.is_at_server_limit() => Err(ConnectionFull.into()),
            Some(connection) => Ok(connection.clone()),
            None => Err("the connection accepts no further request".into()),
        }
    }

    async fn reserve_stream(&self) -> Connection {
        let mut connections = self.connections.lock().await;
        connections.retain(|connection| !connection.is_closed());
        if let Some(connection) = connections.iter().find(|connection| connection.has_free_stream()) {
            return connection.clone();
        }

        let max_streams = Arc::new(AtomicUsize::new(self.last_limit.load(Ordering::Relaxed)));
        let handshake = connect((self.dial)(), max_streams.clone(), self.last_limit.clone());
        let handshake = handshake.map(|result| result.map_err(ConnectError::new)).boxed().shared();
        // The handshake outlives this request. Otherwise a slow server would never be reached.
        tokio::spawn(handshake.clone());
        let connection = Connection { handshake, streams: StreamGuard::default(), max_streams };
        connections.push(connection.clone());
        connection
    }

    /// Starts no further stream on a connection. It closes when its last stream ends.
    async fn retire(&self, streams: &StreamGuard) {
        self.connections.lock().await.retain(|connection| !Arc::ptr_eq(&connection.streams.0, &streams.0));
    }
}

/// How a server guarantees that it has not processed a request, so that even a write can be repeated (RFC 9113 §8.7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Refusal {
    /// The stream is newer than the last one that a GOAWAY accepts. Older streams never get this error.
    GoAway,
    /// `REFUSED_STREAM`, usually for a request that left before the server's limit on streams was known.
    Stream,
}

impl Refusal {
    fn of(error: &hyper::Error) -> Option<Self> {
        let error: &h2::Error = error.source()?.downcast_ref()?;
        if !error.is_remote() {
            return None;
        }
        match error.reason()? {
            Reason::NO_ERROR if error.is_go_away() => Some(Self::GoAway),
            Reason::REFUSED_STREAM if error.is_reset() => Some(Self::Stream),
            _ => None,
        }
    }
}

/// Opens a connection, and starts the task that drives it and follows the server's limit on streams.
async fn connect<T: Read + Write + Send + Unpin + 'static>(
    transport: BoxFuture<'static, Result<Option<T>, BoxError>>,
    max_streams: StreamLimit,
    last_limit: StreamLimit,
) -> Result<Negotiated, BoxError> {
    let Ok(transport) = tokio::time::timeout(HANDSHAKE_TIMEOUT, transport).await else {
        return Err(format!("the handshake timed out after {HANDSHAKE_TIMEOUT:?}").into());
    };
    let Some(transport) = transport? else { return Ok(Negotiated::Http1) };

    let mut builder = Builder::new(TokioExecutor::new());
    builder.timer(TokioTimer::new()).keep_alive_interval(PING_INTERVAL).keep_alive_timeout(PING_TIMEOUT);
    builder.initial_stream_window_size(STREAM_WINDOW).initial_connection_window_size(STREAM_WINDOW * MAX_STREAMS);
    builder.initial_max_send_streams(max_streams.load(Ordering::Relaxed));
    let (sender, mut connection) = builder.handshake(transport).await?;
    // Each request reports the connection's error.
    tokio::spawn(poll_fn(move |cx| {
        let allowed = connection.current_max_send_streams().max(1);
        last_limit.store(allowed, Ordering::Relaxed);
        max_streams.store(allowed, Ordering::Relaxed);
        connection.poll_unpin(cx)
    }));
    Ok(Negotiated::Http2(sender))
}

#[cfg(test)]
mod tests;
