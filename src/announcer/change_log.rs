//! Logs the results of kernel jobs without flooding the log.

use std::collections::BTreeSet;

use super::operation::{FinishedJob, Operation};
use vipcast_base::keyed::Map;
use vipcast_base::observed::BindFailure;
use vipcast_base::vip::Vip;
use vipcast_host::net::ANCHOR;

/// The number of VIPs that get a line of their own. The others are counted.
const MAX_LINES: usize = 50;

/// Logs the failures that are new after a job for `vips`. Any other VIP has one because the job has blocked its bind.
pub(super) fn log_failures(
    operation: Operation,
    vips: &BTreeSet<Vip>,
    before: &Map<Vip, BindFailure>,
    failures: &Map<Vip, BindFailure>,
) {
    let mut new_failures = Vec::new();
    for change in failures.changes_since(before) {
        if let Some(failure) = change.new {
            new_failures.push((change.key, failure));
        }
    }
    let operation_of = |vip| if vips.contains(vip) { operation } else { Operation::Bind };
    for (vip, failure) in new_failures.iter().take(MAX_LINES) {
        let operation = operation_of(*vip);
        tracing::error!(
            %vip,
            reason = failure.to_string(),
            event = "address_change_failed",
            "failed to {operation} the address; retrying"
        );
    }
    if let Some((vip, _)) = new_failures.get(MAX_LINES) {
        let operation = operation_of(*vip);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operation::JobError;
    use vipcast_runtime::captured_log::CapturedLog;

    fn vip(last: u8) -> Vip {
        Vip::new([192, 0, 2, last].into())
    }

    #[test]
    fn only_the_addresses_that_a_job_has_changed_are_logged() {
        for (operation, event) in [
            (Operation::Bind, "address_bound"),
            (Operation::Unbind, "address_unbound"),
            (Operation::Retain, "address_retained"),
            (Operation::Check, "address_leftover"),
        ] {
            let log = CapturedLog::start();
            let outcomes = vec![Ok(true), Ok(true), Ok(false), Err(JobError::Refused(BindFailure::local("bind")))];
            log_changes(&FinishedJob { operation, vips: vec![Vip::new(ANCHOR), vip(1), vip(2), vip(3)], outcomes });
            assert_eq!(log.values(event, "vip"), ["192.0.2.1/32"]);
        }
    }

    #[test]
    fn a_failure_is_logged_once_and_a_flood_is_counted() {
        let log = CapturedLog::start();
        let failures = |count| (0..count).map(|last| (vip(last), BindFailure::local("bind"))).collect();
        log_failures(Operation::Unbind, &[vip(0)].into(), &failures(1), &failures(2));
        assert_eq!(log.values("address_change_failed", "vip"), ["192.0.2.1/32"]);
        assert_eq!(log.values("address_change_failed", "message"), ["failed to bind the address; retrying"]);
        log_failures(Operation::Bind, &(0..200).map(vip).collect(), &failures(2), &failures(200));
        assert_eq!(log.values("address_change_failed", "level"), ["ERROR"; 1 + MAX_LINES + 1]);
    }
}
