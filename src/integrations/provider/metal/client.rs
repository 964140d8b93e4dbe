//! The Equinix Metal API client. It finds this node's project and device, reads the device's BGP neighbours, and looks
//! up, assigns and unassigns Elastic IPs.
//!
//! A project *reserves* blocks of addresses. An *assignment* routes one address of a block to one device. Moving an
//! address means deleting its assignment and creating another.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use http::StatusCode;
use secrecy::ExposeSecret as _;
use serde::de::DeserializeOwned;

use super::error::MetalError;
use super::responses::{
    Assignment, AssignmentEntry, Device, Entry, Neighbors, Page, Project, Reservation, ResponseError, find_device,
    find_project, find_reservation, is_id,
};
use crate::integrations::http::json::{JsonClient, JsonError, JsonRequest};
use crate::settings::{MetalConfig, MetalDevice, MetalProject, Provided};

/// How long one request may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The requested page size.
const PER_PAGE: usize = 250;
/// Guards against endless pagination. No real project has this many pages.
const MAX_PAGES: u32 = 200;
/// The header that the token goes in.
const TOKEN_HEADER: &str = "x-auth-token";

/// The API client, which caches this node's project and device.
#[derive(Debug)]
pub struct Metal {
    config: MetalConfig,
    /// `None` until the first request.
    client: Option<JsonClient>,
    /// The ID of the project, once it has been looked up.
    project: Option<String>,
    /// This node's device, once it has been looked up.
    device: Option<Device>,
}

impl Metal {
    /// Creates a client without performing any I/O.
    #[must_use]
    pub const fn new(config: MetalConfig) -> Self {
        Self { config, client: None, project: None, device: None }
    }

    /// This node's BGP neighbours.
    ///
    /// # Errors
    /// If a request fails or the neighbour data is unusable.
    pub async fn neighbors(&mut self) -> Result<Provided, MetalError> {
        let device = self.device().await?;
        let operation = format!("list the BGP neighbours of device {}", display_name(&device));
        let result = self.get::<Neighbors>(&operation, &format!("/devices/{}/bgp/neighbors", device.id)).await;
        let neighbors = self.clear_cache_on_404(result)?;
        neighbors
            .into_settings(&display_name(&device))
            .map_err(|reason| MetalError::permanent(&operation, &reason.to_string()))
    }

    /// This node's device.
    ///
    /// # Errors
    /// If a request fails or the device cannot be identified.
    pub async fn device(&mut self) -> Result<Device, MetalError> {
        if let Some(device) = &self.device {
            return Ok(device.clone());
        }

        let project = self.project().await?;
        let device = match self.config.device.clone() {
            MetalDevice::Id(id) => {
                let operation = format!("look up the device {id}");
                self.get::<Device>(&operation, &format!("/devices/{id}")).await?
            }
            selector @ MetalDevice::Names(_) => {
                let operation = format!("list the devices of project {project}");
                let result = self.list_all::<Device>(&operation, &format!("/projects/{project}/devices")).await;
                let devices = self.clear_cache_on_404(result)?;
                find_device(&devices, &selector)
                    .cloned()
                    .map_err(|reason| MetalError::permanent("find this node's device", &reason.to_string()))?
            }
        };
        tracing::info!(
            device = device.id,
            host = device.hostname,
            project,
            event = "metal_device_found",
            "found this node's Equinix Metal device"
        );
        self.device = Some(device.clone());
        Ok(device)
    }

    /// The ID of the project.
    async fn project(&mut self) -> Result<String, MetalError> {
        if let Some(project) = &self.project {
            return Ok(project.clone());
        }
        let project = match self.config.project.clone() {
            MetalProject::Id(id) => id,
            MetalProject::Name(name) => {
                let projects = self.list_all::<Project>("list the projects", "/projects").await?;
                find_project(&projects, &name)
                    .map_err(|reason| MetalError::permanent("find the project", &reason.to_string()))?
            }
        };
        self.project = Some(project.clone());
        Ok(project)
    }

    /// Clears the cached project and device after a 404, because they may be stale.
    fn clear_cache_on_404<T>(&mut self, result: Result<T, MetalError>) -> Result<T, MetalError> {
        if result.as_ref().is_err_and(|error| error.is_missing) {
            self.project = None;
            self.device = None;
        }
        result
    }

    /// Looks up the assignment of each address. Fails only if all addresses are affected.
    pub(crate) async fn look_up(&mut self, addresses: &[IpAddr]) -> Result<Lookups, MetalError> {
        let project = self.project().await?;
        let operation = format!("list the addresses of project {project}");
        let path = format!("/projects/{project}/ips?include=assignments");
        let result = self.list_all::<Reservation>(&operation, &path).await;
        let reservations = self.clear_cache_on_404(result)?;

        let mut lookups = Lookups::new();
        for &address in addresses {
            let assignment = match find_reservation(&reservations, address) {
                Ok(reservation) => self.find_assignment(address, reservation.entries()).await?,
                Err(error) => Err(LookupError::NotReserved(error)),
            };
            lookups.insert(address, assignment);
        }
        Ok(lookups)
    }

