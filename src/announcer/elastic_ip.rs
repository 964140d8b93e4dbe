//! The Elastic IP backend: assigns addresses to this node's device while it holds the lease, and releases them
//! afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::watch;

use super::backend::{Backend, Orders, Told};
use super::eip::{Assignee, AssignmentHistory, AssignmentStep, DesiredAssignment};
use crate::base::clock::{Timer, now, sleep_until};
use crate::base::publish;
use crate::base::time::{Instant, Said};
use crate::base::vip::Vip;

/// The delay before an assignment is first verified. It doubles after each check.
const MIN_VERIFY_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum interval between checks.
const MAX_VERIFY_INTERVAL: Duration = Duration::from_secs(32);
/// The delay before a lost address is checked again. It is reassigned only after a lease renewal.
const RECHECK_DELAY: Duration = Duration::from_millis(500);
/// The delay after a cancelled request, which may still take effect.
const CANCEL_DELAY: Duration = Duration::from_millis(200);
/// A move takes at most two steps: unassign and assign.
const MAX_STEPS: usize = 2;

/// A failed API request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiFailure {
    /// The operation and cause; follows "failed to ".
    pub text: String,
    /// When to try again.
    pub wait: Duration,
    /// Whether the provider requested the delay. Otherwise a leadership change ends it early.
    pub is_ordered: bool,
}

/// The assignment of each address, or the lookup error.
pub type Assignments = BTreeMap<IpAddr, Result<Assignee, String>>;

/// A provider's Elastic IP API. A cancelled call may still take effect.
pub trait ElasticIpApi: Send + 'static {
    /// Looks up the assignments of these addresses.
    fn look(&mut self, addresses: &[IpAddr]) -> impl Future<Output = Result<Assignments, ApiFailure>> + Send;
    /// Assigns an unassigned address to this device.
    fn attach(&mut self, address: IpAddr) -> impl Future<Output = Result<(), ApiFailure>> + Send;
    /// Removes an assignment. An unknown ID counts as success.
    fn detach(&mut self, id: &str) -> impl Future<Output = Result<(), ApiFailure>> + Send;
}

/// The observed state of one address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Moved {
    /// Whether it is assigned to this node's device; `None`: not known.
    pub here: Option<bool>,
    /// The term in which the assignment was observed. It is valid for that term only.
    pub seen_in: Option<u64>,
    /// The last error.
    pub failure: Option<String>,
}

impl Moved {
    /// Whether the assignment to this device was confirmed in this term.
    #[must_use]
    pub fn is_here_in(&self, term: u64) -> bool {
        self.here == Some(true) && self.seen_in == Some(term)
    }

    fn new(here: bool, seen_in: Option<u64>) -> Self {
        Self { here: Some(here), seen_in: seen_in.filter(|_| here), failure: None }
    }
}

/// The observed state of all addresses.
pub type Moves = BTreeMap<Vip, Moved>;

/// An assignment, or an error text that follows "failed to ".
type Found = Result<Assignee, String>;

/// Why a round was not finished.
enum Stop {
    /// The desired assignment changed.
    Changed,
    ApiFailure(ApiFailure),
}

/// The desired assignment of each address.
type DesiredAssignments = BTreeMap<Vip, DesiredAssignment>;

/// The announcer's handle to the Elastic IP task.
#[derive(Debug)]
pub struct ElasticIpBackend {
    directives: watch::Sender<Orders>,
    moves: watch::Receiver<Moves>,
}

impl Backend for ElasticIpBackend {
    fn apply(&mut self, directives: &Orders) {
        publish::set(&self.directives, directives.clone());
    }

    /// Nothing is reported as outstanding, because the next leader reassigns the address without waiting for a release.
    fn status(&mut self) -> Option<Told> {
        let moves = self.moves.borrow_and_update();
        let here = moves.iter().filter(|(_, moved)| moved.here == Some(true));
        let out = here.filter_map(|(vip, moved)| Some((*vip, moved.seen_in?))).collect();
        Some(Told { out, ..Told::default() })
    }

