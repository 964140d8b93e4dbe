//! Stores the plan and the member reports in Lease objects, which kube-vip's RBAC rules already allow.
//!
//! Each record is JSON in one annotation, and the Lease's labels decide which nodes' watches show it. This module names
//! and decodes the Leases, turns them into events for the agent, and carries out its requests.
//!
//! One watch shows the Leases of the members, the plan's *head* and its *shards*, which their names tell apart. Each
//! shard is in one of a fixed set of Leases that are numbered by their *slot*. Every write is a compare-and-swap, and
//! sets the labels by which other nodes watch the Lease.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
use k8s_openapi::jiff::Timestamp;

use crate::election::names::{candidate_lease, label_value};
use crate::election::store::LeaseStore;
use vipcast_base::call::{CallError, Rejection};
use vipcast_base::vip::ObjectName;
use vipcast_integrations::kube::{self, Selector, WatchUpdate};
use vipcast_ownership_core::election::record::{MicroTime, Version};
use vipcast_ownership_core::placement::agent::{Command, WatchEvent, WatchScope};
use vipcast_ownership_core::placement::membership::{OwnLease, Request, RequestFailure, Response};
use vipcast_ownership_core::placement::report::{Impairment, MemberState, Report, Stored};
use vipcast_ownership_core::placement::roster::ObservedLease;
use vipcast_ownership_core::placement::storage::{Head, PlanWrite, SLOTS, Shard, ShardLease};
use vipcast_ownership_core::placement::succession::Cell;
use vipcast_runtime::publish;
use vipcast_settings::{LeaseConfig, ServicesConfig};

/// The annotation with a member's [`Report`].
const REPORT: &str = "vipcast.io/member";
/// The annotation with the head of the plan: all of a small plan, or the index of a sharded one.
const PLAN: &str = "vipcast.io/plan";
/// The annotation with a shard of a large plan.
const SHARD: &str = "vipcast.io/plan-shard";
/// The part of a Lease's name that marks it as a member's.
const MEMBER_KIND: &str = "member";
/// The same for the head and the shards of the plan.
const PLAN_KIND: &str = "placement";
/// The class that kube-vip and vipcast serve by default.
const DEFAULT_CLASS: &str = "kube-vip.io/kube-vip-class";

/// The scopes that have a label of their own.
const LABELED_SCOPES: [WatchScope; 5] =
    [WatchScope::All, WatchScope::Broadcast, WatchScope::Healthy, WatchScope::Proxied, WatchScope::Unimpaired];
/// The scopes whose labels the head and the shards have, so that every node that follows the plan sees them.
const PLAN_SCOPES: [WatchScope; 2] = [WatchScope::All, WatchScope::Broadcast];

/// The label that selects the records in `scope`.
const fn scope_label(scope: WatchScope) -> &'static str {
    match scope {
        WatchScope::All => "vipcast.io/placement",
        WatchScope::Broadcast | WatchScope::Cell(_) => "vipcast.io/broadcast",
        WatchScope::Healthy => "vipcast.io/healthy",
        WatchScope::Proxied => "vipcast.io/proxied",
        WatchScope::Unimpaired => "vipcast.io/unimpaired",
    }
}

/// Whether a watch with `scope` shows the member Lease with `report`.
fn is_in_scope(scope: WatchScope, report: &Report, is_coordinator: bool) -> bool {
    // The narrower scopes leave out a member whose epoch has ended.
    if scope != WatchScope::All && report.state == MemberState::Revoked {
        return false;
    }
    let impairments = &report.profile.impairments;
    match scope {
        WatchScope::All => true,
        WatchScope::Broadcast => is_coordinator,
        WatchScope::Cell(cell) => is_coordinator || report.cell() == Some(cell),
        WatchScope::Healthy => impairments.iter().all(|impairment| *impairment == Impairment::NoProxy),
        WatchScope::Proxied if report.profile.has_only_agent => {
            is_in_scope(WatchScope::Healthy, report, is_coordinator)
        }
        WatchScope::Proxied | WatchScope::Unimpaired => impairments.is_empty(),
    }
}