    /// Finds the assignment of `address`. Without a match, an unreadable entry is an error, because it could be the
    /// match. The outer error affects all addresses, and the inner one only this address.
    async fn find_assignment(&mut self, address: IpAddr, entries: Vec<Entry>) -> Result<Lookup, MetalError> {
        let mut first_error = None;
        for entry in entries {
            let result = match entry {
                Entry::Complete(assigned_address, assignment) => Ok(Some((assigned_address, assignment))),
                Entry::IdOnly(id) => self.fetch_assignment(&id).await,
            };
            match result {
                Ok(Some((assigned_address, assignment))) if assigned_address == address => {
                    return Ok(Ok(Some(assignment)));
                }
                // The entry is for another address of the block, or has been deleted since the list.
                Ok(Some(_) | None) => {}
                // The error concerns only this entry, so a later one may still match.
                Err(error) if error.affects_one_resource() => {
                    first_error.get_or_insert(LookupError::Unreadable(error));
                }
                Err(error) => return Err(error),
            }
        }
        match first_error {
            Some(error) => Ok(Err(error)),
            None => Ok(Ok(None)),
        }
    }

    /// Reads an assignment. `None` if it no longer exists.
    async fn fetch_assignment(&mut self, id: &str) -> Result<Option<(IpAddr, Assignment)>, MetalError> {
        let operation = format!("look up the assignment {id}");
        match self.get::<AssignmentEntry>(&operation, &format!("/ips/{id}")).await {
            Err(error) if error.is_missing => Ok(None),
            Err(error) => Err(error),
            Ok(entry) => match entry.interpret() {
                Some(Entry::Complete(address, assignment)) => Ok(Some((address, assignment))),
                Some(Entry::IdOnly(_)) | None => {
                    let reason = "the response contains neither an address nor a device";
                    Err(MetalError::transient(&operation, reason).for_one_resource())
                }
            },
        }
    }

    /// Assigns an unassigned address to this node's device.
    ///
    /// # Errors
    /// If the request fails. The API rejects an address that is already assigned.
    pub async fn attach(&mut self, address: IpAddr) -> Result<(), MetalError> {
        let device = self.device().await?;
        let operation = format!("assign {address} to device {}", display_name(&device));
        let body = format!(r#"{{"address":"{address}"}}"#);
        let path = format!("/devices/{}/ips", device.id);
        let result = self.call(&operation, JsonRequest { method: "POST", path: &path, body: Some(&body) }).await;
        self.clear_cache_on_404(result).map(drop)
    }

    /// Deletes an assignment. Succeeds if it no longer exists.
    ///
    /// # Errors
    /// If `id` is invalid or the request fails.
    pub async fn detach(&mut self, id: &str) -> Result<(), MetalError> {
        let operation = format!("remove the assignment {id}");
        // An invalid ID could make the path refer to another resource.
        if !is_id(id) {
            return Err(MetalError::permanent(&operation, "invalid ID"));
        }
        let path = format!("/ips/{id}");
        match self.call(&operation, JsonRequest { method: "DELETE", path: &path, body: None }).await {
            Err(error) if error.is_missing => Ok(()),
            result => result.map(drop),
        }
    }

    /// All pages of a list. Here and below, `operation` describes the request in errors, after "failed to ".
    async fn list_all<T: DeserializeOwned>(&mut self, operation: &str, path: &str) -> Result<Vec<T>, MetalError> {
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

    async fn get<T: DeserializeOwned>(&mut self, operation: &str, path: &str) -> Result<T, MetalError> {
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
    async fn call(&mut self, operation: &str, request: JsonRequest<'_>) -> Result<Vec<u8>, MetalError> {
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

/// The assignment of one address, or `None` if no device has it.
type Lookup = Result<Option<Assignment>, LookupError>;

/// The result for each address.
pub(crate) type Lookups = BTreeMap<IpAddr, Lookup>;

/// Why the assignment of one address is unknown.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LookupError {
    /// The project has reserved no block that contains the address.
    #[error(transparent)]
    NotReserved(ResponseError),
    /// An assignment that may be that of the address could not be read.
    #[error(transparent)]
    Unreadable(MetalError),
}

fn display_name(device: &Device) -> String {
    device.hostname.clone().unwrap_or_else(|| device.id.clone())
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

#[cfg(test)]
mod tests;
