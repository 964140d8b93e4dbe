//! State shared by the tasks that write to Services, and the choice of the node that writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::{mpsc, watch};

use super::{DesiredServices, ServiceVerdict};
use crate::base::vip::{Facts, Mandate, Nodes};
use crate::integrations::kube::Endpoints;
use crate::integrations::kube::events::Notice;
use crate::ownership::placement::Placements;

/// Without a leader and a list of Nodes, each node delays its write by a different part of this, so that usually only one writes.
const SPREAD_MILLIS: u64 = 100;

/// The delay between successive groups of nodes. Each group is four times as large as the previous one, so one node
/// writes if the first is running, and few do after a short delay if it is not.
const TURN: Duration = Duration::from_millis(300);
/// Up to this position, nodes record Events even if they have never written a status.
const EVENT_RECORDERS: usize = 8;

/// Decides, beyond the leases, what this node writes.
#[derive(Clone, Debug)]
pub(crate) struct Reporting {
    placements: watch::Receiver<Arc<Placements>>,
    /// Whether this node has written a status, which shows that the nodes before it do not.
    has_written: Arc<AtomicBool>,
}

impl Default for Reporting {
    fn default() -> Self {
        Self::new(watch::channel(Arc::default()).1)
    }
}

impl Reporting {
    pub(super) fn new(placements: watch::Receiver<Arc<Placements>>) -> Self {
        Self { placements, has_written: Arc::default() }
    }

    pub(super) fn placements(&self) -> Arc<Placements> {
        self.placements.borrow().clone()
    }

    pub(super) fn note_write(&self) {
        self.has_written.store(true, Ordering::Relaxed);
    }

    /// Whether this node records the Events of Services that all nodes announce.
    pub(super) fn records_shared_events(&self) -> bool {
        let is_early = self.placements.borrow().turn.is_none_or(|position| position < EVENT_RECORDERS);
        is_early || self.has_written.load(Ordering::Relaxed)
    }
}

/// The delay before the node at position `turn` writes to a Service that all nodes announce. `hash` separates the
/// nodes of a group.
fn shared_delay(turn: Option<usize>, hash: u64) -> Duration {
    match turn {
        None => Duration::from_millis(hash % SPREAD_MILLIS),
        Some(0) => Duration::ZERO,
        Some(position) => {
            let group = position.ilog(4) + 1;
            let offset = TURN * u32::try_from(hash % 256).unwrap_or_default() / 256;
            TURN * group + offset
        }
    }
}

/// The inputs of the tasks that write to Services.
#[derive(Clone, Debug)]
pub struct ServiceWriter {
    /// The API servers.
    pub api: Endpoints,
    /// This node's name.
    pub node: String,
    /// The reconciled Services.
    pub asked: watch::Receiver<Arc<DesiredServices>>,
    /// The election state.
    pub facts: watch::Receiver<Facts>,
    /// The Event queue.
    pub notices: mpsc::Sender<Notice>,
}

/// The groups that this node serves, with their lease terms. Unlike the facts, this does not change on each renewal.
pub(super) type Terms = BTreeMap<Nodes, Option<u64>>;

pub(super) fn terms(facts: &Facts) -> Terms {
    let mut terms = Terms::new();
    for (nodes, mandate) in facts.mandates.iter().filter(|(nodes, _)| !nodes.is_placed()) {
        // Under a lease, a route without a term is a standby route.
        if let Mandate::Speak { term, .. } = mandate
            && (term.is_some() || *nodes == Nodes::All)
        {
            terms.insert(nodes.clone(), *term);
        }
    }
    terms
}

impl ServiceWriter {
    /// The delay before this node writes to a Service; `None` if it is drained or another node is the leader.
    pub(super) fn delay(&self, verdict: &ServiceVerdict, terms: &Terms, turn: Option<usize>) -> Option<Duration> {
        let is_leader = terms.get(&verdict.nodes)?.is_some();
        Some(if is_leader { Duration::ZERO } else { shared_delay(turn, verdict.name.hash_with(&self.node)) })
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::vip::ObjectName;

    #[test]
    fn few_of_500_nodes_write_before_they_see_the_first_write() {
        let writers = |first: usize| {
            let delay =
                |position| shared_delay(Some(position), ObjectName::new("a", "web").hash_with(&format!("n{position}")));
            let earliest = (first..500).map(delay).min().unwrap();
            (first..500).filter(|position| delay(*position) < earliest + Duration::from_millis(50)).count()
        };
        assert_eq!(writers(0), 1);
        // The control-plane nodes come first and do not run vipcast.
        assert!(writers(3) <= 3 && writers(5) <= 5, "{} {}", writers(3), writers(5));
    }
}