    async fn changed(&mut self) -> bool {
        self.moves.changed().await.is_ok()
    }
}

/// The task that reconciles Elastic IP assignments.
#[derive(Debug)]
pub struct ElasticIpSync<C> {
    api: C,
    directives: watch::Receiver<Orders>,
    state: watch::Sender<Moves>,
    histories: BTreeMap<Vip, AssignmentHistory>,
    /// Addresses that this process may have assigned and has not released.
    touched: BTreeSet<Vip>,
    /// The desired assignments at the last reconciliation.
    last: DesiredAssignments,
    /// Whether the API has responded once. It is tested at startup, so that errors show before a failover.
    has_responded: bool,
    check_at: Instant,
    /// The end of the delay that the provider requested.
    retry_after: Instant,
    verify: Duration,
    log_throttle: Said,
}

impl<C: ElasticIpApi> ElasticIpSync<C> {
    /// Creates the task, its backend and a receiver for its state. Sends no requests.
    pub fn new(api: C, vips: &[Vip]) -> (Self, ElasticIpBackend, watch::Receiver<Moves>) {
        let (state, known) = watch::channel(vips.iter().map(|vip| (*vip, Moved::default())).collect());
        let (directives, directives_rx) = watch::channel(Orders::new());
        let at = now();
        let sync = Self {
            api,
            directives: directives_rx,
            state,
            histories: BTreeMap::new(),
            touched: BTreeSet::new(),
            last: DesiredAssignments::new(),
            has_responded: false,
            check_at: at,
            retry_after: at,
            verify: MIN_VERIFY_INTERVAL,
            log_throttle: Said::default(),
        };
        (sync, ElasticIpBackend { directives, moves: known.clone() }, known)
    }

