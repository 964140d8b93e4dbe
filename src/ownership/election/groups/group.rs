//! Starts and stops elections as the set of required leases changes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::flow::MandatePublisher;
use super::{Error, Node, Tasks, presence};
use crate::base::clock::{now, sleep_until};
use crate::base::publish;
use crate::base::vip::{Condition, Fitness, Nodes, ObjectName};
use crate::ownership::election::candidacy::Rivals;
use crate::ownership::election::lease::failover::Policy;
use crate::ownership::election::{
    Candidacy, Census, Circumstances, Heard, Leadership, LeaseElection, Order, Others, Releaser, Rule,
};
use crate::ownership::health::Health;
use crate::ownership::legacy::ServiceLease;
use crate::settings::{LeaseConfig, Priority};

/// Bounds each step of ending an unused election: unbinding its addresses, and releasing the lease.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// The required leases, each with its eligible nodes. `None` means all nodes.
pub(crate) type Leases = BTreeMap<ObjectName, Option<BTreeSet<String>>>;

/// The other candidates, and what they publish for failover.
type Candidates = (watch::Receiver<Others>, watch::Receiver<Rivals>);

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
    /// Whether the main lease's leader, and those of the other leases, keep serving while the lease store is down.
    pub(super) holdover: (bool, bool),
    /// For Service placement: where to publish the candidates' releases, and whether to watch the candidates at all.
    pub(super) census: Option<(watch::Sender<Census>, watch::Receiver<bool>)>,
}

/// What leases are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    ControlPlane,
    /// One node serves all Services on the main lease. Other leases are spread across the nodes.
    Services,
}

