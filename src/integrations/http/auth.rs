//! What a client authenticates with, and where it gets that from.

use std::fmt::Debug;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures::future::BoxFuture;
use http::header::{HeaderMap, HeaderValue};
use tower::BoxError;

use super::tls::Identity;

/// What a request authenticates with.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Secrets {
    /// `Authorization` and `Impersonate-*`.
    pub(crate) headers: HeaderMap,
    /// The client certificate, which is presented in the TLS handshake.
    pub(crate) identity: Option<Identity>,
}

/// Supplies the secrets for each request.
pub(crate) trait Authenticator: Debug + Send + Sync {
    /// The current secrets. `rejected` are those to which the server has just responded with 401.
    fn secrets<'a>(&'a self, rejected: Option<&'a Secrets>) -> BoxFuture<'a, Result<Arc<Secrets>, BoxError>>;
}

/// The value of this setting cannot be sent in a header. The message does not quote it, because it may be secret.
#[derive(Debug, thiserror::Error)]
#[error("{0} contains a line break or control character; remove it")]
pub(crate) struct InvalidHeader(&'static str);

pub(crate) fn bearer(token: &str) -> Result<HeaderValue, InvalidHeader> {
    sensitive_header("token", &format!("Bearer {}", token.trim()))
}

pub(crate) fn basic(name: &str, password: &str) -> Result<HeaderValue, InvalidHeader> {
    let encoded = BASE64.encode(format!("{name}:{password}"));
    sensitive_header("password", &format!("Basic {encoded}"))
}

/// A header value that `Debug` hides. `setting` names its source in the error.
pub(crate) fn sensitive_header(setting: &'static str, text: &str) -> Result<HeaderValue, InvalidHeader> {
    let mut value = HeaderValue::from_str(text).map_err(|_| InvalidHeader(setting))?;
    value.set_sensitive(true);
    Ok(value)
}
