//! Decides which nodes record the Events of Services that have no election.
//!
//! Such a Service has no leader to report on it, and Events from every node would overload the API. The nodes therefore
//! have a write order: ready nodes first, then by name. Only the first few record Events, and any node that has had to
//! write a status.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use vipcast_ownership::placement::Placements;
use vipcast_runtime::publish;

/// This many nodes at the start of the write order record Events even if they have never written a status.
const EVENT_RECORDERS: usize = 8;

/// Which Events of the Services that all nodes announce this node records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SharedEvents {
    All,
    /// All but a backlog of announcements, because an earlier node probably records the same.
    AsBackup,
    #[default]
    None,
}

/// This node's position in the write order, shared by the tasks that write statuses and Events.
#[derive(Clone, Debug)]
pub(crate) struct Reporting {
    pub(crate) placements: publish::Receiver<Placements>,
    /// Whether this node has written a status, which shows that the nodes before it do not.
    has_written: Arc<AtomicBool>,
}

impl Default for Reporting {
    fn default() -> Self {
        Self::new(publish::constant(Placements::default()))
    }
}

impl Reporting {
    pub(crate) fn new(placements: publish::Receiver<Placements>) -> Self {
        Self { placements, has_written: Arc::default() }
    }

    pub(crate) fn note_write(&self) {
        self.has_written.store(true, Ordering::Relaxed);
    }

    pub(crate) fn records_shared_events(&self) -> SharedEvents {
        if self.has_written.load(Ordering::Relaxed) {
            return SharedEvents::All;
        }
        match self.placements.get().write_position {
            None | Some(0) => SharedEvents::All,
            Some(1..EVENT_RECORDERS) => SharedEvents::AsBackup,
            Some(_) => SharedEvents::None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_node_records_shared_events_only_once_it_has_had_to_write() {
        use SharedEvents::{All, AsBackup};
        let cases =
            [(None, All), (Some(0), All), (Some(1), AsBackup), (Some(7), AsBackup), (Some(8), SharedEvents::None)];
        for (write_position, expected) in cases {
            let reporting = Reporting::new(publish::constant(Placements { write_position, ..Placements::default() }));
            assert_eq!(reporting.records_shared_events(), expected, "{write_position:?}");
            reporting.clone().note_write();
            assert_eq!(reporting.records_shared_events(), All);
        }
    }
}
