//! Parses and interprets Equinix Metal API responses. Pure.
//!
//! The types follow the published API schema. Fields that vipcast does not need are ignored.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use secrecy::SecretString;
use serde::Deserialize;

use vipcast_settings::{Provided, ProvidedPeer, password_rules};

/// The maximum number of names listed in a "not found" error.
const MAX_LISTED: usize = 10;
/// IDs are UUIDs, which have 36 characters.
const MAX_ID_LENGTH: usize = 64;

/// The provider's name in messages.
pub(crate) const SOURCE: &str = "Equinix Metal's API";

/// Why a response does not contain what vipcast needs. `available` lists what it has instead.
#[derive(Debug, thiserror::Error)]
pub enum ResponseError {
    #[error(
        "project {name:?} not found (the token can read {available}); set --metalProjectID (vip_packetprojectid), or use \
         a token with access to it"
    )]
    NoProject { name: String, available: String },
    #[error("{count} projects are named {name:?}; select one with --metalProjectID")]
    AmbiguousProject { name: String, count: usize },
    #[error(
        "no device in the project is named {names} (found {available}); set --metalDevice (metal_device) to this node's ID"
    )]
    NoDeviceWithName { names: String, available: String },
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
        "no IP reservation in the project contains {address} (found {available}); reserve an Elastic IP, or correct \
         --address"
    )]
    NoReservation { address: IpAddr, available: String },
}

/// Pagination metadata.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Meta {
    /// This page's number, from 1.
    pub(crate) current_page: Option<u32>,
    /// The last page's number.
    pub(crate) last_page: Option<u32>,
    /// The total number of entries.
    pub(crate) total: Option<usize>,
}

impl Meta {
    /// A response without page numbers is not paginated.
    pub(super) fn has_next_page(&self) -> bool {
        let (Some(current_page), Some(last_page)) = (self.current_page, self.last_page) else { return false };
        current_page < last_page
    }
}

/// One page of a list response.
#[derive(Debug, Deserialize)]
pub(crate) struct Page<T> {
    /// Its entries, which each list has under its own key.
    #[serde(rename = "projects", alias = "devices", alias = "ip_addresses")]
    pub(crate) entries: Vec<T>,
    /// The pagination metadata.
    pub(crate) meta: Option<Meta>,
}

/// Whether `text` is safe to use as an ID in a URL path.
#[must_use]
pub(crate) fn is_id(text: &str) -> bool {
    let has_safe_characters = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    (1..=MAX_ID_LENGTH).contains(&text.len()) && has_safe_characters
}

/// Lists the first few names for an error message.
fn summarize_names<'a>(names: impl Iterator<Item = Option<&'a str>>) -> String {
    let names: Vec<&str> = names.flatten().collect();
    let omitted_count = names.len().saturating_sub(MAX_LISTED);
    let list = names.into_iter().take(MAX_LISTED).collect::<Vec<_>>().join(", ");
    if list.is_empty() {
        "none".to_owned()
    } else if omitted_count == 0 {
        list
    } else {
        format!("{list} and {omitted_count} more")
    }
}

/// An entry of `GET /projects`.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Project {
    id: String,
    name: Option<String>,
}

/// A server.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq)]
pub struct Device {
    /// Its ID.
    pub id: String,
    /// Its host name, not normalized.
    pub hostname: Option<String>,
}

/// An entry of `GET /projects/{id}/devices`.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct DeviceEntry {
    pub(crate) id: String,
    hostname: Option<String>,
    ip_addresses: Option<Vec<DeviceAddress>>,
}

/// An address that is assigned to a device.
#[derive(Clone, Debug, Deserialize)]
struct DeviceAddress {
    address: Option<IpAddr>,
    /// `false` for an Elastic IP.
    management: Option<bool>,
}

/// What identifies this node among the devices.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NodeIdentity<'a> {
    /// The names of the node and the host, or that of `--metalDevice`.
    pub(crate) names: &'a [String],
    /// The host's addresses.
    pub(crate) addresses: &'a [IpAddr],
}

/// Finds a project's ID by name.
///
/// # Errors
/// If no project or several projects match.
pub(crate) fn find_project(projects: &[Project], name: &str) -> Result<String, ResponseError> {
    let matches: Vec<&Project> = projects.iter().filter(|project| project.name.as_deref() == Some(name)).collect();
    match matches.as_slice() {
        [project] if is_id(&project.id) => Ok(project.id.clone()),
        [] => {
            let available = summarize_names(projects.iter().map(|project| project.name.as_deref()));
            Err(ResponseError::NoProject { name: name.to_owned(), available })
        }
        // A single match with an ID that is unsafe in a URL path also ends here, so that the operator sets the ID.
        _ => Err(ResponseError::AmbiguousProject { name: name.to_owned(), count: matches.len() }),
    }
}

