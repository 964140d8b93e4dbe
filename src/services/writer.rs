//! State shared by the tasks that write to Services, and the choice of the node that writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};

use super::{Asked, Verdict};
use crate::kube::Endpoints;
use crate::kube::events::Notice;
use crate::vip::{Facts, Mandate, Nodes};

/// Without a leader, each node delays its write by a different part of this, so that usually only one writes.
const SPREAD_MILLIS: u64 = 100;

/// The inputs of the tasks that write to Services.
#[derive(Clone, Debug)]
pub struct Writer {
    /// The API servers.
    pub api: Endpoints,
    /// This node's name.
    pub node: String,
    /// The reconciled Services.
    pub asked: watch::Receiver<Arc<Asked>>,
    /// The election state.
    pub facts: watch::Receiver<Facts>,
    /// The Event queue.
    pub notices: mpsc::Sender<Notice>,
}

/// The groups that this node serves, with their lease terms. Unlike the facts, this does not change on each renewal.
pub(super) type Terms = BTreeMap<Nodes, Option<u64>>;

pub(super) fn terms(facts: &Facts) -> Terms {
    let term = |(nodes, mandate): (&Nodes, &Mandate)| match mandate {
        Mandate::Speak { term, .. } if term.is_some() || *nodes == Nodes::All => Some((nodes.clone(), *term)),
        Mandate::Speak { .. } | Mandate::Bind { .. } | Mandate::Silent(_) => None,
    };
    facts.mandates.iter().filter_map(term).collect()
}

impl Writer {
    /// The delay before this node writes to a Service; `None` if it is drained or another node is the leader.
    pub(super) fn delay(&self, verdict: &Verdict, terms: &Terms) -> Option<Duration> {
        let part = || Duration::from_millis(verdict.name.hash_with(&self.node) % SPREAD_MILLIS);
        terms.get(&verdict.nodes).map(|term| if term.is_some() { Duration::ZERO } else { part() })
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
