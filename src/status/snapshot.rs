//! A snapshot of everything that the node's components publish. Status and events are derived from it.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;

use crate::announce::{Moves, State};
use crate::balance::setup::Balancer;
use crate::bgp::{PeerKey, PeerStatus};
use crate::drain::Drains;
use crate::election::Neighbour;
use crate::election::groups::Elections;
use crate::health::Health;
use crate::node_state::NodeState;
use crate::paxos::Member;
use crate::reload::Loaded;
use crate::services::Asked;
use crate::time::Instant;
use crate::vip::{Condition, Facts};

/// The values.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(crate) facts: Facts,
    /// What is bound, and what is out.
    pub(crate) served: State,
    pub(crate) elections: Elections,
    /// The other nodes.
    pub(crate) neighbours: Vec<Neighbour>,
    /// Whether it is a member of the election that does not vote yet.
    pub(crate) is_mute: bool,
    /// Why nobody can hold a lease, where the nodes keep them.
    pub(crate) lacks: Option<String>,
    pub(crate) balancers: Arc<[Balancer]>,
    /// What Services ask for.
    pub(crate) services: Arc<Asked>,
    pub(crate) condition: Condition,
    /// Where Services are on: how far this node could serve them.
    pub(crate) for_services: Condition,
    pub(crate) health: Health,
    pub(crate) peers: BTreeMap<PeerKey, PeerStatus>,
    /// Where Elastic IPs take the place of peers: what is known of them.
    pub(crate) moves: Option<Moves>,
    pub(crate) drains: Drains,
    pub(crate) loaded: Loaded,
}

/// Where the values of a [`Snapshot`] are published.
#[derive(Clone, Debug)]
pub(crate) struct Sources {
    pub(crate) node_state: NodeState,
    pub(crate) elections: watch::Receiver<Elections>,
    pub(crate) neighbours: watch::Receiver<Vec<Neighbour>>,
    /// Where the nodes keep leases themselves.
    pub(crate) member: Option<Member>,
    pub(crate) balancers: Arc<[Balancer]>,
    pub(crate) services: watch::Receiver<Arc<Asked>>,
    pub(crate) condition: watch::Receiver<Condition>,
    pub(crate) for_services: watch::Receiver<Condition>,
    pub(crate) health: watch::Receiver<Health>,
    pub(crate) moves: Option<watch::Receiver<Moves>>,
    pub(crate) drains: watch::Receiver<Drains>,
    pub(crate) loaded: watch::Receiver<Loaded>,
}

impl Sources {
    /// All values as they are now: copies, so that nobody waits for who reads them.
    pub(crate) fn snapshot(&self) -> Snapshot {
        Snapshot { facts: self.node_state.facts.borrow().clone(), ..self.without_facts() }
    }

    /// All but what is asked for and allowed, of which no event tells: it is the largest part, and changes with each renewal.
    pub(crate) fn without_facts(&self) -> Snapshot {
        Snapshot {
            facts: Facts::default(),
            served: self.node_state.served.borrow().clone(),
            elections: self.elections.borrow().clone(),
            neighbours: self.neighbours.borrow().clone(),
            is_mute: self.member.as_ref().is_some_and(|member| !member.votes()),
            lacks: self.member.as_ref().and_then(Member::lacks),
            balancers: self.balancers.clone(),
            services: self.services.borrow().clone(),
            condition: self.condition.borrow().clone(),
            for_services: self.for_services.borrow().clone(),
            health: self.health.borrow().clone(),
            peers: self.node_state.peers.borrow().clone(),
            moves: self.moves.as_ref().map(|moves| moves.borrow().clone()),
            drains: self.drains.borrow().clone(),
            loaded: self.loaded.borrow().clone(),
        }
    }

    /// Waits until something happened that is an event; `false`: nothing ever will again.
    pub(crate) async fn changed(&mut self) -> bool {
        // Where there is no election, say, nobody publishes any.
        tokio::select! {
            Ok(()) = self.node_state.served.changed() => true,
            Ok(()) = self.elections.changed() => true,
            Ok(()) = self.condition.changed() => true,
            Ok(()) = self.node_state.peers.changed() => true,
            Ok(()) = self.drains.changed() => true,
            Ok(()) = self.loaded.changed() => true,
            else => false,
        }
    }
}

impl Snapshot {
    /// Of a node that does nothing and knows nothing, since then.
    pub(crate) fn empty(at: Instant) -> Self {
        Self {
            facts: Facts::default(),
            served: State::default(),
            elections: Elections::default(),
            neighbours: Vec::new(),
            is_mute: false,
            lacks: None,
            balancers: Arc::default(),
            services: Arc::default(),
            condition: Condition::default(),
            for_services: Condition::default(),
            health: Health::OFF,
            peers: BTreeMap::new(),
            moves: None,
            drains: Drains::default(),
            loaded: Loaded::first(at),
        }
    }
}
