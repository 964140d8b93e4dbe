//! Runs the procedures of docs/operate/changes.md on a kubeadm node.

use anyhow::{Context, Result, bail, ensure};

use super::machines::blocks;
use crate::parts::node::Node;

pub(super) const CHANGES: &str = "docs/operate/changes.md";
pub(super) const STATIC_PODS: &str = "Static pods";
/// The line break tells this title from a longer one.
pub(super) const SERVICES: &str = "Services\n";
/// The router of the manual's examples.
pub(super) const EXAMPLE_ROUTER: &str = "10.77.0.1";

/// Both steps of a procedure with these options. As in a terminal, the second runs even if the first has failed.
pub(super) fn commands(procedure: &str, options: &str) -> Result<String> {
    let [prepare, apply, ..] = &blocks(CHANGES, procedure, "sh")?[..] else { bail!("expected two steps") };
    ensure!(prepare.trim_start().starts_with("set -- OPTIONS\n"), "the first line has no place for the options");
    Ok(format!("set +e; exec 2>&1\n{}\n{apply}", prepare.replace("OPTIONS", options)))
}

/// The block that rolls a static pod back.
pub(super) fn rollback() -> Result<String> {
    let [_, _, rollback] = &blocks(CHANGES, STATIC_PODS, "sh")?[..] else { bail!("expected three blocks") };
    Ok(rollback.clone())
}

/// Runs commands that must fail, and returns their output. Unlike an error, that does not quote the commands.
pub(super) fn expect_stop(node: &Node, commands: &str) -> Result<String> {
    node.run(&format!("! (\n{commands}\n) 2>&1")).context("the commands have not stopped")
}

/// Follows a procedure with these options, and returns its output.
pub(super) fn follow(node: &Node, procedure: &str, options: &str) -> Result<String> {
    node.run(&commands(procedure, options)?)
}

/// Runs `commands` as if the user typed `line` and Enter.
pub(super) fn typing(line: &str, commands: &str) -> String {
    format!("printf '%s\\n' '{line}' | {{\n{commands}\n}}")
}

/// The blocks of the section on passwords.
pub(super) struct PasswordBlocks {
    pub store_on_node: String,
    pub store_in_secret: String,
    pub wait_for_pods: String,
}

impl PasswordBlocks {
    pub(super) fn read() -> Result<Self> {
        let blocks = <[String; 3]>::try_from(blocks(CHANGES, "Passwords", "sh")?);
        let Ok([store_on_node, store_in_secret, wait_for_pods]) = blocks else { bail!("expected three blocks") };
        Ok(Self { store_on_node, store_in_secret, wait_for_pods })
    }
}

/// Stores a router's password for the node's static pod.
pub(super) fn store_password(node: &Node, router: &str, password: &str) -> Result<()> {
    let store = PasswordBlocks::read()?.store_on_node.replace(EXAMPLE_ROUTER, router);
    node.run(&typing(password, &store)).map(drop)
}