/// What a write of the head or a shard must match. The API server ignores the `resourceVersion` of an update if the
/// Lease was deleted, and creates it; only the UID makes that a conflict. The agent passes both along as one opaque
/// [`Version`].
struct PlanVersion {
    version: Version,
    uid: String,
}

impl PlanVersion {
    fn of(lease: &Lease) -> Self {
        Self { version: resource_version(lease), uid: lease.metadata.uid.clone().unwrap_or_default() }
    }

    fn encode(&self) -> Version {
        Version(format!("{} {}", self.uid, self.version.0))
    }

    /// A text without a UID is taken as the `resourceVersion` alone.
    fn decode(Version(text): &Version) -> Self {
        let (uid, version) = text.split_once(' ').unwrap_or(("", text));
        Self { version: Version(version.to_owned()), uid: uid.to_owned() }
    }
}

/// Names and converts the records of one set of Services.
#[derive(Clone, Debug)]
pub struct Records {
    namespace: String,
    /// The name of the Services lease, with a suffix if only some Services are selected.
    name_prefix: String,
    /// The timeout of each API request.
    timeout: Duration,
}

impl Records {
    pub fn new(lease: &LeaseConfig, services: &ServicesConfig) -> Self {
        let selection = ObjectName::new(services.namespace.as_deref().unwrap_or_default(), &services.class.name);
        let selects_all = services.namespace.is_none() && services.class.name == DEFAULT_CLASS;
        // The suffix gives deployments that select different Services separate plans.
        let name_prefix = if selects_all {
            lease.name.clone()
        } else {
            // The selection alone is hashed, and cut to eight hexadecimal digits.
            let short_hash = selection.hash_with("") & u64::from(u32::MAX);
            format!("{}-{short_hash:08x}", lease.name)
        };
        Self { namespace: lease.namespace.clone(), name_prefix, timeout: lease.renew_deadline }
    }

    /// The name of a node's member Lease.
    pub fn member(&self, node: &str) -> ObjectName {
        self.lease_name(MEMBER_KIND, node)
    }

    /// The name of the Lease that lists the addresses to which a node still has connections.
    pub fn connections(&self, node: &str) -> ObjectName {
        self.lease_name("connections", node)
    }

    /// The name of the Lease that holds the plan's head.
    fn plan(&self) -> ObjectName {
        self.lease_name(PLAN_KIND, "plan")
    }

    /// The Lease for shards with the number `slot`.
    fn shard(&self, slot: usize) -> ObjectName {
        self.lease_name(PLAN_KIND, &format!("shard-{slot}"))
    }

    /// `PREFIX-KIND.ITEM`, made valid in the same way as the name of a candidate Lease.
    fn lease_name(&self, kind: &str, item: &str) -> ObjectName {
        let name = candidate_lease(&format!("{}-{kind}", self.name_prefix), item);
        ObjectName::new(&self.namespace, &name)
    }

    /// The broadcast label's value on the members of a cell. One selector can then match them and what all nodes watch.
    fn cell_value(&self, cell: Cell) -> String {
        label_value(&format!("{}-cell-{cell}", self.name_prefix))
    }

    /// The label selector of a watch. That of a cell also matches what all nodes watch.
    fn selector(&self, scope: WatchScope) -> String {
        let label = scope_label(scope);
        let value = label_value(&self.name_prefix);
        if let WatchScope::Cell(cell) = scope {
            return format!("{label} in ({value},{})", self.cell_value(cell));
        }
        format!("{label}={value}")
    }

