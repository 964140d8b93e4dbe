//! Validates the health check of the server behind the VIPs. It probes the local API server unless a URL or a
//! command is set.

use std::net::IpAddr;
use std::time::Duration;

use super::health_url::{check_url, https_host};
use super::reader::{Invalid, Reader, Validated};
use super::{enabled, lease_store};
use crate::health::TCP_SCHEME;
use crate::hooks::{HookError, Placeholder, Program};
use crate::options::{
    HEALTH_ADDRESS, HEALTH_CA, HEALTH_COMMAND, HEALTH_FAIL_OPEN, HEALTH_FAILURES, HEALTH_PERIOD, HEALTH_SERVER_NAME,
    HEALTH_TIMEOUT, NumberRange, Spec,
};
use crate::scalar::{OFF, is_dns_subdomain};
use crate::{Config, HealthConfig, HealthTarget};
use vipcast_base::message::Message;
use vipcast_base::time::LONE_SILENCE_LIMIT;
use vipcast_base::vip::Vip;

/// A name in every API server certificate, including kubeadm's, which does not cover 127.0.0.1.
const SERVER_NAME: &str = "kubernetes";
/// The number of consecutive successes that restore health.
const SUCCESSES_TO_RECOVER: u32 = 2;

/// The values for the timing options that are unset.
struct Defaults {
    period_seconds: u64,
    timeout_seconds: u64,
    /// Whether a shorter period also shortens the timeout.
    is_timeout_capped: bool,
    /// The number of consecutive failures that make the node unhealthy.
    failures: u32,
}

/// The defaults for the local API server, which is reached over loopback.
const LOCAL_DEFAULTS: Defaults =
    Defaults { period_seconds: 1, timeout_seconds: 1, is_timeout_capped: true, failures: 3 };
/// kube-vip's defaults, used with an HTTP or HTTPS URL.
const URL_DEFAULTS: Defaults =
    Defaults { period_seconds: 5, timeout_seconds: 3, is_timeout_capped: false, failures: 3 };
/// The defaults for the checks that kube-vip lacks.
const TCP_AND_COMMAND_DEFAULTS: Defaults = Defaults { is_timeout_capped: true, ..URL_DEFAULTS };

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
        let reason = "health checks are off by default when the lease is not in Kubernetes";
        warn_if_unused(reader, (reason, "set a health check address to enable them"));
        return Ok(None);
    }

    let target = parse_target(reader, api_port, vips);
    let timing_options = [&HEALTH_PERIOD, &HEALTH_TIMEOUT, &HEALTH_FAILURES];
    let has_default_timing = timing_options.into_iter().all(|spec| reader.is_default(spec));
    // If the default check replaces a URL, the timers that are set were still chosen beside kube-vip's defaults.
    let has_timers_for_url = reader.raw.was_removed(&HEALTH_ADDRESS) && !has_default_timing;
    let defaults = if has_http_url(reader) || has_timers_for_url {
        &URL_DEFAULTS
    } else if is_custom {
        &TCP_AND_COMMAND_DEFAULTS
    } else {
        &LOCAL_DEFAULTS
    };
    let timing = parse_timing(reader, defaults);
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

    let timing = timing?;
    let target = target?;
    let lone_silence = lone_silence(reader, &target, api_port?, &timing);
    let Timing { period, timeout, failures } = timing;
    Ok(Some(HealthConfig {
        target,
        server_name: server_name?,
        ca,
        period,
        timeout,
        compares_servers: !is_custom && has_default_timing,
        lone_silence,
        fall: failures,
        rise: SUCCESSES_TO_RECOVER,
        fail_open: fail_open?,
    }))
}

fn parse_target(reader: &mut Reader<'_>, api_port: Validated<u16>, vips: &[Vip]) -> Validated<HealthTarget> {
    match (reader.text(&HEALTH_ADDRESS), reader.text(&HEALTH_COMMAND)) {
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
    }
}

