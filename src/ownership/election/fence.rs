//! AS path fencing: chooses the prepend count so that routers prefer a new leader over a failed leader's stale route
//! even if they do not compare MED, as between leaves or different ASes. Pure.
//!
//! Each leader advertises a path one *step* shorter than the shortest stale path that a router may still have. The
//! default step is 3, because a route through another leaf and a spine is 2 ASes longer than a direct one. The first
//! leader prepends [`MARGIN`] steps, and later leaders return to that length once all stale routes have expired. The
//! record stores a lower bound on the path length from before a route is advertised until after it is gone, so the
//! bound holds whenever a leader crashes.
//!
//! The caller supplies the *stale bound*: how long routers keep the routes of a failed node.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::time::Instant;
use crate::ownership::election::record::{FenceAnnotations, Record};
use crate::ownership::session::FenceStep;
pub use crate::ownership::session::{DEFAULT_STEP, LONGEST_STEP, MARGIN, standby_prepend};

/// The stale bound for a holder that records none: kube-vip's default hold time, doubled for BIRD.
const FOREIGN_STALE_BOUND: Duration = Duration::from_secs(60);

/// The prepend count of a leader that does not fence. No path is shorter.
const NO_PREPEND: u8 = 0;

/// A fencing event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Notice {
    /// The margin is exhausted: a stale route may have the shortest possible path, so routers may keep using it.
    Exhausted {
        /// The time until the stale routes expire.
        clear_in: Duration,
    },
    /// The previous holder is in another AS, which enables fencing automatically.
    OtherAs {
        /// Its AS.
        theirs: u32,
        /// The local AS.
        ours: u32,
    },
    /// All stale routes have expired, and the full margin is restored.
    Restored,
}

/// One candidate's knowledge of the routes that routers may still have, and the prepend count that it derives for its
/// own term.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Fence {
    /// The local AS. `None` disables the annotations.
    asn: Option<u32>,
    /// The configured step. If `None`, fencing is enabled only when needed.
    step: Option<u8>,
    /// Whether the nodes' AS numbers call for fencing.
    automatic: AutomaticFencing,
    /// How long routers keep this node's routes after it fails, if known.
    stale_bound: Option<Duration>,
    /// For each observed prepend count, when the routes with that count expire.
    stale_routes: BTreeMap<u8, Instant>,
    /// The annotations of the last observed holder.
    last_annotations: Option<FenceAnnotations>,
    /// The term of the last record of another holder.
    last_term: Option<u64>,
    /// This node's latest term. It still applies during a handover, after the successor's record arrives.
    own_term: Option<OwnTerm>,
}

/// The result of comparing this node's AS numbers with the other candidates'. It matters without a configured step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon compares the nodes' ASes"))]
enum AutomaticFencing {
    /// No need has been found. Fencing is enabled only if the previous holder's record calls for it.
    #[default]
    Undecided,
    /// Some router cannot compare this node's MED with that of another candidate.
    Required,
    /// The operator has turned fencing off.
    Disabled,
}

/// The fencing state of a term in which this node leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct OwnTerm {
    term: u64,
    /// The prepend count. `None` if fencing is off.
    prepend: Option<u8>,
    /// When earlier leaders' routes expire. `None` if the full margin already applies.
    stale_until: Option<Instant>,
    /// When the earlier leaders' routes expire, for a term that began without fencing. Fencing cannot start before,
    /// because the longer path would lose to those routes.
    unfenced_until: Instant,
}

impl Fence {
    /// Creates the fence for a node in `asn`. Without a `step`, fencing is enabled only if the previous holder used it
    /// or is in another AS.
    pub(crate) fn new(asn: u32, step: Option<u8>) -> Self {
        Self { asn: Some(asn), step, ..Self::default() }
    }

    /// Creates a fence that never prepends.
    #[cfg(feature = "daemon")]
    pub(crate) fn off(asn: u32) -> Self {
        Self { automatic: AutomaticFencing::Disabled, ..Self::new(asn, None) }
    }

    /// Turns fencing on for good, also in the current term, unless the operator has configured it.
    /// Returns whether that is a change.
    #[cfg(feature = "daemon")]
    pub(crate) fn require(&mut self) -> bool {
        let is_new = self.automatic == AutomaticFencing::Undecided && self.step.is_none();
        if is_new {
            self.automatic = AutomaticFencing::Required;
        }
        is_new
    }

    /// Sets how long routers may keep this node's routes after it fails: the maximum over all sessions so far.
    pub(crate) const fn set_stale_bound(&mut self, stale_bound: Duration) {
        self.stale_bound = Some(stale_bound);
    }

