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
    // The Services take the host numbers 1 to 250 of each /24 that follows the nodes' own.
    const SERVICES_PER_SUBNET: u32 = 250;
    const SUBNET_SIZE: u32 = 256;

    let subnet = 1 + number / SERVICES_PER_SUBNET;
    let host_number = 1 + number % SERVICES_PER_SUBNET;
    let node_subnet = Net::Data.v4(0).to_bits();
    Ipv4Addr::from_bits(node_subnet + subnet * SUBNET_SIZE + host_number)
}

/// Creates Service `number` at its [`address`], with one ready endpoint.
///
/// # Errors
/// If the API server rejects the request.
pub fn service(api: &Api, number: u32) -> Result<Service> {
    let service = Service::at(api, &format!("crowd-{number}"), &address(number).to_string())?;
    service.set_endpoints("a", &[ready_on("n3")])?;
    Ok(service)
}
