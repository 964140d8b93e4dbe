//! The open connections of one client, in HTTP/2 or HTTP/1.1.
//!
//! hyper-util pools only those in HTTP/1.1, because it would queue HTTP/2 requests behind watches (see `multiplex`).

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, TryFutureExt as _};
use http::uri::Scheme;
use http::{Request, Response, Uri};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper_rustls::{HttpsConnector, ResolveServerName};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::Connection as _;
use hyper_util::rt::TokioExecutor;
use tokio::sync::oneshot;
use tokio_rustls::rustls::ClientConfig;
use tower::{BoxError, Service, ServiceExt as _};

use super::connector::Connector;
use super::multiplex::Multiplexer;
use super::response::read_text;

/// How long a cancelled HTTP/1.1 request of a persistent client may still take. Ending it closes its connection.
const LINGER: Duration = Duration::from_secs(2);

type Stream = <HttpsConnector<Connector> as Service<Uri>>::Response;

/// How a client uses its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    /// HTTP/1.1. Cancelling a request closes its connection.
    Simple,
    /// HTTP/2 if the server offers it, with TCP [keepalive](super::keepalive). Connections outlive cancelled requests.
    Persistent,
}

pub(super) struct Pool {
    usage: Usage,
    http1: legacy::Client<HttpsConnector<Connector>, Full<Bytes>>,
    /// `None` unless the client is persistent and uses TLS, which negotiates the protocol.
    http2: Option<Multiplexer<Stream>>,
}

impl Pool {
    pub(super) fn new(
        server: Uri,
        usage: Usage,
        tcp: Connector,
        mut tls: ClientConfig,
        name: Arc<dyn ResolveServerName + Send + Sync>,
    ) -> Self {
        let force_https = false;
        let connector = HttpsConnector::new(tcp.clone(), tls.clone(), force_https, name.clone());
        let http1 = legacy::Client::builder(TokioExecutor::new()).build(connector);
        if usage == Usage::Simple || server.scheme() != Some(&Scheme::HTTPS) {
            return Self { usage, http1, http2: None };
        }

        tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let connector = HttpsConnector::new(tcp, tls, force_https, name);
        let http2 = Multiplexer::new(Box::new(move || {
            let stream = connector.clone().oneshot(server.clone());
            stream.map_ok(|stream| stream.connected().is_negotiated_h2().then_some(stream)).boxed()
        }));
        Self { usage, http1, http2: Some(http2) }
    }

    pub(super) async fn send(&self, request: Request<Full<Bytes>>) -> Result<Response<Incoming>, BoxError> {
        if let Some(http2) = &self.http2
            && let Some(response) = http2.send(&request).await?
        {
            return Ok(response);
        }
        let response = self.http1.request(request);
        if self.usage == Usage::Simple {
            return Ok(response.await?);
        }
        let (sender, receiver) = oneshot::channel();
        tokio::spawn(deliver_or_drain(response, sender));
        Ok(receiver.await??)
    }
}

/// Passes a response on. If its caller has gone, reads it instead, which returns the connection to the pool.
async fn deliver_or_drain(
    mut response: legacy::ResponseFuture,
    mut caller: oneshot::Sender<Result<Response<Incoming>, legacy::Error>>,
) {
    tokio::select! {
        result = &mut response => return drop(caller.send(result)),
        () = caller.closed() => {}
    }
    let drain = async {
        if let Ok(response) = response.await {
            read_text(response.into_body()).await;
        }
    };
    // A timeout closes the connection.
    let _ = tokio::time::timeout(LINGER, drain).await;
}
