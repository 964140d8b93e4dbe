//! Publishes this node's health in its candidate Lease and watches the other nodes' Leases. See [`candidates`].
//!
//! It uses its own store sessions, so it never blocks the election or waits for it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
use k8s_openapi::jiff::Timestamp;
use kube::api::ObjectMeta;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::base::clock::{self, Timer};
use crate::base::publish;
use crate::base::time::Instant;
use crate::base::vip::{Condition, Fitness, ObjectName, Peering};
use crate::integrations::kube::{CallError, Endpoints, Refusal, Scope, Seen, Select};
use crate::ownership::election::candidates::{
    self, FITNESS, GONE_AFTER, HEARD_BY, LEASE, Note, PAGE, PERIOD, REASON, Table,
};
use crate::ownership::election::lease::moment;
use crate::ownership::election::record::{INSTANCE, MicroTime, Version};
use crate::ownership::election::store::kubernetes::KubernetesStore;
use crate::ownership::election::store::{LeaseStore, SharedStore};
use crate::ownership::election::{Candidate, Census, Neighbour, Others, names};
use crate::ownership::liveness::{Client, Contact, Interest, Liveness};
use crate::settings::{LeaseConfig, Priority};

/// The annotation with the candidate's instance ID and [`Contact`], as JSON. An older release preserves the annotation,
/// but under another instance ID.
const HEARTBEAT: &str = "vipcast.io/heartbeat";
/// The annotation with the candidate's instance ID and [`Peering`], as JSON. It is absent without BGP.
const PEERING: &str = "vipcast.io/peering";
/// The annotation with a [`StoredPriority`]. It is absent for the default priority without fail-back.
const PRIORITY: &str = "vipcast.io/priority";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredPriority {
    /// The process that it applies to, because an older release preserves the annotation.
    instance: String,
    priority: u8,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    failback_seconds: Option<u32>,
}

impl StoredPriority {
    fn encode(instance: &str, priority: Priority) -> Option<String> {
        let failback_seconds = priority.failback.and_then(|delay| delay.as_secs().try_into().ok());
        let stored = Self { instance: instance.to_owned(), priority: priority.value, failback_seconds };
        serde_json::to_string(&stored).ok().filter(|_| priority != Priority::default())
    }

    fn decode(instance: &str, text: &str) -> Option<Priority> {
        let stored = serde_json::from_str::<Self>(text).ok().filter(|stored| stored.instance == instance)?;
        let failback = stored.failback_seconds.map(|seconds| Duration::from_secs(seconds.into()));
        Some(Priority { value: stored.priority, failback })
    }
}

/// Encodes an annotation that is valid only for the process `instance`.
fn encode_for(instance: &str, value: Option<&impl Serialize>) -> Option<String> {
    serde_json::to_string(&(instance, value?)).ok()
}

/// Decodes an annotation, unless a process other than `instance` wrote it.
fn decode_for<T: DeserializeOwned>(instance: &str, text: Option<&String>) -> Option<T> {
    let (author, value): (String, T) = serde_json::from_str(text?).ok()?;
    (author == instance).then_some(value)
}

/// What another candidate publishes for failover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rival {
    pub(crate) instance: String,
    pub(crate) contact: Option<Contact>,
    pub(crate) peering: Option<Peering>,
    pub(crate) fitness: Fitness,
    /// The number of its BGP sessions.
    pub(crate) sessions: usize,
    pub(crate) priority: Priority,
    /// When it was last seen to write its Lease. Tracked only if it has fail-back enabled.
    pub(crate) written: Option<Instant>,
}

