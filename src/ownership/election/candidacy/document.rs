//! The format of a candidate Lease: one label that names the election, and annotations that describe the node.

use std::collections::BTreeMap;

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
use k8s_openapi::jiff::Timestamp;
use kube::api::ObjectMeta;

use super::Candidacy;
use super::annotations::{HEARTBEAT, PEERING, PRIORITY, StoredPriority, WITHDRAWN, decode_for, encode_for};
use crate::base::vip::Condition;
use crate::ownership::election::candidates::{
    self, CandidateRecord, GONE_AFTER, HEALTH, LEASE, PAGE, REASON, SESSIONS,
};
use crate::ownership::election::directory::CandidateReport;
use crate::ownership::election::lease::moment;
use crate::ownership::election::record::{INSTANCE, MicroTime, Version};
use crate::ownership::election::{Candidate, names};

impl Candidacy {
    /// The name of a node's own Lease.
    pub(super) fn lease_name(&self, node: &str) -> String {
        names::candidate_lease(&self.config.name, node)
    }

    /// Parses a candidate Lease. Returns `None` for any other Lease with the same label.
    pub(super) fn parse_lease(&self, lease: Lease) -> Option<CandidateReport> {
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
        let record = CandidateRecord {
            candidate: Candidate { node, instance },
            health: candidates::parse_health(annotations.get(HEALTH)?),
            reason: annotations.remove(REASON).unwrap_or_default(),
            established_sessions: annotations.get(SESSIONS).and_then(|text| text.parse().ok()).unwrap_or_default(),
            page: annotations.remove(PAGE),
            renewed: spec.renew_time.map(|time| MicroTime(time.0.as_microsecond())),
            version: Version(lease.metadata.resource_version.unwrap_or_default()),
        };
        Some(CandidateReport { record, contact, peering, withdrawn, priority: priority.unwrap_or_default() })
    }

    /// Builds the candidate Lease for `condition`, keeping foreign metadata from `stored`.
    pub(super) fn build_lease(&self, stored: Option<&Lease>, condition: &Condition) -> Lease {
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
        let optional = [
            (PAGE, self.page.clone()),
            (HEARTBEAT, contact),
            (PEERING, peering),
            (WITHDRAWN, withdrawn),
            (PRIORITY, priority),
        ];
        for (key, value) in optional {
            match value {
                Some(value) => annotations.insert(key.to_owned(), value),
                None => annotations.remove(key),
            };
        }
    }
}
