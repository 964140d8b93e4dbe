//! Publishes this node's health in its candidate Lease and watches the other nodes' Leases.
//!
//! [`vipcast_ownership_core::election::candidates`] explains candidate Leases. The writer and the watcher open their own sessions on the lease
//! store, so they never block the election or wait for it.

mod annotations;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
use k8s_openapi::jiff::Timestamp;
use kube::api::ObjectMeta;

use self::annotations::{
    HEARTBEAT, IMPAIRMENT, PEERING, PRIORITY, SETTINGS, StoredPriority, WITHDRAWN, decode_for, encode_for,
};
use super::lease::moment;
use super::names;
use super::store::{LeaseStore, SharedStore};
use crate::liveness::{Client, Liveness};
use vipcast_base::call::{CallError, Rejection};
use vipcast_base::vip::{Condition, ObjectName, Peering};
use vipcast_integrations::kube::{Selector, WatchScope, WatchUpdate};
use vipcast_ownership_core::election::agreement::{Comparison, SharedSettings};
use vipcast_ownership_core::election::candidates::{
    self, CandidateRecord, GONE_AFTER, HEALTH, LEASE, PAGE, REASON, SESSIONS,
};
use vipcast_ownership_core::election::directory::{CandidateReport, Directory, Rivals, WithdrawnTerms};
use vipcast_ownership_core::election::own_candidate::{self, PERIOD_JITTER};
use vipcast_ownership_core::election::record::{INSTANCE, MicroTime, Version};
use vipcast_ownership_core::election::state::Elections;
use vipcast_ownership_core::election::{Candidate, Leadership, OtherCandidates, OtherNode};
use vipcast_ownership_core::liveness::Contact;
use vipcast_ownership_core::placement::planner::SMALL_CLUSTER;
use vipcast_runtime::clock::{self, Timer};
use vipcast_runtime::publish;
use vipcast_settings::{LeaseConfig, Priority};

