//! Maintains this node's member Lease, and derives how long the node may serve addresses.
//!
//! A successful write of an active report *entitles* the node to serve until a deadline, by the rules of [`Session`].
//! The plan assigns addresses to an *epoch*, one uninterrupted membership of the node. The coordinator revokes an epoch
//! after observing no change for the whole lease duration; the node's next write then conflicts, and it starts a new
//! one.
//!
//! A read comes before the first write and after every failed one. The Lease may have been written by this process, by
//! its predecessor on this host, by another process with the same node name, or by a node that has revoked it. That
//! decides whether the epoch continues.
//!
//! The session also *fences* the node, which suspends the entitlement, when its successors stop acknowledging
//! heartbeats. They may then revoke the epoch early.

use std::collections::BTreeMap;
use std::time::Duration;

use super::report::{Epoch, Impairment, LinkReport, MemberState, Profile, Progress, Report};
use super::succession::{Cell, CellReport};
use crate::election::candidates::{self, GONE_AFTER};
use crate::election::elector::Moment;
use crate::election::record::{MicroTime, Version};
use crate::liveness::{AnnounceMode, Extension};
use crate::session::{HoldoverPolicy, Session, is_same_host};
use vipcast_base::message::Message;
use vipcast_base::time::Instant;
use vipcast_settings::LeaseConfig;

/// The minimum interval between writes, which batches progress reports.
const MIN_INTERVAL: Duration = Duration::from_millis(20);
/// For how many heartbeat intervals a fenced node only suspects that it is disconnected. The other nodes report within
/// this time, even if they test their path only after the coordinator has passed the report on to their cell.
const SUSPICION_INTERVALS: u32 = 15;

/// An idle member renews as rarely as a candidate of an election.
const IDLE_RENEWAL_PERIOD: Duration = candidates::PERIOD;
/// Limits the lease duration that another process's report can make this one wait for.
const MAX_FOREIGN_DURATION: Duration = Duration::from_secs(3600);
const MICROS_PER_MILLI: i64 = 1000;

/// When the next request to the API is due.
pub(crate) enum NextRequest<T> {
    Send(T),
    /// Poll again at this time.
    At(Instant),
    /// A request is in flight, or there is nothing to send.
    Idle,
}

impl<T> NextRequest<T> {
    pub(crate) const fn deadline(&self) -> Option<Instant> {
        match self {
            Self::At(at) => Some(*at),
            Self::Send(_) | Self::Idle => None,
        }
    }

    /// The request to send now, if any.
    pub(crate) fn into_due(self) -> Option<T> {
        match self {
            Self::Send(request) => Some(request),
            Self::At(_) | Self::Idle => None,
        }
    }
}

/// A request for this node's member Lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    Read,
    /// Replaces `version`, or creates the Lease.
    Write {
        version: Option<Version>,
        report: Box<Report>,
    },
}

/// The outcome of a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The Lease, if it exists.
    Read(Option<OwnLease>),
    /// The write was stored as this version.
    Wrote(Version),
    Failed(RequestFailure),
}

/// This node's member Lease, as a read returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnLease {
    pub version: Version,
    /// `None` if it cannot be parsed.
    pub report: Option<Box<Report>>,
    pub renewed: Option<MicroTime>,
}

/// Why a request for a placement record failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestFailure {
    /// The record has changed or was deleted.
    Conflict,
    /// The API rejects the request, for this reason.
    Denied(String),
    /// No API server responded. A write may have been applied.
    Unavailable(Message),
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
    /// It has to be read before the next write.
    Unknown,
    /// It can be written at this version, or created. `report` is the last write of this process.
    Writable { version: Option<Version>, report: Option<Box<Report>> },
    /// Another process with this node's name holds it until `free_at`.
    Taken { version: Version, free_at: Instant, is_same_host: bool },
}

/// A request that awaits its response.
#[derive(Clone, Debug)]
struct InFlight {
    /// When the request was sent.
    sent: Instant,
    /// The report that is being written. `None` for a read.
    report: Option<Box<Report>>,
    /// Whether the report is the first to present a lost connection as a mere suspicion.
    begins_suspicion: bool,
}

