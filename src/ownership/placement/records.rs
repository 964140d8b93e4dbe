//! Stores the plan and the member reports in Lease objects, which kube-vip's RBAC rules already allow.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
use k8s_openapi::jiff::Timestamp;

use super::agent::{Command, WatchEvent, WatchScope};
use super::membership::{Request, RequestFailure, Response};
use super::report::{Impairment, MemberState, Report, Stored};
use super::roster::ObservedLease;
use super::storage::{Head, PlanWrite, SLOTS, Shard, ShardLease};
use super::succession::Cell;
use crate::base::publish;
use crate::base::vip::ObjectName;
use crate::integrations::kube::{self, CallError, Rejection, Selector, WatchUpdate};
use crate::ownership::election::names::{candidate_lease, label_value};
use crate::ownership::election::record::{MicroTime, Version};
use crate::ownership::election::store::LeaseStore;
use crate::settings::{LeaseConfig, ServicesConfig};

/// The annotation with a member's [`Report`].
const REPORT: &str = "vipcast.io/member";
/// The annotation with the [`Head`] of the plan.
const PLAN: &str = "vipcast.io/plan";
/// The annotation with a [`Shard`].
const SHARD: &str = "vipcast.io/plan-shard";
/// The class that kube-vip and vipcast serve by default.
const DEFAULT_CLASS: &str = "kube-vip.io/kube-vip-class";

impl WatchScope {
    const ALL: [Self; 4] = [Self::All, Self::Broadcast, Self::Healthy, Self::Proxied];

    /// The label that selects the records in this scope.
    const fn label(self) -> &'static str {
        match self {
            Self::All => "vipcast.io/placement",
            Self::Broadcast | Self::Cell(_) => "vipcast.io/broadcast",
            Self::Healthy => "vipcast.io/healthy",
            Self::Proxied => "vipcast.io/proxied",
        }
    }

    fn includes(self, report: &Report, is_coordinator: bool) -> bool {
        let mut impairments = report.profile.impairments.iter();
        match self {
            Self::All => true,
            _ if report.state == MemberState::Revoked => false,
            Self::Broadcast => is_coordinator,
            Self::Cell(cell) => is_coordinator || report.cell() == Some(cell),
            Self::Healthy => impairments.all(|impairment| *impairment == Impairment::NoProxy),
            Self::Proxied => impairments.next().is_none(),
        }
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

    fn decode(Version(text): &Version) -> Self {
        let (uid, version) = text.split_once(' ').unwrap_or(("", text));
        Self { version: Version(version.to_owned()), uid: uid.to_owned() }
    }
}

/// Names and converts the records of one set of Services.
#[derive(Clone, Debug)]
pub(crate) struct Records {
    namespace: String,
    /// The name of the Services lease, with a suffix if only some Services are selected.
    base: String,
    timeout: Duration,
}

impl Records {
    pub(crate) fn new(lease: &LeaseConfig, services: &ServicesConfig) -> Self {
        let selection = ObjectName::new(services.namespace.as_deref().unwrap_or_default(), &services.class.name);
        let selects_all = services.namespace.is_none() && services.class.name == DEFAULT_CLASS;
        // The suffix gives deployments that select different Services separate plans.
        let base = if selects_all {
            lease.name.clone()
        } else {
            format!("{}-{:08x}", lease.name, selection.hash_with("") & 0xffff_ffff)
        };
        Self { namespace: lease.namespace.clone(), base, timeout: lease.renew_deadline }
    }

    pub(crate) fn member(&self, node: &str) -> ObjectName {
        ObjectName::new(&self.namespace, &candidate_lease(&format!("{}-member", self.base), node))
    }

    fn plan(&self) -> ObjectName {
        ObjectName::new(&self.namespace, &candidate_lease(&format!("{}-placement", self.base), "plan"))
    }

    fn shard(&self, slot: usize) -> ObjectName {
        let name = candidate_lease(&format!("{}-placement", self.base), &format!("shard-{slot}"));
        ObjectName::new(&self.namespace, &name)
    }

