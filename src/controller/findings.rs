//! The codes of the findings about Services and pools. Performs no I/O.

use vipcast_base::findings::{Code, Finding, Kind, Object, Severity};
use vipcast_base::message::Message;
use vipcast_base::vip::ObjectName;
use vipcast_settings::distance;

/// A setting of a Service is invalid, or an address that it requests is refused.
pub(super) const INVALID_REQUEST: Code = Code::new("invalid_request");
/// Nothing has given the Service an address.
pub(super) const NO_ADDRESS: Code = Code::new("no_address");
pub(super) const POOL_FULL: Code = Code::new("pool_full");
/// The pool is missing or invalid, or does not suit the Service.
pub(super) const NO_USABLE_POOL: Code = Code::new("no_usable_pool");
pub(super) const NO_ENDPOINTS: Code = Code::new("no_endpoints");
pub(super) const NOT_ADVERTISED: Code = Code::new("not_advertised");
pub(crate) const NO_ELIGIBLE_NODE: Code = Code::new("no_eligible_node");
pub(super) const NO_BGP_SESSION: Code = Code::new("service_without_session");
/// This node is drained, and no other advertises the Service.
pub const LAST_NODE_DRAINED: Code = Code::new("last_node_drained");
pub(super) const OUTSIDE_POOL: Code = Code::new("outside_pool");
pub(super) const OUTSIDE_SUBNET: Code = Code::new("service_outside_subnet");
pub(super) const WRONG_INTERFACE: Code = Code::new("service_wrong_interface");
pub(super) const UNKNOWN_NODE: Code = Code::new("unknown_preferred_node");
/// The Service has a node's address, and that node is down or lacks its pod.
pub(super) const NODE_ADDRESS_DOWN: Code = Code::new("node_address_down");
/// A Node reports a VIP as its own address.
pub(super) const NODE_REPORTS_VIP: Code = Code::new("node_reports_vip");
/// The Service has an annotation or a field that other programs act on, and vipcast does not.
pub(super) const IGNORED_INPUT: Code = Code::new("ignored_service_input");
/// Another controller keeps replacing the addresses in the Service's status.
pub(super) const STATUS_OVERWRITTEN: Code = Code::new("status_overwritten");
/// Only BGP announces an address in the nodes' subnet, where clients expect an answer to ARP or NDP.
pub(super) const ROUTED_IN_SUBNET: Code = Code::new("routed_address_in_subnet");
/// Egress, a conntrack flush or a VLAN fails on this node.
pub(super) const FEATURE_FAILED: Code = Code::new("service_feature_failed");
pub(super) const POOL_MISSING: Code = Code::new("pool_missing");
/// The pool ConfigMap or one of MetalLB's objects has an error.
pub(super) const INVALID_OBJECT: Code = Code::new("invalid_object");

/// The maximum edit distance that counts as a typo.
pub(super) const MAX_TYPO_DISTANCE: usize = 2;

/// The remedy if another controller writes the status of a Service.
pub(super) const STOP_OTHER_CONTROLLER: &str =
    "stop that controller (on k3s, start all servers with --disable servicelb), or separate them by loadBalancerClass";

/// The finding about an object's input, which its owner has to correct unless the message has another remedy.
pub(super) fn from_message(severity: Severity, code: Code, object: Object, message: &Message) -> Finding {
    message.clone().into_finding(severity, code, object, "correct or remove it")
}

/// The finding that no node serves a Service.
pub(super) fn service_error(code: Code, service: &ObjectName, message: &Message) -> Finding {
    from_message(Severity::Error, code, Kind::Service.named(service), message)
}

pub(super) fn service_warning(code: Code, service: &ObjectName, message: &Message) -> Finding {
    from_message(Severity::Warning, code, Kind::Service.named(service), message)
}

/// The known name that `name` is most likely a typo of.
pub(super) fn similar<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let (edits, closest) = nearest(name, known)?;
    if edits <= MAX_TYPO_DISTANCE { Some(closest) } else { None }
}

/// The known name with the smallest edit distance from `name`, after that distance.
pub(super) fn nearest<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<(usize, &'a str)> {
    let name = name.to_lowercase();
    known.map(|known| (distance(&name, known), known)).min()
}
