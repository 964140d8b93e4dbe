//! The health check's target, timing and validation.

use super::*;
use crate::hooks::Program;

/// The period and timeout in seconds, and the failure threshold.
pub(super) fn every(period: u64, timeout: u64, fall: u32, target: HealthTarget) -> HealthConfig {
    HealthConfig {
        target,
        server_name: None,
        ca: None,
        period: Duration::from_secs(period),
        timeout: Duration::from_secs(timeout),
        compares_servers: false,
        lone_silence: None,
        fall,
        rise: 2,
        fail_open: false,
    }
}

/// The default.
pub(super) fn own() -> HealthConfig {
    HealthConfig {
        server_name: Some("kubernetes".to_owned()),
        compares_servers: true,
        ..every(1, 1, 3, HealthTarget::Own { port: 6443 })
    }
}

const ADDRESS: &str = "controlPlaneHealthCheckAddress";
const COMMAND: &str = "controlPlaneHealthCheckCommand";
const PERIOD: &str = "controlPlaneHealthCheckPeriodSeconds";
const TIMEOUT: &str = "controlPlaneHealthCheckTimeoutSeconds";
const FAILURES: &str = "controlPlaneHealthCheckFailureThreshold";
const CA: &str = "controlPlaneHealthCheckCAPath";
const NAME: &str = "controlPlaneHealthCheckServerName";
const FAIL_OPEN: &str = "controlPlaneHealthCheckFailOpen";

fn health(flags: &[(&str, &str)]) -> Option<HealthConfig> {
    config(flags, &[]).health
}

#[test]
fn the_default_target_is_the_local_api_server() {
    assert_eq!(health(&[]), Some(own()));
    let port = HealthConfig { target: HealthTarget::Own { port: 8443 }, ..own() };
    assert_eq!(health(&[("port", "8443")]), Some(port));
    let set = [(PERIOD, "2"), (TIMEOUT, "2"), (FAILURES, "1"), (CA, "/ca"), (NAME, "api.example"), (FAIL_OPEN, "true")];
    let expected = HealthConfig {
        server_name: Some("api.example".to_owned()),
        ca: Some("/ca".into()),
        fail_open: true,
        ..every(2, 2, 1, HealthTarget::Own { port: 6443 })
    };
    assert_eq!(health(&set), Some(expected));
    assert_eq!(HealthTarget::Own { port: 6443 }.to_string(), "https://127.0.0.1:6443/readyz");
}

#[test]
fn any_timing_option_fixes_the_timeout() {
    for flag in [(PERIOD, "1"), (TIMEOUT, "1"), (FAILURES, "3")] {
        assert_eq!(health(&[flag]), Some(HealthConfig { compares_servers: false, ..own() }), "{flag:?}");
    }
}

#[test]
fn a_custom_url_uses_kube_vip_defaults() {
    let urls = ["https://localhost:6443/livez", "http://[2001:db8::1]/", "https://API.example", "http://10.0.0.1?x=1"];
    for url in urls {
        assert_eq!(health(&[(ADDRESS, url)]), Some(every(5, 3, 3, HealthTarget::Url(url.to_owned()))));
    }
    let short = every(2, 3, 3, HealthTarget::Url(urls[0].to_owned()));
    assert_eq!(health(&[(ADDRESS, urls[0]), (PERIOD, "2")]), Some(short));
}

#[test]
fn kube_vip_variables_configure_the_check() {
    let variables = [
        ("control_plane_health_check_address", "http://192.0.2.6:8080/healthz"),
        ("control_plane_health_check_period_seconds", "4"),
        ("control_plane_health_check_timeout_seconds", "2"),
        ("control_plane_health_check_failure_threshold", "7"),
    ];
    let given = HealthTarget::Url("http://192.0.2.6:8080/healthz".to_owned());
    assert_eq!(config(&[], &variables).health, Some(every(4, 2, 7, given)));
}

