//! The leader election state machine. Pure: it takes observations, responses and `now`, and returns requests and the
//! next deadline.
//!
//! - The leader may announce for a limited time, its *entitlement*, measured from just *before* the last successful
//!   write was sent ([`LeaseConfig::entitlement`]).
//! - A candidate claims a lease only if it was released, or if its spec has not changed for the longer of the stored
//!   and the configured duration on the local clock. Every write is a compare-and-swap on the resourceVersion.
//! - At most one request is in flight. A write without a response is remembered: if its record appears later, the write
//!   succeeded and counts from its send time.
//! - A conflicting record ends the leadership. A watch event that may be stale is first confirmed by a read.
//! - A leader that shuts down or becomes unhealthy offers the lease to a healthy candidate (`handover`), and keeps
//!   announcing until the successor has advertised its routes.
//! - A leader that has named successors in the record stops serving when they no longer acknowledge its heartbeats.
//!   They may then claim the lease before it expires (`failover`).
//! - Processes on one host that serve different VIPs are *siblings*, and hold the lease together.
//! - A healthy leader offers the lease to a candidate with a higher priority that asks for fail-back.
//! - An unhealthy leader that knows no other vipcast withdraws and releases the lease.
//!
//! Two different things are called a fence. The *route fence* ([`Fence`]) makes routers prefer a new
//! leader's routes. A leader is *fenced* while its successors may take over.
//!
//! Every input is processed in three steps: [`Elector::apply_elapsed_time`], the input itself (`responses`), and
//! [`Elector::advance`], which queues the next request (`requests`). A [`Situation`] is a single input.
//!
//! The elector does no I/O and reads no clock. After losing the lease it campaigns again. Early or repeated calls have
//! no effect.

mod damping;
mod draft;
mod failover;
mod handover;
mod requests;
mod responses;
mod tracker;
mod types;
mod view;

use std::time::Duration;

use self::damping::Damping;
pub(crate) use self::damping::Fault;
use self::draft::Author;
use self::failover::Failover;
use self::handover::{Offers, Overlap, Shutdown};
use self::tracker::RequestTracker;
pub use self::types::{Action, Attempt, ElectorPolicy, Event, Input, Loss, Moment, ReadFailed, Situation, WriteError};
use self::types::{Freshness, Outbox};
use self::view::{Holding, Provenance, View};
use crate::election::Leadership;
use crate::election::fence::Fence;
use crate::election::record::{Record, Version};
use crate::election::transition::Basis;
use crate::liveness::{Interest, Protection};
use crate::session::{HoldoverPolicy, Session};
pub(crate) use vipcast_base::time::DWELL;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Grant, NodeHealth, Tenure};
use vipcast_settings::LeaseConfig;

/// Why a leader names no successors while a sibling serves under the same lease.
const SHARED_REASON: &str = "another process on this node shares the lease";

/// The state machine of one candidate for one lease.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Elector {
    config: LeaseConfig,
    /// This process's fields in the records that it writes.
    author: Author,

    // The Lease, and this node's role.
    /// The last known state of the Lease.
    view: View,
    /// The entitlement, the successors and holdover. It applies only while `view` is [`View::Ours`].
    session: Session,
    /// Whether `BecameHolder` has been reported without a subsequent `Lost`.
    is_leader: bool,
    shutdown: Shutdown,

    // This node and the other candidates.
    pub situation: Situation,
    /// Whether this node has given the lease up during its current fault, for candidates that it cannot see.
    has_yielded: bool,

    // Changes of leader.
    /// The handover offers made so far.
    offers: Offers,
    /// Set while this node keeps announcing after a successor has acquired the lease.
    overlap: Option<Overlap>,
    /// Chooses the attributes of this node's routes.
    fence: Fence,
    /// What a follower knows about the leader, and what its claim waits for.
    failover: Failover,
    /// Delays handovers that would repeat.
    damping: Damping,
    /// When standby routes expire: see [`super::Leadership::Follower`].
    standby_until: Option<Instant>,
    /// Until when a sibling may be serving under the lease.
    sibling_serves_until: Option<Instant>,

    // Requests to the lease store.
    requests: RequestTracker,
    /// Whether the next request must be a consistent read.
    needs_read: bool,
    /// The highest term in any record so far.
    highest_term: u64,
    /// The highest version seen before an etcd restore. API server caches may keep serving such records for a long
    /// time.
    pre_restore_version: Option<Version>,

    outbox: Outbox,
}

