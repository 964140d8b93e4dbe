//! Command-line behaviour: errors, precedence, secrets and JSON logs.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::TIMEOUT;
use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::{VIP, node_address};
use crate::parts::router::{Conf, Kind};
use crate::parts::vipcast::Spec;
use crate::site::PREFIX;
use crate::{paths, wait};

/// An invalid command line and the exact output that it must produce.
#[derive(Clone)]
struct ErrorCase {
    spec: Spec,
    output: Vec<String>,
}

/// Each error is reported with its value and a remedy. vipcast exits with 1, changes nothing and sends nothing.
pub(super) fn config_errors(cluster: &mut Cluster) -> Result<()> {
    let node = cluster.site.node(1)?.clone();

    // Use another node's API server, so that any attempt to reach it leaves this node and is counted.
    let valid = Spec::manager()
        .switch("bgp")
        .switch("controlplane")
        .switch("leaderElection")
        .flag("address", VIP)
        .flag("interface", "lo")
        .flag("bgppeers", "10.77.0.1:65001")
        .flag("nodeName", "n1")
        .flag("k8sConfigPath", cluster.kubeconfig(2)?.display());

    node.nft(
        "table inet watch { counter attempts { }; chain out { type filter hook output priority 0; \
         tcp dport 179 counter name attempts; \
         ip daddr { 10.78.0.12, 10.78.0.13 } tcp dport 6443 counter name attempts; }; }",
    )?;

    // The kernel may still be assigning addresses to new links.
    let before = wait::until("a route to each address of the host", TIMEOUT, || settled_host_state(&node))?;

    let interface = unknown_interface_error(&node)?;
    let cases =
        [single_errors(&valid, &interface), vec![combined_errors(&valid, &interface)], unknown_flags()].concat();
    for ErrorCase { spec, output } in &cases {
        expect_rejected(&node, spec, output)?;
    }

    let after = host_state(&node)?;
    ensure!(after == before, "the host was changed:\n{before}\n{after}");
    let attempts = attempted_packets(&node)?;
    ensure!(attempts == 0, "{attempts} packets were sent");
    println!("    figure: {} wrong command lines refused, {attempts} packets sent", cases.len());
    Ok(())
}

fn error_case(spec: Spec, output: &[&str]) -> ErrorCase {
    let mut output: Vec<String> = output.iter().map(|line| format!("vipcast: {line}")).collect();
    let count = if output.len() == 1 { "1 error".to_owned() } else { format!("{} errors", output.len()) };
    output.push(format!("vipcast: {count} in the configuration, nothing was changed; see vipcast help manager"));
    ErrorCase { spec, output }
}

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

