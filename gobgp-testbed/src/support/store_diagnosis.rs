//! Assertions on how `vipcast check` and `vipcast status` explain a failing lease store.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::control::Control;
use super::preflight::{Verdict, inspect};
use crate::host::Host;
use crate::json::Lookup as _;
use crate::parts::vipcast::VipcastSpec;
use crate::wait::{self, TIMEOUT};

/// The name of the lease in the output of `check` and `status`.
pub(crate) const LEASE_CHECK: &str = "lease kube-system/plndr-cp-lock";

/// Fails unless the check `name` of `vipcast check` has this verdict, and a text that contains `fragment`.
pub(crate) fn expect_check(
    node: &Host,
    spec: &VipcastSpec,
    name: &str,
    verdict: Verdict,
    fragment: &str,
) -> Result<()> {
    let findings = inspect(node, spec)?.checks;
    let is_expected =
        findings.get(name).is_some_and(|finding| finding.verdict == verdict && finding.text.contains(fragment));
    ensure!(is_expected, "expected {name} to be {verdict:?} with {fragment:?}: {findings:#?}");
    Ok(())
}

/// Waits until the status explains the node's health with all `fragments`. `started` precedes the start of vipcast.
pub(crate) fn wait_reason(node: &Host, started: Duration, fragments: &[&str]) -> Result<()> {
    wait::until(&format!("the status of {} to report {fragments:?}", node.name()), TIMEOUT * 2, || {
        let status = Control::of(node).status(started)?;
        let reason = status.text_at("/fitness/reason");
        ensure!(fragments.iter().all(|fragment| reason.contains(fragment)), "the reason is {reason:?}");
        Ok(())
    })
}
