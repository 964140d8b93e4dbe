//! Route fencing: chooses the attributes by which routers prefer a new leader's route to a failed leader's stale one.
//! Pure.
//!
//! The leader sends the worst attributes that beat every route in the [`StaleSet`]. The record lists a route from
//! before it is advertised until it is gone, so the set holds whenever a leader crashes. A route leaves the set:
//!
//! - when its node confirms that the routers no longer have it, or otherwise
//! - after the *stale bound*, which the caller supplies: how long routers keep the routes of a failed node.
//!
//! A node can confirm only while it is *synced*: its routers have just the routes that it currently advertises.

mod stale_set;

use std::time::Duration;

use self::stale_set::{Route, StaleSet, StoredRoutes, whole_seconds};
use super::record::{FenceAnnotations, Record};
use crate::session::{Fences, REST_DELAY, SPREAD_TIME, standby_prepend};
use vipcast_base::time::Instant;
use vipcast_base::vip::{FenceAttributes, Grant};

/// The least stale bound for a holder that records none: kube-vip's default hold time, doubled for BIRD.
const FOREIGN_STALE_BOUND: Duration = Duration::from_secs(60);

/// A fencing event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Notice {
    /// The margin is exhausted: a stale route may have the best possible attributes, so routers may keep using it.
    Exhausted {
        /// The time until the stale routes expire.
        clear_in: Duration,
    },
    /// The previous holder is in another AS, which enables an automatic ORIGIN fence.
    OtherAs {
        /// Its AS.
        theirs: u32,
        /// The local AS.
        ours: u32,
    },
    /// The stale routes are gone, and the route is at rest again.
    Restored,
}

/// One candidate's knowledge of the routes that routers may still have, and the attributes that it derives for its own
/// term.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Fence {
    /// The local AS. `None` disables the annotations.
    asn: Option<u32>,
    fences: Fences,
    /// How long routers keep this node's routes after it fails, if known.
    stale_bound: Option<Duration>,
    /// Since when this node has been synced.
    synced_since: Option<Instant>,
    /// It includes the current holder's route, which becomes stale if that holder fails.
    routes: StaleSet,
    /// The routes of the processes that share the lease with this one. A successor has to beat them too.
    siblings: StaleSet,
    /// The AS of the last observed holder.
    last_asn: Option<u32>,
    /// The highest term in any record so far.
    highest_term: u64,
    /// This node's latest term. It still applies during a handover, after the successor's record arrives.
    own_term: Option<OwnTerm>,
}

/// The fencing state of a term in which this node leads.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct OwnTerm {
    route: Route,
    began_at: Instant,
    /// When the route got its current attributes.
    since: Instant,
    /// Whether the term began with attributes that stale routes have forced, and the route has not settled since.
    is_beating: bool,
}

/// What a node knows about the routers, apart from the Lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Routers {
    /// How long they may keep this node's routes after it fails. `None` keeps the last value.
    pub(crate) stale_bound: Option<Duration>,
    /// Whether they have just the routes that this node currently advertises.
    pub(crate) is_synced: bool,
    /// The nodes that confirm a withdrawal, each with the term before which its routes are gone.
    pub(crate) withdrawals: Vec<(String, u64)>,
    /// Whether a candidate is in another AS, so that they do not compare its MED with this node's.
    pub(crate) needs_origin_fence: bool,
}

/// What a write stores of the fence.
#[derive(Debug, Default)]
pub(crate) struct Stored {
    /// The summary that older releases read.
    pub(crate) annotations: FenceAnnotations,
    routes: Option<StoredRoutes>,
}

impl Stored {
    pub(crate) fn write(self, record: &mut Record) {
        self.annotations.write(&mut record.annotations);
        if let Some(routes) = self.routes {
            routes.write(record);
        }
    }
}

// Settings, and what the node observes.
impl Fence {
    /// Creates the fence for a node in `asn`.
    pub(crate) fn new(asn: u32, fences: Fences) -> Self {
        Self { asn: Some(asn), fences, ..Self::default() }
    }

    /// Applies what the node currently knows about the routers.
    pub(crate) fn update(&mut self, now: Instant, routers: &Routers) {
        self.stale_bound = routers.stale_bound.or(self.stale_bound);
        self.set_synced(now, routers.is_synced);
        for (node, term) in &routers.withdrawals {
            self.record_withdrawal(now, node, *term);
        }
        if routers.needs_origin_fence {
            self.require_origin();
        }
    }

