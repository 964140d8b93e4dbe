//! Decides what a process for Services does on a control-plane node. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::daemon::control::idle::Idleness;
use vipcast_base::time::Instant;

/// How long the record outlasts a control-plane process that has gone. A kubelet backs off for up to 5 minutes.
const RESERVATION: Duration = Duration::from_secs(360);

/// What the next process on this node must know, even after a reboot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Record {
    /// The peers whose session is the control-plane process's.
    pub(super) reserved: BTreeSet<String>,
    /// Whether that process serves Services itself.
    pub(super) is_superseded: bool,
    /// Whether this node has advertised a Service while the cluster had no workers. Clients may depend on it then,
    /// and a new worker may have neither a session nor the Service's endpoints.
    pub(super) has_served: bool,
}

/// What the node's control-plane process shows at the moment. `None` stands for no evidence either way.
#[derive(Debug, Default)]
pub(super) struct Evidence {
    /// Whether it needs the session with each of this process's peers. The list is `None` until those are known.
    pub(super) sessions: Option<Vec<(String, Option<bool>)>>,
    pub(super) serves_services: Option<bool>,
}

/// The record, and how long it stays valid without evidence.
#[derive(Debug)]
pub(super) struct Memory {
    pub(super) record: Record,
    valid_until: Instant,
}

impl Memory {
    pub(super) fn new(record: Record, now: Instant) -> Self {
        Self { record, valid_until: now + RESERVATION }
    }

    pub(super) fn observe(&mut self, now: Instant, evidence: Evidence) {
        let mut verdicts = evidence.sessions.iter().flatten().map(|(_, is_needed)| *is_needed);
        if evidence.serves_services == Some(true) || verdicts.any(|is_needed| is_needed == Some(true)) {
            self.valid_until = now + RESERVATION;
        }
        if now >= self.valid_until {
            self.record.reserved.clear();
            self.record.is_superseded = false;
        }

        if let Some(serves_services) = evidence.serves_services {
            self.record.is_superseded = serves_services;
        }
        if let Some(mut sessions) = evidence.sessions {
            sessions.retain(|(peer, is_needed)| is_needed.unwrap_or_else(|| self.record.reserved.contains(peer)));
            self.record.reserved = sessions.into_iter().map(|(peer, _)| peer).collect();
        }
    }

    /// Why a process with `--servicesPreferWorkers` is idle on a control-plane node, if it is.
    pub(super) const fn idleness(&self, has_workers: bool, is_control_plane_running: bool) -> Option<Idleness> {
        if self.record.is_superseded && is_control_plane_running {
            Some(Idleness::Superseded)
        } else if has_workers && !self.record.has_served {
            Some(Idleness::Workers)
        } else if self.record.is_superseded {
            Some(Idleness::AwaitingControlPlane)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUTER: &str = "10.0.0.1:179";

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    fn is_reserved_after(memory: &mut Memory, seconds: u64, is_needed: Option<bool>) -> bool {
        memory.observe(
            at(seconds),
            Evidence { sessions: Some(vec![(ROUTER.to_owned(), is_needed)]), ..Evidence::default() },
        );
        memory.record.reserved.contains(ROUTER)
    }

    #[test]
    fn a_session_stays_reserved_for_six_minutes_after_the_last_evidence() {
        let mut memory = Memory::new(Record::default(), at(0));
        assert!(!is_reserved_after(&mut memory, 1, None));
        assert!(is_reserved_after(&mut memory, 1000, Some(true)));
        assert!(is_reserved_after(&mut memory, 1359, None));
        assert!(!is_reserved_after(&mut memory, 1360, None));
    }

    #[test]
    fn a_stored_reservation_holds_until_the_control_plane_denies_it() {
        let stored = r#"{"reserved":["10.0.0.1:179"],"isSuperseded":false,"hasServed":true}"#;
        let mut memory = Memory::new(serde_json::from_str(stored).unwrap(), at(0));
        assert_eq!(serde_json::to_string(&memory.record).unwrap(), stored);
        // The peers are not known yet.
        memory.observe(at(1), Evidence::default());
        assert!(is_reserved_after(&mut memory, 2, None));
        assert!(!is_reserved_after(&mut memory, 3, Some(false)));
    }

    #[test]
    fn workers_idle_only_a_node_that_has_not_served() {
        let mut memory = Memory::new(Record::default(), at(0));
        assert_eq!([false, true].map(|workers| memory.idleness(workers, true)), [None, Some(Idleness::Workers)]);
        memory.record.has_served = true;
        assert_eq!(memory.idleness(true, true), None);
    }

    #[test]
    fn a_control_plane_that_serves_services_supersedes_this_process_across_its_restart() {
        let mut memory = Memory::new(Record::default(), at(0));
        for (seconds, serves_services, expected) in [(1, Some(true), true), (9, None, true), (10, Some(false), false)] {
            memory.observe(at(seconds), Evidence { sessions: None, serves_services });
            assert_eq!(memory.idleness(false, true), expected.then_some(Idleness::Superseded));
            assert_eq!(memory.idleness(false, false), expected.then_some(Idleness::AwaitingControlPlane));
        }
    }
}
