//! An operator's slips in the procedures of docs/operate/changes.md. None may cost the client a ping.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::{Changes, MANIFEST, SECOND_ROUTER, peer, without_loss};
use crate::lab::{VIP, node_address};
use crate::parts::node::Node;
use crate::parts::probe::Probe;
use crate::parts::readme::ROUTER;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::scenarios::install::bootstrap::bgp_examples::usual_config;
use crate::scenarios::install::bootstrap::machines::blocks;
use crate::scenarios::install::bootstrap::procedures::{self, CHANGES, expect_exit};
use crate::scenarios::install::bootstrap::{FIRST_NODE, SECOND_NODE};
use crate::site::{PREFIX, Site, step};
use crate::wait::{self, TIMEOUT};

const BACKUP: &str = "/etc/kubernetes/vipcast-backups/previous/kube-vip.yaml";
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
    step("a repeated command", || without_loss(&probe, || repeat_command(&changes)))
}

fn both_routers() -> String {
    format!("--bgppeers {},{}", peer(ROUTER), peer(SECOND_ROUTER))
}

/// The manifest and its backup.
fn files(node: &Node) -> Result<String> {
    node.run(&format!("cat {MANIFEST} {BACKUP}"))
}

/// The operator goes through all nodes whatever they print, so the client's pings are judged first.
fn lose_a_digit(changes: &Changes, probe: &Probe) -> Result<()> {
    let mut outputs = Vec::new();
    without_loss(probe, || {
        for node in changes.in_order()? {
            outputs.push(node.run(&format!("vipcast install --yes --address {TYPO} 2>&1 || echo failed"))?);
        }
        changes.client.exec("ping", &["-c1", "-W5", &VIP.to_string()]).context("the client has lost the VIP").map(drop)
    })?;

    for output in outputs {
        println!("{output}");
        let is_error = |line: &str| line.starts_with("ERROR") && line.contains(&format!("endpoint {VIP}"));
        let is_explained = output.lines().any(is_error) && output.ends_with("failed\n");
        ensure!(is_explained, "the command has stopped for another reason: {output}");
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
    changes.change_all(&both_routers())?;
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

/// One command stops at an invalid option, and one at a missing password. A rollback would then undo the change before
/// them, and must stop even if the operator confirms it.
fn roll_back_after_stop(changes: &Changes) -> Result<()> {
    let without_password = format!("--bgppeers {}:x", peer(SECOND_ROUTER));
    let password_file = format!("bgp-{} does not exist", SECOND_ROUTER.address());
    for node in changes.in_order()? {
        let before = files(node)?;
        for (options, reason) in [("OPTIONS", "unexpected argument"), (&without_password, &password_file)] {
            expect_exit(node, &format!("vipcast install --yes {options}"), 1, reason)?;
            expect_exit(node, "vipcast install --rollback --yes", 1, "a preflight check has failed")?;
            ensure!(files(node)? == before, "the manifest or its backup has changed");
        }
    }
    Ok(())
}

/// A repeat keeps the backup, so that the rollback still undoes the change. Even a forced one leaves a working pod.
fn repeat_command(changes: &Changes) -> Result<()> {
    let [follower, leader] = changes.in_order()?;
    for node in [follower, leader] {
        let before = files(node)?;
        expect_exit(node, &format!("vipcast install --detailed-exitcode {}", both_routers()), 0, "nothing changes")?;
        ensure!(files(node)? == before, "the manifest or its backup has changed");
    }

    let before = files(follower)?;
    let rollback = "vipcast install --rollback --force --timeout 15";
    let removed_router = format!("- bgp_peers: {},{}", peer(ROUTER), peer(SECOND_ROUTER));
    expect_exit(follower, &procedures::at_terminal("", rollback), 1, &removed_router)?;
    expect_exit(follower, &procedures::at_terminal("y", rollback), 1, "passwords are restored")?;
    ensure!(files(follower)? == before, "the manifest or its backup has changed");
    follower.run("vipcast status --ready").map(drop)
}
