//! Tracks the last failed lease request for `vipcast status`.

use std::fmt;

use crate::base::time::Instant;
use crate::integrations::kube::CallError;

/// A lease request, named by its Kubernetes verb.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Get,
    Create,
    Update,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Get => "get",
            Self::Create => "create",
            Self::Update => "update",
        })
    }
}

/// How a request ended. A lost compare-and-swap is not an error.
pub(super) struct Outcome {
    pub(super) operation: Operation,
    pub(super) error: Option<CallError>,
}

/// A failed request from which the election has not recovered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FailedCall {
    at: Instant,
    operation: Operation,
    error: CallError,
}

impl FailedCall {
    /// The failure without its age.
    pub(crate) fn cause(&self) -> String {
        format!("the last {} failed: {}", self.operation, self.error)
    }

    /// The text for `vipcast status`.
    pub(crate) fn describe(&self, now: Instant) -> String {
        format!("last {} failed {} s ago: {}", self.operation, now.saturating_since(self.at).as_secs(), self.error)
    }
}

impl Outcome {
    /// Whether a read was forbidden. `None` for a write, or if the store did not decide.
    pub(super) fn is_read_denied(&self) -> Option<bool> {
        if self.operation != Operation::Get {
            return None;
        }
        match &self.error {
            None => Some(false),
            Some(CallError::Denied(_)) => Some(true),
            // Any other rejection or failure says nothing about the account's permissions.
            Some(CallError::Answer(_) | CallError::Failed(_)) => None,
        }
    }

    /// Updates `last`. A successful read does not clear a failed write: an admission webhook blocks only writes.
    pub(super) fn update_failure(self, at: Instant, last: &mut Option<FailedCall>) {
        let Self { operation, error } = self;
        let has_write_failed = last.as_ref().is_some_and(|last| last.operation != Operation::Get);
        match error {
            Some(error) => *last = Some(FailedCall { at, operation, error }),
            None if operation == Operation::Get && has_write_failed => {}
            None => *last = None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_a_write_clears_a_failed_write() {
        let at = Instant::from_boot(Duration::ZERO);
        let mut last = None;
        for (operation, error, expected) in [
            (Operation::Get, Some("401"), Some("last get failed 2 s ago: 401")),
            (Operation::Get, None, None),
            (Operation::Update, Some("timed out"), Some("last update failed 2 s ago: timed out")),
            (Operation::Get, None, Some("last update failed 2 s ago: timed out")),
            (Operation::Create, None, None),
        ] {
            let error = error.map(|text| CallError::Failed(text.to_owned()));
            Outcome { operation, error }.update_failure(at, &mut last);
            assert_eq!(last.as_ref().map(|last| last.describe(at + Duration::from_secs(2))).as_deref(), expected);
        }
    }
}
