//! Parses and interprets Equinix Metal API responses. Pure.
//!
//! The types follow the published API schema. Fields that vipcast does not need are ignored.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use secrecy::SecretString;
use serde::Deserialize;

use crate::settings::{MetalDevice, Provided, ProvidedPeer, password_rules};

/// The maximum number of names listed in a "not found" error.
const LISTED: usize = 10;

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
    Named(String),
}

/// Whether `text` is safe to use as an ID in a URL path.
#[must_use]
pub fn is_id(text: &str) -> bool {
    (1..=64).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
}

/// Finds a project's ID by name.
///
/// # Errors
/// If no project or several projects match.
pub fn find_project(projects: &[Project], name: &str) -> Result<String, String> {
    let named: Vec<&Project> = projects.iter().filter(|project| project.name.as_deref() == Some(name)).collect();
    match named.as_slice() {
        [project] if is_id(&project.id) => Ok(project.id.clone()),
        [] => Err(format!(
            "project {name:?} not found (the token can read {}); set --metalProjectID (vip_packetprojectid), or use \
             a token with access to it",
            listed(projects.iter().map(|project| project.name.as_deref()))
        )),
        _ => Err(format!("{} projects are named {name:?}; select one with --metalProjectID", named.len())),
    }
}

/// Finds this node's device by ID, by full host name, or else by short host name.
///
/// # Errors
/// If no device or several devices match.
pub fn find_device<'a>(devices: &'a [Device], wanted: &MetalDevice) -> Result<&'a Device, String> {
    let names = match wanted {
        MetalDevice::Id(id) => {
            let found = devices.iter().find(|device| device.id.eq_ignore_ascii_case(id));
            return found.ok_or_else(|| format!("the project has no device with the ID {id}; correct --metalDevice"));
        }
        MetalDevice::Names(names) => names,
    };
    for short in [false, true] {
        let is_one = |device: &&Device| {
            let hostname = device.hostname.as_deref().unwrap_or_default();
            names.iter().any(|name| is_same(name, hostname, short))
        };
        let found: Vec<&Device> = devices.iter().filter(is_one).collect();
        match found.as_slice() {
            [] => {}
            [device] if is_id(&device.id) => return Ok(device),
            several => {
                let ids: Vec<&str> = several.iter().map(|device| device.id.as_str()).collect();
                let (name, ids) = (names.join(" or "), ids.join(", "));
                return Err(format!("several devices are named {name}: {ids}; select this node with --metalDevice"));
            }
        }
    }
    Err(format!(
        "no device in the project is named {} (found {}); set --metalDevice (metal_device) to this node's ID",
        names.join(" or "),
        listed(devices.iter().map(|device| device.hostname.as_deref()))
    ))
}

/// Compares host names case-insensitively. With `short`, only the first labels are compared.
fn is_same(one: &str, other: &str, short: bool) -> bool {
    let part = |name: &str| if short { name.split('.').next().unwrap_or_default().to_owned() } else { name.to_owned() };
    !other.is_empty() && part(one).eq_ignore_ascii_case(&part(other))
}

fn listed<'a>(names: impl Iterator<Item = Option<&'a str>>) -> String {
    let names: Vec<&str> = names.flatten().collect();
    let more = names.len().saturating_sub(LISTED);
    let shown = names.into_iter().take(LISTED).collect::<Vec<_>>().join(", ");
    match (shown.is_empty(), more) {
        (true, _) => "none".to_owned(),
        (false, 0) => shown,
        (false, more) => format!("{shown} and {more} more"),
    }
}

