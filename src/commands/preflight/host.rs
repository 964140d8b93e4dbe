//! Preflight checks of the host: capabilities, kernel version, interface, ports and control socket.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, TcpListener};
use std::os::unix::net::UnixStream;
use std::path::Path;

use super::{Check, Verdict};
use crate::daemon::control::location;
use crate::host::net::primary_name;
use crate::settings::{Capability, Config};

/// The first kernel version that supports address marks (IFA_PROTO).
const ADDRESS_MARKS_SINCE: (u32, u32) = (5, 18);
const ROOT_UID: u32 = 0;

pub(super) fn run_checks(config: &Config) -> Vec<Check> {
    let status = read_proc_status();
    let is_root = is_root();
    let mut checks = Vec::new();
    if !is_root {
        let text = "not running as root, so capabilities, kubeconfigs and other processes were not checked";
        checks.push(Check::unknown("user", text).remedy("run this check as root"));
    }
    checks.extend([check_capabilities(config, &status, is_root), check_kernel_version()]);
    checks.extend(config.interface.as_deref().map(check_interface));

    // A load balancer on the VIPs listens on an ephemeral port.
    for balancer in config.balancers.iter().filter(|balancer| !balancer.at_vips) {
        checks.push(check_balancer_port(balancer.port));
    }
    checks.extend(config.control_socket.as_deref().map(check_control_socket));
    checks
}

/// Warns if a daemon is running, because its addresses, ports and sessions appear in the other checks.
fn check_control_socket(path: &Path) -> Check {
    let name = "control socket";
    if UnixStream::connect(location::find(path)).is_err() {
        return Check::pass(name, format!("{} is not in use", path.display()));
    }
    Check::warning(
        name,
        format!("vipcast is already running on this node ({}), which affects these results", path.display()),
    )
}

/// Whether the effective user is root.
pub(super) fn is_root() -> bool {
    effective_uid(&read_proc_status()) == Some(ROOT_UID)
}

fn read_proc_status() -> String {
    fs::read_to_string("/proc/self/status").unwrap_or_default()
}

fn check_capabilities(config: &Config, status: &str, is_root: bool) -> Check {
    let name = "capabilities";
    let Some(effective_mask) = effective_capabilities(status) else {
        return Check::unknown(name, "failed to read the capabilities from /proc/self/status");
    };
    let (granted, missing): (Vec<_>, Vec<_>) =
        config.capabilities().into_iter().partition(|capability| effective_mask & (1 << capability.bit) != 0);
    if missing.is_empty() {
        return Check::pass(name, join_names(&granted));
    }

    let list: Vec<String> =
        missing.iter().map(|capability| format!("{} ({})", capability.name, capability.purpose)).collect();
    // Another user's capabilities show nothing about those of the daemon, which runs as root.
    let verdict = if !is_root {
        Verdict::Unknown
    } else if missing.iter().any(|capability| capability.is_vital) {
        Verdict::Wrong
    } else {
        Verdict::Warning
    };
    Check::new(name, verdict, format!("this process lacks {}", list.join(", ")))
        .remedy(format!("set capabilities.add: [{}] in the container's securityContext", join_names(&missing)))
}

/// Joins the names without duplicates.
fn join_names(capabilities: &[Capability]) -> String {
    let names: BTreeSet<&str> = capabilities.iter().map(|capability| capability.name).collect();
    names.into_iter().collect::<Vec<_>>().join(", ")
}

/// The effective user, from `/proc/self/status`.
fn effective_uid(status: &str) -> Option<u32> {
    let line = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    // The real user ID comes first.
    line.split_whitespace().nth(1)?.parse().ok()
}

/// The effective set, from `/proc/self/status`.
fn effective_capabilities(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("CapEff:"))?;
    u64::from_str_radix(line.trim(), 16).ok()
}

fn check_kernel_version() -> Check {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let release = release.trim();
    match parse_kernel_version(release) {
        Some(version) if version >= ADDRESS_MARKS_SINCE => Check::pass("kernel", release),
        Some(_) => Check::warning("kernel", format!("Linux {release} cannot mark vipcast's addresses")).remedy(
            "upgrade to Linux 5.18 or later; older kernels keep a VIP that was removed from the configuration \
                 after a crash",
        ),
        None => Check::unknown("kernel", "failed to read the kernel version"),
    }
}

/// The major and minor version in a release such as `6.1.0-18-amd64`.
fn parse_kernel_version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(['.', '-']).map(str::parse);
    let major = numbers.next()?.ok()?;
    let minor = numbers.next()?.ok()?;
    Some((major, minor))
}

fn check_interface(name: &str) -> Check {
    let subject = format!("interface {name}");
    // /sys does not list alternative names.
    let name = primary_name(name);
    let operstate = fs::read_to_string(format!("/sys/class/net/{name}/operstate"));
    match operstate.as_deref().map(str::trim) {
        // Loopback and dummy interfaces report `unknown` while they work.
        Ok(state @ ("up" | "unknown")) => Check::pass(subject, format!("state {state}")),
        Ok(state) => Check::warning(subject, format!("state {state}"))
            .remedy("bring the interface up, or in BGP mode bind VIPs to lo")
            .command(format!("ip link set {name} up")),
        Err(_) => Check::unknown(subject, "failed to read the link state from /sys"),
    }
}

/// A port in use is only a warning, because the process that this one replaces may hold it.
fn check_balancer_port(port: u16) -> Check {
    let subject = format!("load balancer port {port}");
    match listen_error(port) {
        None => Check::pass(subject, "is available"),
        Some(error) if error.kind() == ErrorKind::AddrInUse => Check::warning(subject, "is already in use").remedy(
            format!("unless `ss -ltnp sport = :{port}` shows vipcast, free the port or change it in --loadBalancers"),
        ),
        Some(error) => Check::unknown(subject, format!("failed to listen: {error}")),
    }
}

/// Why `port` cannot be bound on all addresses, if it cannot.
fn listen_error(port: u16) -> Option<io::Error> {
    // Other errors are ignored, because the host may have no IPv6.
    if let Err(error) = TcpListener::bind((Ipv6Addr::UNSPECIFIED, port))
        && error.kind() == ErrorKind::AddrInUse
    {
        return Some(error);
    }
    TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_files_are_parsed() {
        assert_eq!(effective_capabilities("Name:\tx\nCapEff:\t0000000000001000\n"), Some(1 << 12));
        assert_eq!(effective_capabilities("Name:\tx\n"), None);
        assert_eq!(effective_uid("Uid:\t0\t65534\t0\t0\n"), Some(65534));
        assert_eq!(
            ["6.1.0-18-amd64", "5.18", "5.4.0", "six"].map(parse_kernel_version),
            [Some((6, 1)), Some((5, 18)), Some((5, 4)), None]
        );
    }
}
