//! Publishes this node's health in its candidate Lease and watches the other nodes' Leases. See [`candidates`].
//!
//! It uses its own store sessions, so it never blocks the election or waits for it.

mod annotations;
mod writer;

use std::collections::BTreeMap;
use std::io;

use futures::StreamExt as _;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
use k8s_openapi::jiff::Timestamp;
use kube::api::ObjectMeta;
use tokio::sync::watch;

use crate::base::clock::{self, Timer};
use crate::base::publish;
use crate::base::time::Instant;
use crate::base::vip::{Condition, NodeHealth, Peering};
use crate::integrations::kube::{Selector, WatchScope, WatchUpdate};
use crate::ownership::election::candidates::{
    self, CandidateRecord, CandidateTable, FITNESS, GONE_AFTER, HEARD_BY, LEASE, PAGE, PERIOD, REASON,
};
use crate::ownership::election::lease::moment;
use crate::ownership::election::record::{INSTANCE, MicroTime, Version};
use crate::ownership::election::store::SharedStore;
use crate::ownership::election::{Candidate, OtherNode, Others, names};
use crate::ownership::legacy::Census;
use crate::ownership::liveness::{Client, Contact, Interest, Liveness};
use crate::settings::{LeaseConfig, Priority};
use annotations::{HEARTBEAT, PEERING, PRIORITY, StoredPriority, decode_for, encode_for};
use writer::Writer;

/// What another candidate publishes for failover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rival {
    pub(crate) instance: String,
    pub(crate) contact: Option<Contact>,
    pub(crate) peering: Option<Peering>,
    pub(crate) fitness: NodeHealth,
    /// The number of its BGP sessions.
    pub(crate) sessions: usize,
    pub(crate) priority: Priority,
    /// When it was last seen to write its Lease. Tracked only if it has fail-back enabled.
    pub(crate) written: Option<Instant>,
}

/// By node.
pub(crate) type Rivals = BTreeMap<String, Rival>;

/// What the candidacy for the Services lease shares with Service placement.
#[derive(Clone, Debug)]
pub(crate) struct CensusChannels {
    /// Whether an older vipcast is a candidate.
    pub(crate) census: watch::Sender<Census>,
    /// Whether to watch the other candidates.
    pub(crate) observes: watch::Receiver<bool>,
}