/// The error lists the interfaces in the kernel's order. Some kernels add their own devices to every namespace.
fn unknown_interface_error(node: &Host) -> Result<String> {
    let table = node.exec("cat", &["/proc/net/dev"])?;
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
fn single_errors(valid: &Spec, interface: &str) -> Vec<ErrorCase> {
    let with = |name: &str, value: &str, output: &str| error_case(valid.clone().flag(name, value), &[output]);
    let with_peer = || valid.clone().flag("peerAddress", "10.77.0.2");
    vec![
        with("address", "10.88.0.400", BAD_ADDRESS),
        with("localAS", "0", AS_ZERO),
        error_case(with_peer().flag("peerAS", "4294967296"), &[&peer_as_error("4294967296")]),
        error_case(with_peer().flag("peerPass", "x".repeat(81)), &[LONG_PASSWORD]),
        with("bgpHoldTimer", "1", &hold_time_error("1")),
        with("bgpHoldTimer", "2", &hold_time_error("2")),
        error_case(valid.clone().flag("leaseDuration", 5).flag("leaseRenewDuration", 5), &[RENEW_TOO_LONG]),
        with("interface", "eth9", interface),
        error_case(
            valid.clone().without("bgppeers"),
            &["--bgppeers (bgp_peers): no peer is configured; set host:AS here, or use --peerAddress"],
        ),
        with("bgppeers", "fd77::1:65001", MISSING_BRACKETS),
        error_case(valid.clone().flag("sourceIP", "10.77.0.11").flag("sourceIF", "data0"), &[BOTH_SOURCES]),
        error_case(
            valid.clone().flag("bgppeers", "10.77.0.1,10.77.0.1:65001:secret:maybe"),
            &[
                "--bgppeers (bgp_peers): peer 1: AS number is missing; expected host:AS, AS 1 to 4294967295",
                "--bgppeers (bgp_peers): peer 2: multihop (not shown) is not true or false; for a password with a \
                 colon or a comma, use --peerPassFile",
            ],
        ),
    ]
}

/// One case with all errors that can occur together.
fn combined_errors(valid: &Spec, interface: &str) -> ErrorCase {
    let spec = valid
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
        .flag("peerAS", 4_294_967_296_u64)
        .flag("peerPass", "x".repeat(81));
    let hold = hold_time_error("2");
    let asn = peer_as_error("4294967296");
    error_case(
        spec,
        &[BAD_ADDRESS, interface, RENEW_TOO_LONG, AS_ZERO, &hold, BOTH_SOURCES, MISSING_BRACKETS, &asn, LONG_PASSWORD],
    )
}

/// Arguments that the parser rejects.
fn unknown_flags() -> Vec<ErrorCase> {
    let text = "error: unexpected argument '--adress' found\n\n  tip: a similar argument exists: '--address'\n\n\
        Usage: vipcast manager --address <IP>\n\nFor more information, try '--help'.";
    let output = text.lines().map(str::to_owned).collect();
    vec![ErrorCase { spec: Spec::manager().flag("adress", VIP), output }]
}

/// Runs vipcast and checks that it exits with 1 after printing exactly `expected`.
fn expect_rejected(node: &Host, spec: &Spec, expected: &[String]) -> Result<()> {
    let process = spec.start_as("invalid", node)?;
    let status = process.wait_exit(TIMEOUT).with_context(|| format!("{:?}", spec.args()))?;
    let output = process.output();
    ensure!(status.code() == Some(1), "{:?} exited with {status}:\n{output}", spec.args());
    let lines: Vec<&str> = output.lines().collect();
    ensure!(lines == expected, "{:?} printed\n{output}\ninstead of\n{}", spec.args(), expected.join("\n"));
    Ok(())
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
        let mut tokens = line.split_whitespace().skip_while(|token| !token.starts_with("inet"));
        let Some(cidr) = tokens.nth(1) else { continue };
        let address = cidr.split_once('/').map_or(cidr, |(address, _)| address);
        ensure!(state.contains(&format!("local {address} dev")), "{address} has no local route");
    }
    Ok(state)
}

fn attempted_packets(node: &Host) -> Result<u64> {
    let text = node.exec("nft", &["-j", "list", "counter", "inet", "watch", "attempts"])?;
    let output: Value = serde_json::from_str(&text)?;
    let all = output.get("nftables").and_then(Value::as_array).into_iter().flatten();
    let mut packets = all.filter_map(|object| object.pointer("/counter/packets")?.as_u64());
    packets.next().with_context(|| format!("nft printed {output}"))
}

const ENV_PASSWORD: &str = "Sesame-in-a-variable";
const FILE_PASSWORD: &str = "Sesame-in-a-file";

/// Variables take precedence over flags, with a warning for each conflict. The documented alternative spellings are
/// accepted. Passwords from a variable or a file are never logged, and the debug log consists only of JSON lines.
pub(super) fn precedence_and_secrets(cluster: &mut Cluster) -> Result<()> {
    let mut routers = Vec::new();
    for (kind, password) in [(Kind::Gobgpd, ENV_PASSWORD), (Kind::Bird, FILE_PASSWORD)] {
        let mut conf = Conf::new(kind);
        for neighbor in &mut conf.neighbors {
            neighbor.password = Some(password.to_owned());
        }
        routers.push(cluster.site.router(kind, conf)?);
    }

    let node = cluster.site.node(1)?.clone();
    let vipcast = cluster.site.vipcast(1, &conflicting_spec(cluster, &node)?)?;
    for router in &routers {
        let best = router.wait_best(PREFIX, node_address(1), TIMEOUT)?;
        ensure!(best.as_path == [65000], "{} has {best:?}", router.kind());
    }
    cluster.wait_holder("n1", TIMEOUT)?;
    node.expect_bound("lo", IpAddr::V4(VIP))?;

    vipcast.terminate(TIMEOUT)?;
    check_log(&vipcast.output())?;
    check_help(&node)
}