    /// Runs until the backend is dropped.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub async fn run(mut self) -> std::io::Result<()> {
        let mut timer = Timer::new()?;
        loop {
            let deadline = self.reconcile().await;
            tokio::select! {
                changed = self.directives.changed() => if changed.is_err() { return Ok(()) },
                () = timer.until(deadline) => {}
            }
        }
    }

    /// Reconciles the assignments and returns the next deadline.
    async fn reconcile(&mut self) -> Option<Instant> {
        let desired = self.desired();
        if desired.len() != self.last.len()
            || desired.iter().any(|(vip, desired)| desired.differs_from(self.last.get(vip)))
        {
            self.check_at = now();
            self.verify = MIN_VERIFY_INTERVAL;
        }
        self.last.clone_from(&desired);
        let due: DesiredAssignments =
            desired.iter().filter(|(vip, desired)| self.is_due(vip, **desired)).map(|(v, s)| (*v, *s)).collect();
        if self.has_responded && due.is_empty() {
            return None;
        }
        let at = self.check_at.max(self.retry_after);
        if now() >= at {
            let is_trial = due.is_empty();
            let pause = self.round(if is_trial { desired } else { due }, is_trial).await;
            self.check_at = now() + pause;
            return Some(self.check_at.max(self.retry_after));
        }
        let end = due.values().filter_map(|desired| desired.end()).min();
        Some(end.map_or(at, |end| end.min(at)))
    }

    /// The desired assignment of every known address.
    fn desired(&mut self) -> DesiredAssignments {
        let directives = self.directives.borrow_and_update();
        let state = self.state.borrow();
        let all = directives.keys().chain(state.keys());
        all.map(|vip| (*vip, DesiredAssignment::new(directives.get(vip), now(), self.touched.contains(vip)))).collect()
    }

    /// Whether an address needs checking: it is owned, or its release is unconfirmed.
    fn is_due(&self, vip: &Vip, desired: DesiredAssignment) -> bool {
        match desired {
            DesiredAssignment::Have { .. } => true,
            DesiredAssignment::GiveUp => self.state.borrow().get(vip).is_none_or(|moved| moved.here != Some(false)),
            DesiredAssignment::HandsOff => false,
        }
    }

    /// Reads the assignments and, unless `is_trial`, corrects them. Returns the delay before the next round.
    async fn round(&mut self, desired: DesiredAssignments, is_trial: bool) -> Duration {
        let vips: BTreeSet<Vip> = desired.keys().copied().collect();
        let guard = Guard { directives: self.directives.clone(), desired, touched: self.touched.clone() };
        let done = if is_trial { self.trial(&vips, guard).await } else { self.steps(&vips, guard).await };
        let pause = match done {
            Ok(pause) => {
                self.has_responded = true;
                pause
            }
            // The cancelled request may still take effect; the next round checks.
            Err(Stop::Changed) => CANCEL_DELAY,
            Err(Stop::Failed(ApiFailure { text, wait, is_ordered })) => {
                if is_ordered {
                    self.retry_after = now() + wait;
                }
                for vip in vips {
                    self.fail(vip, &text);
                }
                wait
            }
        };
        self.log_failures();
        pause
    }

    fn fail(&self, vip: Vip, text: &str) {
        self.publish(|state| state.entry(vip).or_default().failure = Some(text.to_owned()));
    }

    /// Logs the current errors, rate-limited.
    fn log_failures(&mut self) {
        let state = self.state.borrow();
        let texts: BTreeSet<&str> = state.values().filter_map(|moved| moved.failure.as_deref()).collect();
        let text = texts.into_iter().collect::<Vec<_>>().join("; ");
        drop(state);
        if text.is_empty() {
            self.log_throttle = Said::default();
        } else if self.log_throttle.is_news(now(), &text) {
            tracing::error!(event = "elastic_ip_failed", "failed to {text}");
        }
    }

    /// Reads the assignments without changing them.
    async fn trial(&mut self, vips: &BTreeSet<Vip>, mut guard: Guard) -> Result<Duration, Stop> {
        for (vip, found) in self.look(vips, &mut guard).await? {
            match found {
                Ok(seen) => {
                    let here = matches!(seen, Assignee::Here { .. });
                    self.publish(|state| *state.entry(vip).or_default() = Moved::new(here, None));
                }
                Err(text) => self.fail(vip, &text),
            }
        }
        Ok(MAX_VERIFY_INTERVAL)
    }

    /// Looks up the assignment of each address.
    async fn look(&mut self, vips: &BTreeSet<Vip>, guard: &mut Guard) -> Result<Vec<(Vip, Found)>, Stop> {
        let addresses: Vec<IpAddr> = vips.iter().map(|vip| vip.address()).collect();
        let mut seen = guard.call(vips, self.api.look(&addresses)).await?;
        let of = |vip: &Vip| {
            let found = seen.remove(&vip.address())?;
            Some((*vip, found.map_err(|why| format!("find the Elastic IP {}: {why}", vip.address()))))
        };
        Ok(vips.iter().filter_map(of).collect())
    }

    async fn steps(&mut self, vips: &BTreeSet<Vip>, mut guard: Guard) -> Result<Duration, Stop> {
        let mut pause = self.verify;
        for (vip, found) in self.look(vips, &mut guard).await? {
            let done = match found {
                Ok(assigned) => self.one(vip, assigned, &mut guard).await,
                Err(text) => Err(Stop::Failed(ApiFailure { text, wait: MAX_VERIFY_INTERVAL, is_ordered: false })),
            };
            let soon = match done {
                Ok(soon) => soon,
                // One address's failure must not delay the others.
                Err(Stop::Failed(ApiFailure { text, wait, is_ordered: false })) => {
                    self.fail(vip, &text);
                    Some(wait)
                }
                Err(stop) => return Err(stop),
            };
            pause = soon.map_or(pause, |soon| soon.min(pause));
        }
        self.verify = (self.verify * 2).min(MAX_VERIFY_INTERVAL);
        Ok(pause)
    }

    /// Reconciles one address. Returns a delay if it needs an early recheck.
    async fn one(&mut self, vip: Vip, mut seen: Assignee, guard: &mut Guard) -> Result<Option<Duration>, Stop> {
        let (mut from, this) = (None, BTreeSet::from([vip]));
        for _ in 0..MAX_STEPS {
            let desired = guard.desired(vip)?;
            match self.histories.entry(vip).or_default().next(desired, &seen) {
                AssignmentStep::Nothing => {
                    let here = matches!(seen, Assignee::Here { .. });
                    if !here {
                        self.touched.remove(&vip);
                    }
                    self.publish(|state| *state.entry(vip).or_default() = Moved::new(here, desired.term()));
                    return Ok(None);
                }
                AssignmentStep::Wait => {
                    if self.state.borrow().get(&vip).is_some_and(|moved| moved.here == Some(true)) {
                        let to = device(&seen);
                        tracing::warn!(%vip, to, event = "elastic_ip_lost", "Elastic IP was unassigned from this device by another client");
                    }
                    self.publish(|state| state.entry(vip).or_default().here = Some(false));
                    return Ok(Some(RECHECK_DELAY));
                }
                AssignmentStep::Detach { id } => {
                    guard.call(&this, self.api.detach(&id)).await?;
                    from = device(&seen).map(str::to_owned);
                    if from.is_none() {
                        tracing::info!(%vip, event = "elastic_ip_released", "Elastic IP released");
                    }
                    seen = Assignee::Nobody;
                }
                AssignmentStep::Attach => {
                    self.touched.insert(vip);
                    self.publish(|state| state.entry(vip).or_default().here = None);
                    guard.call(&this, self.api.attach(vip.address())).await?;
                    let from = from.take();
                    tracing::info!(%vip, from, event = "elastic_ip_assigned", "Elastic IP assigned to this device");
                    self.histories.entry(vip).or_default().record_assigned(desired);
                    self.publish(|state| *state.entry(vip).or_default() = Moved::new(true, desired.term()));
                    return Ok(None);
                }
            }
        }
        Ok(Some(MIN_VERIFY_INTERVAL))
    }

    fn publish(&self, change: impl FnOnce(&mut Moves)) {
        publish::change(&self.state, change);
    }
}

