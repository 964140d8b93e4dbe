//! Runs the procedures of docs/operate/changes.md on a kubeadm node.

use anyhow::{Context, Result, bail, ensure};

use super::machines::blocks;
use crate::parts::node::Node;
use crate::support::markdown;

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

/// The first `vipcast install` command of a section.
pub(super) fn command(page: &str, section: &str) -> Result<String> {
    let block = blocks(page, section, "sh")?.into_iter().find(|block| block.contains("sudo vipcast install"));
    Ok(block.with_context(|| format!("{section:?} of {page} does not install"))?.trim().to_owned())
}

/// Changes the static pod with the documented command, and returns its output.
pub(super) fn install(node: &Node, options: &str) -> Result<String> {
    let command = command(CHANGES, STATIC_PODS)?.replace("OPTIONS", options);
    expect_exit(node, &format!("{command} --yes"), 0, "installed /etc/kubernetes/manifests/")
}

/// Rolls the static pod back as a page does.
pub(super) fn roll_back(node: &Node, page: &str) -> Result<()> {
    let command = markdown::way_back(page, STATIC_PODS)?;
    expect_exit(node, &format!("{command} --yes"), 0, "rolled back").map(drop)
}

/// Runs a command, which must print `text` and exit with `code`. Returns its output.
pub(super) fn expect_exit(node: &Node, command: &str, code: u8, text: &str) -> Result<String> {
    let output = node.run(&format!("set +e; ({command}) 2>&1; echo \"exit code $?\""))?;
    println!("$ {command}\n{output}");
    let is_expected = output.contains(text) && output.ends_with(&format!("exit code {code}\n"));
    ensure!(is_expected, "expected {text:?} and the exit code {code} from {command}, but got:\n{output}");
    Ok(output)
}

/// Runs `command` at a terminal, at which the user types `line` and Enter. It must have no single quotes.
pub(super) fn at_terminal(line: &str, command: &str) -> String {
    typing(line, &format!("script -qec '{command}' /dev/null"))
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

/// Runs `commands` and their scripts with a stand-in for `program`. In its shell code, `$real` is the real program.
pub(super) fn with_stand_in(program: &str, code: &str, commands: &str) -> String {
    format!(
        r#"real=$(command -v {program}); export real
        directory=$(mktemp -d -p "$HOME")
        printf '#!/bin/sh\n%s\n' '{code}' >"$directory/{program}"
        chmod +x "$directory/{program}"
        PATH=$directory:$PATH
        {commands}"#
    )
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
