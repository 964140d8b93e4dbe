//! Variables take precedence over flags, and no password reaches the JSON log.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::NODE;
use crate::cluster::Cluster;
use crate::expect::{DEBUG_LEVEL, start_md5_router};
use crate::host::Host;
use crate::lab::{NODE_AS, VIP, node_address};
use crate::parts::router::RouterKind;
use crate::parts::vipcast::{NO_ELECTION_SWITCH, VipcastSpec};
use crate::paths;
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// All passwords contain "Sesame", which the log is searched for.
const ENV_PASSWORD: &str = "Sesame-in-a-variable";
const FILE_PASSWORD: &str = "Sesame-in-a-file";
/// The value of `--localAS`, which its variable overrides.
const OVERRIDDEN_AS: u32 = 64999;
/// The width that the help must fit into.
const MAX_COLUMNS: usize = 100;

/// Variables take precedence over flags, with a warning for each conflict. The documented alternative spellings are
/// accepted. Passwords from a variable or a file are never logged, and the debug log consists only of JSON lines.
pub(crate) fn precedence_and_secrets(cluster: &mut Cluster) -> Result<()> {
    let mut routers = Vec::new();
    for (kind, password) in [(RouterKind::Gobgpd, ENV_PASSWORD), (RouterKind::Bird, FILE_PASSWORD)] {
        routers.push(start_md5_router(&mut cluster.site, kind, password)?);
    }

    let node = cluster.site.node(NODE)?.clone();
    let vipcast = cluster.site.vipcast(NODE, &conflicting_spec(cluster, &node)?)?;
    for router in &routers {
        let best = router.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;
        ensure!(best.as_path == [NODE_AS], "{} has {best:?}", router.kind());
    }
    cluster.wait_holder("n1", TIMEOUT)?;
    node.expect_bound("lo", IpAddr::V4(VIP))?;

    vipcast.terminate(TIMEOUT)?;
    check_log(&vipcast.output())?;
    check_help(&node)
}

/// A control-plane configuration with alternative flag spellings, and with variables that override some flags.
fn conflicting_spec(cluster: &Cluster, node: &Host) -> Result<VipcastSpec> {
    let file = node.file("password");
    std::fs::write(&file, FILE_PASSWORD)?;
    Ok(cluster
        .spec(NODE, &[])?
        .without("controlplane")
        .without("leaderElection")
        // Alternative spellings.
        .switch("controlPlane")
        .flag("cidr", 32)
        .switch("multiHop=false")
        // Three flags, each followed by the variable that overrides it. The peer in the variable is gobgpd.
        .flag("localAS", OVERRIDDEN_AS)
        .env("bgp_as", NODE_AS)
        .switch(NO_ELECTION_SWITCH)
        .env("vip_leaderelection", "true")
        .flag("bgppeers", "10.77.0.99:65099:Sesame-in-a-flag")
        .env("bgp_peers", format!("10.77.0.1:65001:{ENV_PASSWORD}"))
        // BIRD, with its password in a file.
        .flag("peerAddress", "10.77.0.2")
        .flag("peerAS", 65002)
        .flag("peerPassFile", file.display())
        .flag("log", DEBUG_LEVEL)
        .flag("logFormat", "json"))
}

/// Checks the debug log of a whole run in JSON format.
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

/// Every line has the standard fields, and only fields that `docs/reference/metrics.md` lists.
fn expect_documented_fields(lines: &[Value]) -> Result<()> {
    let guide = include_str!("../../../../../docs/reference/metrics.md");
    let (_, log_section) = guide.split_once("## Logs").context("no section on logs")?;
    for line in lines {
        let fields = ["timestamp", "level", "target", "message"].map(|field| line.get(field).and_then(Value::as_str));
        ensure!(fields.iter().all(Option::is_some), "a field is missing in {line}");

        let mut names = line.as_object().into_iter().flat_map(|fields| fields.keys());
        let unlisted_field = names.find(|name| !log_section.contains(&format!("`{name}`")));
        ensure!(
            unlisted_field.is_none(),
            "docs/reference/metrics.md does not have {unlisted_field:?}, which is in {line}"
        );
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
        ("bgp_as (--localAS)", format!("bgp_as is \"{NODE_AS}\" and --localAS is \"{OVERRIDDEN_AS}\", {rule}")),
        ("bgp_peers (--bgppeers)", format!("differs from --bgppeers, {rule}")),
    ];
    let expected = expected.map(|(option, text)| (Value::from(option), Value::from(text)));
    ensure!(warnings == expected, "the warnings are {warnings:#?}");
    Ok(())
}

/// `--help` prints to standard output, exits with 0, and fits into [`MAX_COLUMNS`].
fn check_help(node: &Host) -> Result<()> {
    let help = wait::until("help", TIMEOUT, || node.exec(paths::vipcast()?, &["manager", "--help"]))?;
    let wide_lines: Vec<&str> = help.lines().filter(|line| line.chars().count() > MAX_COLUMNS).collect();
    ensure!(wide_lines.is_empty(), "too wide: {wide_lines:?}");

    let explains_precedence = help.contains("variable takes precedence over a flag");
    ensure!(explains_precedence, "the help does not explain the precedence:\n{help}");
    Ok(())
}