    /// Applies another holder's record. Its routes may persist for its lease duration plus its stale bound.
    pub(crate) fn observe(&mut self, now: Instant, record: &Record) {
        let annotations = valid_annotations(record);

        let was_unfenced = self.last_annotations.is_some_and(|last| last.prepend.is_none());
        let is_same_term = self.last_term.is_some() && self.last_term == record.term();
        if was_unfenced && is_same_term && annotations.prepend.is_some() {
            // The holder has enabled fencing within its term, which has replaced its route without prepends.
            self.stale_routes.remove(&NO_PREPEND);
        }

        let own_bound = self.stale_bound.unwrap_or_default();
        let stale_bound = annotations.stale.unwrap_or_else(|| own_bound.max(FOREIGN_STALE_BOUND));
        let lifetime = record.spec.duration().unwrap_or_default() + stale_bound;
        self.record_stale_route(now, annotations.prepend.unwrap_or(NO_PREPEND), lifetime);
        self.last_annotations = Some(annotations);
        self.last_term = record.term();
    }

    /// The annotations for a claim.
    pub(crate) fn claim_annotations(&self, now: Instant) -> FenceAnnotations {
        let prepend = if self.is_enabled() { Some(self.claim_prepend(now)) } else { None };
        self.annotations(now, prepend, self.stale_routes_expire_at(now))
    }

    /// The annotations for a renewal. They record the shortest path that a router may still have.
    pub(crate) fn renewal_annotations(&self, now: Instant) -> FenceAnnotations {
        let Some(own_term) = self.own_term else { return self.claim_annotations(now) };
        // After the path has grown to the full margin, a router may still have the shorter one.
        let prepend = match (own_term.prepend, self.shortest_prepend(now)) {
            (Some(prepend), Some(shortest)) => Some(prepend.min(shortest)),
            (prepend, _) => prepend,
        };
        self.annotations(now, prepend, own_term.stale_until)
    }

    /// Applies a confirmed write by this node in `term`.
    pub(crate) fn confirm(&mut self, now: Instant, term: u64, record: &Record) -> Vec<Notice> {
        let mut notices = Vec::new();
        if self.own_term.is_none_or(|own_term| own_term.term != term) {
            notices = self.begin_term(now, term, record.fence_annotations().prepend);
        }

        // This node's own route becomes a stale one if it loses the lease, and a later claim must beat it.
        let lifetime = record.spec.duration().unwrap_or_default() + self.stale_bound.unwrap_or_default();
        self.record_stale_route(now, self.prepend(), lifetime);
        self.last_annotations = Some(record.fence_annotations());
        notices
    }

    /// Starts a term whose claim has stored the prepend count `prepend`.
    fn begin_term(&mut self, now: Instant, term: u64, prepend: Option<u8>) -> Vec<Notice> {
        let mut notices = Vec::new();
        // Report if only the predecessor's AS has turned fencing on, because the fence was then off for this failover.
        let is_undecided = self.step.is_none() && self.automatic == AutomaticFencing::Undecided;
        if is_undecided && let Some((theirs, ours)) = self.other_as() {
            notices.push(Notice::OtherAs { theirs, ours });
        }

        // No path can beat a stale route without prepending.
        let stale_until = self.stale_routes_expire_at(now);
        let is_exhausted = prepend == Some(NO_PREPEND) && self.shortest_prepend(now) == Some(NO_PREPEND);
        if is_exhausted && let Some(at) = stale_until {
            notices.push(Notice::Exhausted { clear_in: at.saturating_since(now) });
        }

        // A shortened path returns to the full margin when the stale routes have expired.
        let is_shortened = prepend.is_some_and(|prepend| prepend < self.full_margin());
        self.own_term = Some(OwnTerm {
            term,
            prepend,
            stale_until: if is_shortened { stale_until } else { None },
            unfenced_until: stale_until.unwrap_or(now),
        });
        notices
    }

    /// When a term that began without fencing gets the full margin.
    fn enable_in_term_at(&self) -> Option<Instant> {
        let own_term = self.own_term?;
        let is_pending = self.automatic == AutomaticFencing::Required && own_term.prepend.is_none();
        if is_pending { Some(own_term.unfenced_until) } else { None }
    }

    /// Enables fencing in a term that began without it, once the earlier leaders' routes have expired.
    ///
    /// This node's route without prepends is forgotten at once. If a router misses the update, no successor could beat
    /// that route anyway.
    pub(super) fn enable_in_term(&mut self, now: Instant) {
        if self.enable_in_term_at().is_none_or(|at| now < at) {
            return;
        }
        let full_margin = self.full_margin();
        if let Some(own_term) = &mut self.own_term {
            own_term.prepend = Some(full_margin);
        }
        self.stale_routes.remove(&NO_PREPEND);
    }

