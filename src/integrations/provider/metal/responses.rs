//! Parses and interprets Equinix Metal API responses. Pure.
//!
//! The types follow the published API schema. Fields that vipcast does not need are ignored.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use secrecy::SecretString;
use serde::Deserialize;

use crate::settings::{MetalDevice, Provided, ProvidedPeer, password_rules};

/// The maximum number of names listed in a "not found" error.
const MAX_LISTED: usize = 10;
/// IDs are UUIDs, which have 36 characters.
const MAX_ID_LENGTH: usize = 64;

/// Why a response does not contain what vipcast needs.
#[derive(Debug, thiserror::Error)]
pub enum ResponseError {
    #[error(
        "project {name:?} not found (the token can read {found}); set --metalProjectID (vip_packetprojectid), or use \
         a token with access to it"
    )]
    NoProject { name: String, found: String },
    #[error("{count} projects are named {name:?}; select one with --metalProjectID")]
    AmbiguousProject { name: String, count: usize },
    #[error("the project has no device with the ID {0}; correct --metalDevice")]
    NoDeviceWithId(String),
    #[error(
        "no device in the project is named {names} (found {found}); set --metalDevice (metal_device) to this node's ID"
    )]
    NoDeviceWithName { names: String, found: String },
    #[error("several devices are named {names}: {ids}; select this node with --metalDevice")]
    AmbiguousDevice { names: String, ids: String },
    #[error(
        "device {device} has no BGP neighbours: BGP is not enabled; enable it for the project, and for the device with \
         IPv4, IPv6 or both"
    )]
    NoNeighbors { device: String },
    #[error("the neighbours of device {device} disagree on its AS number: {first} and {other}")]
    ConflictingAs { device: String, first: u32, other: u32 },
    #[error("the neighbour of {neighbor} has no {field}")]
    MissingField { neighbor: String, field: &'static str },
    #[error(
        "the neighbour of {neighbor} has MD5 enabled, but the API returned no password; use a token that can read it"
    )]
    MissingPassword { neighbor: String },
    #[error("the neighbour of {neighbor}: {reason}")]
    InvalidPassword { neighbor: String, reason: String },
    #[error(
        "no IP reservation in the project contains {address} (found {found}); reserve an Elastic IP, or correct \
         --address"
    )]
    NoReservation { address: IpAddr, found: String },
}

/// Pagination metadata.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Meta {
    /// This page's number, from 1.
    pub current_page: Option<u32>,
    /// The last page's number.
    pub last_page: Option<u32>,
    /// The total number of entries.
    pub total: Option<usize>,
}

/// One page of a list response.
#[derive(Debug, Deserialize)]
pub struct Page<T> {
    /// Its entries.
    #[serde(rename = "projects", alias = "devices", alias = "ip_addresses")]
    pub entries: Vec<T>,
    /// The pagination metadata.
    pub meta: Option<Meta>,
}

/// An entry of `GET /projects`.
#[derive(Clone, Debug, Deserialize)]
pub struct Project {
    id: String,
    name: Option<String>,
}

/// An entry of `GET /projects/{id}/devices`.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
pub struct Device {
    /// Its ID.
    pub id: String,
    /// Its host name, not normalized.
    pub hostname: Option<String>,
}

/// A reserved address block: an entry of `GET /projects/{id}/ips`.
#[derive(Clone, Debug, Deserialize)]
pub struct Reservation {
    id: String,
    address: Option<IpAddr>,
    network: Option<IpAddr>,
    cidr: Option<u8>,
    #[serde(default)]
    assignments: Vec<AssignmentEntry>,
}

/// An assignment, either embedded or as a link.
#[derive(Clone, Debug, Deserialize)]
pub struct AssignmentEntry {
    id: Option<String>,
    href: Option<String>,
    address: Option<IpAddr>,
    assigned_to: Option<Href>,
}

/// A link to another resource.
#[derive(Clone, Debug, Deserialize)]
pub struct Href {
    href: Option<String>,
}

/// `GET /devices/{id}/bgp/neighbors`.
#[derive(Debug, Deserialize)]
pub struct Neighbors {
    bgp_neighbors: Vec<Neighbor>,
}

/// A device's BGP settings for one address family.
#[derive(Debug, Deserialize)]
struct Neighbor {
    customer_as: Option<u32>,
    customer_ip: Option<IpAddr>,
    #[serde(default)]
    md5_enabled: Option<bool>,
    md5_password: Option<String>,
    #[serde(default)]
    multihop: Option<bool>,
    peer_as: Option<u32>,
    #[serde(default)]
    peer_ips: Option<Vec<IpAddr>>,
}

