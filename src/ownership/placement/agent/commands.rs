//! Sends the writes to other Leases than this node's own: revocations of epochs, and the coordinator's plan.
//!
//! One command is in flight at a time. Each is a compare-and-swap against the version that the watch has shown.

use super::super::membership::{NextRequest, RequestFailure};
use super::super::planner::next_revision;
use super::super::report::{MemberState, Progress, Report};
use super::super::roster::Member;
use super::super::storage::Form;
use super::{Agent, Command};
use crate::base::time::Instant;
use crate::ownership::election::record::Version;

/// The command that is in flight, or the last one that has completed.
#[derive(Clone, Debug)]
pub(super) struct SentCommand {
    /// The version that the command replaces. `None` if it creates the plan's Lease.
    version: Option<Version>,
    /// When its result arrived; `None` while it is in flight.
    completed_at: Option<Instant>,
}

/// A write that has to be made. Its [`Command`] is built only once it can be sent.
#[derive(Clone, Copy)]
enum NeededWrite<'a> {
    Revocation(&'a Member),
    /// The plan that was last decided, in this form.
    Plan(Form),
}

impl Agent {
    /// The command to send now, if any, and otherwise when to poll again.
    pub(super) fn next_command(&mut self, now: Instant) -> NextRequest<Command> {
        let Some(write) = self.needed_write() else { return NextRequest::Idle };
        let version = match write {
            NeededWrite::Revocation(member) => Some(member.version.clone()),
            NeededWrite::Plan(_) => self.plan_store.version().cloned(),
        };

        if let Some(sent) = &self.last_command {
            let Some(completed_at) = sent.completed_at else { return NextRequest::Idle };
            // The watch gets time to show the effect of the last command before it is repeated.
            let retry_at = completed_at + self.settings.lease.retry_period;
            if sent.version == version && now < retry_at {
                return NextRequest::At(retry_at);
            }
        }

        let command = match write {
            NeededWrite::Revocation(member) => revocation(member),
            NeededWrite::Plan(form) => self.plan_write(form),
        };
        self.last_command = Some(SentCommand { version, completed_at: None });
        self.watch_check.note_command(&command);
        NextRequest::Send(command)
    }

    /// Applies the result of a [`Command`].
    pub(crate) fn handle_result(&mut self, now: Instant, result: Result<(), RequestFailure>) {
        if let Some(sent) = &mut self.last_command {
            sent.completed_at = Some(now);
        }

        let failure = match result {
            // A conflict is no failure: the watch will show the newer version.
            Ok(()) | Err(RequestFailure::Conflict) => {
                self.watch_check.note_answer(now);
                None
            }
            Err(failure @ RequestFailure::Unavailable(_)) => {
                self.grace.note_outage(now);
                Some(failure)
            }
            Err(failure @ RequestFailure::Denied(_)) => Some(failure),
        };
        let is_changed = self.failures.set_command_failure(failure);
        if is_changed {
            self.is_dirty = true;
        }
    }

    fn needed_write(&self) -> Option<NeededWrite<'_>> {
        // A revocation comes first, because the plan cannot reassign the member's addresses without it.
        if let Some(member) = self.member_to_revoke() {
            return Some(NeededWrite::Revocation(member));
        }
        let form = self.decision_form?;
        if self.plan_store.is_up_to_date(&self.decision.plan, form) {
            return None;
        }
        Some(NeededWrite::Plan(form))
    }

    /// The next member whose epoch this node revokes, as its successor or as the coordinator.
    fn member_to_revoke(&self) -> Option<&Member> {
        let nodes = self.succession.failed().chain(&self.decision.revoke);
        let mut members = nodes.filter_map(|node| self.roster.get(node));
        // This node revokes its own epoch only if the API denies its renewals. If they are merely late, a revocation
        // would only make it announce everything again.
        let may_revoke_self = self.failures.was_member_denied();
        members.find(|member| member.report.instance != self.settings.instance || may_revoke_self)
    }

    fn plan_write(&self, form: Form) -> Command {
        let revision = next_revision(self.plan_store.base(), &self.roster);
        let write = self.plan_store.write(&self.decision.plan, revision, form);
        Command::Plan(Box::new(write))
    }
}

/// The command that ends the member's epoch, unless it has renewed meanwhile.
fn revocation(member: &Member) -> Command {
    let report = Report { state: MemberState::Revoked, progress: Progress::default(), ..member.report.clone() };
    Command::Revoke { version: member.version.clone(), report: Box::new(report) }
}