/// By node.
pub(crate) type Rivals = BTreeMap<String, Rival>;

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
    /// As [`super::LeaseElection::new`]: `identity` is the node's name, `instance` the id of this process
    /// ([`super::instance`]).
    #[must_use]
    pub fn new(config: LeaseConfig, identity: &str, instance: String, endpoints: Endpoints) -> Self {
        Self::in_store(config, identity, instance, Arc::new(KubernetesStore::new(endpoints)))
    }

    /// Like [`Self::new`], for any lease store.
    pub(crate) fn in_store(config: LeaseConfig, identity: &str, instance: String, store: SharedStore) -> Self {
        let (census, observes) = (watch::Sender::default(), watch::channel(true).1);
        let (heartbeats, rivals) = (Liveness::default().client(String::new()), watch::Sender::default());
        Self {
            config,
            instance,
            node: identity.to_lowercase(),
            store,
            page: None,
            priority: Priority::default(),
            census,
            observes,
            heartbeats,
            peering: watch::channel(None).1,
            rivals,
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
    fn see_rivals(&self, seen: &Seen<Lease>) {
        let rival = |lease: &Lease| {
            let note = self.note(lease.clone()).filter(|note| note.candidate.node != self.node)?;
            let annotations = lease.metadata.annotations.as_ref()?;
            let contact = decode_for(&note.candidate.instance, annotations.get(HEARTBEAT));
            let peering = decode_for(&note.candidate.instance, annotations.get(PEERING));
            let priority =
                annotations.get(PRIORITY).and_then(|it| StoredPriority::decode(&note.candidate.instance, it));
            let priority = priority.unwrap_or_default();
            let written = (priority.failback.is_some() && !matches!(seen, Seen::All { .. })).then(clock::now);
            let Candidate { node, instance } = note.candidate;
            let rival =
                Rival { instance, contact, peering, fitness: note.fitness, sessions: note.heard_by, priority, written };
            Some((node, rival))
        };
        let is_changed = self.rivals.send_if_modified(|all| match seen {
            Seen::All { items, .. } => std::mem::replace(all, items.iter().filter_map(rival).collect()) != *all,
            Seen::New(lease) | Seen::Changed(lease) => {
                rival(lease).is_some_and(|(node, rival)| all.insert(node, rival.clone()) != Some(rival))
            }
            Seen::Gone(lease) => rival(lease).is_some_and(|(node, _)| all.remove(&node).is_some()),
        });
        if is_changed {
            let peers = self.rivals.borrow().values().filter_map(|rival| rival.contact.clone()).collect();
            self.heartbeats.set_interest(Interest { peers, ..Interest::default() });
        }
    }

    /// Publishes whether an older vipcast is a candidate, and watches the others only while the receiver holds `true`.
    pub(crate) fn with_census(self, ends: Option<(watch::Sender<Census>, watch::Receiver<bool>)>) -> Self {
        let Some((census, observes)) = ends else { return self };
        Self { census, observes, ..self }
    }

    /// Publishes the URL of this node's status page.
    #[must_use]
    pub fn with_page(self, page: Option<String>) -> Self {
        Self { page, ..self }
    }

    /// Writes `own` on change and every 12 seconds, and publishes the other candidates to `heard`. Runs until dropped.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub async fn run(self, own: watch::Receiver<Condition>, heard: Heard) -> io::Result<()> {
        let write = Writer { store: self.store.session("candidate"), stored: None, failed: None };
        tokio::try_join!(self.observe_on_demand(heard), self.publish_health(write, own)).map(drop)
    }

    async fn observe_on_demand(&self, heard: Heard) -> io::Result<()> {
        let mut observes = self.observes.clone();
        loop {
            let _ = observes.wait_for(|observes| *observes).await.map(drop);
            let paused = async { observes.wait_for(|observes| !*observes).await.is_ok() };
            tokio::select! {
                result = self.observe(&heard) => return result,
                true = paused => {}
            }
            publish::set(&heard.others, Others::default());
            publish::set(&heard.all, Vec::new());
            publish::set(&self.census, Census::Unknown);
        }
    }

    async fn observe(&self, heard: &Heard) -> io::Result<()> {
        let store = self.store.session("candidates' watch");
        let select = Select::Labels(format!("{LEASE}={}", names::label_value(&self.config.name)));
        let scope = Scope { namespace: self.config.namespace.clone(), select };
        let mut notes = store.watch(scope, self.config.renew_deadline, watch::channel(GONE_AFTER).1);
        let mut table = Table::new(clock::now(), &self.node);
        let mut due = Timer::new()?;
        loop {
            tokio::select! {
                Some(seen) = notes.next() => self.take(&mut table, seen),
                () = due.until(table.next_deadline(clock::now())) => {}
            }
            heard.publish(&table, &self.rivals.borrow());
            publish::set(&self.census, table.census(moment()));
        }
    }

    fn take(&self, table: &mut Table, seen: Seen<Lease>) {
        let now = clock::now();
        self.see_rivals(&seen);
        match seen {
            Seen::All { version, items } => {
                let notes = items.into_iter().filter_map(|lease| self.note(lease)).collect();
                table.replace(now, &Version(version), notes);
            }
            Seen::New(lease) | Seen::Changed(lease) => {
                if let Some(note) = self.note(lease) {
                    table.set(now, note);
                }
            }
            Seen::Gone(lease) => {
                if let Some(note) = self.note(lease) {
                    table.remove(&note.candidate.node);
                }
            }
        }
    }

    /// The name of a node's own Lease.
    fn name_of(&self, node: &str) -> String {
        names::candidate_lease(&self.config.name, node)
    }

    /// Parses a candidate Lease. Returns `None` for any other Lease with the same label.
    fn note(&self, lease: Lease) -> Option<Note> {
        let spec = lease.spec?;
        let mut annotations = lease.metadata.annotations?;
        let instance = annotations.remove(INSTANCE)?;
        // The object name may be a digest, so the node name comes from the instance ID.
        let node = instance.rsplit_once('/')?.0.to_owned();
        if lease.metadata.name? != self.name_of(&node) {
            return None;
        }
        Some(Note {
            candidate: Candidate { node, instance },
            fitness: candidates::of_word(annotations.get(FITNESS)?),
            reason: annotations.remove(REASON).unwrap_or_default(),
            heard_by: annotations.get(HEARD_BY).and_then(|text| text.parse().ok()).unwrap_or_default(),
            page: annotations.remove(PAGE),
            renewed: spec.renew_time.map(|time| MicroTime(time.0.as_microsecond())),
            version: Version(lease.metadata.resource_version.unwrap_or_default()),
        })
    }

    async fn publish_health(&self, mut writer: Writer, mut own: watch::Receiver<Condition>) -> io::Result<()> {
        let (mut due, mut evidence) = (Timer::new()?, self.heartbeats.liveness.evidence.clone());
        let mut peering = self.peering.clone();
        loop {
            peering.mark_unchanged();
            let (condition, contact) = (own.borrow_and_update().clone(), self.contact());
            let pause = match writer.write(self, &condition).await {
                Ok(()) => PERIOD.mul_f64(rand::random_range(0.9..=1.0)),
                Err(()) => self.config.retry_period,
            };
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
        annotations.insert(FITNESS.to_owned(), candidates::word(condition.fitness).to_owned());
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
pub struct Heard {
    /// The possible successors.
    pub others: watch::Sender<Others>,
    /// All recently seen candidates.
    pub all: watch::Sender<Vec<Neighbour>>,
}

impl Heard {
    fn publish(&self, table: &Table, rivals: &Rivals) {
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
        publish::set(&self.all, table.neighbours(now));
    }
}

/// Writes this node's candidate Lease.
struct Writer {
    store: Box<dyn LeaseStore>,
    /// The last stored version, if known.
    stored: Option<Lease>,
    /// The last rejection, to log it only once.
    failed: Option<Refusal>,
}

impl Writer {
    async fn write(&mut self, candidacy: &Candidacy, condition: &Condition) -> Result<(), ()> {
        match self.attempt(candidacy, condition).await {
            Ok(stored) => {
                (self.stored, self.failed) = (Some(stored), None);
                Ok(())
            }
            Err(error) => {
                self.stored = None;
                self.log_rejection(candidacy, error);
                Err(())
            }
        }
    }

    async fn attempt(&mut self, candidacy: &Candidacy, condition: &Condition) -> Result<Lease, CallError> {
        let limit = candidacy.config.renew_deadline;
        let name = candidacy.name_of(&candidacy.node);
        let stored = match self.stored.take() {
            Some(stored) => Some(stored),
            None => self.store.get(ObjectName::new(&candidacy.config.namespace, &name), limit).await?,
        };
        self.store.put(candidacy.lease(stored.as_ref(), condition), limit).await
    }

    /// Logs a new rejection. The store logs transport errors, and conflicts are expected.
    fn log_rejection(&mut self, candidacy: &Candidacy, error: CallError) {
        let CallError::Answer(refusal) = error else { return };
        let harmless = matches!(refusal, Refusal::Conflict | Refusal::AlreadyExists | Refusal::Doubled);
        if !harmless && self.failed.as_ref() != Some(&refusal) {
            let lease = format!("{}/{}", candidacy.config.namespace, candidacy.name_of(&candidacy.node));
            tracing::warn!(
                lease,
                reason = %refusal,
                event = "candidate_lease_denied",
                "failed to write this node's candidate lease; retrying. The node cannot receive a handover until the \
                 write succeeds"
            );
            self.failed = Some(refusal);
        }
    }
}

#[cfg(test)]
mod tests;
