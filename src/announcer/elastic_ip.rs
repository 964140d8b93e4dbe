//! The Elastic IP backend: assigns addresses to this node's device while it holds the lease, and releases them
//! afterwards.
//!
//! [`ElasticIpBackend`] passes the directives to a task, [`ElasticIpSync`], which calls a provider's [`ElasticIpApi`].
//! [`equinix_metal`] is such a provider.
//!
//! The provider reports no changes, so the task works in *rounds*: it looks up the assignments, corrects them as
//! [`assignment`] decides, and pauses. A change of the desired assignments cancels the round and starts a new one.
//! A node without addresses runs rounds too, so that [`health`] knows whether it could take over.

pub(crate) mod assignment;
pub(super) mod equinix_metal;
mod health;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::net::IpAddr;
use std::time::Duration;

use self::assignment::{Assignee, AssignmentHistory, AssignmentStep, DesiredAssignment};
use self::health::{Holding, Holdings, POLL_INTERVAL, ProviderHealth};
use crate::backend::{Backend, Directives};
use vipcast_base::message::Message;
use vipcast_base::observed::BackendStatus;
use vipcast_base::provider::ProviderStatuses;
use vipcast_base::time::{Instant, LogThrottle};
use vipcast_base::vip::Vip;
use vipcast_runtime::clock::{Timer, now, sleep_until};
use vipcast_runtime::publish;

/// The delay before an assignment is first verified. It doubles after each check.
const MIN_VERIFY_INTERVAL: Duration = Duration::from_secs(2);
/// The delay before a lost address is checked again. It is reassigned only after a lease renewal.
const RECHECK_DELAY: Duration = Duration::from_millis(500);
/// The delay after a cancelled request, which may still take effect.
const CANCEL_DELAY: Duration = Duration::from_millis(200);
/// The longest backoff of a leader that lacks an address. After a shared outage, it must notice the recovery within the
/// 12 s for which it keeps the lease.
const MAX_LEADER_DELAY: Duration = Duration::from_secs(8);
/// A move takes at most two steps: unassign and assign.
const MAX_STEPS: usize = 2;

/// The announcer's handle to the Elastic IP task.
#[derive(Debug)]
pub(crate) struct ElasticIpBackend {
    directives: publish::Sender<Directives>,
    statuses: publish::Receiver<ElasticIpStatuses>,
}

impl Backend for ElasticIpBackend {
    fn apply(&mut self, directives: &Directives) {
        self.directives.set(directives.clone());
    }

    /// Nothing is reported as outstanding, because the next leader reassigns the address without waiting for a release.
    fn status(&mut self) -> Option<BackendStatus> {
        let mut status = BackendStatus::default();
        let elastic_ips = self.statuses.get_and_update();
        for (vip, elastic_ip) in elastic_ips.iter() {
            if elastic_ip.is_assigned()
                && let Some(term) = elastic_ip.seen_in
            {
                status.advertised.insert(*vip, term);
            }
        }
        Some(status)
    }

    async fn changed(&mut self) -> bool {
        self.statuses.changed().await.is_ok()
    }
}

/// The observed state of one address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ElasticIpStatus {
    /// Whether it is assigned to this node's device; `None`: not known.
    pub here: Option<bool>,
    /// The term in which the assignment was observed. It is valid for that term only.
    pub(crate) seen_in: Option<u64>,
    /// The last error.
    pub failure: Option<Message>,
}

impl ElasticIpStatus {
    /// Whether the assignment to this device was confirmed in this term.
    #[must_use]
    pub fn is_here_in(&self, term: u64) -> bool {
        self.is_assigned() && self.seen_in == Some(term)
    }

    /// Whether the address is known to be assigned to this device.
    fn is_assigned(&self) -> bool {
        self.here == Some(true)
    }

    /// Whether the address is known not to be assigned to this device.
    fn is_released(&self) -> bool {
        self.here == Some(false)
    }

    const fn record_unassigned(&mut self) {
        self.here = Some(false);
    }

    /// Makes the assignment unknown, because a request may be changing it.
    const fn forget_assignment(&mut self) {
        self.here = None;
    }

    /// The address is assigned to this device. `term` is `None` if this node is not the leader.
    const fn assigned(term: Option<u64>) -> Self {
        Self { here: Some(true), seen_in: term, failure: None }
    }

