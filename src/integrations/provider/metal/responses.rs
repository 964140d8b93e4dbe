//! Parses and interprets Equinix Metal API responses. Pure.
//!
//! The types follow the published API schema. Fields that vipcast does not need are ignored.

pub(super) mod devices;
pub(super) mod neighbors;
pub(super) mod reservations;

use std::net::IpAddr;

use serde::Deserialize;

/// The maximum number of names listed in a "not found" error.
const MAX_LISTED: usize = 10;
/// IDs are UUIDs, which have 36 characters.
const MAX_ID_LENGTH: usize = 64;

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
    #[error("the project has no device with the ID {0}; correct --metalDevice")]
    NoDeviceWithId(String),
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
pub struct Meta {
    /// This page's number, from 1.
    pub current_page: Option<u32>,
    /// The last page's number.
    pub last_page: Option<u32>,
    /// The total number of entries.
    pub total: Option<usize>,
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
pub struct Page<T> {
    /// Its entries, which each list has under its own key.
    #[serde(rename = "projects", alias = "devices", alias = "ip_addresses")]
    pub entries: Vec<T>,
    /// The pagination metadata.
    pub meta: Option<Meta>,
}

/// Whether `text` is safe to use as an ID in a URL path.
#[must_use]
pub fn is_id(text: &str) -> bool {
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

#[cfg(test)]
mod tests;
