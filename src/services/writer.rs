//! What it takes to write to the API what becomes of Services, and which node does.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};

use super::{Asked, Verdict};
use crate::kube::Endpoints;
use crate::kube::events::Notice;
use crate::vip::{Facts, Mandate, Nodes};

/// Where no node is special each waits for another part of this, so that mostly one writes.
const SPREAD_MILLIS: u64 = 100;

/// One writer.
#[derive(Clone, Debug)]
pub struct Writer {
    /// The way to the API.
    pub api: Endpoints,
    /// This node's name.
    pub node: String,
    /// What becomes of the Services.
    pub asked: watch::Receiver<Arc<Asked>>,
    /// Who serves them.
    pub facts: watch::Receiver<Facts>,
    /// What people are to hear.
    pub notices: mpsc::Sender<Notice>,
}

/// As what this node serves, and in which terms: that changes seldom, while facts do with each renewal of a lease.
pub(super) type Terms = BTreeMap<Nodes, Option<u64>>;

pub(super) fn terms(facts: &Facts) -> Terms {
    let term = |(nodes, mandate): (&Nodes, &Mandate)| match mandate {
        Mandate::Speak { term, .. } if term.is_some() || *nodes == Nodes::All => Some((nodes.clone(), *term)),
        Mandate::Speak { .. } | Mandate::Bind { .. } | Mandate::Silent(_) => None,
    };
    facts.mandates.iter().filter_map(term).collect()
}

impl Writer {
    /// When this node writes what became of a Service, if it does: the one that serves it, or any that is not drained.
    pub(super) fn delay(&self, verdict: &Verdict, terms: &Terms) -> Option<Duration> {
        let part = || Duration::from_millis(verdict.name.hash_with(&self.node) % SPREAD_MILLIS);
        terms.get(&verdict.nodes).map(|term| if term.is_some() { Duration::ZERO } else { part() })
    }

    /// Has something said, in the log too where it is a warning.
    pub(super) fn notice(&self, notice: Notice) {
        if notice.is_warning {
            tracing::warn!(event = "service_warning", "{notice}");
        }
        // Where too much waits the log has to do.
        let _ = self.notices.try_send(notice);
    }
}