/// The state machine that reads and writes this node's member Lease, with one request in flight at most.
#[derive(Clone, Debug)]
pub struct Membership {
    config: LeaseConfig,
    node: String,
    /// Identifies this process, and its host.
    instance: String,
    stored: StoredLease,
    /// This node's current epoch. `None` until the first read.
    epoch: Option<Epoch>,
    /// Derives the entitlement from the confirmed writes and from the heartbeats.
    session: Session,
    /// A previous process on this host may have left addresses that expire at this time.
    inherited_until: Option<Instant>,
    /// Whether the previous process's Lease was overdue and still active, which suggests that nobody had the API.
    has_started_in_outage: bool,
    /// What the previous process has last reported about its links.
    previous_link_reports: BTreeMap<String, LinkReport>,
    in_flight: Option<InFlight>,
    /// Since when the API has denied the requests.
    denied_since: Option<Instant>,
    /// No request is sent before this time, which batches writes and paces retries. The first request does not wait.
    earliest_request_at: Instant,
    /// Until when a lost connection is reported as a mere suspicion.
    suspicion_ends_at: Option<Instant>,
    /// When the Lease is written even if nothing has changed.
    renew_at: Instant,
    /// The group of members that this node watches in a large cluster. `None` in a small one.
    cell: Option<CellReport>,
}

impl Membership {
    pub(crate) fn new(
        config: LeaseConfig,
        node: &str,
        instance: &str,
        announce_mode: AnnounceMode,
        has_holdover: bool,
    ) -> Self {
        let boot_time = Instant::from_boot(Duration::ZERO);
        let policy = if has_holdover { HoldoverPolicy::AnyMode } else { HoldoverPolicy::Off };
        Self {
            session: Session::new(config.clone(), announce_mode, policy),
            config,
            node: node.to_owned(),
            instance: instance.to_owned(),
            stored: StoredLease::Unknown,
            epoch: None,
            inherited_until: None,
            has_started_in_outage: false,
            previous_link_reports: BTreeMap::new(),
            in_flight: None,
            denied_since: None,
            earliest_request_at: boot_time,
            suspicion_ends_at: None,
            renew_at: boot_time,
            cell: None,
        }
    }

    pub(crate) const fn epoch(&self) -> Option<Epoch> {
        self.epoch
    }

    pub(crate) fn cell(&self) -> Option<Cell> {
        self.cell.as_ref()?.id
    }

    pub(super) fn set_cell(&mut self, cell: Option<CellReport>) {
        self.cell = cell;
    }

    /// When the entitlement to serve ends, unless it is renewed.
    pub const fn until(&self) -> Option<Instant> {
        self.session.until()
    }

    pub(crate) const fn session(&self) -> &Session {
        &self.session
    }

    pub(crate) const fn session_mut(&mut self) -> &mut Session {
        &mut self.session
    }

    /// The ownership beyond the entitlement, while this node keeps serving through an API outage (holdover).
    pub(crate) fn extension(&self, now: Instant) -> Option<Extension> {
        self.session.extension(now)
    }

    /// Whether another process on this host holds the Lease, so that bound addresses are not this process's to remove.
    pub const fn is_taken_on_this_host(&self) -> bool {
        matches!(self.stored, StoredLease::Taken { is_same_host: true, .. })
    }

    /// Whether another process with this node's name holds the Lease.
    pub const fn is_taken(&self) -> bool {
        matches!(self.stored, StoredLease::Taken { .. })
    }

    pub(super) const fn has_started_in_outage(&self) -> bool {
        self.has_started_in_outage
    }

    pub const fn previous_link_reports(&self) -> &BTreeMap<String, LinkReport> {
        &self.previous_link_reports
    }

    /// When the request in flight was sent.
    pub(crate) fn sent_at(&self) -> Option<Instant> {
        self.in_flight.as_ref().map(|request| request.sent)
    }

    /// Whether the API has only just begun to deny an active member, as a server does for a moment after it starts.
    pub(crate) fn is_denied_briefly(&self, now: Instant) -> bool {
        self.session.was_renewed() && self.is_denial_new(now)
    }

    /// Whether the API has been denying the requests for less than a lease duration.
    pub(super) fn is_denial_new(&self, now: Instant) -> bool {
        self.denied_since.is_some_and(|since| now < since + self.config.duration)
    }

    /// The state in the last confirmed write.
    pub fn stored_state(&self) -> Option<MemberState> {
        match &self.stored {
            StoredLease::Writable { report, .. } => report.as_ref().map(|report| report.state),
            StoredLease::Unknown | StoredLease::Taken { .. } => None,
        }
    }

