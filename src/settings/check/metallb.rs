//! Validates `--metallbNamespace`, with which Services are served from MetalLB's pools, advertisements and peers.
//!
//! In this mode, some options default to MetalLB's behaviour instead of kube-vip's.

use super::enabled;
use super::reader::{Reader, Validated};
use crate::options::{
    DISABLE_SERVICE_UPDATES, ELECTION_TYPE, LB_CLASS_LEGACY, LB_CLASS_NAME, LB_CLASS_ONLY, METALLB_NAMESPACE, SERVICES,
    SERVICES_POOL, Spec,
};
use crate::scalar::is_dns_label;
use crate::{Class, LeaseStoreKind};

/// The namespace of the objects, or `None` if the mode is off.
pub(super) fn parse_namespace(reader: &mut Reader<'_>, store: Option<&LeaseStoreKind>) -> Validated<Option<String>> {
    let Some(name) = reader.text(&METALLB_NAMESPACE) else { return Ok(None) };
    let mode = reader.name(&METALLB_NAMESPACE);
    if !reader.is_default(&SERVICES) && !enabled::is_on(reader, &SERVICES) {
        reader.error(&SERVICES, format!("false conflicts with {mode}, which serves Services; remove one of them"));
    }
    if let Some(pool) = reader.text(&SERVICES_POOL) {
        reader.error(
            &SERVICES_POOL,
            format!("{pool:?} conflicts with {mode}; declare its addresses as an IPAddressPool"),
        );
    }

    if enabled::is_on(reader, &DISABLE_SERVICE_UPDATES) {
        let text = format!("true conflicts with {mode}, which records allocations in the Service status; remove it");
        reader.error(&DISABLE_SERVICE_UPDATES, text);
    }
    if store.is_some_and(|store| *store != LeaseStoreKind::Kubernetes) {
        reader.error(&ELECTION_TYPE, format!("{mode} needs Leases in Kubernetes; use the election type kubernetes"));
    }
    if !is_dns_label(name) {
        let expected = "expected a value such as metallb-system";
        return reader.reject(&METALLB_NAMESPACE, format!("{name:?} is not a valid namespace name; {expected}"));
    }
    Ok(Some(name.to_owned()))
}

/// A switch that the mode turns on unless it is set.
pub(super) fn implied_switch(reader: &mut Reader<'_>, spec: &'static Spec) -> Validated<bool> {
    if enabled::has_metallb(reader) && reader.is_default(spec) { Ok(true) } else { reader.switch(spec) }
}

/// Narrows `class`, which follows kube-vip's rules, to MetalLB's: either only the Services without a class match, or
/// only those of the selected class. Legacy handling applies only if it is set explicitly.
pub(super) fn narrow_class(reader: &Reader<'_>, class: Class) -> Class {
    if reader.is_default(&LB_CLASS_NAME) && !enabled::is_on(reader, &LB_CLASS_ONLY) {
        // No Service can have the empty class.
        return Class { name: String::new(), or_none: true };
    }
    Class { or_none: class.or_none && !reader.is_default(&LB_CLASS_LEGACY), ..class }
}