#[test]
fn a_disabled_check_warns_about_its_options() {
    assert_eq!(health(&[(ADDRESS, "off")]), None);
    assert_eq!(
        warnings(&[(ADDRESS, "off"), (TIMEOUT, "9"), (FAIL_OPEN, "true")], &[]),
        [
            "--controlPlaneHealthCheckTimeoutSeconds (control_plane_health_check_timeout_seconds): has no effect: the \
             check is off",
            "--controlPlaneHealthCheckFailOpen (control_plane_health_check_fail_open): has no effect: the check is off",
        ]
    );
}

#[test]
fn ineffective_options_cause_warnings() {
    assert_eq!(
        warnings(&[(ADDRESS, "http://localhost/"), (CA, "/ca"), (FAIL_OPEN, "1"), ("leaderElection", "1")], &[]),
        [
            "--controlPlaneHealthCheckCAPath (control_plane_health_check_ca_path): has no effect: the health check \
             URL uses plain HTTP",
            "--controlPlaneHealthCheckFailOpen (control_plane_health_check_fail_open): has no effect with leader \
             election: the leader already keeps the VIP if no candidate is healthy",
        ]
    );
}

#[test]
fn invalid_urls_are_rejected() {
    let output = |url: &str| {
        let lines = errors(&[(ADDRESS, url)], &[]);
        assert_eq!(lines.len(), 1, "{lines:?}");
        let name = "--controlPlaneHealthCheckAddress (control_plane_health_check_address): ";
        lines[0].strip_prefix(name).map(str::to_owned).unwrap()
    };
    let else_ = "; expected a URL like https://10.0.0.1:6443/readyz or tcp://127.0.0.1:80, off, or nothing for /readyz of \
                 this node's own API server";
    let cases = [
        ("localhost:6443", "is not a URL"),
        ("ftp://localhost/", "is not a URL"),
        ("false", "is not a URL"),
        ("https://", "has no host"),
        ("https:///readyz", "has no host"),
        ("https://[::1/readyz", "has no host"),
        ("https://[::1]6443/readyz", "has no host"),
        ("https://::1/readyz", "has an invalid port"),
        ("https://a..b/", "has no host"),
        ("https://[localhost]/", "has no host"),
        ("https://localhost:0/", "has an invalid port"),
        ("https://localhost:65536/", "has an invalid port"),
        ("tcp://localhost:http", "has an invalid port"),
        ("tcp://:80", "has no host"),
        ("udp://localhost:53", "is not a URL"),
        ("https://localhost:/", "has an invalid port"),
        ("https://localhost/#x", "contains an invalid character"),
        ("https://localhost/ü", "contains an invalid character"),
    ];
    for (url, error) in cases {
        assert_eq!(output(url), format!("{url:?} {error}{else_}"));
    }
    assert_eq!(output("tcp://localhost"), "\"tcp://localhost\" has no port; expected tcp://HOST:PORT");
    for url in ["tcp://localhost:80/health", "tcp://localhost:80?x"] {
        let error = "has a path, but a TCP check sends no request; expected tcp://HOST:PORT, or use http://";
        assert_eq!(output(url), format!("{url:?} {error}"));
    }
    let secret = output("https://user:hunter2@localhost/");
    assert_eq!(secret, "the URL contains \"@\"; remove the user name and password");
}

#[test]
fn invalid_numbers_and_names_are_rejected() {
    let flags = [(PERIOD, "x"), (TIMEOUT, "1s"), (FAILURES, "x"), (NAME, "two words"), (FAIL_OPEN, "maybe")];
    assert_eq!(
        errors(&flags, &[]),
        [
            "--controlPlaneHealthCheckFailOpen (control_plane_health_check_fail_open): \"maybe\" is not a boolean; expected \
             true or false (1, t, T, 0, f, F)",
            "--controlPlaneHealthCheckPeriodSeconds (control_plane_health_check_period_seconds): \"x\" is not a number of \
             seconds; expected 1 to 3600",
            "--controlPlaneHealthCheckTimeoutSeconds (control_plane_health_check_timeout_seconds): \"1s\" is not a number \
             of seconds; expected 1 to 3600",
            "--controlPlaneHealthCheckFailureThreshold (control_plane_health_check_failure_threshold): \"x\" is not a \
             number of checks; expected 1 to 1000",
            "--controlPlaneHealthCheckServerName (control_plane_health_check_server_name): \"two words\" is not a \
             valid TLS server name; expected a DNS name such as kubernetes, or an IP address",
        ]
    );
}

