//! Detects a watch that died with a failed node's API server, long before its idle timeout.
//!
//! This node revokes an epoch just after a node has failed, so that write serves as the test: a working watch reports
//! it promptly.

use std::time::Duration;

use super::super::roster::Roster;
use super::Command;
use crate::base::time::Instant;
use crate::ownership::election::record::Version;

/// How long a working watch may take to report a change that the API has confirmed.
const MAX_WATCH_LAG: Duration = Duration::from_millis(200);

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
    due: Option<Instant>,
}

impl WatchCheck {
    /// Notes the command that is being sent. It ends the check of an earlier one.
    pub(crate) fn note_command(&mut self, command: &Command) {
        self.due = None;
        self.revocation = match command {
            Command::Revoke { version, report } => {
                Some(Revocation { node: report.node.clone(), version: version.clone() })
            }
            Command::Plan(_) => None,
        };
    }

    /// Notes that the command succeeded or conflicted. Either way, the version is outdated.
    pub(crate) fn note_answer(&mut self, now: Instant) {
        if self.revocation.is_some() {
            self.due = Some(now + MAX_WATCH_LAG);
        }
    }

    pub(crate) const fn deadline(&self) -> Option<Instant> {
        self.due
    }

    /// Completes a check that is due, and returns whether the watch has missed the change.
    pub(crate) fn take_miss(&mut self, now: Instant, roster: &Roster) -> bool {
        if self.due.is_none_or(|due| now < due) {
            return false;
        }
        self.due = None;
        let Some(Revocation { node, version }) = self.revocation.take() else { return false };
        roster.get(&node).is_some_and(|member| member.version == version)
    }
}