/// The assignment of an address to a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The assignment's ID, which changes on reassignment.
    pub id: String,
    /// The device's ID.
    pub device: String,
}

/// What is known of one of a reservation's assignments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    /// The address and its assignment.
    Known(IpAddr, Assignment),
    /// Only the ID. The details need another request.
    Link(String),
}

/// Whether `text` is safe to use as an ID in a URL path.
#[must_use]
pub fn is_id(text: &str) -> bool {
    let has_safe_characters = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    (1..=MAX_ID_LENGTH).contains(&text.len()) && has_safe_characters
}

/// Finds a project's ID by name.
///
/// # Errors
/// If no project or several projects match.
pub fn find_project(projects: &[Project], name: &str) -> Result<String, ResponseError> {
    let named: Vec<&Project> = projects.iter().filter(|project| project.name.as_deref() == Some(name)).collect();
    match named.as_slice() {
        [project] if is_id(&project.id) => Ok(project.id.clone()),
        [] => {
            let found = summarize_names(projects.iter().map(|project| project.name.as_deref()));
            Err(ResponseError::NoProject { name: name.to_owned(), found })
        }
        _ => Err(ResponseError::AmbiguousProject { name: name.to_owned(), count: named.len() }),
    }
}

/// Finds this node's device by ID, by full host name, or else by short host name.
///
/// # Errors
/// If no device or several devices match.
pub fn find_device<'a>(devices: &'a [Device], wanted: &MetalDevice) -> Result<&'a Device, ResponseError> {
    let names = match wanted {
        MetalDevice::Id(id) => {
            let found = devices.iter().find(|device| device.id.eq_ignore_ascii_case(id));
            return found.ok_or_else(|| ResponseError::NoDeviceWithId(id.clone()));
        }
        MetalDevice::Names(names) => names,
    };

    for form in [NameForm::Full, NameForm::Short] {
        let mut found: Vec<&Device> = devices.iter().collect();
        found.retain(|device| {
            let hostname = device.hostname.as_deref().unwrap_or_default();
            names.iter().any(|name| is_same_host(name, hostname, form))
        });
        match found.as_slice() {
            [] => {}
            [device] if is_id(&device.id) => return Ok(device),
            several => {
                let ids: Vec<&str> = several.iter().map(|device| device.id.as_str()).collect();
                return Err(ResponseError::AmbiguousDevice { names: names.join(" or "), ids: ids.join(", ") });
            }
        }
    }

    let found = summarize_names(devices.iter().map(|device| device.hostname.as_deref()));
    Err(ResponseError::NoDeviceWithName { names: names.join(" or "), found })
}

/// Which part of a host name is compared.
#[derive(Clone, Copy)]
enum NameForm {
    Full,
    /// The first label.
    Short,
}

impl NameForm {
    fn of(self, name: &str) -> &str {
        match self {
            Self::Full => name,
            Self::Short => name.split('.').next().unwrap_or_default(),
        }
    }
}

/// Compares host names case-insensitively.
fn is_same_host(one: &str, other: &str, form: NameForm) -> bool {
    !other.is_empty() && form.of(one).eq_ignore_ascii_case(form.of(other))
}

fn summarize_names<'a>(names: impl Iterator<Item = Option<&'a str>>) -> String {
    let names: Vec<&str> = names.flatten().collect();
    let more = names.len().saturating_sub(MAX_LISTED);
    let shown = names.into_iter().take(MAX_LISTED).collect::<Vec<_>>().join(", ");
    if shown.is_empty() {
        "none".to_owned()
    } else if more == 0 {
        shown
    } else {
        format!("{shown} and {more} more")
    }
}

impl Neighbors {
    /// Converts the neighbours to BGP settings.
    ///
    /// # Errors
    /// If BGP is not enabled for the device, or the data is incomplete or inconsistent.
    pub fn provided(self, device: &str) -> Result<Provided, ResponseError> {
        let Some(first) = self.bgp_neighbors.first() else {
            return Err(ResponseError::NoNeighbors { device: device.to_owned() });
        };

        let local_as = first.asn("customer_as", first.customer_as)?;
        let router_id = self.bgp_neighbors.iter().find_map(|neighbor| match neighbor.customer_ip {
            Some(IpAddr::V4(address)) if !address.is_unspecified() => Some(address),
            _ => None,
        });
        let mut peers = Vec::new();
        for neighbor in &self.bgp_neighbors {
            let own = neighbor.asn("customer_as", neighbor.customer_as)?;
            if own != local_as {
                return Err(ResponseError::ConflictingAs { device: device.to_owned(), first: local_as, other: own });
            }
            peers.extend(neighbor.peers()?);
        }
        Ok(Provided { source: SOURCE.to_owned(), local_as: Some(local_as), router_id, source_ip: None, peers })
    }
}

