//! One process's hold on one Lease: how long it may serve, who may succeed it, and what it does when renewals fail.
//!
//! The elector keeps a [`Session`] for its election Lease, and placement keeps one for the node's member Lease. The
//! caller decides what to write and interprets what it reads. The session applies the rules that make serving safe:
//!
//! - A confirmed write grants an *entitlement*, which counts from just before the write was sent.
//! - A write with an unknown outcome grants nothing, but the successors that it names may act on it.
//! - A write may name a *group* of successors, which take over if the owner's heartbeats stop. The owner is *fenced*,
//!   and its entitlement void, while they may do so.
//! - *Holdover* extends ownership beyond the entitlement while the lease store is down, but only if no successor could
//!   go unnoticed.
//! - After a false alarm, owners ask for longer promises or name no successors for a while (`flap_damping`).
//! - An owner that may have been replaced during an outage is *absent*, and serves nothing until it knows.
//!
//! The caller reports each write in three steps:
//!
//! 1. [`Session::sending_write`] before it is sent. The owner depends on the named successors from then on.
//! 2. [`Session::confirm`] once it is known to be stored.
//! 3. [`Session::renew`] if it holds the Lease. Only this step grants an entitlement.
//!
//! Both callers also share the rules for the fence, the end of a handover and the instance identity.
//!
//! The session performs no I/O and reads no clock.

mod absence;
mod fence;
mod flap_damping;
mod holdover;
mod instance;

use std::sync::Arc;
use std::time::Duration;

use crate::liveness::{AnnounceMode, Contact, Evidence, Group, Guard, Holdover, Interest, Protection, StoreHealth};
use vipcast_base::time::Instant;
use vipcast_base::vip::{FenceAttributes, Rank, RoleGrant, Tenure, WITHDRAW_LEAD};
use vipcast_settings::LeaseConfig;

use absence::AbsenceTracker;
pub use fence::Fences;
#[cfg(test)]
pub(crate) use fence::MedFence;
pub(crate) use fence::standby_prepend;
pub(crate) use fence::{BACKUP_PREPEND, REST_DELAY, SPREAD_TIME};
pub use fence::{STALE_ROUTE_LIFETIME, configured_standby_prepend};
pub(crate) use flap_damping::PatienceNotice;
use flap_damping::{FlapDamping, Heartbeats, RouteDamping, Stake};
pub(crate) use instance::{Relation, is_same_holder, is_same_host};

/// The number of requests per retry period while the lease store fails.
const RETRIES_PER_PERIOD: u32 = 4;
/// The fewest retry periods that an owner gets to renew after an outage of the lease store.
const MIN_RECOVERY_PERIODS: u32 = 2;
/// How long routers may need to select the successor's route.
const ROUTE_SELECTION_TIME: Duration = Duration::from_millis(500);

/// In which announce modes an owner keeps serving while the lease store is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum HoldoverPolicy {
    Off,
    /// Only with ARP alone, which reveals a successor. Elections use this: their followers send no requests while the
    /// leader renews, so they cannot confirm an outage in time.
    ArpOnly,
    /// Also with routes, while the other nodes confirm the outage. Placement uses this: each member writes a Lease of
    /// its own, and so knows whether the store works.
    AnyMode,
}

/// What the grant for a set of addresses depends on, apart from the session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Announcement {
    /// Whether the addresses are served for the first time, are settled on this node, or are being handed over.
    pub(crate) tenure: Tenure,
    /// The route's attributes once the Lease no longer protects the owner.
    pub(crate) holdover: FenceAttributes,
    /// When the announcement ends, even if the session lasts longer.
    pub(crate) limit: Option<Instant>,
}

impl Announcement {
    /// The grant until `until`, or until the announcement's own limit.
    fn grant(&self, until: Instant, tenure: Tenure, rank: Rank) -> RoleGrant {
        let until = self.limit.map_or(until, |limit| limit.min(until));
        RoleGrant::Own { until, tenure, rank }
    }

