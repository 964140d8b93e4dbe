//! Reads and sets the load balancer status in the JSON of a Service.
//!
//! The status lists the ingress addresses. Other controllers write it too, so the condition [`ASSIGNED`] marks the
//! addresses that vipcast wrote and may remove.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use crate::controller::evidence::Mark;
use crate::controller::request::ASSIGNED;

/// JSON pointers into a Service.
const INGRESS: &str = "/status/loadBalancer/ingress";
const CONDITIONS: &str = "/status/conditions";

/// Whether the status already has these addresses and the matching condition.
pub(super) fn has_ingress(service: &Value, addresses: &[IpAddr]) -> bool {
    let ingress = array_at(service, INGRESS).iter().map(ingress_address);
    let has_addresses = ingress.eq(addresses.iter().copied().map(Some));
    let has_condition = array_at(service, CONDITIONS).iter().any(is_assigned_condition);
    let needs_condition = !addresses.is_empty();
    has_addresses && has_condition == needs_condition
}

/// The array at a JSON pointer; empty if there is none.
fn array_at<'a>(service: &'a Value, pointer: &str) -> &'a [Value] {
    service.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn ingress_address(ingress: &Value) -> Option<IpAddr> {
    ingress.get("ip")?.as_str()?.parse().ok()
}

fn is_assigned_condition(condition: &Value) -> bool {
    condition.get("type").is_some_and(|kind| kind == ASSIGNED)
}

/// Sets the ingress addresses, and the condition that marks them as written by vipcast.
pub(super) fn set_ingress(service: &mut Value, addresses: &[IpAddr]) {
    let ingress: Vec<Value> = addresses.iter().map(|address| json!({"ip": address, "ipMode": "VIP"})).collect();

    let mut conditions = array_at(service, CONDITIONS).to_vec();
    conditions.retain(|condition| !is_assigned_condition(condition));
    if !addresses.is_empty() {
        conditions.push(json!({
            "type": ASSIGNED,
            "status": "True",
            "reason": "AsTheServiceSays",
            "lastTransitionTime": Timestamp::now(),
            "message": "vipcast assigned the addresses that the Service requests",
        }));
    }

    if let Some(service) = service.as_object_mut() {
        service.insert("status".to_owned(), json!({"loadBalancer": {"ingress": ingress}, "conditions": conditions}));
    }
}

/// Whether the status lists these addresses and no others, in any order.
pub(super) fn lists(service: &Value, addresses: &[IpAddr]) -> bool {
    let listed: BTreeSet<IpAddr> = array_at(service, INGRESS).iter().filter_map(ingress_address).collect();
    listed == addresses.iter().copied().collect()
}

fn mark_of(condition: &Value) -> Option<Mark> {
    Mark::parse(condition.get("type")?.as_str()?)
}

/// Replaces the marks in the status. Returns whether they have changed.
pub(in crate::controller) fn set_marks(service: &mut Value, marks: &BTreeSet<Mark>) -> bool {
    let mut conditions = array_at(service, CONDITIONS).to_vec();
    let before: BTreeSet<Mark> = conditions.iter().filter_map(mark_of).collect();
    if before == *marks {
        return false;
    }
    conditions.retain(|condition| mark_of(condition).is_none_or(|mark| marks.contains(&mark)));
    for mark in marks.difference(&before) {
        let (reason, message) = match mark {
            Mark::Unannounced(address) => ("Unannounced", format!("no node has announced {address} yet")),
            Mark::Joined(address) => ("Joined", format!("another Service had {address} first")),
        };
        conditions.push(json!({
            "type": mark.condition_type(),
            "status": "True",
            "reason": reason,
            "lastTransitionTime": Timestamp::now(),
            "message": message,
        }));
    }
    if let Some(status) = service.get_mut("status").and_then(Value::as_object_mut) {
        status.insert("conditions".to_owned(), conditions.into());
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_has_the_addresses_and_the_assigned_condition() {
        let mut service = json!({"spec": {"type": "LoadBalancer"}, "status": {"conditions": [{"type": "other"}]}});
        let address = "10.0.0.9".parse().unwrap();
        assert!(!has_ingress(&service, &[address]) && has_ingress(&service, &[]));
        set_ingress(&mut service, &[address]);
        assert!(has_ingress(&service, &[address]) && !has_ingress(&service, &[]));
        let ours = service.pointer("/status/conditions/1/type");
        assert_eq!(ours, Some(&json!(ASSIGNED)));
        assert_eq!(
            service.pointer("/status/loadBalancer"),
            Some(&json!({"ingress": [{"ip": "10.0.0.9", "ipMode": "VIP"}]}))
        );
        set_ingress(&mut service, &[]);
        let empty = json!({"loadBalancer": {"ingress": []}, "conditions": [{"type": "other"}]});
        assert_eq!(service.get("status"), Some(&empty));
    }
}
