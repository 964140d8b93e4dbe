//! Options for the health check of the server behind the VIPs.

use super::{Tolerated, options, reload};
use crate::file::ValueType;

options! { HEALTH_ROWS:
    Health {
        HEALTH_ADDRESS = value(
            "controlPlaneHealthCheckAddress",
            &["control_plane_health_check_address"],
            "URL",
            "health check URL (https://, http:// or tcp://HOST:PORT), or off; defaults to /readyz on the local API server",
        )
        .kube_vip_since("v1.2.0")
        .differs("on by default, also with leader election: an unhealthy leader hands over")
        .file_key("health.url")
        .kube_vip_keys(&["healthCheck.address"])
        .restart_with(reload::HEALTH);

        HEALTH_COMMAND = secret(
            "controlPlaneHealthCheckCommand",
            &["control_plane_health_check_command"],
            "COMMAND",
            "command to run instead of probing a URL; exit status 0 is healthy. An absolute path and arguments, \
             separated by spaces or as a JSON array; there is no shell",
        )
        .extension()
        .file_key("health.command")
        .file_type(ValueType::COMMAND)
        .restart_with(reload::HEALTH);

        HEALTH_PERIOD = value(
            "controlPlaneHealthCheckPeriodSeconds",
            &["control_plane_health_check_period_seconds"],
            "SECONDS",
            "interval between health checks; defaults to 1, or to 5 with a custom URL or a command",
        )
        .kube_vip_since("v1.2.0")
        .number(1..=3600, "a number of seconds")
        .file_key("health.periodSeconds")
        .kube_vip_keys(&["healthCheck.periodSeconds"])
        .tolerates(Tolerated::AnyInteger)
        .restart_with(reload::HEALTH);

        HEALTH_TIMEOUT = value(
            "controlPlaneHealthCheckTimeoutSeconds",
            &["control_plane_health_check_timeout_seconds"],
            "SECONDS",
            "health check timeout, which may exceed the period; defaults to 3 with a custom URL or a command (for TCP \
             and commands, to the period if that is shorter), to 1 with a custom period or threshold, and otherwise \
             adapts to the other API servers",
        )
        .kube_vip_since("v1.2.0")
        .differs("at most 3600, which also replaces 0 (no timeout)")
        .number(1..=3600, "a number of seconds")
        .file_key("health.timeoutSeconds")
        .kube_vip_keys(&["healthCheck.timeoutSeconds"])
        .tolerates(Tolerated::AnyInteger)
        .restart_with(reload::HEALTH);

        HEALTH_FAILURES = value(
            "controlPlaneHealthCheckFailureThreshold",
            &["control_plane_health_check_failure_threshold"],
            "CHECKS",
            "consecutive failures that mark the node unhealthy (default 3); a refused connection does so immediately",
        )
        .kube_vip_since("v1.2.0")
        .differs("a refused connection fails immediately; recovery takes two successful checks")
        .number(1..=1000, "a number of checks")
        .file_key("health.failureThreshold")
        .kube_vip_keys(&["healthCheck.failureThreshold"])
        .tolerates(Tolerated::AnyInteger)
        .restart_with(reload::HEALTH);

        HEALTH_CA = value(
            "controlPlaneHealthCheckCAPath",
            &["control_plane_health_check_ca_path"],
            "PATH",
            "CA certificate for the health check; defaults to the cluster CA, or to the system roots with a custom URL",
        )
        .kube_vip_since("v1.2.0")
        .file_key("health.caFile")
        .kube_vip_keys(&["healthCheck.caPath"])
        .restart_with(reload::HEALTH);

        HEALTH_SERVER_NAME = value(
            "controlPlaneHealthCheckServerName",
            &["control_plane_health_check_server_name"],
            "NAME",
            "TLS server name for the health check; defaults to kubernetes, or to the host of a custom URL",
        )
        .extension()
        .file_key("health.serverName")
        .restart_with(reload::HEALTH);

        HEALTH_FAIL_OPEN = switch(
            "controlPlaneHealthCheckFailOpen",
            &["control_plane_health_check_fail_open"],
            "without leader election: keep advertising from an unhealthy node, with the lowest preference",
        )
        .extension()
        .file_key("health.failOpen")
        .restart_with(reload::HEALTH);
    }
}