/// The provider's name in messages.
pub const SOURCE: &str = "Equinix Metal's API";

impl Neighbor {
    fn peers(&self) -> Result<Vec<ProvidedPeer>, ResponseError> {
        let addresses = self.peer_ips.as_deref().unwrap_or_default();
        if addresses.is_empty() {
            return Err(self.missing("peer_ips"));
        }

        let asn = self.asn("peer_as", self.peer_as)?;
        let password = self.password()?;
        let peers = addresses.iter().map(|address| ProvidedPeer {
            address: *address,
            asn,
            password: password.clone(),
            multihop: self.multihop == Some(true),
            source_ip: self.customer_ip,
            label: format!("neighbour {address}"),
        });
        Ok(peers.collect())
    }

    fn password(&self) -> Result<Option<SecretString>, ResponseError> {
        if self.md5_enabled != Some(true) {
            return Ok(None);
        }
        let password = self.md5_password.as_deref().unwrap_or_default();
        if password.is_empty() {
            return Err(ResponseError::MissingPassword { neighbor: self.name() });
        }
        if let Err(reason) = password_rules(password.as_bytes()) {
            return Err(ResponseError::InvalidPassword { neighbor: self.name(), reason: reason.to_string() });
        }
        Ok(Some(SecretString::from(password)))
    }

    fn asn(&self, field: &'static str, number: Option<u32>) -> Result<u32, ResponseError> {
        number.filter(|number| *number != 0).ok_or_else(|| self.missing(field))
    }

    fn missing(&self, field: &'static str) -> ResponseError {
        ResponseError::MissingField { neighbor: self.name(), field }
    }

    fn name(&self) -> String {
        self.customer_ip.map_or_else(|| "an unknown address".to_owned(), |address| address.to_string())
    }
}

/// Finds the reservation that contains `address`.
///
/// # Errors
/// If there is none. The message lists the project's reservations.
pub fn find_reservation(reservations: &[Reservation], address: IpAddr) -> Result<&Reservation, ResponseError> {
    let mut blocks = Vec::new();
    for reservation in reservations {
        let Some(block) = reservation.block() else { continue };
        if block.contains(address) {
            return Ok(reservation);
        }
        blocks.push(block.to_string());
    }
    let found = summarize_names(blocks.iter().map(|block| Some(block.as_str())));
    Err(ResponseError::NoReservation { address, found })
}

impl Reservation {
    fn block(&self) -> Option<IpNetwork> {
        let address = self.network.or(self.address)?;
        let host_prefix_length = if address.is_ipv4() { 32 } else { 128 };
        IpNetwork::new(address, self.cidr.unwrap_or(host_prefix_length)).ok()
    }

    /// The assignments. An entry with the reservation's own ID is skipped, because deleting it would release the block.
    #[must_use]
    pub fn entries(&self) -> Vec<Entry> {
        self.assignments.iter().filter_map(AssignmentEntry::entry).filter(|entry| entry.id() != self.id).collect()
    }
}

impl Entry {
    fn id(&self) -> &str {
        match self {
            Self::Known(_, Assignment { id, .. }) | Self::Link(id) => id,
        }
    }
}

impl AssignmentEntry {
    /// Returns `None` if the entry has no valid ID.
    #[must_use]
    pub fn entry(&self) -> Option<Entry> {
        let id = self.id.clone().or_else(|| last_segment(self.href.as_deref()?))?;
        if !is_id(&id) {
            return None;
        }
        let device_link = self.assigned_to.as_ref().and_then(|device| device.href.as_deref());
        let device = device_link.and_then(last_segment).filter(|id| is_id(id));
        Some(match (self.address, device) {
            (Some(address), Some(device)) => Entry::Known(address, Assignment { id, device }),
            _ => Entry::Link(id),
        })
    }
}

/// The last path segment of a link.
fn last_segment(href: &str) -> Option<String> {
    href.trim_end_matches('/').rsplit('/').next().map(str::to_owned)
}

#[cfg(test)]
mod tests;
