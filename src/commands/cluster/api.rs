//! JSON requests to the API server and to the nodes.

use std::time::Duration;

use http::{Request, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::integrations::kube::web::Web;

/// The size limit of a response, as on the control socket.
const MAX_BYTES: usize = 64 << 20;
const PAGE_SIZE: usize = 500;
/// The number of characters of a server's error message that are shown.
const MAX_MESSAGE: usize = 200;

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("forbidden; `vipcast manifest viewer --proxy` prints the permissions")]
    Forbidden,
    #[error("not found")]
    NotFound,
    #[error("{0}")]
    Failed(String),
}

impl Error {
    /// Rewords an error of a direct request, to which RBAC does not apply.
    pub(super) fn for_direct_request(self) -> Self {
        match self {
            Self::Forbidden | Self::NotFound => Self::Failed("the server is not vipcast".to_owned()),
            Self::Failed(_) => self,
        }
    }
}

pub(super) struct Api {
    pub(super) web: Web,
    /// The URL, for messages.
    pub(super) server: String,
    pub(super) timeout: Duration,
}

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
        get(&self.web, path, self.timeout).await
    }

    /// All pages of a list.
    pub(super) async fn list<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>, Error> {
        let (mut items, mut token) = (Vec::new(), String::new());
        loop {
            let page: Page<T> = self.get(&format!("{path}?limit={PAGE_SIZE}&continue={}", encoded(&token))).await?;
            items.extend(page.items.unwrap_or_default());
            match page.metadata.token.filter(|next| !next.is_empty() && *next != token) {
                Some(next) => token = next,
                None => return Ok(items),
            }
        }
    }
}

pub(super) async fn get<T: DeserializeOwned>(web: &Web, path: &str, timeout: Duration) -> Result<T, Error> {
    let request = Request::get(path).body(Vec::new()).map_err(|error| Error::Failed(error.to_string()))?;
    let reply = tokio::time::timeout(timeout, web.send(request, MAX_BYTES)).await;
    let reply =
        reply.unwrap_or_else(|_| Err(format!("timed out after {} s", timeout.as_secs()))).map_err(Error::Failed)?;
    match reply.status {
        StatusCode::OK if reply.is_truncated => Err(Error::Failed(format!("the response exceeds {MAX_BYTES} bytes"))),
        StatusCode::OK => serde_json::from_slice(&reply.body).map_err(|error| {
            let (line, column) = (error.line(), error.column());
            Error::Failed(format!(
                "unexpected response (line {line}, column {column}); it may be another program, such as kube-vip"
            ))
        }),
        StatusCode::FORBIDDEN => Err(Error::Forbidden),
        StatusCode::NOT_FOUND => Err(Error::NotFound),
        status => {
            let message =
                serde_json::from_slice::<ErrorBody>(&reply.body).map(|refusal| format!(": {}", refusal.message));
            let message: String = message.unwrap_or_default().chars().take(MAX_MESSAGE).collect();
            Err(Error::Failed(format!("HTTP {status}{message}")))
        }
    }
}

/// Encodes a path segment or a query value.
pub(super) fn encoded(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.');
    utf8_percent_encode(text, RESERVED).to_string()
}
