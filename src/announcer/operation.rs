//! What the announcer asks of the kernel, and the results.

use std::fmt;

use crate::base::observed::BindFailure;
use crate::base::time::Until;
use crate::base::vip::Vip;
use crate::host::net::Binding;

/// A job that is to be started.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) operation: Operation,
    pub(crate) vips: Vec<Vip>,
    /// One for each VIP, if the operation binds or renews.
    pub(crate) bindings: Vec<Binding>,
}

/// The operation that a job performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    /// Bind addresses, or verify that they are bound.
    Bind,
    /// Bind or verify addresses that share one lifetime, which ends by this deadline.
    Share(Until),
    /// Extend their lifetimes.
    Renew,
    /// Remove them.
    Unbind,
    /// Check whether they are present.
    Check,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Bind | Self::Share(_) | Self::Renew => "bind",
            Self::Unbind => "unbind",
            Self::Check => "check",
        })
    }
}

/// How a job failed for one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum JobError {
    /// The request was rejected.
    Refused(BindFailure),
    /// The state of the address is unknown.
    Unknown(BindFailure),
}

/// A finished job.
#[derive(Debug)]
pub(crate) struct FinishedJob {
    pub(crate) operation: Operation,
    pub(crate) vips: Vec<Vip>,
    /// One result per VIP; `true` if something changed.
    pub(crate) outcomes: Vec<Result<bool, JobError>>,
}
