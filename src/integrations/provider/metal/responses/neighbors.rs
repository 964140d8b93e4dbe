//! Converts a device's BGP neighbours to peer settings. Pure.

use std::net::IpAddr;

use secrecy::SecretString;
use serde::Deserialize;

use super::ResponseError;
use crate::settings::{Provided, ProvidedPeer, password_rules};

/// The provider's name in messages.
pub const SOURCE: &str = "Equinix Metal's API";

/// `GET /devices/{id}/bgp/neighbors`.
#[derive(Debug, Deserialize)]
pub struct Neighbors {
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
    pub fn into_settings(self, device: &str) -> Result<Provided, ResponseError> {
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
