//! Logs the results of kernel jobs without flooding the log.

use std::collections::BTreeMap;

use super::job::Operation;
use crate::base::observed::BindFailure;
use crate::base::vip::Vip;

/// Logs new failures.
pub(super) fn log_failures(
    operation: Operation,
    before: &BTreeMap<Vip, BindFailure>,
    failures: &BTreeMap<Vip, BindFailure>,
) {
    let new_failures: Vec<_> = failures.iter().filter(|(vip, error)| before.get(vip) != Some(error)).collect();
    for (vip, failure) in new_failures.iter().take(ChangeLog::MAX_LINES) {
        tracing::error!(%vip, reason = failure.text, event = "address_change_failed", "failed to {operation} the address; retrying");
    }
    if new_failures.len() > ChangeLog::MAX_LINES {
        tracing::error!(
            count = new_failures.len() - ChangeLog::MAX_LINES,
            event = "address_change_failed",
            "failed to {operation} addresses; retrying"
        );
    }
}

/// Logs one line per VIP up to a limit, then a count.
pub(super) struct ChangeLog {
    operation: Operation,
    count: usize,
}

impl ChangeLog {
    const MAX_LINES: usize = 50;

    pub(super) const fn new(operation: Operation) -> Self {
        Self { operation, count: 0 }
    }

    pub(super) fn record(&mut self, is_changed: bool, vip: Vip) {
        self.count += usize::from(is_changed);
        if is_changed && self.count <= Self::MAX_LINES {
            self.log(Some(vip), None);
        }
    }

    pub(super) fn finish(self) {
        if self.count > Self::MAX_LINES {
            self.log(None, Some(self.count - Self::MAX_LINES));
        }
    }

    fn log(&self, vip: Option<Vip>, count: Option<usize>) {
        let vip = vip.map(tracing::field::display);
        match self.operation {
            Operation::Bind | Operation::Share(_) | Operation::Renew => {
                tracing::info!(vip, count, event = "address_bound", "address bound")
            }
            Operation::Unbind => tracing::info!(vip, count, event = "address_unbound", "address unbound"),
            Operation::Check => {
                tracing::info!(vip, count, event = "address_leftover", "found an address from a previous run")
            }
        }
    }
}