#[test]
fn no_timer_is_less_tolerant_than_in_kube_vip() {
    const URL: (&str, &str) = (ADDRESS, "https://localhost:6443/livez");
    const URL_WITH_VIP: (&str, &str) = (ADDRESS, "https://10.88.0.40:6443/livez");
    for (flags, expected) in [
        (&[URL, (PERIOD, "5"), (TIMEOUT, "10")][..], (5, 10, 3)),
        (&[URL, (TIMEOUT, "10")], (5, 10, 3)),
        (&[(TIMEOUT, "3")], (1, 3, 3)),
        (&[URL, (PERIOD, "1")], (1, 3, 3)),
        (&[URL, (TIMEOUT, "0")], (5, 3600, 3)),
        (&[URL, (TIMEOUT, "-1")], (5, 3600, 3)),
        (&[URL, (PERIOD, "5000"), (TIMEOUT, "5000"), (FAILURES, "5000")], (3600, 3600, 1000)),
        (&[URL_WITH_VIP, (FAILURES, "5")], (5, 3, 5)),
        // kube-vip lacks these checks, or is no more tolerant with these values.
        (&[(ADDRESS, "tcp://localhost:80"), (PERIOD, "1")], (1, 1, 3)),
        (&[(COMMAND, "/bin/true"), (PERIOD, "2"), (TIMEOUT, "0")], (2, 2, 3)),
        (&[URL, (PERIOD, "0"), (FAILURES, "0")], (5, 3, 3)),
    ] {
        let check = health(flags).unwrap();
        assert_eq!((check.period.as_secs(), check.timeout.as_secs(), check.fall), expected, "{flags:?}");
    }
}

#[test]
fn a_zero_in_a_kube_vip_file_selects_the_default_timeout() {
    let file = File::parse("f.yaml", "healthCheck: {address: 'http://localhost/', timeoutSeconds: 0}").unwrap();
    let raw = raw(BASE, &[]).with_file(file.options_for("n1", None));
    let config = check(&raw, Command::Manager, &facts()).unwrap().config;
    assert_eq!(config.health, Some(every(5, 3, 3, HealthTarget::Url("http://localhost/".to_owned()))));
}

#[test]
fn a_long_timeout_causes_a_warning_only_if_it_is_replaced_or_slow_to_detect_a_fault() {
    let name = "--controlPlaneHealthCheckTimeoutSeconds (control_plane_health_check_timeout_seconds)";
    let warnings_for = |timeout| warnings(&[(ADDRESS, "http://localhost/"), (TIMEOUT, timeout)], &[]);
    assert_eq!(warnings_for("8"), [""; 0]);
    assert_eq!(
        warnings_for("10"),
        [format!(
            "{name}: detecting a hung API server takes up to 35.5 s (3 checks, period 5 s, timeout 10 s), during which \
             the VIP points to it; reduce the timeout or the failure threshold"
        )]
    );
    assert_eq!(
        warnings_for("0")[0],
        format!("{name}: 0 turns the timeout off in kube-vip, so 3600 is used; set 1 to 3600")
    );
}

fn lone_silence(flags: &[(&str, &str)]) -> Option<Duration> {
    let facts = HostFacts { addresses: vec!["192.0.2.11".parse().unwrap()], ..facts() };
    checked(flags, &[], &facts).unwrap().config.health.unwrap().lone_silence
}

const ELECTION: (&str, &str) = ("leaderElection", "true");
const OWN_URL: (&str, &str) = (ADDRESS, "https://localhost:6443/livez");

