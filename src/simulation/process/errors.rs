//! Converts between the errors of the simulated API and those of a lease store, which the shipped code classifies.

use crate::integrations::kube::{CallError, Rejection};
use crate::simulation::api::ApiError;

impl ApiError {
    pub(super) fn of(error: &CallError) -> Self {
        match error {
            CallError::Answer(Rejection::Conflict) => Self::Conflict,
            CallError::Answer(Rejection::Doubled) => Self::UncertainConflict,
            CallError::Failed(_) => Self::Unavailable,
            CallError::Answer(_) | CallError::Denied(_) => panic!("no member reports {error:?}"),
        }
    }

    pub(super) fn to_call_error(self) -> CallError {
        match self {
            Self::Conflict => CallError::Answer(Rejection::Conflict),
            Self::UncertainConflict => CallError::Answer(Rejection::Doubled),
            Self::Forbidden => CallError::Denied("forbidden".to_owned()),
            Self::Rejected => {
                let message = "denied by an admission webhook".to_owned();
                CallError::Answer(Rejection::Other { code: 400, reason: "BadRequest".to_owned(), message })
            }
            Self::Unavailable => CallError::Failed("unavailable".to_owned()),
        }
    }
}
