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
use crate::wait;

/// A command line and all that vipcast must say to it.
#[derive(Clone)]
struct ErrorCase {
    spec: Spec,
    output: Vec<String>,
}

/// Every mistake is named with its value and remedy, exit code 1, and nothing is changed on the host or sent.
pub(super) fn config_errors(cluster: &mut Cluster) -> Result<()> {
    let node = cluster.site.node(1)?.clone();
    // Another node's API server: an attempt to reach it would leave this node, and be counted.
    let good = Spec::manager()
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
         tcp dport 179 counter name attempts; ip daddr { 10.78.0.12, 10.78.0.13 } tcp dport 6443 counter name attempts; \
         }; }",
    )?;
    // The kernel may still be giving itself addresses of links that are new.
    let before = wait::until("a route to each address of the host", TIMEOUT, || {
        let state = host_state(&node)?;
        let own = state
            .lines()
            .filter_map(|line| line.split_whitespace().skip_while(|word| !word.starts_with("inet")).nth(1));
        let missing =
            own.filter_map(|own| own.split('/').next()).find(|own| !state.contains(&format!("local {own} dev")));
        ensure!(missing.is_none(), "{missing:?} has none");
        Ok(state)
    })?;
    let interface = no_interface(&node)?;
    let table = [one_by_one(&good, &interface), vec![all_at_once(&good, &interface)], mistyped()].concat();
    for ErrorCase { spec, output } in &table {
        refused(&node, spec, output)?;
    }
    let after = host_state(&node)?;
    ensure!(after == before, "the host was changed:\n{before}\n{after}");
    let attempts = counter(&node)?;
    ensure!(attempts == 0, "{attempts} packets were sent");
    println!("    figure: {} wrong command lines refused, {attempts} packets sent", table.len());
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
const RENEW: &str = "--leaseRenewDuration (vip_renewdeadline): 5 s is not shorter than the 5 s of --leaseDuration \
     (vip_leaseduration): the leader would announce after its lease expires";
const AS_ZERO: &str = "--localAS (bgp_as): AS number \"0\" is reserved (RFC 7607); expected 1 to 4294967295";
const BOTH_SOURCES: &str =
    "--sourceIP (bgp_sourceip): \"10.77.0.11\" conflicts with --sourceIF (bgp_sourceif); set only one of them";
const BRACKETS: &str = "--bgppeers (bgp_peers): peer 1: enclose an IPv6 address in brackets: [2001:db8::1]:65001";
const LONG_PASSWORD: &str = "--peerPass (bgp_peerpass): the password has 81 bytes; the TCP-MD5 limit is 80";

/// With the names in the kernel's own order; some kernels put devices of their own into every namespace.
fn no_interface(node: &Host) -> Result<String> {
    let table = node.exec("cat", &["/proc/net/dev"])?;
    let names: Vec<&str> = table.lines().filter_map(|line| Some(line.split_once(':')?.0.trim())).collect();
    Ok(format!(
        "--interface (vip_interface): \"eth9\" is not an interface of this host; available: {}",
        names.join(", ")
    ))
}

fn hold_time(text: &str) -> String {
    format!(
        "--bgpHoldTimer (bgp_hold_time): {text:?} is not a valid hold time; expected 0, or 3 to 65535 s (RFC 4271 §4.2)"
    )
}

fn peer_as(text: &str) -> String {
    format!("--peerAS (bgp_peeras): AS number {text:?} is invalid; expected 1 to 4294967295, in plain decimal")
}

/// Each mistake alone.
fn one_by_one(good: &Spec, interface: &str) -> Vec<ErrorCase> {
    let with = |name: &str, value: &str, output: &str| error_case(good.clone().flag(name, value), &[output]);
    let with_peer = || good.clone().flag("peerAddress", "10.77.0.2");
    vec![
        with("address", "10.88.0.400", BAD_ADDRESS),
        with("localAS", "0", AS_ZERO),
        error_case(with_peer().flag("peerAS", "4294967296"), &[&peer_as("4294967296")]),
        error_case(with_peer().flag("peerPass", "x".repeat(81)), &[LONG_PASSWORD]),
        with("bgpHoldTimer", "1", &hold_time("1")),
        with("bgpHoldTimer", "2", &hold_time("2")),
        error_case(good.clone().flag("leaseDuration", 5).flag("leaseRenewDuration", 5), &[RENEW]),
        with("interface", "eth9", interface),
        error_case(
            good.clone().without("bgppeers"),
            &["--bgppeers (bgp_peers): no peer is configured; set host:AS here, or use --peerAddress"],
        ),
        with("bgppeers", "fd77::1:65001", BRACKETS),
        error_case(good.clone().flag("sourceIP", "10.77.0.11").flag("sourceIF", "data0"), &[BOTH_SOURCES]),
        error_case(
            good.clone().flag("bgppeers", "10.77.0.1,10.77.0.1:65001:secret:maybe"),
            &[
                "--bgppeers (bgp_peers): peer 1: AS number is missing; expected host:AS, AS 1 to 4294967295",
                "--bgppeers (bgp_peers): peer 2: multihop (not shown) is not true or false; for a password with a \
                 colon or a comma, use --peerPassFile",
            ],
        ),
    ]
}

