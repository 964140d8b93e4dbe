//! Validates the lease's name, namespace and timers.

use std::collections::BTreeMap;
use std::time::Duration;

use super::reader::Reader;
use super::tuning::VipOptions;
use super::{enabled, members};
use crate::base::vip::Vip;
use crate::settings::LeaseConfig;
use crate::settings::options::{
    ARP, LEADER_ELECTION, LEASE_DURATION, LEASE_NAME, NAMESPACE, RENEW_DEADLINE, RETRY_PERIOD, Spec, VIP_OPTIONS,
};
use crate::settings::scalar::{is_dns_label, is_dns_subdomain};

/// The control-plane lease. `Some(None)` without an election, `None` on error. ARP mode has no routes to withdraw, so
/// its leader keeps the VIP for almost the whole lease duration.
pub(super) fn lease(r: &mut Reader<'_>) -> Option<Option<LeaseConfig>> {
    let asked = r.switch(&LEADER_ELECTION);
    let is_on = enabled::is_elected(r);
    if is_on {
        let _ = times(r);
    }
    if asked? != is_on && !r.is_default(&LEADER_ELECTION) {
        let text = match is_on {
            true => "leader election stays enabled, as in kube-vip: only one node in a LAN can own the address",
            false => {
                "routing-table mode does not use leader election, as in kube-vip: every healthy node installs the \
                 route"
            }
        };
        r.note(&LEADER_ELECTION, text);
    }
    if is_on { named(r, &LEASE_NAME).map(Some) } else { Some(None) }
}

/// Duration, renew deadline and retry period in seconds.
fn times(r: &mut Reader<'_>) -> [Option<u64>; 3] {
    [&LEASE_DURATION, &RENEW_DEADLINE, &RETRY_PERIOD].map(|spec| r.number(spec))
}

/// Default lease times of the member election in ARP mode; short because members respond from memory. BGP keeps the
/// longer defaults, so that the AS-path fence record outlives stale routes (see `docs/design/election.md`).
const OF_MEMBERS: [Duration; 3] = [Duration::from_secs(2), Duration::from_millis(1600), Duration::from_millis(400)];

/// The lease named by `spec`. All leases share the same timers.
pub(super) fn named(r: &mut Reader<'_>, spec: &'static Spec) -> Option<LeaseConfig> {
    let [duration, renew, retry] = times(r);
    let name = name(r, spec);
    let ((namespace, name), duration, renew, retry) = (name?, duration?, renew?, retry?);
    let are_ours = [&LEASE_DURATION, &RENEW_DEADLINE, &RETRY_PERIOD].into_iter().all(|spec| r.is_default(spec));
    if are_ours && members::are_chosen(r) && !enabled::has_bgp(r) {
        let [duration, renew_deadline, retry_period] = OF_MEMBERS;
        return Some(LeaseConfig { name, namespace, duration, renew_deadline, retry_period });
    }
    let (duration, renew, retry) = completed(r, (duration, renew, retry));
    (timing(r, duration, renew, retry) && fits_the_kernel(r, duration)).then(|| LeaseConfig {
        name,
        namespace,
        duration: Duration::from_secs(duration),
        renew_deadline: Duration::from_secs(if enabled::has_arp(r) { renew.max(duration - retry) } else { renew }),
        retry_period: Duration::from_secs(retry),
    })
}

/// The per-VIP leases, or `None` on error.
pub(super) fn of_vips(
    r: &mut Reader<'_>,
    options: Option<&VipOptions>,
    election: Option<&Option<LeaseConfig>>,
) -> Option<BTreeMap<Vip, String>> {
    let (mut leases, election) = (options?.leases.clone(), election?);
    let Some(main) = election else {
        if let Some((vip, name)) = leases.first_key_value() {
            let on = r.name(&LEADER_ELECTION);
            let text = format!("{}: lease {name:?} has no effect without election; set {on}", vip.address());
            r.mistake(&VIP_OPTIONS, text);
        }
        return leases.is_empty().then_some(leases);
    };
    leases.retain(|_, name| *name != main.name);
    Some(leases)
}

