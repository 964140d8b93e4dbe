//! Starts and stops elections as the set of required leases changes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::presence::Presences;
use super::publisher::Publisher;
use super::{Error, Node, Tasks};
use crate::base::clock::{now, timeout_at};
use crate::base::keyed::Map;
use crate::base::publish;
use crate::base::time::Instant;
use crate::base::vip::{Condition, NodeHealth, Nodes, ObjectName};
use crate::ownership::election::candidacy::CensusChannels;
use crate::ownership::election::directory::Rivals;
use crate::ownership::election::lease::FailoverInputs;
use crate::ownership::election::participant::Policy;
use crate::ownership::election::{
    AnnounceRule, Candidacy, CandidateOutputs, ElectionInputs, Leadership, LeaseElection, OtherCandidates, Releaser,
    Report, ShutdownCommand, Withdrawal,
};
use crate::ownership::health::Health;
use crate::ownership::legacy::ServiceLease;
use crate::settings::{LeaseConfig, Priority};

/// Bounds each step of ending an unused election: unbinding its addresses, and releasing the lease.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// The required leases, each with its eligible nodes. `None` means all nodes.
pub(crate) type Leases = Map<ObjectName, Option<BTreeSet<String>>>;

/// The leases of one kind of claims.
pub(crate) struct Group {
    /// The main lease, and the template for the others.
    pub(super) main: LeaseConfig,
    pub(super) leases: publish::Receiver<Leases>,
    /// Control plane or Services.
    pub(super) purpose: Purpose,
    /// This node's priority. Only the control plane has one.
    pub(super) priority: Option<Priority>,
    /// This node's health for this group's VIPs.
    pub(super) condition: publish::Receiver<Condition>,
    /// The health check of the local API server. Only the control plane depends on it.
    pub(super) api_health: Option<publish::Receiver<Health>>,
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
    withdrawal: Withdrawal,
    /// The nodes that can serve its VIPs.
    eligible: publish::Sender<Option<BTreeSet<String>>>,
    /// All its tasks end with it.
    tasks: JoinSet<()>,
}

impl Group {
    /// Starts the group's tasks.
    pub(super) fn start(self, tasks: &mut Tasks) -> Releaser {
        let (releaser, command, handed_over) = Releaser::new();
        let (others, others_rx) = publish::channel(OtherCandidates::default());
        let (published, published_rx) = publish::channel(Condition::default());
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
        let rivals = candidacy.rivals();

        // All groups see the same nodes, so only one publishes them. Without a main lease there is only one group.
        let is_main = node.outputs.elections.get().main.as_ref().is_none_or(|main| *main == self.main.lease());
        let all = if is_main { node.outputs.other_nodes.clone() } else { publish::Sender::default() };
        tasks.spawn("candidate leases", candidacy.run(published_rx, CandidateOutputs { others, all }));

        let (failed, failures) = mpsc::channel(1);
        let supervisor = Supervisor {
            presences: Presences::new(node.outputs.facts.subscribe(), node.announcer.clone()),
            group: self,
            others: others_rx,
            rivals,
            failed,
            required: Leases::new(),
            running: BTreeMap::new(),
            being_released: BTreeSet::new(),
            ending: FuturesUnordered::new(),
        };
        tasks.spawn("elections", supervisor.run(command, handed_over, failures));
        releaser
    }

    /// How the election for one lease fails over.
    fn policy(&self, name: &ObjectName) -> Policy {
        let rule = AnnounceRule::new(self.node.name.clone(), self.node.standby, self.main.renew_deadline);
        let is_control_plane = self.purpose == Purpose::ControlPlane;
        Policy {
            rule: if is_control_plane { rule } else { rule.without_bootstrap() },
            announce_mode: self.node.announce_mode,
            wants_holdover: if *name == self.main.lease() { self.main_holdover } else { self.other_holdover },
            compares_sessions: is_control_plane,
            priority: self.priority.map(|priority| priority.value),
        }
    }
}

/// The task that keeps one election running for each lease of a group.
struct Supervisor {
    group: Group,
    others: publish::Receiver<OtherCandidates>,
    rivals: publish::Receiver<Rivals>,
    presences: Presences,
    /// Where an election reports that it cannot run.
    failed: mpsc::Sender<io::Error>,
    /// The leases as last applied.
    required: Leases,
    running: BTreeMap<ObjectName, RunningElection>,
    /// A lease that is required again gets a new election only after the old one has released it.
    being_released: BTreeSet<ObjectName>,
    /// The releases of the leases in `being_released`. Each yields its lease's name.
    ending: FuturesUnordered<BoxFuture<'static, ObjectName>>,
}

impl Supervisor {
    async fn run(
        mut self,
        mut command: publish::Receiver<ShutdownCommand>,
        handed_over: publish::Sender<bool>,
        mut failures: mpsc::Receiver<io::Error>,
    ) -> Result<(), Error> {
        // Holds at most one future. The loop keeps running beside it, because the elections still need to learn whether
        // their VIPs are advertised.
        let mut handover = FuturesUnordered::new();
        let mut is_handing_over = false;
        loop {
            self.presences.update();
            let current = *command.get_and_update();
            match current {
                ShutdownCommand::Run => self.apply_leases(),
                ShutdownCommand::HandOver if is_handing_over => {}
                ShutdownCommand::HandOver => {
                    is_handing_over = true;
                    let releasers = self.running.values().map(|election| election.releaser.clone());
                    handover.push(hand_over(releasers.collect()));
                }
                ShutdownCommand::Release(deadline) => {
                    join_all(self.running.into_values().map(|election| election.release(deadline))).await;
                    return Ok(());
                }
            }

            tokio::select! {
                () = self.presences.changed() => {}
                Ok(()) = command.changed() => {}
                Ok(()) = self.group.leases.changed(), if !is_handing_over => {}
                Some(()) = handover.next() => handed_over.send(true),
                Some(name) = self.ending.next() => self.forget(&name),
                Some(error) = failures.recv() => return Err(Error::Io(error)),
            }
        }
    }