    /// Starts a new epoch, which invalidates all assignments to this node.
    pub(crate) fn renew_epoch(&mut self, at: Moment) {
        let next_epoch = self.epoch.map_or(0, |Epoch(last)| last.saturating_add(1));
        // The wall clock keeps a process that does not know the last epoch from reusing it.
        let wall_millis = u64::try_from(at.wall.0 / MICROS_PER_MILLI).unwrap_or_default();
        self.epoch = Some(Epoch(next_epoch.max(wall_millis)));
        self.session.end_flap_damping();
    }

    /// The request to send now, if any, and otherwise when to poll again.
    pub(super) fn poll(&mut self, now: Instant, content: ReportContent<'_>) -> NextRequest<Request> {
        self.session.set_has_addresses(content.is_owner);
        if self.in_flight.is_some() {
            return NextRequest::Idle;
        }
        if now < self.earliest_request_at {
            return NextRequest::At(self.earliest_request_at);
        }

        // A write needs the epoch and the stored version, and only a read supplies them.
        let Some(epoch) = self.epoch else { return NextRequest::Send(self.start_read(now)) };
        let StoredLease::Writable { version, report: stored_report } = &self.stored else {
            return NextRequest::Send(self.start_read(now));
        };

        // The epoch must not be revoked while a previous process's addresses may still be bound.
        let is_inheriting = self.inherited_until.is_some_and(|until| now < until);
        let state = if is_inheriting { MemberState::Active } else { content.state };

        let begins_suspicion = self.is_disconnection_tentative(stored_report.as_deref(), content.profile);
        let suspicion_ends_at = self.suspicion_ends_at.filter(|at| now < *at);
        let is_tentative = begins_suspicion || suspicion_ends_at.is_some();
        let tentative_profile = if is_tentative { Some(with_suspected_disconnection(content.profile)) } else { None };
        let content =
            ReportContent { state, profile: tentative_profile.as_ref().unwrap_or(content.profile), ..content };

        let is_stored_report_current = stored_report
            .as_ref()
            .is_some_and(|stored| stored.epoch == epoch && self.is_up_to_date(now, stored, content));
        let write_at = self.session.write_at(self.renew_at);
        // A changed report does not wait for the next renewal. A fenced node whose path is dead stays silent though, so
        // that its epoch is revoked and its addresses move at once.
        let can_wait = is_stored_report_current || self.session.is_fenced();
        if can_wait && now < write_at {
            return NextRequest::At(suspicion_ends_at.map_or(write_at, |at| at.min(write_at)));
        }

        let version = version.clone();
        let report = self.start_write(now, epoch, content, begins_suspicion);
        NextRequest::Send(Request::Write { version, report })
    }

    /// Builds the report to write, and records that it is being sent.
    fn start_write(
        &mut self,
        now: Instant,
        epoch: Epoch,
        content: ReportContent<'_>,
        begins_suspicion: bool,
    ) -> Box<Report> {
        if !content.is_owner {
            self.session.end_flap_damping();
        }
        let report = Box::new(self.build_report(now, epoch, content));
        self.session.sending_write(now, report.group.clone());
        // An idle epoch can be revoked as soon as the write is stored.
        if content.state != MemberState::Active {
            self.session.relinquish();
        }
        self.in_flight = Some(InFlight { sent: now, report: Some(report.clone()), begins_suspicion });
        report
    }

    /// Whether a lost connection in `profile` is first reported as a mere suspicion.
    ///
    /// This node is fenced and nobody has revoked its epoch, so the other nodes may have lost their path too. Fenced
    /// nodes are silent and look healthy, and the first one to report must not lose its addresses to them.
    fn is_disconnection_tentative(&self, stored: Option<&Report>, profile: &Profile) -> bool {
        let is_disconnected = profile.impairments.contains(&Impairment::Disconnected);
        let was_reported = stored.is_some_and(|stored| stored.profile.impairments.contains(&Impairment::Disconnected));
        self.session.is_fenced() && is_disconnected && !was_reported
    }

    fn start_read(&mut self, now: Instant) -> Request {
        self.in_flight = Some(InFlight { sent: now, report: None, begins_suspicion: false });
        self.session.sending_read(now);
        Request::Read
    }

