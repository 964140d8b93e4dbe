//! Whether a server answers at all, whoever signed its certificate: nothing is told it, and nothing it says is believed.

use http::StatusCode;
use kube::Client;

use super::asker::{Trouble, send, server};
use super::client::{ClientOptions, Vips, http_client};
use super::tls::Trust;

/// Keeps a connection to whom it asks.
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
    /// For the server at this URL, never at one of `vips`.
    ///
    /// # Errors
    /// What is wrong with it.
    pub async fn new(url: &str, vips: Vips) -> Result<Self, Trouble> {
        let client = http_client(ClientOptions::new(server(url)?, Trust::Insecure), vips).map_err(Trouble::Fault)?;
        Ok(Self { client, url: url.to_owned() })
    }

    /// What it answers to this path.
    ///
    /// # Errors
    /// Where that is nothing, or no HTTP.
    pub async fn take(&self, path: &str) -> Result<StatusCode, Trouble> {
        send(&self.client, &format!("{}{path}", self.url)).await.map(|answer| answer.status)
    }
}
