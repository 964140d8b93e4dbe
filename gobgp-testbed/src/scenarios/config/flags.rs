//! Scenario 50: kube-vip's flags and variables on a running node. `tests/command_line.rs` covers the cases that need no
//! node.

pub(super) mod differential;

use std::net::TcpStream;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::expect::{LO, VIP_ADDRESS, external};
use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::node_address;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::vipcast::socket;
use crate::paths;
use crate::site::{PREFIX, Site};
use crate::wait::TIMEOUT;

/// The value of `health_check_port`.
const HEALTH_PORT: u16 = 8086;
/// What [`get_health_page`] returns for a process that works.
const HEALTHY_RESPONSE: &str = "OK\n 200";
/// How many clients connect to the health port and send nothing.
const IDLE_CONNECTIONS: usize = 100;

/// The environment of a kube-vip 0.3 manifest with BGP and obsolete Raft settings.
const OLD_ENVIRONMENT: &[(&str, &str)] = &[
    ("vip_arp", "false"),
    ("vip_interface", "lo"),
    ("vip_cidr", "32"),
    ("vip_startleader", "false"),
    ("vip_addpeerstolb", "true"),
    ("vip_localpeer", "n1:10.77.0.11:10000"),
    ("bgp_enable", "true"),
    ("bgp_routerid", "10.77.0.11"),
    ("bgp_as", "65000"),
    ("bgp_peeraddress", "10.77.0.1"),
    ("bgp_peerpass", ""),
    ("bgp_peeras", "65001"),
    ("lb_enable", "false"),
    ("lb_backendport", "6443"),
    ("lb_bindtovip", "false"),
    ("vip_address", "10.88.0.40"),
    // Added for this test, because a site has no API server to check.
    ("control_plane_health_check_address", "off"),
    ("log_format", "json"),
];

/// The arguments repeat the image's entry point, as in the documentation of kube-vip 0.1.
pub(super) fn old_start(site: &mut Site) -> Result<()> {
    let gobgpd = site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let node = site.node(1)?.clone();

    // The manifest runs the binary under kube-vip's name.
    let program = node.file("kube-vip");
    // An earlier attempt may have left the link behind.
    let _ = std::fs::remove_file(&program);
    std::os::unix::fs::symlink(paths::vipcast()?, &program)?;

    let process = node.spawn("old-start", &program, |command| {
        command.args(["/kube-vip", "start"]).env_clear().env("PATH", paths::SYSTEM_PATH);
        command.env("control_socket", socket("old-start", &node)).envs(OLD_ENVIRONMENT.iter().copied());
    })?;

    let best = gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    // Any MED is accepted. The other attributes must be the defaults.
    ensure!(best == external(node_address(1), best.med), "the route is {best:?}");
    node.expect_bound(LO, VIP_ADDRESS)?;
    process.terminate(TIMEOUT)?;

    let output = process.output();
    let warnings = option_warnings(&output)?;

    // kube-vip's own generator wrote these variables, so none may cause a warning.
    ensure!(warnings.is_empty(), "the warnings are {warnings:#?}");
    println!("    figure: announced from {} old variables, {} warnings", OLD_ENVIRONMENT.len(), warnings.len());
    Ok(())
}

/// The lines of a JSON log that concern an option, each as `option: message`.
fn option_warnings(log: &str) -> Result<Vec<String>> {
    let mut warnings = Vec::new();
    for line in log.lines() {
        let line: Value = serde_json::from_str(line).with_context(|| format!("not JSON: {line:?}"))?;
        if line.get("option").is_some() && line.get("message").is_some() {
            warnings.push(format!("{}: {}", line.text_at("/option"), line.text_at("/message")));
        }
    }
    Ok(warnings)
}

/// Returns the body and the status code of the response from the health port.
fn get_health_page(node: &Host, address: &str, path: &str) -> Result<String> {
    let url = format!("http://{address}:{HEALTH_PORT}{path}");
    node.exec("curl", &["-sS", "--max-time", "1", "-w", " %{http_code}", &url])
}

fn open_idle_connections(count: usize) -> Result<Vec<TcpStream>> {
    let mut connections = Vec::new();
    for _ in 0..count {
        connections.push(TcpStream::connect(("127.0.0.1", HEALTH_PORT))?);
    }
    Ok(connections)
}

/// Checks `/healthz` as a kubelet's probe would.
pub(super) fn healthz(site: &mut Site) -> Result<()> {
    let node = site.node(1)?.clone();
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let vipcast = site.vipcast(1, &site.spec(1, &[&bird]).env("health_check_port", HEALTH_PORT))?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;

    // The port is open on every address of the node, and serves no other page.
    for address in ["127.0.0.1", "[::1]", "10.77.0.11"] {
        let output = get_health_page(&node, address, "/healthz")?;
        ensure!(output == HEALTHY_RESPONSE, "/healthz at {address} returned {output:?}");
    }
    let output = get_health_page(&node, "127.0.0.1", "/metrics")?;
    ensure!(output.ends_with(" 404"), "the output is {output:?}");

    // A frozen process fails the probe.
    vipcast.freeze()?;
    ensure!(get_health_page(&node, "127.0.0.1", "/healthz").is_err(), "a frozen process answered");
    vipcast.thaw()?;

    // Idle connections block neither the probe nor the shutdown.
    let idle_connections = node.in_namespace(|| open_idle_connections(IDLE_CONNECTIONS))?;
    let output = get_health_page(&node, "127.0.0.1", "/healthz")?;
    ensure!(output == HEALTHY_RESPONSE, "with {IDLE_CONNECTIONS} idle connections: {output:?}");

    vipcast.terminate(TIMEOUT)?;
    drop(idle_connections);
    bird.wait_gone(PREFIX, None, TIMEOUT)
}
