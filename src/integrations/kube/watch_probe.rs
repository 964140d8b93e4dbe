//! Moves watches away from a load balancer's backend that has lost etcd.
//!
//! Such a backend still answers pings and sends bookmarks, and a load balancer that drops it keeps its connections
//! open. Each connection can have another backend, so only a probe on the watches' own connection shows the fault.

use std::sync::{Arc, Weak};
use std::time::Duration;

use http::{Request, StatusCode};
use hyper::body::Bytes;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tower::BoxError;

use super::servers::log_failover;
use super::startup::READYZ;
use crate::http::response::read_text;
use crate::http::{Client, ConnectionFull, ConnectionId};
use vipcast_runtime::publish;

/// With the pause and the timeouts of all three probes, the watches move within a minute.
const INTERVAL: Duration = Duration::from_secs(40);
/// When etcd itself fails, another backend can pass `/readyz` for this much longer, because it repeats its last result.
const SHARED_FAULT_PAUSE: Duration = Duration::from_secs(3);
/// `/readyz` waits 2 s for etcd.
const TIMEOUT: Duration = Duration::from_secs(5);

/// An HTTP/2 connection that carries watches. Each of them holds a reference.
pub(super) struct WatchedConnection {
    pub(super) id: ConnectionId,
    /// The client that the connection belongs to.
    pub(super) client: Arc<Client>,
    /// The client that new requests use.
    pub(super) current_client: publish::Sender<Client>,
    pub(super) is_for_leases: bool,
    /// Ends the watches, which then resume.
    pub(super) abandoned: CancellationToken,
}

impl WatchedConnection {
    async fn has_failed(&self) -> bool {
        // Lease requests test their connection until they replace it.
        if self.is_for_leases && self.client.shares_connections_with(&self.current_client.get()) {
            return false;
        }
        is_failure(&request_readyz(&self.client, Some(&self.id)).await)
    }

    /// A client with a new connection, if that leads to a ready backend.
    async fn find_replacement(&self) -> Option<Client> {
        let client = self.client.with_new_connections();
        let status = request_readyz(&client, None).await.ok()?;
        status.is_success().then_some(client)
    }
}

/// The probes of one endpoint: one task for each connection with watches.
pub(super) struct WatchProbes {
    /// The endpoint's URL, for the log.
    endpoint: String,
    connections: Mutex<Vec<Weak<WatchedConnection>>>,
}

impl WatchProbes {
    pub(super) fn new(endpoint: String) -> Self {
        Self { endpoint, connections: Mutex::default() }
    }

    /// Has a connection probed for as long as the result exists.
    pub(super) async fn register(&self, connection: WatchedConnection) -> Arc<WatchedConnection> {
        let mut connections = self.connections.lock().await;
        connections.retain(|known| known.strong_count() > 0);
        if let Some(known) = connections.iter().filter_map(Weak::upgrade).find(|known| known.id == connection.id) {
            return known;
        }
        let connection = Arc::new(connection);
        connections.push(Arc::downgrade(&connection));
        tokio::spawn(probe_while_watched(connection.clone(), self.endpoint.clone(), INTERVAL, SHARED_FAULT_PAUSE));
        connection
    }
}

/// Sends one probe per interval, also while all backends fail. Nothing moves then.
async fn probe_while_watched(
    mut connection: Arc<WatchedConnection>,
    endpoint: String,
    interval: Duration,
    pause: Duration,
) {
    let mut has_failed = false;
    loop {
        sleep(interval).await;
        // The task's own reference bridges the moment in which all watches are reopened.
        let Err(still_watched) = Arc::try_unwrap(connection) else { return };
        connection = still_watched;

        if !has_failed {
            has_failed = connection.has_failed().await;
            if !has_failed {
                continue;
            }
            sleep(pause).await;
        }
        let Some(replacement) = connection.find_replacement().await else { continue };

        // The backend may have recovered together with the other one.
        has_failed = connection.has_failed().await;
        if has_failed {
            log_failover("watches", &endpoint, &endpoint, "their connection fails /readyz, and a new one passes");
            connection.current_client.send(replacement);
            connection.abandoned.cancel();
            return;
        }
    }
}

async fn request_readyz(client: &Client, connection: Option<&ConnectionId>) -> Result<StatusCode, BoxError> {
    let mut request = Request::get(READYZ).body(Bytes::new())?;
    if let Some(connection) = connection {
        request.extensions_mut().insert(connection.clone());
    }
    let exchange = async {
        let (head, body) = client.stream(request).await?.into_parts();
        read_text(body).await;
        Ok(head.status)
    };
    timeout(TIMEOUT, exchange).await?
}

/// A connection that accepts no request, as after GOAWAY, has failed too: its watches could go stale unnoticed.
fn is_failure(result: &Result<StatusCode, BoxError>) -> bool {
    match result {
        Ok(status) => status.is_server_error(),
        Err(error) => !error.is::<ConnectionFull>(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kube::client::tests::{Server, Status};
    use vipcast_host::namespace::{expect, until};

    #[test]
    fn a_probe_that_is_denied_or_finds_no_free_stream_is_no_failure() {
        let fails = |code| is_failure(&Ok(StatusCode::from_u16(code).unwrap()));
        assert_eq!([200, 403, 404, 429, 500, 503].map(fails), [false, false, false, false, true, true]);
        assert!(!is_failure(&Err(ConnectionFull.into())));
        assert!(is_failure(&Err("timed out".into())));
    }

    #[tokio::test]
    async fn watches_move_only_if_their_connection_fails_before_and_after_a_new_one_passes() {
        let cases: [(Status, _); 4] = [
            (|count, _| if count == 1 { "200 OK" } else { "500 X" }, true),
            (|count, _| if count == 0 { "500 X" } else { "200 OK" }, false),
            (|_, _| "500 X", false),
            (|_, _| "200 OK", false),
        ];
        for (case, (status, is_moved)) in cases.into_iter().enumerate() {
            let server = Server::start(status).await;
            let current_client = publish::Sender::new(Client::for_origin(&server.url, None).unwrap());
            let watched = Arc::new(WatchedConnection {
                id: ConnectionId::default(),
                client: current_client.get(),
                current_client,
                is_for_leases: false,
                abandoned: CancellationToken::new(),
            });
            let task =
                tokio::spawn(probe_while_watched(watched.clone(), String::new(), Duration::ZERO, Duration::ZERO));
            until("a verdict", || task.is_finished() || server.requests().len() > 3).await;
            let is_replaced = !watched.client.shares_connections_with(&watched.current_client.get());
            assert_eq!([watched.abandoned.is_cancelled(), is_replaced], [is_moved; 2], "case {case}");

            drop(watched);
            expect("the end of the probes", task).await.unwrap();
        }
    }
}