/// Limits a timeout above the period, if the leader checks its own API server. kube-vip needs no such limit, because it
/// loses its Lease with that server. vipcast renews the Lease through another one.
fn lone_silence(reader: &Reader<'_>, target: &HealthTarget, api_port: u16, timing: &Timing) -> Option<Duration> {
    let is_own_server = match target {
        HealthTarget::Own { .. } => true,
        HealthTarget::Url(url) => https_host(url, api_port).is_some_and(|host| is_this_node(reader, host)),
        HealthTarget::Tcp(_) | HealthTarget::Command(_) => false,
    };
    if !is_own_server || !enabled::uses_election(reader) || timing.timeout <= timing.period {
        return None;
    }

    // A longer timeout must not make the default check less tolerant.
    let other_options = [&HEALTH_ADDRESS, &HEALTH_PERIOD, &HEALTH_FAILURES];
    if other_options.into_iter().all(|spec| reader.is_default(spec)) {
        return Some(LONE_SILENCE_LIMIT);
    }
    let default_timeout = Duration::from_secs(URL_DEFAULTS.timeout_seconds);
    let silence = timing.period.min(default_timeout) * timing.failures;
    // One slow answer must not count sooner than with the default timeout, or with one of a period.
    Some(silence.max(default_timeout).max(timing.period))
}

/// A process without a Kubernetes client cannot compare servers, so it cannot tell a silent one from a slow cluster.
pub(super) fn keep_timeout_without_client(config: &mut Config) {
    let has_client = config.needs_kubernetes();
    if !has_client && let Some(health) = &mut config.health {
        health.lone_silence = None;
    }
}

fn is_this_node(reader: &Reader<'_>, host: &str) -> bool {
    if let Ok(address) = host.parse::<IpAddr>() {
        return address.is_loopback() || reader.facts.addresses.contains(&address);
    }
    let names = [Some("localhost"), reader.facts.host_name.as_deref()];
    names.into_iter().flatten().any(|name| name.eq_ignore_ascii_case(host))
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
        Err(reason) => reader.reject(&HEALTH_COMMAND, reason.to_string()),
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
    let default_timeout = match period {
        Ok(period) if defaults.is_timeout_capped => defaults.timeout_seconds.min(period),
        Ok(_) | Err(_) => defaults.timeout_seconds,
    };
    let timeout = number_or(reader, &HEALTH_TIMEOUT, default_timeout);
    let failures = number_or(reader, &HEALTH_FAILURES, defaults.failures);
    Ok(Timing { period: Duration::from_secs(period?), timeout: Duration::from_secs(timeout?), failures: failures? })
}

/// The value of an option whose default depends on the target, so that the option table cannot declare it.
///
/// kube-vip has no upper limits. The maximum replaces a larger value, because the default would be far less tolerant.
fn number_or<N: TryFrom<u64>>(reader: &mut Reader<'_>, spec: &'static Spec, default: N) -> Validated<N> {
    if reader.is_default(spec) {
        return Ok(default);
    }
    let Ok(number) = reader.raw.get(spec).text.parse::<i64>() else { return reader.number(spec) };
    let NumberRange { min, max, .. } = spec.rules().range.ok_or(Invalid)?;
    let cause = if u64::try_from(number).is_ok_and(|number| number > max) {
        "is too large"
    } else if number <= 0 && spec.is_one_of(&[&HEALTH_TIMEOUT]) && has_http_url(reader) {
        "turns the timeout off in kube-vip"
    } else {
        return reader.number(spec);
    };
    reader.warn(spec, (format!("{number} {cause}, so {max} is used"), format!("set {min} to {max}")));
    N::try_from(max).map_err(|_| Invalid)
}

/// Whether the check is of the only kind that kube-vip has.
fn has_http_url(reader: &Reader<'_>) -> bool {
    reader.text(&HEALTH_ADDRESS).is_some_and(|address| !address.starts_with(TCP_SCHEME))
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
    reader.warn_if_set(&[&HEALTH_CA, &HEALTH_SERVER_NAME], format!("has no effect: {reason}"));
}

/// Warns about options that are set while the check is disabled.
fn warn_if_unused(reader: &mut Reader<'_>, reason: impl Into<Message>) {
    let specs = [
        &HEALTH_COMMAND,
        &HEALTH_PERIOD,
        &HEALTH_TIMEOUT,
        &HEALTH_FAILURES,
        &HEALTH_CA,
        &HEALTH_SERVER_NAME,
        &HEALTH_FAIL_OPEN,
    ];
    reader.warn_if_set(&specs, reason.into().prefixed("has no effect: "));
}
