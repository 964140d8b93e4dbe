//! An operator's slips in the procedures of docs/operate/changes.md. None may cost the client a ping.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::{Changes, MANIFEST, SECOND_ROUTER, options, without_loss};
use crate::clock;
use crate::lab::{VIP, node_address};
use crate::parts::kubeadm::POD_TIMEOUT;
use crate::parts::node::Node;
use crate::parts::probe::Probe;
use crate::parts::readme::ROUTER;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::scenarios::install::bootstrap::bgp_examples::usual_config;
use crate::scenarios::install::bootstrap::machines::blocks;
use crate::scenarios::install::bootstrap::procedures::{self, CHANGES, STATIC_PODS};
use crate::scenarios::install::bootstrap::{FIRST_NODE, SECOND_NODE};
use crate::site::{PREFIX, Site, step};
use crate::wait::{self, TIMEOUT};

const BACKUP: &str = "/etc/kubernetes/kube-vip.yaml.old";
/// The VIP without its last digit.
const TYPO: &str = "10.88.0.4";
/// The range that the documented filter accepts, and one without the VIP.
const ACCEPTED_RANGE: &str = "10.88.0.0/16";
const WRONG_RANGE: &str = "10.99.0.0/16";
/// Longer than a kubelet takes to stop a pod whose manifest has changed.
const OBSERVATION: Duration = Duration::from_secs(3);

pub(crate) fn run(site: &mut Site) -> Result<()> {
    let old_router = site.router(ROUTER, RouterConfig::new(ROUTER))?;
    let changes = step("a cluster", || Changes::start(site))?;
    let probe = changes.probe(VIP)?;

    step("a lost digit", || lose_a_digit(&changes, &probe))?;
    step("a new router's filter", || without_loss(&probe, || add_filtering_router(site, &changes)))?;
    // The backups name only the old router, so from here on a rollback of both nodes would lose the VIP.
    step("the old router goes", || without_loss(&probe, || retire(site, &old_router)))?;
    step("a rollback after an early stop", || without_loss(&probe, || roll_back_after_stop(&changes)))?;
    step("repeated steps", || without_loss(&probe, || repeat_steps(&changes)))
}

fn peer(router: RouterKind) -> String {
    format!("{}:{}", router.address(), router.asn())
}

fn with_both_routers(address: &str) -> String {
    options(address, &format!("{},{}", peer(ROUTER), peer(SECOND_ROUTER)))
}

/// The manifest and its backup.
fn files(node: &Node) -> Result<String> {
    node.run(&format!("cat {MANIFEST} {BACKUP}"))
}

/// The operator goes through all nodes whatever they print, so the client's pings are judged first.
fn lose_a_digit(changes: &Changes, probe: &Probe) -> Result<()> {
    let commands = procedures::commands(STATIC_PODS, &options(TYPO, &peer(ROUTER)))?;
    let mut outputs = Vec::new();
    without_loss(probe, || {
        for node in changes.in_order()? {
            outputs.push(node.run(&format!("{commands}\ntrue"))?);
        }
        changes.client.exec("ping", &["-c1", "-W5", &VIP.to_string()]).context("the client has lost the VIP").map(drop)
    })?;

    for output in outputs {
        println!("{output}");
        let is_error = |line: &str| line.starts_with("ERROR") && line.contains(&format!("endpoint {VIP}"));
        let is_explained = output.lines().any(is_error) && output.ends_with("step 1 has prepared no change\n");
        ensure!(is_explained, "the procedure has stopped for another reason: {output}");
    }
    Ok(())
}