    /// Lists and watches the records in `scope`. The stream lists again after `idle` without an event.
    pub fn watch(
        &self,
        store: Box<dyn LeaseStore>,
        scope: WatchScope,
        idle: publish::Receiver<Duration>,
    ) -> BoxStream<'static, WatchEvent> {
        let select = Selector::Labels(self.selector(scope));
        let updates = store.watch(kube::WatchScope { namespace: self.namespace.clone(), select }, self.timeout, idle);
        let records = self.clone();
        updates.filter_map(move |update| std::future::ready(records.event(scope, update))).boxed()
    }

    /// Lists the member Leases once, from the API server's cache.
    pub async fn list_members(self, client: ::kube::Client) -> ::kube::Result<Vec<ObservedLease>> {
        let params = ::kube::api::ListParams::default().labels(&self.selector(WatchScope::All)).match_any();
        let leases = ::kube::Api::<Lease>::namespaced(client, &self.namespace).list(&params).await?;
        Ok(leases.iter().filter_map(|lease| self.observed_lease(lease)).collect())
    }

    /// Decodes a watch update. Returns `None` for a change of a Lease that is no valid placement record.
    fn event(&self, scope: WatchScope, update: WatchUpdate<Lease>) -> Option<WatchEvent> {
        match update {
            WatchUpdate::Listed { items, .. } => Some(self.list_event(scope, &items)),
            WatchUpdate::Added(lease) | WatchUpdate::Modified(lease) => self.write_event(&lease),
            WatchUpdate::Deleted(lease) => self.removal_event(&lease),
        }
    }

    fn list_event(&self, scope: WatchScope, leases: &[Lease]) -> WatchEvent {
        let plan_name = self.plan();
        let members = leases.iter().filter_map(|lease| self.observed_lease(lease)).collect();
        let shards = leases.iter().filter_map(|lease| self.shard_lease(lease)).collect();
        let plan = leases.iter().find(|lease| is_named(lease, &plan_name)).map(stored_head);
        WatchEvent::List { scope, plan, shards, members }
    }

    /// The event for a Lease that was created or changed.
    fn write_event(&self, lease: &Lease) -> Option<WatchEvent> {
        if is_named(lease, &self.plan()) {
            return Some(WatchEvent::Plan(Some(stored_head(lease))));
        }
        if let Some((slot, shard_lease)) = self.shard_lease(lease) {
            return Some(WatchEvent::Shard { slot, lease: Some(shard_lease) });
        }
        let member_lease = self.observed_lease(lease)?;
        Some(WatchEvent::Member(Box::new(member_lease)))
    }

    /// The event for a Lease that was deleted, or no longer matches the watch's selector.
    fn removal_event(&self, lease: &Lease) -> Option<WatchEvent> {
        if is_named(lease, &self.plan()) {
            return Some(WatchEvent::Plan(None));
        }
        if let Some((slot, _)) = self.shard_lease(lease) {
            return Some(WatchEvent::Shard { slot, lease: None });
        }
        let member_lease = self.observed_lease(lease)?;
        Some(WatchEvent::MemberGone(member_lease.report.value.node))
    }

    /// The slot and content of a shard's Lease. `None` for any other Lease.
    fn shard_lease(&self, lease: &Lease) -> Option<(usize, ShardLease)> {
        // This spares each renewal of a member the comparison with all names.
        if annotation(lease, REPORT).is_some() {
            return None;
        }
        let slot = (0..SLOTS).find(|slot| is_named(lease, &self.shard(*slot)))?;
        let value = annotation(lease, SHARD).and_then(Shard::decode).map(Arc::new);
        Some((slot, Stored { version: PlanVersion::of(lease).encode(), value }))
    }

    /// Decodes a member Lease. Returns `None` for a Lease that is not the member Lease of the node that it names.
    fn observed_lease(&self, lease: &Lease) -> Option<ObservedLease> {
        let report = decode_report(lease)?;
        if !is_named(lease, &self.member(&report.node)) {
            return None;
        }
        Some(ObservedLease { report: with_version(lease, report), renewed: renew_time(lease) })
    }

    /// Sends a request for this node's member Lease. `stored_lease` holds the Lease as last read or written, so that a
    /// write preserves the metadata that others have added.
    pub async fn send(
        &self,
        store: &mut dyn LeaseStore,
        stored_lease: &mut Option<Lease>,
        node: &str,
        is_coordinator: bool,
        request: Request,
    ) -> Response {
        let result = match request {
            Request::Read => self.read_member(store, stored_lease, node).await,
            Request::Write { version, report } => {
                let previous_lease = stored_lease.clone().unwrap_or_default();
                let lease = self.member_lease(previous_lease, version, &report, is_coordinator);
                self.write_member(store, stored_lease, lease).await
            }
        };
        result.unwrap_or_else(|error| Response::Failed(classify_error(error)))
    }

    async fn read_member(
        &self,
        store: &mut dyn LeaseStore,
        stored_lease: &mut Option<Lease>,
        node: &str,
    ) -> Result<Response, CallError> {
        *stored_lease = store.get(self.member(node), self.timeout).await?;
        let Some(lease) = stored_lease else { return Ok(Response::Read(None)) };
        let Stored { version, value: report } = with_version(lease, decode_report(lease).map(Box::new));
        Ok(Response::Read(Some(OwnLease { version, report, renewed: renew_time(lease) })))
    }

    async fn write_member(
        &self,
        store: &mut dyn LeaseStore,
        stored_lease: &mut Option<Lease>,
        lease: Lease,
    ) -> Result<Response, CallError> {
        let written_lease = self.put(store, lease).await?;
        let version = resource_version(&written_lease);
        *stored_lease = Some(written_lease);
        Ok(Response::Wrote(version))
    }

    /// Executes a command of the coordinator or a successor.
    pub async fn execute(&self, store: &mut dyn LeaseStore, command: Command) -> Result<(), RequestFailure> {
        match command {
            Command::Plan(write) => self.write_plan(store, *write).await,
            Command::Revoke { version, report } => {
                // The Lease is read for its owner reference; the write still requires the version that expired.
                let lease = store.get(self.member(&report.node), self.timeout).await.map_err(classify_error)?;
                let lease = lease.ok_or(RequestFailure::Conflict)?;
                // A revoked member leaves the narrower watches, whatever its role was.
                let is_coordinator = false;
                let lease = self.member_lease(lease, Some(version), &report, is_coordinator);
                // A member restores its own labels with each write, so a conflict leaves only the plan's to check.
                self.put_or_relabel(store, lease, self.plan()).await
            }
        }
    }

    /// Writes the shards first, because they have no effect until the head names them.
    async fn write_plan(&self, store: &mut dyn LeaseStore, write: PlanWrite) -> Result<(), RequestFailure> {
        for shard in write.shards {
            let name = self.shard(shard.slot);
            let lease = self.plan_lease(&name, SHARD, shard.text, shard.version.as_ref());
            self.put_or_relabel(store, lease, name).await?;
        }
        let lease = self.plan_lease(&self.plan(), PLAN, write.head.encode(), write.version.as_ref());
        self.put_or_relabel(store, lease, self.plan()).await
    }

    /// Writes a Lease. A conflict may mean that the watch does not show the Lease `name`, because that has lost its
    /// labels, so they are restored.
    async fn put_or_relabel(
        &self,
        store: &mut dyn LeaseStore,
        lease: Lease,
        name: ObjectName,
    ) -> Result<(), RequestFailure> {
        match self.put(store, lease).await.map_err(classify_error) {
            Err(RequestFailure::Conflict) => {
                self.relabel(store, name).await?;
                Err(RequestFailure::Conflict)
            }
            result => result.map(drop),
        }
    }

    /// Writes a Lease. A creation that is "not found" lacks its namespace, which no retry fixes.
    async fn put(&self, store: &mut dyn LeaseStore, lease: Lease) -> Result<Lease, CallError> {
        let is_new = lease.metadata.resource_version.is_none();
        store.put(lease, self.timeout).await.map_err(|error| match error {
            CallError::Rejected(Rejection::NotFound(message)) if is_new => CallError::forbidden(message),
            error => error,
        })
    }

    /// Restores the labels by which all nodes watch the head or a shard.
    async fn relabel(&self, store: &mut dyn LeaseStore, name: ObjectName) -> Result<(), RequestFailure> {
        let Some(mut lease) = store.get(name, self.timeout).await.map_err(classify_error)? else { return Ok(()) };
        let labels = lease.metadata.labels.get_or_insert_default();
        let previous_labels = labels.clone();
        for scope in PLAN_SCOPES {
            labels.insert(scope_label(scope).to_owned(), label_value(&self.name_prefix));
        }
        if *labels != previous_labels {
            store.put(lease, self.timeout).await.map_err(classify_error)?;
        }
        Ok(())
    }

    /// The Lease of the head or a shard, which all nodes watch.
    fn plan_lease(&self, name: &ObjectName, key: &str, text: String, replaced: Option<&Version>) -> Lease {
        let mut lease = Lease::default();
        if let Some(PlanVersion { version, uid }) = replaced.map(PlanVersion::decode) {
            lease.metadata.resource_version = Some(version.0);
            lease.metadata.uid = Some(uid);
        }
        self.fill_lease(lease, name, key, text, |scope| PLAN_SCOPES.contains(&scope))
    }

    /// Updates `lease`, the stored member Lease, to hold `report` and to replace `version`.
    fn member_lease(&self, mut lease: Lease, version: Option<Version>, report: &Report, is_coordinator: bool) -> Lease {
        lease.metadata.resource_version = version.map(|version| version.0);
        let text = serde_json::to_string(report).unwrap_or_default();
        let name = self.member(&report.node);
        let mut lease = self.fill_lease(lease, &name, REPORT, text, |scope| is_in_scope(scope, report, is_coordinator));
        if let Some(cell) = report.cell() {
            let labels = lease.metadata.labels.get_or_insert_default();
            // The coordinator keeps the label's broadcast value, because all nodes watch it.
            labels.entry(scope_label(WatchScope::Cell(cell)).to_owned()).or_insert_with(|| self.cell_value(cell));
        }
        lease
    }

    /// Sets the name, content and labels of `lease`. `text` goes into the annotation `key`, and `is_in_scope` selects
    /// the scopes whose watches are to show the Lease.
    fn fill_lease(
        &self,
        mut lease: Lease,
        name: &ObjectName,
        key: &str,
        text: String,
        is_in_scope: impl Fn(WatchScope) -> bool,
    ) -> Lease {
        let metadata = &mut lease.metadata;
        metadata.namespace = Some(self.namespace.clone());
        let (_, name) = name.parts();
        metadata.name = Some(name.to_owned());
        metadata.managed_fields = None;
        metadata.annotations.get_or_insert_default().insert(key.to_owned(), text);

        let labels: &mut BTreeMap<String, String> = metadata.labels.get_or_insert_default();
        for scope in LABELED_SCOPES {
            if is_in_scope(scope) {
                labels.insert(scope_label(scope).to_owned(), label_value(&self.name_prefix));
            } else {
                labels.remove(scope_label(scope));
            }
        }

        // A holder would look like a leader in `kubectl get leases`.
        lease.spec = Some(LeaseSpec { renew_time: Some(meta::MicroTime(Timestamp::now())), ..LeaseSpec::default() });
        lease
    }
}

