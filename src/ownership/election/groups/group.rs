//! Starts and stops elections as the set of required leases changes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::publisher::MandatePublisher;
use super::{Error, Node, Tasks, presence};
use crate::base::clock::{now, sleep_until};
use crate::base::publish;
use crate::base::vip::{Condition, NodeHealth, Nodes, ObjectName};
use crate::ownership::election::candidacy::{CensusChannels, Rivals};
use crate::ownership::election::lease::failover::Policy;
use crate::ownership::election::{
    AnnounceRule, Candidacy, CandidateOutputs, ElectionInputs, Leadership, LeaseElection, Others, Releaser,
    ShutdownCommand,
};
use crate::ownership::health::Health;
use crate::ownership::legacy::ServiceLease;
use crate::settings::{LeaseConfig, Priority};

/// Bounds each step of ending an unused election: unbinding its addresses, and releasing the lease.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// The required leases, each with its eligible nodes. `None` means all nodes.
pub(crate) type Leases = BTreeMap<ObjectName, Option<BTreeSet<String>>>;

/// The other candidates, and what they publish for failover.
struct Candidates {
    others: watch::Receiver<Others>,
    rivals: watch::Receiver<Rivals>,
}

/// The leases of one kind of claims.
pub(crate) struct Group {
    /// The main lease, and the template for the others.
    pub(super) main: LeaseConfig,
    pub(super) leases: watch::Receiver<Leases>,
    /// Control plane or Services.
    pub(super) purpose: Purpose,
    /// This node's priority. Only the control plane has one.
    pub(super) priority: Option<Priority>,
    /// This node's health for this group's VIPs.
    pub(super) condition: watch::Receiver<Condition>,
    /// The health check of the local API server. Only the control plane depends on it.
    pub(super) api_health: Option<watch::Receiver<Health>>,
    pub(super) node: Node,
    /// Whether the main lease's leader keeps serving while the lease store is down.
    pub(super) main_holdover: bool,
    /// The same for the other leases.
    pub(super) other_holdover: bool,
    /// Only the group for Services has these.
    pub(super) census: Option<CensusChannels>,
}

/// What a group's leases are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    ControlPlane,
    /// One node serves all Services on the main lease. Other leases are spread across the nodes.
    Services,
}

/// One election.
struct RunningElection {
    releaser: Releaser,
    /// Whether none of its VIPs is bound on this node.
    silent: watch::Receiver<bool>,
    /// The nodes that can serve its VIPs.
    eligible: watch::Sender<Option<BTreeSet<String>>>,
    /// All its tasks end with it.
    tasks: JoinSet<()>,
}

impl Group {
    /// Starts the group's tasks.
    pub(super) fn start(self, tasks: &mut Tasks) -> Releaser {
        let (releaser, command, handed_over) = Releaser::new();
        let (others, others_rx) = watch::channel(Others::default());
        let (published, published_rx) = watch::channel(Condition::default());
        let node = &self.node;
        tokio::spawn(publish_condition(
            self.condition.clone(),
            node.silent_sessions.clone(),
            command.clone(),
            published,
        ));

        let mut candidacy =
            Candidacy::in_store(self.main.clone(), &node.name, node.instance.clone(), node.store.clone())
                .with_page(node.page.clone())
                .with_liveness(&node.liveness)
                .with_priority(self.priority.unwrap_or_default())
                .with_peering(node.peering.clone());
        if let Some(channels) = self.census.clone() {
            candidacy = candidacy.with_census(channels);
        }
        let candidates = Candidates { others: others_rx, rivals: candidacy.rivals() };

        // All groups see the same nodes, so only one publishes them. Without a main lease there is only one group.
        let is_main = node.outputs.elections.borrow().main.as_ref().is_none_or(|main| *main == self.main.lease());
        let all = if is_main { node.outputs.other_nodes.clone() } else { watch::Sender::default() };
        tasks.spawn("candidate leases", candidacy.run(published_rx, CandidateOutputs { others, all }));
        tasks.spawn("elections", self.run(candidates, command, handed_over));
        releaser
    }

    async fn run(
        mut self,
        candidates: Candidates,
        mut command: watch::Receiver<ShutdownCommand>,
        handed_over: watch::Sender<bool>,
    ) -> Result<(), Error> {
        let mut running: BTreeMap<ObjectName, RunningElection> = BTreeMap::new();
        let mut ending = FuturesUnordered::new();
        // A lease that is required again gets a new election only after the old one has released it.
        let mut being_released: BTreeSet<ObjectName> = BTreeSet::new();
        let (failed, mut failures) = mpsc::channel(1);
        loop {
            let current = *command.borrow_and_update();
            match current {
                ShutdownCommand::Stand => {
                    let leases = self.leases.borrow_and_update().clone();
                    let unused: Vec<_> = running.keys().filter(|name| !leases.contains_key(name)).cloned().collect();
                    for (name, election) in unused.iter().filter_map(|name| running.remove_entry(name)) {
                        being_released.insert(name.clone());
                        ending.push(end(name, election));
                    }

                    for (name, eligible) in leases.into_iter().filter(|(name, _)| !being_released.contains(name)) {
                        let start = |name: &ObjectName| self.start_election(name, &candidates, &failed);
                        let election = running.entry(name).or_insert_with_key(start);
                        publish::set(&election.eligible, eligible);
                    }
                }
                ShutdownCommand::HandOver => tokio::select! {
                    _ = join_all(running.values_mut().map(|election| election.releaser.hand_over())) => {
                        handed_over.send_replace(true);
                    }
                    Ok(()) = command.changed() => continue,
                },
                ShutdownCommand::Release(deadline) => {
                    // The election's tasks must outlive the release.
                    let release =
                        async |RunningElection { releaser, tasks: _tasks, .. }| releaser.release(deadline).await;
                    join_all(running.into_values().map(release)).await;
                    return Ok(());
                }
            }
            tokio::select! {
                Ok(()) = command.changed() => {}
                Ok(()) = self.leases.changed(), if matches!(current, ShutdownCommand::Stand) => {}
                Some(name) = ending.next() => {
                    being_released.remove(&name);
                    self.forget(&name);
                }
                Some(error) = failures.recv() => return Err(Error::Io(error)),
            }
        }
    }

