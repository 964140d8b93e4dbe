//! Tests ARP mode with many addresses: numbered Services, and an [`Observer`] that watches and queries all of them.

mod observer;
mod packet;

use std::net::Ipv4Addr;

use anyhow::Result;

use super::api::Api;
use super::service::{Service, ready_on};
use crate::lab::Net;

pub use observer::Observer;
pub use packet::{Kind, Packet};

/// The address of Service `number`. It is on the data network, but outside the nodes' subnet.
#[must_use]
pub fn address(number: u32) -> Ipv4Addr {
    const PER_SUBNET: u32 = 250;

    let subnet = 1 + number / PER_SUBNET;
    let host = number % PER_SUBNET;
    Ipv4Addr::from_bits(Net::Data.v4(1).to_bits() + 256 * subnet + host)
}

/// Creates Service `number` with a ready endpoint.
///
/// # Errors
/// If the API server rejects the request.
pub fn service(api: &Api, number: u32) -> Result<Service> {
    let service = Service::at(api, &format!("crowd-{number}"), &address(number).to_string())?;
    service.set_endpoints("a", &[ready_on("n3")])?;
    Ok(service)
}
