//! Writes this node's candidate Lease and keeps the shipped directory of the others, as `election::Candidacy` does.

use std::rc::Rc;
use std::time::Duration;

use rand::RngExt as _;

use super::settings::{Settings, node_name};
use super::{Caller, Context, Identity, Output};
use crate::api::{Content, Lease, LeaseName, Purpose, Request, Response, WatchEvent};
use crate::world::earliest;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Condition, Peering};
use vipcast_ownership_core::election::candidates::CandidateRecord;
use vipcast_ownership_core::election::directory::{CandidateReport, Directory, WithdrawnTerms};
use vipcast_ownership_core::election::own_candidate::{PERIOD_JITTER, next_write_at};
use vipcast_ownership_core::election::record::{MicroTime, Version};
use vipcast_ownership_core::election::{Candidate, OtherCandidates};
use vipcast_ownership_core::liveness::Contact;
use vipcast_settings::Priority;

/// The content of a candidate Lease: a node's health, and where it receives heartbeats.
#[derive(Clone, Debug)]
pub(crate) struct CandidateLease {
    candidate: Candidate,
    pub(crate) condition: Condition,
    contact: Option<Contact>,
    peering: Option<Peering>,
    withdrawn: WithdrawnTerms,
    renewed: MicroTime,
}

/// The request in flight for this node's candidate Lease, if any.
#[derive(Clone)]
enum WriterState {
    /// `version` is that of the last write, if it succeeded.
    Idle {
        renew_at: Instant,
        version: Option<Version>,
    },
    Reading,
    Writing,
}

/// This node's candidacy in one election, and its view of the other candidates.
#[derive(Clone)]
pub(super) struct Candidacy {
    purpose: Purpose,
    name: LeaseName,
    retry_period: Duration,
    /// What the last write published, or was meant to.
    own_lease: CandidateLease,
    writer: WriterState,
    /// The withdrawal that the next write confirms.
    pub(super) withdrawn: WithdrawnTerms,
    pub(super) directory: Directory,
    pub(super) others: OtherCandidates,
    /// Whether the watch has delivered an event since the last poll.
    is_changed: bool,
    pub(super) deadline: Option<Instant>,
}

impl Candidacy {
    pub(super) fn new(now: Instant, identity: Identity, purpose: Purpose, settings: &Settings) -> Self {
        let candidate = Candidate { node: node_name(identity.node), instance: identity.instance(purpose) };
        Self {
            purpose,
            name: LeaseName::Candidate(purpose, identity.node),
            retry_period: settings.lease(purpose).retry_period,
            withdrawn: WithdrawnTerms::new(),
            directory: Directory::new(now, &candidate.node),
            own_lease: CandidateLease {
                candidate,
                condition: Condition::default(),
                contact: None,
                peering: settings.peering(identity.node),
                withdrawn: WithdrawnTerms::new(),
                renewed: MicroTime(0),
            },
            writer: WriterState::Idle { renew_at: now, version: None },
            others: OtherCandidates::default(),
            is_changed: false,
            deadline: Some(now),
        }
    }

    pub(super) fn handle_watch_event(&mut self, now: Instant, event: &WatchEvent) {
        match event {
            WatchEvent::List { version, leases } => {
                self.directory.replace(now, version, leases.iter().map(candidate_report).collect());
            }
            WatchEvent::Changed(lease) => self.directory.set(now, candidate_report(lease)),
            WatchEvent::Deleted { name, .. } => {
                let LeaseName::Candidate(_, node) = name else { panic!("{name:?} is no candidate Lease") };
                self.directory.remove(&node_name(*node));
            }
        }
        self.is_changed = true;
        self.deadline = Some(now);
    }

    pub(super) fn handle_response(&mut self, context: &mut Context<'_>, response: Response) {
        let version = response.map(|lease| lease.map(|lease| lease.version));
        match (&self.writer, version) {
            (WriterState::Reading, Ok(version)) => self.write(context, version),
            (_, result) => {
                let jitter = context.random.random_range(PERIOD_JITTER);
                let renew_at = next_write_at(context.now, result.is_ok(), self.retry_period, jitter);
                self.writer = WriterState::Idle { renew_at, version: result.unwrap_or_default() };
            }
        }
        self.deadline = Some(context.now);
    }

    fn write(&mut self, context: &mut Context<'_>, version: Option<Version>) {
        self.own_lease.renewed = context.moment().wall;
        let content = Rc::new(Content::Candidate(self.own_lease.clone()));
        let request = Request::Put { name: self.name, version, content };
        context.outputs.push(Output::Request(Caller::Candidacy(self.purpose), request));
        self.writer = WriterState::Writing;
    }

    /// Writes the Lease if it is due or outdated. Returns whether the other candidates have changed.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, condition: &Condition, contact: Option<&Contact>) -> bool {
        let is_outdated = self.own_lease.condition != *condition || self.own_lease.contact.as_ref() != contact;
        let has_confirmation = !self.withdrawn.is_empty() && self.withdrawn != self.own_lease.withdrawn;
        if let WriterState::Idle { renew_at, version } = &self.writer
            && (is_outdated || has_confirmation || context.now >= *renew_at)
        {
            self.own_lease.condition = condition.clone();
            self.own_lease.contact = contact.cloned();
            self.own_lease.withdrawn.clone_from(&self.withdrawn);
            if version.is_some() {
                self.write(context, version.clone());
            } else {
                context.outputs.push(Output::Request(Caller::Candidacy(self.purpose), Request::Get(self.name)));
                self.writer = WriterState::Reading;
            }
        }

        let write_at = match self.writer {
            WriterState::Idle { renew_at, .. } => Some(renew_at),
            WriterState::Reading | WriterState::Writing => None,
        };
        self.deadline = earliest(write_at, self.directory.table().next_deadline(context.now));

        let others = self.directory.others(context.now);
        let is_changed = std::mem::take(&mut self.is_changed) || others != self.others;
        self.others = others;
        is_changed
    }
}

fn candidate_report(lease: &Lease) -> CandidateReport {
    let Content::Candidate(content) = &*lease.content else { panic!("{lease:?} is no candidate Lease") };
    let record = CandidateRecord {
        candidate: content.candidate.clone(),
        health: content.condition.health,
        impairment: content.condition.impairment,
        reason: content.condition.reason.clone(),
        established_sessions: content.condition.established_sessions,
        page: None,
        renewed: Some(content.renewed),
        version: lease.version.clone(),
    };
    let contact = content.contact.clone();
    CandidateReport {
        record,
        contact,
        peering: content.peering.clone(),
        withdrawn: content.withdrawn.clone(),
        priority: Priority::default(),
        settings: None,
    }
}