    /// Starts the election for one lease.
    fn start_election(
        &self,
        name: &ObjectName,
        candidates: &Candidates,
        failed: &mpsc::Sender<io::Error>,
    ) -> RunningElection {
        let (namespace, short_name) = name.parts();
        let config = LeaseConfig { name: short_name.to_owned(), namespace: namespace.to_owned(), ..self.main.clone() };
        let node = &self.node;
        let (leadership, leadership_rx) = watch::channel(Leadership::UNKNOWN);
        let (silent, silent_rx) = watch::channel(true);
        let (announced, announced_rx) = watch::channel(None);
        let (eligible, eligible_rx) = watch::channel(None);
        let mut tasks = JoinSet::new();

        let mut condition = self.condition.clone();
        let mut others = candidates.others.clone();
        if self.purpose == Purpose::Services && *name != self.main.lease() {
            let lease = ServiceLease {
                lease: name.clone(),
                node: node.name.clone(),
                eligible: eligible_rx,
                leadership: leadership_rx,
                condition,
                others,
            };
            (condition, others) = lease.spawn(&mut tasks);
        }

        let inputs = ElectionInputs {
            condition: condition.clone(),
            others: others.clone(),
            silent: silent_rx.clone(),
            announced: announced_rx,
            stale: node.stale.clone(),
            fence: node.fence.clone(),
        };
        let (election, releaser) =
            LeaseElection::in_store(config, &node.name, node.instance.clone(), node.store.clone(), inputs);
        let election = election.with_policy(self.policy(name, candidates.rivals.clone()));
        let publisher = MandatePublisher {
            authority: election.authority(),
            history: election.history(),
            access: election.access(),
            failure: election.failure(),
            holder: election.holder(),
            condition,
            others,
        };

        let failed = failed.clone();
        tasks.spawn(async move {
            if let Err(error) = election.run(leadership).await {
                let _ = failed.send(error).await;
            }
        });
        tasks.spawn(presence::forward(name.clone(), node.presences.clone(), silent, announced));
        tasks.spawn(publisher.run(
            name.clone(),
            self.rule(),
            node.outputs.facts.clone(),
            node.outputs.elections.clone(),
        ));
        RunningElection { releaser, silent: silent_rx, eligible, tasks }
    }

    fn rule(&self) -> AnnounceRule {
        let rule = AnnounceRule::new(self.node.name.clone(), self.node.standby, self.main.renew_deadline);
        match self.purpose {
            Purpose::ControlPlane => rule,
            Purpose::Services => rule.without_bootstrap(),
        }
    }

    /// How the election for one lease fails over.
    fn policy(&self, name: &ObjectName, rivals: watch::Receiver<Rivals>) -> Policy {
        Policy {
            liveness: self.node.liveness.clone(),
            rivals,
            peering: self.node.peering.clone(),
            api_health: self.api_health.clone(),
            announce_mode: self.node.announce_mode,
            wants_holdover: if *name == self.main.lease() { self.main_holdover } else { self.other_holdover },
            compares_sessions: self.purpose == Purpose::ControlPlane,
            priority: self.priority.map(|priority| priority.value),
        }
    }

    /// Removes the published state of an ended election.
    fn forget(&self, name: &ObjectName) {
        self.node.outputs.facts.send_if_modified(|facts| facts.mandates.remove(&Nodes::Holder(name.clone())).is_some());
        self.node.outputs.elections.send_if_modified(|elections| elections.all.remove(name).is_some());
    }
}

/// Ends an unused election, releasing the lease once its VIPs are unbound.
async fn end(
    name: ObjectName,
    RunningElection { releaser, mut silent, eligible: _, mut tasks }: RunningElection,
) -> ObjectName {
    tokio::select! {
        _ = silent.wait_for(|silent| *silent) => {}
        () = sleep_until(now() + RELEASE_TIMEOUT) => {}
    }
    releaser.release(now() + RELEASE_TIMEOUT).await;
    // Stop the tasks first, so that none publishes the state again.
    tasks.shutdown().await;
    name
}

/// Publishes this node's health for the other candidates, and reports it as drained during shutdown. A session whose
/// router is silent does not count.
async fn publish_condition(
    mut condition: watch::Receiver<Condition>,
    mut silent_sessions: watch::Receiver<usize>,
    mut command: watch::Receiver<ShutdownCommand>,
    published: watch::Sender<Condition>,
) {
    loop {
        let mut own = condition.borrow_and_update().clone();
        own.heard_by = own.heard_by.saturating_sub(*silent_sessions.borrow_and_update());
        let own = match *command.borrow_and_update() {
            ShutdownCommand::Stand => own,
            ShutdownCommand::HandOver | ShutdownCommand::Release(_) => Condition {
                fitness: NodeHealth::Drained,
                reason: "vipcast is shutting down".to_owned(),
                ..Condition::default()
            },
        };
        publish::set(&published, own);
        tokio::select! {
            Ok(()) = condition.changed() => {}
            Ok(()) = silent_sessions.changed() => {}
            Ok(()) = command.changed() => {}
            else => return,
        }
    }
}
