//! Gives an owner time to recover from a fault that other nodes share.
//!
//! When a router restarts, all nodes lose their BGP session, and they reconnect in any order. The first one looks
//! healthier than the owner, but moving the addresses to it would gain nothing.
//!
//! Each node therefore reports the impairments from which it has just recovered, as tracked by [`Recoveries`]. When the
//! coordinator compares an owner with another node, it ignores those that they have [`shared`]. Nodes keep this history
//! themselves, because the fault may also keep them from the API, and the coordinator may change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::report::{Impairment, Profile, Report};
use super::roster::{Member, Roster};
use vipcast_base::backoff;
use vipcast_base::time::Instant;

/// How long an owner gets after another node has recovered: the longest BGP reconnection delay, and time to report.
pub(super) const RECOVERY_TIME: Duration = backoff::LONGEST.saturating_add(Duration::from_secs(2));

/// A process that is still disconnected this long after its start has tried to connect, and failed.
const CONNECT_TIME: Duration = Duration::from_secs(2);

/// A node can report a dead path after it works again, by up to five default heartbeat intervals. The lease duration
/// is this many times as long.
const DETECTION_LAG_DIVISOR: u32 = 10;

/// Something that can fail on all nodes at once, and that ends without an operator.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// An impairment, whether it counts already or is only suspected.
    Impaired(Impairment),
    /// The interface with these names has no carrier.
    NoCarrier(Vec<String>),
    /// Cilium's agent does not work either, on a node without kube-proxy.
    NoAgent,
}

impl Fault {
    /// The faults that a node's profile shows.
    pub(crate) fn of_profile(profile: &Profile) -> BTreeSet<Self> {
        let mut faults = BTreeSet::new();
        for &impairment in profile.impairments.union(&profile.suspected) {
            match impairment {
                Impairment::NoProxy | Impairment::NotReady | Impairment::Disconnected => {
                    faults.insert(Self::Impaired(impairment));
                }
                // An operator has caused these, or they concern a single address.
                Impairment::Excluded | Impairment::Drained | Impairment::Leaving | Impairment::Failed => {}
            }
        }
        let has_working_agent = profile.has_only_agent && !profile.suspected.contains(&Impairment::NoProxy);
        if profile.impairments.contains(&Impairment::NoProxy) && !has_working_agent {
            faults.insert(Self::NoAgent);
        }
        for link in profile.links.iter().filter(|link| !link.has_carrier) {
            faults.insert(Self::NoCarrier(link.names.clone()));
        }
        faults
    }

    /// The impairment under which the end of this fault is reported.
    const fn impairment(&self) -> Impairment {
        match self {
            Self::Impaired(impairment) => *impairment,
            Self::NoCarrier(_) => Impairment::Disconnected,
            Self::NoAgent => Impairment::NoProxy,
        }
    }
}

/// The state of the other members when this process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ClusterAtStartup {
    /// They have not been listed yet.
    #[default]
    Unknown,
    /// Nothing showed a shared loss of connectivity.
    Normal,
    /// There was only one, and it was disconnected. That is its own fault if this node connects before `shared_from`.
    SoleMemberDisconnected { shared_from: Instant },
    /// All were disconnected or had just recovered, as during the restart of a router.
    AllDisconnected,
}

/// Tracks the faults from which this node has recently recovered.
///
/// A starting process has faults too, such as the lack of a BGP session. Their end is no recovery: it says nothing
/// about the network, and would shield an owner that has a fault of its own.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recoveries {
    /// The faults that have lasted since startup. `None` until the first update.
    startup_faults: Option<BTreeSet<Fault>>,
    /// The other current faults. The end of one is a recovery.
    later_faults: BTreeSet<Fault>,
    /// Until when each recovery is reported.
    reported_until: BTreeMap<Impairment, Instant>,
    cluster_at_startup: ClusterAtStartup,
}

