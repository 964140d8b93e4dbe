//! Watches the Leases of the plan, its shards and the members, and decodes their changes for the agent.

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

    /// Decodes a watch update. Returns `None` for a change of a Lease that is no valid placement record.
    pub(super) fn event(&self, scope: WatchScope, update: WatchUpdate<Lease>) -> Option<WatchEvent> {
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
