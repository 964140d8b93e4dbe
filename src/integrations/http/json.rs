//! The HTTPS client for a cloud provider's API.
//!
//! It trusts the built-in Mozilla CAs, because the container image has none. It neither follows redirects nor retries.

use std::path::PathBuf;
use std::time::Duration;

use http::header::{ACCEPT, CONTENT_TYPE, HeaderName, HeaderValue};
use http_body_util::{BodyExt as _, Limited};
use kube::Client;
use kube::client::Body;
use secrecy::{ExposeSecret as _, SecretString};

use super::client::{ClientOptions, http_client};
use super::fault::chain;
use super::throttle;
use super::tls::{self, Trust};
use super::url::BaseUrl;
use crate::base::clock::{now, sleep_until};

/// The largest response body that is read.
const MAX_BODY_BYTES: usize = 8 * 1024 * 1024;

/// Why a request got no response.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum HttpsError {
    /// The server's certificate has an unknown issuer or the wrong name.
    #[error("{0}")]
    Certificate(String),
    /// The additional CA file is unreadable or invalid.
    #[error("{0}")]
    Authority(String),
    /// The connection failed or timed out.
    #[error("{0}")]
    Failed(String),
}

/// A request.
#[derive(Clone, Copy, Debug)]
pub struct HttpsRequest<'a> {
    /// GET, POST, DELETE.
    pub method: &'a str,
    /// The path and the query behind the base.
    pub path: &'a str,
    /// A JSON document.
    pub body: Option<&'a str>,
}

/// A response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpsAnswer {
    /// The status.
    pub status: u16,
    /// The delay in the `Retry-After` header.
    pub retry_after: Option<Duration>,
    /// The body.
    pub body: Vec<u8>,
}

/// A client for one API, which keeps its connections.
#[derive(Clone)]
pub struct Https {
    client: Client,
    header: HeaderName,
    token: HeaderValue,
}

impl std::fmt::Debug for Https {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Https").field("header", &self.header).finish_non_exhaustive()
    }
}

impl Https {
    /// Creates a client for the API at `base` that trusts the Mozilla CAs and those in the PEM file `authority`. Every
    /// request carries `token` in `header`.
    ///
    /// # Errors
    /// If the URL, token or CA file is invalid. No request is sent.
    pub async fn new(
        base: &str,
        authority: Option<PathBuf>,
        header: &'static str,
        token: &SecretString,
    ) -> Result<Self, HttpsError> {
        let failed = |what: String| HttpsError::Failed(what);
        let url = BaseUrl::server(base, "https").map_err(failed)?;
        let mut token = HeaderValue::from_str(token.expose_secret())
            .map_err(|_| failed("the token contains a line break or control character; remove it".to_owned()))?;
        token.set_sensitive(true);
        let made = tokio::task::spawn_blocking(move || {
            let mut cas = webpki_root_certs::TLS_SERVER_ROOT_CERTS.to_vec();
            if let Some(path) = authority {
                cas.extend(tls::read_cas(&path).map_err(HttpsError::Authority)?);
            }
            let no_vips = tokio::sync::watch::channel(Vec::new()).1;
            http_client(ClientOptions::new(url, Trust::Cas(cas)), no_vips).map_err(HttpsError::Failed)
        });
        let client = made.await.map_err(|error| failed(error.to_string()))??;
        Ok(Self { client, header: HeaderName::from_static(header), token })
    }

    /// Sends one request with the timeout `limit`. Cancel-safe, but a cancelled request may have been processed.
    ///
    /// # Errors
    /// If there is no response. An error status is a response.
    pub async fn ask(&self, request: HttpsRequest<'_>, limit: Duration) -> Result<HttpsAnswer, HttpsError> {
        let deadline = now() + limit;
        tokio::select! {
            answer = self.send(request) => answer,
            () = sleep_until(deadline) => Err(HttpsError::Failed(format!("timed out after {limit:?}"))),
        }
    }

    async fn send(&self, request: HttpsRequest<'_>) -> Result<HttpsAnswer, HttpsError> {
        let HttpsRequest { method, path, body } = request;
        let body = body.map_or_else(Body::empty, |text| Body::from(text.as_bytes().to_vec()));
        let request = http::Request::builder()
            .method(method)
            .uri(path)
            .header(&self.header, &self.token)
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, "application/json")
            .body(body)
            .map_err(|error| HttpsError::Failed(format!("{path}: {error}")))?;
        let response = self.client.send(request).await.map_err(|error| classify(&error))?;
        let status = response.status().as_u16();
        let retry_after = throttle::retry_after(response.headers());
        let body = Limited::new(response.into_body(), MAX_BODY_BYTES).collect().await;
        let body =
            body.map_err(|error| HttpsError::Failed(format!("failed to read the response: {}", chain(&*error))))?;
        Ok(HttpsAnswer { status, retry_after, body: body.to_bytes().to_vec() })
    }
}

fn classify(error: &kube::Error) -> HttpsError {
    let text = chain(error);
    let text = text.strip_prefix("ServiceError: ").unwrap_or(&text).to_owned();
    if text.contains("peer certificate") || text.contains("UnknownIssuer") {
        return HttpsError::Certificate(text);
    }
    HttpsError::Failed(text)
}
