//! Reads the parts of a node's `vipcast status --json` that concern failover.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::host::Host;
use crate::json::Lookup as _;
use crate::support::control::Control;
use crate::wait::{self, TIMEOUT};

/// Fails unless all of a node's BGP sessions are up.
pub(crate) fn expect_sessions_established(node: &Host) -> Result<()> {
    let peers = status_field(node, "/peers")?;
    let sessions = peers.as_array().with_context(|| format!("{} reports no list of peers: {peers}", node.name()))?;
    let are_up = sessions.iter().all(|peer| peer.text_at("/state") == "Established");
    ensure!(are_up, "{} has a session that is down: {peers}", node.name());
    Ok(())
}

/// The value at a JSON pointer in a node's `vipcast status --json`.
pub(crate) fn status_field(node: &Host, pointer: &str) -> Result<Value> {
    let output = Control::of(node).run(&["status", "--json"])?;
    let document: Value = serde_json::from_str(&output.out)?;
    document.pointer(pointer).cloned().with_context(|| format!("no {pointer} in {document:#}"))
}

/// Waits until a field of the `failover` object in a node's status has this value. Returns that object.
pub(crate) fn wait_failover_field(node: &Host, key: &str, expected: impl Into<Value>) -> Result<Value> {
    let expected = expected.into();
    wait::until(&format!("failover.{key} on {} to be {expected}", node.name()), TIMEOUT, || {
        let failover = status_field(node, "/failover")?;
        ensure!(failover.get(key) == Some(&expected), "{failover}");
        Ok(failover)
    })
}
