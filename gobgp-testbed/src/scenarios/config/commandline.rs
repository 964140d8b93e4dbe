//! Scenario 13: invalid command lines. vipcast reports all errors at once, and exits without any effect on the host.

pub(super) mod precedence;

use std::fmt::Display;

use anyhow::{Context, Result, ensure};

use crate::cluster::Cluster;
use crate::expect::counted_packets;
use crate::host::Host;
use crate::lab::VIP;
use crate::parts::vipcast::VipcastSpec;
use crate::wait::{self, TIMEOUT};

/// The node on which vipcast is started.
const NODE: u8 = 1;
/// The node whose API server is in the kubeconfig, so that any attempt to reach it leaves [`NODE`] and is counted.
const API_NODE: u8 = 2;

/// An invalid command line and the exact output that it must produce.
struct ErrorCase {
    spec: VipcastSpec,
    output: Vec<String>,
}

/// Each error is reported with its value and a remedy. vipcast exits with 1, changes nothing and sends nothing.
pub(super) fn config_errors(cluster: &mut Cluster) -> Result<()> {
    let node = cluster.site.node(NODE)?.clone();

    // Each case adds its errors to this configuration.
    let valid_spec = VipcastSpec::manager()
        .switch("bgp")
        .switch("controlplane")
        .switch("leaderElection")
        .flag("address", VIP)
        .flag("interface", "lo")
        .flag("bgppeers", "10.77.0.1:65001")
        .flag("nodeName", "n1")
        .flag("k8sConfigPath", cluster.kubeconfig(API_NODE)?.display());

    // Count the packets to BGP peers and to the API servers of n2 and n3.
    node.nft(
        "table inet watch { counter attempts { }; chain out { type filter hook output priority 0; \
         tcp dport 179 counter name attempts; \
         ip daddr { 10.78.0.12, 10.78.0.13 } tcp dport 6443 counter name attempts; }; }",
    )?;

    // The kernel may still be assigning addresses to new links.
    let before = wait::until("a route to each address of the host", TIMEOUT, || settled_host_state(&node))?;

    let interface_error = unknown_interface_error(&node)?;
    let mut cases = single_errors(&valid_spec, &interface_error);
    cases.push(combined_errors(&valid_spec, &interface_error));
    cases.push(unknown_flag());
    for ErrorCase { spec, output } in &cases {
        expect_rejected(&node, spec, output)?;
    }

    let after = host_state(&node)?;
    ensure!(after == before, "the host was changed:\n{before}\n{after}");
    let attempts = counted_packets(&node, "watch", "attempts")?;
    ensure!(attempts == 0, "{attempts} packets were sent");
    println!("    figure: {} wrong command lines refused, {attempts} packets sent", cases.len());
    Ok(())
}

fn error_case(spec: VipcastSpec, errors: &[&str]) -> ErrorCase {
    ErrorCase { spec, output: error_report(errors) }
}

/// The lines that vipcast prints for these configuration errors.
pub(super) fn error_report(errors: &[impl Display]) -> Vec<String> {
    let mut lines: Vec<String> = errors.iter().map(|error| format!("vipcast: {error}")).collect();
    let count = if errors.len() == 1 { "1 error".to_owned() } else { format!("{} errors", errors.len()) };
    lines.push(format!("vipcast: {count} in the configuration, nothing was changed; see vipcast help manager"));
    lines
}

// The errors that more than one case expects.
const BAD_ADDRESS: &str =
    "--address (address): \"10.88.0.400\" is not an IP address; expected a value such as 10.0.0.40 or 2001:db8::40";
const RENEW_TOO_LONG: &str = "--leaseRenewDuration (vip_renewdeadline): 5 s is not shorter than the 5 s of \
     --leaseDuration (vip_leaseduration): the leader would announce after its lease expires";
const AS_ZERO: &str = "--localAS (bgp_as): AS number \"0\" is reserved (RFC 7607); expected 1 to 4294967295";
const BOTH_SOURCES: &str =
    "--sourceIP (bgp_sourceip): \"10.77.0.11\" conflicts with --sourceIF (bgp_sourceif); set only one of them";
const MISSING_BRACKETS: &str =
    "--bgppeers (bgp_peers): peer 1: enclose an IPv6 address in brackets: [2001:db8::1]:65001";
const LONG_PASSWORD: &str = "--peerPass (bgp_peerpass): the password has 81 bytes; the TCP-MD5 limit is 80";

/// One more than the largest AS number.
const AS_TOO_LARGE: &str = "4294967296";

/// One byte more than TCP-MD5 allows.
fn long_password() -> String {
    "x".repeat(81)
}

/// The error lists the interfaces in the kernel's order. Some kernels add their own devices to every namespace.
fn unknown_interface_error(node: &Host) -> Result<String> {
    let table = node.exec("cat", &["/proc/net/dev"])?;
    // Each row of an interface starts with its name and a colon. The headings have no colon.
    let rows = table.lines().filter_map(|line| line.split_once(':'));
    let names: Vec<&str> = rows.map(|(name, _)| name.trim()).collect();
    Ok(format!(
        "--interface (vip_interface): \"eth9\" is not an interface of this host; available: {}",
        names.join(", ")
    ))
}

fn hold_time_error(text: &str) -> String {
    format!(
        "--bgpHoldTimer (bgp_hold_time): {text:?} is not a valid hold time; expected 0, or 3 to 65535 s (RFC 4271 §4.2)"
    )
}

