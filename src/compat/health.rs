//! Node health.
//!
//! Preserves the released `vipcast::health`, and forwards to `ownership::health`. [`Hearing`] converts to the daemon's
//! `Connectivity`, [`Served`] to `Coverage`, and [`Ability`] to `ServingStatus`.
//!
//! The released names cannot change. In them, a node is *heard* if it is connected to a router, a link is *dark*
//! without carrier, and to *ask* is to run a health check.

mod deprecated;

use crate::base::time::Instant;
use crate::compat::convert::Released;
use crate::compat::vip::Condition;
#[doc(hidden)]
pub use crate::compat::vip::Fitness;
use crate::ownership::health::{self, Connectivity, Coverage};
pub use crate::ownership::health::{
    CheckPolicy as Rules, CheckResult as Outcome, ConnectivityTracker as Heard, FAILURE_GRACE as MOMENT, Failure, Gate,
    Health, HealthState as State, INITIAL_PENALTY as REMEMBERED, SESSION_LOSS_GRACE as BLIP, STARTUP_GRACE as GRACE,
    ServingTracker as Serving,
};

/// The combined state of the BGP sessions and their links.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sessions {
    /// At least one is Established, over a link that has carrier.
    Some,
    /// None is Established.
    None,
    /// A required link has no carrier; the text names it.
    Dark(String),
}

/// Whether the node's advertisements reach a router.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hearing {
    /// They do, or did within the last [`BLIP`].
    Heard,
    /// No session yet, within the start-up grace period.
    NotYet,
    /// They do not, for this reason.
    Unheard(String),
}

/// How many of its assigned VIPs this node serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Served {
    /// It has no VIPs assigned.
    Nothing,
    /// All of them, as far as the node can tell.
    All,
    /// Some are missing, for this reason.
    Part(String),
    /// None is served, for this reason.
    None(String),
}

/// Whether this node can serve its VIPs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ability {
    /// It can.
    Able,
    /// Degraded, for this reason: a healthy node should take over.
    Hampered(String),
    /// It serves none, for this reason: any other node should take over.
    Unable(String),
}

/// Combines the inputs. In order of precedence: the health check, draining, the ability to serve VIPs, connectivity.
#[must_use]
pub fn condition(health: &Health, ability: Ability, hearing: Hearing, drained: bool) -> Condition {
    let ability = match ability {
        Ability::Able => health::ServingStatus::Healthy,
        Ability::Hampered(reason) => health::ServingStatus::Degraded(reason),
        Ability::Unable(reason) => health::ServingStatus::Failed(reason),
    };
    let connectivity = match hearing {
        Hearing::Heard => Connectivity::Connected,
        Hearing::NotYet => Connectivity::Starting,
        Hearing::Unheard(reason) => Connectivity::Disconnected(reason),
    };
    Condition::from_internal(&health::condition(health, ability, connectivity, drained))
}

/// A health check.
#[cfg(feature = "daemon")]
pub trait Ask: Send + 'static {
    /// Runs the check once.
    fn ask(&mut self) -> impl Future<Output = Outcome> + Send;
}

#[cfg(feature = "daemon")]
impl Ask for crate::compat::kube::Asker {
    async fn ask(&mut self) -> Outcome {
        health::HealthCheck::run(&mut self.0).await
    }
}

/// Presents a caller's [`Ask`] as the daemon's `HealthCheck`.
#[cfg(feature = "daemon")]
struct Adapter<A>(A);

#[cfg(feature = "daemon")]
impl<A: Ask> health::HealthCheck for Adapter<A> {
    async fn run(&mut self) -> Outcome {
        self.0.ask().await
    }
}

/// Runs the check forever; exceeding `timeout` is a failure. `subject` names a backend in log lines, and is `None` for
/// the node's own check.
///
/// # Errors
/// If a timer cannot be created.
#[cfg(feature = "daemon")]
pub async fn probe(
    rules: Rules,
    timeout: std::time::Duration,
    ask: impl Ask,
    tx: tokio::sync::watch::Sender<Health>,
    subject: Option<String>,
) -> std::io::Result<()> {
    let tx = crate::compat::channel::publish_to(tx, Clone::clone, Clone::clone);
    let publish = |gate: &health::TimedGate| {
        tx.set(gate.health().clone());
    };
    health::probe(rules, health::Timeout::Fixed(timeout), Adapter(ask), |_| async {}, publish, subject).await
}

impl Gate {
    /// Records the result of a check that ran from `began` to `now`. `random` is a random number for jitter.
    pub fn take(&mut self, began: Instant, now: Instant, outcome: Outcome, random: u64) {
        self.record(began, now, outcome, random);
    }
}

impl Heard {
    /// Records the current session state.
    pub fn see(&mut self, now: Instant, sessions: &Sessions) {
        let sessions = match sessions {
            Sessions::Some => health::Sessions::Established,
            Sessions::None => health::Sessions::None,
            Sessions::Dark(reason) => health::Sessions::LinkDown(reason.clone()),
        };
        self.update(now, &sessions);
    }

    /// The connectivity at `now`.
    #[must_use]
    pub fn hearing(&self, now: Instant) -> Hearing {
        match self.connectivity(now) {
            Connectivity::Connected => Hearing::Heard,
            Connectivity::Starting => Hearing::NotYet,
            Connectivity::Disconnected(reason) => Hearing::Unheard(reason),
        }
    }
}

impl Serving {
    /// Records what is currently served.
    pub fn see(&mut self, now: Instant, served: Served) {
        let coverage = match served {
            Served::Nothing => Coverage::Idle,
            Served::All => Coverage::Complete,
            Served::Part(reason) => Coverage::Partial(reason),
            Served::None(reason) => Coverage::Failed(reason),
        };
        self.update(now, coverage);
    }

    /// The node's ability at `now`.
    #[must_use]
    pub fn ability(&self, now: Instant) -> Ability {
        match self.status_at(now) {
            health::ServingStatus::Healthy => Ability::Able,
            health::ServingStatus::Degraded(reason) => Ability::Hampered(reason),
            health::ServingStatus::Failed(reason) => Ability::Unable(reason),
        }
    }
}