    /// The result of a lookup in `term`.
    const fn observed(assignee: &Assignee, term: Option<u64>) -> Self {
        match assignee {
            Assignee::ThisDevice { .. } => Self::assigned(term),
            Assignee::Unassigned | Assignee::OtherDevice { .. } => {
                Self { here: Some(false), seen_in: None, failure: None }
            }
        }
    }
}

/// The observed state of all addresses.
pub type ElasticIpStatuses = BTreeMap<Vip, ElasticIpStatus>;

/// A provider's Elastic IP API. A cancelled call may still take effect.
pub(crate) trait ElasticIpApi: Send + 'static {
    /// Looks up the assignments of these addresses.
    fn look_up(&mut self, addresses: &[IpAddr]) -> impl Future<Output = Result<Assignments, ApiFailure>> + Send;
    /// Assigns an unassigned address to this device.
    fn assign(&mut self, address: IpAddr) -> impl Future<Output = Result<(), ApiFailure>> + Send;
    /// Removes an assignment. An unknown ID counts as success.
    fn unassign(&mut self, id: &str) -> impl Future<Output = Result<(), ApiFailure>> + Send;
}

/// A failed API request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiFailure {
    /// The operation and cause; follows "failed to ".
    pub(crate) text: Message,
    /// When to try again.
    pub(crate) retry_delay: Duration,
    /// Whether the provider requested the delay. Otherwise a leadership change ends it early.
    pub(crate) is_delay_requested: bool,
}

/// The assignment of each address, or the lookup error.
pub(crate) type Assignments = BTreeMap<IpAddr, Result<Assignee, String>>;

/// The task that reconciles Elastic IP assignments.
#[derive(Debug)]
pub(crate) struct ElasticIpSync<C> {
    api: C,
    directives: publish::Receiver<Directives>,
    /// Publishes the observed assignments to the backend and the status.
    state: publish::Sender<ElasticIpStatuses>,
    /// Remembers for each address whether it was lost in the current term.
    histories: BTreeMap<Vip, AssignmentHistory>,
    /// Addresses that this process may have assigned and has not released.
    maybe_assigned: BTreeSet<Vip>,
    /// The desired assignments at the last reconciliation.
    last_desired: DesiredAssignments,
    health: ProviderHealth,
    /// Publishes what follows from `health` to the node's health monitor.
    provider: publish::Sender<ProviderStatuses>,
    /// When the next round is due.
    check_at: Instant,
    /// The end of the delay that the provider requested.
    retry_after: Instant,
    /// The pause after the next successful round.
    verify_interval: Duration,
    log_throttle: LogThrottle,
}

impl<C: ElasticIpApi> ElasticIpSync<C> {
    /// Creates the task, its backend and a receiver for its state. Sends no requests.
    pub(crate) fn new(api: C, vips: &[Vip]) -> (Self, ElasticIpBackend, publish::Receiver<ElasticIpStatuses>) {
        let initial_statuses = vips.iter().map(|vip| (*vip, ElasticIpStatus::default()));
        let (state, statuses) = publish::channel(initial_statuses.collect());
        let (directives, directives_rx) = publish::channel(Directives::default());

        let at = now();
        let health = ProviderHealth::new(vips);
        let provider = publish::Sender::new(health.statuses(at, &Holdings::new()));
        let sync = Self {
            api,
            directives: directives_rx,
            state,
            histories: BTreeMap::new(),
            maybe_assigned: BTreeSet::new(),
            last_desired: DesiredAssignments::new(),
            health,
            provider,
            check_at: at,
            retry_after: at,
            verify_interval: MIN_VERIFY_INTERVAL,
            log_throttle: LogThrottle::default(),
        };
        (sync, ElasticIpBackend { directives, statuses: statuses.clone() }, statuses)
    }

    /// Whether the provider lets this node serve.
    pub(crate) fn provider_statuses(&self) -> publish::Receiver<ProviderStatuses> {
        self.provider.subscribe()
    }