/// One election.
struct Running {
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
        let (releaser, order, handed_over) = Releaser::new();
        let (others, others_rx) = watch::channel(Others::default());
        let (published, published_rx) = watch::channel(Condition::default());
        let node = &self.node;
        tokio::spawn(publish_condition(self.condition.clone(), node.silent_sessions.clone(), order.clone(), published));
        let candidacy = Candidacy::in_store(self.main.clone(), &node.name, node.instance.clone(), node.store.clone());
        let candidacy = candidacy.with_page(node.page.clone()).with_census(self.census.clone());
        let candidacy = candidacy.with_liveness(&node.liveness).with_priority(self.priority.unwrap_or_default());
        let candidacy = candidacy.with_peering(node.peering.clone());
        let others_rx = (others_rx, candidacy.rivals());
        // All groups see the same nodes, so only one publishes them. Without a main lease there is only one group.
        let is_main = node.elections.borrow().main.as_ref().is_none_or(|main| *main == self.main.lease());
        let all = if is_main { node.neighbours.clone() } else { watch::Sender::default() };
        let heard = Heard { others, all };
        tasks.spawn("candidate leases", candidacy.run(published_rx, heard));
        tasks.spawn("elections", self.run(others_rx, order, handed_over));
        releaser
    }

    async fn run(
        mut self,
        others: Candidates,
        mut order: watch::Receiver<Order>,
        handed_over: watch::Sender<bool>,
    ) -> Result<(), Error> {
        let (mut running, mut ending) = (BTreeMap::<ObjectName, Running>::new(), FuturesUnordered::new());
        let mut being_released: BTreeSet<ObjectName> = BTreeSet::new();
        let (failed, mut failures) = mpsc::channel(1);
        loop {
            let ordered = *order.borrow_and_update();
            match ordered {
                Order::Stand => {
                    let leases = self.leases.borrow_and_update().clone();
                    for name in running.keys().filter(|name| !leases.contains_key(name)).cloned().collect::<Vec<_>>() {
                        being_released.insert(name.clone());
                        ending.extend(running.remove(&name).map(|unneeded| end(name, unneeded)));
                    }
                    for (name, eligible) in leases.into_iter().filter(|(name, _)| !being_released.contains(name)) {
                        let one = running.entry(name).or_insert_with_key(|name| self.stand(name, &others, &failed));
                        publish::set(&one.eligible, eligible);
                    }
                }
                Order::HandOver => tokio::select! {
                    _ = join_all(running.values_mut().map(|one| one.releaser.hand_over())) => {
                        handed_over.send_replace(true);
                    }
                    Ok(()) = order.changed() => continue,
                },
                Order::Release(deadline) => {
                    // The election's tasks must outlive the release.
                    let release = async |Running { releaser, tasks: _tasks, .. }| releaser.release(deadline).await;
                    join_all(running.into_values().map(release)).await;
                    return Ok(());
                }
            }
            tokio::select! {
                Ok(()) = order.changed() => {}
                Ok(()) = self.leases.changed(), if matches!(ordered, Order::Stand) => {}
                Some(name) = ending.next() => {
                    being_released.remove(&name);
                    self.forget(&name);
                }
                Some(error) = failures.recv() => return Err(Error::Io(error)),
            }
        }
    }

    /// Starts the election for one lease.
    fn stand(&self, name: &ObjectName, (others, rivals): &Candidates, failed: &mpsc::Sender<io::Error>) -> Running {
        let (namespace, own) = name.parts();
        let config = LeaseConfig { name: own.to_owned(), namespace: namespace.to_owned(), ..self.main.clone() };
        let node = &self.node;
        let (leadership, leadership_rx) = watch::channel(Leadership::UNKNOWN);
        let ((silent, silent_rx), (announced, announced_rx)) = (watch::channel(true), watch::channel(None));
        let (eligible, eligible_rx) = watch::channel(None);
        let mut tasks = JoinSet::new();
        let (condition, others) = if self.purpose == Purpose::Services && *name != self.main.lease() {
            let (condition, eligible_others) = (watch::Sender::default(), watch::Sender::default());
            let ends = (condition.subscribe(), eligible_others.subscribe());
            let view = ServiceLease {
                lease: name.clone(),
                node: node.name.clone(),
                eligible: eligible_rx,
                leadership: leadership_rx,
                condition: self.condition.clone(),
                others: others.clone(),
            };
            tasks.spawn(view.run(condition, eligible_others));
            ends
        } else {
            (self.condition.clone(), others.clone())
        };
        let circumstances = Circumstances {
            condition: condition.clone(),
            others: others.clone(),
            silent: silent_rx.clone(),
            announced: announced_rx,
            stale: node.stale.clone(),
            fence: node.fence.clone(),
        };
        let rule = Rule::new(node.name.clone(), node.standby, config.renew_deadline);
        let rule = if self.purpose == Purpose::ControlPlane { rule } else { rule.without_bootstrap() };
        let (election, releaser) =
            LeaseElection::in_store(config, &node.name, node.instance.clone(), node.store.clone(), circumstances);
        let election = election.with_policy(self.policy(name, rivals.clone()));
        let flow = MandatePublisher {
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
        tasks.spawn(flow.follow(name.clone(), rule, node.facts.clone(), node.elections.clone()));
        Running { releaser, silent: silent_rx, eligible, tasks }
    }

    /// How the election for one lease fails over.
    fn policy(&self, name: &ObjectName, rivals: watch::Receiver<Rivals>) -> Policy {
        Policy {
            liveness: self.node.liveness.clone(),
            rivals,
            peering: self.node.peering.clone(),
            api_health: self.api_health.clone(),
            medium: self.node.medium,
            wants_holdover: if *name == self.main.lease() { self.holdover.0 } else { self.holdover.1 },
            compares_sessions: self.purpose == Purpose::ControlPlane,
            priority: self.priority.map(|priority| priority.value),
        }
    }

    /// Removes the published state of an ended election.
    fn forget(&self, name: &ObjectName) {
        self.node.facts.send_if_modified(|facts| facts.mandates.remove(&Nodes::Holder(name.clone())).is_some());
        self.node.elections.send_if_modified(|elections| elections.all.remove(name).is_some());
    }
}

/// Ends an unused election, releasing the lease once its VIPs are unbound.
async fn end(name: ObjectName, Running { releaser, mut silent, eligible: _, mut tasks }: Running) -> ObjectName {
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
    mut order: watch::Receiver<Order>,
    published: watch::Sender<Condition>,
) {
    loop {
        let mut own = condition.borrow_and_update().clone();
        own.heard_by = own.heard_by.saturating_sub(*silent_sessions.borrow_and_update());
        let now = match *order.borrow_and_update() {
            Order::Stand => own,
            Order::HandOver | Order::Release(_) => Condition {
                fitness: Fitness::Drained,
                reason: "vipcast is shutting down".to_owned(),
                ..Condition::default()
            },
        };
        publish::set(&published, now);
        tokio::select! {
            Ok(()) = condition.changed() => {}
            Ok(()) = silent_sessions.changed() => {}
            Ok(()) = order.changed() => {}
            else => return,
        }
    }
}