    /// The broadcast label's value on the members of a cell. One selector can then match them and what all nodes watch.
    fn cell_value(&self, cell: Cell) -> String {
        label_value(&format!("{}-cell-{cell}", self.base))
    }

    fn selector(&self, scope: WatchScope) -> String {
        let label = scope.label();
        let value = label_value(&self.base);
        if let WatchScope::Cell(cell) = scope {
            return format!("{label} in ({value},{})", self.cell_value(cell));
        }
        format!("{label}={value}")
    }

    /// Lists and watches the records in `scope`. The stream lists again after `idle` without an event.
    pub(crate) fn watch(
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

    fn event(&self, scope: WatchScope, update: WatchUpdate<Lease>) -> Option<WatchEvent> {
        let plan_name = self.plan();
        Some(match update {
            WatchUpdate::All { items, .. } => {
                let members = items.iter().filter_map(|lease| self.observed_lease(lease)).collect();
                let shards = items.iter().filter_map(|lease| self.shard_lease(lease)).collect();
                let plan = items.iter().find(|lease| is_named(lease, &plan_name)).map(stored_head);
                WatchEvent::List { scope, plan, shards, members }
            }
            WatchUpdate::New(lease) | WatchUpdate::Changed(lease) if is_named(&lease, &plan_name) => {
                WatchEvent::Plan(Some(stored_head(&lease)))
            }
            WatchUpdate::New(lease) | WatchUpdate::Changed(lease) => match self.shard_lease(&lease) {
                Some((slot, lease)) => WatchEvent::Shard { slot, lease: Some(lease) },
                None => WatchEvent::Member(Box::new(self.observed_lease(&lease)?)),
            },
            WatchUpdate::Gone(lease) if is_named(&lease, &plan_name) => WatchEvent::Plan(None),
            WatchUpdate::Gone(lease) => match self.shard_lease(&lease) {
                Some((slot, _)) => WatchEvent::Shard { slot, lease: None },
                None => WatchEvent::MemberGone(self.observed_lease(&lease)?.report.value.node),
            },
        })
    }

    /// The slot and content of a shard's Lease. `None` for any other Lease.
    fn shard_lease(&self, lease: &Lease) -> Option<(usize, ShardLease)> {
        if annotation(lease, REPORT).is_some() {
            return None;
        }
        let slot = (0..SLOTS).find(|slot| is_named(lease, &self.shard(*slot)))?;
        let value = annotation(lease, SHARD).and_then(Shard::decode).map(Arc::new);
        Some((slot, Stored { version: PlanVersion::of(lease).encode(), value }))
    }

    /// `None` for a Lease that is not the member Lease of the node that it names.
    fn observed_lease(&self, lease: &Lease) -> Option<ObservedLease> {
        let report = report(lease)?;
        if !is_named(lease, &self.member(&report.node)) {
            return None;
        }
        let renewed = lease.spec.as_ref().and_then(|spec| spec.renew_time.as_ref());
        Some(ObservedLease {
            report: stored(lease, report),
            renewed: renewed.map(|time| MicroTime(time.0.as_microsecond())),
        })
    }

    /// Sends a request for this node's member Lease. `last` is the stored Lease, whose foreign metadata is preserved.
    pub(crate) async fn send(
        &self,
        store: &mut dyn LeaseStore,
        last: &mut Option<Lease>,
        node: &str,
        is_coordinator: bool,
        request: Request,
    ) -> Response {
        match request {
            Request::Read => match store.get(self.member(node), self.timeout).await {
                Ok(lease) => {
                    *last = lease;
                    let member = last.as_ref().map(|lease| stored(lease, report(lease).map(Box::new)));
                    Response::Read(member)
                }
                Err(error) => Response::Failed(failure(error)),
            },
            Request::Write { version, report } => {
                let previous = last.clone().unwrap_or_default();
                let lease = self.member_lease(previous, version, &report, is_coordinator);
                match self.put(store, lease).await {
                    Ok(written) => {
                        let version = resource_version(&written);
                        *last = Some(written);
                        Response::Wrote(version)
                    }
                    Err(error) => Response::Failed(failure(error)),
                }
            }
        }
    }

    /// Executes a command of the coordinator.
    pub(crate) async fn execute(&self, store: &mut dyn LeaseStore, command: Command) -> Result<(), RequestFailure> {
        match command {
            Command::Plan(write) => self.write_plan(store, *write).await,
            Command::Revoke { version, report } => {
                // The Lease is read for its owner reference; the write still requires the version that expired.
                let lease = store.get(self.member(&report.node), self.timeout).await.map_err(failure)?;
                let lease = lease.ok_or(RequestFailure::Conflict)?;
                let is_coordinator = false;
                let lease = self.member_lease(lease, Some(version), &report, is_coordinator);
                self.put_or_relabel(store, lease, self.plan()).await
            }
        }
    }

    async fn write_plan(&self, store: &mut dyn LeaseStore, write: PlanWrite) -> Result<(), RequestFailure> {
        for shard in write.shards {
            let name = self.shard(shard.slot);
            let lease = self.plan_lease(&name, SHARD, shard.text, shard.version.as_ref());
            self.put_or_relabel(store, lease, name).await?;
        }
        let lease = self.plan_lease(&self.plan(), PLAN, write.head.encode(), write.version.as_ref());
        self.put_or_relabel(store, lease, self.plan()).await
    }

    /// Writes a Lease. A conflict may mean that the watch does not show `name`, because it has lost its labels.
    async fn put_or_relabel(
        &self,
        store: &mut dyn LeaseStore,
        lease: Lease,
        name: ObjectName,
    ) -> Result<(), RequestFailure> {
        match self.put(store, lease).await.map_err(failure) {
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
            CallError::Answer(Rejection::NotFound(message)) if is_new => CallError::Denied(message),
            error => error,
        })
    }

