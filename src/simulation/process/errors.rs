//! Converts between the errors of the simulated API and those of a lease store, which the shipped code classifies.

use crate::api::ApiError;
use vipcast_base::call::{CallError, Rejection};

impl ApiError {
    pub(super) fn of(error: &CallError) -> Self {
        match error {
            CallError::Rejected(Rejection::Conflict) => Self::Conflict,
            CallError::Rejected(Rejection::OutcomeUnknown) => Self::UncertainConflict,
            CallError::Unavailable(_) => Self::Unavailable,
            CallError::Rejected(_) | CallError::Forbidden(_) => panic!("no member reports {error:?}"),
        }
    }

    pub(super) fn to_call_error(self) -> CallError {
        match self {
            Self::Conflict => CallError::Rejected(Rejection::Conflict),
            Self::UncertainConflict => CallError::Rejected(Rejection::OutcomeUnknown),
            Self::Forbidden => CallError::forbidden("forbidden"),
            Self::Rejected => {
                let message = "denied by an admission webhook".to_owned();
                CallError::Rejected(Rejection::Other { code: 400, reason: "BadRequest".to_owned(), message })
            }
            Self::Unavailable => CallError::unavailable("unavailable"),
        }
    }
}
