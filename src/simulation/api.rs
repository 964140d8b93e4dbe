//! The API server's storage: Leases with compare-and-swap, and a log of their changes for the watches.

use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

use super::process::{CandidateLease, MemberLease};
use vipcast_ownership_core::election::record::{Record, Version};
use vipcast_ownership_core::placement::plan::Plan;

/// What an election is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    ControlPlane,
    Services,
}

/// The name of a Lease. A `usize` is the index of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LeaseName {
    Election(Purpose),
    Candidate(Purpose, usize),
    Member(usize),
    Plan,
}

/// The Leases that one watch covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Selector {
    Election(Purpose),
    Candidates(Purpose),
    /// The plan and all members, as in a cluster of up to 16 nodes.
    Placement,
}

impl Selector {
    pub(super) const ALL: [Self; 5] = [
        Self::Election(Purpose::ControlPlane),
        Self::Election(Purpose::Services),
        Self::Candidates(Purpose::ControlPlane),
        Self::Candidates(Purpose::Services),
        Self::Placement,
    ];
}

impl LeaseName {
    pub(super) const fn selector(self) -> Selector {
        match self {
            Self::Election(purpose) => Selector::Election(purpose),
            Self::Candidate(purpose, _) => Selector::Candidates(purpose),
            Self::Member(_) | Self::Plan => Selector::Placement,
        }
    }
}

/// The content of a Lease. It is stored as a value, because the encodings have their own tests.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a simulated API holds only a few of these")]
pub(super) enum Content {
    Election(Record),
    Candidate(CandidateLease),
    Member(MemberLease),
    Plan(Plan),
}

impl fmt::Display for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Election(record) => {
                write!(f, "held by {:?}, offered to {:?}", record.spec.holder(), record.offered_to())
            }
            Self::Candidate(lease) => write!(f, "{:?}", lease.condition),
            Self::Member(MemberLease { report, .. }) => {
                let successors = report.group.iter().flat_map(|group| &group.successors);
                let successors: Vec<&String> = successors.map(|contact| &contact.node).collect();
                let profile = &report.profile;
                write!(f, "{:?} in {:?}, successors {successors:?}, ", report.state, report.epoch)?;
                write!(
                    f,
                    "{:?}, suspected {:?}, recovered {:?}",
                    profile.impairments, profile.suspected, profile.recovered
                )
            }
            Self::Plan(plan) => write!(f, "revision {}", plan.revision),
        }
    }
}

/// One version of a Lease.
#[derive(Clone, Debug)]
pub(super) struct Lease {
    pub(super) name: LeaseName,
    pub(super) version: Version,
    /// The revision at which the Lease was created.
    pub(super) uid: usize,
    pub(super) content: Rc<Content>,
}

impl PartialEq for Lease {
    fn eq(&self, other: &Self) -> bool {
        self.version == other.version && Rc::ptr_eq(&self.content, &other.content)
    }
}

#[derive(Clone, Debug)]
pub(super) enum Request {
    Get(LeaseName),
    /// Replaces `version`, or creates the Lease.
    Put {
        name: LeaseName,
        version: Option<Version>,
        content: Rc<Content>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ApiError {
    Conflict,
    /// A conflict after an earlier attempt, which may still be applied.
    UncertainConflict,
    Forbidden,
    /// An admission webhook has rejected the write.
    Rejected,
    /// A refused connection or a timeout. A write may still be applied.
    Unavailable,
}

/// The Lease as read or written. `None` if a read finds none.
pub(super) type Response = Result<Option<Lease>, ApiError>;

/// A request to one API server.
#[derive(Clone)]
pub(super) enum Query {
    Lease(Request),
    Readyz,
}

impl fmt::Display for Query {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lease(Request::Get(name)) => write!(f, "read {name:?}"),
            Self::Lease(Request::Put { name, .. }) => write!(f, "write {name:?}"),
            Self::Readyz => f.write_str("/readyz"),
        }
    }
}

/// How a [`Query`] ends, unless its server stays silent.
#[derive(Clone)]
pub(super) enum Answer {
    Lease(Response),
    Ready,
    Unready,
    Refused,
    /// The server has stopped during the request.
    Reset,
}

/// What a watch delivers: first a list, and then each change.
#[derive(Clone, Debug)]
pub(super) enum WatchEvent {
    List { version: Version, leases: Vec<Lease> },
    Changed(Lease),
    Deleted { name: LeaseName, version: Version },
}

impl WatchEvent {
    pub(super) fn leases(&self) -> &[Lease] {
        match self {
            Self::List { leases, .. } => leases,
            Self::Changed(lease) => std::slice::from_ref(lease),
            Self::Deleted { .. } => &[],
        }
    }
}

/// The current Leases and the history of their changes, as etcd keeps them.
#[derive(Clone, Default)]
pub(super) struct Store {
    leases: BTreeMap<LeaseName, Lease>,
    /// The change at index `i` has revision `i + 1`.
    log: Vec<(Selector, WatchEvent)>,
}

impl Store {
    pub(super) const fn revision(&self) -> usize {
        self.log.len()
    }

    pub(super) fn execute(&mut self, request: Request) -> Response {
        let (name, version, content) = match request {
            Request::Get(name) => return Ok(self.get(name)),
            Request::Put { name, version, content } => (name, version, content),
        };

        // An update of a deleted Lease conflicts too, because it names the old UID.
        let stored = self.leases.get(&name);
        if stored.map(|lease| &lease.version) != version.as_ref() {
            return Err(ApiError::Conflict);
        }

        let revision = self.revision() + 1;
        let uid = stored.map_or(revision, |lease| lease.uid);
        let lease = Lease { name, version: Version(revision.to_string()), uid, content };
        self.leases.insert(name, lease.clone());
        self.log.push((name.selector(), WatchEvent::Changed(lease.clone())));
        Ok(Some(lease))
    }

    pub(super) fn get(&self, name: LeaseName) -> Option<Lease> {
        self.leases.get(&name).cloned()
    }

    /// Brings back an old version without a watch event. No revision is reused, because compare-and-swap could not
    /// detect that.
    pub(super) fn restore(&mut self, lease: Lease) {
        self.leases.insert(lease.name, lease);
    }

    pub(super) fn delete(&mut self, name: LeaseName) {
        if self.leases.remove(&name).is_some() {
            let version = Version((self.revision() + 1).to_string());
            self.log.push((name.selector(), WatchEvent::Deleted { name, version }));
        }
    }

    pub(super) fn list(&self, selector: Selector) -> WatchEvent {
        let leases = self.leases.values().filter(|lease| lease.name.selector() == selector).cloned().collect();
        WatchEvent::List { version: Version(self.revision().to_string()), leases }
    }

    /// The changes after revision `from`, up to and including revision `to`.
    pub(super) fn changes(&self, selector: Selector, from: usize, to: usize) -> Vec<WatchEvent> {
        let changes = self.log.get(from..to).unwrap_or_default();
        changes.iter().filter(|(selected_by, _)| *selected_by == selector).map(|(_, event)| event.clone()).collect()
    }
}
