//! A group of elections: all leases of the control plane, or all leases of Services.
//!
//! The leases of a group share their timers, this node's health and one candidate Lease per node, which is named after
//! the group's *main* lease.

use std::collections::BTreeSet;

use super::node::NodeContext;
use super::supervisor::{self, Withdrawals};
use crate::election::{Candidacy, CandidateOutputs, Releaser, ShutdownCommand};
use vipcast_base::keyed::Map;
use vipcast_base::vip::{Condition, ObjectName};
use vipcast_ownership_core::election::OtherCandidates;
use vipcast_ownership_core::election::agreement::{Comparison, SharedSettings};
use vipcast_ownership_core::election::own_candidate::published_condition;
use vipcast_ownership_core::election::policy::Policy;
use vipcast_ownership_core::health::Health;
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::{Config, LeaseConfig, Priority, ServicesConfig};

/// The required leases, each with its eligible nodes.
pub type Leases = Map<ObjectName, EligibleNodes>;

/// The names of the nodes that can serve a lease's VIPs, or [`ALL_NODES`].
pub(crate) type EligibleNodes = Option<BTreeSet<String>>;
pub(super) const ALL_NODES: EligibleNodes = None;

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
    /// How the election for the main lease fails over.
    pub(super) main_policy: Policy,
    /// How the elections for the other leases fail over.
    pub(super) other_policy: Policy,
    /// Whether to watch the other candidates. For Services, placement decides that.
    pub(super) watches_others: publish::Receiver<bool>,
    /// Receives the settings of all candidates.
    pub(super) comparison: publish::Sender<Comparison>,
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
        let (releaser, shutdown) = Releaser::new();
        let (others, others_rx) = publish::channel(OtherCandidates::default());
        let (condition_tx, condition_rx) = publish::channel(Condition::default());
        let node = &self.node;
        tokio::spawn(publish_condition(
            self.condition.clone(),
            node.silent_sessions.clone(),
            shutdown.command.clone(),
            condition_tx,
        ));

        let withdrawn = publish::Sender::default();
        let candidacy = self.candidacy().with_withdrawn(withdrawn.subscribe());
        let rivals = candidacy.rivals();
        let withdrawals = Withdrawals { confirmed: withdrawn, stored: candidacy.stored_withdrawn() };

        // All groups see the same nodes, so only one publishes them. Without a main lease there is only one group.
        let main_lease = node.outputs.elections.get().main.clone();
        let is_main_group = main_lease.is_none_or(|lease| lease == self.main.lease());
        let other_nodes = if is_main_group { node.outputs.other_nodes.clone() } else { publish::Sender::default() };
        tasks.spawn("candidate leases", candidacy.run(condition_rx, CandidateOutputs { others, all: other_nodes }));

        tasks.spawn("elections", supervisor::supervise(self, others_rx, rivals, withdrawals, shutdown));
        releaser
    }

    /// This node's candidacy, which serves all leases of the group.
    fn candidacy(&self) -> Candidacy {
        let node = &self.node;
        let mut candidacy = Candidacy::new(self.main.clone(), &node.name, node.instance.clone(), node.store.clone())
            .with_page(node.page.clone())
            .with_liveness(&node.liveness)
            .with_priority(self.priority.unwrap_or_default())
            .with_settings(self.watch_settings(), self.comparison.clone())
            .with_peering(node.peering.clone())
            .with_watch_switch(self.watches_others.clone());
        let only_allocates = node.config.get().services.as_ref().is_some_and(ServicesConfig::elects_no_owners);
        if self.purpose == Purpose::Services && only_allocates {
            candidacy = candidacy.with_holder(node.outputs.elections.subscribe());
        }
        candidacy
    }

    /// The settings on which this group's candidates must agree. They follow reloads.
    fn watch_settings(&self) -> publish::Receiver<SharedSettings> {
        let select: fn(&Config) -> SharedSettings = match self.purpose {
            Purpose::ControlPlane => SharedSettings::of_control_plane,
            Purpose::Services => SharedSettings::of_services,
        };
        let mut config = self.node.config.clone();
        let (sender, settings) = publish::channel(select(&config.get_and_update()));
        tokio::spawn(async move {
            while config.changed().await.is_ok() {
                sender.set(select(&config.get_and_update()));
            }
        });
        settings
    }

    /// How the election for one lease fails over.
    pub(super) fn policy(&self, name: &ObjectName) -> Policy {
        if *name == self.main.lease() { self.main_policy.clone() } else { self.other_policy.clone() }
    }
}

/// Publishes this node's health for the other candidates, who choose their successors by it.
async fn publish_condition(
    mut condition: publish::Receiver<Condition>,
    mut silent_sessions: publish::Receiver<usize>,
    mut command: publish::Receiver<ShutdownCommand>,
    condition_tx: publish::Sender<Condition>,
) {
    loop {
        let is_leaving = match *command.get_and_update() {
            ShutdownCommand::Run => false,
            ShutdownCommand::HandOver | ShutdownCommand::Release(_) => true,
        };
        let silent_count = *silent_sessions.get_and_update();
        condition_tx.set(published_condition(&condition.get_and_update(), silent_count, is_leaving));

        tokio::select! {
            Ok(()) = condition.changed() => {}
            Ok(()) = silent_sessions.changed() => {}
            Ok(()) = command.changed() => {}
            else => return,
        }
    }
}
