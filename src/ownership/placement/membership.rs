//! Maintains this node's member Lease, and derives how long the node may serve addresses.
//!
//! A successful write of an active record entitles the node to serve for less than the lease duration, measured from
//! before the write was sent. The coordinator revokes an epoch only after observing no change for the whole duration.
//! If the record names successors, the entitlement also ends with their promises: see [`crate::ownership::liveness`].

use std::time::Duration;

use super::absence::{Absence, Observation};
use super::report::{Epoch, Impairment, MemberState, Profile, Progress, Report, Stored};
use crate::base::time::Instant;
use crate::ownership::election::candidates::{GONE_AFTER, PERIOD};
use crate::ownership::election::elector::Moment;
use crate::ownership::election::is_same_host;
use crate::ownership::election::record::Version;
use crate::ownership::liveness::{Extension, Group, Guard, Holdover, Medium, StoreHealth};
use crate::settings::LeaseConfig;

/// The minimum interval between writes, which batches progress reports.
const MIN_INTERVAL: Duration = Duration::from_millis(20);
/// How long a fenced node only suspects that it is disconnected. The other fenced nodes report within this time.
const SUSPICION_TIME: Duration = Duration::from_millis(500);

/// A request for this node's member Lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    Read,
    /// Replaces `version`, or creates the Lease.
    Write {
        version: Option<Version>,
        report: Box<Report>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Response {
    /// The Lease, if it exists. Its report is `None` if it cannot be parsed.
    Read(Option<Stored<Option<Box<Report>>>>),
    Wrote(Version),
    Failed(RequestFailure),
}

/// Why a request for a placement record failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RequestFailure {
    /// The record has changed or was deleted.
    Conflict,
    /// The API rejects the request, for this reason.
    Denied(String),
    /// No API server responded. A write may have been applied.
    Unavailable(String),
}

/// What this node wants to publish.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReportContent<'a> {
    pub(crate) state: MemberState,
    pub(crate) profile: &'a Profile,
    pub(crate) progress: &'a Progress,
    /// Whether the node has addresses, and so needs successors.
    pub(crate) is_owner: bool,
}

/// What is known about the stored Lease.
#[derive(Clone, Debug, PartialEq, Eq)]
enum StoredLease {
    Nothing,
    /// It can be written at this version, or created. `report` is the last write of this process.
    Writable {
        version: Option<Version>,
        report: Option<Box<Report>>,
    },
    /// Another process with this node's name holds it until `free_at`.
    Taken {
        version: Version,
        free_at: Instant,
        is_same_host: bool,
    },
}

#[derive(Clone, Debug)]
pub(crate) struct Membership {
    config: LeaseConfig,
    node: String,
    instance: String,
    known: StoredLease,
    /// `None` until the first read.
    epoch: Option<Epoch>,
    /// The end of the entitlement in the current epoch.
    until: Option<Instant>,
    /// A previous process on this host may have left addresses that expire at this time.
    inherited_until: Option<Instant>,
    /// The request in flight: when it was sent, and the report if it is a write.
    in_flight: Option<(Instant, Option<Box<Report>>)>,
    /// Since when the API has denied the requests.
    denied_since: Option<Instant>,
    not_before: Instant,
    renew_at: Instant,
    pub(crate) guard: Guard,
    pub(crate) store: StoreHealth,
    holdover: Holdover,
    /// Whether a successor may serve this node's addresses during an API outage.
    is_replaceable: bool,
    /// The last group that this node has named.
    last_group: Option<Group>,
    absence: Option<Absence>,
}

impl Membership {
    pub(crate) fn new(config: LeaseConfig, node: &str, instance: &str, medium: Medium, has_holdover: bool) -> Self {
        let start = Instant::from_boot(Duration::ZERO);
        Self {
            config,
            node: node.to_owned(),
            instance: instance.to_owned(),
            known: StoredLease::Nothing,
            epoch: None,
            until: None,
            inherited_until: None,
            in_flight: None,
            denied_since: None,
            not_before: start,
            renew_at: start,
            guard: Guard::new(medium),
            store: StoreHealth::default(),
            holdover: Holdover::default(),
            is_replaceable: has_holdover && medium == Medium::Arp,
            last_group: None,
            absence: None,
        }
    }

    pub(crate) const fn epoch(&self) -> Option<Epoch> {
        self.epoch
    }

    /// When the entitlement to serve ends, unless it is renewed.
    pub(crate) fn until(&self) -> Option<Instant> {
        self.until.filter(|_| !self.guard.is_fenced() && !self.is_absent())
    }

    /// Extends the ownership if the Lease cannot be renewed.
    pub(crate) fn hold_over(&mut self, now: Instant) {
        self.holdover.extend(now, &self.store);
    }