    /// Runs until the backend is dropped.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub(crate) async fn run(mut self) -> std::io::Result<()> {
        let mut timer = Timer::new()?;
        loop {
            let next_step = self.step().await;
            let deadline = self.publish_health().into_iter().chain([next_step]).min();
            tokio::select! {
                changed = self.directives.changed() => if changed.is_err() { return Ok(()) },
                () = timer.until(deadline) => {}
            }
        }
    }

    /// Runs a round if one is due, and returns the next deadline.
    async fn step(&mut self) -> Instant {
        let mut desired = self.read_desired();
        // A change, other than a renewal, needs a round at once, and restarts the backoff.
        let has_changed = desired.len() != self.last_desired.len()
            || desired.iter().any(|(vip, assignment)| assignment.differs_from(self.last_desired.get(vip)));
        let has_work = desired.iter().any(|(vip, assignment)| self.needs_check(vip, *assignment));
        if has_changed && has_work {
            self.check_at = now();
            self.verify_interval = MIN_VERIFY_INTERVAL;
        }
        if !has_work {
            self.verify_interval = POLL_INTERVAL;
        }
        self.last_desired.clone_from(&desired);

        // Ownership may expire before the next round, and the address must then be released.
        let next_round = self.check_at.max(self.retry_after);
        if now() < next_round {
            return desired.values().filter_map(|assignment| assignment.expiry()).fold(next_round, Instant::min);
        }

        desired.retain(|vip, assignment| self.health.is_control_plane(vip) || self.needs_check(vip, *assignment));
        let pause = self.run_round(desired).await;
        self.check_at = now() + pause;
        self.check_at.max(self.retry_after)
    }

    /// Publishes whether this node can serve. Returns when that may next change without a round.
    fn publish_health(&mut self) -> Option<Instant> {
        let at = now();
        let holdings = self.holdings();
        self.health.forget_settled(&holdings);
        self.provider.set(self.health.statuses(at, &holdings));
        self.health.next_deadline(at)
    }

    fn holdings(&self) -> Holdings {
        let statuses = self.state.get();
        let mut holdings = Holdings::new();
        for (vip, desired) in &self.last_desired {
            let Some(term) = desired.term() else { continue };
            let is_confirmed = statuses.get(vip).is_some_and(|status| status.is_here_in(term));
            holdings.insert(*vip, if is_confirmed { Holding::Confirmed } else { Holding::Unconfirmed });
        }
        holdings
    }

    /// The desired assignment of every known address.
    fn read_desired(&mut self) -> DesiredAssignments {
        let directives = self.directives.get_and_update();
        let observed_vips: Vec<Vip> = self.state.get().keys().copied().collect();

        let mut desired = DesiredAssignments::new();
        for vip in directives.vips.keys().chain(&observed_vips) {
            let maybe_assigned = self.maybe_assigned.contains(vip);
            let assignment = DesiredAssignment::from_directive(
                directives.vips.get(vip),
                &directives.deadlines,
                now(),
                maybe_assigned,
            );
            desired.insert(*vip, assignment);
        }
        desired
    }

    /// Whether an address needs checking: it is owned, or its release is unconfirmed.
    fn needs_check(&self, vip: &Vip, desired: DesiredAssignment) -> bool {
        match desired {
            DesiredAssignment::Assign { .. } => true,
            DesiredAssignment::Release => self.state.get().get(vip).is_none_or(|status| !status.is_released()),
            DesiredAssignment::Unchanged => false,
        }
    }

    /// Runs one round for these addresses, and records and logs its errors. Returns the delay before the next one.
    async fn run_round(&mut self, desired: DesiredAssignments) -> Duration {
        let vips: BTreeSet<Vip> = desired.keys().copied().collect();
        let guard =
            RequestGuard { directives: self.directives.clone(), desired, maybe_assigned: self.maybe_assigned.clone() };
        let pause = match self.correct_all(&vips, guard).await {
            Ok(pause) => pause,
            // The cancelled request may still take effect; the next round checks.
            Err(RoundError::Changed) => CANCEL_DELAY,
            Err(RoundError::Failed(ApiFailure { text, retry_delay, is_delay_requested })) => {
                // A delay that the provider requested outlasts a change of the desired assignments.
                if is_delay_requested {
                    self.retry_after = now() + retry_delay;
                }
                for vip in vips {
                    self.record_failure(vip, text.clone());
                }
                let holdings = self.holdings();
                self.health.record_failed_round(now(), text, &holdings);
                let lacks_address = holdings.values().any(|holding| *holding == Holding::Unconfirmed);
                if lacks_address { retry_delay.min(MAX_LEADER_DELAY) } else { retry_delay }
            }
        };
        self.log_failures();
        pause
    }

    fn set_status(&self, vip: Vip, status: ElasticIpStatus) {
        self.state.update(|state| *state.entry(vip).or_default() = status);
    }

    fn record_failure(&self, vip: Vip, text: Message) {
        self.state.update(|state| state.entry(vip).or_default().failure = Some(text));
    }

    /// Logs the current errors, rate-limited.
    fn log_failures(&mut self) {
        let failures: BTreeSet<String> =
            self.state.get().values().filter_map(|status| status.failure.as_ref()).map(Message::to_string).collect();
        let text = Vec::from_iter(failures).join("; ");
        if text.is_empty() {
            // The first failure after a recovery is logged at once.
            self.log_throttle = LogThrottle::default();
        } else if self.log_throttle.should_log(now(), &text) {
            tracing::error!(event = "elastic_ip_failed", "failed to {text}");
        }
    }

    /// Looks up the assignment of each address.
    async fn look_up(
        &mut self,
        vips: &BTreeSet<Vip>,
        guard: &mut RequestGuard,
    ) -> Result<Vec<(Vip, Lookup)>, RoundError> {
        let addresses: Vec<IpAddr> = vips.iter().map(|vip| vip.address()).collect();
        let mut assignments = guard.call(vips, self.api.look_up(&addresses)).await?;

        let mut lookups = Vec::new();
        for vip in vips {
            let address = vip.address();
            if let Some(result) = assignments.remove(&address) {
                lookups.push((*vip, result.map_err(|reason| LookupError { address, reason })));
            }
        }
        Ok(lookups)
    }

    /// Corrects the assignments. Returns the delay before the next round.
    async fn correct_all(&mut self, vips: &BTreeSet<Vip>, mut guard: RequestGuard) -> Result<Duration, RoundError> {
        let mut pause = self.verify_interval;
        let mut lookup_errors = BTreeMap::new();
        for (vip, lookup) in self.look_up(vips, &mut guard).await? {
            let assignee = match lookup {
                Ok(assignee) => assignee,
                Err(error) => {
                    let text = error.to_string();
                    self.record_failure(vip, Message::plain(&text));
                    lookup_errors.insert(vip, text);
                    continue;
                }
            };

            match self.correct_one(vip, assignee, &mut guard).await {
                Ok(None) => {}
                Ok(Some(recheck)) => pause = pause.min(recheck),
                // One address's failure must not delay the others.
                Err(RoundError::Failed(ApiFailure { text, retry_delay, is_delay_requested: false })) => {
                    self.record_failure(vip, text.clone());
                    self.health.record_refusal(vip, text);
                    pause = pause.min(retry_delay);
                }
                Err(error) => return Err(error),
            }
        }
        let holdings = self.holdings();
        self.health.record_round(now(), &lookup_errors, &holdings);
        self.verify_interval = (self.verify_interval * 2).min(POLL_INTERVAL);
        Ok(pause)
    }

    /// Corrects the assignment of one address. Returns a delay if it needs an early recheck.
    async fn correct_one(
        &mut self,
        vip: Vip,
        mut assignee: Assignee,
        guard: &mut RequestGuard,
    ) -> Result<Option<Duration>, RoundError> {
        // The other device from which the address was taken, for the log.
        let mut previous_device = None;

        for _ in 0..MAX_STEPS {
            let desired = guard.current_assignment(vip)?;
            let step = self.histories.entry(vip).or_default().next_step(desired, &assignee);
            match step {
                AssignmentStep::Done => {
                    self.record_settled(vip, &assignee, desired);
                    return Ok(None);
                }
                AssignmentStep::AwaitRenewal => {
                    self.record_lost(vip, &assignee);
                    return Ok(Some(RECHECK_DELAY));
                }
                AssignmentStep::Unassign { id } => {
                    guard.call(&BTreeSet::from([vip]), self.api.unassign(&id)).await?;
                    previous_device = other_device(&assignee).map(str::to_owned);
                    // Without another device, the assignment was this node's own. A move is logged by `assign`.
                    if previous_device.is_none() {
                        tracing::info!(%vip, event = "elastic_ip_released", "Elastic IP released");
                    }
                    assignee = Assignee::Unassigned;
                }
                AssignmentStep::Assign => {
                    self.assign(vip, desired, previous_device.as_deref(), guard).await?;
                    return Ok(None);
                }
            }
        }

        // The address has not settled within these steps, so it is looked up again soon.
        Ok(Some(MIN_VERIFY_INTERVAL))
    }

    /// Assigns an unassigned address to this device. `from` is the device from which it was taken, for the log.
    async fn assign(
        &mut self,
        vip: Vip,
        desired: DesiredAssignment,
        from: Option<&str>,
        guard: &mut RequestGuard,
    ) -> Result<(), RoundError> {
        // Recorded first, because a failed or cancelled request may still take effect.
        self.maybe_assigned.insert(vip);
        self.state.update(|state| state.entry(vip).or_default().forget_assignment());
        guard.call(&BTreeSet::from([vip]), self.api.assign(vip.address())).await?;

        tracing::info!(%vip, from, event = "elastic_ip_assigned", "Elastic IP assigned to this device");
        self.histories.entry(vip).or_default().record_assigned(desired);
        self.set_status(vip, ElasticIpStatus::assigned(desired.term()));
        Ok(())
    }

    /// Records an assignment that needs no change.
    fn record_settled(&mut self, vip: Vip, assignee: &Assignee, desired: DesiredAssignment) {
        if !matches!(assignee, Assignee::ThisDevice { .. }) {
            self.maybe_assigned.remove(&vip);
        }
        self.set_status(vip, ElasticIpStatus::observed(assignee, desired.term()));
    }

    /// Records that the address is not on this device, and warns if it was before.
    fn record_lost(&self, vip: Vip, assignee: &Assignee) {
        let was_assigned = self.state.get().get(&vip).is_some_and(ElasticIpStatus::is_assigned);
        if was_assigned {
            tracing::warn!(
                %vip,
                to = other_device(assignee),
                event = "elastic_ip_lost",
                "Elastic IP was unassigned from this device by another client"
            );
        }
        self.state.update(|state| state.entry(vip).or_default().record_unassigned());
    }
}