    pub(crate) const fn fences(&self) -> Fences {
        self.fences
    }

    /// Turns an automatic ORIGIN fence on for good, also in the current term. Returns whether that is a change.
    pub(crate) const fn require_origin(&mut self) -> bool {
        self.fences.require_origin()
    }

    /// Sets how long routers may keep this node's routes after it fails: the maximum over all sessions so far.
    #[cfg(test)]
    pub(crate) const fn set_stale_bound(&mut self, stale_bound: Duration) {
        self.stale_bound = Some(stale_bound);
    }

    /// Sets whether this node's routers have just the routes that it currently advertises.
    fn set_synced(&mut self, now: Instant, is_synced: bool) {
        self.synced_since = if is_synced { self.synced_since.or(Some(now)) } else { None };
    }

    /// Applies another node's confirmation that its routers have none of its routes from before `term`.
    fn record_withdrawal(&mut self, now: Instant, node: &str, term: u64) {
        self.routes.limit(now + SPREAD_TIME, |route| route.node == node && route.term < term);
    }

    /// The current term, if the set has an earlier route of `node`, which that node should confirm as withdrawn.
    pub(crate) fn awaited_withdrawal(&self, node: &str) -> Option<u64> {
        let is_awaited = self.routes.iter().any(|(route, _)| route.node == node && route.term < self.highest_term);
        is_awaited.then_some(self.highest_term)
    }

    pub(crate) const fn is_synced(&self) -> bool {
        self.synced_since.is_some()
    }

    /// Applies another holder's record.
    pub(crate) fn observe(&mut self, now: Instant, record: &Record) {
        let annotations = valid_annotations(record);
        let is_rolled_back = record.term().is_some_and(|term| term < self.highest_term);
        self.highest_term = self.highest_term.max(record.term().unwrap_or_default());
        self.last_asn = annotations.asn;
        self.routes.remove_expired(now);

        let holder = self.holder_route(record, annotations);
        let expires_at = now + record.spec.duration().unwrap_or_default();
        let Some(stored) = StoredRoutes::of(record) else {
            let until = expires_at + self.bound_of(&holder, annotations);
            self.routes.insert(holder, until);
            return;
        };
        let holder_until = expires_at + Duration::from_secs(stored.bound_seconds.into());

        // The holder has continued the set, and removed the routes that are gone. A restored record predates some.
        if !is_rolled_back {
            self.routes = StaleSet::default();
        }
        for entry in stored.stale {
            // If the holder fails, it may never have replaced its previous route.
            let is_holders = entry.route.is_same_term(&holder);
            let until = if is_holders { holder_until } else { now + Duration::from_secs(entry.seconds.into()) };
            self.routes.insert(entry.route, until);
        }
        if let Some(attributes) = stored.holder {
            self.routes.insert(Route { attributes, ..holder }, holder_until);
        }
    }

    /// Applies the renewal of a process that shares the lease with this one.
    pub(crate) fn observe_sibling(&mut self, now: Instant, record: &Record) {
        let Some(attributes) = StoredRoutes::of(record).and_then(|stored| stored.holder) else { return };
        let route = Route { attributes, ..self.holder_route(record, record.fence_annotations()) };
        self.siblings.remove_expired(now);
        self.siblings.insert(route, now + record.spec.duration().unwrap_or_default());
    }

    /// The route of the record's current or last holder, if that is kube-vip or a release without the ORIGIN fence.
    fn holder_route(&self, record: &Record, annotations: FenceAnnotations) -> Route {
        let node = record.spec.holder().or(record.author()).unwrap_or_default();
        Route {
            node: node.to_owned(),
            term: record.term().unwrap_or(self.highest_term),
            attributes: FenceAttributes { prepend: annotations.prepend.unwrap_or_default(), ..FenceAttributes::BEST },
        }
    }

    /// How long routers may keep that route. An older release records only the timers of its own sessions.
    fn bound_of(&self, holder: &Route, annotations: FenceAnnotations) -> Duration {
        // A foreign holder that has released the lease has shut down in order, and could never confirm that.
        if holder.node.is_empty() {
            return FOREIGN_STALE_BOUND;
        }
        annotations.stale.unwrap_or(FOREIGN_STALE_BOUND).max(self.stale_bound.unwrap_or_default())
    }
}

