//! Preflight checks of the host: capabilities, kernel version, interface, ports and control socket.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, TcpListener};
use std::os::unix::net::UnixStream;
use std::path::Path;

use super::{Check, Verdict};
use crate::daemon::checks::{host, network};
use crate::daemon::control::protocol::{Command, Request};
use crate::daemon::control::{client, location};
use crate::daemon::status::causes;
use crate::daemon::status::document::NodeStatus;
use vipcast_base::findings::{Finding, summarize};
use vipcast_controller::dataplane::connections;
use vipcast_host::net::Links;
use vipcast_settings::Config;

const SEE_STATUS: &str = "run `vipcast status` for its findings and their remedies";
/// The name of the daemon's check in the JSON document.
pub(super) const CONTROL_SOCKET_CHECK: &str = "control socket";

pub(super) fn run_checks(config: &Config, links: &Links, running: Option<&NodeStatus>) -> Vec<Check> {
    let is_root = is_root();
    let mut checks = Vec::new();
    if !is_root {
        let text = "not running as root, so capabilities, kubeconfigs and other processes were not checked";
        checks.push(Check::unknown("user", text).remedy("run this check as root"));
    }
    checks.extend([check_capabilities(config, is_root), check_kernel_version()]);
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
    checks
}

/// The status of the daemon at the configured control socket, if one responds.
pub(super) fn running_instance(config: &Config) -> Option<NodeStatus> {
    client::send(config.control_socket.as_deref()?, &Request::new(Command::Status)).ok()
}

/// A running daemon knows what only lasting observation shows, so its findings count too. A cause that is among
/// the other `checks` is not repeated.
pub(super) fn check_daemon(path: &Path, running: Option<&NodeStatus>, checks: &[Check]) -> Check {
    let name = CONTROL_SOCKET_CHECK;
    let shown = path.display();
    let Some(status) = running else {
        return match UnixStream::connect(location::find(path)) {
            Ok(_) => Check::warning(name, format!("the process at {shown} does not respond"))
                .remedy("check whether vipcast is hung or stopped"),
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                Check::unknown(name, format!("access to {shown} is denied, so a running vipcast was not checked"))
                    .remedy("run this check as root on the host")
            }
            Err(_) => Check::pass(name, format!("{shown} is not in use")),
        };
    };
    let causes: Vec<&Finding> = causes::of_node(&status.findings).iter().map(|cause| cause.finding).collect();
    if causes.is_empty() {
        return Check::pass(name, format!("vipcast is running ({shown}), and has no findings"));
    }

    let is_listed = |finding: &Finding| {
        let object = finding.object.to_string();
        checks.iter().any(|check| check.check == object && check.finding.starts_with(&finding.cause))
    };
    let report = match causes.iter().find(|finding| !is_listed(finding)) {
        Some(first) if causes.len() == 1 => format!("{}: {}", first.object, first.cause),
        Some(first) => format!("{}: {} (and {} more)", first.object, first.cause, causes.len() - 1),
        None => format!("{}, as this check does", summarize(causes.iter().map(|finding| &finding.object))),
    };
    Check::warning(name, format!("vipcast is running ({shown}), and reports {report}")).remedy(SEE_STATUS)
}

/// Whether the effective user is root.
pub(super) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn check_capabilities(config: &Config, is_root: bool) -> Check {
    let name = "capabilities";
    let effective_mask = match host::effective_capabilities() {
        Ok(mask) => mask,
        Err(error) => return Check::unknown(name, format!("failed to read the capabilities: {error}")),
    };
    match host::check_capabilities(config, effective_mask) {
        None => Check::pass(name, host::join_names(&config.capabilities())),
        Some(finding) if is_root => Check::from_finding(finding),
        // Another user's capabilities show nothing about those of the daemon, which runs as root.
        Some(finding) => Check { verdict: Verdict::Unknown, ..Check::from_finding(finding) },
    }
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
    use vipcast_base::findings::{Code, Kind};

    #[test]
    fn the_daemon_is_quoted_only_for_what_no_other_check_reports() {
        let finding = |cause| Finding::error(Code::new("test"), Kind::Service.named("a/web"), cause, "fix it");
        let checks = [Check::from_finding(finding("the pool is full"))];
        for (causes, expected) in [
            (&["the pool is full"][..], "Service a/web, as this check does"),
            (&["no pods"], "Service a/web: no pods"),
            (&["the pool is full", "no pods"], "Service a/web: no pods (and 1 more)"),
        ] {
            let status =
                NodeStatus { findings: causes.iter().copied().map(finding).collect(), ..NodeStatus::default() };
            let check = check_daemon(Path::new("s"), Some(&status), &checks);
            assert_eq!(check.finding, format!("vipcast is running (s), and reports {expected}"));
            assert_eq!(check.verdict, Verdict::Warning);
        }
    }
}
