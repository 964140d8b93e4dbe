//! Publishes this node's health in its candidate Lease and watches the other nodes' Leases.
//!
//! [`super::candidates`] explains candidate Leases, and `document` has their format. The candidacy opens its own
//! sessions on the lease store, so it never blocks the election or waits for it.

mod annotations;
mod document;
mod writer;

use std::io;

use futures::StreamExt as _;
use k8s_openapi::api::coordination::v1::Lease;

use crate::base::clock::{self, Timer};
use crate::base::publish;
use crate::base::vip::{Condition, Peering};
use crate::integrations::kube::{Selector, WatchScope, WatchUpdate};
use crate::ownership::election::candidates::{GONE_AFTER, LEASE, PERIOD, PERIOD_JITTER};
use crate::ownership::election::directory::{Directory, Rivals};
use crate::ownership::election::lease::moment;
use crate::ownership::election::record::Version;
use crate::ownership::election::store::SharedStore;
use crate::ownership::election::{OtherCandidates, OtherNode, names};
use crate::ownership::legacy::Census;
use crate::ownership::liveness::{Client, Contact, Liveness};
use crate::settings::{LeaseConfig, Priority};
use writer::Writer;

/// What the candidacy for the Services lease shares with Service placement.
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
    /// Publishes the other candidates' heartbeat addresses, sessions and priorities.
    rivals: publish::Sender<Rivals>,
}

impl Candidacy {
    /// Creates the candidacy on `store`. `identity` is the node's name, and `instance` is this process's ID.
    pub(crate) fn in_store(config: LeaseConfig, identity: &str, instance: String, store: SharedStore) -> Self {
        Self {
            config,
            instance,
            node: identity.to_lowercase(),
            store,
            page: None,
            priority: Priority::default(),
            census: publish::Sender::default(),
            watches_others: publish::constant(true),
            heartbeats: Liveness::default().directory_client(),
            peering: publish::constant(None),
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

    /// Where this node receives heartbeats, if it does.
    fn contact(&self) -> Option<Contact> {
        self.heartbeats.liveness.evidence.get().own.clone()
    }

    /// Writes `condition` on change and every [`PERIOD`], and publishes the other candidates to `outputs`. Runs until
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
        tokio::try_join!(self.watch_while_enabled(outputs), self.publish_health(writer, condition)).map(drop)
    }

    /// Watches the other candidates for as long as that is enabled. In a large cluster only the holder watches them.
    async fn watch_while_enabled(&self, outputs: CandidateOutputs) -> io::Result<()> {
        let mut is_enabled = self.watches_others.clone();
        loop {
            let enabled = is_enabled.wait_for(|is_enabled| *is_enabled).await;
            if enabled.is_err() {
                // Placement has stopped, so nothing will enable the watch again.
                return Ok(());
            }
            let disabled = async { is_enabled.wait_for(|is_enabled| !*is_enabled).await.is_ok() };
            tokio::select! {
                result = self.watch_candidates(&outputs) => return result,
                true = disabled => {}
            }

            // Without the watch, what is known about the candidates would go stale.
            outputs.others.set(OtherCandidates::default());
            outputs.all.set(Vec::new());
            self.census.set(Census::Unknown);
        }
    }

    /// Publishes the other candidates whenever one of their Leases changes or expires.
    async fn watch_candidates(&self, outputs: &CandidateOutputs) -> io::Result<()> {
        let store = self.store.session("candidates' watch");
        let select = Selector::Labels(format!("{LEASE}={}", names::label_value(&self.config.name)));
        let scope = WatchScope { namespace: self.config.namespace.clone(), select };
        let mut events = store.watch(scope, self.config.renew_deadline, publish::constant(GONE_AFTER));
        let mut directory = Directory::new(clock::now(), &self.node);
        let mut timer = Timer::new()?;
        loop {
            tokio::select! {
                Some(event) = events.next() => self.handle_event(&mut directory, event),
                () = timer.until(directory.table().next_deadline(clock::now())) => {}
            }
            outputs.publish(&directory);
            self.census.set(directory.table().census(moment()));
        }
    }

    /// Applies a watch event to `directory`, and passes a change of the rivals to the elections and the detector.
    fn handle_event(&self, directory: &mut Directory, event: WatchUpdate<Lease>) {
        let now = clock::now();
        match event {
            WatchUpdate::All { version, items } => {
                let reports = items.into_iter().filter_map(|lease| self.parse_lease(lease)).collect();
                directory.replace(now, &Version(version), reports);
            }
            WatchUpdate::New(lease) | WatchUpdate::Changed(lease) => {
                if let Some(report) = self.parse_lease(lease) {
                    directory.set(now, report);
                }
            }
            WatchUpdate::Gone(lease) => {
                if let Some(report) = self.parse_lease(lease) {
                    directory.remove(&report.record.candidate.node);
                }
            }
        }

        // Most writes are periodic and change nothing, so they must not wake the elections.
        if *self.rivals.get() != *directory.rivals() {
            self.rivals.send(directory.rivals().clone());
            self.heartbeats.set_interest(directory.interest());
        }
    }

    /// Writes this node's candidate Lease periodically, and when its health, peering or heartbeat contact changes.
    async fn publish_health(&self, mut writer: Writer, mut conditions: publish::Receiver<Condition>) -> io::Result<()> {
        let mut timer = Timer::new()?;
        let mut evidence = self.heartbeats.liveness.evidence.clone();
        let mut peering = self.peering.clone();
        loop {
            // This only marks the value as seen. `Self::build_lease` reads it.
            peering.get_and_update();
            let condition = conditions.get_and_update();
            let contact = self.contact();
            let is_written = writer.write(self, &condition).await;

            // The jitter keeps nodes that started together from writing together.
            let period = PERIOD.mul_f64(rand::random_range(PERIOD_JITTER));
            let pause = if is_written { period } else { self.config.retry_period };
            let next_write_at = clock::now() + pause;
            let contact_changed = async { evidence.wait_for(|evidence| evidence.own != contact).await.is_ok() };
            tokio::select! {
                Ok(()) = conditions.changed() => {}
                Ok(()) = peering.changed() => {}
                true = contact_changed => {}
                () = timer.until(Some(next_write_at)) => {}
            }
        }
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

impl CandidateOutputs {
    /// Publishes the current candidates, and logs a change of the healthy ones.
    fn publish(&self, directory: &Directory) {
        let now = clock::now();
        let others = directory.others(now);
        if self.others.get().healthy != others.healthy {
            let nodes: Vec<&str> = others.healthy.iter().map(|candidate| candidate.node.as_str()).collect();
            tracing::info!(
                nodes = nodes.join(","),
                event = "candidates_changed",
                "healthy candidates changed (most preferred first)"
            );
        }
        self.others.set(others);
        self.all.set(directory.table().statuses(now));
    }
}

#[cfg(test)]
mod tests;