impl Elector {
    /// A candidate named `identity` (converted to lower case, as kube-vip does). `instance` is this process's ID.
    pub fn new(config: LeaseConfig, identity: &str, instance: String, fence: Fence, policy: ElectorPolicy) -> Self {
        let holdover = if policy.wants_holdover { HoldoverPolicy::ArpOnly } else { HoldoverPolicy::Off };
        Self {
            author: Author::new(&config, identity, instance),
            session: Session::new(config.clone(), policy.announce_mode, holdover),
            config,
            view: View::Unknown,
            is_leader: false,
            shutdown: Shutdown::Running,
            situation: Situation::default(),
            has_yielded: false,
            offers: Offers::default(),
            overlap: None,
            fence,
            failover: Failover::new(policy.grants_head_start),
            damping: Damping::default(),
            standby_until: None,
            sibling_serves_until: None,
            requests: RequestTracker::new(),
            needs_read: false,
            highest_term: 0,
            pre_restore_version: None,
            outbox: Outbox::default(),
        }
    }

    /// Processes a watch event or a response.
    pub fn handle(&mut self, at: Moment, input: Input) {
        self.apply_elapsed_time(at.now);
        match input {
            Input::Watched { version, record } => {
                self.apply_stored_state(at.now, Some(version), record, Freshness::MaybeStale)
            }
            Input::Read { attempt, result } => self.handle_read(at.now, attempt, result),
            Input::Written { attempt, result } => self.handle_write(at.now, attempt, result),
        }
        self.advance(at);
    }

    /// Processes the deadlines that have passed at `at`.
    pub fn handle_timeout(&mut self, at: Moment) {
        self.apply_elapsed_time(at.now);
        self.advance(at);
    }

    /// When to call [`Elector::handle_timeout`] next. `None` if only an input can cause progress.
    pub fn next_deadline(&self) -> Option<Instant> {
        [self.leadership_ends_at(), self.advance_at(), self.fence_deadline()].into_iter().flatten().min()
    }

