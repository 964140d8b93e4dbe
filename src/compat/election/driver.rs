//! The tasks of an election, which take Kubernetes endpoints and `watch` channels.
//!
//! Preserves these parts of the released `vipcast::election` by wrapping those of `ownership::election`.
//! [`Circumstances`] converts to `ElectionInputs`, [`Heard`] to `CandidateOutputs`, and [`Order`] from
//! `ShutdownCommand`.
//!
//! The released names cannot change. In them, a node is *silent* once its VIPs are withdrawn, and *stands* while it
//! runs for election.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::access::Access;
use super::fence::Fence;
use super::history::History;
use super::{Leadership, Neighbour, Others};
use crate::base::publish;
use crate::base::time::Instant;
use crate::compat::channel::{export, import, publish_to};
use crate::compat::convert::Released;
use crate::compat::publish::set;
use crate::compat::vip::Condition;
use crate::integrations::kube::Endpoints;
use crate::ownership::election::policy::Policy;
use crate::ownership::election::store::OpenError;
use crate::ownership::election::store::kubernetes::KubernetesStore;
use crate::ownership::election::{self, CandidateOutputs, ElectionInputs, Report, ShutdownCommand, Withdrawal};
use crate::settings::LeaseConfig;

/// The election's inputs from the rest of the daemon.
#[derive(Clone, Debug)]
pub struct Circumstances {
    /// This node's health.
    pub condition: watch::Receiver<Condition>,
    /// The other candidates.
    pub others: watch::Receiver<Others>,
    /// Whether all of the lease's VIPs are withdrawn and unbound on this node.
    pub silent: watch::Receiver<bool>,
    /// The term for which the VIPs are bound and advertised to every established peer.
    pub announced: watch::Receiver<Option<u64>>,
    /// How long routers may keep this node's routes after it fails.
    pub stale: watch::Receiver<Duration>,
    /// The AS path fence.
    pub fence: Fence,
}

impl Circumstances {
    fn into_internal(self) -> ElectionInputs {
        ElectionInputs {
            condition: import(self.condition, Condition::to_internal),
            others: import(self.others, Others::to_internal),
            withdrawal: Withdrawal {
                is_absent: import(self.silent, Clone::clone),
                has_unclaimed: publish::constant(false),
            },
            announced_term: import(self.announced, Clone::clone),
            stale_bound: import(self.stale, Clone::clone),
            fence: self.fence.0,
        }
    }
}

/// The election for one lease.
#[derive(Debug)]
pub struct LeaseElection {
    election: election::LeaseElection,
    history: watch::Sender<History>,
    access: watch::Sender<Access>,
}

impl LeaseElection {
    /// Creates the election. `identity` is the node's name, and `instance` is this process's ID
    /// ([`super::instance`]).
    #[must_use]
    pub fn new(
        config: LeaseConfig,
        identity: &str,
        instance: String,
        endpoints: Endpoints,
        inputs: Circumstances,
    ) -> (Self, Releaser) {
        let store = Arc::new(KubernetesStore::new(endpoints));
        let policy = Policy::plain(identity, &config);
        let failover = election::FailoverInputs::default();
        let (election, releaser) =
            election::LeaseElection::new(config, identity, instance, store, inputs.into_internal(), failover, policy);
        (Self { election, history: watch::Sender::default(), access: watch::Sender::default() }, Releaser(releaser))
    }

    /// The observed history of the lease.
    #[must_use]
    pub fn history(&self) -> watch::Receiver<History> {
        self.history.subscribe()
    }

    /// Whether this account may read the lease.
    #[must_use]
    pub fn access(&self) -> watch::Receiver<Access> {
        self.access.subscribe()
    }

    /// Campaigns and publishes the leadership until the [`Releaser`] ends the election.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub async fn run(self, tx: watch::Sender<Leadership>) -> io::Result<()> {
        let publish = |report: Report| {
            set(&self.history, report.state.history);
            set(&self.access, report.access);
            set(&tx, report.state.leadership);
        };
        self.election.run(publish).await
    }
}

/// A shutdown command for one or more elections.
#[derive(Clone, Copy, Debug)]
pub enum Order {
    /// Keep running.
    Stand,
    /// Hand held leases over to a successor.
    HandOver,
    /// Release held leases by this deadline.
    Release(Instant),
}

impl Order {
    const fn from_internal(command: &ShutdownCommand) -> Self {
        match *command {
            ShutdownCommand::Run => Self::Stand,
            ShutdownCommand::HandOver => Self::HandOver,
            ShutdownCommand::Release(deadline) => Self::Release(deadline),
        }
    }
}

/// Ends an election, or several.
#[derive(Clone, Debug)]
pub struct Releaser(election::Releaser);

impl Releaser {
    /// Also returns the election's ends of the channels: the commands, and the signal that the handover has finished.
    #[must_use]
    pub fn new() -> (Self, watch::Receiver<Order>, watch::Sender<bool>) {
        let (command, command_rx) = publish::channel(ShutdownCommand::Run);
        let (handed_over, handed_over_rx) = watch::channel(false);
        let releaser = election::Releaser { command, handed_over: import(handed_over_rx, Clone::clone) };
        (Self(releaser), export(command_rx, Order::from_internal), handed_over)
    }

    /// Stops campaigning and offers a held lease to a healthy candidate. Returns when the successor advertises, or when
    /// no candidate accepts; in that case this node keeps renewing the lease.
    pub async fn hand_over(&mut self) {
        self.0.hand_over().await;
    }

    /// Ends the election and releases a held lease, waiting until `deadline` at most. Call it after withdrawing the
    /// VIPs.
    pub async fn release(self, deadline: Instant) {
        self.0.release(deadline).await;
    }
}

/// Outputs that describe the other candidates.
#[derive(Debug)]
pub struct Heard {
    /// The possible successors.
    pub others: watch::Sender<Others>,
    /// All recently seen candidates.
    pub all: watch::Sender<Vec<Neighbour>>,
}

/// This node among the candidates for one lease.
#[derive(Debug)]
pub struct Candidacy(election::Candidacy);

impl Candidacy {
    /// Creates the candidacy. The arguments are those of [`LeaseElection::new`].
    #[must_use]
    pub fn new(config: LeaseConfig, identity: &str, instance: String, endpoints: Endpoints) -> Self {
        Self(election::Candidacy::new(config, identity, instance, Arc::new(KubernetesStore::new(endpoints))))
    }

    /// Publishes the URL of this node's status page.
    #[must_use]
    pub fn with_page(self, page: Option<String>) -> Self {
        Self(self.0.with_page(page))
    }

    /// Writes `own` on change and every 12 seconds, and publishes the other candidates to `heard`. Runs until dropped.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub async fn run(self, own: watch::Receiver<Condition>, heard: Heard) -> io::Result<()> {
        let outputs = CandidateOutputs {
            others: publish_to(heard.others, Released::to_internal, Released::from_internal),
            all: publish_to(heard.all, Released::to_internal, Released::from_internal),
        };
        self.0.run(import(own, Condition::to_internal), outputs).await
    }
}

/// The released functions that open a store return their errors as text.
impl From<OpenError> for String {
    fn from(error: OpenError) -> Self {
        error.to_string()
    }
}
