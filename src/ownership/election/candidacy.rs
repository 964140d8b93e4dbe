//! Publishes this node's health in its candidate Lease and watches the other nodes' Leases. See [`candidates`].
//!
//! It uses its own store sessions, so it never blocks the election or waits for it.

mod annotations;
mod writer;

use std::io;

use futures::StreamExt as _;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
use k8s_openapi::jiff::Timestamp;
use kube::api::ObjectMeta;

use crate::base::clock::{self, Timer};
use crate::base::publish;
use crate::base::vip::{Condition, Peering};
use crate::integrations::kube::{Selector, WatchScope, WatchUpdate};
use crate::ownership::election::candidates::{
    self, CandidateRecord, GONE_AFTER, HEALTH, LEASE, PAGE, PERIOD, PERIOD_JITTER, REASON, SESSIONS,
};
use crate::ownership::election::directory::{CandidateReport, Directory, Rivals};
use crate::ownership::election::lease::moment;
use crate::ownership::election::record::{INSTANCE, MicroTime, Version};
use crate::ownership::election::store::SharedStore;
use crate::ownership::election::{Candidate, OtherCandidates, OtherNode, names};
use crate::ownership::legacy::Census;
use crate::ownership::liveness::{Client, Contact, Liveness};
use crate::settings::{LeaseConfig, Priority};
use annotations::{HEARTBEAT, PEERING, PRIORITY, StoredPriority, decode_for, encode_for};
use writer::Writer;

/// What the candidacy for the Services lease shares with Service placement.
#[derive(Clone, Debug)]
pub(crate) struct CensusChannels {
    /// Whether an older vipcast is a candidate.
    pub(crate) census: publish::Sender<Census>,
    /// Whether to watch the other candidates.
    pub(crate) observes: publish::Receiver<bool>,
}

