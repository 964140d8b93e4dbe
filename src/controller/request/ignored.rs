//! Describes the input of a Service that other programs act on, and vipcast does not. Pure.

use std::net::IpAddr;

use super::pooled::{PoolRequest, RequestedAddresses, annotation};
use super::record::Record;
use super::{AddressSource, ServiceObject, ServiceRequest};
use vipcast_base::annotations::{ADDRESSES, Kind, REQUESTED_ADDRESSES, REQUESTED_POOL, TABLE};
use vipcast_base::message::Message;
use vipcast_settings::listed;

/// A message for each ignored input. `pool_request` is set if the pools are MetalLB's objects.
pub(crate) fn ignored_input(
    object: &ServiceObject,
    request: &ServiceRequest,
    pool_request: Option<&PoolRequest>,
) -> Vec<Message> {
    let mut messages = Vec::new();
    if request.address_source == AddressSource::Withdrawn {
        return messages;
    }
    for &(key, kind) in TABLE {
        if let Kind::Ignored(explanation, remedy) = kind
            && object.annotation(key).is_some_and(|text| text != "false")
        {
            messages.push(Message::new(format!("{key} has no effect: {explanation}"), remedy));
        }
    }

    // If MetalLB allocates the address that vipcast announces, it has read these.
    if pool_request.is_none() && request.address_source != AddressSource::Status {
        messages.extend(ignored_for_metallb(object, request));
    }

    let mut external_ips = object.spec.external_ips.iter().filter_map(|text| text.parse::<IpAddr>().ok());
    // An owner who also requests an address knows that the two differ.
    if !requests_address(object, request, pool_request)
        && let Some(address) = external_ips.find(|address| !request.addresses.contains(address))
    {
        let key = if pool_request.is_some() { REQUESTED_ADDRESSES } else { ADDRESSES };
        let remedy = format!("unless it is the address of a node, request it in the annotation {key}");
        messages.push(Message::new(format!("{address} in spec.externalIPs is not announced"), remedy));
    }
    messages
}

/// Describes the annotation by which a Service would choose its addresses under MetalLB.
fn ignored_for_metallb(object: &ServiceObject, request: &ServiceRequest) -> Option<Message> {
    let is_granted = |text: &str| text.parse().is_ok_and(|address| request.addresses.contains(&address));
    let key = match annotation(object, REQUESTED_ADDRESSES) {
        Some(text) if listed(text).all(is_granted) => return None,
        Some(_) => REQUESTED_ADDRESSES,
        None if requests_address(object, request, None) => return None,
        None => annotation(object, REQUESTED_POOL).map(|_| REQUESTED_POOL)?,
    };
    Some(Message::new(
        format!("{key} has no effect without --metallbNamespace"),
        format!("request the address in the annotation {ADDRESSES}"),
    ))
}

/// Whether the owner of a Service has chosen any address.
fn requests_address(object: &ServiceObject, request: &ServiceRequest, pool_request: Option<&PoolRequest>) -> bool {
    if let Some(pool_request) = pool_request {
        return pool_request.addresses != RequestedAddresses::Any;
    }
    let is_allocated = Record::of(object).is_some_and(|record| record.pinned.is_none());
    request.address_source == AddressSource::Explicit && !is_allocated
}
