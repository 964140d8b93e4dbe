//! The requests that the announcer sends to the kernel, and their results. A *job* is one operation on a batch of VIPs.
//! Pure.

use std::fmt;

use vipcast_base::observed::BindFailure;
use vipcast_base::time::Until;
use vipcast_base::vip::Vip;
use vipcast_host::net::Binding;

/// A job that is to be started.
#[derive(Clone, Debug)]
pub struct Request {
    pub operation: Operation,
    pub vips: Vec<Vip>,
    /// One for each VIP, if the operation binds or sets a lifetime. A probe has one for each interface of each VIP.
    pub bindings: Vec<Binding>,
}

/// The operation that a job performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Bind addresses, or verify that they are bound.
    Bind,
    /// Bind or verify addresses that share one lifetime, which ends by this deadline. See
    /// [`super::reconciler::shared_lifetime`].
    Share(Until),
    /// Extend their lifetimes.
    Renew,
    /// Set the lifetimes of elected BGP VIPs again. See [`super::reconciler::expiry`].
    Refresh,
    /// Probe their LANs for other hosts, and bind nothing.
    Probe,
    /// Give them a lifetime, because they stay bound without an owner's grant.
    Retain,
    /// Remove them.
    Unbind,
    /// Check whether they are present.
    Check,
}

/// The verb that follows "failed to " in the log.
impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Bind | Self::Share(_) | Self::Renew | Self::Refresh => "bind",
            Self::Probe => "answer for",
            Self::Retain => "retain",
            Self::Unbind => "unbind",
            Self::Check => "check",
        })
    }
}

/// How a job failed for one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobError {
    /// The request for this address was rejected.
    Refused(BindFailure),
    /// The whole job failed or timed out, so the state of the address is unknown.
    Unknown(BindFailure),
}

/// A finished job.
#[derive(Debug)]
pub struct FinishedJob {
    pub operation: Operation,
    pub vips: Vec<Vip>,
    /// One result per VIP; `true` if the job added, removed or found the address.
    pub outcomes: Vec<Result<bool, JobError>>,
}