    /// The grant with the term's own preference.
    fn regular_grant(&self, until: Instant) -> RoleGrant {
        self.grant(until, self.tenure, Rank::Term)
    }
}

/// The ownership that this process derives from its writes to one Lease.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Session {
    config: LeaseConfig,
    mode: AnnounceMode,
    policy: HoldoverPolicy,
    /// The end of the entitlement from the last renewal.
    until: Option<Instant>,
    /// Chooses the successors, and decides from their acknowledgements whether the owner is fenced.
    guard: Guard,
    /// Makes early takeover slower, or suspends it, after a false alarm.
    flap_damping: FlapDamping,
    /// Whether any address depends on the Lease.
    has_addresses: bool,
    /// Whether requests to the lease store currently succeed.
    store: StoreHealth,
    /// How far the ownership has been extended beyond the entitlement.
    holdover: Holdover,
    /// Tracks whether a successor has taken over during an outage. `None` if only a write to the lease store can
    /// replace the owner.
    absence_tracker: Option<AbsenceTracker>,
}

// Requests and their outcomes.
impl Session {
    pub(crate) fn new(config: LeaseConfig, mode: AnnounceMode, policy: HoldoverPolicy) -> Self {
        // During an outage, a successor takes over only placed Service addresses that are announced by ARP alone.
        let is_replaceable = policy == HoldoverPolicy::AnyMode && mode == AnnounceMode::Arp;
        Self {
            flap_damping: FlapDamping::new(config.duration),
            config,
            mode,
            policy,
            until: None,
            guard: Guard::new(mode),
            has_addresses: true,
            store: StoreHealth::default(),
            holdover: Holdover::default(),
            absence_tracker: if is_replaceable { Some(AbsenceTracker::default()) } else { None },
        }
    }

    /// Records a read that is about to be sent.
    pub(crate) fn sending_read(&mut self, now: Instant) {
        self.store.sending(now);
    }

    /// Records a write that is about to be sent. It may be stored even if no response arrives, so the owner depends on
    /// the promises of `group` from now on.
    pub(crate) fn sending_write(&mut self, now: Instant, group: Option<Group>) {
        self.store.sending(now);
        if let Some(absence_tracker) = &mut self.absence_tracker
            && let Some(group) = &group
        {
            absence_tracker.record_group(group);
        }
        self.guard.sending(now, group);
    }

    /// Records that the write sent at `sent`, which names `group`, is stored. Returns how long the store was awaited.
    ///
    /// This grants nothing, because the write may have released the Lease. See [`Self::renew`].
    pub(crate) fn confirm(&mut self, now: Instant, sent: Instant, group: Option<Group>) -> Duration {
        if let Some(absence_tracker) = &mut self.absence_tracker {
            absence_tracker.record_write();
        }
        self.guard.confirmed(now, sent, group);
        self.update_flap_damping(now);
        self.store.succeeded(now)
    }

    /// Grants the entitlement of a confirmed write that holds the Lease.
    ///
    /// It counts from `sent`, because other nodes start their timers when they see the write, which is no earlier.
    pub(crate) fn renew(&mut self, now: Instant, sent: Instant) {
        let latency = now.saturating_since(sent);
        let until = sent + self.config.entitlement(latency);
        self.until = Some(until);
        self.holdover.renew(until);
    }

    /// Ends the entitlement and any holdover.
    pub(crate) fn relinquish(&mut self) {
        self.until = None;
        self.forgo_holdover();
    }

    /// Records that the store works, although it has confirmed no write. An owner must not call this for a read: a
    /// store can serve reads while writes fail.
    pub(crate) fn store_answered(&mut self, now: Instant) {
        self.store.succeeded(now);
    }

    /// Forgets this process's writes, because the record of another process has replaced them.
    pub(crate) fn forget_writes(&mut self) {
        self.guard.reset();
        self.end_flap_damping();
    }