fn peer_as_error(text: &str) -> String {
    format!("--peerAS (bgp_peeras): AS number {text:?} is invalid; expected 1 to 4294967295, in plain decimal")
}

/// One case for each error.
fn single_errors(valid_spec: &VipcastSpec, interface_error: &str) -> Vec<ErrorCase> {
    let wrong_flag = |name: &str, value: &str, error: &str| error_case(valid_spec.clone().flag(name, value), &[error]);
    let with_peer = || valid_spec.clone().flag("peerAddress", "10.77.0.2");
    vec![
        wrong_flag("address", "10.88.0.400", BAD_ADDRESS),
        wrong_flag("localAS", "0", AS_ZERO),
        error_case(with_peer().flag("peerAS", AS_TOO_LARGE), &[&peer_as_error(AS_TOO_LARGE)]),
        error_case(with_peer().flag("peerPass", long_password()), &[LONG_PASSWORD]),
        wrong_flag("bgpHoldTimer", "1", &hold_time_error("1")),
        wrong_flag("bgpHoldTimer", "2", &hold_time_error("2")),
        error_case(valid_spec.clone().flag("leaseDuration", 5).flag("leaseRenewDuration", 5), &[RENEW_TOO_LONG]),
        wrong_flag("interface", "eth9", interface_error),
        error_case(
            valid_spec.clone().without("bgppeers"),
            &["--bgppeers (bgp_peers): no peer is configured; set host:AS here, or use --peerAddress"],
        ),
        wrong_flag("bgppeers", "fd77::1:65001", MISSING_BRACKETS),
        error_case(valid_spec.clone().flag("sourceIP", "10.77.0.11").flag("sourceIF", "data0"), &[BOTH_SOURCES]),
        error_case(
            valid_spec.clone().flag("bgppeers", "10.77.0.1,10.77.0.1:65001:secret:maybe"),
            &[
                "--bgppeers (bgp_peers): peer 1: AS number is missing; expected host:AS, AS 1 to 4294967295",
                "--bgppeers (bgp_peers): peer 2: multihop (not shown) is not true or false; for a password with a \
                 colon or a comma, use --peerPassFile",
            ],
        ),
    ]
}

/// One case with all errors that can occur together, in the order in which vipcast reports them.
fn combined_errors(valid_spec: &VipcastSpec, interface_error: &str) -> ErrorCase {
    let spec = valid_spec
        .clone()
        .flag("address", "10.88.0.400")
        .flag("interface", "eth9")
        .flag("leaseDuration", 5)
        .flag("leaseRenewDuration", 5)
        .flag("localAS", 0)
        .flag("bgpHoldTimer", 2)
        .flag("sourceIP", "10.77.0.11")
        .flag("sourceIF", "data0")
        .flag("bgppeers", "fd77::1:65001")
        .flag("peerAddress", "10.77.0.1")
        .flag("peerAS", AS_TOO_LARGE)
        .flag("peerPass", long_password());
    let hold_error = hold_time_error("2");
    let as_error = peer_as_error(AS_TOO_LARGE);
    error_case(
        spec,
        &[
            BAD_ADDRESS,
            interface_error,
            RENEW_TOO_LONG,
            AS_ZERO,
            &hold_error,
            BOTH_SOURCES,
            MISSING_BRACKETS,
            &as_error,
            LONG_PASSWORD,
        ],
    )
}

/// A misspelled flag, which the parser rejects with a suggestion.
fn unknown_flag() -> ErrorCase {
    let text = "error: unexpected argument '--adress' found\n\n  tip: a similar argument exists: '--address'\n\n\
        Usage: vipcast manager --address <IP>\n\nFor more information, try '--help'.";
    let output = text.lines().map(str::to_owned).collect();
    ErrorCase { spec: VipcastSpec::manager().flag("adress", VIP), output }
}

/// Runs vipcast and checks that it exits with 1 after printing exactly `expected`. Returns the output.
pub(super) fn expect_rejected(node: &Host, spec: &VipcastSpec, expected: &[String]) -> Result<String> {
    let process = spec.start_as("invalid", node)?;
    let status = process.wait_exit(TIMEOUT).with_context(|| format!("{:?}", spec.args()))?;
    let output = process.output();
    ensure!(status.code() == Some(1), "{:?} exited with {status}:\n{output}", spec.args());
    let lines: Vec<&str> = output.lines().collect();
    ensure!(lines == expected, "{:?} printed\n{output}\ninstead of\n{}", spec.args(), expected.join("\n"));
    Ok(output)
}

/// The host's addresses and routes, as printed by `ip`.
fn host_state(node: &Host) -> Result<String> {
    let addresses = node.ip("-o address show")?;
    let routes4 = node.ip("route show table all")?;
    let routes6 = node.ip("-6 route show table all")?;
    Ok([addresses, routes4, routes6].join("\n"))
}

/// Like [`host_state`], but fails while an address still lacks its local route.
fn settled_host_state(node: &Host) -> Result<String> {
    let state = host_state(node)?;
    for line in state.lines() {
        // In a line about an address, the address follows `inet` or `inet6`.
        let mut tokens = line.split_whitespace().skip_while(|token| !token.starts_with("inet"));
        let Some(cidr) = tokens.nth(1) else { continue };
        let address = cidr.split_once('/').map_or(cidr, |(address, _)| address);
        ensure!(state.contains(&format!("local {address} dev")), "{address} has no local route");
    }
    Ok(state)
}