    /// Restores the full margin once all stale routes have expired.
    pub(crate) fn handle_timeout(&mut self, now: Instant) -> Option<Notice> {
        let full_margin = self.full_margin();
        let own_term = self.own_term.as_mut()?;
        let stale_until = own_term.stale_until?;
        if now < stale_until {
            return None;
        }

        own_term.prepend = Some(full_margin);
        own_term.stale_until = None;
        Some(Notice::Restored)
    }

    /// When [`Self::handle_timeout`] or [`Self::enable_in_term`] has something to do.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.own_term.and_then(|own_term| own_term.stale_until).or(self.enable_in_term_at())
    }

    /// The prepend count while this node leads.
    pub(crate) fn prepend(&self) -> u8 {
        self.own_term.and_then(|own_term| own_term.prepend).unwrap_or(NO_PREPEND)
    }

    /// The annotations for the count `prepend`, if earlier leaders' routes last until `stale_until`.
    fn annotations(&self, now: Instant, prepend: Option<u8>, stale_until: Option<Instant>) -> FenceAnnotations {
        let Some(asn) = self.asn else { return FenceAnnotations::default() };
        // A successor may never have seen the earlier leaders, so the bound covers their routes too.
        let earlier_routes = stale_until.map(|at| at.saturating_since(now)).unwrap_or_default();
        let stale = self.stale_bound.map(|own_bound| whole_seconds(own_bound.max(earlier_routes)));
        FenceAnnotations { asn: Some(asn), prepend, stale }
    }

    /// Whether fencing is configured, in use, or needed.
    fn is_enabled(&self) -> bool {
        let is_in_use = self.last_annotations.is_some_and(|last| last.prepend.is_some());
        match self.automatic {
            AutomaticFencing::Undecided => self.step.is_some() || is_in_use || self.other_as().is_some(),
            AutomaticFencing::Required => true,
            AutomaticFencing::Disabled => false,
        }
    }

    /// The last holder's AS and the local AS, if they differ.
    fn other_as(&self) -> Option<(u32, u32)> {
        let theirs = self.last_annotations?.asn?;
        let ours = self.asn?;
        (theirs != ours).then_some((theirs, ours))
    }

    /// One step less than the shortest path that a router may still have.
    fn claim_prepend(&self, now: Instant) -> u8 {
        let Some(shortest) = self.shortest_prepend(now) else { return self.full_margin() };
        self.step().shorten(shortest).min(self.full_margin())
    }

    fn step(&self) -> FenceStep {
        FenceStep::new(self.step)
    }

    /// The prepend count while routers have no stale route: [`MARGIN`] steps.
    fn full_margin(&self) -> u8 {
        self.step().full_prepend()
    }

    /// Records that routers may have a route with the prepend count `prepend` for at least `lifetime`.
    fn record_stale_route(&mut self, now: Instant, prepend: u8, lifetime: Duration) {
        self.stale_routes.retain(|_, until| *until > now);
        let until = self.stale_routes.entry(prepend).or_insert(now);
        *until = (*until).max(now + lifetime);
    }

    /// The lowest prepend count that a router may still have.
    fn shortest_prepend(&self, now: Instant) -> Option<u8> {
        // The map is ordered by the count.
        let (prepend, _) = self.stale_routes.iter().find(|(_, until)| **until > now)?;
        Some(*prepend)
    }

    /// When the last route of an earlier leader expires.
    fn stale_routes_expire_at(&self, now: Instant) -> Option<Instant> {
        self.stale_routes.values().copied().filter(|until| *until > now).max()
    }
}

/// The fencing annotations that describe the current or last holder of `record`. Empty if that is not a vipcast.
fn valid_annotations(record: &Record) -> FenceAnnotations {
    // Other clients preserve the annotations, which then describe an earlier holder. A release keeps them valid.
    let is_released_by_vipcast = record.spec.holder().is_none() && record.instance().is_some();
    if record.is_of_vipcast() || is_released_by_vipcast {
        record.fence_annotations()
    } else {
        FenceAnnotations::default()
    }
}

/// Rounds up to whole seconds, within the range of the annotation.
fn whole_seconds(time: Duration) -> Duration {
    let seconds = time.as_secs() + u64::from(time.subsec_nanos() > 0);
    Duration::from_secs(seconds.min(u32::MAX.into()))
}

#[cfg(test)]
mod tests;
