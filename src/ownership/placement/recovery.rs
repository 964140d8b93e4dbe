//! Gives an owner time to recover from a fault that other nodes share.
//!
//! Each node reports the faults that it suspects and those that it has just recovered from. The coordinator does not
//! hold such a fault against an owner when it compares the owner with that node. Nodes keep this history themselves,
//! because the fault may also keep them from the API, and the coordinator may change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::report::{Impairment, Profile};
use super::roster::Member;
use crate::base::backoff;
use crate::base::time::Instant;

/// How long an owner gets after another node has recovered: the longest BGP reconnection delay, and time to report.
const RECOVERY_TIME: Duration = backoff::LONGEST.saturating_add(Duration::from_secs(2));

/// Something that can fail on all nodes at once, and that ends without an operator.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// An impairment, whether it counts already or is only suspected.
    Impaired(Impairment),
    /// The interface with these names has no carrier.
    NoCarrier(Vec<String>),
}

impl Fault {
    /// The faults of a node.
    pub(crate) fn all(profile: &Profile) -> BTreeSet<Self> {
        let mut faults = BTreeSet::new();
        for &impairment in profile.impairments.union(&profile.suspected) {
            match impairment {
                Impairment::NoProxy | Impairment::NotReady | Impairment::Disconnected => {
                    faults.insert(Self::Impaired(impairment));
                }
                Impairment::Excluded | Impairment::Failed | Impairment::Drained | Impairment::Leaving => {}
            }
        }
        for link in profile.links.iter().filter(|link| !link.has_carrier) {
            faults.insert(Self::NoCarrier(link.names.clone()));
        }
        faults
    }

    const fn impairment(&self) -> Impairment {
        match self {
            Self::Impaired(impairment) => *impairment,
            Self::NoCarrier(_) => Impairment::Disconnected,
        }
    }
}

/// The state of the other members when this node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Start {
    #[default]
    Unknown,
    Ordinary,
    AllDisconnected,
}

/// This node's recent recoveries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recoveries {
    /// The faults that have lasted since startup. A node that starts shares nothing with a running owner.
    initial: Option<BTreeSet<Fault>>,
    /// The other current faults.
    current: BTreeSet<Fault>,
    /// Until when each recovery is reported.
    until: BTreeMap<Impairment, Instant>,
    start: Start,
}

impl Recoveries {
    /// Applies the first list of the other members. If they have all lost their connection, this node shares that fault
    /// although it has only just started, and must not get their addresses merely because it connects first.
    pub(crate) fn join<'a>(&mut self, now: Instant, others: impl Iterator<Item = &'a Profile>) {
        if self.start != Start::Unknown {
            return;
        }
        self.start = Start::Ordinary;

        let others: Vec<&Profile> = others.collect();
        let is_affected = |profile: &&Profile| {
            let reported = [&profile.impairments, &profile.suspected, &profile.recovered];
            reported.iter().any(|impairments| impairments.contains(&Impairment::Disconnected))
        };
        // The fault of a single node is its own.
        if others.len() > 1 && others.iter().all(is_affected) {
            self.start = Start::AllDisconnected;
            self.until.insert(Impairment::Disconnected, now + RECOVERY_TIME);
        }
    }

    /// Applies this node's profile, and returns the impairments that have ended recently.
    pub(crate) fn update(&mut self, now: Instant, profile: &Profile) -> BTreeSet<Impairment> {
        let faults = Fault::all(profile);
        for ended in self.current.difference(&faults) {
            self.until.insert(ended.impairment(), now + RECOVERY_TIME);
        }

        // The end of a fault that has lasted since startup is no recovery, unless `join` found that all nodes share it.
        let initial = self.initial.get_or_insert_with(|| faults.clone());
        initial.retain(|fault| faults.contains(fault));
        if self.start == Start::AllDisconnected {
            initial.remove(&Fault::Impaired(Impairment::Disconnected));
        }
        self.current = &faults - initial;

        self.until.retain(|_, until| now < *until);
        self.until.keys().copied().collect()
    }

    /// When the result of [`Self::update`] changes by itself.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.until.values().copied().min()
    }
}

/// The impairments of `owner` that are no reason to move an address to `other`. Reports that arrived until
/// `unordered_until` may have been delayed by an API outage, so their order means nothing.
pub(crate) fn shared(owner: &Member, other: &Member, unordered_until: Instant) -> BTreeSet<Impairment> {
    let profile = &other.report.profile;
    let mut shared = profile.suspected.clone();
    // A fault that began after the other node had recovered is the owner's alone.
    if owner.failed_at <= other.recovered_at.max(unordered_until) {
        shared.extend(&profile.recovered);
    }
    // Announcements fail on an interface without carrier.
    if shared.contains(&Impairment::Disconnected) {
        shared.insert(Impairment::Failed);
    }
    shared
}
