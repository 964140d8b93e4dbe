//! A command as the health check, with each election and without one.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::fixture::CHECK_ADDRESS;
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::{management_address, node_address, node_numbers};
use crate::outcome::SetupFailed;
use crate::parts::etcd::Etcd;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::vipcast::{VipcastSpec, socket};
use crate::paths;
use crate::site::{PREFIX, Site, step};
use crate::wait::{self, TIMEOUT};

/// An argument of the command, which no log line may show.
const SECRET: &str = "hunter2hunter2";
const PASS: &str = "exit 0";
const FAIL: &str = "echo wrong password $1; exit 3";
/// Records its process ID, and ignores SIGTERM.
const HANG: &str = "trap '' TERM; echo $$ >>$0.pids; sleep 600";
/// Hangs in a process group of its own, which outlives the command. Records the ID of that group's leader.
const HANG_UNDER_TIMEOUT: &str = "timeout 2 sleep 600 & echo $! >>$0.orphans; wait";
/// The value of `--log` for the debug level.
const DEBUG: i8 = -4;

pub(super) fn without_kubernetes(site: &mut Site) -> Result<()> {
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let member_hosts = site.lab.nodes.iter().cloned().zip(node_numbers().map(management_address)).collect();
    let etcd = Etcd::start(member_hosts)?;
    etcd.wait_healthy(TIMEOUT * 2).context(SetupFailed)?;

    let anycast: Vec<_> = node_numbers().map(|number| site.spec(number, &[&bird])).collect();
    let in_etcd = anycast.iter().map(|spec| spec.clone().etcd_election(&etcd)).collect();
    let members = node_numbers().zip(&anycast).map(|(number, spec)| spec.clone().member_election(number)).collect();
    for (name, specs) in [("anycast", anycast), ("etcd", in_etcd), ("members", members)] {
        step(name, || follow_command(site, &bird, specs))?;
    }
    step("as PID 1", || reap_orphans(site, &bird))?;
    etcd.remove()
}

/// In a PID namespace of its own, vipcast reaps what its commands leave behind, and still gets their exit statuses.
fn reap_orphans(site: &Site, router: &Router) -> Result<()> {
    let node = site.node(1)?;
    set_script(site, 1, HANG_UNDER_TIMEOUT)?;
    let spec = site
        .spec(1, &[router])
        .without(CHECK_ADDRESS)
        .flag("controlPlaneHealthCheckCommand", format!("/bin/sh {}", node.file("check.sh").display()))
        .flag("controlPlaneHealthCheckPeriodSeconds", 1)
        .flag("controlSocket", socket("init", node).display());
    let vipcast = paths::vipcast()?;
    let container = node.spawn("init", Path::new("unshare"), |command| {
        command.args(["--pid", "--kill-child", "--mount-proc"]).arg(&vipcast).args(spec.args());
        command.env_clear().env("PATH", paths::SYSTEM_PATH);
    })?;
    container.wait_log(&event("unhealthy").field_has("reason", "timed out after 1s"), TIMEOUT)?;

    let processes = format!("/proc/{}/root/proc", container.pid());
    ensure!(fs::read_to_string(format!("{processes}/1/comm"))? == "vipcast\n", "vipcast is not PID 1");
    let orphans = fs::read_to_string(node.file("check.sh.orphans"))?;
    ensure!(!orphans.is_empty(), "the command has left no process");
    wait::until("the orphans to be reaped", TIMEOUT, || {
        let remaining: Vec<&str> = orphans.lines().filter(|pid| Path::new(&processes).join(pid).exists()).collect();
        ensure!(remaining.is_empty(), "these processes remain: {remaining:?}");
        Ok(())
    })?;

    set_script(site, 1, PASS)?;
    wait_only_path(router, 1)?;
    // `unshare` passes on the exit status, but no signal.
    set_script(site, 1, "rm $0; kill $PPID")?;
    let status = container.wait_exit(TIMEOUT)?;
    ensure!(status.success(), "vipcast ended with {status}");
    Ok(())
}

pub(super) fn with_lease(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let specs = node_numbers().map(|number| cluster.spec(number, &[&bird])).collect::<Result<_>>()?;
    follow_command(&mut cluster.site, &bird, specs)
}

/// Only n1 passes at first, and then only n2, like the primary of a database. n1's command hangs from then on.
fn follow_command(site: &mut Site, router: &Router, specs: Vec<VipcastSpec>) -> Result<()> {
    let mut nodes = Vec::new();
    for (number, spec) in node_numbers().zip(specs) {
        set_script(site, number, if number == 1 { PASS } else { FAIL })?;
        let script = site.node(number)?.file("check.sh");
        let spec = spec
            .without(CHECK_ADDRESS)
            .flag("controlPlaneHealthCheckCommand", format!("/bin/sh {} {SECRET}", script.display()))
            .flag("controlPlaneHealthCheckPeriodSeconds", 1)
            .flag("log", DEBUG);
        nodes.push(site.vipcast(number, &spec)?);
    }
    let first = nodes.first().context("there is no node")?;
    let last = nodes.last().context("there is no node")?;
    wait_only_path(router, 1)?;
    last.wait_log(&event("unhealthy").field_has("reason", "exit status: 3"), TIMEOUT)?;
    last.wait_log(&event("health_command_output").level("DEBUG").field_has("output", "wrong password ***"), TIMEOUT)?;

    set_script(site, 1, HANG)?;
    set_script(site, 2, PASS)?;
    first.wait_log(&event("unhealthy").field_has("reason", "timed out after 1s"), TIMEOUT)?;
    wait_only_path(router, 2)?;

    for vipcast in &nodes {
        vipcast.terminate(TIMEOUT)?;
        ensure!(!vipcast.output().contains(SECRET), "the log shows the command's argument");
    }
    let pids = fs::read_to_string(site.node(1)?.file("check.sh.pids"))?;
    wait::until("every hung command to be killed", TIMEOUT, || {
        let running: Vec<&str> = pids.lines().filter(|pid| is_running(pid)).collect();
        ensure!(running.is_empty(), "these processes remain: {running:?}");
        Ok(())
    })?;
    router.wait_gone(PREFIX, None, TIMEOUT).map(drop)
}

/// Replaces a node's script atomically, because an empty one would pass.
fn set_script(site: &Site, number: u8, script: &str) -> Result<()> {
    let host = site.node(number)?;
    fs::write(host.file("check.new"), script)?;
    Ok(fs::rename(host.file("check.new"), host.file("check.sh"))?)
}

fn wait_only_path(router: &Router, number: u8) -> Result<()> {
    wait::until(&format!("only n{number} to advertise"), TIMEOUT * 2, || {
        let next_hops: Vec<_> = router.paths(PREFIX)?.iter().map(|path| path.next_hop).collect();
        ensure!(next_hops == [node_address(number)], "the next hops are {next_hops:?}");
        Ok(())
    })
}

/// A zombie has no command line.
fn is_running(pid: &str) -> bool {
    fs::read(Path::new("/proc").join(pid).join("cmdline")).is_ok_and(|line| !line.is_empty())
}
