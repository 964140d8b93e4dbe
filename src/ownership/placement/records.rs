//! Stores the plan and the member reports in Lease objects, which kube-vip's RBAC rules already allow.
//!
//! Each record is JSON in one annotation, and the Lease's labels decide which nodes' watches show it. This module names
//! and decodes the Leases, `watching` turns them into events for the agent, and `writing` carries out its requests.

mod watching;
mod writing;

use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;

use super::agent::WatchScope;
use super::report::{Impairment, MemberState, Report, Stored};
use super::succession::Cell;
use crate::base::vip::ObjectName;
use crate::ownership::election::names::{candidate_lease, label_value};
use crate::ownership::election::record::Version;
use crate::settings::{LeaseConfig, ServicesConfig};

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

impl WatchScope {
    /// The scopes that have a label of their own.
    const LABELED: [Self; 4] = [Self::All, Self::Broadcast, Self::Healthy, Self::Proxied];
    /// The scopes whose labels the head and the shards have, so that every node that follows the plan sees them.
    const WITH_PLAN: [Self; 2] = [Self::All, Self::Broadcast];

    /// The label that selects the records in this scope.
    const fn label(self) -> &'static str {
        match self {
            Self::All => "vipcast.io/placement",
            Self::Broadcast | Self::Cell(_) => "vipcast.io/broadcast",
            Self::Healthy => "vipcast.io/healthy",
            Self::Proxied => "vipcast.io/proxied",
        }
    }

    /// Whether a watch with this scope shows the member Lease with `report`.
    fn includes(self, report: &Report, is_coordinator: bool) -> bool {
        // The narrower scopes leave out a member whose epoch has ended.
        if self != Self::All && report.state == MemberState::Revoked {
            return false;
        }
        let impairments = &report.profile.impairments;
        match self {
            Self::All => true,
            Self::Broadcast => is_coordinator,
            Self::Cell(cell) => is_coordinator || report.cell() == Some(cell),
            Self::Healthy => impairments.iter().all(|impairment| *impairment == Impairment::NoProxy),
            Self::Proxied => impairments.is_empty(),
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

    /// A text without a UID is taken as the `resourceVersion` alone.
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
    name_prefix: String,
    /// The timeout of each API request.
    timeout: Duration,
}

impl Records {
    pub(crate) fn new(lease: &LeaseConfig, services: &ServicesConfig) -> Self {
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
    pub(crate) fn member(&self, node: &str) -> ObjectName {
        self.lease_name(MEMBER_KIND, node)
    }

    /// The name of the Lease that lists the addresses to which a node still has connections.
    pub(crate) fn connections(&self, node: &str) -> ObjectName {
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

fn resource_version(lease: &Lease) -> Version {
    Version(lease.metadata.resource_version.clone().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::integrations::kube::WatchUpdate;
    use crate::ownership::placement::agent::WatchEvent;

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

        let changed = records.event(WatchScope::All, WatchUpdate::Changed(lease.clone()));
        assert!(matches!(changed, Some(WatchEvent::Shard { slot: 7, lease: Some(Stored { value: None, .. }) })));
        let deleted = records.event(WatchScope::All, WatchUpdate::Gone(lease));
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
        let Some(WatchEvent::Plan(Some(seen))) = records.event(WatchScope::All, WatchUpdate::New(lease.clone())) else {
            panic!("the Lease is not the plan");
        };
        let update = records.plan_lease(&records.plan(), PLAN, String::new(), Some(&seen.version));
        assert_eq!(preconditions(&update), preconditions(&lease));
    }
}
