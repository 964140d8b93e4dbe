//! Connects the Elastic IP task to the announcer: directives go in, and the observed assignments come out.

use std::collections::BTreeMap;

use crate::announcer::backend::{Backend, Directives};
use crate::announcer::eip::Assignee;
use crate::base::observed::BackendStatus;
use crate::base::publish;
use crate::base::vip::Vip;

/// The observed state of one address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ElasticIpStatus {
    /// Whether it is assigned to this node's device; `None`: not known.
    pub here: Option<bool>,
    /// The term in which the assignment was observed. It is valid for that term only.
    pub seen_in: Option<u64>,
    /// The last error.
    pub failure: Option<String>,
}

impl ElasticIpStatus {
    /// Whether the assignment to this device was confirmed in this term.
    #[must_use]
    pub fn is_here_in(&self, term: u64) -> bool {
        self.here == Some(true) && self.seen_in == Some(term)
    }

    /// The address is assigned to this device. `term` is `None` if this node is not the leader.
    pub(super) const fn assigned(term: Option<u64>) -> Self {
        Self { here: Some(true), seen_in: term, failure: None }
    }

    /// The result of a lookup in `term`.
    pub(super) const fn observed(assignee: &Assignee, term: Option<u64>) -> Self {
        match assignee {
            Assignee::Here { .. } => Self::assigned(term),
            Assignee::Nobody | Assignee::Elsewhere { .. } => Self { here: Some(false), seen_in: None, failure: None },
        }
    }
}

/// The observed state of all addresses.
pub type ElasticIpStatuses = BTreeMap<Vip, ElasticIpStatus>;

/// The announcer's handle to the Elastic IP task.
#[derive(Debug)]
pub(crate) struct ElasticIpBackend {
    pub(super) directives: publish::Sender<Directives>,
    pub(super) statuses: publish::Receiver<ElasticIpStatuses>,
}

impl Backend for ElasticIpBackend {
    fn apply(&mut self, directives: &Directives) {
        self.directives.set(directives.clone());
    }

    /// Nothing is reported as outstanding, because the next leader reassigns the address without waiting for a release.
    fn status(&mut self) -> Option<BackendStatus> {
        let mut status = BackendStatus::default();
        let addresses = self.statuses.get_and_update();
        for (vip, address) in addresses.iter() {
            if address.here == Some(true)
                && let Some(term) = address.seen_in
            {
                status.advertised.insert(*vip, term);
            }
        }
        Some(status)
    }

    async fn changed(&mut self) -> bool {
        self.statuses.changed().await.is_ok()
    }
}
