//! The Equinix Metal API client. It finds this node's project and device, reads the device's BGP neighbours, and looks
//! up, assigns and unassigns Elastic IPs.
//!
//! A project *reserves* blocks of addresses. An *assignment* routes one address of a block to one device. Moving an
//! address means deleting its assignment and creating another.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use http::StatusCode;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use secrecy::ExposeSecret as _;
use serde::de::DeserializeOwned;

use super::error::MetalError;
use super::paging::{PageSize, REQUEST_TIMEOUT};
use super::responses::{
    Assignment, AssignmentEntry, Device, DeviceEntry, Entry, Neighbors, NodeIdentity, Page, Project, Reservation,
    ResponseError, find_device, find_project, find_reservation, first_label, is_id,
};
use crate::http::json::{JsonClient, JsonError, JsonRequest};
use vipcast_host::sockopt::local_addresses;
use vipcast_runtime::clock::now;
use vipcast_settings::{MetalConfig, MetalDevice, MetalProject, Provided};

/// Guards against endless pagination. No real list has this many entries.
const MAX_ENTRIES: usize = 50_000;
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
    pub device: Option<Device>,
    page_size: PageSize,
}

impl Metal {
    /// Creates a client without performing any I/O.
    #[must_use]
    pub const fn new(config: MetalConfig) -> Self {
        Self { config, client: None, project: None, device: None, page_size: PageSize::INITIAL }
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
            MetalDevice::Names(names) => self.find_device(&project, &names).await?,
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

    /// Finds the device of a node with these names.
    async fn find_device(&mut self, project: &str, names: &[String]) -> Result<Device, MetalError> {
        // Without its addresses, the node is identified by name alone.
        let addresses: Vec<IpAddr> = local_addresses().into_iter().flatten().map(|local| local.address).collect();
        let node = NodeIdentity { names, addresses: &addresses };

        // The filter selects the devices whose host name contains the text.
        let mut candidates = Vec::new();
        for label in names.iter().map(|name| first_label(name)).collect::<BTreeSet<_>>() {
            candidates.extend(self.list_devices(project, &filter("hostname", label)).await?);
        }
        candidates.sort_by(|one, other| one.id.cmp(&other.id));
        candidates.dedup_by(|one, other| one.id == other.id);
        candidates.retain(|candidate| candidate.is_strong_match(node));
        if let Ok(device) = find_device(&candidates, node) {
            return Ok(device);
        }

        // The specification does not say that the filter ignores case, so the whole list may have a better match.
        let devices = self.list_devices(project, "").await?;
        find_device(&devices, node)
            .map_err(|reason| MetalError::permanent("find this node's device", &reason.to_string()))
    }

    async fn list_devices(&mut self, project: &str, query: &str) -> Result<Vec<DeviceEntry>, MetalError> {
        let operation = format!("list the devices of project {project}");
        let result = self.list_all(&operation, &format!("/projects/{project}/devices{query}")).await;
        self.clear_cache_on_404(result)
    }

    /// The ID of the project with this name.
    async fn find_project(&mut self, name: &str) -> Result<String, MetalError> {
        let operation = "list the projects";
        let mut projects = self.list_all::<Project>(operation, &format!("/projects{}", filter("name", name))).await?;
        // The error lists the other projects.
        if projects.is_empty() {
            projects = self.list_all(operation, "/projects").await?;
        }
        find_project(&projects, name).map_err(|reason| MetalError::permanent("find the project", &reason.to_string()))
    }

    /// The ID of the project.
    async fn project(&mut self) -> Result<String, MetalError> {
        if let Some(project) = &self.project {
            return Ok(project.clone());
        }
        let project = match self.config.project.clone() {
            MetalProject::Id(id) => id,
            MetalProject::Name(name) => self.find_project(&name).await?,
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
    pub async fn look_up(&mut self, addresses: &[IpAddr]) -> Result<Lookups, MetalError> {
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
        // Page numbers refer to one size, so a new one applies only to the next list.
        let size = self.page_size;
        let mut entries = Vec::new();
        let mut number = 0;
        while entries.len() < MAX_ENTRIES {
            number += 1;
            let page_path = format!("{path}{separator}per_page={}&page={number}", size.get());
            let sent_at = now();
            let result = self.get::<Page<T>>(operation, &page_path).await;
            let entry_count = result.as_ref().map_or(0, |page| page.entries.len());
            let next_size = size.after_page(entry_count, now() - sent_at);
            if next_size != size {
                self.page_size = next_size;
            }

            let page = result?;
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
        Err(MetalError::permanent(operation, &format!("the list exceeds the limit of {MAX_ENTRIES} entries")))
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
pub enum LookupError {
    /// The project has reserved no block that contains the address.
    #[error(transparent)]
    NotReserved(ResponseError),
    /// An assignment that may be that of the address could not be read.
    #[error(transparent)]
    Unreadable(MetalError),
}

/// The query that filters a list by this parameter.
fn filter(parameter: &str, value: &str) -> String {
    format!("?{parameter}={}", utf8_percent_encode(value, NON_ALPHANUMERIC))
}

fn display_name(device: &Device) -> String {
    device.hostname.clone().unwrap_or_else(|| device.id.clone())
}

/// Adds the remedy to an error that only the operator can fix.
fn request_error(operation: &str, error: &JsonError) -> MetalError {
    match error {
        JsonError::Certificate(message) => {
            let reason = format!(
                "{message} (behind a TLS proxy, set --metalCA to its CA certificate; otherwise check the host name in \
                 --metalAPI)"
            );
            MetalError { auth_failure: message.auth_failure, ..MetalError::permanent(operation, &reason) }
        }
        JsonError::Authority(text) => MetalError::permanent(operation, &format!("--metalCA (metal_ca) {text}")),
        JsonError::Failed(message) => {
            MetalError { auth_failure: message.auth_failure, ..MetalError::transient(operation, &message.to_string()) }
        }
    }
}

#[cfg(test)]
mod tests;