/// Uses kube-vip's defaults (15, 10 and 2 s) for unset timers if vipcast's conflict with the others. A kube-vip
/// manifest may set one timer and rely on its defaults for the rest.
fn completed(r: &mut Reader<'_>, ours: (u64, u64, u64)) -> (u64, u64, u64) {
    let fits = |(duration, renew, retry): (u64, u64, u64)| renew < duration && renew * 10 > retry * 12;
    let specs: [&'static Spec; 3] = [&LEASE_DURATION, &RENEW_DEADLINE, &RETRY_PERIOD];
    let [no_duration, no_renew, no_retry] = specs.map(|spec| r.is_default(spec));
    let or = |is_missing, theirs, ours| if is_missing { theirs } else { ours };
    let theirs = (or(no_duration, 15, ours.0), or(no_renew, 10, ours.1), or(no_retry, 2, ours.2));
    if fits(ours) || !fits(theirs) {
        return ours;
    }
    if let Some(given) = specs.into_iter().find(|spec| !r.is_default(spec)) {
        let (duration, renew, retry) = theirs;
        let text = format!(
            "conflicts with the defaults of 5, 3 and 1 s, so unset timers use the defaults of kube-vip v1.1.0: lease \
             {duration} s, renew deadline {renew} s, retry period {retry} s"
        );
        r.warn(given, text);
    }
    theirs
}

/// client-go's rules: lease > renew deadline > 1.2 (its jitter factor) × retry period.
fn timing(r: &mut Reader<'_>, duration: u64, renew: u64, retry: u64) -> bool {
    let mut good = true;
    if renew >= duration {
        let lease = r.name(&LEASE_DURATION);
        let text = format!(
            "{renew} s is not shorter than the {duration} s of {lease}: the leader would announce after its lease \
             expires"
        );
        r.mistake(&RENEW_DEADLINE, text);
        good = false;
    }
    if renew * 10 <= retry * 12 {
        let retry_name = r.name(&RETRY_PERIOD);
        let text = format!(
            "{renew} s is not longer than 1.2 times the {retry} s of {retry_name}: a failed renewal could not be \
             retried"
        );
        r.mistake(&RENEW_DEADLINE, text);
        good = false;
    }
    good
}

/// Enforces ARP mode's minimum duration. Kernel address lifetimes are in whole seconds and expire imprecisely.
fn fits_the_kernel(r: &mut Reader<'_>, duration: u64) -> bool {
    const SHORTEST: u64 = 3;
    let is_good = !enabled::has_arp(r) || duration >= SHORTEST;
    if !is_good {
        let arp = r.name(&ARP);
        r.mistake(&LEASE_DURATION, format!("{duration} s is too short with {arp}; expected {SHORTEST} or more"));
    }
    is_good
}

/// The name prefix of kube-vip's per-Service Leases.
const OF_SERVICES: &str = "kubevip-";

/// Namespace and name, by kube-vip's rules: `namespace/name`, else the service account's namespace, else the option.
fn name(r: &mut Reader<'_>, spec: &'static Spec) -> Option<(String, String)> {
    let text = r.text(spec)?;
    let (namespace, name) = match text.split_once('/') {
        Some((namespace, name)) => (namespace, name),
        None => (namespace(r)?, text),
    };
    if let Some(service) = name.strip_prefix(OF_SERVICES) {
        r.warn(
            spec,
            format!("{text:?} is also the Lease name of a Service {namespace}/{service}; do not create that Service"),
        );
    }
    if is_dns_label(namespace) && is_dns_subdomain(name) {
        return Some((namespace.to_owned(), name.to_owned()));
    }
    let spec = if is_dns_subdomain(name) && !text.contains('/') { &NAMESPACE } else { spec };
    let (what, shown) = if spec.flag == NAMESPACE.flag { ("namespace", namespace) } else { ("lease", text) };
    r.refuse(spec, format!("{shown:?} is not a valid {what} name; expected lower-case letters, digits and \"-\""))
}

fn namespace<'a>(r: &mut Reader<'a>) -> Option<&'a str> {
    let configured = r.text(&NAMESPACE)?;
    let Some(own) = r.facts.service_account_namespace.as_deref().filter(|own| !own.is_empty()) else {
        return Some(configured);
    };
    if own != configured {
        let text = match r.is_default(&NAMESPACE) {
            true => format!(
                "as in kube-vip, the lease is in this pod's namespace {own:?}, but static pods use {configured:?}, \
                 so mixing them causes split brain; set --leaseName {configured}/NAME to share one lease"
            ),
            false => format!(
                "{configured:?} is ignored: as in kube-vip, the lease is in this pod's namespace {own:?}; set \
                 --leaseName {configured}/NAME to override that"
            ),
        };
        r.warn(&NAMESPACE, text);
    }
    Some(own)
}
