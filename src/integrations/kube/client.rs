//! The Kubernetes client for one API server. It confirms each 401 and 403 (see [`startup`]), and its errors carry
//! `Retry-After`.

use std::sync::Arc;

use futures::StreamExt as _;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyStream, StreamBody};
use hyper::body::{Bytes, Incoming};
use kube::client::Body;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;
use tower::BoxError;

use super::policy::Connection;
use super::startup::{self, Operation, Phase, READYZ, Rejections};
use super::throttle;
use super::watch_probe::{WatchProbes, WatchedConnection};
use crate::http::response::read_text;
use crate::http::{Client, ClientOptions, SetupError, StreamGuard, Usage, Vips};
use vipcast_runtime::{clock, publish};

/// The start of the path of every request for Leases.
const LEASE_API: &str = "/apis/coordination.k8s.io/";

tokio::task_local! {
    /// Applies to the requests within its scope. The `kube` crate builds them, and has no parameter for this.
    pub(super) static CONNECTION: Connection;
}

/// Builds a client with this default namespace. Blocks if it reads the system's CAs.
pub(super) fn api_client(options: ClientOptions, namespace: &str, vips: Vips) -> Result<kube::Client, SetupError> {
    // kube-apiserver closes an HTTP/2 connection after each anonymous request.
    let anonymous = ClientOptions { auth: None, usage: Usage::Simple, ..options.clone() };
    let options = ClientOptions { usage: Usage::Persistent, ..options };
    let transport = Arc::new(ApiTransport {
        watch_probes: WatchProbes::new(options.url.to_string()),
        anonymous: Client::avoiding(anonymous, vips.clone())?,
        leases: publish::Sender::new(Client::avoiding(options.clone(), vips.clone())?),
        other_objects: publish::Sender::new(Client::avoiding(options, vips)?),
        rejections: Mutex::default(),
    });
    let service = tower::service_fn(move |request| {
        let transport = transport.clone();
        async move {
            let response = transport.call(request).await?;
            throttle::fail_if_throttled(response).await.map(tie_stream_to_body)
        }
    });
    Ok(kube::Client::new(service, namespace))
}

/// Counts a stream as open until its body is dropped. The `kube` crate drops the head of a response at once.
///
/// The body of a watch ends when its connection is abandoned.
fn tie_stream_to_body(
    mut response: Response<Incoming>,
) -> Response<impl hyper::body::Body<Data = Bytes, Error = hyper::Error>> {
    let guard = response.extensions_mut().remove::<StreamGuard>();
    let watched = response.extensions_mut().remove::<Arc<WatchedConnection>>();
    let abandoned = async move {
        let _open_stream = guard;
        match watched {
            Some(connection) => connection.abandoned.cancelled().await,
            None => std::future::pending().await,
        }
    };
    response.map(|body| StreamBody::new(BodyStream::new(body).take_until(abandoned)))
}

/// Passes a 401 or 403 on only if it comes from a server that has finished starting.
struct ApiTransport {
    /// Leases have their own connection, so that no large list delays a renewal. Probes open it and test it.
    leases: publish::Sender<Client>,
    other_objects: publish::Sender<Client>,
    /// Requests `/readyz` if the server rejects the credentials.
    anonymous: Client,
    /// Decides whether a rejection can be trusted if `/readyz` is rejected too.
    rejections: Mutex<Rejections>,
    watch_probes: WatchProbes,
}

impl ApiTransport {
    /// Chooses the connection, and sends a request.
    async fn call(&self, request: Request<Body>) -> Result<Response<Incoming>, BoxError> {
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, body.collect_bytes().await?);
        let path = request.uri().path();
        let is_for_leases = path.starts_with(LEASE_API) || path == READYZ;
        let open_client = if is_for_leases { &self.leases } else { &self.other_objects };
        let connection = CONNECTION.try_with(|connection| *connection).unwrap_or(Connection::Open);
        let client = match connection {
            Connection::Open => open_client.get(),
            Connection::New => Arc::new(open_client.get().with_new_connections()),
        };
        let is_watch = Operation::of(&request).is_watch();
        let mut response = self.send(&client, request).await?;

        if connection == Connection::New && !response.status().is_server_error() {
            open_client.send(Client::clone(&client));
            // The other connection may lead to the failed backend too.
            if is_for_leases {
                self.other_objects.send(self.other_objects.get().with_new_connections());
            }
        }
        if is_watch && let Some(id) = response.extensions().get().map(StreamGuard::connection) {
            let current_client = open_client.clone();
            let abandoned = CancellationToken::new();
            let watched = WatchedConnection { id, client, current_client, is_for_leases, abandoned };
            let watched = self.watch_probes.register(watched).await;
            response.extensions_mut().insert(watched);
        }
        Ok(response)
    }

    /// Sends a request. After a 401 or 403 it probes the server, and repeats the request if the server has started.
    async fn send(&self, client: &Client, request: Request<Bytes>) -> Result<Response<Incoming>, BoxError> {
        let response = match client.stream(request.clone()).await {
            Ok(response) => response,
            Err(error) => {
                self.rejections.lock().await.record_connection_failure();
                return Err(error);
            }
        };
        let status = response.status();
        let operation = Operation::of(&request);
        if status.is_success() {
            self.rejections.lock().await.record_success(&operation);
        }

        // A server that is starting rejects valid requests, so `/readyz` decides whether a rejection is real.
        let prober = match status {
            // The caller is probing the server itself.
            _ if request.uri().path() == READYZ => return Ok(response),
            // Credentials that the server does not accept would fail the probe too.
            StatusCode::UNAUTHORIZED => &self.anonymous,
            StatusCode::FORBIDDEN => client,
            // Any other status means the same during startup.
            _ => return Ok(response),
        };
        // Dropping an unread body would close an HTTP/1.1 connection.
        read_text(response.into_body()).await;
        let phase = probe_startup_phase(prober).await?;
        let is_trusted = self.rejections.lock().await.record(clock::now(), operation, phase);
        if !is_trusted {
            return Err(startup::not_ready(&format!("it returned {status}")).into());
        }

        // The startup may have ended after the rejection. A rejected write has no effect, so it is safe to repeat.
        client.stream(request).await
    }
}

async fn probe_startup_phase(client: &Client) -> Result<Phase, BoxError> {
    let request = Request::get(READYZ).body(Bytes::new())?;
    let response = client.stream(request).await?;
    let status = response.status();
    let body = read_text(response.into_body()).await;
    Ok(Phase::from_readyz(status, &body))
}

#[cfg(test)]
pub(crate) mod tests;
