//! Checks of the process and its files: capabilities, the kernel, credentials and hooks.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use crate::daemon::hooks::{self, Event};
use vipcast_base::findings::{Code, Finding, Kind, Severity};
use vipcast_integrations::kube::{Validity, locate, validity};
use vipcast_settings::hooks::Hooks;
use vipcast_settings::{Capability, Config};

const CAPABILITY_MISSING: Code = Code::new("capability_missing");
const KERNEL_OLD: Code = Code::new("kernel_old");
const CREDENTIALS_INVALID: Code = Code::new("credentials_invalid");
const CREDENTIALS_EXPIRING: Code = Code::new("credentials_expiring");
const HOOK_INVALID: Code = Code::new("hook_invalid");
const API_PORT_CLOSED: Code = Code::new("api_port_closed");

/// The first kernel version that supports address marks (IFA_PROTO).
const ADDRESS_MARKS_SINCE: (u32, u32) = (5, 18);
/// A certificate that expires within this time causes a warning.
const EXPIRY_WARNING: Duration = Duration::from_secs(30 * SECONDS_PER_DAY);
const SECONDS_PER_HOUR: u64 = 3600;
const SECONDS_PER_DAY: u64 = 24 * SECONDS_PER_HOUR;
const RENEW_COMMAND: &str = "kubeadm certs renew admin.conf";

/// The findings that cannot change while the process runs.
pub(super) fn check_process(config: &Config) -> impl Iterator<Item = Finding> {
    let effective = effective_capabilities().ok();
    let capabilities = effective.and_then(|mask| check_capabilities(config, mask));
    capabilities.into_iter().chain(check_kernel(&kernel_release()))
}

/// Reads the credentials and the files of the hooks, which may block.
pub(super) fn check_files(config: &Config) -> Vec<Finding> {
    let mut findings = Vec::new();
    if config.needs_kubernetes() || config.reads_node() {
        findings.extend(match validity(&config.kubeconfig) {
            Ok(validity) => validity.and_then(|validity| check_certificate(config, &validity)),
            Err(error) => Some(unreadable_credentials(&error)),
        });
    }
    if let Some(hooks) = &config.hooks {
        findings.extend(Event::ALL.into_iter().filter_map(|event| check_hook(hooks, event)));
    }
    findings
}

pub(crate) fn effective_capabilities() -> io::Result<u64> {
    Ok(rustix::thread::capabilities(None)?.effective.bits())
}

pub(crate) fn check_capabilities(config: &Config, effective_mask: u64) -> Option<Finding> {
    let needed = config.capabilities().into_iter();
    let missing: Vec<_> = needed.filter(|capability| effective_mask & (1 << capability.bit) == 0).collect();
    if missing.is_empty() {
        return None;
    }

    let list: Vec<String> =
        missing.iter().map(|capability| format!("{} ({})", capability.name, capability.purpose)).collect();
    let cause = format!("this process lacks {}", list.join(", "));
    let remedy = format!("set capabilities.add: [{}] in the container's securityContext", join_names(&missing));
    let is_vital = missing.iter().any(|capability| capability.is_vital);
    let severity = if is_vital { Severity::Error } else { Severity::Warning };
    Some(Finding::new(severity, CAPABILITY_MISSING, Kind::Setting.named("capabilities"), cause, remedy))
}

/// Joins the names without duplicates.
pub(crate) fn join_names(capabilities: &[Capability]) -> String {
    let names: BTreeSet<&str> = capabilities.iter().map(|capability| capability.name).collect();
    names.into_iter().collect::<Vec<_>>().join(", ")
}

/// Empty if it cannot be read.
pub(crate) fn kernel_release() -> String {
    fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned()
}

pub(crate) fn check_kernel(release: &str) -> Option<Finding> {
    if parse_kernel_version(release)? >= ADDRESS_MARKS_SINCE {
        return None;
    }
    let cause = format!("Linux {release} cannot mark vipcast's addresses");
    let remedy = "upgrade to Linux 5.18 or later; older kernels keep a VIP that was removed from the configuration \
         after a crash";
    Some(Finding::warning(KERNEL_OLD, Kind::Other.named("kernel"), cause, remedy))
}

/// The major and minor version in a release such as `6.1.0-18-amd64`.
fn parse_kernel_version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(['.', '-']).map(str::parse);
    let major = numbers.next()?.ok()?;
    let minor = numbers.next()?.ok()?;
    Some((major, minor))
}

pub(crate) fn unreadable_credentials(error: &impl Display) -> Finding {
    let remedy = "check --k8sConfigPath; vipcast waits for credentials, because a static pod can start before kubeadm \
         has written them";
    Finding::warning(CREDENTIALS_INVALID, Kind::Setting.named("credentials"), format!("failed to {error}"), remedy)
}

pub(crate) fn check_certificate(config: &Config, validity: &Validity) -> Option<Finding> {
    let object = Kind::Setting.named("credentials");
    let cause = describe_certificate(config, validity);
    let renew = "renew the certificate; vipcast reloads it, but a pod sees only a renewal in place";
    let command = kubeconfig_in_use(config).ends_with("admin.conf").then(|| RENEW_COMMAND.to_owned());
    match *validity {
        Validity::Expired { .. } => {
            Some(Finding { command, ..Finding::error(CREDENTIALS_INVALID, object, cause, renew) })
        }
        Validity::NotYet { .. } => {
            Some(Finding::error(CREDENTIALS_INVALID, object, cause, "correct this host's clock"))
        }
        Validity::Valid { left } if left < EXPIRY_WARNING => {
            Some(Finding { command, ..Finding::warning(CREDENTIALS_EXPIRING, object, cause, renew) })
        }
        Validity::Valid { .. } => None,
    }
}

