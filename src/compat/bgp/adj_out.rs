//! The Adj-RIB-Out (RFC 4271 §3.2).
//!
//! Preserves the released `vipcast::bgp::adj_out`. Each method forwards to `protocols::bgp::adj_out`, and converts its
//! route sets and maps.
//!
//! The released names cannot change. In them, an update is *told* once it has been handed to the connection, and `Told`
//! is such an update.

use std::collections::{BTreeMap, BTreeSet};

use ipnetwork::IpNetwork;

use super::next_hops::NextHops;
use super::{Attributes, Family, RouteSet, import_routes};
use crate::base::time::Instant;
use crate::protocols::bgp::adj_out;
pub use crate::protocols::bgp::adj_out::{PendingUpdate as Told, Profile, Unsendable};

/// The routes of one session.
#[derive(Clone, Debug)]
pub struct AdjOut {
    inner: adj_out::AdjOut,
    /// A copy in the released type, because [`Self::unsendable`] returns a reference.
    unsendable: BTreeMap<IpNetwork, Unsendable>,
}

impl AdjOut {
    /// Creates an empty Adj-RIB-Out for a new session, with an End-of-RIB pending for each family.
    #[must_use]
    pub fn new(profile: Profile) -> Self {
        Self { inner: adj_out::AdjOut::new(profile), unsendable: BTreeMap::new() }
    }

    /// Sets whether subsequent route sets carry GRACEFUL_SHUTDOWN (RFC 8326 §4.1), so that the peer moves to another
    /// path while this one still works.
    pub const fn set_about_to_go(&mut self, graceful_shutdown: bool) {
        self.inner.set_graceful_shutdown(graceful_shutdown);
    }

    /// Sets the peer's configured attributes for subsequent route sets.
    pub fn set_attributes(&mut self, attributes: Attributes) {
        self.inner.set_attributes(attributes);
    }

    /// Sets the next hops for subsequent route sets. Returns whether they changed.
    pub fn set_next_hops(&mut self, hops: NextHops) -> bool {
        self.inner.set_next_hops(hops)
    }

    /// Replaces the desired routes, ignoring expired ones. A changed `until` needs no UPDATE: the lease covers the
    /// prefix regardless of its current attributes.
    pub fn want(&mut self, now: Instant, routes: &RouteSet) {
        self.inner.set_routes(now, &import_routes(routes));
        self.unsendable = self.inner.unsendable().clone().into_iter().collect();
    }

    /// Handles a ROUTE-REFRESH (RFC 2918): queues the family's routes, followed by an End-of-RIB.
    pub fn resend(&mut self, family: Family) {
        self.inner.resend(family);
    }

    /// Returns the next update: withdrawals first, then advertisements, then End-of-RIB markers.
    pub fn poll(&mut self, now: Instant) -> Option<Told> {
        self.inner.poll(now)
    }

    /// Whether all pending withdrawals have been polled.
    #[must_use]
    pub fn is_withdrawn(&self) -> bool {
        self.inner.has_polled_all_withdrawals()
    }

    /// Whether any polled withdrawal still needs an offset from [`Self::told_at`].
    #[must_use]
    pub const fn has_unplaced(&self) -> bool {
        self.inner.has_withdrawals_without_offset()
    }

    /// Records the stream offset just past all updates polled so far. The offset must not decrease.
    pub fn told_at(&mut self, offset: u64) {
        self.inner.record_offset(offset);
    }

    /// Records the stream offset acknowledged by the peer's TCP. Returns whether any update was newly delivered.
    pub fn delivered(&mut self, acknowledged: u64) -> bool {
        self.inner.record_acknowledged(acknowledged)
    }

    /// Whether [`Self::poll`] has no pending updates.
    #[must_use]
    pub fn is_told(&self) -> bool {
        self.inner.is_drained()
    }

    /// Whether any sent update is unacknowledged.
    #[must_use]
    pub fn awaits_delivery(&self) -> bool {
        self.inner.awaits_delivery()
    }

    /// The earliest lease expiry among routes that the peer may hold. Nothing may be written from then on.
    #[must_use]
    pub const fn end(&self) -> Option<Instant> {
        self.inner.expiry()
    }

    /// The prefixes that the peer holds, may still hold, or is about to receive.
    #[must_use]
    pub fn outstanding(&self) -> BTreeSet<IpNetwork> {
        self.inner.outstanding().iter().copied().collect()
    }

    /// The advertised prefixes not pending withdrawal, each with its term once the desired attributes are delivered.
    #[must_use]
    pub fn announced(&self) -> BTreeMap<IpNetwork, Option<u64>> {
        self.inner.announced().iter().map(|(prefix, route)| (*prefix, route.term)).collect()
    }

    /// The desired routes that cannot be advertised to this peer, with the reasons.
    #[must_use]
    pub const fn unsendable(&self) -> &BTreeMap<IpNetwork, Unsendable> {
        &self.unsendable
    }
}

impl Told {
    /// Whether the update changes the peer's routes.
    #[must_use]
    pub const fn is_news(&self) -> bool {
        self.is_change()
    }
}
