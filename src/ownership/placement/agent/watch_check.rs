//! Detects a watch that died with a failed node's API server, long before its idle timeout.
//!
//! When a node fails, this node *revokes* its membership by writing to the failed node's member Lease. That write
//! serves as the test, because a working watch reports it promptly.

use std::time::Duration;

use super::super::roster::Roster;
use super::Command;
use crate::base::time::Instant;
use crate::ownership::election::record::Version;

/// How long a working watch may take to report a change that the API has confirmed.
const MAX_WATCH_LAG: Duration = Duration::from_millis(200);

/// A write to another node's member Lease that the watch has to report.
#[derive(Debug)]
struct Revocation {
    node: String,
    /// The version of the member Lease that it replaces.
    version: Version,
}

/// Checks that the watch reports the change to a member Lease that a revocation has made.
#[derive(Debug, Default)]
pub(crate) struct WatchCheck {
    /// The last command, if it was a revocation that has not been checked yet.
    revocation: Option<Revocation>,
    /// When the watch must have reported a newer version. `None` until the API has answered the revocation.
    deadline: Option<Instant>,
}

impl WatchCheck {
    /// Notes the command that is being sent. It ends the check of an earlier one.
    pub(crate) fn note_command(&mut self, command: &Command) {
        self.deadline = None;
        self.revocation = match command {
            Command::Revoke { version, report } => {
                Some(Revocation { node: report.node.clone(), version: version.clone() })
            }
            Command::Plan(_) => None,
        };
    }

    /// Notes that the command succeeded or conflicted. Either way, the Lease now has a newer version.
    pub(crate) fn note_answer(&mut self, now: Instant) {
        if self.revocation.is_some() {
            self.deadline = Some(now + MAX_WATCH_LAG);
        }
    }

    pub(crate) const fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Completes a check that is due, and returns whether the watch has missed the change.
    pub(crate) fn poll_staleness(&mut self, now: Instant, roster: &Roster) -> bool {
        if self.deadline.is_none_or(|deadline| now < deadline) {
            return false;
        }
        self.deadline = None;
        let Some(Revocation { node, version }) = self.revocation.take() else { return false };
        roster.get(&node).is_some_and(|member| member.version == version)
    }
}
