//! Connects elections and Service placement to the failure detector, and collects and logs their state.
//!
//! A process has one detector, behind the [`Liveness`] handle. Each user registers a [`Client`], through which it
//! states its [`Interest`], the processes to exchange heartbeats with, and reports the [`Protection`] of its lease for
//! the status.

use std::collections::BTreeMap;

use super::incident::Incident;
use vipcast_base::time::Until;
use vipcast_ownership_core::liveness::evidence::{Evidence, Interest};
use vipcast_ownership_core::liveness::guard::Protection;
use vipcast_runtime::clock;
use vipcast_runtime::publish::{Receiver, Sender, channel};

/// The interest of each client, by its ID.
pub(super) type Interests = BTreeMap<u64, Interest>;

/// The state of all leases that this node holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub leases: BTreeMap<String, Protection>,
    /// How often each incident has occurred, and for which lease it last did.
    pub incidents: BTreeMap<Incident, (u64, String)>,
}

/// The handle on this process's detector.
#[derive(Clone, Debug)]
pub struct Liveness {
    interests: Sender<Interests>,
    pub evidence: Receiver<Evidence>,
    pub summary: Sender<Summary>,
    /// Until when some lease was fenced, that is, unusable for lack of acknowledged heartbeats. `Forever` while one is.
    fenced: Sender<Option<Until>>,
}

/// The detector's ends of the channels of a [`Liveness`].
pub(super) struct DetectorEnds {
    pub(super) interests: Receiver<Interests>,
    pub(super) evidence: Sender<Evidence>,
}

impl Default for Liveness {
    /// Without a detector.
    fn default() -> Self {
        let (liveness, _) = Self::new("heartbeats are off", Sender::default());
        liveness
    }
}

impl Liveness {
    /// Creates the handle and the detector's ends of its channels. Until the detector runs, the status shows `problem`
    /// as the reason why there are no heartbeats.
    pub(super) fn new(problem: &str, fenced: Sender<Option<Until>>) -> (Self, DetectorEnds) {
        let (interests, interests_rx) = channel(Interests::new());
        let initial_evidence = Evidence { problem: Some(problem.into()), ..Evidence::default() };
        let (evidence_tx, evidence) = channel(initial_evidence);
        let liveness = Self { interests, evidence, summary: Sender::default(), fenced };
        (liveness, DetectorEnds { interests: interests_rx, evidence: evidence_tx })
    }

    pub fn summary(&self) -> Receiver<Summary> {
        self.summary.subscribe()
    }

    /// What all clients together need from the detector.
    pub(super) fn interest(&self) -> Interest {
        self.interests.get().values().fold(Interest::default(), Interest::merge)
    }

    /// Waits until no leader depends on this process's acknowledgements alone.
    pub async fn released(&mut self) {
        let _ = self.evidence.wait_for(|evidence| !evidence.is_sole_successor).await;
    }

    /// Registers a user of the detector. `lease` names it in the status.
    pub(crate) fn client(&self, lease: String) -> Client {
        // The ID is chosen under the channel's lock, so that concurrent clients get different ones.
        let mut id = 0;
        self.interests.update_if(|interests| {
            id = interests.last_key_value().map_or(0, |(last, _)| last + 1);
            interests.insert(id, Interest::default());
            // An empty interest is no reason to wake the detector.
            false
        });
        Client { liveness: self.clone(), id, lease, protection: None }
    }

    /// Registers a user that only lists peers. It reports on no lease, and so needs no name in the status.
    pub(crate) fn directory_client(&self) -> Client {
        self.client(String::new())
    }
}

/// One user of the detector. Dropping it ends its heartbeats.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) liveness: Liveness,
    id: u64,
    /// The name of the client's lease in the status and the log.
    lease: String,
    /// The protection that was last reported. `None` while the lease is not held.
    protection: Option<Protection>,
}

impl Client {
    /// Tells the detector with which processes this client needs to exchange heartbeats.
    pub(crate) fn set_interest(&self, interest: Interest) {
        // Callers repeat their interest at every step, and an edit copies all interests while the detector reads them.
        if self.liveness.interests.get().get(&self.id) == Some(&interest) {
            return;
        }
        self.liveness.interests.update_if(|interests| {
            interests.insert(self.id, interest);
            true
        });
    }

    /// Logs and counts an incident. `lease` is the lease concerned, if it is not this client's own.
    pub(crate) fn record(&self, incident: Incident, lease: Option<&str>) {
        let lease = lease.unwrap_or(&self.lease);
        incident.log(lease);
        self.liveness.summary.update(|summary| {
            let (count, last_lease) = summary.incidents.entry(incident).or_default();
            *count += 1;
            lease.clone_into(last_lease);
        });
    }

    /// Publishes how the lease is protected. `None` if this node does not hold it.
    pub(crate) fn report(&mut self, protection: Option<Protection>) {
        if protection == self.protection {
            return;
        }
        // For the log, a lease that is not held has the default protection.
        let old_protection = self.protection.take().unwrap_or_default();
        let new_protection = protection.clone().unwrap_or_default();
        self.protection.clone_from(&protection);
        self.log_change(&old_protection, &new_protection);

        self.liveness.summary.update(|summary| {
            match protection {
                Some(protection) => summary.leases.insert(self.lease.clone(), protection),
                None => summary.leases.remove(&self.lease),
            };
        });
        self.publish_fence();
    }

    /// Publishes whether any lease is fenced, or when the last fence ended.
    fn publish_fence(&self) {
        // Clients report concurrently. The lock keeps an older summary from deciding last.
        self.liveness.summary.subscribe().read_locked(|summary| {
            let is_fenced = summary.leases.values().any(|lease| lease.is_fenced);
            self.liveness.fenced.update(|until| {
                if is_fenced {
                    *until = Some(Until::Forever);
                } else if *until == Some(Until::Forever) {
                    *until = Some(Until::At(clock::now()));
                }
            });
        });
    }

    /// Logs the start of a fence, the start and end of holdover, and the successors when they change or apply again.
    fn log_change(&self, before: &Protection, after: &Protection) {
        if after.is_fenced && !before.is_fenced {
            self.record(Incident::SelfFenced, None);
        }

        if after.is_holding_over && !before.is_holding_over {
            self.record(Incident::Holdover, None);
        } else if before.is_holding_over && !after.is_holding_over {
            tracing::info!(lease = self.lease.as_str(), event = "holdover_ended", "holdover ended");
        }

        // The default means that the lease is no longer held.
        let has_resumed = before.is_fenced && !after.is_fenced && *after != Protection::default();
        if has_resumed || before.successors != after.successors {
            self.log_successors(after);
        }
    }

    fn log_successors(&self, protection: &Protection) {
        let lease = self.lease.as_str();
        if let Some(reason) = &protection.reason {
            tracing::info!(
                lease,
                reason,
                event = "fast_failover_unavailable",
                "failover falls back to the lease timer"
            );
        } else if !protection.successors.is_empty() {
            let successors = protection.successors.join(",");
            tracing::info!(
                lease,
                successors,
                event = "fast_failover_ready",
                "successors monitor this node by heartbeats"
            );
        }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.report(None);
        self.liveness.interests.update_if(|interests| interests.remove(&self.id).is_some());
    }
}
