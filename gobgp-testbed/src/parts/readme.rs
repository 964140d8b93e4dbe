//! The install commands of README.md and docs/configure/bgp.md, selected by their flags and adapted to the testbed's
//! network.

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context, Result};

use super::router::RouterKind;
use crate::lab::Net;

/// The router that the adapted commands peer with. It is also the client's gateway, and has no BFD.
pub const ROUTER: RouterKind = RouterKind::Bird;

/// The host number at which the documented pools start.
pub const FIRST_POOL_HOST: u8 = 200;

/// The option with which the documented commands enable BFD.
const BFD_OPTION: &str = " --bgpPeerOptions '*;bfd'";

/// Omits BFD from a documented command, as the guide advises for a router without it.
#[must_use]
pub fn without_bfd(command: &str) -> String {
    command.replace(BFD_OPTION, "")
}

/// Moves the documented pools for ARP, and the addresses in them, into the lab's LAN.
#[must_use]
pub fn adapt_range(text: &str) -> String {
    // Their host numbers all start with the digit 2.
    let text = text.replace("192.168.0.2", &Net::Data.v4(2).to_string());
    text.replace("2001:db8::2", &Net::Data.v6(2).to_string())
}

/// Reads a file, given its path from the repository root.
///
/// # Errors
/// If the file cannot be read.
pub fn repository_file(name: &str) -> Result<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name);
    fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))
}

/// The text of the pages with the shortest installations.
///
/// # Errors
/// If a page cannot be read.
pub fn install_pages() -> Result<String> {
    Ok(repository_file("README.md")? + &repository_file("docs/configure/bgp.md")?)
}

/// The first `vipcast manifest` command that has all these arguments, with `vip` as the control-plane VIP.
/// `vipcast install` counts as `manifest pod`.
///
/// # Errors
/// If the pages have no such command.
pub fn manifest_command(arguments: &[&str], vip: IpAddr) -> Result<String> {
    find_and_adapt_command(&install_pages()?, arguments, vip)
        .with_context(|| format!("the install pages have no `vipcast manifest` command with {arguments:?}"))
}

/// The options of the README's static pod for BGP, as they are printed.
///
/// # Errors
/// If the README has no such command.
pub fn bgp_pod_options() -> Result<String> {
    let command = find_command(&repository_file("README.md")?, &["pod", "--bgp"]);
    let command = command.context("the README has no static pod for BGP")?;
    Ok(command.trim_start_matches("sudo vipcast install ").to_owned())
}

/// The first `vipcast manifest` command in `text` that has all `arguments`, on one line.
fn find_command(text: &str, arguments: &[&str]) -> Option<String> {
    let text = text.replace("\\\n", " ").replace("&&\n", "&& ").replace("|\n", "| ");
    text.lines().find(|line| is_manifest_command_with(line, arguments)).map(str::to_owned)
}

/// Like [`find_command`], but adapts the values of the command's flags.
fn find_and_adapt_command(text: &str, arguments: &[&str], vip: IpAddr) -> Option<String> {
    let command = without_bfd(&find_command(text, arguments)?);

    let mut adapted_tokens = Vec::new();
    let mut previous = "";
    for token in command.split_whitespace() {
        adapted_tokens.push(adapt_value(previous, token, vip));
        previous = token;
    }
    Some(adapted_tokens.join(" "))
}

fn is_manifest_command_with(line: &str, arguments: &[&str]) -> bool {
    let line = line.replace("sudo vipcast install", "vipcast manifest pod");
    let tokens: Vec<&str> = line.split_whitespace().collect();
    tokens.starts_with(&["vipcast", "manifest"]) && arguments.iter().all(|argument| tokens.contains(argument))
}

/// Replaces the value of a flag that depends on the network. Any other token stays as it is.
fn adapt_value(flag: &str, value: &str, vip: IpAddr) -> String {
    match flag {
        "--vip" | "--address" => vip.to_string(),
        // The loopback interface exists everywhere, while the name of a LAN interface is only an example.
        "--interface" if value != "lo" => Net::Data.device().to_owned(),
        "--bgppeers" => format!("{}:{}", ROUTER.address(), ROUTER.asn()),
        "--addressRange" => adapt_range(value),
        _ => value.to_owned(),
    }
}
