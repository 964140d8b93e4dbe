//! Validates the health check of the server behind the VIPs. It probes the local API server unless a URL or a
//! command is set.

use std::net::IpAddr;
use std::time::Duration;

use super::health_url::check_url;
use super::reader::{Reader, Validated};
use super::{enabled, lease_store};
use crate::base::vip::Vip;
use crate::settings::hooks::{HookError, Placeholder, Program};
use crate::settings::options::{
    HEALTH_ADDRESS, HEALTH_CA, HEALTH_COMMAND, HEALTH_FAIL_OPEN, HEALTH_FAILURES, HEALTH_PERIOD, HEALTH_SERVER_NAME,
    HEALTH_TIMEOUT, Spec,
};
use crate::settings::scalar::{OFF, is_dns_subdomain};
use crate::settings::{HealthConfig, HealthTarget};

/// A name in every API server certificate, including kubeadm's, which does not cover 127.0.0.1.
const SERVER_NAME: &str = "kubernetes";
/// The number of consecutive successes that restore health.
const SUCCESSES_TO_RECOVER: u32 = 2;

/// The values for the timing options that are unset.
struct Defaults {
    period_seconds: u64,
    timeout_seconds: u64,
    /// The number of consecutive failures that make the node unhealthy.
    failures: u32,
}

/// The defaults for the local API server, which is reached over loopback.
const LOCAL_DEFAULTS: Defaults = Defaults { period_seconds: 1, timeout_seconds: 1, failures: 3 };
/// kube-vip's defaults, used with an explicit URL or a command.
const URL_DEFAULTS: Defaults = Defaults { period_seconds: 5, timeout_seconds: 3, failures: 3 };

/// The health check. `None` if it is disabled.
pub(super) fn parse_health_check(
    reader: &mut Reader<'_>,
    api_port: Validated<u16>,
    vips: &[Vip],
) -> Validated<Option<HealthConfig>> {
    let address = reader.text(&HEALTH_ADDRESS);
    let fail_open = reader.switch(&HEALTH_FAIL_OPEN);
    let command = reader.text(&HEALTH_COMMAND);
    let is_custom = address.is_some() || command.is_some();
    if address == Some(OFF) {
        warn_if_unused(reader, "the check is off");
        return Ok(None);
    }
    if !is_custom && !has_default_check(reader) {
        let reason = "health checks are off by default when the lease is not in Kubernetes; set a health check address \
                      to enable them";
        warn_if_unused(reader, reason);
        return Ok(None);
    }

    let target = match (address, command) {
        (None, None) => api_port.map(|port| HealthTarget::Own { port }),
        (Some(text), None) => match check_url(text, vips) {
            Ok(()) => Ok(HealthTarget::from_url(text)),
            Err(reason) => reader.reject(&HEALTH_ADDRESS, reason),
        },
        (None, Some(text)) => parse_command(reader, text).map(HealthTarget::Command),
        (Some(_), Some(_)) => {
            let text = format!("conflicts with {}; set only one of them", reader.name(&HEALTH_ADDRESS));
            reader.reject(&HEALTH_COMMAND, text)
        }
    };
    let timing = parse_timing(reader, if is_custom { &URL_DEFAULTS } else { &LOCAL_DEFAULTS });
    let default_server_name = if is_custom { None } else { Some(SERVER_NAME) };
    let server_name = parse_server_name(reader, default_server_name);
    let ca = reader.text(&HEALTH_CA).map(Into::into);

    if let Ok(target) = &target {
        warn_if_without_tls(reader, target);
    }
    if fail_open == Ok(true) && enabled::uses_election(reader) {
        let text = "has no effect with leader election: the leader already keeps the VIP if no candidate is healthy";
        reader.warn(&HEALTH_FAIL_OPEN, text);
    }

    let timing_options = [&HEALTH_PERIOD, &HEALTH_TIMEOUT, &HEALTH_FAILURES];
    let has_default_timing = timing_options.into_iter().all(|spec| reader.is_default(spec));
    let Timing { period, timeout, failures } = timing?;
    Ok(Some(HealthConfig {
        target: target?,
        server_name: server_name?,
        ca,
        period,
        timeout,
        compares_servers: !is_custom && has_default_timing,
        fall: failures,
        rise: SUCCESSES_TO_RECOVER,
        fail_open: fail_open?,
    }))
}