fn annotation<'a>(lease: &'a Lease, key: &str) -> Option<&'a str> {
    lease.metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

fn decode_report(lease: &Lease) -> Option<Report> {
    serde_json::from_str(annotation(lease, REPORT)?).ok()
}

fn with_version<T>(lease: &Lease, value: T) -> Stored<T> {
    Stored { version: resource_version(lease), value }
}

fn renew_time(lease: &Lease) -> Option<MicroTime> {
    let time = lease.spec.as_ref()?.renew_time.as_ref()?;
    Some(MicroTime(time.0.as_microsecond()))
}

fn resource_version(lease: &Lease) -> Version {
    Version(lease.metadata.resource_version.clone().unwrap_or_default())
}

/// The head in the plan's Lease. Its value is `None` if it cannot be parsed.
fn stored_head(lease: &Lease) -> Stored<Option<Head>> {
    Stored { version: PlanVersion::of(lease).encode(), value: annotation(lease, PLAN).and_then(Head::decode) }
}

/// Whether `lease` has this name. The namespace is not compared.
fn is_named(lease: &Lease, name: &ObjectName) -> bool {
    let (_, name) = name.parts();
    lease.metadata.name.as_deref() == Some(name)
}

/// A Lease that was created, changed or deleted meanwhile is a conflict. Any other rejection is a denial.
pub fn classify_error(error: CallError) -> RequestFailure {
    match error {
        // `OutcomeUnknown` is a conflict of a request that was sent twice, possibly with its own copy.
        CallError::Rejected(
            Rejection::Conflict | Rejection::AlreadyExists | Rejection::OutcomeUnknown | Rejection::NotFound(_),
        ) => RequestFailure::Conflict,
        CallError::Rejected(_) | CallError::Forbidden(_) => RequestFailure::Denied(error.to_string()),
        // The server has failed or has not responded.
        CallError::Unavailable(failure) => RequestFailure::Unavailable(failure.message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_integrations::kube::WatchUpdate;
    use vipcast_ownership_core::placement::agent::WatchEvent;

    fn records() -> Records {
        Records { namespace: "ns".to_owned(), name_prefix: "lock".to_owned(), timeout: Duration::ZERO }
    }

    /// The value of the broadcast label on the member Lease with `report`.
    fn broadcast_label(report: &Report, is_coordinator: bool) -> String {
        let lease = records().member_lease(Lease::default(), None, report, is_coordinator);
        lease.metadata.labels.unwrap()["vipcast.io/broadcast"].clone()
    }

    #[test]
    fn the_watch_of_a_cell_selects_its_members_and_the_coordinator() {
        let records = records();
        let text = r#"{"node":"n1","instance":"n1/a","epoch":1,"state":"active","durationSeconds":5,"profile":{},"cell":{"id":7}}"#;
        let report: Report = serde_json::from_str(text).unwrap();
        for (is_coordinator, label) in [(false, "lock-cell-7"), (true, "lock")] {
            assert_eq!(broadcast_label(&report, is_coordinator), label);
        }
        let selector = records.selector(WatchScope::Cell(report.cell().unwrap()));
        assert_eq!(selector, "vipcast.io/broadcast in (lock,lock-cell-7)");
    }

    #[test]
    fn a_shard_is_recognized_by_its_name_even_if_it_is_damaged() {
        let records = records();
        let lease = records.plan_lease(&records.shard(7), SHARD, "damaged".to_owned(), None);
        assert_eq!(lease.metadata.name.as_deref(), Some("lock-placement.shard-7"));
        assert_eq!(lease.metadata.labels.as_ref().unwrap()["vipcast.io/broadcast"], "lock");

        let changed = records.event(WatchScope::All, WatchUpdate::Modified(lease.clone()));
        assert!(matches!(changed, Some(WatchEvent::Shard { slot: 7, lease: Some(Stored { value: None, .. }) })));
        let deleted = records.event(WatchScope::All, WatchUpdate::Deleted(lease));
        assert!(matches!(deleted, Some(WatchEvent::Shard { slot: 7, lease: None })));
    }

    #[test]
    fn a_plan_write_requires_the_uid_and_version_that_the_watch_showed() {
        let records = records();
        let preconditions = |lease: &Lease| (lease.metadata.uid.clone(), lease.metadata.resource_version.clone());
        let mut lease = records.plan_lease(&records.plan(), PLAN, String::new(), None);
        assert_eq!(preconditions(&lease), (None, None));

        lease.metadata.uid = Some("0b7c-41".to_owned());
        lease.metadata.resource_version = Some("17".to_owned());
        let Some(WatchEvent::Plan(Some(seen))) = records.event(WatchScope::All, WatchUpdate::Added(lease.clone()))
        else {
            panic!("the Lease is not the plan");
        };
        let update = records.plan_lease(&records.plan(), PLAN, String::new(), Some(&seen.version));
        assert_eq!(preconditions(&update), preconditions(&lease));
    }
}

#[cfg(test)]
mod stored_tests;

#[cfg(test)]
mod request_tests;