impl Neighbors {
    /// Converts the neighbours to BGP settings.
    ///
    /// # Errors
    /// If BGP is not enabled for the device, or the data is incomplete or inconsistent.
    pub fn provided(self, device: &str) -> Result<Provided, String> {
        let Some(first) = self.bgp_neighbors.first() else {
            return Err(format!(
                "device {device} has no BGP neighbours: BGP is not enabled; enable it for the project, and for the device \
                 with IPv4, IPv6 or both"
            ));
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
                return Err(format!(
                    "the neighbours of device {device} disagree on its AS number: {local_as} and {own}"
                ));
            }
            peers.extend(neighbor.peers()?);
        }
        Ok(Provided { source: SOURCE.to_owned(), local_as: Some(local_as), router_id, source_ip: None, peers })
    }
}

/// The provider's name in messages.
pub const SOURCE: &str = "Equinix Metal's API";

impl Neighbor {
    fn peers(&self) -> Result<Vec<ProvidedPeer>, String> {
        let addresses = self.peer_ips.as_deref().unwrap_or_default();
        if addresses.is_empty() {
            return Err(format!("the neighbour of {} has no peer_ips", self.name()));
        }
        let asn = self.asn("peer_as", self.peer_as)?;
        let password = match (self.md5_enabled, self.md5_password.as_deref().filter(|text| !text.is_empty())) {
            (Some(true), None) => {
                let what = "has MD5 enabled, but the API returned no password; use a token that can read it";
                return Err(format!("the neighbour of {} {what}", self.name()));
            }
            (Some(true), Some(password)) => {
                password_rules(password.as_bytes())
                    .map_err(|why| format!("the neighbour of {}: {why}", self.name()))?;
                Some(SecretString::from(password))
            }
            (Some(false) | None, _) => None,
        };
        let peer = |address: &IpAddr| ProvidedPeer {
            address: *address,
            asn,
            password: password.clone(),
            multihop: self.multihop == Some(true),
            source_ip: self.customer_ip,
            label: format!("neighbour {address}"),
        };
        Ok(addresses.iter().map(peer).collect())
    }

    fn asn(&self, key: &str, number: Option<u32>) -> Result<u32, String> {
        let number = number.filter(|number| *number != 0);
        number.ok_or_else(|| format!("the neighbour of {} has no {key}", self.name()))
    }

    fn name(&self) -> String {
        self.customer_ip.map_or_else(|| "an unknown address".to_owned(), |address| address.to_string())
    }
}

/// Finds the reservation that contains `address`.
///
/// # Errors
/// If there is none. The message lists the project's reservations.
pub fn find_reservation(reservations: &[Reservation], address: IpAddr) -> Result<&Reservation, String> {
    let found =
        reservations.iter().find(|reservation| reservation.block().is_some_and(|block| block.contains(address)));
    found.ok_or_else(|| {
        let blocks: Vec<String> = reservations.iter().filter_map(|r| Some(r.block()?.to_string())).collect();
        format!(
            "no IP reservation in the project contains {address} (found {}); reserve an Elastic IP, or correct \
             --address",
            listed(blocks.iter().map(|block| Some(block.as_str())))
        )
    })
}

impl Reservation {
    fn block(&self) -> Option<IpNetwork> {
        let address = self.network.or(self.address)?;
        let whole = if address.is_ipv4() { 32 } else { 128 };
        IpNetwork::new(address, self.cidr.unwrap_or(whole)).ok()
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
            Self::Known(_, Assignment { id, .. }) | Self::Named(id) => id,
        }
    }
}

impl AssignmentEntry {
    /// Returns `None` if the entry has no valid ID.
    #[must_use]
    pub fn entry(&self) -> Option<Entry> {
        let id = self.id.clone().or_else(|| last(self.href.as_deref()?)).filter(|id| is_id(id))?;
        let device = self.assigned_to.as_ref().and_then(|to| last(to.href.as_deref()?)).filter(|id| is_id(id));
        Some(match (self.address, device) {
            (Some(address), Some(device)) => Entry::Known(address, Assignment { id, device }),
            _ => Entry::Named(id),
        })
    }
}

/// The last path segment of a link.
fn last(href: &str) -> Option<String> {
    href.trim_end_matches('/').rsplit('/').next().map(str::to_owned)
}

#[cfg(test)]
mod tests;
