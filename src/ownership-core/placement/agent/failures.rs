//! Remembers how this node's API requests have failed. The status shows that, and denials can end placement.

use super::super::membership::{RequestFailure, Response};

/// The latest failures of the two kinds of requests: those for this node's member Lease, and *commands*, which write
/// the plan or another node's Lease.
#[derive(Clone, Debug, Default)]
pub(super) struct RequestFailures {
    /// The last failure of a request for the member Lease, until a write succeeds.
    member: Option<RequestFailure>,
    /// The failure of the last command.
    command: Option<RequestFailure>,
    /// How often the member Lease was denied since the last successful write.
    denials: u32,
}

impl RequestFailures {
    /// The failure to report, if any.
    pub(super) fn current(&self) -> Option<&RequestFailure> {
        self.member.as_ref().or(self.command.as_ref())
    }

    /// Whether the API rejects the requests for the member Lease, or the commands.
    pub(super) const fn is_denied(&self) -> bool {
        matches!(self.member, Some(RequestFailure::Denied(_)))
            || matches!(self.command, Some(RequestFailure::Denied(_)))
    }

    /// Whether the API has denied a request for the member Lease since the last successful write.
    pub(super) const fn was_member_denied(&self) -> bool {
        self.denials > 0
    }

    /// Whether it has done so more than once.
    pub(super) const fn was_member_denied_repeatedly(&self) -> bool {
        self.denials > 1
    }

    /// Records a response for the member Lease. Returns whether a failure has begun, continues or has ended.
    pub(super) fn record_response(&mut self, response: &Response) -> bool {
        let had_failure = self.member.is_some();
        match response {
            // A read or a conflict does not show that writes work, so an earlier failure stands.
            Response::Read(_) | Response::Failed(RequestFailure::Conflict) => {}
            Response::Failed(failure @ RequestFailure::Unavailable(_)) => self.member = Some(failure.clone()),
            Response::Failed(failure @ RequestFailure::Denied(_)) => {
                self.member = Some(failure.clone());
                self.denials = self.denials.saturating_add(1);
            }
            Response::Wrote(_) => {
                self.member = None;
                self.denials = 0;
            }
        }
        had_failure || self.member.is_some()
    }

    /// Records the failure of a command, or clears it. Returns whether it has changed.
    pub(super) fn set_command_failure(&mut self, failure: Option<RequestFailure>) -> bool {
        let is_changed = failure != self.command;
        self.command = failure;
        is_changed
    }
}
