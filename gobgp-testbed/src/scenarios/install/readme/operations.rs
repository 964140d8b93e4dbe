//! Runs the commands of docs/operate/operations.md on two nodes with two routers, and compares its samples of output.

use anyhow::{Context, Result, ensure};

use super::samples;
use crate::cluster::Cluster;
use crate::heartbeats::{self, Role};
use crate::host::Host;
use crate::lab::node_address;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::paths;
use crate::process::Process;
use crate::site::PREFIX;
use crate::support::control::Control;
use crate::support::markdown::blocks;
use crate::support::services::run_as_admin;
use crate::wait::{self, TIMEOUT};

const PAGE: &str = "docs/operate/operations.md";

pub(in crate::scenarios::install) fn run(cluster: &mut Cluster) -> Result<()> {
    cluster.api(1)?.grant_events()?;
    // The samples show vipcast's default timers, so the routers offer a longer hold time.
    let mut start_router = |kind| cluster.site.router(kind, RouterConfig { hold: 90, ..RouterConfig::new(kind) });
    let bird = start_router(RouterKind::Bird)?;
    let frr = start_router(RouterKind::Frr)?;
    let spec = |number| {
        let spec = cluster.spec(number, &[&bird, &frr])?.without("bgpHoldTimer").without("bgpKeepAliveInterval");
        anyhow::Ok(spec.flag("vipOptions", "*;community=65000:40"))
    };
    let (first, second) = (spec(1)?, spec(2)?);
    let n1 = cluster.site.vipcast(1, &first)?;
    cluster.wait_holder("n1", TIMEOUT)?;
    let n2 = cluster.site.vipcast(2, &second)?;
    heartbeats::wait_ready(&n1, Role::Leader, 1, TIMEOUT)?;
    let node = cluster.site.node(1)?;
    let routes = expect_sample(node, "Advertised routes");

    // The leader would hand over to a node with more sessions.
    for number in [2, 1] {
        frr.shut_down(node_address(number), "CHG-1234")?;
    }
    let status = expect_sample(node, "Node status");
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;

    let report = expect_report(node);
    let offline = expect_sample(node, "Validating in CI");
    let failovers = expect_failovers(cluster, &n2);
    // An outdated sample must not hide the next one.
    routes.and(status).and(report).and(offline).and(failovers)
}

fn command_and_sample(section: &str) -> Result<(String, String)> {
    let command = blocks(PAGE, section, "sh")?.pop().with_context(|| format!("{section:?} has no command"))?;
    Ok((command.trim().to_owned(), blocks(PAGE, section, "text")?.concat()))
}

/// Runs a documented command for the node's process, in an empty directory.
fn run_on(node: &Host, command: &str) -> Result<String> {
    let command = command.trim_start_matches("sudo ").replacen("vipcast", &paths::vipcast()?.display().to_string(), 1);
    let command = command.replace(" docs/", concat!(" ", env!("CARGO_MANIFEST_DIR"), "/../docs/"));
    let directory = node.file("operations");
    std::fs::create_dir_all(&directory)?;
    let socket = Control::of(node).socket;
    node.exec("sh", &["-c", &format!("cd {} && {command} --controlSocket {}", directory.display(), socket.display())])
}

fn expect_sample(node: &Host, section: &str) -> Result<()> {
    let (command, sample) = command_and_sample(section)?;
    samples::wait_for(&sample, || run_on(node, &command)).with_context(|| format!("the sample of {section:?}"))
}

fn expect_report(node: &Host) -> Result<()> {
    let (command, sample) = command_and_sample("Reporting a bug")?;
    let output = run_on(node, &command)?;
    println!("{output}");
    ensure!(without_digits(&output) == without_digits(&sample), "`report` prints {output}");
    Ok(())
}

/// n2 takes over from the drained n1, and then crashes.
fn expect_failovers(cluster: &Cluster, n2: &Process) -> Result<()> {
    let control = Control::of(cluster.site.node(1)?);
    control.drain()?;
    control.undrain()?;
    heartbeats::wait_ready(n2, Role::Leader, 1, TIMEOUT)?;
    let (command, sample) = command_and_sample("Past failovers")?;
    // n2 must record its Event before it dies.
    wait_for_messages(cluster, &command, sample.lines().next().context("the sample is empty")?)?;
    n2.kill();
    println!("{}", wait_for_messages(cluster, &command, &sample)?);
    Ok(())
}

/// Waits until the command prints each line of `messages`, and returns its output.
fn wait_for_messages(cluster: &Cluster, command: &str, messages: &str) -> Result<String> {
    wait::until("the documented Events", TIMEOUT, || {
        let output = run_as_admin(cluster, command)?;
        let is_printed = |message| without_digits(&output).contains(&without_digits(message));
        ensure!(messages.lines().all(is_printed), "the Events are {output}");
        Ok(output)
    })
}

/// Terms and times differ between runs.
fn without_digits(text: &str) -> String {
    text.replace(|c: char| c.is_ascii_digit(), "")
}