#[test]
fn with_an_election_a_timeout_above_the_period_is_limited_for_the_own_api_server() {
    for (flags, millis) in [
        (vec![OWN_URL, (PERIOD, "1")], 3000),
        (vec![OWN_URL, (TIMEOUT, "10")], 9000),
        (vec![OWN_URL, (TIMEOUT, "0")], 9000),
        (vec![OWN_URL, (PERIOD, "2"), (TIMEOUT, "30"), (FAILURES, "5")], 10_000),
        (vec![(ADDRESS, "https://[::1]:6443"), (TIMEOUT, "10")], 9000),
        (vec![(ADDRESS, "https://192.0.2.11:6443/readyz"), (TIMEOUT, "10")], 9000),
        (vec![(ADDRESS, "https://node-1:8443/readyz"), ("port", "8443"), (TIMEOUT, "10")], 9000),
        (vec![OWN_URL, (PERIOD, "1"), (FAILURES, "1")], 3000),
        (vec![OWN_URL, (TIMEOUT, "6"), (FAILURES, "1")], 5000),
        (vec![(PERIOD, "1"), (TIMEOUT, "10")], 3000),
        (vec![(TIMEOUT, "10")], 3800),
    ] {
        let limit = lone_silence(&[&flags[..], &[ELECTION]].concat());
        assert_eq!(limit, Some(Duration::from_millis(millis)), "{flags:?}");
    }
    let warnings = warnings(&[ELECTION, OWN_URL, (TIMEOUT, "10")], &[]);
    assert!(!warnings.iter().any(|warning| warning.contains("hung")), "{warnings:?}");
}

#[test]
fn an_election_outside_kubernetes_has_a_limit_only_if_a_client_can_compare_servers() {
    let members = [
        ("leaderElectionType", "members"),
        ("localPeer", "n1:10.0.0.11:10000"),
        ("remotePeers", "n2:10.0.0.12:10000,n3:10.0.0.13:10000"),
    ];
    let etcd = [ELECTION, ("leaderElectionType", "etcd"), ("etcdEndpoints", "http://10.0.0.1:2379")];
    for store in [members, etcd] {
        let flags = [&store[..], &[OWN_URL, (PERIOD, "1"), (TIMEOUT, "10")]].concat();
        assert_eq!(lone_silence(&flags), None, "{flags:?}");
        let with_client = [&flags[..], &[("enableNodeLabeling", "true")]].concat();
        assert_eq!(lone_silence(&with_client), Some(Duration::from_secs(3)), "{with_client:?}");

        let warnings = warnings(&[&store[..], &[OWN_URL, (TIMEOUT, "10")]].concat(), &[]);
        assert!(warnings.iter().any(|warning| warning.contains("hung")), "{warnings:?}");
    }
}

#[test]
fn anycast_another_server_and_a_timeout_within_the_period_have_no_limit() {
    for flags in [
        vec![OWN_URL, (TIMEOUT, "10")],
        vec![ELECTION, OWN_URL],
        vec![ELECTION, OWN_URL, (TIMEOUT, "5")],
        vec![ELECTION, (ADDRESS, "https://192.0.2.12:6443/readyz"), (TIMEOUT, "10")],
        vec![ELECTION, (ADDRESS, "https://localhost:8443/healthz"), (TIMEOUT, "10")],
        vec![ELECTION, (ADDRESS, "http://localhost:6443/"), (TIMEOUT, "10")],
        vec![ELECTION, (COMMAND, "/bin/check"), (TIMEOUT, "10")],
    ] {
        assert_eq!(lone_silence(&flags), None, "{flags:?}");
    }
}

