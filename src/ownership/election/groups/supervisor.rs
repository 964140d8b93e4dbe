//! Starts and stops the elections of a group as the set of required leases changes, and ends them at shutdown.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::group::{EligibleNodes, Group, Leases, Purpose};
use super::presence::PresenceNotifier;
use super::publisher::Publisher;
use super::running::{RunningElection, run_election};
use crate::election::lease::{FailoverInputs, ShutdownListener};
use crate::election::service_lease::ServiceLease;
use crate::election::{ElectionInputs, LeaseElection, Releaser, ShutdownCommand};
use vipcast_base::time::Instant;
use vipcast_base::vip::{Nodes, ObjectName};
use vipcast_ownership_core::election::OtherCandidates;
use vipcast_ownership_core::election::directory::{Rivals, WithdrawnTerms};
use vipcast_runtime::clock::{now, timeout_at};
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Error;
use vipcast_settings::LeaseConfig;

/// How long a shutdown waits for the write that confirms its withdrawals.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);

/// The withdrawals that the group's elections confirm in this node's candidate Lease.
pub(super) struct Withdrawals {
    pub(super) confirmed: publish::Sender<WithdrawnTerms>,
    pub(super) stored: publish::Receiver<WithdrawnTerms>,
}

impl Withdrawals {
    /// Waits until they are stored. Otherwise the successors would keep beating the routes of this process.
    async fn flush(mut self, deadline: Instant) {
        let confirmed = self.confirmed.get();
        let is_stored = |stored: &WithdrawnTerms| confirmed.iter().all(|(lease, term)| stored.get(lease) == Some(term));
        timeout_at(deadline.min(now() + CONFIRMATION_TIMEOUT), self.stored.wait_for(is_stored)).await;
    }
}

/// Returns the task that runs the group's elections until `shutdown` releases them. `others` and `rivals` describe the
/// other candidates.
pub(super) fn supervise(
    group: Group,
    others: publish::Receiver<OtherCandidates>,
    rivals: publish::Receiver<Rivals>,
    withdrawals: Withdrawals,
    shutdown: ShutdownListener,
) -> impl Future<Output = Result<(), Error>> + Send {
    // The first failure ends the task, so the channel needs no more room.
    let (failure_tx, failures) = mpsc::channel(1);
    let supervisor = Supervisor {
        presence: PresenceNotifier::new(group.node.outputs.facts.subscribe(), group.node.announcer.clone()),
        group,
        others,
        rivals,
        withdrawals,
        failure_tx,
        applied_leases: Leases::new(),
        running: BTreeMap::new(),
        releasing: BTreeSet::new(),
        releases: FuturesUnordered::new(),
    };
    supervisor.run(shutdown, failures)
}

/// The task that keeps one election running for each lease of a group.
struct Supervisor {
    group: Group,
    others: publish::Receiver<OtherCandidates>,
    rivals: publish::Receiver<Rivals>,
    withdrawals: Withdrawals,
    /// Reports to each election whether its VIPs are bound and advertised.
    presence: PresenceNotifier,
    /// Where an election reports that it cannot run.
    failure_tx: mpsc::Sender<io::Error>,
    /// The required leases as of the last `apply_leases`, which acts only on the difference.
    applied_leases: Leases,
    /// The elections in progress, by lease.
    running: BTreeMap<ObjectName, RunningElection>,
    /// The leases whose election is ending. One that is required again gets a new election only after that.
    releasing: BTreeSet<ObjectName>,
    /// The releases of the leases in `releasing`. Each yields its lease's name.
    releases: FuturesUnordered<BoxFuture<'static, ObjectName>>,
}

impl Supervisor {
    /// Follows the required leases until shutdown. Fails if an election cannot run.
    async fn run(
        mut self,
        mut shutdown: ShutdownListener,
        mut failures: mpsc::Receiver<io::Error>,
    ) -> Result<(), Error> {
        // Holds at most one future. The loop keeps running beside it, because the elections still need to learn whether
        // their VIPs are advertised.
        let mut handover = FuturesUnordered::new();
        let mut is_handing_over = false;
        loop {
            self.presence.update();
            let command = *shutdown.command.get_and_update();
            match command {
                ShutdownCommand::Run => self.apply_leases(),
                ShutdownCommand::HandOver if is_handing_over => {}
                ShutdownCommand::HandOver => {
                    is_handing_over = true;
                    let releasers = self.running.values().map(|election| election.releaser.clone());
                    handover.push(hand_over_all(releasers.collect()));
                }
                ShutdownCommand::Release(deadline) => {
                    join_all(self.running.into_values().map(|election| election.release(deadline))).await;
                    self.withdrawals.flush(deadline).await;
                    return Ok(());
                }
            }

            tokio::select! {
                () = self.presence.changed() => {}
                Ok(()) = shutdown.command.changed() => {}
                Ok(()) = self.group.leases.changed(), if !is_handing_over => {}
                Some(()) = handover.next() => shutdown.handed_over.send(true),
                Some(name) = self.releases.next() => self.remove_ended(&name),
                Some(error) = failures.recv() => return Err(Error::Io(error)),
            }
        }
    }

