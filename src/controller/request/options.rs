//! Reads the annotations that change how a Service is announced. An invalid one adds a message to `refusals`, and
//! affects only its own setting.

use std::collections::BTreeMap;

use super::{IGNORE, LEASE, OPTIONS, OWN_ELECTION, SKIP_PORT_FILTER, ServiceObject, WITHOUT_ENDPOINTS, spelling};
use crate::base::vip::{Attributes, Interface, ObjectName};
use crate::controller::annotations::Annotations;
use crate::ownership::placement::hints::INTERFACE;
use crate::settings::{ServicesConfig, attributes, is_dns_subdomain, is_interface_name, shortened};

/// Unsupported kube-vip annotations, each with an explanation.
const UNSUPPORTED: [(&str, &str); 1] = [("kube-vip.io/forwardUPNP", "UPnP port forwarding is not supported")];

/// Maximum number of reported errors about the BGP options.
const MAX_OPTION_ERRORS: usize = 16;
/// Maximum length of an error about the BGP options, in characters.
const MAX_ERROR_CHARS: usize = 200;

/// A warning for each annotation that is unsupported, misspelled, or a switch that is neither on nor off.
pub(super) fn annotation_warnings(object: &ServiceObject) -> Vec<String> {
    let mut errors = unsupported_warnings(&object.annotations);
    errors.extend(spelling::misspelled(&object.annotations));
    let mut annotations = Annotations { object, errors: &mut errors };
    for key in [IGNORE, OWN_ELECTION, WITHOUT_ENDPOINTS, SKIP_PORT_FILTER] {
        // Reading a switch records an error if its value is invalid.
        annotations.switch(key);
    }
    errors
}

/// A warning for each unsupported annotation.
fn unsupported_warnings(annotations: &BTreeMap<String, String>) -> Vec<String> {
    let is_set = |key: &str| annotations.get(key).is_some_and(|text| !matches!(text.trim(), "" | "false"));
    UNSUPPORTED.iter().filter(|(key, _)| is_set(key)).map(|(key, why)| format!("{key} has no effect: {why}")).collect()
}

/// The interface that an annotation names. `None` stands for the default, which `auto` is at this stage too.
pub(super) fn parse_interface(text: &str, config: &ServicesConfig, refusals: &mut Vec<String>) -> Option<Interface> {
    let name = text.trim();
    if config.interface == Interface::None || name.is_empty() || name == "auto" {
        return None;
    }
    if !is_interface_name(name) {
        refusals.push(format!(
            "{INTERFACE}: {} is not a valid interface name; using the default interface",
            shortened(name)
        ));
        return None;
    }
    Some(Interface::Named(name.into()))
}

/// The shared lease that an annotation names. A prefix keeps it apart from the leases of other programs.
pub(super) fn parse_lease(
    text: &str,
    is_local: bool,
    namespace: &str,
    refusals: &mut Vec<String>,
) -> Option<ObjectName> {
    if is_local {
        let why = "the pods of Services that share a lease may be on different nodes";
        refusals.push(format!("{LEASE} has no effect with externalTrafficPolicy Local: {why}"));
        return None;
    }
    // Per-Service lease names contain no dot.
    let name = format!("kubevip.{}", text.rsplit('/').next().unwrap_or_default());
    if is_dns_subdomain(&name) {
        return Some(ObjectName::new(namespace, &name));
    }
    refusals.push(format!("{LEASE}: {} is not a valid lease name; using the default lease", shortened(text)));
    None
}

/// The BGP attributes; `None` if the annotation is invalid.
pub(super) fn parse_bgp_options(object: &ServiceObject, refusals: &mut Vec<String>) -> Option<Attributes> {
    let Some(text) = object.annotations.get(OPTIONS) else { return Some(Attributes::default()) };
    match attributes(text) {
        Ok(attributes) => Some(attributes),
        Err(errors) => {
            for error in errors.iter().take(MAX_OPTION_ERRORS) {
                // The errors quote input of any length.
                let shown: String = error.chars().take(MAX_ERROR_CHARS).collect();
                refusals.push(format!("{OPTIONS}: {shown}"));
            }
            None
        }
    }
}
