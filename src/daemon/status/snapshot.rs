//! A snapshot of everything that the node's components publish. Status and events are derived from it.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;

use crate::announcer::ElasticIpStatuses;
use crate::base::observed::AnnouncerState;
use crate::base::publish::get;
use crate::base::time::Instant;
use crate::base::vip::{Condition, Facts};
use crate::controller::DesiredServices;
use crate::controller::effects::Effects;
use crate::daemon::balance::setup::Balancer;
use crate::daemon::hooks::Progress;
use crate::daemon::reload::ReloadStatus;
use crate::ownership::drain::DrainState;
use crate::ownership::election::OtherNode;
use crate::ownership::election::groups::Elections;
use crate::ownership::health::Health;
use crate::ownership::liveness::Summary;
use crate::ownership::node_state::NodeState;
use crate::ownership::paxos::Member;
use crate::ownership::placement::Placements;
use crate::protocols::bgp::{PeerKey, PeerStatus};

/// The state of all components at one point in time.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(crate) facts: Facts,
    /// The bound and advertised VIPs.
    pub(crate) served: AnnouncerState,
    pub(crate) elections: Elections,
    /// The other nodes.
    pub(crate) neighbours: Vec<OtherNode>,
    /// Whether this node is an election member that is not voting yet.
    pub(crate) is_not_voting: bool,
    /// Why the member election cannot elect a leader, if it cannot.
    pub(crate) quorum_problem: Option<String>,
    pub(crate) balancers: Arc<[Balancer]>,
    /// The desired state of the Services.
    pub(crate) services: Arc<DesiredServices>,
    pub(crate) placements: Arc<Placements>,
    pub(crate) condition: Condition,
    /// This node's health for Services, if they are enabled.
    pub(crate) for_services: Condition,
    pub(crate) health: Health,
    pub(crate) peers: BTreeMap<PeerKey, PeerStatus>,
    /// The state of the Elastic IPs, if they replace BGP.
    pub(crate) moves: Option<ElasticIpStatuses>,
    pub(crate) drains: DrainState,
    pub(crate) reload: ReloadStatus,
    pub(crate) failover: Summary,
}

/// Where the values of a [`Snapshot`] are published.
#[derive(Clone, Debug)]
pub(crate) struct Sources {
    pub(crate) node_state: NodeState,
    pub(crate) elections: watch::Receiver<Elections>,
    pub(crate) neighbours: watch::Receiver<Vec<OtherNode>>,
    /// The local member, if the member election is used.
    pub(crate) member: Option<Member>,
    pub(crate) balancers: Arc<[Balancer]>,
    pub(crate) services: watch::Receiver<Arc<DesiredServices>>,
    pub(crate) placements: watch::Receiver<Arc<Placements>>,
    pub(crate) condition: watch::Receiver<Condition>,
    pub(crate) for_services: watch::Receiver<Condition>,
    pub(crate) health: watch::Receiver<Health>,
    pub(crate) moves: Option<watch::Receiver<ElasticIpStatuses>>,
    pub(crate) drains: watch::Receiver<DrainState>,
    pub(crate) reload: watch::Receiver<ReloadStatus>,
    pub(crate) failover: watch::Receiver<Summary>,
    pub(crate) effects: watch::Receiver<Effects>,
    /// `None` without a hook.
    pub(crate) hooks: Option<watch::Receiver<Progress>>,
}

impl Sources {
    /// Copies the current values, so that readers do not block publishers.
    pub(crate) fn snapshot(&self) -> Snapshot {
        Snapshot { facts: get(&self.node_state.facts), ..self.without_facts() }
    }

    /// A snapshot without the facts, which are large, change with every renewal and produce no events.
    pub(crate) fn without_facts(&self) -> Snapshot {
        Snapshot {
            facts: Facts::default(),
            served: get(&self.node_state.served),
            elections: get(&self.elections),
            neighbours: get(&self.neighbours),
            is_not_voting: self.member.as_ref().is_some_and(|member| !member.votes()),
            quorum_problem: self.member.as_ref().and_then(Member::quorum_error),
            balancers: self.balancers.clone(),
            services: get(&self.services),
            placements: get(&self.placements),
            condition: get(&self.condition),
            for_services: get(&self.for_services),
            health: get(&self.health),
            peers: get(&self.node_state.peers),
            moves: self.moves.as_ref().map(get),
            drains: get(&self.drains),
            reload: get(&self.reload),
            failover: get(&self.failover),
        }
    }

    /// Waits for a change that can produce an event. Returns `false` once all sources have closed.
    pub(crate) async fn changed(&mut self) -> bool {
        // Ignore closed channels: a disabled component, such as the election, has no sender.
        tokio::select! {
            Ok(()) = self.node_state.served.changed() => true,
            Ok(()) = self.elections.changed() => true,
            Ok(()) = self.condition.changed() => true,
            Ok(()) = self.node_state.peers.changed() => true,
            Ok(()) = self.drains.changed() => true,
            Ok(()) = self.reload.changed() => true,
            Ok(()) = self.failover.changed() => true,
            else => false,
        }
    }
}

impl Snapshot {
    /// The snapshot of an idle node that started at `at`.
    pub(crate) fn empty(at: Instant) -> Self {
        Self {
            facts: Facts::default(),
            served: AnnouncerState::default(),
            elections: Elections::default(),
            neighbours: Vec::new(),
            is_not_voting: false,
            quorum_problem: None,
            balancers: Arc::default(),
            services: Arc::default(),
            placements: Arc::default(),
            condition: Condition::default(),
            for_services: Condition::default(),
            health: Health::OFF,
            peers: BTreeMap::new(),
            moves: None,
            drains: DrainState::default(),
            reload: ReloadStatus::initial(at),
            failover: Summary::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;
    use std::thread;
    use std::time::Duration;

    use super::*;
    use crate::base::clock::now;
    use crate::ownership::liveness::Liveness;

    fn closed<T: Default>() -> watch::Receiver<T> {
        watch::channel(T::default()).1
    }

    /// On a node that serves only Services, both conditions come from one channel.
    #[test]
    fn a_snapshot_does_not_deadlock_with_the_publisher_of_a_shared_condition() {
        let (publisher, condition) = watch::channel(Condition::default());
        let sources = Sources {
            node_state: NodeState {
                facts: closed(),
                served: closed(),
                links: closed(),
                peers: closed(),
                vips: closed(),
                drained: closed(),
                liveness: Liveness::default(),
            },
            elections: closed(),
            neighbours: closed(),
            member: None,
            balancers: Arc::default(),
            services: closed(),
            placements: closed(),
            for_services: condition.clone(),
            condition,
            health: watch::channel(Health::OFF).1,
            moves: None,
            drains: closed(),
            reload: watch::channel(ReloadStatus::initial(now())).1,
            failover: closed(),
            effects: closed(),
            hooks: None,
        };
        thread::spawn(move || while publisher.send(Condition::default()).is_ok() {});
        let (done, result) = sync_channel(1);
        thread::spawn(move || {
            for _ in 0..20_000 {
                drop(sources.snapshot());
            }
            done.send(())
        });
        assert_eq!(result.recv_timeout(Duration::from_secs(60)), Ok(()));
    }
}