/// Finds the device that matches this node best.
///
/// # Errors
/// If no device matches, or several match equally well.
pub(crate) fn find_device(devices: &[DeviceEntry], node: NodeIdentity<'_>) -> Result<Device, ResponseError> {
    let names = node.names.join(" or ");
    let Some(best) = devices.iter().filter_map(|device| device.match_with(node)).max() else {
        let available = summarize_names(devices.iter().map(|device| device.hostname.as_deref()));
        return Err(ResponseError::NoDeviceWithName { names, available });
    };

    let matches: Vec<&DeviceEntry> = devices.iter().filter(|device| device.match_with(node) == Some(best)).collect();
    match matches.as_slice() {
        [device] if is_id(&device.id) => Ok(Device { id: device.id.clone(), hostname: device.hostname.clone() }),
        // As for a project, a single match with an unsafe ID also ends here.
        several => {
            let ids: Vec<&str> = several.iter().map(|device| device.id.as_str()).collect();
            Err(ResponseError::AmbiguousDevice { names, ids: ids.join(", ") })
        }
    }
}

/// Why a device may be this node, from the weakest evidence to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum DeviceMatch {
    /// The first labels are equal, and the device or the node has no domain.
    FirstLabel,
    FullName,
    /// The first labels are equal, and the device has one of the node's addresses.
    Address,
}

impl DeviceEntry {
    /// Compares host names case-insensitively.
    fn match_with(&self, node: NodeIdentity<'_>) -> Option<DeviceMatch> {
        let hostname = self.hostname.as_deref().filter(|name| !name.is_empty())?;
        let label = first_label(hostname);
        let names: Vec<&String> =
            node.names.iter().filter(|name| first_label(name).eq_ignore_ascii_case(label)).collect();
        if names.is_empty() {
            return None;
        }
        if self.has_any_address(node.addresses) {
            return Some(DeviceMatch::Address);
        }
        if names.iter().any(|name| name.eq_ignore_ascii_case(hostname)) {
            return Some(DeviceMatch::FullName);
        }
        // A node name is often the short form of the host name, whose domain then counts.
        let are_both_qualified = hostname.contains('.') && names.iter().any(|name| name.contains('.'));
        if are_both_qualified { None } else { Some(DeviceMatch::FirstLabel) }
    }

    /// Whether more than the first label says that this is the node's device.
    pub(super) fn is_strong_match(&self, node: NodeIdentity<'_>) -> bool {
        self.match_with(node) > Some(DeviceMatch::FirstLabel)
    }

    /// An Elastic IP does not count, because a node binds it while it is still assigned to another device.
    fn has_any_address(&self, addresses: &[IpAddr]) -> bool {
        let permanent = self.ip_addresses.iter().flatten().filter(|entry| entry.management != Some(false));
        permanent.filter_map(|entry| entry.address).any(|address| addresses.contains(&address))
    }
}

/// A host name without its domain.
pub(crate) fn first_label(name: &str) -> &str {
    name.split('.').next().unwrap_or_default()
}

/// `GET /devices/{id}/bgp/neighbors`.
#[derive(Debug, Deserialize)]
pub(crate) struct Neighbors {
    bgp_neighbors: Vec<Neighbor>,
}

/// A device's BGP settings for one address family. The *customer* is the device, and the *peers* are the routers.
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

impl Neighbors {
    /// Converts the neighbours to BGP settings.
    ///
    /// # Errors
    /// If BGP is not enabled for the device, or the data is incomplete or inconsistent.
    pub(crate) fn into_settings(self, device: &str) -> Result<Provided, ResponseError> {
        let Some(first) = self.bgp_neighbors.first() else {
            return Err(ResponseError::NoNeighbors { device: device.to_owned() });
        };

        let local_as = first.require_asn("customer_as", first.customer_as)?;
        // The router ID is the device's first IPv4 address.
        let router_id = self.bgp_neighbors.iter().find_map(|neighbor| match neighbor.customer_ip {
            Some(IpAddr::V4(address)) if !address.is_unspecified() => Some(address),
            Some(_) | None => None,
        });
        let mut peers = Vec::new();
        for neighbor in &self.bgp_neighbors {
            let customer_as = neighbor.require_asn("customer_as", neighbor.customer_as)?;
            // The settings have one local AS number for all peers.
            if customer_as != local_as {
                return Err(ResponseError::ConflictingAs {
                    device: device.to_owned(),
                    first: local_as,
                    other: customer_as,
                });
            }
            peers.extend(neighbor.peers()?);
        }
        Ok(Provided { source: SOURCE.to_owned(), local_as: Some(local_as), router_id, source_ip: None, peers })
    }
}

