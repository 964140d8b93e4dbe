//! The container's probes, which run `vipcast status` against the control socket.

use k8s_openapi::api::core::v1::{ExecAction, Probe};

use super::options::Options;
use super::to_strings;
use crate::commands::cli::processes::SOCKET_OFF;
use vipcast_settings::options::CONTROL_SOCKET;

/// Longer than the 5 s for which `status` waits for the daemon, so that a failed probe shows that command's error.
const PROBE_TIMEOUT_SECONDS: i32 = 6;
const READINESS_PERIOD_SECONDS: i32 = 5;
const LIVENESS_PERIOD_SECONDS: i32 = 10;
/// A restart moves the VIPs, so it takes a minute of failures.
const LIVENESS_FAILURES: i32 = 6;

/// Fails if the control socket is unresponsive for a minute. Independent of the API and the routers.
pub(super) fn liveness(options: &Options<'_>) -> Option<Probe> {
    // The probe could fail for a working process: startup waits for a provider, and a configuration file may add one
    // or disable the control socket.
    if options.has_provider() || options.has_config_file() {
        return None;
    }
    Some(Probe {
        exec: Some(exec_action(&status_command(options)?)),
        initial_delay_seconds: Some(LIVENESS_PERIOD_SECONDS),
        period_seconds: Some(LIVENESS_PERIOD_SECONDS),
        timeout_seconds: Some(PROBE_TIMEOUT_SECONDS),
        failure_threshold: Some(LIVENESS_FAILURES),
        ..Probe::default()
    })
}

/// Makes a rolling update wait until this node can hold the VIP before it moves on.
pub(super) fn readiness(options: &Options<'_>) -> Option<Probe> {
    let mut command = status_command(options)?;
    command.push("--ready");
    Some(Probe {
        exec: Some(exec_action(&command)),
        period_seconds: Some(READINESS_PERIOD_SECONDS),
        timeout_seconds: Some(PROBE_TIMEOUT_SECONDS),
        ..Probe::default()
    })
}

/// The command that probes run; `None` unless all nodes have the same control socket.
pub(super) fn status_command<'a>(options: &'a Options<'_>) -> Option<Vec<&'a str>> {
    let sockets = options.values_or_default(&CONTROL_SOCKET);
    let socket = *sockets.first()?;
    // kube-vip has no control socket, and one probe must suit every node.
    if !options.is_vipcast() || sockets.len() > 1 || socket == SOCKET_OFF {
        return None;
    }

    // At the error level, `status` prints no table and visits no Service.
    let mut command = vec!["/vipcast", "--log=8", "status"];
    // `status` reads the environment but not the configuration file.
    if socket != options.raw.get(&CONTROL_SOCKET).text {
        command.extend(["--controlSocket", socket]);
    }
    Some(command)
}

fn exec_action(command: &[&str]) -> ExecAction {
    ExecAction { command: Some(to_strings(command)) }
}