    /// Returns the next queued action.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.outbox.pop()
    }

    /// Replaces the situation, and then acts once. The elector claims nothing before the first call.
    pub fn observe(&mut self, at: Moment, situation: Situation) {
        if situation.others != self.situation.others {
            self.offers.retain(&situation.others);
        }
        self.fence.update(at.now, &situation.routers);
        self.session.set_has_addresses(!situation.is_withdrawn);
        self.session.set_candidates(situation.contacts.clone());
        self.session.set_evidence(at.now, situation.evidence.clone());
        self.situation = situation;

        // The new evidence may have fenced this node.
        self.apply_elapsed_time(at.now);
        self.apply_own_state(at.now);
        self.failover.detect_failed_leader(at.now, &mut self.view, self.session.evidence());
        if self.failover.is_claim_early()
            && let Some(group) = self.failover.group()
        {
            self.session.record_alarm(group);
        }
        self.advance(at);
    }

    /// Applies this node's health and the state of its VIPs.
    fn apply_own_state(&mut self, now: Instant) {
        let Situation { health, fault, announced, is_withdrawn, .. } = self.situation;
        let is_new_fault = self.damping.set_fault(now, fault);
        if health != NodeHealth::Unhealthy {
            self.has_yielded = false;
        }

        let View::Ours(holding) = &mut self.view else { return };
        // A renewal tests whether the store has failed too, even if no offer is due yet.
        if is_new_fault {
            holding.renew_at = holding.renew_at.min(now);
        }
        // A leader that has recovered is no longer a last resort, and yields again after its next failure.
        if health != NodeHealth::Unhealthy {
            holding.is_last_resort = false;
        }
        if announced == Some(holding.term) {
            holding.announced = true;
        }
        if is_withdrawn {
            self.apply_withdrawal(now);
        }
    }

    /// The last observed situation.
    pub const fn situation(&self) -> &Situation {
        &self.situation
    }

    /// What a claim that is sent now rests on, and the record that it replaces. `None` for the stored holder.
    pub(crate) fn claim_basis(&self) -> Option<(Basis, Option<&Record>)> {
        let (record, provenance) = match &self.view {
            View::Ours(_) => return None,
            View::Unknown | View::Absent { .. } => return Some((Basis::Absent, None)),
            View::Theirs { record, provenance, .. } => (record, provenance),
        };
        let basis = match provenance {
            _ if self.is_offered() => Basis::Offered,
            Provenance::RolledBack => Basis::RolledBack,
            _ if record.spec.holder().is_none() => Basis::Released,
            Provenance::Predecessor => Basis::Resumed,
            Provenance::Sibling => Basis::Joined,
            Provenance::Regular if self.failover.is_claim_early() => Basis::Failed,
            Provenance::Regular => Basis::Expired,
        };
        Some((basis, Some(record)))
    }

    /// Whether [`Self::hand_over`] or [`Self::release`] has been called.
    pub(crate) fn is_leaving(&self) -> bool {
        self.shutdown != Shutdown::Running
    }

    /// Whether a shutdown offers the lease.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.shutdown == Shutdown::HandingOver
    }

    pub(crate) const fn fence(&self) -> &Fence {
        &self.fence
    }

    /// The current term, if its leader still has to beat an earlier route of this node.
    pub(crate) fn awaited_withdrawal(&self) -> Option<u64> {
        if self.is_holder() { None } else { self.fence.awaited_withdrawal(&self.author.identity) }
    }

    /// This node's leadership state at `now`.
    pub fn leadership(&self, now: Instant) -> Leadership {
        // During a handover the record names the successor, but this node still announces in its own term.
        if let Some(overlap) = &self.overlap
            && now < overlap.until
        {
            let successor = Some(overlap.to.node.clone());
            let attributes = self.fence.attributes();
            return Leadership::Held { until: overlap.until, term: overlap.term, attributes, successor };
        }

        match &self.view {
            View::Ours(holding) => self.own_leadership(now, holding),
            View::Theirs { record, .. } if !self.is_own_leftover(record) => {
                let holder = self.holder_of(record);
                Leadership::Follower { holder, standby_until: self.standby_until }
            }
            View::Absent { .. } => Leadership::Follower { holder: None, standby_until: self.standby_until },
            // This node's own name is not reported as the holder, because it would mean another process on this node.
            View::Unknown | View::Theirs { .. } => Leadership::UNKNOWN,
        }
    }

    /// The role of the stored holder. It leads only while its entitlement lasts and no release has begun.
    fn own_leadership(&self, now: Instant, holding: &Holding) -> Leadership {
        let is_withdrawing = holding.release_at.is_some() || self.shutdown.has_withdrawn();
        match self.session.until() {
            Some(until) if now < until && !is_withdrawing => {
                Leadership::Held { until, term: holding.term, attributes: self.fence.attributes(), successor: None }
            }
            Some(_) | None => Leadership::UNKNOWN,
        }
    }

    /// Whether the record was left by this node, rather than by a running process with the same name.
    fn is_own_leftover(&self, record: &Record) -> bool {
        !self.outbox.has_duplicate() && record.spec.holder() == Some(&self.author.identity)
    }

    /// When this node must stop announcing, if it is the leader or is completing a handover.
    fn leadership_ends_at(&self) -> Option<Instant> {
        if let Some(overlap) = &self.overlap {
            return Some(overlap.until);
        }
        if self.is_leader && self.is_holder() { self.session.until() } else { None }
    }

    /// Whether the last known record names this process as the holder. Its entitlement may have ended.
    const fn is_holder(&self) -> bool {
        matches!(self.view, View::Ours(_))
    }

    /// How long `record` must stay unchanged before it has expired. Nodes may be configured differently, and the longer
    /// duration is safe for both.
    fn lifetime_of(&self, record: &Record) -> Duration {
        record.spec.duration().unwrap_or_default().max(self.config.duration)
    }

    /// Ends what has expired by `now`. Every input starts with this, so that none acts on an expired entitlement.
    fn apply_elapsed_time(&mut self, now: Instant) {
        self.update_failover(now);
        if self.is_holder() && !self.session.is_entitled(now) {
            self.step_down(Loss::Expired);
        }
        self.expire_overlap(now);
        self.update_fence(now);
    }

    /// Ends the leadership, if any.
    fn step_down(&mut self, loss: Loss) {
        if self.is_leader {
            self.is_leader = false;
            self.outbox.report(Event::Lost(loss));
        }
    }

    /// Ends the entitlement of a leader that is fenced, and extends the ownership of one in holdover.
    fn update_failover(&mut self, now: Instant) {
        if !self.is_holder() {
            self.session.relinquish();
            return;
        }

        // Followers need not publish a candidate Lease, so a leader never knows that it is alone.
        let is_alone = false;
        self.session.hold_over(now, is_alone);
        if self.session.is_fenced() {
            self.session.expire(now);
            self.step_down(Loss::Expired);
        }
    }

    /// Applies the passage of time to the fence, which restores its margin as stale routes disappear.
    fn update_fence(&mut self, now: Instant) {
        if !self.is_holder() {
            return;
        }
        // A holder whose entitlement has lapsed has no route to report on.
        if let Some(notice) = self.fence.handle_timeout(now)
            && self.is_leader
        {
            self.outbox.report(Event::Fence(notice));
        }
    }

    /// The fence's next deadline, while this node holds the lease.
    fn fence_deadline(&self) -> Option<Instant> {
        if self.is_holder() { self.fence.next_deadline() } else { None }
    }
}

