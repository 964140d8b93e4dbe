//! A client for single HTTP requests to one server. It neither follows redirects nor retries.

use std::path::Path;

use http::{Request, StatusCode};
use http_body_util::BodyExt as _;
use kube::Client;
use kube::client::Body;

use super::client::{ClientOptions, http_client};
use super::fault::chain;
use super::tls::Trust;
use super::url::BaseUrl;

#[derive(Clone)]
pub(crate) struct Web(Client);

/// A response.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    pub(crate) body: Vec<u8>,
    /// Whether the body was longer than the limit, and is incomplete.
    pub(crate) is_truncated: bool,
}

impl Web {
    /// A client for `SCHEME://HOST[:PORT]` that trusts the CAs in the file `ca`, or else the system's. Blocks for HTTPS.
    pub(crate) fn new(origin: &str, ca: Option<&Path>) -> Result<Self, String> {
        let url = BaseUrl::server(origin, "http")?;
        let trust = match ca {
            _ if url.scheme() == "http" => Trust::Cas(Vec::new()),
            Some(path) => Trust::from_file(path)?,
            None => Trust::System,
        };
        Self::with(ClientOptions::new(url, trust))
    }

    pub(super) fn with(options: ClientOptions) -> Result<Self, String> {
        http_client(options, tokio::sync::watch::channel(Vec::new()).1).map(Self)
    }

    /// Sends a request whose URI is a path, and reads about `limit` bytes of the body at most. There is no timeout.
    pub(crate) async fn send(&self, request: Request<Vec<u8>>, limit: usize) -> Result<Reply, String> {
        let response = self.0.send(request.map(Body::from)).await.map_err(|error| {
            let text = chain(&error);
            text.trim_start_matches("ServiceError: ").trim_start_matches("client error (Connect): ").to_owned()
        })?;
        let (status, mut stream, mut body) = (response.status(), response.into_body(), Vec::new());
        while body.len() <= limit
            && let Some(frame) = stream.frame().await
        {
            let frame = frame.map_err(|error| format!("failed to read the response: {}", chain(&error)))?;
            body.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        }
        Ok(Reply { status, is_truncated: body.len() > limit, body })
    }
}
