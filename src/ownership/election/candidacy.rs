//! Publishes this node's health in its candidate Lease and watches the other nodes' Leases.
//!
//! [`super::candidates`] explains candidate Leases, and `document` has their format. The `writer` and the
//! `watcher` open their own sessions on the lease store, so they never block the election or wait for it.

mod annotations;
mod document;
mod watcher;
mod writer;

use std::io;

use crate::base::publish;
use crate::base::vip::{Condition, Peering};
use crate::ownership::election::directory::{Rivals, WithdrawnTerms};
use crate::ownership::election::store::SharedStore;
use crate::ownership::election::{OtherCandidates, OtherNode};
use crate::ownership::legacy::Census;
use crate::ownership::liveness::{Client, Contact, Liveness};
use crate::settings::{LeaseConfig, Priority};
use writer::Writer;

/// What the candidacy for the Services lease shares with Service placement, which needs to know whether any
/// candidate is too old to take part in it (the *census*).
#[derive(Clone, Debug)]
pub(crate) struct CensusChannels {
    /// Whether an older vipcast is a candidate.
    pub(crate) census: publish::Sender<Census>,
    /// Whether to watch the other candidates.
    pub(crate) watches_others: publish::Receiver<bool>,
}

/// This node's membership among the candidates for one lease. It writes the node's candidate Lease, and watches those
/// of the other nodes.
#[derive(Debug)]
pub(crate) struct Candidacy {
    /// The lease that the candidates run for.
    config: LeaseConfig,
    node: String,
    /// This process's instance ID.
    instance: String,
    store: SharedStore,
    /// The URL of this node's status page.
    page: Option<String>,
    priority: Priority,
    /// Whether an older vipcast is a candidate.
    census: publish::Sender<Census>,
    /// Whether to watch the other candidates.
    watches_others: publish::Receiver<bool>,
    /// The connection to the failure detector.
    heartbeats: Client,
    /// This node's AS and those of its routers.
    peering: publish::Receiver<Option<Peering>>,
    /// The withdrawals that this node's elections have confirmed.
    withdrawn: publish::Receiver<WithdrawnTerms>,
    /// Those of them that the candidate Lease is known to have.
    stored_withdrawn: publish::Sender<WithdrawnTerms>,
    /// Publishes the other candidates' heartbeat addresses, sessions and priorities.
    rivals: publish::Sender<Rivals>,
}

impl Candidacy {
    /// Creates the candidacy without heartbeats, BGP or a priority. `instance` is this process's ID.
    pub(crate) fn new(config: LeaseConfig, node: &str, instance: String, store: SharedStore) -> Self {
        Self {
            config,
            instance,
            node: node.to_lowercase(),
            store,
            page: None,
            priority: Priority::default(),
            census: publish::Sender::default(),
            watches_others: publish::constant(true),
            heartbeats: Liveness::default().directory_client(),
            peering: publish::constant(None),
            withdrawn: publish::constant(WithdrawnTerms::new()),
            stored_withdrawn: publish::Sender::default(),
            rivals: publish::Sender::default(),
        }
    }

    /// Publishes where this node receives heartbeats, and accepts those of the other candidates.
    pub(crate) fn with_liveness(self, liveness: &Liveness) -> Self {
        Self { heartbeats: liveness.directory_client(), ..self }
    }

    /// Publishes this node's AS numbers.
    pub(crate) fn with_peering(self, peering: publish::Receiver<Option<Peering>>) -> Self {
        Self { peering, ..self }
    }

    /// Publishes which of this node's routes the leaders no longer have to beat.
    pub(crate) fn with_withdrawn(self, withdrawn: publish::Receiver<WithdrawnTerms>) -> Self {
        Self { withdrawn, ..self }
    }

    /// Publishes this node's priority.
    pub(crate) fn with_priority(self, priority: Priority) -> Self {
        Self { priority, ..self }
    }

    /// Connects the candidacy to Service placement.
    pub(crate) fn with_census(self, channels: CensusChannels) -> Self {
        Self { census: channels.census, watches_others: channels.watches_others, ..self }
    }

    /// Publishes the URL of this node's status page.
    pub(crate) fn with_page(self, page: Option<String>) -> Self {
        Self { page, ..self }
    }

    /// Subscribes to the other candidates' heartbeat addresses, sessions and priorities.
    pub(crate) fn rivals(&self) -> publish::Receiver<Rivals> {
        self.rivals.subscribe()
    }

    /// Subscribes to the confirmed withdrawals that have been written.
    pub(crate) fn stored_withdrawn(&self) -> publish::Receiver<WithdrawnTerms> {
        self.stored_withdrawn.subscribe()
    }

    /// Where this node receives heartbeats, if it does.
    fn contact(&self) -> Option<Contact> {
        self.heartbeats.liveness.evidence.get().own.clone()
    }

    /// Writes `condition` on change and periodically, and publishes the other candidates to `outputs`. Runs until
    /// dropped.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub(crate) async fn run(
        self,
        condition: publish::Receiver<Condition>,
        outputs: CandidateOutputs,
    ) -> io::Result<()> {
        let writer = Writer::new(self.store.session("candidate"));
        tokio::try_join!(self.watch_while_enabled(outputs), writer.run(&self, condition))?;
        Ok(())
    }
}

/// Outputs that describe the other candidates.
#[derive(Debug)]
pub(crate) struct CandidateOutputs {
    /// The possible successors.
    pub(crate) others: publish::Sender<OtherCandidates>,
    /// All recently seen candidates.
    pub(crate) all: publish::Sender<Vec<OtherNode>>,
}

#[cfg(test)]
mod tests;
