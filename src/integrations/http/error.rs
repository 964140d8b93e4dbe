//! The errors of the HTTP client.

use std::error::Error;
use std::sync::Arc;
use std::{fmt, io};
use vipcast_base::findings::AuthFailure;

use hyper_util::client::legacy;
use tower::BoxError;

use super::connector::ResolvesToVip;
use super::tls::TlsError;
use super::url::UrlError;

/// Describes any failure to open a connection in an [`error_chain`].
const CONNECT_FAILED: &str = "no connection";
/// The texts of kube and hyper that name only a layer of the client, each with its replacement.
const CLIENT_LAYERS: [(&str, &str); 3] =
    [("ServiceError: ", ""), ("client error (SendRequest): ", ""), ("client error (Connect)", CONNECT_FAILED)];

/// Why a client could not be created.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    #[error(transparent)]
    Url(#[from] UrlError),
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// Why a connection could not be opened. All requests that waited for it share the error.
#[derive(Clone, Debug)]
pub(super) struct ConnectError(Arc<dyn Error + Send + Sync>);

impl ConnectError {
    pub(super) fn new(cause: BoxError) -> Self {
        Self(cause.into())
    }
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(CONNECT_FAILED)
    }
}

impl Error for ConnectError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&*self.0)
    }
}

/// Whether a request was not sent, because no connection could be opened.
pub(crate) fn is_connect_error(error: &(dyn Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |&error| error.source());
    causes.any(|cause| cause.is::<ConnectError>() || cause.downcast_ref().is_some_and(legacy::Error::is_connect))
}

/// Why a request got no complete response.
#[derive(Debug)]
pub enum RequestError {
    /// No response arrived.
    Send(BoxError),
    /// The connection failed within the response body.
    Body(hyper::Error),
}

impl RequestError {
    /// The message with all causes. Unlike `Display`, it tells whether the failure was in opening the connection.
    pub fn details(&self) -> String {
        match self {
            Self::Send(error) => error_chain(&**error),
            Self::Body(error) => format!("failed to read the response: {}", error_chain(error)),
        }
    }

    pub fn auth_failure(&self) -> Option<AuthFailure> {
        tls_failure(&self.details())
    }

    /// Whether nothing listens at the server's port.
    pub fn is_connection_refused(&self) -> bool {
        self.io_errors().any(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// Whether the server's name has no address other than a VIP.
    pub(crate) fn resolves_to_vip(&self) -> bool {
        self.io_errors().filter_map(io::Error::get_ref).any(|error| error.is::<ResolvesToVip>())
    }

    /// The I/O errors among the causes.
    fn io_errors(&self) -> impl Iterator<Item = &io::Error> {
        let first: &(dyn Error + 'static) = match self {
            Self::Send(error) => &**error,
            Self::Body(error) => error,
        };
        std::iter::successors(Some(first), |&error| error.source()).filter_map(|error| error.downcast_ref())
    }
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // The outermost error says only that there is no connection.
            Self::Send(error) if is_connect_error(&**error) => {
                f.write_str(&error_chain(error.source().unwrap_or(&**error)))
            }
            Self::Send(_) | Self::Body(_) => f.write_str(&self.details()),
        }
    }
}

impl Error for RequestError {}

/// Formats an error with its causes, omitting repeated text and the layers of the client.
pub(crate) fn error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        source = cause.source();
    }
    CLIENT_LAYERS.into_iter().fold(text, |text, (layer, replacement)| text.replace(layer, replacement))
}

/// Whether an [`error_chain`] reports an untrusted server certificate. The error of rustls is wrapped in I/O errors,
/// which `Error::source` skips, so only its text is certain to arrive.
pub(crate) fn is_certificate_error(text: &str) -> bool {
    text.contains("peer certificate") || text.contains("UnknownIssuer")
}

/// What the error of a connection shows about the certificates. It takes the text because HTTP/2 keeps nothing else of
/// rustls's error.
pub fn tls_failure(text: &str) -> Option<AuthFailure> {
    let has_any = |parts: &[&str]| parts.iter().any(|part| text.contains(part));
    // The certificate is from a CA with another name, or from one with another key.
    if has_any(&["UnknownIssuer", "BadSignature"]) {
        return Some(AuthFailure::UnknownCa);
    }
    if has_any(&["alert: BadCertificate", "alert: CertificateExpired", "alert: UnknownCA"]) {
        return Some(AuthFailure::CertificateAlert);
    }
    text.contains("fatal alert").then_some(AuthFailure::OtherAlert)
}

#[cfg(test)]
mod tests {
    use tokio_rustls::rustls::{self, AlertDescription, CertificateError};

    use super::*;

    fn auth_failure(error: rustls::Error) -> Option<AuthFailure> {
        RequestError::Send(io::Error::other(error).into()).auth_failure()
    }

    #[test]
    fn a_ca_is_blamed_only_for_a_certificate_that_it_has_not_signed() {
        for (error, expected) in [
            (CertificateError::UnknownIssuer, Some(AuthFailure::UnknownCa)),
            (CertificateError::BadSignature, Some(AuthFailure::UnknownCa)),
            (CertificateError::Expired, None),
            (CertificateError::NotValidForName, None),
        ] {
            assert_eq!(auth_failure(rustls::Error::InvalidCertificate(error.clone())), expected, "{error:?}");
        }
    }

    #[test]
    fn an_alert_about_the_client_certificate_differs_from_others() {
        for (alert, expected) in [
            (AlertDescription::BadCertificate, AuthFailure::CertificateAlert),
            (AlertDescription::CertificateExpired, AuthFailure::CertificateAlert),
            (AlertDescription::UnknownCA, AuthFailure::CertificateAlert),
            // etcd cannot read its own certificate while a tool replaces it.
            (AlertDescription::InternalError, AuthFailure::OtherAlert),
        ] {
            assert_eq!(auth_failure(rustls::Error::AlertReceived(alert)), Some(expected), "{alert:?}");
        }
    }

    #[test]
    fn a_message_does_not_name_the_layers_of_the_client() {
        for (cause, expected) in [
            ("client error (Connect): no route", "no connection: no route"),
            ("client error (SendRequest): connection reset", "connection reset"),
        ] {
            assert_eq!(error_chain(&kube::Error::Service(cause.into())), expected);
        }
    }
}
