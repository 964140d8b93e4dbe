//! The `failover` object of the status: how the leases that this node holds fail over. Pure.
//!
//! A leader exchanges heartbeats with its *successors*, which may take over as soon as those stop. A leader that loses
//! its successors is *muted*: it stops serving first. Without successors, other nodes wait for the lease to expire.
//! In *holdover*, a leader keeps serving although it cannot renew its lease. See docs/design/failover.md.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// How other nodes detect that this one has failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Detection {
    /// By heartbeats, for every lease that this node holds.
    Heartbeat,
    /// By the expiry of a lease.
    #[default]
    LeaseTimer,
}

/// Early takeover and holdover on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Failover {
    /// How a failure of this node is detected.
    pub(crate) mode: Detection,
    /// Why the lease timer applies.
    pub(crate) reason: Option<String>,
    /// The number of leases under which this node serves.
    pub(crate) leases: usize,
    /// The nodes that may take over before a lease expires.
    pub(crate) successors: Vec<String>,
    /// Whether this node serves addresses although it cannot renew their lease.
    pub(crate) holdover: bool,
    /// Whether it has lost its successors and has not renewed since.
    pub(crate) fenced: bool,
    /// Whether heartbeats are enabled, even if they do not work.
    pub(crate) heartbeats: bool,
    /// Where it receives heartbeats.
    pub(crate) address: Option<String>,
    /// The number of incidents since startup, by kind.
    pub(crate) counts: BTreeMap<String, u64>,
}

impl Failover {
    /// One line for the text and the web page. `None` if the node holds no lease.
    pub(crate) fn describe(&self) -> Option<String> {
        if self.leases == 0 {
            return None;
        }
        let detection = match (self.mode, &self.reason) {
            (Detection::LeaseTimer, Some(reason)) => format!("by the lease timer: {reason}"),
            (Detection::LeaseTimer | Detection::Heartbeat, _) => {
                format!("by heartbeats; successors: {}", self.successors.join(", "))
            }
        };
        if self.holdover {
            return Some(format!("in holdover, because a lease cannot be renewed; {detection}"));
        }
        if self.fenced {
            return Some(format!("muted until the next renewal; {detection}"));
        }
        Some(detection)
    }
}

/// Builds the object from the daemon's state.
#[cfg(feature = "daemon")]
mod summary {
    use std::collections::BTreeSet;

    use super::{Detection, Failover};
    use crate::ownership::liveness::{Evidence, Incident, Summary};

    impl Failover {
        /// Summarizes all leases that this node holds. `heartbeats` is whether the configuration enables them.
        pub(crate) fn new(Summary { leases, incidents }: &Summary, evidence: &Evidence, heartbeats: bool) -> Self {
            // One lease that no successor monitors is enough to make a failover slow.
            let reason = if leases.is_empty() {
                Some(evidence.problem.clone().unwrap_or_else(|| "this node holds no lease".to_owned()))
            } else {
                leases.values().find_map(|lease| lease.reason.clone())
            };
            let successors: BTreeSet<&String> = leases.values().flat_map(|lease| &lease.successors).collect();
            let counts = Incident::ALL.map(|incident| {
                let count = incidents.get(&incident).map_or(0, |(count, _)| *count);
                (incident.name().to_owned(), count)
            });

            Self {
                mode: if reason.is_some() { Detection::LeaseTimer } else { Detection::Heartbeat },
                reason,
                leases: leases.len(),
                successors: successors.into_iter().cloned().collect(),
                holdover: leases.values().any(|lease| lease.is_holding_over),
                fenced: leases.values().any(|lease| lease.is_fenced),
                heartbeats,
                address: evidence.own.as_ref().map(|own| own.address.to_string()),
                counts: counts.into(),
            }
        }
    }
}

#[cfg(all(test, feature = "daemon"))]
mod tests {
    use super::*;
    use crate::daemon::status::document::NodeStatus;
    use crate::daemon::status::features::tests::example;
    use crate::ownership::liveness::{Evidence, Protection, Summary};

    /// The status of a node that has heartbeats enabled, and holds one lease for each of `protections`.
    fn failover_of(protections: &[&Protection]) -> Failover {
        let mut summary = Summary::default();
        for (index, protection) in protections.iter().enumerate() {
            summary.leases.insert(index.to_string(), Protection::clone(protection));
        }
        let has_heartbeats = true;
        Failover::new(&summary, &Evidence::default(), has_heartbeats)
    }

    #[test]
    fn one_unmonitored_lease_is_reported() {
        let monitored = Protection { successors: vec!["n2".to_owned()], ..Protection::default() };
        let blocked = Protection { reason: Some("blocked".to_owned()), is_holding_over: true, ..Protection::default() };
        assert_eq!(failover_of(&[]).describe(), None);
        assert_eq!(failover_of(&[&monitored]).describe().unwrap(), "by heartbeats; successors: n2");
        let text = "in holdover, because a lease cannot be renewed; by the lease timer: blocked";
        assert_eq!(failover_of(&[&monitored, &blocked]).describe().unwrap(), text);

        let document = NodeStatus { failover: Some(failover_of(&[&monitored])), ..example() };
        let json = serde_json::to_string(&document).unwrap();
        assert!(json.contains(r#""failover":{"mode":"heartbeat","#), "{json}");
        assert_eq!(serde_json::from_str::<NodeStatus>(&json).unwrap(), document);
    }
}