    /// Starts, updates or ends the elections of the leases that have changed.
    fn apply_leases(&mut self) {
        let leases = self.group.leases.get_and_update();
        let previous_leases = std::mem::replace(&mut self.applied_leases, Leases::clone(&leases));
        for change in leases.changes_since(&previous_leases) {
            let name = change.key;
            match change.new {
                // `remove_ended` makes it count as new once the release has finished.
                Some(_) if self.releasing.contains(name) => {}
                Some(eligible) => self.require_election(name, eligible.clone()),
                None => self.end_election(name),
            }
        }
    }

    /// Starts the election for a lease, or updates its eligible nodes.
    fn require_election(&mut self, name: &ObjectName, eligible: EligibleNodes) {
        if let Some(election) = self.running.get(name) {
            election.eligible.set(eligible);
            return;
        }
        let election = self.start_election(name, publish::Sender::new(eligible));
        self.running.insert(name.clone(), election);
    }

    /// Connects a new election to the group's inputs and outputs, and spawns its tasks.
    fn start_election(&mut self, name: &ObjectName, eligible: publish::Sender<EligibleNodes>) -> RunningElection {
        let group = &self.group;
        let node = &group.node;
        let (withdrawal, announced_term) = self.presence.subscribe(name);
        let mut inputs = ElectionInputs {
            condition: group.condition.clone(),
            others: self.others.clone(),
            withdrawal: withdrawal.clone(),
            announced_term,
            stale_bound: node.stale_bound.clone(),
            fence: node.fence.clone(),
        };

        let mut tasks = JoinSet::new();
        let is_held = publish::Sender::new(false);
        if group.purpose == Purpose::Services && *name != group.main.lease() {
            // A per-Service lease has its own eligible nodes and preferred holder, so it gets adapted inputs.
            let lease = ServiceLease {
                lease: name.clone(),
                node: node.name.clone(),
                eligible: eligible.subscribe(),
                is_held: is_held.subscribe(),
                condition: inputs.condition,
                others: inputs.others,
            };
            (inputs.condition, inputs.others) = lease.spawn(&mut tasks);
        }

        // All leases of a group have the main lease's timers.
        let (namespace, short_name) = name.parts();
        let config = LeaseConfig { name: short_name.to_owned(), namespace: namespace.to_owned(), ..group.main.clone() };
        let failover = FailoverInputs {
            liveness: node.liveness.clone(),
            rivals: self.rivals.clone(),
            peering: node.peering.clone(),
            is_synced: node.is_synced.clone(),
            withdrawn: self.withdrawals.confirmed.clone(),
            api_health: group.api_health.clone(),
            survey: node.survey.clone(),
        };
        let policy = group.policy(name);
        let (election, releaser) =
            LeaseElection::new(config, &node.name, node.instance.clone(), node.store.clone(), inputs, failover, policy);
        let publisher = Publisher::new(name.clone(), node.outputs.clone());
        tasks.spawn(run_election(election, publisher, is_held, self.failure_tx.clone()));
        RunningElection { releaser, withdrawal, eligible, tasks }
    }

    /// Starts to release a lease that is no longer required.
    fn end_election(&mut self, name: &ObjectName) {
        let Some((name, election)) = self.running.remove_entry(name) else { return };
        self.releasing.insert(name.clone());
        self.releases.push(election.end().map(|()| name).boxed());
    }

    /// Removes the published state of an ended election.
    fn remove_ended(&mut self, name: &ObjectName) {
        self.releasing.remove(name);
        self.presence.unsubscribe(name);
        self.withdrawals.confirmed.update_if(|terms| terms.remove(&name.to_string()).is_some());
        // If the lease is required again, it then counts as new.
        self.applied_leases.put(name.clone(), None);

        let outputs = &self.group.node.outputs;
        outputs.facts.update_if(|facts| facts.grants.put(Nodes::Holder(name.clone()), None));
        outputs.elections.update_if(|elections| elections.all.put(name.clone(), None));
    }
}

async fn hand_over_all(mut releasers: Vec<Releaser>) {
    join_all(releasers.iter_mut().map(Releaser::hand_over)).await;
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::future::poll_immediate;

    use super::*;
    use vipcast_host::namespace::TIMEOUT;

    #[tokio::test]
    async fn a_shutdown_waits_until_its_confirmed_withdrawals_are_stored() {
        let terms = |term| WithdrawnTerms::from([("ns/lock".to_owned(), term)]);
        let stored = publish::Sender::new(terms(6));
        let withdrawals = Withdrawals { confirmed: publish::Sender::new(terms(7)), stored: stored.subscribe() };
        let mut flush = pin!(withdrawals.flush(now() + TIMEOUT));
        assert_eq!(poll_immediate(&mut flush).await, None);
        stored.send(terms(7));
        assert_eq!(poll_immediate(&mut flush).await, Some(()));
    }
}