    /// Whether `stored` has everything that must not wait for the next renewal. A change of the successors can wait. So
    /// can the coordinator's requests to change cells, whose writes are costly because every node receives them.
    fn is_up_to_date(&self, now: Instant, stored: &Report, content: ReportContent<'_>) -> bool {
        // Having no cell report differs from having one without a cell: only the latter is assigned a cell.
        let stored_cell = stored.cell.as_ref().map(|cell| cell.id);
        let current_cell = self.cell.as_ref().map(|cell| cell.id);
        // An idle successor may be the only witness of a false alarm, and renews rarely.
        let stored_patience = stored.patience.map(|notice| notice.milliseconds);
        let current_patience = self.session.patience_notice(now).map(|notice| notice.milliseconds);
        let is_patience_due = content.state == MemberState::Idle && current_patience > stored_patience;
        stored.state == content.state
            && !is_patience_due
            && stored.profile == *content.profile
            && stored.progress == *content.progress
            && stored.contact == self.session.evidence().own
            && stored_cell == current_cell
    }

    fn build_report(&self, now: Instant, epoch: Epoch, content: ReportContent<'_>) -> Report {
        let needs_successors = content.state == MemberState::Active && content.is_owner;
        Report {
            node: self.node.clone(),
            instance: self.instance.clone(),
            epoch,
            state: content.state,
            duration_seconds: self.config.duration.as_secs(),
            profile: content.profile.clone(),
            progress: content.progress.clone(),
            contact: self.session.evidence().own.clone(),
            group: if needs_successors { self.session.group(now) } else { None },
            cell: self.cell.clone(),
            patience: self.session.patience_notice(now),
        }
    }

    /// Applies the response to the request in flight.
    pub(crate) fn handle(&mut self, at: Moment, response: Response) {
        let Some(InFlight { sent, report, begins_suspicion }) = self.in_flight.take() else { return };
        self.denied_since = match response {
            Response::Failed(RequestFailure::Denied(_)) => self.denied_since.or(Some(at.now)),
            // An account may be allowed to read the Lease but not to write it.
            Response::Read(_) | Response::Failed(RequestFailure::Conflict) => self.denied_since,
            Response::Wrote(_) | Response::Failed(RequestFailure::Unavailable(_)) => None,
        };

        match (response, report) {
            (Response::Read(stored), _) => self.handle_read(at, stored),
            (Response::Wrote(version), Some(report)) => {
                // The time counts from now, because the fault may have delayed this write and those of the others.
                if begins_suspicion {
                    self.suspicion_ends_at = Some(at.now + self.session.evidence().interval * SUSPICION_INTERVALS);
                }
                self.handle_write(at.now, sent, version, report);
            }
            // A read cannot have this response, so nothing is known about the Lease.
            (Response::Wrote(_), None) => self.stored = StoredLease::Unknown,
            (Response::Failed(failure), _) => self.handle_failure(at.now, sent, &failure),
        }
    }

    /// Applies the confirmation of `report`, which was sent at `sent` and is now stored as `version`.
    fn handle_write(&mut self, now: Instant, sent: Instant, version: Version, report: Box<Report>) {
        self.session.confirm(now, sent, report.group.clone());
        // The epoch may have been renewed while the write was in flight.
        let is_active = report.state == MemberState::Active;
        if is_active && Some(report.epoch) == self.epoch {
            self.session.renew(now, sent);
        }

        let period = if is_active { self.config.retry_period } else { IDLE_RENEWAL_PERIOD };
        self.renew_at = sent + period;
        self.earliest_request_at = self.earliest_request_at.max(sent + MIN_INTERVAL);
        self.stored = StoredLease::Writable { version: Some(version), report: Some(report) };
    }

    fn handle_failure(&mut self, now: Instant, sent: Instant, failure: &RequestFailure) {
        self.earliest_request_at = match failure {
            // The API works, and a read shows who has changed the Lease.
            RequestFailure::Conflict => sent + MIN_INTERVAL,
            RequestFailure::Unavailable(_) => self.session.retry_at(sent),
            RequestFailure::Denied(_) if self.is_denied_briefly(now) => self.session.retry_at(sent),
            // Only an operator can fix the permissions, so retries are rare.
            RequestFailure::Denied(_) => sent + self.config.duration,
        };
        // The stored version is unknown now, so the next request is a read. A taken Lease is read anyway, and must
        // keep its expiry.
        if !self.is_taken() {
            self.stored = StoredLease::Unknown;
        }
    }

