//! `manifest services`: everything that Services of type LoadBalancer need, in one document stream.
//!
//! No object shares its name with those of the other commands, so applying them cannot disturb a control-plane VIP.

use k8s_openapi::api::core::v1::ConfigMap;

use super::options::Options;
use super::rbac::{self, Scope, object_meta};
use super::{Manifest, generate_workload, option_error, yaml};
use vipcast_controller::pools::config_map::{Pool, entries};
use vipcast_controller::pools::model::range::{RangeError, size_warning};
use vipcast_settings::options::{
    ARP, BGP, CONTROL_PLANE, INTERFACE, METALLB_NAMESPACE, PREFER_WORKERS, SERVICES, SERVICES_INTERFACE, SERVICES_POOL,
    Spec, TABLE,
};
use vipcast_settings::{ConfigErrors, Diagnostic, PoolName};

/// It differs from `kubevip`, which the operator may have written for kube-vip-cloud-provider.
const DEFAULT_POOL: &str = "vipcast-pool";
/// The pool for all namespaces. Its value may also list CIDRs.
const POOL_KEY: &str = "range-global";

/// The defaults that make an address range sufficient.
pub(super) fn default_flags(options: &Options<'_>, ranges: &[String]) -> Vec<(&'static Spec, &'static str)> {
    let mut flags = Vec::new();
    // Routers need a neighbor entry for each node that serves, and may have them only for the workers.
    if options.is_on(&BGP) && !options.request.taint {
        flags.push((&PREFER_WORKERS, "true"));
    }
    // MetalLB's objects choose the pools, the mode and the interfaces.
    if options.has_metallb() {
        return flags;
    }
    flags.push((&SERVICES, "true"));
    if !ranges.is_empty() {
        flags.push((&SERVICES_POOL, DEFAULT_POOL));
    }

    let may_be_routed =
        options.is_on(&BGP) || options.is_on(&TABLE) || options.has_provider() || options.has_unread_file();
    if options.is_on(&ARP) || !may_be_routed {
        flags.push((&ARP, "true"));
        if options.values(&INTERFACE).is_empty() {
            flags.push((&SERVICES_INTERFACE, "auto"));
        }
    }
    flags
}

/// The permissions, the pool and the DaemonSet, in the order in which they must be applied.
///
/// # Errors
/// If the options are invalid, or describe more than Services.
pub(super) fn manifest(
    options: &Options<'_>,
    ranges: &[String],
    flow_schema: Option<&str>,
) -> Result<Manifest, ConfigErrors> {
    if options.is_on(&CONTROL_PLANE) {
        return Err(option_error(
            &CONTROL_PLANE,
            "these pods serve only Services; remove it, or use `manifest daemonset`",
        ));
    }
    if !options.is_vipcast() {
        let text = format!("{:?} is kube-vip; use vipcast's image, or `manifest daemonset`", options.image.reference());
        return Err(flag_error("--image", text));
    }
    let workload = generate_workload(options)?;
    let Manifest { yaml: permissions, mut notes } = rbac::manifest(options, Scope::Cluster, flow_schema);
    notes.retain(|note| !workload.notes.contains(note));
    notes.extend(workload.notes);

    let mut documents = vec![permissions];
    if !ranges.is_empty() {
        documents.push(yaml::document(&pool(options, ranges.join(","))?));
        let entries = ranges.iter().flat_map(|text| entries(text));
        notes.extend(
            entries.filter_map(|entry| size_warning(&entry)).map(|text| format!("warning: --addressRange: {text}")),
        );
    } else if options.values(&SERVICES_POOL).is_empty() && !options.has_metallb() {
        notes.push("note: without --addressRange, a Service stays pending unless it requests an address".to_owned());
    }
    documents.push(workload.yaml);
    Ok(Manifest { yaml: documents.join("---\n"), notes })
}

/// The ConfigMap that `--servicesPool` names.
fn pool(options: &Options<'_>, ranges: String) -> Result<ConfigMap, ConfigErrors> {
    if options.has_metallb() {
        let text = "takes addresses from IPAddressPools; remove it or --addressRange";
        return Err(option_error(&METALLB_NAMESPACE, text));
    }
    match Pool::default().pool(POOL_KEY, &ranges) {
        Ok(pool) if !pool.ranges.is_empty() => {}
        Err(range) if range.error != RangeError::Malformed => {
            return Err(flag_error("--addressRange", range.to_string()));
        }
        Ok(_) | Err(_) => {
            let text = format!("{ranges:?} is not valid; expected a value such as 10.0.0.10-10.0.0.20 or 10.0.0.0/28");
            return Err(flag_error("--addressRange", text));
        }
    }

    let (namespace, name) = PoolName::split(options.first_value(&SERVICES_POOL).unwrap_or(DEFAULT_POOL));
    let data = Some([(POOL_KEY.to_owned(), ranges)].into());
    Ok(ConfigMap { metadata: object_meta(name, Some(namespace)), data, ..ConfigMap::default() })
}

/// An error about a flag that the daemon does not have.
fn flag_error(flag: &str, text: String) -> ConfigErrors {
    ConfigErrors(vec![Diagnostic { subject: flag.to_owned(), text: text.into() }])
}
