//! The HTTP probe of a load balancer backend. It sends no credentials and does not verify the certificate.

use http::StatusCode;

use super::health_check::{ProbeError, origin, send};
use crate::http::tls::Trust;
use crate::http::{Client, ClientOptions, Vips};

/// A backend probe that reuses its connection.
#[derive(Clone)]
pub struct BackendProber {
    client: Client,
    url: String,
}

impl std::fmt::Debug for BackendProber {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BackendProber").field("url", &self.url).finish_non_exhaustive()
    }
}

impl BackendProber {
    /// Creates a probe for `url`, whose host name never resolves to one of `vips`.
    pub fn new(url: &str, vips: Vips) -> Result<Self, ProbeError> {
        let options = ClientOptions::new(origin(url)?, Trust::Insecure);
        let client = Client::avoiding(options, vips).map_err(|error| ProbeError::Fault(error.to_string().into()))?;
        Ok(Self { client, url: url.to_owned() })
    }

    /// Requests `path` and returns the status.
    pub async fn status(&self, path: &str) -> Result<StatusCode, ProbeError> {
        let response = send(&self.client, &format!("{}{path}", self.url)).await?;
        Ok(response.status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::tls::testing::acceptor;
    use crate::kube::client::tests::Server;
    use vipcast_runtime::publish;

    #[tokio::test]
    async fn a_backend_with_any_certificate_is_probed_without_credentials() {
        let server = Server::with_tls(acceptor("kubelet.crt"), |_, _| "503 X").await;
        let prober = BackendProber::new(&server.url, publish::constant(Vec::new())).unwrap();
        assert_eq!(prober.status("/readyz").await, Ok(StatusCode::SERVICE_UNAVAILABLE));
        assert_eq!(server.requests()[0].lines().next(), Some("GET /readyz HTTP/1.1"));
        assert_eq!([server.headers("authorization"), server.headers("subject")].concat(), [""; 0]);
    }
}
