//! Preflight checks of the host: capabilities, kernel version, interface, ports and control socket.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, TcpListener};
use std::os::unix::net::UnixStream;
use std::path::Path;

use super::{Check, Verdict};
use crate::controller::dataplane::connections;
use crate::daemon::checks::host::{self, read_proc_status};
use crate::daemon::checks::network;
use crate::daemon::control::protocol::{Command, Request};
use crate::daemon::control::{client, location};
use crate::daemon::status::document::NodeStatus;
use crate::host::net::Links;
use crate::settings::Config;

const ROOT_UID: u32 = 0;

pub(super) fn run_checks(config: &Config, links: &Links, running: Option<&NodeStatus>) -> Vec<Check> {
    let status = read_proc_status();
    let is_root = is_root();
    let mut checks = Vec::new();
    if !is_root {
        let text = "not running as root, so capabilities, kubeconfigs and other processes were not checked";
        checks.push(Check::unknown("user", text).remedy("run this check as root"));
    }
    checks.extend([check_capabilities(config, &status, is_root), check_kernel_version()]);
    if is_root && config.keeps_connections() {
        let text = format!("the kernel can forward them after a move, on UDP port {}", config.keep_connections.port);
        checks.push(Check::pass("open connections", text).unless(connections::check_kernel()));
    }
    if let Some(name) = &config.interface {
        checks.push(Check::pass(format!("interface {name}"), "state up").unless(network::check_link(links, name)));
    }

    // A load balancer on the VIPs listens on an ephemeral port.
    for balancer in config.balancers.iter().filter(|balancer| !balancer.at_vips) {
        checks.push(check_balancer_port(balancer.port, running));
    }
    checks.extend(config.control_socket.as_deref().map(|path| check_control_socket(path, running)));
    checks
}

/// The status of the daemon at the configured control socket, if one responds.
pub(super) fn running_instance(config: &Config) -> Option<NodeStatus> {
    client::send(config.control_socket.as_deref()?, &Request::new(Command::Status)).ok()
}

/// A running daemon knows what only lasting observation shows, so its findings count too.
fn check_control_socket(path: &Path, running: Option<&NodeStatus>) -> Check {
    let name = "control socket";
    let shown = path.display();
    let Some(status) = running else {
        if UnixStream::connect(location::find(path)).is_err() {
            return Check::pass(name, format!("{shown} is not in use"));
        }
        return Check::warning(name, format!("the process at {shown} does not respond"))
            .remedy("check whether vipcast is hung or stopped");
    };
    match status.headline() {
        None => Check::pass(name, format!("vipcast is running ({shown}), and has no findings")),
        Some((_, headline)) => Check::warning(name, format!("vipcast is running ({shown}), and reports {headline}"))
            .remedy("run `vipcast status` for its findings and their remedies"),
    }
}

/// Whether the effective user is root.
pub(super) fn is_root() -> bool {
    effective_uid(&read_proc_status()) == Some(ROOT_UID)
}

fn check_capabilities(config: &Config, status: &str, is_root: bool) -> Check {
    let name = "capabilities";
    let Some(effective_mask) = host::effective_capabilities(status) else {
        return Check::unknown(name, "failed to read the capabilities from /proc/self/status");
    };
    match host::check_capabilities(config, effective_mask) {
        None => Check::pass(name, host::join_names(&config.capabilities())),
        Some(finding) if is_root => Check::from_finding(finding),
        // Another user's capabilities show nothing about those of the daemon, which runs as root.
        Some(finding) => Check { verdict: Verdict::Unknown, ..Check::from_finding(finding) },
    }
}

/// The effective user, from `/proc/self/status`.
fn effective_uid(status: &str) -> Option<u32> {
    let line = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    // The real user ID comes first.
    line.split_whitespace().nth(1)?.parse().ok()
}

fn check_kernel_version() -> Check {
    let release = host::kernel_release();
    if release.is_empty() {
        return Check::unknown("kernel", "failed to read the kernel version");
    }
    Check::pass("kernel", &release).unless(host::check_kernel(&release))
}

/// A port in use is only a warning, because the process that this one replaces may hold it.
fn check_balancer_port(port: u16, running: Option<&NodeStatus>) -> Check {
    let subject = format!("load balancer port {port}");
    // If the daemon cannot listen there, it has a finding.
    if running.is_some_and(|status| status.balancers.iter().any(|balancer| balancer.port == port)) {
        return Check::pass(subject, "is configured in the running vipcast; not probed");
    }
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
    fn the_effective_user_follows_the_real_one() {
        assert_eq!(effective_uid("Uid:\t0\t65534\t0\t0\n"), Some(65534));
    }
}
