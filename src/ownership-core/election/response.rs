//! Classifies the result of a lease request: for the elector, the failure detector, the bootstrap rule and the status.
//! Pure.

use std::fmt;

use super::elector::{Attempt, Input, ReadFailed, WriteError};
use super::record::Record;
use vipcast_base::call::{CallError, Rejection};
use vipcast_base::message::Message;
use vipcast_base::time::Instant;

/// The result of a request.
#[derive(Clone)]
pub struct Response {
    /// When the request was started.
    pub(super) sent: Instant,
    /// The response as the elector needs it.
    pub input: Input,
    pub(super) outcome: Outcome,
}

impl Response {
    pub fn of_read(attempt: Attempt, sent: Instant, result: Result<Option<Record>, CallError>) -> Self {
        let outcome = Outcome { operation: Operation::Get, error: result.as_ref().err().cloned() };
        Self { sent, input: Input::Read { attempt, result: result.map_err(|_| ReadFailed) }, outcome }
    }

    pub fn of_write(attempt: Attempt, sent: Instant, is_creation: bool, result: Result<Record, CallError>) -> Self {
        let error = result.as_ref().err().cloned();
        let result = result.map_err(|error| to_write_error(error, is_creation));

        // A lost compare-and-swap is part of the election, and no error for the status.
        let has_failed = matches!(result, Err(WriteError::Failed(_)));
        let outcome = Outcome {
            operation: if is_creation { Operation::Create } else { Operation::Update },
            error: if has_failed { error } else { None },
        };
        Self { sent, input: Input::Written { attempt, result }, outcome }
    }
}

/// Classifies the error of a create or update request for the elector.
fn to_write_error(error: CallError, is_creation: bool) -> WriteError {
    match error {
        CallError::Rejected(Rejection::Conflict) => WriteError::Conflict,
        CallError::Rejected(Rejection::AlreadyExists) => WriteError::AlreadyExists,
        CallError::Rejected(Rejection::OutcomeUnknown) => WriteError::HedgedConflict,
        // For a creation, "not found" means that the namespace is missing.
        CallError::Rejected(Rejection::NotFound(_)) if !is_creation => WriteError::NotFound,
        CallError::Rejected(rejection) => WriteError::Failed(rejection.to_string()),
        CallError::Unavailable(failure) | CallError::Forbidden(failure) => WriteError::Failed(failure.to_string()),
    }
}

/// A lease request, named by its Kubernetes verb.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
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
#[derive(Clone)]
pub(super) struct Outcome {
    operation: Operation,
    error: Option<CallError>,
}

/// A failed request from which the election has not recovered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedCall {
    at: Instant,
    operation: Operation,
    error: CallError,
}

impl FailedCall {
    /// The failure without its age.
    pub fn cause(&self) -> Message {
        self.error.message().prefixed(format!("the last {} failed: ", self.operation))
    }

    /// The text for `vipcast status`.
    pub(crate) fn describe(&self, now: Instant) -> String {
        format!("last {} failed {} s ago: {}", self.operation, now.saturating_since(self.at).as_secs(), self.error)
    }
}

impl Outcome {
    /// Why the store has rejected the request itself. A failure of its servers is no rejection.
    pub(super) fn rejection(&self) -> Option<String> {
        match &self.error {
            Some(CallError::Rejected(rejection)) => Some(rejection.to_string()),
            Some(CallError::Unavailable(_) | CallError::Forbidden(_)) | None => None,
        }
    }

    /// Whether a read was forbidden. `None` for a write, or if the store did not decide.
    pub(super) fn is_read_denied(&self) -> Option<bool> {
        if self.operation != Operation::Get {
            return None;
        }
        match &self.error {
            None => Some(false),
            Some(CallError::Forbidden(_)) => Some(true),
            // Any other rejection or failure says nothing about the account's permissions.
            Some(CallError::Rejected(_) | CallError::Unavailable(_)) => None,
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
    fn a_missing_object_is_an_error_only_for_a_creation() {
        let not_found = || CallError::Rejected(Rejection::NotFound("ns".to_owned()));
        assert_eq!(to_write_error(not_found(), false), WriteError::NotFound);
        assert_eq!(to_write_error(not_found(), true), WriteError::Failed("not found: ns".to_owned()));
        assert_eq!(to_write_error(CallError::Rejected(Rejection::OutcomeUnknown), false), WriteError::HedgedConflict);
    }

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
            let error = error.map(CallError::unavailable);
            Outcome { operation, error }.update_failure(at, &mut last);
            assert_eq!(last.as_ref().map(|last| last.describe(at + Duration::from_secs(2))).as_deref(), expected);
        }
    }
}
