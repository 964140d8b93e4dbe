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
}
