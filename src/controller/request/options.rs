//! Reads the annotations that change how a Service is announced. An invalid one adds a message to `errors`, and
//! affects only its own setting. Pure.

use std::time::Duration;

use super::annotations::Annotations;
use super::{AUTO_INTERFACE, ServiceObject, spelling};
use vipcast_base::annotations::{INTERFACE, KEEP_CONNECTIONS, Kind, LEASE, OPTIONS, TABLE, keys_of};
use vipcast_base::message::Message;
use vipcast_base::text::elide;
use vipcast_base::vip::{Attributes, Interface, ObjectName};
use vipcast_settings::{
    KeepConnectionsConfig, ServicesConfig, attributes, is_dns_subdomain, is_interface_name, shortened,
};

/// Keeps a shared lease apart from the Leases of other programs, and from per-Service leases, which contain no dot.
const SHARED_LEASE_PREFIX: &str = "kubevip.";
/// Maximum number of reported errors about the BGP options.
const MAX_OPTION_ERRORS: usize = 16;
/// Maximum length of an error about the BGP options, in bytes.
const MAX_ERROR_BYTES: usize = 300;

/// What a Service asks for its open connections in a planned move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeepConnections {
    #[default]
    Unspecified,
    Yes,
    For(Duration),
}

impl KeepConnections {
    pub(super) fn parse(object: &ServiceObject, errors: &mut Vec<Message>) -> Self {
        let mut annotations = Annotations { object, errors };
        let text = annotations.text(KEEP_CONNECTIONS);
        match (text, text.parse()) {
            ("", _) => Self::Unspecified,
            ("true", _) => Self::Yes,
            ("false", _) => Self::For(Duration::ZERO),
            (_, Ok(seconds @ ..=KeepConnectionsConfig::MAX_SECONDS)) => Self::For(Duration::from_secs(seconds)),
            _ => {
                let expected = format!("true, false, or 0 to {} seconds", KeepConnectionsConfig::MAX_SECONDS);
                annotations.invalid(KEEP_CONNECTIONS, text, &expected).unwrap_or_default()
            }
        }
    }

    /// How long they are kept, given the `configured` limit.
    pub(crate) const fn limit(self, configured: Duration) -> Duration {
        match self {
            Self::Yes if configured.is_zero() => KeepConnectionsConfig::ANNOTATION_LIMIT,
            Self::Unspecified | Self::Yes => configured,
            Self::For(limit) => limit,
        }
    }
}

/// A warning for each annotation that is unsupported, misspelled, or a switch that is neither on nor off.
pub(super) fn annotation_warnings(object: &ServiceObject) -> Vec<Message> {
    let mut errors = unsupported_warnings(object);
    errors.extend(spelling::misspelled(&object.annotations));
    let mut annotations = Annotations { object, errors: &mut errors };
    for key in keys_of(Kind::Switch) {
        // Reading a switch records an error if its value is invalid.
        annotations.switch(key);
    }
    errors
}

/// A warning for each unsupported annotation that is not turned off.
fn unsupported_warnings(object: &ServiceObject) -> Vec<Message> {
    let mut warnings = Vec::new();
    for &(key, kind) in TABLE {
        if let Kind::Unsupported(explanation) = kind
            && object.annotation(key).is_some_and(|text| text != "false")
        {
            warnings.push(Message::plain(format!("{key} has no effect: {explanation}")));
        }
    }
    warnings
}

/// The interface that an annotation names. `None` stands for the default, and for [`AUTO_INTERFACE`], which is
/// resolved later for each address.
pub(super) fn parse_interface(text: &str, config: &ServicesConfig, errors: &mut Vec<Message>) -> Option<Interface> {
    let name = text.trim();
    let binds_addresses = config.interface != Interface::None;
    if !binds_addresses || name.is_empty() || name == AUTO_INTERFACE {
        return None;
    }
    if !is_interface_name(name) {
        errors.push(Message::new(
            format!("{INTERFACE}: {} is not a valid interface name", shortened(name)),
            "using the default interface",
        ));
        return None;
    }
    Some(Interface::Named(name.into()))
}

/// The shared lease that an annotation names.
pub(super) fn parse_lease(
    text: &str,
    is_local: bool,
    namespace: &str,
    errors: &mut Vec<Message>,
) -> Option<ObjectName> {
    if is_local {
        let why = "the pods of Services that share a lease may be on different nodes";
        errors.push(Message::plain(format!("{LEASE} has no effect with externalTrafficPolicy Local: {why}")));
        return None;
    }
    // The lease is always in the Service's namespace, so a `NAMESPACE/` prefix is dropped.
    let without_namespace = text.rsplit('/').next().unwrap_or_default();
    let name = format!("{SHARED_LEASE_PREFIX}{without_namespace}");
    if is_dns_subdomain(&name) {
        return Some(ObjectName::new(namespace, &name));
    }
    errors.push(Message::new(
        format!("{LEASE}: {} is not a valid lease name", shortened(text)),
        "using the default lease",
    ));
    None
}

/// The BGP attributes; `None` if the annotation is invalid.
pub(super) fn parse_bgp_options(object: &ServiceObject, errors: &mut Vec<Message>) -> Option<Attributes> {
    let Some(text) = object.annotations.get(OPTIONS) else { return Some(Attributes::default()) };
    match attributes(text) {
        Ok(attributes) => Some(attributes),
        Err(option_errors) => {
            for error in option_errors.iter().take(MAX_OPTION_ERRORS) {
                // An error ends with its reason, so only its middle may be omitted.
                let shown = elide(error, MAX_ERROR_BYTES);
                errors.push(Message::plain(format!("{OPTIONS}: {shown}")));
            }
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_about_a_long_list_of_communities_keeps_its_end() {
        for (last, end) in [("1:767", "or 767 standard communities"), ("x", "soo:65000:1 or no-export")] {
            let communities: String = (0..767).map(|number| format!("1:{number} ")).collect();
            let annotations = [(OPTIONS.to_owned(), format!("community={communities}{last}"))].into();
            let mut errors = Vec::new();
            parse_bgp_options(&ServiceObject { annotations, ..ServiceObject::default() }, &mut errors);
            assert!(matches!(&errors[..], [error] if error.cause.ends_with(end)), "{errors:?}");
        }
    }
}
