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
//! - A leader that has named successors in the record fences itself when their promises end, and they may then claim
//!   the lease before it expires (`early`).
//! - A healthy leader does the same for a candidate with a higher priority that asks for fail-back.
//! - An unhealthy leader that knows no other vipcast withdraws and releases the lease (`yielding`).
//!
//! The elector does no I/O and reads no clock. After losing the lease it campaigns again. Early or repeated calls have
//! no effect.

mod damping;
mod draft;
#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon sends heartbeats"))]
mod early;
mod fencing;
mod handover;
mod others;
mod requests;
mod sharing;
mod standing;
mod types;
mod yielding;

use std::collections::VecDeque;
use std::time::Duration;

use crate::base::time::Instant;
use crate::base::vip::Fitness;
use crate::ownership::election::Others;
use crate::ownership::election::fence::Fence;
use crate::ownership::election::priority::Ranking;
use crate::ownership::election::record::{Record, Version};
use crate::ownership::liveness::Medium;
use crate::ownership::session::{HoldoverPolicy, Relation, Session};
use crate::settings::LeaseConfig;

use damping::Damping;
use draft::{Author, Origin};
use early::Failover;
pub use handover::DWELL;
use handover::{Offers, Parting};
pub use types::{Action, Attempt, Event, Input, Loss, Moment, WriteError};
use types::{Freshness, Holding, Kind, Write};

/// The number of immediate retries after rejected requests before rate limiting starts.
const BURST: u8 = 4;

/// The maximum number of unconfirmed writes to track. Dropping the oldest is safe: at worst the lease is lost.
const OPEN: usize = 64;

/// The last known state of the Lease.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum View {
    /// Nothing yet.
    Unknown,
    /// The Lease does not exist. Its previous holder expires at `free_at`.
    Gone { version: Version, free_at: Instant },
    /// Held by another process, possibly a previous one on this node, or vacant.
    Theirs { record: Record, free_at: Instant, past: Past },
    /// As this process wrote it.
    Ours(Holding),
}

/// Classifies a record that this process does not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Past {
    Plain,
    /// Rolled back by an etcd restore. Any offer in it is invalid.
    WentBack,
    /// Held by a previous process on this node, whose lease this process resumes.
    Predecessor,
    /// A sibling holds it, and this process may join: see [`sharing`].
    Sibling,
}

/// The shutdown phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Leaving {
    No,
    /// Holding the lease until a successor accepts it.
    HandingOver,
    /// The handover succeeded, or no candidate is left.
    HandedOver,
    Asked,
    Done,
}

/// The state machine of one candidate for one lease.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Elector {
    config: LeaseConfig,
    author: Author,
    view: View,
    /// The entitlement, the successors and holdover. It applies only while `view` is [`View::Ours`].
    session: Session,
    /// Whether `BecameHolder` has been reported without a subsequent `Lost`.
    live: bool,
    leaving: Leaving,
    fitness: Fitness,
    /// Whether this node runs no API server for the VIP's clients.
    is_worker: bool,
    others: Others,
    /// The handover offers made so far.
    offers: Offers,
    /// Set while this node keeps announcing after a successor has acquired the lease.
    parting: Option<Parting>,
    fence: Fence,
    failover: Failover,
    damping: Damping,
    /// From when a healthy leader hands over, because the best candidate has more BGP sessions.
    outranked_at: Option<Instant>,
    ranking: Ranking,
    /// When standby routes expire: see [`Leadership::Follower`].
    standby_until: Option<Instant>,
    /// Until when a sibling may be serving under the lease.
    shared_until: Option<Instant>,
    /// Writes that were sent and are not known to have failed.
    open: Vec<Write>,
    flying: Option<(Attempt, Instant)>,
    /// The known version when the request in flight was sent.
    asked_with: Version,
    /// Whether the next request must be a consistent read.
    check: bool,
    not_before: Instant,
    burst: u8,
    highest_term: u64,
    /// The highest version seen before an etcd restore. API server caches may keep serving such records for a long
    /// time.
    ghost: Option<Version>,
    last_attempt: u64,
    last_holder: Option<String>,
    last_twin: Option<Option<String>>,
    warned_of: Option<i32>,
    actions: VecDeque<Action>,
}

