//! JSON requests to the API server and to the nodes.

use std::time::Duration;

use http::{Request, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use vipcast_integrations::http::{Client, RequestError};
use vipcast_ownership::status_page::StatusKey;

/// The size limit of a response, as on the control socket.
const MAX_RESPONSE_BYTES: usize = 64 << 20;
const PAGE_SIZE: usize = 500;
/// The number of characters of a server's error message that are shown.
const MAX_MESSAGE_CHARS: usize = 200;

/// Why a request to the API server or to a node failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("forbidden; `vipcast manifest viewer --proxy` prints the permissions")]
    Forbidden,
    #[error("not found")]
    NotFound,
    /// A direct request reached another program.
    #[error("the server is not vipcast")]
    NotVipcast,
    #[error(transparent)]
    Transport(Box<dyn std::error::Error + Send + Sync>),
    #[error("timed out after {} s", .0.as_secs())]
    Timeout(Duration),
    #[error("the response exceeds {MAX_RESPONSE_BYTES} bytes")]
    TooLarge,
    /// The parser's message is omitted, because it can quote the response.
    #[error("unexpected response (line {line}, column {column}); it may be another program, such as kube-vip")]
    InvalidJson { line: usize, column: usize },
    #[error("HTTP {status}{detail}")]
    Status { status: StatusCode, detail: String },
}

impl Error {
    pub(super) fn transport(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Transport(error.into())
    }

    pub(super) fn is_connection_refused(&self) -> bool {
        let Self::Transport(error) = self else { return false };
        error.downcast_ref::<RequestError>().is_some_and(RequestError::is_connection_refused)
    }

    /// Whether a working server rejected the request.
    pub(super) const fn is_rejection(&self) -> bool {
        matches!(self, Self::Forbidden | Self::NotFound)
    }

    /// Reinterprets the error of a request that went directly to a node. vipcast neither forbids its status page nor
    /// lacks it, so another program must have answered.
    pub(super) fn for_direct_request(self) -> Self {
        if self.is_rejection() { Self::NotVipcast } else { self }
    }
}

/// A connection to the API server.
#[derive(Clone)]
pub(super) struct Api {
    pub(super) client: Client,
    /// The URL, for messages.
    pub(super) server: String,
    pub(super) timeout: Duration,
}

/// One page of a list.
#[derive(Deserialize)]
struct Page<T> {
    metadata: Continuation,
    items: Option<Vec<T>>,
}

#[derive(Deserialize)]
struct Continuation {
    #[serde(rename = "continue")]
    token: Option<String>,
}

#[derive(Deserialize)]
struct ErrorBody {
    message: String,
}

impl Api {
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        get(&self.client, path, None, self.timeout).await
    }

    pub(super) async fn get_text(&self, path: &str) -> Result<String, Error> {
        let body = get_body(&self.client, path, None, self.timeout).await?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }

    /// All pages of a list. The path may have a query.
    pub(super) async fn list<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>, Error> {
        let mut items = Vec::new();
        let mut token = String::new();
        let separator = if path.contains('?') { '&' } else { '?' };
        loop {
            let page: Page<T> =
                self.get(&format!("{path}{separator}limit={PAGE_SIZE}&continue={}", percent_encode(&token))).await?;
            items.extend(page.items.unwrap_or_default());
            // A server that repeats its token must not cause an endless loop.
            match page.metadata.token.filter(|next| !next.is_empty() && *next != token) {
                Some(next) => token = next,
                None => return Ok(items),
            }
        }
    }
}

/// `key` is for a request that goes to a status page.
pub(super) async fn get<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    key: Option<StatusKey>,
    timeout: Duration,
) -> Result<T, Error> {
    let body = get_body(client, path, key, timeout).await?;
    serde_json::from_slice(&body).map_err(|error| Error::InvalidJson { line: error.line(), column: error.column() })
}

async fn get_body(client: &Client, path: &str, key: Option<StatusKey>, timeout: Duration) -> Result<Vec<u8>, Error> {
    let mut request = Request::get(path);
    if let Some(key) = key {
        request = request.header(StatusKey::HEADER, key.expose());
    }
    let request = request.body(Vec::new()).map_err(Error::transport)?;
    let reply = tokio::time::timeout(timeout, client.send(request, MAX_RESPONSE_BYTES)).await;
    let reply = reply.map_err(|_| Error::Timeout(timeout))?.map_err(Error::transport)?;

    match reply.status {
        StatusCode::OK if reply.is_truncated => Err(Error::TooLarge),
        StatusCode::OK => Ok(reply.body),
        StatusCode::FORBIDDEN => Err(Error::Forbidden),
        StatusCode::NOT_FOUND => Err(Error::NotFound),
        status => Err(Error::Status { status, detail: error_detail(&reply.body) }),
    }
}

/// The server's message as a suffix of bounded length. Empty if the body has none.
fn error_detail(body: &[u8]) -> String {
    let Ok(body) = serde_json::from_slice::<ErrorBody>(body) else {
        return String::new();
    };
    format!(": {}", body.message).chars().take(MAX_MESSAGE_CHARS).collect()
}

/// Encodes a path segment or a query value.
pub(super) fn percent_encode(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.');
    utf8_percent_encode(text, RESERVED).to_string()
}