    /// The ownership in holdover.
    pub(crate) fn extension(&self, now: Instant) -> Option<Extension> {
        if self.is_absent() {
            return None;
        }
        self.holdover.extension(now, &self.guard)
    }

    /// Whether this node serves nothing, because a successor may have taken its addresses.
    pub(crate) const fn is_absent(&self) -> bool {
        self.absence.is_some()
    }

    /// Begins an absence if the node has had to stop serving, and ends it once no successor can have taken over.
    pub(crate) fn update_absence(&mut self, now: Instant, is_reported_replaced: bool) {
        let is_fenced = self.guard.is_fenced();
        let has_stopped = is_fenced && self.holdover.extension(now, &self.guard).is_none();
        if has_stopped {
            self.begin_absence();
        }
        let Some(absence) = &mut self.absence else { return };
        let observation = Observation {
            evidence: self.guard.evidence(),
            is_fenced,
            is_store_failing: self.store.is_failing(now),
            is_reported_replaced,
        };
        if absence.is_over(now, &observation) && !has_stopped {
            self.absence = None;
        }
    }

    fn begin_absence(&mut self) {
        if !self.is_replaceable || self.is_absent() {
            return;
        }
        let Some(group) = &self.last_group else { return };
        let successors = group.successors.iter().map(|successor| successor.key).collect();
        self.absence = Some(Absence::new(successors, self.config.retry_period));
    }

    pub(crate) fn failover_deadline(&self, now: Instant) -> Option<Instant> {
        let of_absence = self.absence.iter().flat_map(Absence::deadlines);
        let deadlines = [self.store.fails_at(), self.holdover.deadline(now)].into_iter().chain(of_absence);
        deadlines.flatten().filter(|at| now < *at).min()
    }

    /// Whether another process on this host holds the Lease, so that bound addresses are not this process's to remove.
    pub(crate) const fn has_local_twin(&self) -> bool {
        matches!(self.known, StoredLease::Taken { is_same_host: true, .. })
    }

    pub(crate) const fn is_taken(&self) -> bool {
        matches!(self.known, StoredLease::Taken { .. })
    }

    /// When the request in flight was sent.
    pub(crate) fn sent_at(&self) -> Option<Instant> {
        self.in_flight.as_ref().map(|(sent, _)| *sent)
    }

    /// Whether the API has only just begun to deny an active member, as a server does for a moment after it starts.
    pub(crate) fn is_denied_briefly(&self, now: Instant) -> bool {
        self.until.is_some() && self.denied_since.is_some_and(|since| now < since + self.config.duration)
    }

    /// The state in the last confirmed write.
    pub(crate) fn stored_state(&self) -> Option<MemberState> {
        match &self.known {
            StoredLease::Writable { report, .. } => report.as_ref().map(|report| report.state),
            StoredLease::Nothing | StoredLease::Taken { .. } => None,
        }
    }

    /// Starts a new epoch, which invalidates all assignments to this node.
    pub(crate) fn renew_epoch(&mut self, at: Moment) {
        let next = self.epoch.map_or(0, |Epoch(last)| last.saturating_add(1));
        self.epoch = Some(Epoch(next.max(u64::try_from(at.wall.0 / 1000).unwrap_or_default())));
    }

    /// The request to send now, if any, and otherwise when to ask again.
    pub(crate) fn poll(&mut self, now: Instant, content: ReportContent<'_>) -> Result<Request, Option<Instant>> {
        if self.in_flight.is_some() {
            return Err(None);
        }
        if now < self.not_before {
            return Err(Some(self.not_before));
        }
        let (StoredLease::Writable { version, report: stored }, Some(epoch)) = (&self.known, self.epoch) else {
            self.in_flight = Some((now, None));
            self.store.sending(now);
            return Ok(Request::Read);
        };
        let is_inheriting = self.inherited_until.is_some_and(|until| now < until);
        let state = if is_inheriting { MemberState::Active } else { content.state };
        let contact = self.guard.evidence().own.clone();
        let is_current = stored.as_ref().is_some_and(|stored| {
            (stored.epoch, stored.state, &stored.profile, &stored.progress, &stored.contact)
                == (epoch, state, content.profile, content.progress, &contact)
        });
        let write_at = self.guard.write_at(self.renew_at);
        // A fenced node whose path is dead stays silent, so that its epoch is revoked and its addresses move at once.
        if (is_current || self.guard.is_fenced()) && now < write_at {
            return Err(Some(write_at));
        }
        let was_connected =
            stored.as_ref().is_none_or(|it| !it.profile.impairments.contains(&Impairment::Disconnected));
        let mut profile = content.profile.clone();
        // Nobody has revoked the epoch, so the other nodes may have lost their path too. Fenced nodes are silent and
        // look healthy, and the first one to report must not lose its addresses to them.
        if self.guard.is_fenced() && was_connected && profile.impairments.remove(&Impairment::Disconnected) {
            profile.suspected.insert(Impairment::Disconnected);
            self.not_before = now + SUSPICION_TIME;
        }
        let group = self.guard.group(now).filter(|_| state == MemberState::Active && content.is_owner);
        self.guard.sending(now, group.clone());
        if group.is_some() {
            self.last_group.clone_from(&group);
        }
        self.store.sending(now);
        let report = Box::new(Report {
            node: self.node.clone(),
            instance: self.instance.clone(),
            epoch,
            state,
            duration_seconds: self.config.duration.as_secs(),
            profile,
            progress: content.progress.clone(),
            contact,
            group,
        });
        // An idle epoch can be revoked as soon as the write is stored.
        self.until = self.until.filter(|_| state == MemberState::Active);
        if state != MemberState::Active {
            self.holdover = Holdover::default();
        }
        self.in_flight = Some((now, Some(report.clone())));
        Ok(Request::Write { version: version.clone(), report })
    }

