//! Sends the writes to other Leases than this node's own: revocations of epochs, and the coordinator's plan.
//!
//! One command is in flight at a time. Each is a compare-and-swap against the version that the watch has shown.
//!
//! A revocation also tests the watch, which has to report it promptly. That detects a watch that died with the failed
//! node's API server, long before its idle timeout.

use std::time::Duration;

use super::super::membership::NextRequest;
use super::super::plan::Plan;
use super::super::planner::next_revision;
use super::super::report::{MemberState, Progress, Report};
use super::super::roster::{Member, Roster};
use super::super::storage::Form;
use super::types::Command;
use super::view::View;
use crate::election::record::Version;
use vipcast_base::time::Instant;

/// How long a working watch may take to report a change that the API has confirmed.
const MAX_WATCH_LAG: Duration = Duration::from_millis(200);

/// A write that has to be made. Its [`Command`] is built only once it can be sent.
#[derive(Clone, Copy)]
pub(super) enum NeededWrite<'a> {
    Revocation(&'a Member),
    Plan(&'a Plan, Form),
}

#[derive(Clone, Debug)]
struct SentCommand {
    /// The version that the command replaces. `None` if it creates the plan's Lease.
    version: Option<Version>,
    /// The node whose epoch it revokes, if any.
    revoked_node: Option<String>,
    /// From when it may be repeated. `None` while it is in flight.
    retry_at: Option<Instant>,
    /// When the watch must have shown the revocation. `None` before the API's answer, and after the check.
    watch_deadline: Option<Instant>,
}

/// Paces the commands.
#[derive(Clone, Debug, Default)]
pub(super) struct Commands {
    /// The command that is in flight, or the last one that has completed.
    last: Option<SentCommand>,
}

impl Commands {
    /// The command to send now, if any, and otherwise when to poll again.
    pub(super) fn poll(&mut self, now: Instant, write: Option<NeededWrite<'_>>, view: &View) -> NextRequest<Command> {
        let Some(write) = write else { return NextRequest::Idle };
        let (version, revoked_node) = match write {
            NeededWrite::Revocation(member) => (Some(member.version.clone()), Some(member.report.node.clone())),
            NeededWrite::Plan(..) => (view.plan_store.version().cloned(), None),
        };

        if let Some(sent) = &self.last {
            let Some(retry_at) = sent.retry_at else { return NextRequest::Idle };
            if sent.version == version && now < retry_at {
                return NextRequest::At(retry_at);
            }
        }

        self.last = Some(SentCommand { version, revoked_node, retry_at: None, watch_deadline: None });
        NextRequest::Send(match write {
            NeededWrite::Revocation(member) => revocation(member),
            NeededWrite::Plan(plan, form) => {
                let revision = next_revision(view.plan_store.base(), &view.roster);
                Command::Plan(Box::new(view.plan_store.write(plan, revision, form)))
            }
        })
    }

    /// Completes the command in flight. The Lease has a new version if the command has succeeded or conflicted.
    pub(super) fn complete(&mut self, now: Instant, retry_period: Duration, has_new_version: bool) {
        let Some(sent) = &mut self.last else { return };
        // The watch gets time to show the effect of the command before it is repeated.
        sent.retry_at = Some(now + retry_period);
        if has_new_version && sent.revoked_node.is_some() {
            sent.watch_deadline = Some(now + MAX_WATCH_LAG);
        }
    }

    pub(super) fn watch_deadline(&self) -> Option<Instant> {
        self.last.as_ref()?.watch_deadline
    }

    /// Completes a check that is due, and returns whether the watch has missed the last revocation.
    pub(super) fn poll_staleness(&mut self, now: Instant, roster: &Roster) -> bool {
        let Some(sent) = &mut self.last else { return false };
        let is_due = sent.watch_deadline.take_if(|deadline| now >= *deadline).is_some();
        let member = sent.revoked_node.as_ref().and_then(|node| roster.get(node));
        is_due && member.is_some_and(|member| Some(&member.version) == sent.version.as_ref())
    }
}

/// The command that ends the member's epoch, unless it has renewed meanwhile.
fn revocation(member: &Member) -> Command {
    let report = Report { state: MemberState::Revoked, progress: Progress::default(), ..member.report.clone() };
    Command::Revoke { version: member.version.clone(), report: Box::new(report) }
}