/// Cancels API requests when the desired assignment changes or ownership expires.
struct Guard {
    directives: watch::Receiver<Orders>,
    /// The desired assignments at the start of the round.
    desired: DesiredAssignments,
    touched: BTreeSet<Vip>,
}

impl Guard {
    /// The current desired assignment, including the latest renewal.
    fn desired(&mut self, vip: Vip) -> Result<DesiredAssignment, Stop> {
        let desired =
            DesiredAssignment::new(self.directives.borrow_and_update().get(&vip), now(), self.touched.contains(&vip));
        if desired.differs_from(self.desired.get(&vip)) { Err(Stop::Changed) } else { Ok(desired) }
    }

    /// Runs a request that concerns these addresses.
    async fn call<T>(
        &mut self,
        vips: &BTreeSet<Vip>,
        call: impl Future<Output = Result<T, ApiFailure>>,
    ) -> Result<T, Stop> {
        tokio::pin!(call);
        loop {
            let mut end = None;
            for vip in vips {
                end = self.desired(*vip)?.end().into_iter().chain(end).min();
            }
            tokio::select! {
                result = &mut call => return result.map_err(Stop::Failed),
                Ok(()) = self.directives.changed() => {}
                () = over(end) => {}
            }
        }
    }
}

/// The other device that has it.
fn device(seen: &Assignee) -> Option<&str> {
    match seen {
        Assignee::Elsewhere { device, .. } => Some(device),
        Assignee::Nobody | Assignee::Here { .. } => None,
    }
}

async fn over(until: Option<Instant>) {
    match until {
        Some(until) => sleep_until(until).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