/// A control-plane configuration with alternative flag spellings, and with variables that override some flags.
fn conflicting_spec(cluster: &Cluster, node: &Host) -> Result<Spec> {
    let file = node.file("password");
    std::fs::write(&file, FILE_PASSWORD)?;
    Ok(cluster
        .spec(1, &[])?
        .without("controlplane")
        .without("leaderElection")
        .switch("controlPlane")
        .flag("cidr", 32)
        .switch("multiHop=false")
        .flag("localAS", 64999)
        .env("bgp_as", 65000)
        .switch("leaderElection=false")
        .env("vip_leaderelection", "true")
        .flag("bgppeers", "10.77.0.99:65099:Sesame-in-a-flag")
        .env("bgp_peers", format!("10.77.0.1:65001:{ENV_PASSWORD}"))
        .flag("peerAddress", "10.77.0.2")
        .flag("peerAS", 65002)
        .flag("peerPassFile", file.display())
        .flag("log", -4)
        .flag("logFormat", "json"))
}

fn check_log(output: &str) -> Result<()> {
    ensure!(!output.contains("Sesame"), "a password is in the log:\n{output}");
    let lines: Vec<Value> = output
        .lines()
        .map(|line| serde_json::from_str(line).with_context(|| format!("not JSON: {line:?}")))
        .collect::<Result<_>>()?;

    expect_documented_fields(&lines)?;
    expect_conflict_warnings(&lines)?;
    println!("    figure: {} lines of debug log, all JSON, no password", lines.len());
    Ok(())
}

/// Every line has the standard fields, and only fields that `docs/monitoring.md` lists.
fn expect_documented_fields(lines: &[Value]) -> Result<()> {
    let manual = include_str!("../../../docs/monitoring.md");
    let (_, documented) = manual.split_once("## Logs").context("no section on logs")?;
    for line in lines {
        let fields = ["timestamp", "level", "target", "message"].map(|field| line.get(field).and_then(Value::as_str));
        ensure!(fields.iter().all(Option::is_some), "a field is missing in {line}");

        let mut names = line.as_object().into_iter().flat_map(|fields| fields.keys());
        let unknown = names.find(|name| !documented.contains(&format!("`{name}`")));
        ensure!(unknown.is_none(), "docs/monitoring.md does not have {unknown:?}, which is in {line}");
    }
    Ok(())
}

/// There is exactly one warning for each flag that a variable overrides.
fn expect_conflict_warnings(lines: &[Value]) -> Result<()> {
    let mut warnings = Vec::new();
    for line in lines {
        if let (Some(option), Some(message)) = (line.get("option"), line.get("message")) {
            warnings.push((option.clone(), message.clone()));
        }
    }

    let rule = "which is ignored: a variable takes precedence over a flag, as in kube-vip";
    let expected = [
        (
            "vip_leaderelection (--leaderElection)",
            format!("vip_leaderelection is \"true\" and --leaderElection is \"false\", {rule}"),
        ),
        ("bgp_as (--localAS)", format!("bgp_as is \"65000\" and --localAS is \"64999\", {rule}")),
        ("bgp_peers (--bgppeers)", format!("differs from --bgppeers, {rule}")),
    ];
    let expected = expected.map(|(option, text)| (Value::from(option), Value::from(text)));
    ensure!(warnings == expected, "the warnings are {warnings:#?}");
    Ok(())
}

/// `--help` prints to standard output, exits with 0, and fits into 100 columns.
fn check_help(node: &Host) -> Result<()> {
    let help = wait::until("help", TIMEOUT, || node.exec(paths::vipcast()?, &["manager", "--help"]))?;
    let wide: Vec<&str> = help.lines().filter(|line| line.chars().count() > 100).collect();
    ensure!(wide.is_empty(), "too wide: {wide:?}");

    let explains_precedence = help.contains("variable takes precedence over a flag");
    ensure!(explains_precedence, "the help does not explain the precedence:\n{help}");
    Ok(())
}
