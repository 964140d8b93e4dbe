//! The Kubernetes client for one API server. It confirms each 401 and 403 (see [`startup`]), and its errors carry
//! `Retry-After`.

use std::sync::Arc;

use http::{Request, Response, StatusCode};
use hyper::body::{Bytes, Incoming};
use kube::client::Body;
use tokio::sync::Mutex;
use tower::BoxError;

use super::startup::{self, Operation, Phase, READYZ, Rejections};
use super::throttle;
use crate::base::clock;
use crate::integrations::http::response::read_text;
use crate::integrations::http::{Client, ClientOptions, SetupError, Vips};

/// Builds a client with this default namespace. Blocks if it reads the system's CAs.
pub(super) fn api_client(options: ClientOptions, namespace: &str, vips: Vips) -> Result<kube::Client, SetupError> {
    let options = ClientOptions { has_keepalive: true, ..options };
    let transport = Arc::new(ApiTransport {
        anonymous: Client::avoiding(ClientOptions { auth: None, ..options.clone() }, vips.clone())?,
        authenticated: Client::avoiding(options, vips)?,
        rejections: Mutex::default(),
    });
    let service = tower::service_fn(move |request| {
        let transport = transport.clone();
        async move {
            let response = transport.call(request).await?;
            throttle::fail_if_throttled(response).await
        }
    });
    Ok(kube::Client::new(service, namespace))
}

/// Passes a 401 or 403 on only if it comes from a server that has finished starting.
struct ApiTransport {
    authenticated: Client,
    /// Requests `/readyz` if the server rejects the credentials.
    anonymous: Client,
    /// Decides whether a rejection can be trusted if `/readyz` is rejected too.
    rejections: Mutex<Rejections>,
}

impl ApiTransport {
    /// Sends a request. After a 401 or 403 it probes the server, and repeats the request if the server has started.
    async fn call(&self, request: Request<Body>) -> Result<Response<Incoming>, BoxError> {
        let (head, body) = request.into_parts();
        let request = Request::from_parts(head, body.collect_bytes().await?);
        let response = match self.authenticated.stream(request.clone()).await {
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
            StatusCode::FORBIDDEN => &self.authenticated,
            // Any other status means the same during startup.
            _ => return Ok(response),
        };
        // Dropping an unread body would close the connection.
        read_text(response.into_body()).await;
        let phase = probe_startup_phase(prober).await?;
        let is_trusted = self.rejections.lock().await.record(clock::now(), operation, phase);
        if !is_trusted {
            return Err(startup::not_ready(&format!("it returned {status}")).into());
        }

        // The startup may have ended after the rejection. A rejected write has no effect, so it is safe to repeat.
        self.authenticated.stream(request).await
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
pub(super) mod tests;
