//! Learns what the installed CRDs can store, so that a write without effect is not repeated. Performs no I/O.
//!
//! MetalLB 0.14 has no ServiceBGPStatus and no fields in a pool's status. The ServiceL2Status of 0.14.5 lacks the name
//! of the Service. The API server drops unknown fields, so such an object never equals the desired one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;

use crate::base::time::Instant;
use crate::controller::metallb::object::Kind;
use crate::controller::metallb::report::StatusUpdate;

/// After this time, one write tests whether an upgrade of the CRD has added the dropped fields.
const RETEST_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(super) struct CrdSupport {
    /// The kinds that had no CRD at the last list.
    missing: BTreeSet<Kind>,
    pruned: BTreeMap<Kind, Pruned>,
}

/// The status fields that the API server dropped from the last write.
struct Pruned {
    fields: BTreeSet<String>,
    until: Instant,
}

impl CrdSupport {
    pub(super) fn set_installed(&mut self, kind: Kind, is_installed: bool) {
        if is_installed {
            self.missing.remove(&kind);
        } else {
            self.missing.insert(kind);
        }
    }

    pub(super) fn record_write(&mut self, now: Instant, kind: Kind, sent: &Value, stored: &Value) {
        let sent_fields = sent.as_object().into_iter().flat_map(|status| status.keys());
        let fields = sent_fields.filter(|field| stored.get(field).is_none()).cloned().collect();
        self.pruned.insert(kind, Pruned { fields, until: now + RETEST_INTERVAL });
    }

    /// Whether the update would change what is stored. Fields that vipcast does not write are not compared.
    pub(super) fn has_effect(&self, now: Instant, StatusUpdate { key, observed, desired }: &StatusUpdate) -> bool {
        if self.missing.contains(&key.kind) {
            return false;
        }
        let Some(Value::Object(desired)) = desired else { return true };
        let stored = observed.as_ref().map_or(&Value::Null, |object| &object.status);
        let pruned = self.pruned.get(&key.kind).filter(|pruned| now < pruned.until);
        let mut differences = desired.iter().filter(|(field, value)| stored.get(field) != Some(value));
        differences.any(|(field, _)| pruned.is_none_or(|pruned| !pruned.fields.contains(field)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::controller::metallb::report::{ObservedStatus, StatusKey};

    const START: Instant = Instant::from_boot(Duration::ZERO);

    fn update(kind: Kind, observed: Option<&Value>, desired: Option<&Value>) -> StatusUpdate {
        let observed = observed.map(|status| ObservedStatus { uid: None, status: status.clone() });
        StatusUpdate { key: StatusKey { kind, name: "a".to_owned() }, observed, desired: desired.cloned() }
    }

    #[test]
    fn only_the_fields_that_the_crd_stores_cause_a_write() {
        let sent = json!({"node": "n1", "serviceName": "web"});
        let stored = json!({"node": "n1"});
        let mut support = CrdSupport::default();
        support.record_write(START, Kind::L2Status, &sent, &stored);
        for (update, has_effect) in [
            (update(Kind::L2Status, Some(&stored), Some(&sent)), false),
            (update(Kind::L2Status, Some(&json!({"node": "n1", "defaulted": 1})), Some(&sent)), false),
            (update(Kind::L2Status, Some(&json!({"node": "n2"})), Some(&sent)), true),
            (update(Kind::L2Status, None, Some(&sent)), true),
            (update(Kind::L2Status, Some(&stored), None), true),
            (update(Kind::BgpStatus, Some(&stored), Some(&sent)), true),
        ] {
            assert_eq!(support.has_effect(START, &update), has_effect, "{update:?}");
        }
    }

    #[test]
    fn an_upgraded_crd_is_noticed() {
        let sent = json!({"assignedIPv4": 1});
        let pool = update(Kind::Pool, Some(&Value::Null), Some(&sent));
        let mut support = CrdSupport::default();
        support.record_write(START, Kind::Pool, &sent, &json!({}));
        assert!(!support.has_effect(START, &pool));

        let later = START + RETEST_INTERVAL;
        assert!(support.has_effect(later, &pool));
        // The other pools follow once a write has kept its fields.
        support.record_write(later, Kind::Pool, &sent, &sent);
        assert!(support.has_effect(later, &pool));
    }

    #[test]
    fn a_kind_is_written_only_while_it_has_a_crd() {
        let creation = update(Kind::BgpStatus, None, Some(&json!({"node": "n1"})));
        let mut support = CrdSupport::default();
        for is_installed in [false, true] {
            support.set_installed(Kind::BgpStatus, is_installed);
            assert_eq!(support.has_effect(START, &creation), is_installed);
        }
    }
}
