//! The HTTP client with its errors as text.

use std::path::Path;

use super::workstation::Selection;
use crate::integrations::http::Client;
use crate::integrations::http::response::Response;

#[derive(Clone)]
pub(crate) struct Web(Client);

impl Web {
    pub(crate) fn new(origin: &str, ca: Option<&Path>) -> Result<Self, String> {
        Client::for_origin(origin, ca).map(Self).map_err(|error| error.to_string())
    }

    pub(crate) async fn send(&self, request: http::Request<Vec<u8>>, limit: usize) -> Result<Response, String> {
        self.0.send(request, limit).await.map_err(|error| error.to_string())
    }
}

impl Selection {
    pub(crate) async fn connect(&self) -> Result<(Web, String), String> {
        let (client, server) = self.client().await.map_err(|error| error.to_string())?;
        Ok((Web(client), server))
    }
}