    /// How long other nodes get to renew, if this node's wait for the store ends at `now`. Their requests may be as
    /// slow as this node's, and one that is under way can take the renew deadline.
    pub(crate) fn recovery_time(&self, now: Instant) -> Duration {
        let LeaseConfig { renew_deadline, retry_period, .. } = self.config;
        let request_time = self.store.waited(now).min(renew_deadline);
        (request_time + retry_period).max(retry_period * MIN_RECOVERY_PERIODS)
    }

    /// When to repeat a failed request that was sent at `sent`.
    pub(crate) fn retry_at(&self, sent: Instant) -> Instant {
        sent + self.config.retry_period / RETRIES_PER_PERIOD
    }

    /// When to write next, if a renewal is due at `renew_at`. Failing successors move that time.
    pub(crate) fn write_at(&self, renew_at: Instant) -> Instant {
        self.guard.write_at(renew_at)
    }

    pub(crate) const fn store(&self) -> &StoreHealth {
        &self.store
    }
}

// The entitlement.
impl Session {
    /// When the entitlement ends, unless it is renewed. `None` if there is none, or if the owner is fenced or absent.
    pub(crate) const fn until(&self) -> Option<Instant> {
        if self.is_fenced() || self.is_absent() { None } else { self.until }
    }

    pub(crate) fn is_entitled(&self, now: Instant) -> bool {
        self.until().is_some_and(|until| now < until)
    }

    /// Whether the Lease was renewed and not relinquished since. The entitlement may have expired.
    pub(crate) const fn was_renewed(&self) -> bool {
        self.until.is_some()
    }

    /// Whether a successor may be entitled to take over.
    pub(crate) const fn is_fenced(&self) -> bool {
        self.guard.is_fenced()
    }

    /// Lets the entitlement expire now, so that only a renewal can restore it.
    pub(crate) fn expire(&mut self, now: Instant) {
        self.until = self.until.map(|until| until.min(now));
    }

    /// What the owner may announce, in holdover or under the Lease. `None` without an entitlement.
    pub(crate) fn role_grant(&self, now: Instant, announcement: &Announcement) -> Option<RoleGrant> {
        if let Some(grant) = self.holdover_role_grant(now, announcement) {
            return Some(grant);
        }
        Some(announcement.regular_grant(self.until()?))
    }
}

// Heartbeats and successors.
impl Session {
    pub(crate) fn evidence(&self) -> &Evidence {
        self.guard.evidence()
    }

    /// Applies the failure detector's evidence, which may fence the owner.
    pub(crate) fn set_evidence(&mut self, now: Instant, evidence: Arc<Evidence>) {
        self.guard.set_evidence(now, evidence);
        self.update_flap_damping(now);
    }

    /// Records whether any address depends on the Lease. Without one, a fence withdraws nothing.
    pub(crate) const fn set_has_addresses(&mut self, has_addresses: bool) {
        self.has_addresses = has_addresses;
    }

    fn update_flap_damping(&mut self, now: Instant) {
        let has_routes = self.has_addresses && self.mode != AnnounceMode::Arp;
        let heartbeats = if self.is_fenced() {
            Heartbeats::Fenced
        } else if has_routes && self.guard.is_losing_promises() {
            Heartbeats::Unanswered
        } else {
            Heartbeats::Normal
        };
        self.flap_damping.routes.update(now, heartbeats, self.config.duration);

        let stake = match (self.has_addresses, self.is_fenced()) {
            (false, _) => Stake::None,
            (true, false) => Stake::Serving,
            (true, true) => Stake::Muted,
        };
        self.flap_damping.observe(now, self.guard.evidence(), stake);
    }

    /// Records that the evidence allows this process to replace the leader of `group`.
    pub(crate) fn record_alarm(&mut self, group: &Group) {
        if let Some(silence) = self.guard.evidence().silent.get(&group.leader.key) {
            self.flap_damping.record_alarm(&group.leader, silence.since);
        }
    }

