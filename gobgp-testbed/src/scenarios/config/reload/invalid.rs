//! Configuration files that cannot be applied, or only in part.

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::node::{NO_OPTIONS, NODE, Node, config_file};
use super::{FIRST_VIP, SECOND_PREFIX, SECOND_VIP, path_with};
use crate::events::event;
use crate::expect::{LO, NetworkChange, wait_paths};
use crate::host::Host;
use crate::lab::node_address;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::site::{PREFIX, Site};
use crate::support::control::MASKED;
use crate::wait::TIMEOUT;

/// Files that cannot be applied leave the running configuration and the session alone.
pub(crate) fn run(site: &mut Site) -> Result<()> {
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let node = Node::start(site, &valid_config())?;
    bird.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;
    let watch = node.watch(RouterKind::Bird);
    wait_fully_applied(&node)?;

    expect_errors_reported(&node)?;
    expect_report_cleared(&node)?;
    expect_reloadable_settings_applied(&node, &bird)?;
    expect_retry_after_conflict(&node, site.node(NODE)?, &bird)?;
    expect_new_selector_refused(&node)?;
    watch.expect_unchanged()
}

fn valid_config() -> String {
    config_file(&[FIRST_VIP], &[(RouterKind::Bird, NO_OPTIONS)])
}

/// Waits until the status reports neither a refused file nor a change that needs a restart.
fn wait_fully_applied(node: &Node) -> Result<()> {
    node.wait_status_field("/configuration", &json!({"since": MASKED, "refused": null, "needs_restart": []}))
}

/// Sends SIGHUP without changing the file, and waits for this log event.
fn sighup_and_wait(node: &Node, event_name: &'static str) -> Result<()> {
    let mark = node.vipcast.log().mark();
    node.sighup()?;
    node.vipcast.wait_log_since(mark, &event(event_name), TIMEOUT).map(drop)
}

/// The log and the status report an invalid file, and each error names it.
fn expect_errors_reported(node: &Node) -> Result<()> {
    let mark = node.vipcast.log().mark();
    // Both the address and the MED are invalid.
    node.config.write(config_file(&["10.88.0.300"], &[(RouterKind::Bird, "med: many")]))?;
    // The log line must have a count of the errors, whatever its value.
    node.vipcast.wait_log_since(mark, &event("reload_failed").field_has("count", ""), TIMEOUT)?;

    let errors_field = node.status_field("/configuration/refused/mistakes")?;
    let errors = errors_field.as_array().context("no list")?;
    ensure!(!errors.is_empty(), "no error is reported");
    for error in errors {
        let text = error.as_str().unwrap_or_default();
        println!("    reported: {text}");
        ensure!(text.contains("vipcast.yaml"), "{text:?} does not name the file");
    }
    node.control.wait_finding_instead_of("config_rejected", "provider_failing")?;

    // SIGHUP reads the file again, and the text status reports the failure too.
    sighup_and_wait(node, "reload_still_invalid")?;
    let status = node.control.run(&["status"])?.out;
    ensure!(status.contains("reload failed") && status.contains("keeping the configuration"), "the status is {status}");
    Ok(())
}

/// Restoring the file clears the report. SIGHUP then has nothing to do.
fn expect_report_cleared(node: &Node) -> Result<()> {
    node.config.write(valid_config())?;
    wait_fully_applied(node)?;
    sighup_and_wait(node, "reload_unchanged")
}

/// Reloadable settings apply immediately, whether or not another change in the file needs a restart.
fn expect_reloadable_settings_applied(node: &Node, bird: &Router) -> Result<()> {
    // The flag `--interface` takes precedence over the file, so the interface does not change.
    let with_community = config_file(&[FIRST_VIP], &[(RouterKind::Bird, "communities: [\"65000:9\"]")]);
    node.config.write(format!("{with_community}interface: dummy7\n"))?;
    wait_paths(bird, PREFIX, &[path_with(&["65000:9"], None)])?;
    node.wait_status_field("/configuration/needs_restart", &json!([]))?;

    // The port does change, and needs a restart.
    node.config.write(format!("{}apiPort: 7443\n", valid_config()))?;
    wait_paths(bird, PREFIX, &[path_with(&[], None)])?;
    node.wait_status_field("/configuration/needs_restart", &json!(["--port (port)"]))
}

/// A new VIP conflicts with an address of the host. Once that is removed, the reload succeeds without a file change.
fn expect_retry_after_conflict(node: &Node, host: &Host, bird: &Router) -> Result<()> {
    let conflict = NetworkChange::address(host, &format!("{SECOND_VIP}/24"), LO)?;
    let mark = node.vipcast.log().mark();
    node.config.write(config_file(&[FIRST_VIP, SECOND_VIP], &[(RouterKind::Bird, NO_OPTIONS)]))?;
    node.vipcast.wait_log_since(mark, &event("reload_invalid").field_has("mistake", SECOND_VIP), TIMEOUT)?;

    drop(conflict);
    bird.wait_best(SECOND_PREFIX, node_address(NODE), TIMEOUT)?;
    wait_fully_applied(node)
}

/// This process started without a selector and does not watch its Node's labels, so adding one needs a restart.
fn expect_new_selector_refused(node: &Node) -> Result<()> {
    let mark = node.vipcast.log().mark();
    let label_override = "overrides: [{nodeSelector: {rack: a}, bgp: {localAS: 65001}}]\n";
    node.config.write(format!("{}{label_override}", valid_config()))?;
    let refusal = event("reload_invalid").mentions("overrides").mentions("restart");
    node.vipcast.wait_log_since(mark, &refusal, TIMEOUT).map(drop)
}
