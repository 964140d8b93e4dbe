//! Sends requests to the Equinix Metal API: authentication, pagination and the classification of failures.

use std::time::Duration;

use http::StatusCode;
use secrecy::ExposeSecret as _;
use serde::de::DeserializeOwned;

use super::Metal;
use crate::integrations::http::json::{JsonClient, JsonError, JsonRequest};
use crate::integrations::provider::metal::error::MetalError;
use crate::integrations::provider::metal::responses::Page;
use crate::settings::MetalConfig;

/// How long one request may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The requested page size.
const PER_PAGE: usize = 250;
/// Guards against endless pagination. No real project has this many pages.
const MAX_PAGES: u32 = 200;
/// The header that the token goes in.
const TOKEN_HEADER: &str = "x-auth-token";

impl Metal {
    /// All pages of a list. Here and below, `operation` describes the request in errors, after "failed to ".
    pub(super) async fn list_all<T: DeserializeOwned>(
        &mut self,
        operation: &str,
        path: &str,
    ) -> Result<Vec<T>, MetalError> {
        let separator = if path.contains('?') { '&' } else { '?' };
        let mut entries = Vec::new();
        for number in 1..=MAX_PAGES {
            let page_path = format!("{path}{separator}per_page={PER_PAGE}&page={number}");
            let page: Page<T> = self.get(operation, &page_path).await?;
            let is_empty = page.entries.is_empty();
            let meta = page.meta.unwrap_or_default();
            entries.extend(page.entries);
            // An empty page ends the list, even if it announces more.
            if meta.has_next_page() && !is_empty {
                continue;
            }

            // A partial list could hide an assignment, so it is an error.
            if let Some(total) = meta.total
                && total > entries.len()
            {
                let reason = format!("the list ends after {} of {total} entries", entries.len());
                return Err(MetalError::transient(operation, &reason));
            }
            return Ok(entries);
        }
        Err(MetalError::permanent(operation, &format!("the list exceeds the limit of {MAX_PAGES} pages")))
    }

    pub(super) async fn get<T: DeserializeOwned>(&mut self, operation: &str, path: &str) -> Result<T, MetalError> {
        let body = self.call(operation, JsonRequest { method: "GET", path, body: None }).await?;
        // The parser's message may quote the response, which can contain passwords.
        serde_json::from_slice(&body).map_err(|error| {
            let size = body.len();
            let reason =
                format!("invalid API response of {size} bytes (line {}, column {})", error.line(), error.column());
            MetalError::transient(operation, &reason).for_one_resource()
        })
    }

    /// Sends a request and returns the body of a 2xx response.
    pub(super) async fn call(&mut self, operation: &str, request: JsonRequest<'_>) -> Result<Vec<u8>, MetalError> {
        let client = self.client(operation).await?;
        let response =
            client.request(request, REQUEST_TIMEOUT).await.map_err(|error| request_error(operation, &error))?;
        if StatusCode::from_u16(response.status).is_ok_and(|status| status.is_success()) {
            return Ok(response.body);
        }
        let token = self.config.token.expose_secret();
        Err(MetalError::from_status(operation, response.status, response.retry_after, &response.body, token))
    }

    /// The HTTP client, which the first request creates.
    async fn client(&mut self, operation: &str) -> Result<JsonClient, MetalError> {
        if let Some(client) = &self.client {
            return Ok(client.clone());
        }
        let MetalConfig { api, authority: ca_file, token, .. } = &self.config;
        let client = JsonClient::new(api, ca_file.clone(), TOKEN_HEADER, token)
            .await
            .map_err(|error| request_error(operation, &error))?;
        Ok(self.client.insert(client).clone())
    }
}

/// Adds the remedy to an error that only the operator can fix.
fn request_error(operation: &str, error: &JsonError) -> MetalError {
    match error {
        JsonError::Certificate(text) => MetalError::permanent(
            operation,
            &format!(
                "{text} (behind a TLS proxy, set --metalCA to its CA certificate; otherwise check the host name in \
                 --metalAPI)"
            ),
        ),
        JsonError::Authority(text) => MetalError::permanent(operation, &format!("--metalCA (metal_ca) {text}")),
        JsonError::Failed(text) => MetalError::transient(operation, text),
    }
}
