//! Sends one probe, and classifies its result.

use http::header::CONTENT_LENGTH;
use http::uri::PathAndQuery;
use http::{Request, StatusCode, Uri};
use hyper::body::Bytes;

use super::ProbeError;
use crate::integrations::http::response::{MAX_TEXT_BYTES, Response};
use crate::integrations::http::url::BaseUrl;
use crate::integrations::http::{Client, RequestError, is_certificate_error};
use crate::integrations::kube::startup;

/// How many of the failed checks in a response are reported.
const MAX_REPORTED_CHECKS: usize = 3;

/// The response to a probe, whatever its status.
pub(crate) struct ProbeResponse {
    pub(crate) status: StatusCode,
    /// The failed checks that an API server lists in the body.
    details: Option<String>,
}

impl ProbeResponse {
    /// Whether the server rejected the client's identity.
    pub(super) const fn is_unauthorized(&self) -> bool {
        matches!(self.status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
    }

    /// Passes the check only if the status is 200.
    pub(super) fn into_result(self) -> Result<(), ProbeError> {
        match self.status {
            StatusCode::OK => Ok(()),
            status if status.is_redirection() => {
                Err(ProbeError::Failed(format!("{status}: redirects are not followed; configure the final URL")))
            }
            status => Err(ProbeError::Failed(match self.details {
                Some(details) => format!("{status}: {details}"),
                None => status.to_string(),
            })),
        }
    }
}

/// The URL without its path.
pub(crate) fn origin(url: &str) -> Result<BaseUrl, ProbeError> {
    BaseUrl::server(url, "https").map(BaseUrl::origin).map_err(|error| ProbeError::Fault(error.to_string()))
}

/// Requests the path of `url` from the client's server.
pub(crate) async fn send(client: &Client, url: &str) -> Result<ProbeResponse, ProbeError> {
    let request = build_request(url).map_err(|error| ProbeError::Fault(format!("{url}: {error}")))?;
    let response = client.stream(request).await.map_err(|error| classify_error(&RequestError::Send(error)))?;
    let status = response.status();

    // Only a body that is known to be short is worth waiting for. Dropping any other closes the connection.
    let length = response.headers().get(CONTENT_LENGTH);
    let length = length.and_then(|length| length.to_str().ok()?.parse::<usize>().ok());
    if length.is_none_or(|length| length > MAX_TEXT_BYTES) {
        return Ok(ProbeResponse { status, details: None });
    }
    let response = Response::read(response, MAX_TEXT_BYTES).await.map_err(|error| classify_error(&error))?;
    Ok(ProbeResponse { status, details: summarize_failed_checks(&String::from_utf8_lossy(&response.body)) })
}

fn build_request(url: &str) -> http::Result<Request<Bytes>> {
    let uri: Uri = url.parse()?;
    let path = uri.path_and_query().map_or("/", PathAndQuery::as_str);
    Request::get(path).body(Bytes::new())
}

/// The first failed checks in a `/readyz` or `/livez` response.
fn summarize_failed_checks(text: &str) -> Option<String> {
    let failed: Vec<&str> = startup::failed_checks(text).take(MAX_REPORTED_CHECKS).collect();
    if failed.is_empty() { None } else { Some(failed.join(", ")) }
}

/// Separates a refused connection and configuration errors from other failures, and adds the remedy.
fn classify_error(error: &RequestError) -> ProbeError {
    let text = error.details();
    if error.is_connection_refused() {
        return ProbeError::Refused(text);
    }
    if error.resolves_to_vip() {
        return ProbeError::Fault(format!(
            "{text}: --controlPlaneHealthCheckAddress (control_plane_health_check_address)"
        ));
    }
    if is_certificate_error(&text) {
        return ProbeError::Fault(format!(
            "{text} (configuration error: set --controlPlaneHealthCheckCAPath to the CA that signed the certificate, \
             and --controlPlaneHealthCheckServerName to a name in it)"
        ));
    }
    ProbeError::Failed(text)
}