impl Elector {
    /// A candidate named `identity` (made lower case, as kube-vip does). `instance` is this process's random id.
    #[must_use]
    pub fn new(config: LeaseConfig, identity: &str, instance: String) -> Self {
        Self {
            author: Author::new(&config, identity, instance),
            session: Session::new(config.clone(), Medium::default(), HoldoverPolicy::Off),
            config,
            view: View::Unknown,
            live: false,
            leaving: Leaving::No,
            fitness: Fitness::Unknown,
            is_worker: false,
            others: Others::default(),
            offers: Offers::default(),
            parting: None,
            fence: Fence::default(),
            failover: Failover::default(),
            damping: Damping::default(),
            outranked_at: None,
            ranking: Ranking::default(),
            standby_until: None,
            shared_until: None,
            open: Vec::new(),
            flying: None,
            asked_with: Version::default(),
            check: false,
            not_before: Instant::from_boot(Duration::ZERO),
            burst: BURST,
            highest_term: 0,
            ghost: None,
            last_attempt: 0,
            last_holder: None,
            last_twin: None,
            warned_of: None,
            actions: VecDeque::new(),
        }
    }

    /// Processes a watch event or a response.
    pub fn handle(&mut self, at: Moment, input: Input) {
        self.expire(at.now);
        match input {
            Input::Seen { version, record } => self.learn(at.now, Some(version), record, Freshness::PerhapsLate),
            Input::Got { attempt, result } => self.got(at.now, attempt, result),
            Input::Wrote { attempt, result } => self.wrote(at.now, attempt, result),
        }
        self.plan(at);
    }

    /// Processes the deadlines that have passed at `at`.
    pub fn handle_timeout(&mut self, at: Moment) {
        self.expire(at.now);
        self.plan(at);
    }

    /// Stops campaigning and announcing, and releases the lease if it is held. Reports [`Event::Released`] when done.
    pub fn release(&mut self, at: Moment) {
        self.expire(at.now);
        if !matches!(self.leaving, Leaving::Asked | Leaving::Done) {
            self.leaving = Leaving::Asked;
            self.parting = None;
            self.end(Loss::Released);
        }
        self.plan(at);
    }

