//! A project's reserved address blocks, and the assignments of their addresses to devices. Pure.

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use serde::Deserialize;

use super::{ResponseError, is_id, summarize_names};

/// A reserved address block: an entry of `GET /projects/{id}/ips`.
#[derive(Clone, Debug, Deserialize)]
pub struct Reservation {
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
pub struct AssignmentEntry {
    id: Option<String>,
    href: Option<String>,
    address: Option<IpAddr>,
    /// The link to the device, whose last segment is its ID.
    assigned_to: Option<Href>,
}

/// A link to another resource.
#[derive(Clone, Debug, Deserialize)]
pub struct Href {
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
pub enum Entry {
    /// The address and its assignment.
    Complete(IpAddr, Assignment),
    /// Only the ID. The details need another request.
    IdOnly(String),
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
    pub fn entries(&self) -> Vec<Entry> {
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
    pub fn interpret(&self) -> Option<Entry> {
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