/// All that can be wrong together.
fn all_at_once(good: &Spec, interface: &str) -> ErrorCase {
    let spec = good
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
    let (hold, asn) = (hold_time("2"), peer_as("4294967296"));
    error_case(spec, &[BAD_ADDRESS, interface, RENEW, AS_ZERO, &hold, BOTH_SOURCES, BRACKETS, &asn, LONG_PASSWORD])
}

/// Words that are no command line.
fn mistyped() -> Vec<ErrorCase> {
    let lines = |text: &str| text.lines().map(str::to_owned).collect();
    vec![ErrorCase {
        spec: Spec::manager().flag("adress", VIP),
        output: lines(
            "error: unexpected argument '--adress' found\n\n  tip: a similar argument exists: '--address'\n\n\
                 Usage: vipcast manager --address <IP>\n\nFor more information, try '--help'.",
        ),
    }]
}

/// Runs it to its end, which must come by itself.
fn refused(node: &Host, spec: &Spec, expected: &[String]) -> Result<()> {
    let process = spec.start_as("mistake", node)?;
    let status = process.wait_exit(TIMEOUT).with_context(|| format!("{:?}", spec.args()))?;
    let output = process.output();
    ensure!(status.code() == Some(1), "{:?} ended with {status}:\n{output}", spec.args());
    let lines: Vec<&str> = output.lines().collect();
    ensure!(lines == expected, "{:?} printed\n{output}\ninstead of\n{}", spec.args(), expected.join("\n"));
    Ok(())
}

/// Addresses, links and routes, as `ip` shows them.
fn host_state(node: &Host) -> Result<String> {
    Ok([node.ip("-o address show")?, node.ip("route show table all")?, node.ip("-6 route show table all")?].join("\n"))
}

fn counter(node: &Host) -> Result<u64> {
    let output: Value =
        serde_json::from_str(&node.exec("nft", &["-j", "list", "counter", "inet", "watch", "attempts"])?)?;
    let all = output.get("nftables").and_then(Value::as_array).into_iter().flatten();
    let mut packets = all.filter_map(|object| object.pointer("/counter/packets")?.as_u64());
    packets.next().with_context(|| format!("nft printed {output}"))
}

const IN_VARIABLE: &str = "Sesame-in-a-variable";
const IN_FILE: &str = "Sesame-in-a-file";

/// Variables before flags with a warning for each difference, documented misspellings, passwords from a variable and a
/// file that appear nowhere, and a debug log of JSON lines only.
pub(super) fn precedence_and_secrets(cluster: &mut Cluster) -> Result<()> {
    let mut routers = Vec::new();
    for (kind, password) in [(Kind::Gobgpd, IN_VARIABLE), (Kind::Bird, IN_FILE)] {
        let mut conf = Conf::new(kind);
        conf.neighbors.iter_mut().for_each(|neighbor| neighbor.password = Some(password.to_owned()));
        routers.push(cluster.site.router(kind, conf)?);
    }
    let node = cluster.site.node(1)?.clone();
    let vipcast = cluster.site.vipcast(1, &contradictory(cluster, &node)?)?;
    for router in &routers {
        let best = router.wait_best(PREFIX, node_address(1), TIMEOUT)?;
        ensure!(best.as_path == [65000], "{} has {best:?}", router.kind());
    }
    cluster.wait_holder("n1", TIMEOUT)?;
    node.expect_address("lo", IpAddr::V4(VIP), true)?;
    vipcast.terminate(TIMEOUT)?;
    check_log(&vipcast.output())?;
    help_is_readable(&node)
}

/// The main job in misspelt flags, contradicted by variables, which count.
fn contradictory(cluster: &Cluster, node: &Host) -> Result<Spec> {
    let file = node.file("password");
    std::fs::write(&file, IN_FILE)?;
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
        .env("bgp_peers", format!("10.77.0.1:65001:{IN_VARIABLE}"))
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
    let (_, documented) = include_str!("../../../docs/monitoring.md").split_once("## Logs").context("no names")?;
    for line in &lines {
        let fields = ["timestamp", "level", "target", "message"].map(|field| line.get(field).and_then(Value::as_str));
        ensure!(fields.iter().all(Option::is_some), "a field is missing in {line}");
        let mut names = line.as_object().into_iter().flat_map(|fields| fields.keys());
        let unknown = names.find(|name| !documented.contains(&format!("`{name}`")));
        ensure!(unknown.is_none(), "docs/monitoring.md does not have {unknown:?}, which is in {line}");
    }
    let option = |line: &Value| Some((line.get("option")?.clone(), line.get("message")?.clone()));
    let warnings: Vec<(Value, Value)> = lines.iter().filter_map(option).collect();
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
    println!("    figure: {} lines of debug log, all JSON, no password", lines.len());
    Ok(())
}

/// `--help` goes to the standard output with exit code 0, and no line is wider than a terminal of 100 columns.
fn help_is_readable(node: &Host) -> Result<()> {
    let help = wait::until("help", TIMEOUT, || node.exec(crate::paths::vipcast()?, &["manager", "--help"]))?;
    let wide: Vec<&str> = help.lines().filter(|line| line.chars().count() > 100).collect();
    ensure!(wide.is_empty(), "too wide: {wide:?}");
    ensure!(help.contains("variable takes precedence over a flag"), "the precedence is not in:\n{help}");
    Ok(())
}
