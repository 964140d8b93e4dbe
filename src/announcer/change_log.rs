//! Logs the results of kernel jobs without flooding the log.

use super::operation::{FinishedJob, Operation};
use vipcast_base::keyed::Map;
use vipcast_base::observed::BindFailure;
use vipcast_base::vip::Vip;
use vipcast_host::net::ANCHOR;

/// The number of VIPs that get a line of their own. The others are counted.
const MAX_LINES: usize = 50;

/// Logs new failures.
pub(super) fn log_failures(operation: Operation, before: &Map<Vip, BindFailure>, failures: &Map<Vip, BindFailure>) {
    let mut new_failures = Vec::new();
    for change in failures.changes_since(before) {
        if let Some(failure) = change.new {
            new_failures.push((change.key, failure));
        }
    }
    for (vip, failure) in new_failures.iter().take(MAX_LINES) {
        tracing::error!(
            %vip,
            reason = failure.to_string(),
            event = "address_change_failed",
            "failed to {operation} the address; retrying"
        );
    }
    if new_failures.len() > MAX_LINES {
        tracing::error!(
            count = new_failures.len() - MAX_LINES,
            event = "address_change_failed",
            "failed to {operation} addresses; retrying"
        );
    }
}

/// Logs the addresses that a job has added, retained, removed or found.
pub(super) fn log_changes(job: &FinishedJob) {
    let mut changed_vips = Vec::new();
    for (vip, outcome) in job.vips.iter().zip(&job.outcomes) {
        // The anchor only carries the shared lifetime, and is no VIP of the user's.
        if *outcome == Ok(true) && vip.address() != ANCHOR {
            changed_vips.push(*vip);
        }
    }
    for vip in changed_vips.iter().take(MAX_LINES) {
        log_change(job.operation, Some(*vip), None);
    }
    if changed_vips.len() > MAX_LINES {
        log_change(job.operation, None, Some(changed_vips.len() - MAX_LINES));
    }
}

/// Logs either one `vip`, or the `count` of those that got no line of their own.
fn log_change(operation: Operation, vip: Option<Vip>, count: Option<usize>) {
    let vip = vip.map(tracing::field::display);
    match operation {
        Operation::Bind | Operation::Share(_) | Operation::Renew => {
            tracing::info!(vip, count, event = "address_bound", "address bound");
        }
        // These add and remove nothing.
        Operation::Probe | Operation::Refresh => {}
        Operation::Retain => tracing::info!(
            vip,
            count,
            event = "address_retained",
            "address stays bound for up to 10 minutes, because routers may still use the route of a lost session"
        ),
        Operation::Unbind => tracing::info!(vip, count, event = "address_unbound", "address unbound"),
        Operation::Check => {
            tracing::info!(vip, count, event = "address_leftover", "found an address from a previous run");
        }
    }
}