    /// The patience to publish in a write that is sent now.
    pub(crate) fn patience_notice(&self, now: Instant) -> Option<PatienceNotice> {
        self.flap_damping.notice(now)
    }

    /// Applies the patience in a record that another process has just written.
    pub(crate) fn adopt_patience(&mut self, now: Instant, notice: PatienceNotice) {
        self.flap_damping.adopt(now, notice);
    }

    /// All Leases of a process share its heartbeats, so one without addresses must not slow them.
    fn patience(&self, now: Instant) -> Option<Duration> {
        if self.has_addresses { self.flap_damping.patience(now) } else { None }
    }

    /// Lets the owner name successors again, because the routes that it has withdrawn belong to another node now.
    pub(crate) const fn end_flap_damping(&mut self) {
        self.flap_damping.routes = RouteDamping::Off;
    }

    /// Sets the processes that could take over, best first.
    pub(crate) fn set_candidates(&mut self, candidates: Vec<Contact>) {
        self.guard.set_candidates(candidates);
    }

    /// The group to name in a write that is sent now.
    pub(crate) fn group(&self, now: Instant) -> Option<Group> {
        if self.flap_damping.routes.forbids_successors() { None } else { self.guard.group(now) }
    }

    /// What an owner needs from the failure detector: heartbeats to its possible successors.
    pub(crate) fn interest(&self, now: Instant) -> Interest {
        Interest { targets: self.guard.targets(), patience: self.patience(now), ..self.follower_interest(now) }
    }

    /// What a process needs that may become an owner: promises that precede the first write with successors.
    pub(crate) fn prospective_interest(&self, now: Instant) -> Interest {
        let mut interest = self.interest(now);
        if !self.guard.has_successors() {
            interest.prospects.append(&mut interest.targets);
        }
        interest
    }

    /// What any process needs: to learn whether an owner that it has found to have failed returns.
    pub(crate) fn follower_interest(&self, now: Instant) -> Interest {
        let prospects = self.flap_damping.suspects(now);
        Interest { prospects, is_store_failing: self.store.is_failing(now), ..Interest::default() }
    }

    /// How the Lease is protected, for the status. `obstacle` is the caller's own reason for naming no successors.
    pub(crate) fn protection(&self, now: Instant, is_holding_over: bool, obstacle: Option<String>) -> Protection {
        let mut protection = Protection { patience: self.patience(now), ..self.guard.protection(is_holding_over) };
        let is_damped = self.flap_damping.routes.forbids_successors();
        let obstacle = if is_damped { Some(flap_damping::REASON.to_owned()) } else { obstacle };
        // The guard gives a reason only if the record names no successors. The caller's is then the real cause.
        if protection.reason.is_some() && obstacle.is_some() {
            protection.reason = obstacle;
            protection.unanswered.clear();
        }
        protection
    }

    /// When [`Self::interest`] or [`Self::extension`] next changes, if [`Self::hold_over`] and
    /// [`Self::update_absence`] are called then.
    pub(crate) fn deadline(&self, now: Instant) -> Option<Instant> {
        let absence_deadlines = self.absence_tracker.iter().flat_map(AbsenceTracker::deadlines);
        let deadlines = absence_deadlines.chain(self.store.fails_at()).chain(self.holdover.deadline(now));
        deadlines.chain(self.holdover_resumes_at()).filter(|at| now < *at).min()
    }
}

/// When the old owner's grant ends at the latest, if the successor's announcement is confirmed at `confirmed_at`.
///
/// In a planned move, the old owner serves until that confirmation, and a little longer. The elector learns of it from
/// its Lease, and placement from the plan.
pub(crate) fn overlap_end(confirmed_at: Instant) -> Instant {
    // The withdrawal starts before the grant ends.
    confirmed_at + ROUTE_SELECTION_TIME + WITHDRAW_LEAD
}

#[cfg(test)]
mod tests;