// What this node writes.
impl Fence {
    /// What a claim stores.
    pub(crate) fn claim(&self, now: Instant) -> Stored {
        let attributes = self.fences.beating(self.routes.at(now).map(|(route, _)| route.attributes));
        self.stored(now, Some(attributes), None)
    }

    /// What a renewal stores.
    pub(crate) fn renewal(&self, now: Instant) -> Stored {
        match &self.own_term {
            Some(own_term) => self.stored(now, Some(own_term.route.attributes), Some(&own_term.route)),
            None => self.claim(now),
        }
    }

    /// What a release stores after the routers have confirmed the withdrawal.
    pub(crate) fn clean_release(&self, now: Instant) -> Stored {
        let Some(own_term) = &self.own_term else { return self.claim(now) };
        let mut stored = self.renewal(now);
        if let Some(routes) = &mut stored.routes {
            routes.holder = None;
            routes.stale.retain(|entry| entry.route.node != own_term.route.node);
        }
        stored
    }

    /// `own_route` is the entry of the set that `holder` describes.
    fn stored(&self, now: Instant, holder: Option<FenceAttributes>, own_route: Option<&Route>) -> Stored {
        let Some(asn) = self.asn else { return Stored::default() };
        let all_routes = || self.routes.at(now).chain(self.siblings.at(now));
        let stale_routes = || all_routes().filter(|(route, _)| Some(*route) != own_route);

        // An older release knows neither the set nor the earlier leaders, so the summary covers their routes too.
        let counts = stale_routes().map(|(route, _)| route.attributes).chain(holder).map(|route| route.prepend);
        let prepend = self.fences.step.and(counts.min());
        let earlier_routes = self.rivals(now, own_route).map(|(_, until)| until.saturating_since(now)).max();
        let stale = self.stale_bound.map(|own_bound| {
            let bound = own_bound.max(earlier_routes.unwrap_or_default());
            Duration::from_secs(whole_seconds(bound).into())
        });

        Stored {
            annotations: FenceAnnotations { asn: Some(asn), prepend, stale },
            routes: Some(StoredRoutes::new(
                now,
                self.stale_bound.unwrap_or(FOREIGN_STALE_BOUND),
                holder,
                stale_routes(),
            )),
        }
    }

    /// The routes that `own_route` has to beat: all but those that it has replaced in its own term.
    fn rivals<'a>(&'a self, now: Instant, own_route: Option<&'a Route>) -> impl Iterator<Item = (&'a Route, Instant)> {
        self.routes.at(now).filter(move |(route, _)| own_route.is_none_or(|own| !own.is_same_term(route)))
    }
}

// This node's term.
impl Fence {
    /// Applies a confirmed write by this node in `term`.
    pub(crate) fn confirm(&mut self, now: Instant, term: u64, record: &Record) -> Vec<Notice> {
        let mut notices = Vec::new();
        if self.own_term.as_ref().is_none_or(|own_term| own_term.route.term != term) {
            notices = self.begin_term(now, term, record);
        }

        // This node's own route becomes a stale one if it loses the lease, and a later claim must beat it.
        let lifetime = record.spec.duration().unwrap_or_default() + self.stale_bound.unwrap_or_default();
        if let Some(own_term) = &self.own_term {
            self.routes.insert(own_term.route.clone(), now + lifetime);
        }
        self.last_asn = self.asn;
        self.highest_term = self.highest_term.max(term);
        notices
    }

    /// Starts a term with the attributes that its claim has stored.
    fn begin_term(&mut self, now: Instant, term: u64, claim: &Record) -> Vec<Notice> {
        let mut route = Route { term, ..self.holder_route(claim, claim.fence_annotations()) };
        if let Some(attributes) = StoredRoutes::of(claim).and_then(|stored| stored.holder) {
            route.attributes = attributes;
        }

        let mut notices = Vec::new();
        // The nodes have not seen each other's AS numbers, so the fence was off for this failover.
        if let (Some(theirs), Some(ours)) = (self.last_asn, self.asn)
            && theirs != ours
            && self.require_origin()
        {
            notices.push(Notice::OtherAs { theirs, ours });
        }
        if let Some(until) = self.unbeaten_until(now, route.attributes) {
            notices.push(Notice::Exhausted { clear_in: until.saturating_since(now) });
        }

        let is_beating = !self.fences.is_settled(route.attributes);
        self.own_term = Some(OwnTerm { route, began_at: now, since: now, is_beating });
        notices
    }

