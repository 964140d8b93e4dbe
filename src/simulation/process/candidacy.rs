//! Writes this node's candidate Lease and keeps the shipped table of the others, as `election::Candidacy` does.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use rand::RngExt as _;

use super::settings::node_name;
use super::{Caller, Context, Identity, Output};
use crate::base::time::Instant;
use crate::base::vip::Condition;
use crate::ownership::election::candidates::{CandidateRecord, CandidateTable, PERIOD};
use crate::ownership::election::record::{MicroTime, Version};
use crate::ownership::election::{Candidate, Others};
use crate::ownership::liveness::Contact;
use crate::simulation::api::{Content, Lease, LeaseName, Purpose, Request, Response, WatchEvent};
use crate::simulation::world::earliest;

#[derive(Clone, Debug)]
pub(in crate::simulation) struct CandidateLease {
    pub(super) candidate: Candidate,
    pub(in crate::simulation) condition: Condition,
    pub(super) contact: Option<Contact>,
    renewed: MicroTime,
}

enum Writer {
    /// `version` is that of the last write, if it succeeded.
    Idle {
        due: Instant,
        version: Option<Version>,
    },
    Reading,
    Writing,
}

pub(super) struct Candidacy {
    purpose: Purpose,
    name: LeaseName,
    retry_period: Duration,
    /// What the last write published, or was meant to.
    own: CandidateLease,
    writer: Writer,
    pub(super) table: CandidateTable,
    /// The other nodes' Leases, by node name. They do not expire.
    pub(super) rivals: BTreeMap<String, CandidateLease>,
    pub(super) others: Others,
    is_changed: bool,
    pub(super) deadline: Option<Instant>,
}

impl Candidacy {
    pub(super) fn new(now: Instant, identity: Identity, purpose: Purpose, retry_period: Duration) -> Self {
        let candidate = Candidate { node: node_name(identity.node), instance: identity.instance(purpose) };
        Self {
            purpose,
            name: LeaseName::Candidate(purpose, identity.node),
            retry_period,
            table: CandidateTable::new(now, &candidate.node),
            own: CandidateLease { candidate, condition: Condition::default(), contact: None, renewed: MicroTime(0) },
            writer: Writer::Idle { due: now, version: None },
            rivals: BTreeMap::new(),
            others: Others::default(),
            is_changed: false,
            deadline: Some(now),
        }
    }

    pub(super) fn handle_watch_event(&mut self, now: Instant, event: &WatchEvent) {
        match event {
            WatchEvent::List { version, leases } => {
                self.rivals.clear();
                let notes = leases.iter().map(|lease| self.record(lease)).collect();
                self.table.replace(now, version, notes);
            }
            WatchEvent::Changed(lease) => {
                let note = self.record(lease);
                self.table.set(now, note);
            }
            WatchEvent::Deleted { name, .. } => {
                let LeaseName::Candidate(_, node) = name else { panic!("{name:?} is no candidate Lease") };
                self.rivals.remove(&node_name(*node));
                self.table.remove(&node_name(*node));
            }
        }
        self.is_changed = true;
        self.deadline = Some(now);
    }

    /// Adds the Lease to the rivals, and returns its entry for the table.
    fn record(&mut self, lease: &Lease) -> CandidateRecord {
        let Content::Candidate(content) = &*lease.content else { panic!("{lease:?} is no candidate Lease") };
        if lease.name != self.name {
            self.rivals.insert(content.candidate.node.clone(), content.clone());
        }
        CandidateRecord {
            candidate: content.candidate.clone(),
            fitness: content.condition.fitness,
            reason: content.condition.reason.clone(),
            heard_by: content.condition.heard_by,
            page: None,
            renewed: Some(content.renewed),
            version: lease.version.clone(),
        }
    }

    pub(super) fn handle_response(&mut self, context: &mut Context<'_>, response: Response) {
        let version = response.map(|lease| lease.map(|lease| lease.version));
        match (&self.writer, version) {
            (Writer::Reading, Ok(version)) => self.write(context, version),
            (_, Ok(version)) => {
                let due = context.now + PERIOD.mul_f64(context.random.random_range(0.9..=1.0));
                self.writer = Writer::Idle { due, version };
            }
            (_, Err(_)) => self.writer = Writer::Idle { due: context.now + self.retry_period, version: None },
        }
        self.deadline = Some(context.now);
    }

    fn write(&mut self, context: &mut Context<'_>, version: Option<Version>) {
        self.own.renewed = context.moment().wall;
        let content = Rc::new(Content::Candidate(self.own.clone()));
        let request = Request::Put { name: self.name, version, content };
        context.outputs.push(Output::Request(Caller::Candidacy(self.purpose), request));
        self.writer = Writer::Writing;
    }

    /// Writes the Lease if it is due or outdated. Returns whether the other candidates have changed.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, condition: &Condition, contact: Option<&Contact>) -> bool {
        let is_outdated = self.own.condition != *condition || self.own.contact.as_ref() != contact;
        if let Writer::Idle { due, version } = &self.writer
            && (is_outdated || context.now >= *due)
        {
            self.own.condition = condition.clone();
            self.own.contact = contact.cloned();
            if version.is_some() {
                self.write(context, version.clone());
            } else {
                context.outputs.push(Output::Request(Caller::Candidacy(self.purpose), Request::Get(self.name)));
                self.writer = Writer::Reading;
            }
        }

        let write_at = match self.writer {
            Writer::Idle { due, .. } => Some(due),
            Writer::Reading | Writer::Writing => None,
        };
        self.deadline = earliest(write_at, self.table.next_deadline(context.now));

        let others = self.table.others(context.now);
        let is_changed = std::mem::take(&mut self.is_changed) || others != self.others;
        self.others = others;
        is_changed
    }
}