/// Whether the local API server is checked if nothing else is set. Without a lease in Kubernetes, the VIP need not
/// front an API server, so that check could never pass.
pub(super) fn has_default_check(reader: &Reader<'_>) -> bool {
    let is_single_arp_node = enabled::is_single_node(reader) && enabled::has_arp(reader) && !enabled::has_bgp(reader);
    !lease_store::is_outside_kubernetes(reader) && !is_single_arp_node
}

/// Parses a hook's command syntax. A health check has no event, so only the node's name can be inserted.
fn parse_command(reader: &mut Reader<'_>, text: &str) -> Validated<Program> {
    match Program::parse(text) {
        Ok(program) if program.arguments.iter().all(|argument| argument.has_only(Placeholder::Node)) => Ok(program),
        Ok(_) | Err(HookError::UnknownPlaceholder) => {
            let text = "contains a placeholder other than {{node}}; remove it, or move the command into a script";
            reader.reject(&HEALTH_COMMAND, text)
        }
        Err(reason) => reader.reject(&HEALTH_COMMAND, reason),
    }
}

/// The timing of the check.
struct Timing {
    period: Duration,
    timeout: Duration,
    failures: u32,
}

fn parse_timing(reader: &mut Reader<'_>, defaults: &Defaults) -> Validated<Timing> {
    let period = number_or(reader, &HEALTH_PERIOD, defaults.period_seconds);
    // A short period must not turn the default timeout into an error.
    let default_timeout = period.map_or(defaults.timeout_seconds, |period| defaults.timeout_seconds.min(period));
    let timeout = number_or(reader, &HEALTH_TIMEOUT, default_timeout);
    let failures = number_or(reader, &HEALTH_FAILURES, defaults.failures);

    let period = period?;
    let timeout = timeout?;
    if timeout > period {
        let name = reader.name(&HEALTH_PERIOD);
        let text = format!(
            "{timeout} s is longer than the {period} s of {name}, so checks would overlap; expected 1 to {period}"
        );
        return reader.reject(&HEALTH_TIMEOUT, text);
    }
    Ok(Timing { period: Duration::from_secs(period), timeout: Duration::from_secs(timeout), failures: failures? })
}

/// The value of an option whose default depends on the target, so that the option table cannot declare it.
fn number_or<N: TryFrom<u64>>(reader: &mut Reader<'_>, spec: &'static Spec, default: N) -> Validated<N> {
    if reader.is_default(spec) { Ok(default) } else { reader.number(spec) }
}

/// The TLS server name. `None` if the host of the URL is to be used.
fn parse_server_name(reader: &mut Reader<'_>, default: Option<&str>) -> Validated<Option<String>> {
    let Some(name) = reader.text(&HEALTH_SERVER_NAME) else {
        return Ok(default.map(str::to_owned));
    };
    if is_dns_subdomain(name) || name.parse::<IpAddr>().is_ok() {
        return Ok(Some(name.to_owned()));
    }
    let text =
        format!("{name:?} is not a valid TLS server name; expected a DNS name such as {SERVER_NAME}, or an IP address");
    reader.reject(&HEALTH_SERVER_NAME, text)
}

/// Warns about TLS options that are set for a check without TLS.
fn warn_if_without_tls(reader: &mut Reader<'_>, target: &HealthTarget) {
    let reason = match target {
        HealthTarget::Url(url) if url.starts_with("http://") => "the health check URL uses plain HTTP",
        HealthTarget::Tcp(_) => "the health check only opens a TCP connection",
        HealthTarget::Command(_) => "the health check runs a command",
        HealthTarget::Own { .. } | HealthTarget::Url(_) => return,
    };
    reader.warn_if_set(&[&HEALTH_CA, &HEALTH_SERVER_NAME], &format!("has no effect: {reason}"));
}

/// Warns about options that are set while the check is disabled.
fn warn_if_unused(reader: &mut Reader<'_>, reason: &str) {
    let specs = [
        &HEALTH_COMMAND,
        &HEALTH_PERIOD,
        &HEALTH_TIMEOUT,
        &HEALTH_FAILURES,
        &HEALTH_CA,
        &HEALTH_SERVER_NAME,
        &HEALTH_FAIL_OPEN,
    ];
    reader.warn_if_set(&specs, &format!("has no effect: {reason}"));
}