/// This node among the candidates for one lease.
#[derive(Debug)]
pub(crate) struct Candidacy {
    config: LeaseConfig,
    node: String,
    instance: String,
    store: SharedStore,
    page: Option<String>,
    priority: Priority,
    census: publish::Sender<Census>,
    /// Whether to watch the other candidates.
    observes: publish::Receiver<bool>,
    heartbeats: Client,
    peering: publish::Receiver<Option<Peering>>,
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
            observes: publish::constant(true),
            heartbeats: Liveness::default().client(String::new()),
            peering: publish::constant(None),
            rivals: publish::Sender::default(),
        }
    }

    /// Publishes where this node receives heartbeats, and accepts those of the other candidates.
    pub(crate) fn with_liveness(self, liveness: &Liveness) -> Self {
        Self { heartbeats: liveness.client(String::new()), ..self }
    }

    /// Publishes this node's AS numbers.
    pub(crate) fn with_peering(self, peering: publish::Receiver<Option<Peering>>) -> Self {
        Self { peering, ..self }
    }

    /// Publishes this node's priority.
    pub(crate) fn with_priority(self, priority: Priority) -> Self {
        Self { priority, ..self }
    }

    pub(crate) fn rivals(&self) -> publish::Receiver<Rivals> {
        self.rivals.subscribe()
    }

    fn contact(&self) -> Option<Contact> {
        self.heartbeats.liveness.evidence.get().own.clone()
    }

    /// Connects the candidacy to Service placement.
    pub(crate) fn with_census(self, channels: CensusChannels) -> Self {
        Self { census: channels.census, observes: channels.observes, ..self }
    }

    /// Publishes the URL of this node's status page.
    pub(crate) fn with_page(self, page: Option<String>) -> Self {
        Self { page, ..self }
    }

    /// Writes `own` on change and every 12 seconds, and publishes the other candidates to `outputs`. Runs until
    /// dropped.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub(crate) async fn run(self, own: publish::Receiver<Condition>, outputs: CandidateOutputs) -> io::Result<()> {
        let writer = Writer::new(self.store.session("candidate"));
        tokio::try_join!(self.observe_on_demand(outputs), self.publish_health(writer, own)).map(drop)
    }

    /// Watches the other candidates while `observes` is true.
    async fn observe_on_demand(&self, outputs: CandidateOutputs) -> io::Result<()> {
        let mut observes = self.observes.clone();
        loop {
            let _ = observes.wait_for(|observes| *observes).await;
            let paused = async { observes.wait_for(|observes| !*observes).await.is_ok() };
            tokio::select! {
                result = self.observe(&outputs) => return result,
                true = paused => {}
            }

            // Without the watch, what is known about the candidates would go stale.
            outputs.others.set(OtherCandidates::default());
            outputs.all.set(Vec::new());
            self.census.set(Census::Unknown);
        }
    }

    async fn observe(&self, outputs: &CandidateOutputs) -> io::Result<()> {
        let store = self.store.session("candidates' watch");
        let select = Selector::Labels(format!("{LEASE}={}", names::label_value(&self.config.name)));
        let scope = WatchScope { namespace: self.config.namespace.clone(), select };
        let mut events = store.watch(scope, self.config.renew_deadline, publish::constant(GONE_AFTER));
        let mut directory = Directory::new(clock::now(), &self.node);
        let mut due = Timer::new()?;
        loop {
            tokio::select! {
                Some(event) = events.next() => self.handle_event(&mut directory, event),
                () = due.until(directory.table().next_deadline(clock::now())) => {}
            }
            outputs.publish(&directory);
            self.census.set(directory.table().census(moment()));
        }
    }

    fn handle_event(&self, directory: &mut Directory, event: WatchUpdate<Lease>) {
        let now = clock::now();
        match event {
            WatchUpdate::All { version, items } => {
                let reports = items.into_iter().filter_map(|lease| self.parse(lease)).collect();
                directory.replace(now, &Version(version), reports);
            }
            WatchUpdate::New(lease) | WatchUpdate::Changed(lease) => {
                if let Some(report) = self.parse(lease) {
                    directory.set(now, report);
                }
            }
            WatchUpdate::Gone(lease) => {
                if let Some(report) = self.parse(lease) {
                    directory.remove(&report.record.candidate.node);
                }
            }
        }

        if *self.rivals.get() != *directory.rivals() {
            self.rivals.send(directory.rivals().clone());
            self.heartbeats.set_interest(directory.interest());
        }
    }

    /// The name of a node's own Lease.
    fn name_of(&self, node: &str) -> String {
        names::candidate_lease(&self.config.name, node)
    }

    /// Parses a candidate Lease. Returns `None` for any other Lease with the same label.
    fn parse(&self, lease: Lease) -> Option<CandidateReport> {
        let spec = lease.spec?;
        let mut annotations = lease.metadata.annotations?;
        let instance = annotations.remove(INSTANCE)?;
        // The object name may be a digest, so the node name comes from the instance ID.
        let (node, _) = instance.rsplit_once('/')?;
        let node = node.to_owned();
        if lease.metadata.name? != self.name_of(&node) {
            return None;
        }

        let contact = decode_for(&instance, annotations.get(HEARTBEAT));
        let peering = decode_for(&instance, annotations.get(PEERING));
        let priority = annotations.get(PRIORITY).and_then(|text| StoredPriority::decode(&instance, text));
        let record = CandidateRecord {
            candidate: Candidate { node, instance },
            health: candidates::parse_health(annotations.get(HEALTH)?),
            reason: annotations.remove(REASON).unwrap_or_default(),
            established_sessions: annotations.get(SESSIONS).and_then(|text| text.parse().ok()).unwrap_or_default(),
            page: annotations.remove(PAGE),
            renewed: spec.renew_time.map(|time| MicroTime(time.0.as_microsecond())),
            version: Version(lease.metadata.resource_version.unwrap_or_default()),
        };
        Some(CandidateReport { record, contact, peering, priority: priority.unwrap_or_default() })
    }

    /// Writes this node's candidate Lease periodically, and when its health, peering or heartbeat contact changes.
    async fn publish_health(&self, mut writer: Writer, mut own: publish::Receiver<Condition>) -> io::Result<()> {
        let mut due = Timer::new()?;
        let mut evidence = self.heartbeats.liveness.evidence.clone();
        let mut peering = self.peering.clone();
        loop {
            // This only marks the value as seen. `Self::lease` reads it.
            peering.get_and_update();
            let condition = own.get_and_update();
            let contact = self.contact();
            let is_written = writer.write(self, &condition).await;

            // The jitter keeps nodes that started together from writing together.
            let pause =
                if is_written { PERIOD.mul_f64(rand::random_range(PERIOD_JITTER)) } else { self.config.retry_period };
            let next = clock::now() + pause;
            tokio::select! {
                Ok(()) = own.changed() => {}
                Ok(()) = peering.changed() => {}
                true = async { evidence.wait_for(|evidence| evidence.own != contact).await.is_ok() } => {}
                () = due.until(Some(next)) => {}
            }
        }
    }

    /// Builds the candidate Lease for `condition`, keeping foreign metadata from `stored`.
    fn lease(&self, stored: Option<&Lease>, condition: &Condition) -> Lease {
        let mut lease = stored.cloned().unwrap_or_default();
        let kept = lease.metadata;
        let mut labels = kept.labels.unwrap_or_default();
        labels.insert(LEASE.to_owned(), names::label_value(&self.config.name));

        let mut annotations = kept.annotations.unwrap_or_default();
        annotations.insert(INSTANCE.to_owned(), self.instance.clone());
        annotations.insert(HEALTH.to_owned(), candidates::encode_health(condition.health).to_owned());
        annotations.insert(REASON.to_owned(), condition.reason.clone());
        annotations.insert(SESSIONS.to_owned(), condition.established_sessions.to_string());

        let contact = encode_for(&self.instance, self.contact().as_ref());
        let peering = encode_for(&self.instance, (*self.peering.get()).as_ref());
        let priority = StoredPriority::encode(&self.instance, self.priority);
        for (key, value) in [(PAGE, self.page.clone()), (HEARTBEAT, contact), (PEERING, peering), (PRIORITY, priority)]
        {
            match value {
                Some(value) => annotations.insert(key.to_owned(), value),
                None => annotations.remove(key),
            };
        }

        lease.metadata = ObjectMeta {
            name: Some(self.name_of(&self.node)),
            namespace: Some(self.config.namespace.clone()),
            labels: Some(labels),
            annotations: Some(annotations),
            managed_fields: None,
            ..kept
        };
        lease.spec = Some(LeaseSpec {
            // A holder here would look like a leader in `kubectl get leases`.
            holder_identity: None,
            lease_duration_seconds: i32::try_from(GONE_AFTER.as_secs()).ok(),
            renew_time: Timestamp::from_microsecond(moment().wall.0).ok().map(meta::MicroTime),
            ..LeaseSpec::default()
        });
        lease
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
