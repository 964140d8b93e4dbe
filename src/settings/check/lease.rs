//! Validates the names and namespaces of the leases: the control plane's, those of single VIPs, and that of Services.

use std::collections::BTreeMap;

use super::enabled;
use super::lease_timers::{self, LeaseTimes};
use super::reader::{Invalid, Reader, Validated};
use super::vip_options::VipOptions;
use crate::LeaseConfig;
use crate::options::{LEADER_ELECTION, LEASE_NAME, NAMESPACE, Spec, VIP_OPTIONS};
use crate::scalar::{is_dns_label, is_dns_subdomain};
use vipcast_base::vip::Vip;

/// The control-plane lease. `None` without an election.
pub(super) fn parse_control_plane_lease(reader: &mut Reader<'_>) -> Validated<Option<LeaseConfig>> {
    let is_requested = reader.switch(&LEADER_ELECTION);
    let uses_election = enabled::uses_election(reader);
    if uses_election {
        // Report invalid timers even if the switch is invalid too.
        let _ = lease_timers::read_timers(reader);
    }

    // The mode can require or rule out an election, whatever the switch says.
    let is_overruled = is_requested? != uses_election && !reader.is_default(&LEADER_ELECTION);
    if is_overruled {
        let text = if uses_election {
            "leader election stays enabled, as in kube-vip: only one node in a LAN can own the address"
        } else {
            "routing-table mode does not use leader election, as in kube-vip: every healthy node installs the route"
        };
        reader.note(&LEADER_ELECTION, text);
    }
    if uses_election { parse_lease(reader, &LEASE_NAME).map(Some) } else { Ok(None) }
}

/// The lease named by `spec`. All leases share the same timers.
pub(super) fn parse_lease(reader: &mut Reader<'_>, spec: &'static Spec) -> Validated<LeaseConfig> {
    let timers = lease_timers::read_timers(reader);
    let (namespace, name) = parse_namespaced_name(reader, spec)?;
    let LeaseTimes { duration, renew_deadline, retry_period } = lease_timers::resolve_times(reader, timers?)?;
    Ok(LeaseConfig { name, namespace, duration, renew_deadline, retry_period })
}

/// The names of the VIPs' own leases. `election` is the control-plane lease.
pub(super) fn resolve_vip_leases(
    reader: &mut Reader<'_>,
    options: &Validated<VipOptions>,
    election: &Validated<Option<LeaseConfig>>,
) -> Validated<BTreeMap<Vip, String>> {
    let (Ok(options), Ok(election)) = (options, election) else { return Err(Invalid) };
    let mut leases = options.leases.clone();
    let Some(control_plane) = election else {
        if let Some((vip, name)) = leases.first_key_value() {
            let election_option = reader.name(&LEADER_ELECTION);
            let text =
                format!("{}: lease {name:?} has no effect without election; set {election_option}", vip.address());
            return reader.reject(&VIP_OPTIONS, text);
        }
        return Ok(leases);
    };

    // A VIP that names the control plane's lease needs none of its own.
    leases.retain(|_, name| *name != control_plane.name);
    Ok(leases)
}

/// The name prefix of kube-vip's per-Service Leases.
const SERVICE_LEASE_PREFIX: &str = "kubevip-";

/// Namespace and name, by kube-vip's rules: `namespace/name`, else the service account's namespace, else the option.
fn parse_namespaced_name(reader: &mut Reader<'_>, spec: &'static Spec) -> Validated<(String, String)> {
    let text = reader.required_text(spec)?;
    let (namespace, name) = match text.split_once('/') {
        Some((namespace, name)) => (namespace, name),
        None => (default_namespace(reader)?, text),
    };
    if let Some(service) = name.strip_prefix(SERVICE_LEASE_PREFIX) {
        let cause = format!("{text:?} is also the Lease name of a Service {namespace}/{service}");
        reader.warn(spec, (cause, "do not create that Service"));
    }
    if is_dns_label(namespace) && is_dns_subdomain(name) {
        return Ok((namespace.to_owned(), name.to_owned()));
    }

    let expected = "expected lower-case letters, digits and \"-\"";
    // If the name is valid and has no namespace of its own, the default namespace is at fault.
    if is_dns_subdomain(name) && !text.contains('/') {
        return reader.reject(&NAMESPACE, format!("{namespace:?} is not a valid namespace name; {expected}"));
    }
    reader.reject(spec, format!("{text:?} is not a valid lease name; {expected}"))
}

/// The namespace for a lease name without one. As in kube-vip, the pod's takes precedence over `--namespace`.
fn default_namespace<'a>(reader: &mut Reader<'a>) -> Validated<&'a str> {
    let configured = reader.required_text(&NAMESPACE)?;
    let pod_namespace = reader.facts.service_account_namespace.as_deref().unwrap_or_default();
    if pod_namespace.is_empty() {
        return Ok(configured);
    }

    if pod_namespace != configured {
        if reader.is_default(&NAMESPACE) {
            let cause = format!(
                "as in kube-vip, the lease is in this pod's namespace {pod_namespace:?}, but static pods use \
                 {configured:?}, so mixing them causes split brain"
            );
            reader.warn(&NAMESPACE, (cause, format!("set --leaseName {configured}/NAME to share one lease")));
        } else {
            let cause = format!(
                "{configured:?} is ignored: as in kube-vip, the lease is in this pod's namespace {pod_namespace:?}"
            );
            reader.warn(&NAMESPACE, (cause, format!("set --leaseName {configured}/NAME to override that")));
        }
    }
    Ok(pod_namespace)
}