    /// When the last route expires that a fence is on for, and that `attributes` do not beat.
    fn unbeaten_until(&self, now: Instant, attributes: FenceAttributes) -> Option<Instant> {
        let unbeaten = self.routes.at(now).filter(|(route, _)| self.fences.is_exhausted(attributes, route.attributes));
        unbeaten.filter(|(route, _)| !self.is_superseded(route)).map(|(_, until)| until).max()
    }

    /// Whether the route's leader has since sent it with a worse ORIGIN or MED. That update has most likely arrived.
    fn is_superseded(&self, route: &Route) -> bool {
        self.routes.iter().any(|(later, _)| {
            later.is_same_term(route)
                && later.attributes.prepend == route.attributes.prepend
                && later.attributes > route.attributes
        })
    }

    /// Gives the leader's route the worst attributes that beat the remaining stale routes. Call it only while this node
    /// holds the lease.
    pub(crate) fn handle_timeout(&mut self, now: Instant) -> Option<Notice> {
        let own_route = self.own_term.as_ref()?.route.clone();
        if let Some(at) = self.own_routes_replaced_at().filter(|at| now >= *at) {
            self.routes.limit(at, |route| route.node == own_route.node && *route != own_route);
        }
        self.routes.remove_expired(now);

        // A better route than the recorded one must not be sent, because a successor would not know that it has to beat it.
        let current = own_route.attributes;
        let rivals = self.rivals(now, Some(&own_route)).map(|(route, _)| route.attributes);
        let may_rest = self.rests_at().is_some_and(|at| now >= at);
        let sufficient = if may_rest { self.fences.beating(rivals) } else { self.fences.relaxed(current, rivals) };
        let attributes = sufficient.worse_of(current);
        if attributes == current {
            return None;
        }

        let is_settled = self.fences.is_settled(attributes);
        let own_term = self.own_term.as_mut()?;
        own_term.route.attributes = attributes;
        own_term.since = now;
        let is_restored = own_term.is_beating && is_settled;
        if is_restored {
            own_term.is_beating = false;
        }
        is_restored.then_some(Notice::Restored)
    }

    /// When a lowered MED returns to rest: after the [`REST_DELAY`], and once all stale routes have expired.
    fn rests_at(&self) -> Option<Instant> {
        let OwnTerm { route: own_route, began_at, .. } = self.own_term.as_ref()?;
        if !self.fences.has_lowered_med(own_route.attributes) {
            return None;
        }
        let rivals = self.routes.iter().filter(|(route, _)| !own_route.is_same_term(route));
        rivals.map(|(_, until)| until).chain([*began_at + REST_DELAY]).max()
    }

    /// When the leader's current route has replaced its earlier ones at all routers, if it has any and is synced.
    fn own_routes_replaced_at(&self) -> Option<Instant> {
        let OwnTerm { route: own_route, since, .. } = self.own_term.as_ref()?;
        self.routes.iter().find(|(route, _)| route.node == own_route.node && *route != own_route)?;
        Some(self.synced_since?.max(*since) + SPREAD_TIME)
    }

    /// When [`Self::handle_timeout`] may next change the route.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let own_route = &self.own_term.as_ref()?.route;
        if self.fences.is_settled(own_route.attributes) {
            return self.rests_at();
        }
        let rivals = self.routes.iter().filter(|(route, _)| !own_route.is_same_term(route));
        rivals.map(|(_, until)| until).chain(self.own_routes_replaced_at()).min()
    }

    /// The attributes while this node leads.
    pub(crate) fn attributes(&self) -> FenceAttributes {
        self.own_term.as_ref().map_or(FenceAttributes::BEST, |own_term| own_term.route.attributes)
    }

    /// Keeps the path of a standby route longer than the leader's.
    pub(crate) fn apply(&self, mut grant: Grant) -> Grant {
        // Another node may prepend although this one has no step configured.
        if let Grant::Advertise { term: None, preference, .. } = &mut grant
            && self.is_any_route_prepended()
        {
            preference.prepend = standby_prepend(self.fences.step);
        }
        grant
    }

    fn is_any_route_prepended(&self) -> bool {
        self.routes.iter().any(|(route, _)| route.attributes.prepend > 0)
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

#[cfg(test)]
mod tests;
