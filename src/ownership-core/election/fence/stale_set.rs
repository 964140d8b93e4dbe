//! The routes that routers may still have, and their stored form.
//!
//! The holder writes the set into each record, and a successor continues it. Lifetimes are stored as remaining seconds,
//! so no two clocks are compared.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::election::record::{ROUTES, Record};
use vipcast_base::time::Instant;
use vipcast_base::vip::FenceAttributes;

/// A route that one node has advertised.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct Route {
    /// Empty if the node is unknown.
    pub(super) node: String,
    /// For a foreign holder, the term of the last vipcast before it.
    pub(super) term: u64,
    #[serde(flatten)]
    pub(super) attributes: FenceAttributes,
}

impl Route {
    /// Whether the same leader has sent both routes, so that one has replaced the other.
    pub(super) fn is_same_term(&self, other: &Self) -> bool {
        self.node == other.node && self.term == other.term
    }

    /// Whether any route that beats this one also beats the same node's `earlier` route.
    fn covers(&self, earlier: &Self) -> bool {
        // A route without a MED costs no step, so its successor may still lose to one that has a MED.
        let is_comparable = self.attributes.med.is_some() || earlier.attributes.med.is_none();
        let is_no_worse = self.attributes.worse_of(earlier.attributes) == earlier.attributes;
        self.node == earlier.node && self.term > earlier.term && is_comparable && is_no_worse
    }
}

/// The routes that routers may still have, each with its expiry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct StaleSet(BTreeMap<Route, Instant>);

impl StaleSet {
    /// Records that routers may have `route` at least until then.
    pub(super) fn insert(&mut self, route: Route, until: Instant) {
        // This bounds the set, however often the leader changes.
        self.0.retain(|earlier, earlier_until| !route.covers(earlier) || *earlier_until > until);
        let expiry = self.0.entry(route).or_insert(until);
        *expiry = until.max(*expiry);
    }

    /// Lets the selected routes expire by `until` at the latest.
    pub(super) fn limit(&mut self, until: Instant, is_selected: impl Fn(&Route) -> bool) {
        for (route, expiry) in &mut self.0 {
            if is_selected(route) {
                *expiry = until.min(*expiry);
            }
        }
    }

    pub(super) fn remove_expired(&mut self, now: Instant) {
        self.0.retain(|_, until| now < *until);
    }

    /// All routes with their expiry, including those that have expired but are not removed yet.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&Route, Instant)> {
        self.0.iter().map(|(route, until)| (route, *until))
    }

    /// The routes that have not expired at `now`, with their expiry.
    pub(super) fn at(&self, now: Instant) -> impl Iterator<Item = (&Route, Instant)> {
        self.iter().filter(move |(_, until)| now < *until)
    }
}

/// The JSON of the [`ROUTES`] annotation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct StoredRoutes {
    /// The record's `renewTime` in Unix microseconds. kube-vip and older releases copy the annotation but change the
    /// time, so it never describes them.
    renew_time: i64,
    /// For how long routers keep the holder's route after it fails.
    pub(super) bound_seconds: u32,
    /// What the holder advertises. `None` after a confirmed withdrawal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) holder: Option<FenceAttributes>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) stale: Vec<StoredRoute>,
}

/// A stale route, and for how many more seconds routers may have it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredRoute {
    #[serde(flatten)]
    pub(super) route: Route,
    pub(super) seconds: u32,
}

impl StoredRoutes {
    /// `stale` has the expiry of each route.
    pub(super) fn new<'a>(
        now: Instant,
        bound: Duration,
        holder: Option<FenceAttributes>,
        stale: impl Iterator<Item = (&'a Route, Instant)>,
    ) -> Self {
        let stale = stale.map(|(route, until)| StoredRoute {
            route: route.clone(),
            seconds: whole_seconds(until.saturating_since(now)),
        });
        Self { renew_time: 0, bound_seconds: whole_seconds(bound), holder, stale: stale.collect() }
    }

    /// The annotation, if it is valid and was written with this record.
    pub(super) fn of(record: &Record) -> Option<Self> {
        let stored: Self = serde_json::from_str(record.annotations.get(ROUTES)?).ok()?;
        (stored.renew_time == record.spec.renew_time?.0).then_some(stored)
    }

    /// Sets the annotation. The record's `renewTime` must already be set.
    pub(super) fn write(mut self, record: &mut Record) {
        self.renew_time = record.spec.renew_time.map(|time| time.0).unwrap_or_default();
        record.annotations.insert(ROUTES.to_owned(), serde_json::to_string(&self).unwrap_or_default());
    }
}

/// Rounds up to whole seconds, within the range of the annotations.
pub(super) fn whole_seconds(time: Duration) -> u32 {
    let seconds = time.as_secs() + u64::from(time.subsec_nanos() > 0);
    u32::try_from(seconds).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod stored_tests;