    /// Starts, updates or ends the elections of the leases that have changed.
    fn apply_leases(&mut self) {
        let leases = self.group.leases.get_and_update();
        let before = std::mem::replace(&mut self.required, Leases::clone(&leases));
        for change in leases.changes_since(&before) {
            let name = change.key;
            match change.new {
                Some(_) if self.being_released.contains(name) => {}
                Some(eligible) => self.require_election(name, eligible.clone()),
                None => self.end_election(name),
            }
        }
    }

    fn require_election(&mut self, name: &ObjectName, eligible: Option<BTreeSet<String>>) {
        if let Some(election) = self.running.get(name) {
            election.eligible.set(eligible);
            return;
        }
        let election = self.start_election(name, publish::Sender::new(eligible));
        self.running.insert(name.clone(), election);
    }

    fn start_election(
        &mut self,
        name: &ObjectName,
        eligible: publish::Sender<Option<BTreeSet<String>>>,
    ) -> RunningElection {
        let group = &self.group;
        let node = &group.node;
        let (withdrawal, announced) = self.presences.subscribe(name);
        let mut inputs = ElectionInputs {
            condition: group.condition.clone(),
            others: self.others.clone(),
            withdrawal: withdrawal.clone(),
            announced,
            stale: node.stale.clone(),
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

        let (namespace, short_name) = name.parts();
        let config = LeaseConfig { name: short_name.to_owned(), namespace: namespace.to_owned(), ..group.main.clone() };
        let failover = FailoverInputs {
            liveness: node.liveness.clone(),
            rivals: self.rivals.clone(),
            peering: node.peering.clone(),
            api_health: group.api_health.clone(),
        };
        let (election, releaser) =
            LeaseElection::in_store(config, &node.name, node.instance.clone(), node.store.clone(), inputs);
        let election = election.with_failover(group.policy(name), failover);
        let publisher = Publisher::new(name.clone(), node.outputs.clone());
        tasks.spawn(run_election(election, publisher, is_held, self.failed.clone()));
        RunningElection { releaser, withdrawal, eligible, tasks }
    }

    fn end_election(&mut self, name: &ObjectName) {
        let Some((name, election)) = self.running.remove_entry(name) else { return };
        self.being_released.insert(name.clone());
        self.ending.push(election.end().map(|()| name).boxed());
    }

    /// Removes the published state of an ended election.
    fn forget(&mut self, name: &ObjectName) {
        self.being_released.remove(name);
        self.presences.unsubscribe(name);
        // If the lease is required again, it then counts as new.
        self.required.put(name.clone(), None);

        let outputs = &self.group.node.outputs;
        outputs.facts.update_if(|facts| facts.grants.put(Nodes::Holder(name.clone()), None));
        outputs.elections.update_if(|elections| elections.all.put(name.clone(), None));
    }
}

impl RunningElection {
    /// Ends an unused election, releasing the lease once its VIPs are unbound.
    async fn end(mut self) {
        timeout_at(now() + RELEASE_TIMEOUT, self.withdrawal.completed()).await;
        self.release(now() + RELEASE_TIMEOUT).await;
    }

    async fn release(mut self, deadline: Instant) {
        self.releaser.release(deadline).await;
        // The tasks must outlive the release, and none may publish the state afterwards.
        self.tasks.shutdown().await;
    }
}

async fn run_election(
    election: LeaseElection,
    mut publisher: Publisher,
    is_held: publish::Sender<bool>,
    failed: mpsc::Sender<io::Error>,
) {
    let publish = |report: Report| {
        is_held.set(matches!(report.state.leadership, Leadership::Held { .. }));
        publisher.publish(report);
    };
    if let Err(error) = election.run(publish).await {
        let _ = failed.send(error).await;
    }
}

async fn hand_over(mut releasers: Vec<Releaser>) {
    join_all(releasers.iter_mut().map(Releaser::hand_over)).await;
}

/// Publishes this node's health for the other candidates, and reports it as drained during shutdown. A session whose
/// router is silent does not count.
async fn publish_condition(
    mut condition: publish::Receiver<Condition>,
    mut silent_sessions: publish::Receiver<usize>,
    mut command: publish::Receiver<ShutdownCommand>,
    published: publish::Sender<Condition>,
) {
    loop {
        let mut own = Condition::clone(&condition.get_and_update());
        own.established_sessions = own.established_sessions.saturating_sub(*silent_sessions.get_and_update());

        let own = match *command.get_and_update() {
            ShutdownCommand::Run => own,
            ShutdownCommand::HandOver | ShutdownCommand::Release(_) => Condition {
                health: NodeHealth::Drained,
                reason: "vipcast is shutting down".to_owned(),
                ..Condition::default()
            },
        };
        published.set(own);

        tokio::select! {
            Ok(()) = condition.changed() => {}
            Ok(()) = silent_sessions.changed() => {}
            Ok(()) = command.changed() => {}
            else => return,
        }
    }
}
