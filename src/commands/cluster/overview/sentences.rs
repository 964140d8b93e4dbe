//! Derives the reason codes of an earlier release, whose status has its reasons only as sentences. Pure.

use std::net::IpAddr;

use crate::daemon::status::document::{NodeStatus, ReasonCodes};

pub(super) fn reason_codes(status: &NodeStatus) -> ReasonCodes {
    let mut codes = ReasonCodes::default();
    for vip in &status.vips {
        let Some(text) = &vip.why_not else { continue };
        if let Some(owner) = text.strip_suffix(" holds the lease").or(text.strip_prefix("assigned to ")) {
            codes.owned_by.entry(owner.to_owned()).or_default().insert(vip.address.clone());
        } else if text == "no longer requested" || text.starts_with("left by a previous vipcast process") {
            codes.leftover.insert(vip.address.clone());
        }
    }

    for service in &status.services {
        // A sentence about a rejected address starts with that address.
        let mut subjects = service.refused.iter().filter_map(|text| text.split(' ').next()?.parse::<IpAddr>().ok());
        if subjects.any(|address| !service.addresses.contains(&address.to_string())) {
            codes.address_rejected.insert(service.name.clone());
        }
    }
    codes
}