pub(crate) fn describe_certificate(config: &Config, validity: &Validity) -> String {
    let state = match *validity {
        Validity::Expired { ago } => format!("expired {} ago", format_days(ago)),
        Validity::NotYet { until } => format!("becomes valid in {}", format_days(until)),
        Validity::Valid { left } if left < EXPIRY_WARNING => format!("expires in {}", format_days(left)),
        Validity::Valid { left } => format!("is valid for {}", format_days(left)),
    };
    format!("the client certificate of {} {state}", kubeconfig_in_use(config).display())
}

/// Another file replaces the default one if that does not exist. Blocks.
fn kubeconfig_in_use(config: &Config) -> PathBuf {
    locate(&config.kubeconfig).map_or_else(|| config.kubeconfig.clone(), |location| location.path)
}

fn format_days(time: Duration) -> String {
    match time.as_secs() / SECONDS_PER_DAY {
        0 => format!("{} hours", time.as_secs() / SECONDS_PER_HOUR),
        1 => "1 day".to_owned(),
        days => format!("{days} days"),
    }
}

/// Examines the files that a hook needs, without running it.
pub(crate) fn check_hook(settings: &Hooks, event: Event) -> Option<Finding> {
    let error = hooks::inspect(settings, event.hook(settings)?).err()?;
    let object = Kind::Setting.named(format!("{} hook", event.name()));
    Some(Finding::error(HOOK_INVALID, object, error.to_string(), "correct the hook, or provide its files on this node"))
}

/// The health check passes at `url`, but nothing listens at `vip`.
pub(crate) fn api_port_closed(url: &str, vip: SocketAddr) -> Finding {
    let cause = format!("{url} returns 200, but nothing would accept connections to {vip}");
    let remedy = "add --enableLoadBalancer, unless a proxy or a DNAT rule forwards the VIP to the API server";
    Finding::warning(API_PORT_CLOSED, Kind::Setting.named("health check"), cause, remedy)
}

#[cfg(test)]
mod tests {
    use rustix::thread::CapabilitySet;

    use super::*;
    use vipcast_host::namespace::set_capability;
    use vipcast_settings::testing::config;

    #[test]
    fn a_capability_has_the_bit_of_its_number() {
        const NET_ADMIN: u64 = 1 << 12;
        for (is_effective, expected) in [(false, 0), (true, NET_ADMIN)] {
            set_capability(CapabilitySet::NET_ADMIN, is_effective);
            assert_eq!(effective_capabilities().unwrap() & NET_ADMIN, expected);
        }
    }

    #[test]
    fn kernel_versions_are_parsed() {
        assert_eq!(
            ["6.1.0-18-amd64", "5.18", "5.4.0", "six"].map(parse_kernel_version),
            [Some((6, 1)), Some((5, 18)), Some((5, 4)), None]
        );
    }

    #[test]
    fn only_a_kernel_before_5_18_is_too_old() {
        let releases = ["4.19.0", "5.17.9", "5.18.0", "6.1.0", "six"];
        assert_eq!(releases.map(|release| check_kernel(release).is_some()), [true, true, false, false, false]);
    }

    #[test]
    fn each_missing_capability_is_reported_by_its_importance() {
        let config = config(&[("arp", "true"), ("leaderElection", "true"), ("bgpPeerOptions", "*;bfd")], &[]);
        assert_eq!(check_capabilities(&config, u64::MAX), None);
        for (capability, expected) in
            [(CapabilitySet::NET_ADMIN, Severity::Error), (CapabilitySet::SYS_NICE, Severity::Warning)]
        {
            let finding = check_capabilities(&config, !capability.bits()).unwrap();
            assert_eq!(finding.severity, expected, "{finding}");
        }
    }

    #[test]
    fn a_certificate_is_reported_from_30_days_before_it_expires() {
        let config = Config { kubeconfig: "/no/such/admin.conf".into(), ..config(&[], &[]) };
        let days = |count: u64| Duration::from_secs(count * 86400);
        for (validity, expected) in [
            (Validity::Valid { left: days(30) }, None),
            (Validity::Valid { left: days(29) }, Some((Severity::Warning, "expires in 29 days"))),
            (Validity::Expired { ago: days(1) }, Some((Severity::Error, "expired 1 day ago"))),
            (Validity::NotYet { until: days(1) / 2 }, Some((Severity::Error, "becomes valid in 12 hours"))),
        ] {
            let finding = check_certificate(&config, &validity).map(|finding| (finding.severity, finding.cause));
            let describe = |state| format!("the client certificate of /no/such/admin.conf {state}");
            assert_eq!(finding, expected.map(|(severity, state)| (severity, describe(state))));
        }
    }

    #[test]
    fn a_missing_kubeconfig_and_a_missing_hook_are_reported_before_a_failover() {
        let config = config(&[("leaderElection", "true"), ("lossHookCommand", "/no/such/hook")], &[]);
        let findings = check_files(&Config { kubeconfig: "/no/such/admin.conf".into(), ..config });
        assert_eq!(
            Vec::from_iter(findings.into_iter().map(|finding| finding.code)),
            [CREDENTIALS_INVALID, HOOK_INVALID]
        );
    }
}