/// The provider could not look up an address. The text follows "failed to ".
#[derive(Debug, thiserror::Error)]
#[error("find the Elastic IP {address}: {reason}")]
struct LookupError {
    address: IpAddr,
    reason: String,
}

type Lookup = Result<Assignee, LookupError>;

/// The other device to which the address is assigned.
fn other_device(assignee: &Assignee) -> Option<&str> {
    match assignee {
        Assignee::OtherDevice { device, .. } => Some(device),
        Assignee::Unassigned | Assignee::ThisDevice { .. } => None,
    }
}

/// Why a round was not finished.
enum RoundError {
    /// The desired assignment changed.
    Changed,
    /// A request failed.
    Failed(ApiFailure),
}

/// The desired assignment of each address.
type DesiredAssignments = BTreeMap<Vip, DesiredAssignment>;

/// Cancels API requests when the desired assignment changes or ownership expires.
///
/// A round of requests can outlast a lease. A node that went on would take the address away from its successor.
struct RequestGuard {
    directives: publish::Receiver<Directives>,
    /// The desired assignments at the start of the round.
    desired: DesiredAssignments,
    /// The addresses that this process may have assigned.
    maybe_assigned: BTreeSet<Vip>,
}

impl RequestGuard {
    /// The current desired assignment, including the latest renewal. Fails if it has changed in any other way since the
    /// round began.
    fn current_assignment(&mut self, vip: Vip) -> Result<DesiredAssignment, RoundError> {
        let directives = self.directives.get_and_update();
        let desired = DesiredAssignment::from_directive(
            directives.vips.get(&vip),
            &directives.deadlines,
            now(),
            self.maybe_assigned.contains(&vip),
        );
        if desired.differs_from(self.desired.get(&vip)) { Err(RoundError::Changed) } else { Ok(desired) }
    }

    /// Runs a request that concerns these addresses, and cancels it if the desired assignment of any of them changes.
    async fn call<T>(
        &mut self,
        vips: &BTreeSet<Vip>,
        call: impl Future<Output = Result<T, ApiFailure>>,
    ) -> Result<T, RoundError> {
        tokio::pin!(call);
        loop {
            let mut earliest_expiry = None;
            for vip in vips {
                let desired = self.current_assignment(*vip)?;
                earliest_expiry = desired.expiry().into_iter().chain(earliest_expiry).min();
            }

            // After a change or an expiry, the next iteration cancels the request unless the lease was just renewed.
            tokio::select! {
                result = &mut call => return result.map_err(RoundError::Failed),
                Ok(()) = self.directives.changed() => {}
                () = wait_for_expiry(earliest_expiry) => {}
            }
        }
    }
}

async fn wait_for_expiry(until: Option<Instant>) {
    match until {
        Some(until) => sleep_until(until).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests;
