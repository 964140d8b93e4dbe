//! The HTTP probe of a load balancer backend. It sends no credentials and does not verify the certificate.

use http::StatusCode;
use kube::Client;

use super::client::{ClientOptions, Vips, http_client};
use super::health_check::{Trouble, send, server};
use super::tls::Trust;

/// A backend probe that reuses its connection.
#[derive(Clone)]
pub struct Pulse {
    client: Client,
    url: String,
}

impl std::fmt::Debug for Pulse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pulse").field("url", &self.url).finish_non_exhaustive()
    }
}

impl Pulse {
    /// Creates a probe for `url`, whose host name never resolves to one of `vips`.
    ///
    /// # Errors
    /// If the URL is invalid.
    pub async fn new(url: &str, vips: Vips) -> Result<Self, Trouble> {
        let client = http_client(ClientOptions::new(server(url)?, Trust::Insecure), vips).map_err(Trouble::Fault)?;
        Ok(Self { client, url: url.to_owned() })
    }

    /// Requests `path` and returns the status.
    ///
    /// # Errors
    /// If there is no HTTP response.
    pub async fn take(&self, path: &str) -> Result<StatusCode, Trouble> {
        send(&self.client, &format!("{}{path}", self.url)).await.map(|answer| answer.status)
    }
}
