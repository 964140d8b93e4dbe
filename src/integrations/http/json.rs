//! Requests to a cloud provider's JSON API, authenticated by a token.
//!
//! It trusts the built-in Mozilla CAs, because the container image has none. It neither follows redirects nor retries.

use std::path::PathBuf;
use std::time::Duration;

use http::header::{ACCEPT, CONTENT_TYPE, HeaderName, HeaderValue};
use secrecy::{ExposeSecret as _, SecretString};

use super::tls::{self, Trust};
use super::url::BaseUrl;
use super::{Client, ClientOptions, RequestError, auth, is_certificate_error, response};
use vipcast_base::message::Message;
use vipcast_runtime::clock::{now, timeout_at};

/// The largest response body that is read.
const MAX_BODY_BYTES: usize = 8 * 1024 * 1024;

/// Why a request got no response.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub(crate) enum JsonError {
    /// The server's certificate has an unknown issuer or the wrong name.
    #[error("{0}")]
    Certificate(Message),
    /// The additional CA file is unreadable or invalid.
    #[error("{0}")]
    Authority(String),
    /// The connection failed or timed out.
    #[error("{0}")]
    Failed(Message),
}

impl JsonError {
    fn failed(reason: impl ToString) -> Self {
        Self::Failed(reason.to_string().into())
    }

    fn from_request(error: &RequestError) -> Self {
        let message = Message::plain(error.details()).with_auth_failure(error.auth_failure());
        if is_certificate_error(&message.cause) { Self::Certificate(message) } else { Self::Failed(message) }
    }
}

/// A request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JsonRequest<'a> {
    /// The HTTP method.
    pub(crate) method: &'a str,
    /// The path and query, relative to the base URL.
    pub(crate) path: &'a str,
    /// A JSON document.
    pub(crate) body: Option<&'a str>,
}

/// A response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JsonResponse {
    /// The status.
    pub(crate) status: u16,
    /// The delay in the `Retry-After` header, or else in `X-RateLimit-Reset`.
    pub(crate) retry_after: Option<Duration>,
    /// The body.
    pub(crate) body: Vec<u8>,
}

/// A client for one API, which keeps its connections.
#[derive(Clone)]
pub(crate) struct JsonClient {
    client: Client,
    /// The name of the header that carries `token`.
    header: HeaderName,
    token: HeaderValue,
}

impl std::fmt::Debug for JsonClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JsonClient").field("header", &self.header).finish_non_exhaustive()
    }
}

impl JsonClient {
    /// Creates a client for the API at `base` that trusts the Mozilla CAs and those in the PEM file `ca`. Every
    /// request carries `token` in `header`.
    ///
    /// # Errors
    /// If the URL, token or CA file is invalid. No request is sent.
    pub(crate) async fn new(
        base: &str,
        ca: Option<PathBuf>,
        header: &'static str,
        token: &SecretString,
    ) -> Result<Self, JsonError> {
        let url = BaseUrl::server(base, "https").map_err(JsonError::failed)?;
        let token = auth::sensitive_header("the token", token.expose_secret()).map_err(JsonError::failed)?;
        let task = tokio::task::spawn_blocking(move || build_client(url, ca));
        let client = task.await.map_err(JsonError::failed)??;
        Ok(Self { client, header: HeaderName::from_static(header), token })
    }

    /// Sends one request. Cancel-safe, but a cancelled request may have been processed. An error status is a response.
    pub(crate) async fn request(&self, request: JsonRequest<'_>, timeout: Duration) -> Result<JsonResponse, JsonError> {
        let deadline = now() + timeout;
        match timeout_at(deadline, self.send(request)).await {
            Some(response) => response,
            None => Err(JsonError::failed(format!("timed out after {timeout:?}"))),
        }
    }

    async fn send(&self, request: JsonRequest<'_>) -> Result<JsonResponse, JsonError> {
        let JsonRequest { method, path, body } = request;
        let request = http::Request::builder()
            .method(method)
            .uri(path)
            .header(&self.header, &self.token)
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, "application/json")
            .body(body.unwrap_or_default().as_bytes().to_vec())
            .map_err(|error| JsonError::failed(format!("{path}: {error}")))?;

        let response = self.client.send(request, MAX_BODY_BYTES).await;
        let response = response.map_err(|error| JsonError::from_request(&error))?;
        if response.is_truncated {
            return Err(JsonError::failed("failed to read the response: length limit exceeded"));
        }
        let retry_after =
            response::retry_after(&response.headers).or_else(|| response::rate_limit_reset(&response.headers));
        Ok(JsonResponse { status: response.status.as_u16(), retry_after, body: response.body })
    }
}

/// Builds a client that trusts the Mozilla CAs and those in the file `ca`. Blocks if it reads that file.
fn build_client(url: BaseUrl, ca: Option<PathBuf>) -> Result<Client, JsonError> {
    let mut cas = webpki_root_certs::TLS_SERVER_ROOT_CERTS.to_vec();
    if let Some(path) = ca {
        let additional = tls::read_cas(&path).map_err(|error| JsonError::Authority(error.to_string()))?;
        cas.extend(additional);
    }
    Client::new(ClientOptions::new(url, Trust::Cas(cas))).map_err(JsonError::failed)
}