/// This node among the candidates for one lease.
#[derive(Debug)]
pub struct Candidacy {
    config: LeaseConfig,
    node: String,
    instance: String,
    store: SharedStore,
    page: Option<String>,
    priority: Priority,
    census: watch::Sender<Census>,
    /// Whether to watch the other candidates.
    observes: watch::Receiver<bool>,
    heartbeats: Client,
    peering: watch::Receiver<Option<Peering>>,
    rivals: watch::Sender<Rivals>,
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
            census: watch::Sender::default(),
            observes: watch::channel(true).1,
            heartbeats: Liveness::default().client(String::new()),
            peering: watch::channel(None).1,
            rivals: watch::Sender::default(),
        }
    }

    /// Publishes where this node receives heartbeats, and accepts those of the other candidates.
    pub(crate) fn with_liveness(self, liveness: &Liveness) -> Self {
        Self { heartbeats: liveness.client(String::new()), ..self }
    }

    /// Publishes this node's AS numbers.
    pub(crate) fn with_peering(self, peering: watch::Receiver<Option<Peering>>) -> Self {
        Self { peering, ..self }
    }

    /// Publishes this node's priority.
    pub(crate) fn with_priority(self, priority: Priority) -> Self {
        Self { priority, ..self }
    }

    pub(crate) fn rivals(&self) -> watch::Receiver<Rivals> {
        self.rivals.subscribe()
    }

    fn contact(&self) -> Option<Contact> {
        self.heartbeats.liveness.evidence.borrow().own.clone()
    }

    /// Applies a watch event to the rivals. They do not expire, so that heartbeats continue during an API outage.
    fn update_rivals(&self, seen: &WatchUpdate<Lease>) {
        let is_changed = self.rivals.send_if_modified(|rivals| match seen {
            WatchUpdate::All { items, .. } => {
                let listed: Rivals = items.iter().filter_map(|lease| self.parse_rival(lease, None)).collect();
                let is_changed = *rivals != listed;
                *rivals = listed;
                is_changed
            }
            WatchUpdate::New(lease) | WatchUpdate::Changed(lease) => {
                let Some((node, rival)) = self.parse_rival(lease, Some(clock::now())) else { return false };
                let is_changed = rivals.get(&node) != Some(&rival);
                rivals.insert(node, rival);
                is_changed
            }
            WatchUpdate::Gone(lease) => {
                let Some((node, _)) = self.parse_rival(lease, None) else { return false };
                rivals.remove(&node).is_some()
            }
        });

        if is_changed {
            let peers = self.rivals.borrow().values().filter_map(|rival| rival.contact.clone()).collect();
            self.heartbeats.set_interest(Interest { peers, ..Interest::default() });
        }
    }

    /// Parses another node's candidate Lease. `written` is when it was written, if that was observed.
    fn parse_rival(&self, lease: &Lease, written: Option<Instant>) -> Option<(String, Rival)> {
        let record = self.parse(lease.clone())?;
        let Candidate { node, instance } = record.candidate;
        if node == self.node {
            return None;
        }

        let annotations = lease.metadata.annotations.as_ref()?;
        let priority = annotations.get(PRIORITY).and_then(|text| StoredPriority::decode(&instance, text));
        let priority = priority.unwrap_or_default();
        let rival = Rival {
            contact: decode_for(&instance, annotations.get(HEARTBEAT)),
            peering: decode_for(&instance, annotations.get(PEERING)),
            instance,
            fitness: record.fitness,
            sessions: record.heard_by,
            priority,
            // Only fail-back needs this, and it makes every periodic write wake the elections.
            written: if priority.failback.is_some() { written } else { None },
        };
        Some((node, rival))
    }

    /// Connects the candidacy to Service placement.
    pub(crate) fn with_census(self, channels: CensusChannels) -> Self {
        Self { census: channels.census, observes: channels.observes, ..self }
    }

    /// Publishes the URL of this node's status page.
    #[must_use]
    pub fn with_page(self, page: Option<String>) -> Self {
        Self { page, ..self }
    }

    /// Writes `own` on change and every 12 seconds, and publishes the other candidates to `outputs`. Runs until dropped.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub async fn run(self, own: watch::Receiver<Condition>, outputs: CandidateOutputs) -> io::Result<()> {
        let writer = Writer::new(self.store.session("candidate"));
        tokio::try_join!(self.observe_on_demand(outputs), self.publish_health(writer, own)).map(drop)
    }

    async fn observe_on_demand(&self, outputs: CandidateOutputs) -> io::Result<()> {
        let mut observes = self.observes.clone();
        loop {
            let _ = observes.wait_for(|observes| *observes).await.map(drop);
            let paused = async { observes.wait_for(|observes| !*observes).await.is_ok() };
            tokio::select! {
                result = self.observe(&outputs) => return result,
                true = paused => {}
            }
            publish::set(&outputs.others, Others::default());
            publish::set(&outputs.all, Vec::new());
            publish::set(&self.census, Census::Unknown);
        }
    }

    async fn observe(&self, outputs: &CandidateOutputs) -> io::Result<()> {
        let store = self.store.session("candidates' watch");
        let select = Selector::Labels(format!("{LEASE}={}", names::label_value(&self.config.name)));
        let scope = WatchScope { namespace: self.config.namespace.clone(), select };
        let mut events = store.watch(scope, self.config.renew_deadline, watch::channel(GONE_AFTER).1);
        let mut table = CandidateTable::new(clock::now(), &self.node);
        let mut due = Timer::new()?;
        loop {
            tokio::select! {
                Some(seen) = events.next() => self.handle_event(&mut table, seen),
                () = due.until(table.next_deadline(clock::now())) => {}
            }
            outputs.publish(&table, &self.rivals.borrow());
            publish::set(&self.census, table.census(moment()));
        }
    }

    fn handle_event(&self, table: &mut CandidateTable, seen: WatchUpdate<Lease>) {
        let now = clock::now();
        self.update_rivals(&seen);
        match seen {
            WatchUpdate::All { version, items } => {
                let records = items.into_iter().filter_map(|lease| self.parse(lease)).collect();
                table.replace(now, &Version(version), records);
            }
            WatchUpdate::New(lease) | WatchUpdate::Changed(lease) => {
                if let Some(record) = self.parse(lease) {
                    table.set(now, record);
                }
            }
            WatchUpdate::Gone(lease) => {
                if let Some(record) = self.parse(lease) {
                    table.remove(&record.candidate.node);
                }
            }
        }
    }

    /// The name of a node's own Lease.
    fn name_of(&self, node: &str) -> String {
        names::candidate_lease(&self.config.name, node)
    }

    /// Parses a candidate Lease. Returns `None` for any other Lease with the same label.
    fn parse(&self, lease: Lease) -> Option<CandidateRecord> {
        let spec = lease.spec?;
        let mut annotations = lease.metadata.annotations?;
        let instance = annotations.remove(INSTANCE)?;
        // The object name may be a digest, so the node name comes from the instance ID.
        let node = instance.rsplit_once('/')?.0.to_owned();
        if lease.metadata.name? != self.name_of(&node) {
            return None;
        }
        Some(CandidateRecord {
            candidate: Candidate { node, instance },
            fitness: candidates::parse_health(annotations.get(FITNESS)?),
            reason: annotations.remove(REASON).unwrap_or_default(),
            heard_by: annotations.get(HEARD_BY).and_then(|text| text.parse().ok()).unwrap_or_default(),
            page: annotations.remove(PAGE),
            renewed: spec.renew_time.map(|time| MicroTime(time.0.as_microsecond())),
            version: Version(lease.metadata.resource_version.unwrap_or_default()),
        })
    }

    async fn publish_health(&self, mut writer: Writer, mut own: watch::Receiver<Condition>) -> io::Result<()> {
        let mut due = Timer::new()?;
        let mut evidence = self.heartbeats.liveness.evidence.clone();
        let mut peering = self.peering.clone();
        loop {
            peering.mark_unchanged();
            let condition = own.borrow_and_update().clone();
            let contact = self.contact();
            let is_written = writer.write(self, &condition).await;

            // Jitter keeps nodes that started together from writing together.
            let pause =
                if is_written { PERIOD.mul_f64(rand::random_range(0.9..=1.0)) } else { self.config.retry_period };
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
        annotations.insert(FITNESS.to_owned(), candidates::encode_health(condition.fitness).to_owned());
        annotations.insert(REASON.to_owned(), condition.reason.clone());
        annotations.insert(HEARD_BY.to_owned(), condition.heard_by.to_string());

        let contact = encode_for(&self.instance, self.contact().as_ref());
        let peering = encode_for(&self.instance, publish::get(&self.peering).as_ref());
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
pub struct CandidateOutputs {
    /// The possible successors.
    pub others: watch::Sender<Others>,
    /// All recently seen candidates.
    pub all: watch::Sender<Vec<OtherNode>>,
}

impl CandidateOutputs {
    fn publish(&self, table: &CandidateTable, rivals: &Rivals) {
        let now = clock::now();
        let others = table.by_priority(now, |node| rivals.get(node).map(|rival| rival.priority).unwrap_or_default());
        if self.others.borrow().fit != others.fit {
            let nodes: Vec<&str> = others.fit.iter().map(|candidate| candidate.node.as_str()).collect();
            tracing::info!(
                nodes = nodes.join(","),
                event = "candidates_changed",
                "healthy candidates changed (most preferred first)"
            );
        }
        publish::set(&self.others, others);
        publish::set(&self.all, table.statuses(now));
    }
}

#[cfg(test)]
mod tests;