#[test]
fn a_tcp_address_needs_no_path_and_no_tls() {
    for (url, address) in
        [("tcp://127.0.0.1:80", "127.0.0.1:80"), ("tcp://[::1]:53", "[::1]:53"), ("tcp://db:5432/", "db:5432")]
    {
        assert_eq!(health(&[(ADDRESS, url)]), Some(every(5, 3, 3, HealthTarget::Tcp(address.to_owned()))));
    }
    assert_eq!(
        warnings(&[(ADDRESS, "tcp://localhost:443"), (CA, "/ca")], &[]),
        ["--controlPlaneHealthCheckCAPath (control_plane_health_check_ca_path): has no effect: the health check only \
          opens a TCP connection"]
    );
}

#[test]
fn an_invalid_tcp_address_does_not_leave_the_vip_unchecked() {
    let etcd = [("leaderElection", "true"), ("leaderElectionType", "etcd"), ("etcdEndpoints", "http://10.0.0.1:2379")];
    let lines = errors(&[&etcd[..], &[(ADDRESS, "tcp://10.88.0.40:80")]].concat(), &[]);
    assert!(matches!(&lines[..], [line] if line.contains("points to the VIP")), "{lines:?}");

    for flag in [(ADDRESS, "tcp://127.0.0.1:80"), (COMMAND, "/opt/check")] {
        assert!(health(&[&etcd[..], &[flag]].concat()).is_some(), "{flag:?}");
    }
}

#[test]
fn a_command_comes_from_a_flag_a_variable_or_the_file() {
    let text = "/opt/check --token=hunter2 {{node}}";
    let expected = every(5, 3, 3, HealthTarget::Command(Program::parse(text).unwrap()));
    assert_eq!(expected.target.to_string(), "/opt/check");
    assert!(!format!("{expected:?}").contains("hunter2"));

    let expected = Some(expected);
    assert_eq!(health(&[(COMMAND, text)]), expected);
    assert_eq!(config(&[], &[("control_plane_health_check_command", text)]).health, expected);
    assert_eq!(config_of_file("health: {command: [/opt/check, --token=hunter2, '{{node}}']}").health, expected);
    assert_eq!(config_of_file("health: {command: /opt/check, enabled: false}").health, None);
}

#[test]
fn an_invalid_command_is_rejected_without_being_quoted() {
    let name = "--controlPlaneHealthCheckCommand (control_plane_health_check_command): ";
    for (command, expected) in [
        ("killall -0 hunter2", "does not start with the absolute path"),
        ("/bin/ps | grep hunter2", "contains '|', but no shell interprets the command"),
        ("/opt/check hunter2 {{vip}}", "contains a placeholder other than {{node}}"),
        ("/usr/bin/docker inspect -f {{.State.Running}} hunter2", "contains a placeholder other than {{node}}"),
    ] {
        let lines = errors(&[(COMMAND, command)], &[]);
        let [line] = &lines[..] else { panic!("{lines:?}") };
        assert!(line.starts_with(&format!("{name}{expected}")) && !line.contains("hunter2"), "{line}");
    }

    let conflict =
        "conflicts with --controlPlaneHealthCheckAddress (control_plane_health_check_address); set only one of them";
    assert_eq!(errors(&[(COMMAND, "/opt/check"), (ADDRESS, "tcp://localhost:80")], &[]), [format!("{name}{conflict}")]);
    let unused = format!("{name}has no effect: the check is off");
    assert_eq!(warnings(&[(COMMAND, "/opt/check"), (ADDRESS, "off")], &[]), [unused]);
}

#[test]
fn a_changed_command_needs_a_restart() {
    let old = config(&[(COMMAND, "/opt/check a")], &[]);
    let (reloaded, pending) = old.apply_reload(config(&[(COMMAND, "/opt/check b")], &[]));
    assert_eq!(reloaded.health, old.health);
    assert!(matches!(&pending[..], [name] if name.ends_with("the other health check settings")), "{pending:?}");
}

#[test]
fn a_command_is_displayed_without_its_arguments() {
    let config = config(&[("controlPlaneHealthCheckCommand", "/bin/check --token hunter2")], &[]);
    assert_eq!(config.health.unwrap().target.url(), "/bin/check");
}