/// A follower in a large cluster counts the candidates again after this time for each of them. The cost of the lists
/// per second thus does not depend on their number.
const RECOUNT_SPACING: Duration = Duration::from_secs(5);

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
    /// Whether to watch the other candidates.
    watches_others: publish::Receiver<bool>,
    /// Shows the holder of the lease. It stays empty if followers need all candidates too.
    elections: publish::Receiver<Elections>,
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
    /// This node's settings on which all candidates must agree.
    settings: publish::Receiver<SharedSettings>,
    /// Publishes them beside those of the other candidates.
    comparison: publish::Sender<Comparison>,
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
            watches_others: publish::constant(true),
            elections: publish::constant(Elections::default()),
            heartbeats: Liveness::default().directory_client(),
            peering: publish::constant(None),
            withdrawn: publish::constant(WithdrawnTerms::new()),
            stored_withdrawn: publish::Sender::default(),
            rivals: publish::Sender::default(),
            settings: publish::constant(SharedSettings::default()),
            comparison: publish::Sender::default(),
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

    /// Publishes this node's `settings`, and sends those of all candidates to `comparison`.
    pub(crate) fn with_settings(
        self,
        settings: publish::Receiver<SharedSettings>,
        comparison: publish::Sender<Comparison>,
    ) -> Self {
        Self { settings, comparison, ..self }
    }

    /// Watches the other candidates only while `watches_others` is set.
    pub(crate) fn with_watch_switch(self, watches_others: publish::Receiver<bool>) -> Self {
        Self { watches_others, ..self }
    }

    /// In a large cluster, watches only the holder's candidate Lease while `elections` shows that this node follows.
    pub(crate) fn with_holder(self, elections: publish::Receiver<Elections>) -> Self {
        Self { elections, ..self }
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

    /// The name of a node's own Lease.
    fn lease_name(&self, node: &str) -> String {
        names::candidate_lease(&self.config.name, node)
    }

    /// Parses a candidate Lease. Returns `None` for any other Lease with the same label.
    fn parse_lease(&self, lease: Lease) -> Option<CandidateReport> {
        let spec = lease.spec?;
        let mut annotations = lease.metadata.annotations?;
        let instance = annotations.remove(INSTANCE)?;
        // The object name may be a digest, so the node name comes from the instance ID.
        let (node, _) = instance.rsplit_once('/')?;
        let node = node.to_owned();
        if lease.metadata.name? != self.lease_name(&node) {
            return None;
        }

        let contact = decode_for(&instance, annotations.get(HEARTBEAT));
        let peering = decode_for(&instance, annotations.get(PEERING));
        let withdrawn = decode_for(&instance, annotations.get(WITHDRAWN)).unwrap_or_default();
        let priority = annotations.get(PRIORITY).and_then(|text| StoredPriority::decode(&instance, text));
        let settings = decode_for(&instance, annotations.get(SETTINGS)).map(Arc::new);
        let impairment: Option<String> = decode_for(&instance, annotations.get(IMPAIRMENT));
        let record = CandidateRecord {
            candidate: Candidate { node, instance },
            health: candidates::parse_health(annotations.get(HEALTH)?),
            impairment: impairment.as_deref().and_then(candidates::parse_impairment),
            reason: annotations.remove(REASON).unwrap_or_default(),
            established_sessions: annotations.get(SESSIONS).and_then(|text| text.parse().ok()).unwrap_or_default(),
            page: annotations.remove(PAGE),
            renewed: spec.renew_time.map(|time| MicroTime(time.0.as_microsecond())),
            version: Version(lease.metadata.resource_version.unwrap_or_default()),
        };
        Some(CandidateReport { record, contact, peering, withdrawn, priority: priority.unwrap_or_default(), settings })
    }

    /// Builds the candidate Lease for `condition`, keeping foreign metadata from `stored`.
    fn build_lease(&self, stored: Option<&Lease>, condition: &Condition) -> Lease {
        let mut lease = stored.cloned().unwrap_or_default();
        let metadata = lease.metadata;
        let mut labels = metadata.labels.unwrap_or_default();
        labels.insert(LEASE.to_owned(), names::label_value(&self.config.name));

        let mut annotations = metadata.annotations.unwrap_or_default();
        self.annotate(&mut annotations, condition);

        lease.metadata = ObjectMeta {
            name: Some(self.lease_name(&self.node)),
            namespace: Some(self.config.namespace.clone()),
            labels: Some(labels),
            annotations: Some(annotations),
            managed_fields: None,
            ..metadata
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

    /// Sets vipcast's annotations, and leaves all others unchanged.
    fn annotate(&self, annotations: &mut BTreeMap<String, String>, condition: &Condition) {
        annotations.insert(INSTANCE.to_owned(), self.instance.clone());
        annotations.insert(HEALTH.to_owned(), candidates::encode_health(condition.health).to_owned());
        annotations.insert(REASON.to_owned(), condition.reason.clone());
        annotations.insert(SESSIONS.to_owned(), condition.established_sessions.to_string());

        let contact = encode_for(&self.instance, self.contact().as_ref());
        let peering = encode_for(&self.instance, (*self.peering.get()).as_ref());
        let terms = self.withdrawn.get();
        let withdrawn = if terms.is_empty() { None } else { encode_for(&self.instance, Some(&*terms)) };
        let priority = StoredPriority::encode(&self.instance, self.priority);
        let own = self.settings.get();
        let settings = if *own == SharedSettings::default() { None } else { encode_for(&self.instance, Some(&*own)) };
        let impairment = condition.impairment.and_then(candidates::encode_impairment);
        let optional = [
            (PAGE, self.page.clone()),
            (HEARTBEAT, contact),
            (IMPAIRMENT, encode_for(&self.instance, impairment.as_ref())),
            (PEERING, peering),
            (WITHDRAWN, withdrawn),
            (PRIORITY, priority),
            (SETTINGS, settings),
        ];
        for (key, value) in optional {
            match value {
                Some(value) => annotations.insert(key.to_owned(), value),
                None => annotations.remove(key),
            };
        }
    }

    /// Watches the other candidates for as long as that is enabled. In a large cluster only the holder watches them.
    async fn watch_while_enabled(&self, outputs: CandidateOutputs) -> io::Result<()> {
        let mut is_enabled = self.watches_others.clone();
        loop {
            let wait_result = is_enabled.wait_for(|is_enabled| *is_enabled).await;
            if wait_result.is_err() {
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
            self.comparison.set(Comparison::default());
        }
    }

    /// Watches all candidates, or only the holder for as long as this node is one of many followers.
    async fn watch_candidates(&self, outputs: &CandidateOutputs) -> io::Result<()> {
        loop {
            let all = Selector::Labels(format!("{LEASE}={}", names::label_value(&self.config.name)));
            let crowd = self.watch_selected(all, outputs).await?;
            let recount_at = clock::now() + RECOUNT_SPACING * u32::try_from(crowd.size).unwrap_or_default();
            clock::timeout_at(recount_at, self.watch_holder(crowd.holder, outputs)).await.transpose()?;
        }
    }

    /// Watches each holder's candidate Lease, until this node holds the lease. A follower acknowledges heartbeats only
    /// from a candidate that it knows, so the holder would otherwise have no successors.
    async fn watch_holder(&self, mut holder: String, outputs: &CandidateOutputs) -> io::Result<()> {
        let mut elections = self.elections.clone();
        loop {
            let select = Selector::Named(self.lease_name(&holder));
            // A vacant lease changes nothing, because all nodes would list all candidates at once.
            let has_new_holder = |elections: &Elections| match self.leadership(elections) {
                Leadership::Held { .. } => true,
                Leadership::Follower { holder: current, .. } => current.is_some_and(|current| current != holder),
            };
            let current = tokio::select! {
                result = self.watch_selected(select, outputs) => return result.map(drop),
                Ok(current) = elections.wait_for(has_new_holder) => current,
            };
            let Leadership::Follower { holder: Some(next), .. } = self.leadership(&current) else { return Ok(()) };
            holder = next;
        }
    }

    fn leadership(&self, elections: &Elections) -> Leadership {
        let election = elections.all.get(&self.config.lease());
        election.map_or(Leadership::UNKNOWN, |election| election.leadership.clone())
    }

    /// `None` unless this node follows another one in a large cluster.
    fn crowd(&self, directory: &Directory) -> Option<Crowd> {
        let leadership = self.leadership(&self.elections.get());
        let Leadership::Follower { holder: Some(holder), .. } = leadership else { return None };
        // The directory leaves this node out.
        let size = directory.table().running(moment()).count() + 1;
        if size > SMALL_CLUSTER { Some(Crowd { holder, size }) } else { None }
    }

    /// Publishes the selected candidates whenever one of their Leases changes or expires, until they are too many.
    async fn watch_selected(&self, select: Selector, outputs: &CandidateOutputs) -> io::Result<Crowd> {
        let store = self.store.session("candidates' watch");
        let scope = WatchScope { namespace: self.config.namespace.clone(), select };
        // Every running candidate writes within this time, so a longer silence suggests a stalled watch.
        let idle_timeout = publish::constant(GONE_AFTER);
        let mut events = store.watch(scope, self.config.renew_deadline, idle_timeout);

        let mut directory = Directory::new(clock::now(), &self.node);
        let mut timer = Timer::new()?;
        loop {
            tokio::select! {
                Some(event) = events.next() => self.handle_event(&mut directory, event),
                () = timer.until(directory.table().next_deadline(clock::now())) => {}
            }
            if let Some(crowd) = self.crowd(&directory) {
                return Ok(crowd);
            }
            outputs.publish(&directory);
            // A change of this node's settings causes a write, which the watch delivers too.
            self.comparison.set(Comparison { own: self.settings.get(), others: directory.settings(moment()) });
        }
    }

    /// Applies a watch event to `directory`, and passes a change of the rivals to the elections and the detector.
    fn handle_event(&self, directory: &mut Directory, event: WatchUpdate<Lease>) {
        let now = clock::now();
        match event {
            WatchUpdate::Listed { version, items } => {
                let reports = items.into_iter().filter_map(|lease| self.parse_lease(lease)).collect();
                directory.replace(now, &Version(version), reports);
            }
            WatchUpdate::Added(lease) | WatchUpdate::Modified(lease) => {
                if let Some(report) = self.parse_lease(lease) {
                    directory.set(now, report);
                }
            }
            WatchUpdate::Deleted(lease) => {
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
}

/// So many candidates that the load on the API would be quadratic if each follower watched them.
struct Crowd {
    /// The node that holds the lease.
    holder: String,
    /// The number of running candidates.
    size: usize,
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

/// Writes this node's candidate Lease.
struct Writer {
    store: Box<dyn LeaseStore>,
    /// The last stored version, if known.
    stored: Option<Lease>,
    /// The last rejection, to log it only once.
    rejection: Option<Rejection>,
}

impl Writer {
    const fn new(store: Box<dyn LeaseStore>) -> Self {
        Self { store, stored: None, rejection: None }
    }

    /// Writes this node's candidate Lease periodically, and when its content changes.
    async fn run(mut self, candidacy: &Candidacy, mut conditions: publish::Receiver<Condition>) -> io::Result<()> {
        let mut timer = Timer::new()?;
        let mut evidence = candidacy.heartbeats.liveness.evidence.clone();
        let mut peering = candidacy.peering.clone();
        let mut withdrawn = candidacy.withdrawn.clone();
        let mut settings = candidacy.settings.clone();
        loop {
            // `Candidacy::build_lease` reads these three again.
            settings.get_and_update();
            peering.get_and_update();
            let terms = withdrawn.get_and_update();
            let condition = conditions.get_and_update();
            let contact = candidacy.contact();
            let is_written = self.write(candidacy, &condition).await;
            if is_written {
                candidacy.stored_withdrawn.set(WithdrawnTerms::clone(&terms));
            }

            let retry_period = candidacy.config.retry_period;
            let jitter = rand::random_range(PERIOD_JITTER);
            let next_write_at = own_candidate::next_write_at(clock::now(), is_written, retry_period, jitter);
            let contact_changed = async { evidence.wait_for(|evidence| evidence.own != contact).await.is_ok() };
            tokio::select! {
                Ok(()) = conditions.changed() => {}
                Ok(()) = peering.changed() => {}
                Ok(()) = withdrawn.changed() => {}
                Ok(()) = settings.changed() => {}
                true = contact_changed => {}
                () = timer.until(Some(next_write_at)) => {}
            }
        }
    }

    /// Writes the Lease once. Returns whether that succeeded.
    async fn write(&mut self, candidacy: &Candidacy, condition: &Condition) -> bool {
        match self.try_write(candidacy, condition).await {
            Ok(stored) => {
                self.stored = Some(stored);
                self.rejection = None;
                true
            }
            Err(error) => {
                // The stored version may have changed, so the next attempt reads it again.
                self.stored = None;
                self.log_rejection(candidacy, error);
                false
            }
        }
    }

    /// Reads the Lease if its version is unknown, and then replaces or creates it.
    async fn try_write(&mut self, candidacy: &Candidacy, condition: &Condition) -> Result<Lease, CallError> {
        let timeout = candidacy.config.renew_deadline;
        let name = candidacy.lease_name(&candidacy.node);
        let stored = match self.stored.take() {
            Some(stored) => Some(stored),
            None => self.store.get(ObjectName::new(&candidacy.config.namespace, &name), timeout).await?,
        };
        self.store.put(candidacy.build_lease(stored.as_ref(), condition), timeout).await
    }

    /// Logs a new rejection. The store logs transport errors, and conflicts are expected.
    fn log_rejection(&mut self, candidacy: &Candidacy, error: CallError) {
        let CallError::Rejected(rejection) = error else { return };
        // `OutcomeUnknown` is a conflict after a request was sent to several servers.
        let is_conflict =
            matches!(rejection, Rejection::Conflict | Rejection::AlreadyExists | Rejection::OutcomeUnknown);
        if !is_conflict && self.rejection.as_ref() != Some(&rejection) {
            let lease = format!("{}/{}", candidacy.config.namespace, candidacy.lease_name(&candidacy.node));
            tracing::warn!(
                lease,
                reason = %rejection,
                event = "candidate_lease_denied",
                "failed to write this node's candidate lease; retrying. The node cannot receive a handover until the \
                 write succeeds"
            );
            self.rejection = Some(rejection);
        }
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod stored_tests;
