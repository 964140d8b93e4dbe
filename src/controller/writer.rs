//! State shared by the tasks that write to Services, and the choice of the node that writes.

pub(super) mod terms;
pub(super) mod view;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::mpsc;

use self::terms::{TermTracker, Terms};
use self::view::View;
use super::DesiredServices;
use crate::base::publish;
use crate::base::vip::{Facts, ObjectName};
use crate::integrations::kube::Endpoints;
use crate::integrations::kube::events::Notice;
use crate::ownership::placement::Placements;

/// Up to this position, nodes record Events even if they have never written a status.
const EVENT_RECORDERS: usize = 8;

/// Decides, beyond the leases, what this node writes.
#[derive(Clone, Debug)]
pub(crate) struct Reporting {
    placements: publish::Receiver<Placements>,
    /// Whether this node has written a status, which shows that the nodes before it do not.
    has_written: Arc<AtomicBool>,
}

impl Default for Reporting {
    fn default() -> Self {
        Self::new(publish::constant(Placements::default()))
    }
}

impl Reporting {
    pub(super) fn new(placements: publish::Receiver<Placements>) -> Self {
        Self { placements, has_written: Arc::default() }
    }

    pub(super) fn note_write(&self) {
        self.has_written.store(true, Ordering::Relaxed);
    }

    /// Whether this node records the Events of Services that all nodes announce.
    pub(super) fn records_shared_events(&self) -> bool {
        let is_early = self.placements.get().turn.is_none_or(|position| position < EVENT_RECORDERS);
        is_early || self.has_written.load(Ordering::Relaxed)
    }
}

/// The inputs of the tasks that write to Services.
#[derive(Clone, Debug)]
pub(crate) struct ServiceWriter {
    /// The API servers.
    pub(crate) api: Endpoints,
    /// This node's name.
    pub(crate) node: String,
    /// The reconciled Services.
    pub(crate) desired: publish::Receiver<DesiredServices>,
    /// The election state.
    pub(crate) facts: publish::Receiver<Facts>,
    /// The Event queue.
    pub(crate) notices: mpsc::Sender<Notice>,
}

/// Follows the inputs of a task that writes to Services.
pub(super) struct ViewWatch {
    pub(super) view: View,
    desired: publish::Receiver<DesiredServices>,
    placements: publish::Receiver<Placements>,
    terms: TermWatch,
}

impl ViewWatch {
    /// Brings the view up to date, and returns the Services that the changes affect.
    pub(super) fn update(&mut self) -> BTreeSet<ObjectName> {
        // The placements are published first, so in this order they are never older than the verdicts.
        let desired = self.desired.get_and_update();
        let placements = self.placements.get_and_update();
        self.view.update(&desired, &placements, self.terms.current())
    }

    /// Waits for a change. Cancel safe.
    pub(super) async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.desired.changed() => {}
            Ok(()) = self.placements.changed() => {}
            Ok(()) = self.terms.changed() => {}
            else => std::future::pending().await,
        }
    }
}

/// Follows the terms of this node.
pub(super) struct TermWatch {
    facts: publish::Receiver<Facts>,
    tracker: TermTracker,
}

impl TermWatch {
    pub(super) fn current(&mut self) -> &Terms {
        self.tracker.update(&self.facts.get_and_update().grants);
        self.tracker.terms()
    }

    /// Waits until the terms change, which a renewal does not cause. Cancel safe.
    pub(super) async fn changed(&mut self) -> Result<(), publish::Closed> {
        while !self.tracker.update(&self.facts.get_and_update().grants) {
            self.facts.changed().await?;
        }
        Ok(())
    }
}

impl ServiceWriter {
    pub(super) fn watch_terms(&self) -> TermWatch {
        TermWatch { facts: self.facts.clone(), tracker: TermTracker::default() }
    }

    pub(super) fn watch_view(&self, reporting: &Reporting) -> ViewWatch {
        ViewWatch {
            view: View::new(self.node.clone()),
            desired: self.desired.clone(),
            placements: reporting.placements.clone(),
            terms: self.watch_terms(),
        }
    }

    /// Queues an Event, and logs it if it is a warning.
    pub(super) fn notice(&self, notice: Notice) {
        if notice.is_warning {
            tracing::warn!(event = "service_warning", "{notice}");
        }
        // Drop the Event if the queue is full.
        let _ = self.notices.try_send(notice);
    }
}
