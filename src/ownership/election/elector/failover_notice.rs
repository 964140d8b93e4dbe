//! The `vipcast.io/failover` annotation, in which a leader names its successors and announces holdover.

use serde::{Deserialize, Serialize};

use crate::ownership::election::record::Record;
use crate::ownership::liveness::Group;

const FAILOVER: &str = "vipcast.io/failover";

/// What a leader tells its followers about how it may be replaced. It is stored as JSON in each record.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct FailoverNotice {
    /// The record's `renewTime` in Unix microseconds. kube-vip and older releases copy the annotation but change the
    /// time, so they are never preempted.
    renewed: i64,
    /// The successors, which may take over once their heartbeats show that the leader has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) group: Option<Group>,
    /// Whether the leader keeps serving while the lease store is down.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) holdover: bool,
}

impl FailoverNotice {
    /// Parses the notice in `record`. Returns an empty notice if the annotation is absent, invalid, or was written for
    /// another record.
    pub(super) fn of(record: &Record) -> Self {
        let Some(text) = record.annotations.get(FAILOVER) else { return Self::default() };
        let Ok(notice) = serde_json::from_str::<Self>(text) else { return Self::default() };

        let is_current = record.spec.renew_time.is_some_and(|time| time.0 == notice.renewed);
        if is_current && record.is_of_vipcast() { notice } else { Self::default() }
    }

    /// Stores a notice that is valid for `record` only. Removes the annotation if there is nothing to announce.
    pub(super) fn write(record: &mut Record, group: Option<Group>, holdover: bool) {
        if !holdover && group.is_none() {
            record.annotations.remove(FAILOVER);
            return;
        }

        let renewed = record.spec.renew_time.map_or(0, |time| time.0);
        match serde_json::to_string(&Self { renewed, group, holdover }) {
            Ok(text) => record.annotations.insert(FAILOVER.to_owned(), text),
            Err(_) => record.annotations.remove(FAILOVER),
        };
    }
}