impl Recoveries {
    /// Applies the first list of the other members, and ignores later ones.
    ///
    /// If they have all lost their connection, this node shares that fault although it has only just started. It must
    /// not get their addresses merely because it connects first.
    pub(crate) fn observe_first_list<'a>(&mut self, now: Instant, others: impl Iterator<Item = &'a Profile>) {
        if self.cluster_at_startup != ClusterAtStartup::Unknown {
            return;
        }

        let others: Vec<&Profile> = others.collect();
        let are_all_disconnected = !others.is_empty() && others.iter().copied().all(was_recently_disconnected);
        if are_all_disconnected && others.len() == 1 {
            self.cluster_at_startup = ClusterAtStartup::SoleMemberDisconnected { shared_from: now + CONNECT_TIME };
        } else if are_all_disconnected {
            self.cluster_at_startup = ClusterAtStartup::AllDisconnected;
            // This node may have connected before it could list the members.
            self.reported_until.insert(Impairment::Disconnected, now + RECOVERY_TIME);
        } else {
            self.cluster_at_startup = ClusterAtStartup::Normal;
        }
    }

    /// Applies this node's profile, and returns the impairments to report as recently ended.
    pub(crate) fn update(&mut self, now: Instant, profile: &Profile) -> BTreeSet<Impairment> {
        self.detect_shared_startup_fault(now);
        let faults = Fault::of_profile(profile);
        for ended in self.later_faults.difference(&faults) {
            self.reported_until.insert(ended.impairment(), now + RECOVERY_TIME);
        }
        self.classify_faults(&faults);

        self.reported_until.retain(|_, until| now < *until);
        self.reported_until.keys().copied().collect()
    }

    /// Makes a lack of connection since startup a later fault, once it has shown that the only other member shares it.
    fn detect_shared_startup_fault(&mut self, now: Instant) {
        let ClusterAtStartup::SoleMemberDisconnected { shared_from } = self.cluster_at_startup else { return };
        if now >= shared_from {
            self.share_startup_disconnection();
        }
    }

    /// Whether this process has had no connection since it started, and takes that for its own fault.
    pub(crate) fn has_startup_disconnection(&self) -> bool {
        self.startup_faults.as_ref().is_some_and(|faults| faults.contains(&Fault::Impaired(Impairment::Disconnected)))
    }

    /// Makes a lack of connection since startup a later fault, so that its end is reported as a recovery.
    pub(crate) fn share_startup_disconnection(&mut self) {
        let Some(startup_faults) = &mut self.startup_faults else { return };
        let fault = Fault::Impaired(Impairment::Disconnected);
        if startup_faults.remove(&fault) {
            self.later_faults.insert(fault);
        }
    }

    /// Divides the current `faults` into those that have lasted since startup, and the later ones.
    fn classify_faults(&mut self, faults: &BTreeSet<Fault>) {
        let startup_faults = self.startup_faults.get_or_insert_with(|| faults.clone());
        // A fault that ends and returns is a later one.
        startup_faults.retain(|fault| faults.contains(fault));
        // So is one that the other members had too, because the start has not caused it.
        if self.cluster_at_startup == ClusterAtStartup::AllDisconnected {
            startup_faults.remove(&Fault::Impaired(Impairment::Disconnected));
        }
        self.later_faults = faults.difference(startup_faults).cloned().collect();
    }

    /// When the result of [`Self::update`] changes by itself.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.reported_until.values().copied().min()
    }
}

/// Whether a member is disconnected, suspects that it is, or has just recovered from that.
pub(super) fn was_recently_disconnected(profile: &Profile) -> bool {
    let lists = [&profile.impairments, &profile.suspected, &profile.recovered];
    lists.iter().any(|impairments| impairments.contains(&Impairment::Disconnected))
}

/// By how much the reports of one dead path can differ in time between nodes.
pub(super) fn detection_lag(report: &Report) -> Duration {
    report.duration() / DETECTION_LAG_DIVISOR
}

/// The impairments of `owner` that are no reason to move an address to `other`, because that node suspects them too,
/// has only just recovered from them, or may be unable to report them.
///
/// `grace_until` is the end of the grace period after the last API outage, if there has been one.
pub(crate) fn shared(
    owner: &Member,
    other: &Member,
    roster: &Roster,
    grace_until: Option<Instant>,
) -> BTreeSet<Impairment> {
    let profile = &other.report.profile;
    let mut impairments = profile.suspected.clone();

    // A fault that began after the other node had recovered is the owner's alone. An API outage delays reports, so
    // their order means nothing until the grace period ends.
    let is_order_reliable = grace_until.is_none_or(|until| owner.failed_at > until);
    let failed_after_recovery = is_order_reliable && owner.failed_at > other.recovered_at;
    if !failed_after_recovery {
        impairments.extend(&profile.recovered);
    }
    if owner.failed_at.saturating_since(other.recovered_at) < detection_lag(&owner.report) {
        impairments.extend(profile.recovered.get(&Impairment::Disconnected));
    }

    // The other node's report predates a fault that all nodes may have.
    if roster.is_path_in_doubt() && !was_recently_disconnected(profile) {
        impairments.insert(Impairment::Disconnected);
    }

    // Announcements fail on an interface without carrier, so the owner's failure to announce has the same cause.
    if impairments.contains(&Impairment::Disconnected) {
        impairments.insert(Impairment::Failed);
    }
    impairments
}