/// Every node passes. Only the page's command on the router tells a wrong filter from a correct one.
fn add_filtering_router(site: &mut Site, changes: &Changes) -> Result<()> {
    let text = usual_config(SECOND_ROUTER)?.replace("65001", &SECOND_ROUTER.asn().to_string());
    let text = text.replace(ACCEPTED_RANGE, WRONG_RANGE);
    let router = site.router(SECOND_ROUTER, RouterConfig { text: Some(text), ..RouterConfig::new(SECOND_ROUTER) })?;
    // Other tools write the image in quotes, which are not part of its name.
    changes.first.run(&format!(r#"sed -i 's/image: \(.*\)/image: "\1"/' {MANIFEST}"#))?;
    changes.change_all(&with_both_routers(&VIP.to_string()))?;
    for number in [FIRST_NODE, SECOND_NODE] {
        router.wait_established(node_address(number), TIMEOUT)?;
    }
    wait::holds("the router lacking the route", OBSERVATION, || {
        ensure!(!shows_route(&router)?, "the command shows one");
        Ok(())
    })?;

    let permit = format!("ip prefix-list VIPS permit {ACCEPTED_RANGE} ge 32");
    router.configure_bgpd(&["configure terminal", &permit, "end", "clear bgp * soft in"])?;
    wait::until("the command to show the route", TIMEOUT, || {
        ensure!(shows_route(&router)?, "it shows none");
        Ok(())
    })
}

/// The blocks that replace a router, with the VIP: the commands for FRR and BIRD, and the client's request.
fn replacement_blocks() -> Result<[String; 2]> {
    let [routes, request] = &blocks(CHANGES, "Routers", "sh")?[..] else { bail!("expected two blocks") };
    Ok([routes, request].map(|block| block.replace("VIP", &VIP.to_string())))
}

/// Runs the page's command for this router. A shell function points the program at the router's socket.
fn shows_route(router: &Router) -> Result<bool> {
    let host = router.host();
    let (program, socket) = if router.kind() == RouterKind::Frr {
        ("vtysh", format!("--vty_socket {}", host.file("frr").display()))
    } else {
        ("birdc", format!("-s {}", host.file("bird.ctl").display()))
    };
    let [routes, _] = replacement_blocks()?;
    let command = routes.lines().find(|line| line.contains(program)).context("the page has no such command")?;
    let script = format!("sudo() {{ shift; {program} {socket} \"$@\" 2>&1 || true; }}\n{command}");
    let output = host.exec("sh", &["-c", &script])?;
    if output.contains(PREFIX) {
        return Ok(true);
    }
    ensure!(output.trim().is_empty() || output.contains("Network not"), "{program} has printed {output}");
    Ok(false)
}

/// Moves the client to the new router, and stops the old one.
fn retire(site: &Site, old_router: &Router) -> Result<()> {
    ensure!(shows_route(old_router)?, "BIRD's command does not show the route");
    site.lab.client_via(SECOND_ROUTER.number())?;
    old_router.stop()?;
    let [_, request] = replacement_blocks()?;
    let response = site.lab.client.exec("sh", &["-c", &request])?;
    ensure!(response == "ok", "the client has received {response}");
    Ok(())
}

/// Step 1 stops at an invalid option, and step 2 at a missing password. The rollback must then ask, and Enter
/// must leave the pod alone.
fn roll_back_after_stop(changes: &Changes) -> Result<()> {
    let without_password = format!("{}:x", peer(SECOND_ROUTER));
    let password_file = format!("bgp-{}': No such file", SECOND_ROUTER.address());
    let stops = [
        ("OPTIONS".to_owned(), "step 1 has prepared no change"),
        (options(&VIP.to_string(), &without_password), password_file.as_str()),
    ];
    for node in changes.in_order()? {
        let before = files(node)?;
        for (options, reason) in &stops {
            let output = procedures::expect_stop(node, &procedures::commands(STATIC_PODS, options)?)?;
            ensure!(output.contains(reason), "the procedure has stopped for another reason: {output}");
            // Whether `cp` fails after an answer other than yes depends on its version.
            let output = node.run(&procedures::typing("", &format!("set +e; {}true", procedures::rollback()?)))?;
            let is_explained = output.starts_with("the pod is not from your last") && output.contains("bgp_peers");
            ensure!(is_explained, "the rollback has printed {output}");
            ensure!(files(node)? == before, "the manifest or its backup has changed");
        }
    }
    Ok(())
}

/// The steps end at once and keep the backup, so that the rollback still undoes the change.
fn repeat_steps(changes: &Changes) -> Result<()> {
    let commands = procedures::commands(STATIC_PODS, &with_both_routers(&VIP.to_string()))?;
    let [follower, leader] = changes.in_order()?;
    for node in [follower, leader] {
        let before = files(node)?;
        let started = clock::now();
        // Neither another procedure's file nor `noclobber` may matter.
        let output = procedures::expect_stop(node, &format!("echo stale >new.yaml; set -C\n{commands}"))?;
        ensure!(output.ends_with("nothing changes\nstep 1 has prepared no change\n"), "the output is {output}");
        ensure!(clock::since(started) < POD_TIMEOUT, "the steps have waited for a new pod");
        ensure!(files(node)? == before, "the manifest or its backup has changed");
    }

    let backup = follower.run(&format!("cat {BACKUP}"))?;
    let installed = follower.run(&format!("cat {MANIFEST}"))?;
    follower.run(&procedures::rollback()?)?;
    ensure!(follower.run(&format!("cat {MANIFEST}"))? == backup, "the rollback has not restored the backup");

    // After a later attempt that has stopped, the operator can still confirm the rollback.
    follower.write(MANIFEST, installed.trim_end())?;
    procedures::expect_stop(follower, &procedures::commands(STATIC_PODS, "OPTIONS")?)?;
    follower.run(&procedures::typing("y", &format!("set +e; {}", procedures::rollback()?)))?;
    ensure!(follower.run(&format!("cat {MANIFEST}"))? == backup, "the confirmed rollback has not restored the backup");
    wait::until("the pod without the new router", POD_TIMEOUT, || {
        let status = follower.run("vipcast status --json")?;
        ensure!(!status.contains(&format!("{}:179", SECOND_ROUTER.address())), "the status is {status}");
        Ok(())
    })
}