impl Neighbor {
    fn peers(&self) -> Result<Vec<ProvidedPeer>, ResponseError> {
        let addresses = self.peer_ips.as_deref().unwrap_or_default();
        if addresses.is_empty() {
            return Err(self.missing_field_error("peer_ips"));
        }

        let asn = self.require_asn("peer_as", self.peer_as)?;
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

    /// Validates the AS number in `field`. Zero counts as missing.
    fn require_asn(&self, field: &'static str, number: Option<u32>) -> Result<u32, ResponseError> {
        number.filter(|number| *number != 0).ok_or_else(|| self.missing_field_error(field))
    }

    fn missing_field_error(&self, field: &'static str) -> ResponseError {
        ResponseError::MissingField { neighbor: self.name(), field }
    }

    /// Identifies the neighbour in error messages by the device's address.
    fn name(&self) -> String {
        self.customer_ip.map_or_else(|| "an unknown address".to_owned(), |address| address.to_string())
    }
}

/// A reserved address block: an entry of `GET /projects/{id}/ips`.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Reservation {
    id: String,
    address: Option<IpAddr>,
    /// The first address of the block. If it is missing, `address` is used.
    network: Option<IpAddr>,
    /// The prefix length. If it is missing, the block is a single address.
    cidr: Option<u8>,
    #[serde(default)]
    assignments: Vec<AssignmentEntry>,
}

/// An assignment, either embedded or as a link.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct AssignmentEntry {
    id: Option<String>,
    href: Option<String>,
    address: Option<IpAddr>,
    /// The link to the device, whose last segment is its ID.
    assigned_to: Option<Href>,
}

/// A link to another resource.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Href {
    href: Option<String>,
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
pub(crate) enum Entry {
    /// The address and its assignment.
    Complete(IpAddr, Assignment),
    /// Only the ID. The details need another request.
    IdOnly(String),
}

/// Finds the reservation that contains `address`.
///
/// # Errors
/// If there is none. The message lists the project's reservations.
pub(crate) fn find_reservation(reservations: &[Reservation], address: IpAddr) -> Result<&Reservation, ResponseError> {
    let mut blocks = Vec::new();
    for reservation in reservations {
        let Some(block) = reservation.block() else { continue };
        if block.contains(address) {
            return Ok(reservation);
        }
        blocks.push(block.to_string());
    }
    let reserved_blocks = summarize_names(blocks.iter().map(|block| Some(block.as_str())));
    Err(ResponseError::NoReservation { address, available: reserved_blocks })
}

impl Reservation {
    fn block(&self) -> Option<IpNetwork> {
        let address = self.network.or(self.address)?;
        match self.cidr {
            Some(prefix_length) => IpNetwork::new(address, prefix_length).ok(),
            None => Some(IpNetwork::from(address)),
        }
    }

    /// The assignments. An entry with the reservation's own ID is skipped, because deleting it would release the block.
    #[must_use]
    pub(crate) fn entries(&self) -> Vec<Entry> {
        let entries = self.assignments.iter().filter_map(AssignmentEntry::interpret);
        entries.filter(|entry| entry.id() != self.id).collect()
    }
}

impl Entry {
    fn id(&self) -> &str {
        match self {
            Self::Complete(_, Assignment { id, .. }) | Self::IdOnly(id) => id,
        }
    }
}

impl AssignmentEntry {
    /// Extracts what the API has included. Returns `None` if the entry has no valid ID.
    #[must_use]
    pub(crate) fn interpret(&self) -> Option<Entry> {
        // A link has only `href`, which ends with the ID.
        let id = self.id.clone().or_else(|| last_segment(self.href.as_deref()?))?;
        if !is_id(&id) {
            return None;
        }
        let device_link = self.assigned_to.as_ref().and_then(|device| device.href.as_deref());
        let device = device_link.and_then(last_segment).filter(|id| is_id(id));
        Some(match (self.address, device) {
            (Some(address), Some(device)) => Entry::Complete(address, Assignment { id, device }),
            (None, _) | (_, None) => Entry::IdOnly(id),
        })
    }
}

/// The last path segment of a link.
fn last_segment(href: &str) -> Option<String> {
    href.trim_end_matches('/').rsplit('/').next().map(str::to_owned)
}

#[cfg(test)]
mod tests;
