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
        self.is_assigned() && self.seen_in == Some(term)
    }

    /// Whether the address is known to be assigned to this device.
    pub(super) fn is_assigned(&self) -> bool {
        self.here == Some(true)
    }

    /// Whether the address is known not to be assigned to this device.
    pub(super) fn is_released(&self) -> bool {
        self.here == Some(false)
    }

    pub(super) const fn record_unassigned(&mut self) {
        self.here = Some(false);
    }

    /// Makes the assignment unknown, because a request may be changing it.
    pub(super) const fn forget_assignment(&mut self) {
        self.here = None;
    }

    /// The address is assigned to this device. `term` is `None` if this node is not the leader.
    pub(super) const fn assigned(term: Option<u64>) -> Self {
        Self { here: Some(true), seen_in: term, failure: None }
    }

    /// The result of a lookup in `term`.
    pub(super) const fn observed(assignee: &Assignee, term: Option<u64>) -> Self {
        match assignee {
            Assignee::ThisDevice { .. } => Self::assigned(term),
            Assignee::Unassigned | Assignee::OtherDevice { .. } => {
                Self { here: Some(false), seen_in: None, failure: None }
            }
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
        let elastic_ips = self.statuses.get_and_update();
        for (vip, elastic_ip) in elastic_ips.iter() {
            if elastic_ip.is_assigned()
                && let Some(term) = elastic_ip.seen_in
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
