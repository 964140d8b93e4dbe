//! Validates the lease's name, namespace and timers.
//!
//! The timers are those of client-go's leader election, which kube-vip uses: the lease duration, the deadline for a
//! renewal, and the period between attempts.

use std::collections::BTreeMap;
use std::time::Duration;

use super::reader::{Invalid, Reader, Validated};
use super::vip_options::VipOptions;
use super::{enabled, members};
use crate::base::vip::Vip;
use crate::settings::LeaseConfig;
use crate::settings::options::{
    ARP, LEADER_ELECTION, LEASE_DURATION, LEASE_NAME, NAMESPACE, RENEW_DEADLINE, RETRY_PERIOD, Spec, VIP_OPTIONS,
};
use crate::settings::scalar::{is_dns_label, is_dns_subdomain};

/// The control-plane lease. `None` without an election.
pub(super) fn parse_control_plane_lease(reader: &mut Reader<'_>) -> Validated<Option<LeaseConfig>> {
    let is_requested = reader.switch(&LEADER_ELECTION);
    let uses_election = enabled::uses_election(reader);
    if uses_election {
        // Report invalid timers even if the switch is invalid too.
        let _ = read_timers(reader);
    }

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

/// The lease timers, in seconds.
#[derive(Clone, Copy)]
struct Timers {
    duration: u64,
    renew_deadline: u64,
    retry_period: u64,
}

impl Timers {
    /// The defaults of kube-vip since v1.1.0.
    const KUBE_VIP: Self = Self { duration: 15, renew_deadline: 10, retry_period: 2 };

    /// client-go's first rule: the leader must give up before its lease expires.
    const fn withdraws_in_time(self) -> bool {
        self.renew_deadline < self.duration
    }

    /// client-go's second rule: the deadline must exceed a retry period with its jitter factor of 1.2.
    const fn allows_retry(self) -> bool {
        const JITTER_PERCENT: u64 = 120;
        self.renew_deadline * 100 > self.retry_period * JITTER_PERCENT
    }

    const fn are_consistent(self) -> bool {
        self.withdraws_in_time() && self.allows_retry()
    }
}

static TIMER_OPTIONS: [&Spec; 3] = [&LEASE_DURATION, &RENEW_DEADLINE, &RETRY_PERIOD];

fn read_timers(reader: &mut Reader<'_>) -> Validated<Timers> {
    let duration = reader.number(&LEASE_DURATION);
    let renew_deadline = reader.number(&RENEW_DEADLINE);
    let retry_period = reader.number(&RETRY_PERIOD);
    Ok(Timers { duration: duration?, renew_deadline: renew_deadline?, retry_period: retry_period? })
}

/// Default lease times of the member election in ARP mode; short because members respond from memory. BGP keeps the
/// longer defaults, so that the AS-path fence record outlives stale routes (see `docs/design/election.md`).
fn with_member_timers(namespace: String, name: String) -> LeaseConfig {
    LeaseConfig {
        name,
        namespace,
        duration: Duration::from_secs(2),
        renew_deadline: Duration::from_millis(1600),
        retry_period: Duration::from_millis(400),
    }
}

/// The lease named by `spec`. All leases share the same timers.
pub(super) fn parse_lease(reader: &mut Reader<'_>, spec: &'static Spec) -> Validated<LeaseConfig> {
    let timers = read_timers(reader);
    let (namespace, name) = parse_namespaced_name(reader, spec)?;
    let timers = timers?;

    let are_unset = TIMER_OPTIONS.into_iter().all(|spec| reader.is_default(spec));
    if are_unset && members::is_selected(reader) && !enabled::has_bgp(reader) {
        return Ok(with_member_timers(namespace, name));
    }

    let mut timers = with_compatible_defaults(reader, timers);
    check_consistency(reader, timers)?;
    check_arp_duration(reader, timers.duration)?;

    // ARP mode has no routes to withdraw, so its leader keeps the VIP for almost the whole lease duration.
    if enabled::has_arp(reader) {
        timers.renew_deadline = timers.renew_deadline.max(timers.duration - timers.retry_period);
    }

    Ok(LeaseConfig {
        name,
        namespace,
        duration: Duration::from_secs(timers.duration),
        renew_deadline: Duration::from_secs(timers.renew_deadline),
        retry_period: Duration::from_secs(timers.retry_period),
    })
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

/// Uses kube-vip's defaults (15, 10 and 2 s) for unset timers if vipcast's conflict with the others. A kube-vip
/// manifest may set one timer and rely on its defaults for the rest.
fn with_compatible_defaults(reader: &mut Reader<'_>, configured: Timers) -> Timers {
    let mut timers = configured;
    if reader.is_default(&LEASE_DURATION) {
        timers.duration = Timers::KUBE_VIP.duration;
    }
    if reader.is_default(&RENEW_DEADLINE) {
        timers.renew_deadline = Timers::KUBE_VIP.renew_deadline;
    }
    if reader.is_default(&RETRY_PERIOD) {
        timers.retry_period = Timers::KUBE_VIP.retry_period;
    }
    if configured.are_consistent() || !timers.are_consistent() {
        return configured;
    }

    if let Some(explicit_option) = TIMER_OPTIONS.into_iter().find(|spec| !reader.is_default(spec)) {
        let Timers { duration, renew_deadline, retry_period } = timers;
        let text = format!(
            "conflicts with the defaults of 5, 3 and 1 s, so unset timers use the defaults of kube-vip v1.1.0: lease \
             {duration} s, renew deadline {renew_deadline} s, retry period {retry_period} s"
        );
        reader.warn(explicit_option, text);
    }
    timers
}

/// Reports each of client-go's rules that the timers violate.
fn check_consistency(reader: &mut Reader<'_>, timers: Timers) -> Validated<()> {
    let Timers { duration, renew_deadline: renew, retry_period: retry } = timers;
    if !timers.withdraws_in_time() {
        let lease = reader.name(&LEASE_DURATION);
        let text = format!(
            "{renew} s is not shorter than the {duration} s of {lease}: the leader would announce after its lease \
             expires"
        );
        reader.error(&RENEW_DEADLINE, text);
    }
    if !timers.allows_retry() {
        let retry_name = reader.name(&RETRY_PERIOD);
        let text = format!(
            "{renew} s is not longer than 1.2 times the {retry} s of {retry_name}: a failed renewal could not be \
             retried"
        );
        reader.error(&RENEW_DEADLINE, text);
    }
    if timers.are_consistent() { Ok(()) } else { Err(Invalid) }
}

/// Enforces ARP mode's minimum duration. Kernel address lifetimes are in whole seconds and expire imprecisely.
fn check_arp_duration(reader: &mut Reader<'_>, duration: u64) -> Validated<()> {
    const MIN_SECONDS: u64 = 3;
    if !enabled::has_arp(reader) || duration >= MIN_SECONDS {
        return Ok(());
    }
    let arp = reader.name(&ARP);
    reader.reject(&LEASE_DURATION, format!("{duration} s is too short with {arp}; expected {MIN_SECONDS} or more"))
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
        reader.warn(
            spec,
            format!("{text:?} is also the Lease name of a Service {namespace}/{service}; do not create that Service"),
        );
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
        let text = if reader.is_default(&NAMESPACE) {
            format!(
                "as in kube-vip, the lease is in this pod's namespace {pod_namespace:?}, but static pods use \
                 {configured:?}, so mixing them causes split brain; set --leaseName {configured}/NAME to share one \
                 lease"
            )
        } else {
            format!(
                "{configured:?} is ignored: as in kube-vip, the lease is in this pod's namespace {pod_namespace:?}; \
                 set --leaseName {configured}/NAME to override that"
            )
        };
        reader.warn(&NAMESPACE, text);
    }
    Ok(pod_namespace)
}