    /// Continues from the last report of the previous process on this node.
    fn inherit(&mut self, at: Moment, previous: &Report, renewed: Option<MicroTime>) {
        // A record that is this old and still not revoked suggests an API outage. Its time is this node's own.
        let age_micros = renewed.map_or(0, |renewed| at.wall.0.abs_diff(renewed.0));
        let is_overdue = Duration::from_micros(age_micros) > self.config.renew_deadline;
        self.has_started_in_outage = is_overdue && previous.state == MemberState::Active;

        self.previous_link_reports.clone_from(&previous.profile.link_reports);

        if let Some(group) = &previous.group {
            // Its successors may have taken its addresses, so this process may have to wait before it serves them.
            let was_revoked = previous.state == MemberState::Revoked;
            self.session.inherit_absence(at.now, group, was_revoked || is_overdue);
        }
        // The process stays in its predecessor's cell, because only those members can tell whether they have replaced
        // it.
        if let Some(cell) = previous.cell() {
            self.cell = Some(CellReport { id: Some(cell), ..CellReport::default() });
        }
    }

    /// Applies a consistent read, which decides whether the epoch continues. `stored` is `None` if the Lease does not
    /// exist.
    fn handle_read(&mut self, at: Moment, stored: Option<OwnLease>) {
        let version = stored.as_ref().map(|stored| stored.version.clone());
        let renewed = stored.as_ref().and_then(|stored| stored.renewed);
        let report = stored.and_then(|stored| stored.report);
        let is_first_read = self.epoch.is_none() && !self.is_taken();
        if is_first_read && let Some(previous) = &report {
            self.inherit(at, previous, renewed);
        }

        let unrevoked_report = report.filter(|report| report.state != MemberState::Revoked);
        match unrevoked_report {
            // This process has written the Lease, so its epoch continues.
            Some(report) if report.instance == self.instance => {}
            // A restarted process continues its predecessor's epoch, whose addresses may still be bound on this host.
            Some(report) if is_first_read && is_same_host(&report.instance, &self.instance) => {
                self.epoch = Some(report.epoch);
                let was_active = report.state == MemberState::Active;
                self.inherited_until = if was_active { Some(at.now + self.config.duration) } else { None };
            }
            // Another process has this node's name. A Lease describes one process, so this one waits until it expires.
            Some(report) if !is_first_read || report.state == MemberState::Active => {
                if let Some(version) = &version {
                    let free_at = self.foreign_expiry(at.now, version, &report);
                    if at.now < free_at {
                        self.defer_to(at.now, version, &report, free_at);
                        return;
                    }
                }
                self.renew_epoch(at);
            }
            // The Lease is missing, revoked, or left idle by another host.
            Some(_) | None => self.renew_epoch(at),
        }
        self.stored = StoredLease::Writable { version, report: None };
    }

    /// When the Lease that another process has written expires, counted from when this version was first read.
    fn foreign_expiry(&self, now: Instant, version: &Version, report: &Report) -> Instant {
        if let StoredLease::Taken { version: taken_version, free_at, .. } = &self.stored
            && taken_version == version
        {
            return *free_at;
        }
        match report.state {
            MemberState::Active => now + report.duration().min(MAX_FOREIGN_DURATION),
            MemberState::Idle | MemberState::Revoked => now + GONE_AFTER,
        }
    }

    /// Leaves the Lease to the process that wrote `report`, and keeps reading it until `free_at`.
    fn defer_to(&mut self, now: Instant, version: &Version, report: &Report, free_at: Instant) {
        let is_same_host = is_same_host(&report.instance, &self.instance);
        self.stored = StoredLease::Taken { version: version.clone(), free_at, is_same_host };
        self.session.relinquish();
        self.session.store_answered(now);
        self.earliest_request_at = free_at.min(now + self.config.retry_period);
    }
}

/// The profile with a lost connection, if it has one, as a mere suspicion.
fn with_suspected_disconnection(profile: &Profile) -> Profile {
    let mut profile = profile.clone();
    if profile.impairments.remove(&Impairment::Disconnected) {
        profile.suspected.insert(Impairment::Disconnected);
    }
    profile
}
