//! Supplies the member reports to the session's *absence*: the time in which this node serves nothing, because a
//! successor may have taken its addresses during an API outage. `ownership::session` has the rules.

use super::Agent;
use crate::base::time::Instant;

impl Agent {
    /// Lets the session begin or end the absence. A change has to be published in this node's report.
    pub(super) fn update_absence(&mut self, now: Instant) {
        // The reports can only prolong an absence, so the roster is not searched without one.
        let is_reported_replaced = self.is_absent() && self.is_reported_replaced(now);
        self.membership.session_mut().update_absence(now, is_reported_replaced);
        if self.is_absent() != self.progress.is_absent {
            self.is_dirty = true;
        }
    }

    /// Begins an absence before this node takes up its first duty. A process that starts just after an API outage
    /// learns of its replacement together with the plan.
    pub(super) fn begin_absence_if_replaced(&mut self, now: Instant) {
        if self.duties.all().is_empty() && self.is_reported_replaced(now) {
            self.membership.session_mut().begin_absence();
        }
    }

    pub(super) const fn is_absent(&self) -> bool {
        self.membership.session().is_absent()
    }

    /// Whether a live member reports that it serves this node's addresses.
    fn is_reported_replaced(&self, now: Instant) -> bool {
        self.roster.alive(now).any(|(_, member)| member.report.progress.replaces.contains(&self.settings.node))
    }
}
