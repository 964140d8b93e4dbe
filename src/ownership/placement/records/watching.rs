//! Watches the Leases of the plan, its shards and the members, and decodes their changes for the agent.
//!
//! One watch shows all three kinds, which their names tell apart. The plan's own Lease is its *head*. A large plan also
//! has *shards*, each in one of a fixed set of Leases that are numbered by their *slot*.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use k8s_openapi::api::coordination::v1::Lease;

use super::super::agent::{WatchEvent, WatchScope};
use super::super::report::Stored;
use super::super::roster::ObservedLease;
use super::super::storage::{Head, SLOTS, Shard, ShardLease};
use super::{PLAN, PlanVersion, REPORT, Records, SHARD, annotation, decode_report, with_version};
use crate::base::publish;
use crate::base::vip::ObjectName;
use crate::integrations::kube::{self, Selector, WatchUpdate};
use crate::ownership::election::names::label_value;
use crate::ownership::election::record::MicroTime;
use crate::ownership::election::store::LeaseStore;

impl Records {
    /// The label selector of a watch. That of a cell also matches what all nodes watch.
    pub(super) fn selector(&self, scope: WatchScope) -> String {
        let label = scope.label();
        let value = label_value(&self.name_prefix);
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

    /// Lists the member Leases once, from the API server's cache.
    pub(crate) async fn list_members(self, client: ::kube::Client) -> ::kube::Result<Vec<ObservedLease>> {
        let params = ::kube::api::ListParams::default().labels(&self.selector(WatchScope::All)).match_any();
        let leases = ::kube::Api::<Lease>::namespaced(client, &self.namespace).list(&params).await?;
        Ok(leases.iter().filter_map(|lease| self.observed_lease(lease)).collect())
    }

    /// Decodes a watch update. Returns `None` for a change of a Lease that is no valid placement record.
    pub(super) fn event(&self, scope: WatchScope, update: WatchUpdate<Lease>) -> Option<WatchEvent> {
        match update {
            WatchUpdate::All { items, .. } => Some(self.list_event(scope, &items)),
            WatchUpdate::New(lease) | WatchUpdate::Changed(lease) => self.write_event(&lease),
            WatchUpdate::Gone(lease) => self.removal_event(&lease),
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
        let renew_time = lease.spec.as_ref().and_then(|spec| spec.renew_time.as_ref());
        Some(ObservedLease {
            report: with_version(lease, report),
            renewed: renew_time.map(|time| MicroTime(time.0.as_microsecond())),
        })
    }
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
