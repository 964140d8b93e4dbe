//! Follows the Services, their placement and the terms of this node, for the tasks that write to Services.

use std::collections::BTreeSet;

use super::ServiceWriter;
use super::reporting::Reporting;
use super::terms::{TermTracker, Terms};
use super::view::View;
use crate::reconcile::DesiredServices;
use vipcast_base::vip::{Facts, ObjectName};
use vipcast_ownership::placement::Placements;
use vipcast_runtime::publish;

/// Follows the inputs of a task that writes to Services.
pub(crate) struct ViewWatch {
    pub(crate) view: View,
    desired: publish::Receiver<DesiredServices>,
    placements: publish::Receiver<Placements>,
    terms: TermWatch,
}

impl ViewWatch {
    /// Brings the view up to date, and returns the Services that the changes affect.
    pub(crate) fn update(&mut self) -> BTreeSet<ObjectName> {
        // The placements are published first, so in this order they are never older than the verdicts.
        let desired = self.desired.get_and_update();
        let placements = self.placements.get_and_update();
        self.view.update(&desired, &placements, self.terms.current())
    }

    /// Waits for a change. Cancel safe.
    pub(crate) async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.desired.changed() => {}
            Ok(()) = self.placements.changed() => {}
            Ok(()) = self.terms.changed() => {}
            else => std::future::pending().await,
        }
    }
}

/// Follows the terms of this node.
pub(crate) struct TermWatch {
    facts: publish::Receiver<Facts>,
    tracker: TermTracker,
}

impl TermWatch {
    /// The latest terms, which count as seen: [`Self::changed`] does not report a change that this has returned.
    pub(crate) fn current(&mut self) -> &Terms {
        self.tracker.update(&self.facts.get_and_update().grants);
        self.tracker.terms()
    }

    /// Waits until the terms change, which a renewal does not cause. Cancel safe.
    pub(crate) async fn changed(&mut self) -> Result<(), publish::Closed> {
        loop {
            let is_changed = self.tracker.update(&self.facts.get_and_update().grants);
            if is_changed {
                return Ok(());
            }
            self.facts.changed().await?;
        }
    }
}

impl ServiceWriter {
    pub(crate) fn watch_terms(&self) -> TermWatch {
        TermWatch { facts: self.facts.clone(), tracker: TermTracker::default() }
    }

    pub(crate) fn watch_view(&self, reporting: &Reporting) -> ViewWatch {
        ViewWatch {
            view: View::new(self.node.clone()),
            desired: self.desired.clone(),
            placements: reporting.placements.clone(),
            terms: self.watch_terms(),
        }
    }
}