    /// Restores the labels by which all nodes watch the head or a shard.
    async fn relabel(&self, store: &mut dyn LeaseStore, name: ObjectName) -> Result<(), RequestFailure> {
        let Some(mut lease) = store.get(name, self.timeout).await.map_err(failure)? else { return Ok(()) };
        let labels = lease.metadata.labels.get_or_insert_default();
        let before = labels.clone();
        for scope in [WatchScope::All, WatchScope::Broadcast] {
            labels.insert(scope.label().to_owned(), label_value(&self.base));
        }
        if *labels != before {
            store.put(lease, self.timeout).await.map_err(failure)?;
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
        let is_in = |scope| matches!(scope, WatchScope::All | WatchScope::Broadcast);
        self.lease(lease, name, key, text, is_in)
    }

    fn member_lease(&self, mut lease: Lease, version: Option<Version>, report: &Report, is_coordinator: bool) -> Lease {
        lease.metadata.resource_version = version.map(|version| version.0);
        let text = serde_json::to_string(report).unwrap_or_default();
        let is_in = |scope: WatchScope| scope.includes(report, is_coordinator);
        let mut lease = self.lease(lease, &self.member(&report.node), REPORT, text, is_in);
        if let Some(cell) = report.cell() {
            let labels = lease.metadata.labels.get_or_insert_default();
            // The coordinator keeps the label's broadcast value, because all nodes watch it.
            labels.entry(WatchScope::Cell(cell).label().to_owned()).or_insert_with(|| self.cell_value(cell));
        }
        lease
    }

    /// Sets the name, content and labels of `lease`. `text` goes into the annotation `key`, and `is_in` selects the
    /// scopes whose watches are to show the Lease.
    fn lease(
        &self,
        mut lease: Lease,
        name: &ObjectName,
        key: &str,
        text: String,
        is_in: impl Fn(WatchScope) -> bool,
    ) -> Lease {
        let metadata = &mut lease.metadata;
        metadata.namespace = Some(self.namespace.clone());
        let (_, name) = name.parts();
        metadata.name = Some(name.to_owned());
        metadata.managed_fields = None;
        metadata.annotations.get_or_insert_default().insert(key.to_owned(), text);

        let labels: &mut BTreeMap<String, String> = metadata.labels.get_or_insert_default();
        for scope in WatchScope::ALL {
            if is_in(scope) {
                labels.insert(scope.label().to_owned(), label_value(&self.base));
            } else {
                labels.remove(scope.label());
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

fn report(lease: &Lease) -> Option<Report> {
    serde_json::from_str(annotation(lease, REPORT)?).ok()
}

fn stored<T>(lease: &Lease, value: T) -> Stored<T> {
    Stored { version: resource_version(lease), value }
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

fn failure(error: CallError) -> RequestFailure {
    match error {
        CallError::Answer(
            Rejection::Conflict | Rejection::AlreadyExists | Rejection::Doubled | Rejection::NotFound(_),
        ) => RequestFailure::Conflict,
        CallError::Answer(_) | CallError::Denied(_) => RequestFailure::Denied(error.to_string()),
        CallError::Failed(text) => RequestFailure::Unavailable(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watch_of_a_cell_selects_its_members_and_the_coordinator() {
        let records = Records { namespace: "ns".to_owned(), base: "lock".to_owned(), timeout: Duration::ZERO };
        let text = r#"{"node":"n1","instance":"n1/a","epoch":1,"state":"active","durationSeconds":5,"profile":{},"cell":{"id":7}}"#;
        let report: Report = serde_json::from_str(text).unwrap();
        let values = [false, true].map(|is_coordinator| {
            let lease = records.member_lease(Lease::default(), None, &report, is_coordinator);
            lease.metadata.labels.unwrap()["vipcast.io/broadcast"].clone()
        });
        assert_eq!(values, ["lock-cell-7", "lock"]);
        let selector = records.selector(WatchScope::Cell(report.cell().unwrap()));
        assert_eq!(selector, "vipcast.io/broadcast in (lock,lock-cell-7)");
    }

    #[test]
    fn a_shard_is_recognized_by_its_name_even_if_it_is_damaged() {
        let records = Records { namespace: "ns".to_owned(), base: "lock".to_owned(), timeout: Duration::ZERO };
        let lease = records.plan_lease(&records.shard(7), SHARD, "damaged".to_owned(), None);
        assert_eq!(lease.metadata.name.as_deref(), Some("lock-placement.shard-7"));
        assert_eq!(lease.metadata.labels.as_ref().unwrap()["vipcast.io/broadcast"], "lock");

        let changed = records.event(WatchScope::All, WatchUpdate::Changed(lease.clone()));
        assert!(matches!(changed, Some(WatchEvent::Shard { slot: 7, lease: Some(Stored { value: None, .. }) })));
        let deleted = records.event(WatchScope::All, WatchUpdate::Gone(lease));
        assert!(matches!(deleted, Some(WatchEvent::Shard { slot: 7, lease: None })));
    }

    #[test]
    fn a_plan_write_requires_the_uid_and_version_that_the_watch_showed() {
        let records = Records { namespace: "ns".to_owned(), base: "lock".to_owned(), timeout: Duration::ZERO };
        let preconditions = |lease: &Lease| (lease.metadata.uid.clone(), lease.metadata.resource_version.clone());
        let mut lease = records.plan_lease(&records.plan(), PLAN, String::new(), None);
        assert_eq!(preconditions(&lease), (None, None));

        lease.metadata.uid = Some("0b7c-41".to_owned());
        lease.metadata.resource_version = Some("17".to_owned());
        let Some(WatchEvent::Plan(Some(seen))) = records.event(WatchScope::All, WatchUpdate::New(lease.clone())) else {
            panic!("the Lease is not the plan");
        };
        let update = records.plan_lease(&records.plan(), PLAN, String::new(), Some(&seen.version));
        assert_eq!(preconditions(&update), preconditions(&lease));
    }
}