    /// When to call [`Elector::handle_timeout`] next. `None` if only an input can cause progress.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let expiry = match (&self.view, &self.parting) {
            (_, Some(parting)) => Some(parting.until),
            (View::Ours(_), None) if self.live => self.session.until(),
            (View::Unknown | View::Gone { .. } | View::Theirs { .. } | View::Ours(_), None) => None,
        };
        let request = match self.flying {
            Some(_) => None,
            None => self.want().map(|(when, _)| when.max(self.not_before)).into_iter().chain(self.ends_at()).min(),
        };
        expiry.into_iter().chain(request).chain(self.fence_deadline()).min()
    }

    /// Returns the next queued action.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    fn got(&mut self, now: Instant, attempt: Attempt, result: Result<Option<Record>, String>) {
        let Some(sent) = self.landed(attempt) else { return };
        match result {
            Ok(record) => {
                self.note_read(now, sent);
                let version = record.as_ref().map(|record| record.version.clone());
                // A watch event overtook this response, so the older version does not indicate a rollback.
                if version.as_ref().is_some_and(|v| self.is_late(v)) && self.known_version() != self.asked_with {
                    self.check = true;
                    return self.hurry(now, sent);
                }
                self.learn(now, version, record, Freshness::Certain);
            }
            Err(_) => {
                self.check = true;
                self.note_store_failure();
                self.pause(now, sent);
            }
        }
    }

    fn wrote(&mut self, now: Instant, attempt: Attempt, result: Result<Record, WriteError>) {
        let Some(sent) = self.landed(attempt) else { return };
        let write = self.open.iter().find(|write| write.attempt == attempt).cloned();
        match (result, write) {
            // The write succeeded, but a newer version is already known. Read the current one.
            (Ok(record), Some(_)) if self.is_late(&record.version) => self.check = true,
            (Ok(record), Some(write)) => self.settle(now, &write, record),
            (Ok(_), None) => self.check = true,
            (Err(WriteError::Conflict | WriteError::AlreadyExists), _) => {
                self.open.retain(|write| write.attempt != attempt);
                self.check = true;
                self.hurry(now, sent);
            }
            // Only a read can show whether the write was applied.
            (Err(WriteError::Doubled), _) => {
                self.check = true;
                self.hurry(now, sent);
            }
            (Err(WriteError::NotFound), _) => {
                self.open.retain(|write| write.attempt != attempt);
                self.hurry(now, sent);
                self.learn(now, None, None, Freshness::Certain);
            }
            (Err(WriteError::Failed(_)), _) => {
                self.note_store_failure();
                self.pause(now, sent);
            }
        }
    }

    /// Completes the request in flight and returns its send time. Returns `None` for any other attempt.
    fn landed(&mut self, attempt: Attempt) -> Option<Instant> {
        let (flying, sent) = self.flying?;
        if flying != attempt {
            return None;
        }
        self.flying = None;
        Some(sent)
    }

    /// Limits retries after a failure to four per retry period.
    fn pause(&mut self, now: Instant, sent: Instant) {
        self.not_before = now.max(self.session.retry_at(sent));
    }

    /// Retries immediately after a rejection, until the burst allowance is used up.
    fn hurry(&mut self, now: Instant, sent: Instant) {
        match self.burst.checked_sub(1) {
            Some(left) => self.burst = left,
            None => self.pause(now, sent),
        }
    }

    /// Whether `version` is older than the known state. A deleted object's version counts as older than the deletion.
    fn is_late(&self, version: &Version) -> bool {
        match &self.view {
            View::Unknown => false,
            View::Gone { version: known, .. } => version == known || version.is_before(known) == Some(true),
            View::Theirs { record, .. } | View::Ours(Holding { record, .. }) => {
                version.is_before(&record.version) == Some(true)
            }
        }
    }

    fn known_version(&self) -> Version {
        match &self.view {
            View::Unknown => Version::default(),
            View::Gone { version, .. } => version.clone(),
            View::Theirs { record, .. } | View::Ours(Holding { record, .. }) => record.version.clone(),
        }
    }

    /// Applies an observed state of the Lease. `version` is `None` if a consistent read found no object.
    fn learn(&mut self, now: Instant, version: Option<Version>, record: Option<Record>, freshness: Freshness) {
        let late = version.as_ref().is_some_and(|version| self.is_late(version));
        let ghost = version.as_ref().zip(self.ghost.as_ref()).is_some_and(|(v, g)| g.is_before(v) != Some(true));
        if (late || ghost) && freshness == Freshness::PerhapsLate {
            // Only a consistent read can distinguish a stale event from an etcd restore.
            self.check = true;
            return;
        }
        self.check &= freshness != Freshness::Certain;
        if late && !ghost {
            self.ghost = Some(self.known_version());
        }
        if let Some(record) = &record {
            self.highest_term = self.highest_term.max(record.term().unwrap_or(0));
            if let Some(write) = self.open.iter().find(|write| record.is_write(&write.record)).cloned() {
                return self.settle(now, &write, record.clone());
            }
        }
        self.forget_dead_writes(version.as_ref(), record.as_ref(), freshness);
        let version = version.unwrap_or_else(|| self.known_version());
        self.follow_parting(now, record.as_ref());
        if !late && record.as_ref().is_some_and(|record| self.adopt_sibling_renewal(now, record)) {
            return;
        }
        match (&mut self.view, record) {
            (View::Ours(held), Some(record)) if !late && record.spec == held.record.spec => held.record = record,
            (View::Ours(held), record) => {
                let held = held.clone();
                self.lose(now, version, record, late, &held);
            }
            (View::Theirs { record: known, .. }, Some(record)) if !late && record.spec == known.spec => *known = record,
            (View::Unknown | View::Gone { .. } | View::Theirs { .. }, Some(record)) => self.observe(now, record, late),
            (View::Gone { free_at, .. } | View::Theirs { free_at, .. }, None) => {
                self.view = View::Gone { version, free_at: *free_at };
            }
            (View::Unknown, None) => self.view = View::Gone { version, free_at: now },
        }
    }

    /// Drops the unconfirmed writes that a newer, different record has made impossible. During release, any consistent
    /// read drops them.
    fn forget_dead_writes(&mut self, version: Option<&Version>, record: Option<&Record>, freshness: Freshness) {
        let same = match (&self.view, record) {
            (View::Ours(Holding { record: known, .. }) | View::Theirs { record: known, .. }, Some(record)) => {
                known.spec == record.spec
            }
            (View::Gone { .. } | View::Unknown, None) => true,
            (View::Unknown | View::Gone { .. }, Some(_)) | (View::Ours(_) | View::Theirs { .. }, None) => false,
        };
        let newer = version.is_some_and(|version| self.known_version().is_before(version) == Some(true));
        let leaves = matches!(self.leaving, Leaving::Asked | Leaving::Done) && freshness == Freshness::Certain;
        if (newer && !same) || leaves {
            let flying = self.flying.map(|(attempt, _)| attempt);
            self.open.retain(|write| Some(write.attempt) == flying);
        }
    }

    /// Applies a confirmed write.
    fn settle(&mut self, now: Instant, write: &Write, record: Record) {
        let flying = self.flying.map(|(attempt, _)| attempt);
        self.open.retain(|open| Some(open.attempt) == flying);
        self.check = false;
        self.burst = BURST;
        self.not_before = now;
        let was_entitled = self.session.is_entitled(now);
        self.confirm_in_session(now, write);
        let Some(term) = write.kind.term() else {
            self.view = View::Theirs { record, free_at: now, past: Past::Plain };
            return match self.leaving {
                Leaving::Asked | Leaving::Done => self.leave(true),
                Leaving::No | Leaving::HandingOver | Leaving::HandedOver => self.gave_way(),
            };
        };
        // If the watch confirmed this write before the response, keep the state, which may have advanced since.
        if let View::Ours(held) = &mut self.view
            && held.record.is_write(&write.record)
        {
            held.record = record;
            return self.tend_failover(now);
        }
        self.highest_term = self.highest_term.max(term);
        self.last_holder = Some(self.author.identity.clone());
        self.damping.see_holder(now, &self.author.identity);
        self.last_twin = None;
        if let Kind::Renewal { offer: Some(to), .. } = &write.kind {
            self.note_offer(now, to);
        }
        if matches!(write.kind, Kind::Claim { .. }) {
            // The lease may have returned to this node before its handover finished.
            self.end_parting();
        }
        self.fence_by(now, term, &record);
        let held = self.holding(now, write, record, term, was_entitled);
        let gives_way = held.gives_way.is_some();
        self.view = View::Ours(held);
        self.tend_failover(now);
        let is_entitled = self.session.is_entitled(now);
        if !self.live && is_entitled && self.is_candidate_or_holder() && !gives_way {
            self.live = true;
            self.report(Event::BecameHolder { term });
            if let Kind::Claim { origin: Origin::Offer { instance, .. }, .. } = &write.kind {
                self.report(Event::TookOver { from: instance.clone() });
            }
        }
    }

    /// The next deadline for abandoning a handover or for yielding.
    fn ends_at(&self) -> Option<Instant> {
        self.give_up_at().into_iter().chain(self.give_way_at()).min()
    }

    /// The leader state after a successful `write`. `was_entitled` is whether the entitlement lasted until then.
    fn holding(&self, now: Instant, write: &Write, record: Record, term: u64, was_entitled: bool) -> Holding {
        let before = match &self.view {
            View::Ours(held) => Some(held),
            View::Unknown | View::Gone { .. } | View::Theirs { .. } => None,
        };
        let new = Holding {
            record,
            term,
            renew_at: write.sent + self.config.retry_period,
            taken_at: now,
            unbroken_since: now,
            settled_at: now + handover::OVERLAP,
            is_last_resort: false,
            owes_word: false,
            announced: false,
            offer: None,
            gives_way: None,
        };
        match (&write.kind, before) {
            (Kind::Claim { origin, is_last_resort, .. }, _) => Holding {
                owes_word: matches!(origin, Origin::Offer { .. }),
                settled_at: if matches!(origin, Origin::Offer { .. }) { now + damping::SETTLE } else { new.settled_at },
                is_last_resort: *is_last_resort && self.fitness == Fitness::Unfit,
                ..new
            },
            (Kind::Renewal { offer, acknowledges, .. }, Some(held)) => Holding {
                taken_at: held.taken_at,
                unbroken_since: if was_entitled { held.unbroken_since } else { now },
                settled_at: if *acknowledges { held.settled_at.min(new.settled_at) } else { held.settled_at },
                is_last_resort: held.is_last_resort,
                owes_word: held.owes_word && !acknowledges,
                announced: held.announced,
                offer: offer.clone(),
                gives_way: held.gives_way,
                ..new
            },
            (Kind::Renewal { .. } | Kind::Release, _) => new,
        }
    }

    /// Handles a held lease that was overwritten or deleted.
    fn lose(&mut self, now: Instant, version: Version, record: Option<Record>, went_back: bool, held: &Holding) {
        let until = self.session.until().unwrap_or(now);
        let Some(record) = record else {
            self.end(Loss::Deleted);
            // Candidates that saw the deleted record wait for it to expire, so this node waits too.
            self.view = View::Gone { version, free_at: until.max(now) };
            return;
        };
        let named_us = record.spec.holder() == Some(&self.author.identity);
        if went_back && named_us {
            self.end(Loss::WentBack);
            self.view = View::Theirs { record, free_at: until.max(now), past: Past::WentBack };
            return;
        }
        if !went_back && self.part(now, &record, held) {
            return self.observe(now, record, went_back);
        }
        self.end(match record.spec.holder() {
            _ if went_back => Loss::WentBack,
            Some(_) if named_us && self.relation(&record) != Some(Relation::OtherHost) => Loss::Twin,
            Some(_) | None => Loss::Taken { by: self.holder_of(&record) },
        });
        self.observe(now, record, went_back);
    }

    fn expire(&mut self, now: Instant) {
        self.tend_failover(now);
        if matches!(self.view, View::Ours(_)) && !self.session.is_entitled(now) {
            self.end(Loss::Expired);
        }
        self.expire_parting(now);
        self.tend_fence(now);
    }

    fn end(&mut self, loss: Loss) {
        if self.live {
            self.live = false;
            self.report(Event::Lost(loss));
        }
    }

    fn leave(&mut self, given_back: bool) {
        self.leaving = Leaving::Done;
        self.report(Event::Released { given_back });
    }

    fn report(&mut self, event: Event) {
        self.actions.push_back(Action::Report(event));
    }
}

#[cfg(test)]
mod tests;
