//! Detects a watch that died with a failed node's API server, long before its idle timeout.

use std::time::Duration;

use super::super::roster::Roster;
use crate::base::time::Instant;
use crate::ownership::election::record::Version;

/// How long a working watch may take to report a change that the API has confirmed.
const MAX_WATCH_LAG: Duration = Duration::from_millis(200);

/// Checks that the watch reports the change to a member Lease that a revocation has made.
#[derive(Debug, Default)]
pub(crate) struct WatchCheck {
    /// The member, and the version that the revocation replaces.
    revoked: Option<(String, Version)>,
    /// When the watch must have reported a newer version. `None` until the API has answered the revocation.
    due: Option<Instant>,
}

impl WatchCheck {
    /// Notes the command that is being sent: a revocation of this version, or something else.
    pub(crate) fn sending(&mut self, revoked: Option<(String, Version)>) {
        *self = Self { revoked, due: None };
    }

    /// Notes that the command succeeded or conflicted. Either way, the version is outdated.
    pub(crate) fn confirm(&mut self, now: Instant) {
        self.due = self.revoked.as_ref().map(|_| now + MAX_WATCH_LAG);
    }

    pub(crate) const fn deadline(&self) -> Option<Instant> {
        self.due
    }

    /// Whether the watch has missed the change. Returns `true` at most once per revocation.
    pub(crate) fn is_missed(&mut self, now: Instant, roster: &Roster) -> bool {
        if self.due.is_none_or(|due| now < due) {
            return false;
        }
        self.due = None;
        let Some((node, version)) = self.revoked.take() else { return false };
        roster.get(&node).is_some_and(|member| member.version == version)
    }
}