    pub(crate) fn handle(&mut self, at: Moment, response: Response) {
        let Some((sent, report)) = self.in_flight.take() else { return };
        self.denied_since = match response {
            Response::Failed(RequestFailure::Denied(_)) => self.denied_since.or(Some(at.now)),
            // An account may be allowed to read the Lease but not to write it.
            Response::Read(_) | Response::Failed(RequestFailure::Conflict) => self.denied_since,
            Response::Wrote(_) | Response::Failed(RequestFailure::Unavailable(_)) => None,
        };
        match (response, report) {
            (Response::Read(stored), _) => self.learn(at, stored),
            (Response::Wrote(version), Some(report)) => {
                let is_active = report.state == MemberState::Active;
                if is_active && Some(report.epoch) == self.epoch {
                    let until = sent + self.config.entitlement(at.now.saturating_since(sent));
                    self.until = Some(until);
                    self.holdover.renew(until);
                }
                self.guard.confirmed(at.now, sent, report.group.clone());
                self.store.succeeded(at.now);
                self.renew_at = sent + if is_active { self.config.retry_period } else { PERIOD };
                self.not_before = self.not_before.max(sent + MIN_INTERVAL);
                self.known = StoredLease::Writable { version: Some(version), report: Some(report) };
            }
            (Response::Wrote(_), None) => self.known = StoredLease::Nothing,
            (Response::Failed(failure), _) => {
                self.not_before = match failure {
                    RequestFailure::Conflict => sent + MIN_INTERVAL,
                    RequestFailure::Unavailable(_) => sent + self.config.retry_period / 4,
                    RequestFailure::Denied(_) if self.is_denied_briefly(at.now) => sent + self.config.retry_period / 4,
                    RequestFailure::Denied(_) => sent + self.config.duration,
                };
                if !self.is_taken() {
                    self.known = StoredLease::Nothing;
                }
            }
        }
    }

    /// Applies a consistent read.
    fn learn(&mut self, at: Moment, stored: Option<Stored<Option<Box<Report>>>>) {
        let (version, report) = stored.map_or((None, None), |stored| (Some(stored.version), stored.value));
        let is_first = self.epoch.is_none() && !self.is_taken();
        // The previous process may have been replaced while this one waited for the API.
        if is_first && self.store.is_failing(at.now) {
            self.last_group = report.as_ref().and_then(|report| report.group.clone());
            self.begin_absence();
        }
        match (report.filter(|report| report.state != MemberState::Revoked), &version) {
            (Some(report), _) if report.instance == self.instance => {}
            // A restarted process continues its predecessor's epoch, whose addresses may still be bound on this host.
            (Some(report), _) if is_first && is_same_host(&report.instance, &self.instance) => {
                self.epoch = Some(report.epoch);
                self.inherited_until = (report.state == MemberState::Active).then(|| at.now + self.config.duration);
            }
            (Some(report), Some(version)) if !is_first || report.state == MemberState::Active => {
                let free_at = match &self.known {
                    StoredLease::Taken { version: known, free_at, .. } if known == version => *free_at,
                    _ if report.state == MemberState::Active => {
                        at.now + report.duration().min(Duration::from_secs(3600))
                    }
                    _ => at.now + GONE_AFTER,
                };
                if at.now < free_at {
                    let is_same_host = is_same_host(&report.instance, &self.instance);
                    self.known = StoredLease::Taken { version: version.clone(), free_at, is_same_host };
                    self.holdover = Holdover::default();
                    self.store.succeeded(at.now);
                    (self.until, self.not_before) = (None, free_at.min(at.now + self.config.retry_period));
                    return;
                }
                self.renew_epoch(at);
            }
            _ => self.renew_epoch(at),
        }
        self.known = StoredLease::Writable { version, report: None };
    }
}
