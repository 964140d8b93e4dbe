//! A group of elections: all leases of the control plane, or all leases of Services.
//!
//! The leases of a group share their timers, this node's health and one candidate Lease per node, which is named after
//! the group's *main* lease.

use std::collections::BTreeSet;

use super::node::NodeContext;
use super::supervisor;
use crate::base::keyed::Map;
use crate::base::publish;
use crate::base::tasks::Tasks;
use crate::base::vip::{Condition, NodeHealth, ObjectName};
use crate::ownership::election::candidacy::CensusChannels;
use crate::ownership::election::participant::Policy;
use crate::ownership::election::{
    AnnounceRule, Candidacy, CandidateOutputs, OtherCandidates, Releaser, ShutdownCommand,
};
use crate::ownership::health::Health;
use crate::settings::{LeaseConfig, Priority};

/// The required leases, each with its eligible nodes. `None` means all nodes.
pub(crate) type Leases = Map<ObjectName, Option<BTreeSet<String>>>;

/// The configuration and inputs of a group.
pub(super) struct Group {
    /// The main lease, and the template for the others.
    pub(super) main: LeaseConfig,
    /// The leases that need an election now.
    pub(super) leases: publish::Receiver<Leases>,
    pub(super) purpose: Purpose,
    /// This node's priority. Only the control plane has one.
    pub(super) priority: Option<Priority>,
    /// This node's health for this group's VIPs.
    pub(super) condition: publish::Receiver<Condition>,
    /// The health check of the local API server. Only the control plane depends on it.
    pub(super) api_health: Option<publish::Receiver<Health>>,
    pub(super) node: NodeContext,
    /// Whether the main lease's leader keeps serving while the lease store is down.
    pub(super) holdover_on_main_lease: bool,
    /// Whether the leaders of the other leases keep serving while the lease store is down.
    pub(super) holdover_on_other_leases: bool,
    /// The connection to Service placement. Only the group for Services has it.
    pub(super) census: Option<CensusChannels>,
}

/// What a group's leases are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    ControlPlane,
    /// One node serves all Services on the main lease. Other leases are spread across the nodes.
    Services,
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

        let candidacy = self.candidacy();
        let rivals = candidacy.rivals();

        // All groups see the same nodes, so only one publishes them. Without a main lease there is only one group.
        let main_lease = node.outputs.elections.get().main.clone();
        let is_main_group = main_lease.is_none_or(|lease| lease == self.main.lease());
        let all = if is_main_group { node.outputs.other_nodes.clone() } else { publish::Sender::default() };
        tasks.spawn("candidate leases", candidacy.run(published_rx, CandidateOutputs { others, all }));

        tasks.spawn("elections", supervisor::supervise(self, others_rx, rivals, command, handed_over));
        releaser
    }

    /// This node's candidacy, which serves all leases of the group.
    fn candidacy(&self) -> Candidacy {
        let node = &self.node;
        let mut candidacy =
            Candidacy::in_store(self.main.clone(), &node.name, node.instance.clone(), node.store.clone())
                .with_page(node.page.clone())
                .with_liveness(&node.liveness)
                .with_priority(self.priority.unwrap_or_default())
                .with_peering(node.peering.clone());
        if let Some(channels) = self.census.clone() {
            candidacy = candidacy.with_census(channels);
        }
        candidacy
    }

    /// How the election for one lease fails over.
    pub(super) fn policy(&self, name: &ObjectName) -> Policy {
        let rule = AnnounceRule::new(self.node.name.clone(), self.node.standby_prepend, self.main.renew_deadline);
        let is_control_plane = self.purpose == Purpose::ControlPlane;
        Policy {
            rule: if is_control_plane { rule } else { rule.without_bootstrap() },
            announce_mode: self.node.announce_mode,
            wants_holdover: if *name == self.main.lease() {
                self.holdover_on_main_lease
            } else {
                self.holdover_on_other_leases
            },
            compares_sessions: is_control_plane,
            priority: self.priority.map(|priority| priority.value),
        }
    }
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
        let mut actual = Condition::clone(&condition.get_and_update());
        let silent = *silent_sessions.get_and_update();
        actual.established_sessions = actual.established_sessions.saturating_sub(silent);

        let reported = match *command.get_and_update() {
            ShutdownCommand::Run => actual,
            ShutdownCommand::HandOver | ShutdownCommand::Release(_) => Condition {
                health: NodeHealth::Drained,
                reason: "vipcast is shutting down".to_owned(),
                ..Condition::default()
            },
        };
        published.set(reported);

        tokio::select! {
            Ok(()) = condition.changed() => {}
            Ok(()) = silent_sessions.changed() => {}
            Ok(()) = command.changed() => {}
            else => return,
        }
    }
}