/// Early takeover and holdover. The [`Session`] has the leader's rules, and [`Failover`] has a follower's.
///
/// A leader that names successors in its record must stop serving (*fence* itself) once they no longer acknowledge its
/// heartbeats. In *holdover*, a leader keeps serving beyond its entitlement while the lease store is down.
impl Elector {
    /// Which heartbeats this election needs from the failure detector. A follower passes on the leader's group.
    pub(crate) fn interest(&self, now: Instant) -> Interest {
        if self.is_holder() {
            return self.session.interest(now);
        }

        let mut interest = self.session.follower_interest(now);
        if matches!(self.view, View::Theirs { .. }) {
            interest.groups.extend(self.failover.group().cloned());
        }
        interest
    }

    /// Whether the current term began with an early takeover. It is reported once.
    pub fn take_early_takeover(&mut self) -> bool {
        self.failover.take_early_takeover()
    }

    /// The grant of a leader that serves beyond its entitlement.
    pub(crate) fn holdover(&self, now: Instant) -> Option<Grant> {
        let View::Ours(holding) = &self.view else { return None };
        if self.shutdown != Shutdown::Running || holding.release_at.is_some() {
            return None;
        }
        // An address that no node has served yet is not worth keeping, and may belong to another host.
        if holding.record.is_unserved() && !holding.announced {
            return None;
        }

        let tenure = if self.is_ending() { Tenure::Ending } else { Tenure::Settled };
        self.session.holdover_grant(now, tenure, holding.term)
    }

    /// How the lease is protected, for the status. `None` unless the last known record is this process's.
    pub fn protection(&self, now: Instant) -> Option<Protection> {
        if !self.is_holder() {
            return None;
        }
        let is_holding_over = !self.is_leader && self.holdover(now).is_some();
        let obstacle = if self.is_shared(now) { Some(SHARED_REASON.to_owned()) } else { None };
        Some(self.session.protection(now, is_holding_over, obstacle))
    }

    /// When [`Self::interest`] or [`Self::holdover`] next changes, if [`Self::handle_timeout`] is called then.
    pub(crate) fn failover_deadline(&self, now: Instant) -> Option<Instant> {
        self.session.deadline(now)
    }
}

#[cfg(test)]
mod tests;
