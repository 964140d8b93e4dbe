//! The Adj-RIB-Out (RFC 4271 §3.2): the routes that a peer should have, compared with those sent in this session. Pure.
//!
//! Each advertised route records when its lease expires. The caller must check [`AdjOut::expiry`] before every write.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use super::RouteSet;
use super::next_hops::NextHops;
use crate::base::time::{Instant, Until};
use crate::base::vip::{Announcement, Attributes, PeerHost, Preference};
use crate::wire::bgp::{Communities, Community, Family, NextHop, Route, Update};

/// The default LOCAL_PREF, as on most routers.
const DEFAULT_LOCAL_PREF: u32 = 100;

/// The session properties that determine path attributes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Profile {
    /// The peer's address, or its interface if unnumbered.
    pub peer: PeerHost,
    /// The local AS number.
    pub local_as: u32,
    /// Whether the session is iBGP.
    pub ibgp: bool,
    /// The negotiated address families.
    pub families: BTreeSet<Family>,
    /// The next hop of IPv4 routes, if any. It is an IPv6 address only if that was negotiated (RFC 8950).
    pub next_hop_v4: Option<NextHop>,
    /// The next hop of IPv6 routes, if this session has one.
    pub next_hop_v6: Option<NextHop>,
    /// The path attributes configured for the peer.
    pub attributes: Attributes,
    /// Allows a loopback next hop, for a peer on this host.
    pub loopback_next_hop: bool,
}

/// Why a desired route cannot be advertised to this peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unsendable {
    /// The route is restricted to other peers.
    OtherPeers,
    /// The address family was not negotiated.
    FamilyNotNegotiated,
    /// The session runs over the other family, or a link-local address, and no other next hop is known.
    NoNextHop,
    /// The next hop would be an advertised VIP, creating a loop (RFC 4271 §5.1.3).
    NextHopIsVip,
    /// The next hop would be a martian address: 0/8, 127/8, 224/3 or an IPv6 equivalent.
    MartianNextHop,
}

impl fmt::Display for Unsendable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::OtherPeers => "the VIP is restricted to other peers (peers=…)",
            Self::FamilyNotNegotiated => "the peer did not negotiate this address family",
            Self::NoNextHop => "the session has no next hop for this address family",
            Self::NextHopIsVip => "the next hop would be an advertised VIP",
            Self::MartianNextHop => {
                "the next hop would not be routable; set a source address (sourceIP) that the peer can reach"
            }
        })
    }
}

/// An update to send to the peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingUpdate {
    /// The advertisement, withdrawal or End-of-RIB marker.
    pub update: Update,
    /// Whether this re-advertises an unchanged route after a ROUTE-REFRESH (RFC 2918).
    pub is_repeated: bool,
}

impl PendingUpdate {
    /// Whether the update changes the peer's routes.
    #[must_use]
    pub(crate) const fn is_change(&self) -> bool {
        !self.is_repeated && !matches!(self.update, Update::EndOfRib(_))
    }
}

impl From<Update> for PendingUpdate {
    fn from(update: Update) -> Self {
        Self { update, is_repeated: false }
    }
}

/// Path attributes, which thousands of routes may share.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Path {
    next_hop: NextHop,
    as_path: Vec<u32>,
    med: Option<u32>,
    local_pref: Option<u32>,
    communities: Communities,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    path: Arc<Path>,
    until: Until,
    /// The leadership term that requested these attributes.
    term: Option<u64>,
    /// The stream offset just past the advertisement, once known.
    offset: Option<u64>,
}

/// A withdrawn route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Withdrawn {
    until: Until,
    /// The stream offset just past the withdrawal, once known.
    offset: Option<u64>,
}

/// An inclusive range of stream offsets.
#[derive(Clone, Copy, Debug)]
struct Offsets {
    first: u64,
    last: u64,
}

/// The routes of one session.
#[derive(Clone, Debug)]
pub struct AdjOut {
    profile: Profile,
    /// Whether graceful shutdown is active: see [`Self::set_graceful_shutdown`].
    graceful_shutdown: bool,
    /// The desired routes that can be advertised.
    desired: BTreeMap<IpNetwork, Entry>,
    unsendable: BTreeMap<IpNetwork, Unsendable>,
    /// The routes advertised to the peer.
    sent: BTreeMap<IpNetwork, Entry>,
    /// Withdrawals that the peer may not have received yet.
    withdrawn: BTreeMap<IpNetwork, Withdrawn>,
    /// Entries of `withdrawn` without a stream offset.
    withdrawals_without_offset: Vec<IpNetwork>,
    /// Entries of `sent` without a stream offset.
    advertisements_without_offset: Vec<IpNetwork>,
    /// The stream offsets of the first and last unacknowledged advertisement.
    undelivered: Option<Offsets>,
    /// The stream offset that the peer has acknowledged at the TCP level.
    acknowledged: u64,
    /// A lower bound on the offsets in `withdrawn`, cached because acknowledgements are polled often.
    first_withdrawal_offset: Option<u64>,
    /// Pending updates.
    to_withdraw: BTreeSet<IpNetwork>,
    to_announce: BTreeSet<IpNetwork>,
    pending_end_of_rib: BTreeSet<Family>,
    /// Families with a pending route refresh. Repeated requests are coalesced.
    to_resend: BTreeSet<Family>,
    /// The earliest lease expiry in `sent` and `withdrawn`, cached because every write checks it.
    expiry: Option<Instant>,
}

impl AdjOut {
    /// Creates an empty Adj-RIB-Out for a new session, with an End-of-RIB pending for each family.
    #[must_use]
    pub fn new(profile: Profile) -> Self {
        let pending_end_of_rib = profile.families.clone();
        Self {
            profile,
            graceful_shutdown: false,
            desired: BTreeMap::new(),
            unsendable: BTreeMap::new(),
            sent: BTreeMap::new(),
            withdrawn: BTreeMap::new(),
            withdrawals_without_offset: Vec::new(),
            advertisements_without_offset: Vec::new(),
            undelivered: None,
            acknowledged: 0,
            first_withdrawal_offset: None,
            to_withdraw: BTreeSet::new(),
            to_announce: BTreeSet::new(),
            pending_end_of_rib,
            to_resend: BTreeSet::new(),
            expiry: None,
        }
    }

    /// Sets whether subsequent route sets carry GRACEFUL_SHUTDOWN (RFC 8326 §4.1), so that the peer moves to another
    /// path while this one still works.
    pub(crate) const fn set_graceful_shutdown(&mut self, graceful_shutdown: bool) {
        self.graceful_shutdown = graceful_shutdown;
    }

    /// Sets the peer's configured attributes for subsequent route sets.
    pub fn set_attributes(&mut self, attributes: Attributes) {
        self.profile.attributes = attributes;
    }

    /// Sets the next hops for subsequent route sets. Returns whether they changed.
    pub fn set_next_hops(&mut self, hops: NextHops) -> bool {
        let has_changed = self.profile.next_hop_v4 != hops.v4 || self.profile.next_hop_v6 != hops.v6;
        self.profile.next_hop_v4 = hops.v4;
        self.profile.next_hop_v6 = hops.v6;
        has_changed
    }

    /// Replaces the desired routes, ignoring expired ones. A changed `until` needs no UPDATE: the lease covers the
    /// prefix regardless of its current attributes.
    pub(crate) fn set_routes(&mut self, now: Instant, routes: &RouteSet) {
        self.compute_paths(now, routes);

        for (prefix, sent) in &mut self.sent {
            let Some(desired) = self.desired.get(prefix) else { continue };
            sent.until = desired.until;
            // Keep the old term until the changed attributes are advertised.
            if sent.path == desired.path {
                sent.term = desired.term;
            }
        }

        self.expiry = self.earliest_expiry();

        self.to_withdraw = self.sent.keys().filter(|prefix| !self.desired.contains_key(prefix)).copied().collect();
        let pending = self.desired.iter().filter(|(prefix, route)| self.needs_advertisement(prefix, route));
        self.to_announce = pending.map(|(prefix, _)| *prefix).collect();
    }

    /// Whether the route is new, has changed, or is already queued, for example by a route refresh.
    fn needs_advertisement(&self, prefix: &IpNetwork, route: &Entry) -> bool {
        self.sent.get(prefix).is_none_or(|sent| sent.path != route.path) || self.to_announce.contains(prefix)
    }

    /// Sorts the unexpired routes into those that can be advertised, with their attributes, and those that cannot.
    fn compute_paths(&mut self, now: Instant, routes: &RouteSet) {
        self.desired.clear();
        self.unsendable.clear();

        // Consecutive routes usually share their attributes.
        let mut last: Option<Arc<Path>> = None;
        for (&prefix, announcement) in routes {
            if announcement.until.is_over(now) {
                continue;
            }
            match self.profile.path(prefix, announcement, routes) {
                Ok(path) => {
                    let path = if self.graceful_shutdown { with_graceful_shutdown(path) } else { path };
                    let shared = last.filter(|last| **last == path).unwrap_or_else(|| Arc::new(path));
                    last = Some(shared.clone());
                    self.desired.insert(
                        prefix,
                        Entry { path: shared, until: announcement.until, term: announcement.term, offset: None },
                    );
                }
                Err(why) => {
                    self.unsendable.insert(prefix, why);
                }
            }
        }
    }

    /// Handles a ROUTE-REFRESH (RFC 2918): queues the family's routes, followed by an End-of-RIB.
    pub fn resend(&mut self, family: Family) {
        if self.profile.families.contains(&family) {
            self.to_resend.insert(family);
        }
    }

    /// Queues an End-of-RIB for each family, behind the pending routes.
    #[cfg(feature = "daemon")]
    pub(super) fn queue_end_of_rib(&mut self) {
        self.pending_end_of_rib.clone_from(&self.profile.families);
    }

    /// Returns the next update: withdrawals first (never delayed, RFC 4271 §9.2.1.1), then advertisements, then
    /// End-of-RIB markers (RFC 4724 §2). A marker covers the routes desired at that moment. If the session comes up
    /// before the addresses are bound, the initial set is empty and the marker precedes the routes.
    pub fn poll(&mut self, now: Instant) -> Option<PendingUpdate> {
        while let Some(family) = self.to_resend.pop_first() {
            self.to_announce.extend(self.desired.keys().filter(|prefix| Family::of(**prefix) == family));
            self.pending_end_of_rib.insert(family);
        }

        if let Some(prefix) = self.to_withdraw.pop_first() {
            if let Some(sent) = self.sent.remove(&prefix) {
                self.withdrawn.insert(prefix, Withdrawn { until: sent.until, offset: None });
                self.withdrawals_without_offset.push(prefix);
            }
            return Some(Update::Withdraw(prefix).into());
        }

        while let Some(prefix) = self.to_announce.pop_first() {
            let Some(desired) = self.desired.get(&prefix).filter(|desired| !desired.until.is_over(now)) else {
                continue;
            };
            let desired = desired.clone();
            let was_withdrawn = self.withdrawn.remove(&prefix).is_some();
            let before = self.sent.insert(prefix, desired.clone());
            let is_repeated = before.is_some_and(|before| before.path == desired.path);
            self.advertisements_without_offset.push(prefix);
            if was_withdrawn {
                // The withdrawn route may have had the earliest expiry.
                self.expiry = self.earliest_expiry();
            } else {
                self.expiry = [self.expiry, desired.until.end()].into_iter().flatten().min();
            }
            return Some(PendingUpdate { update: Update::Announce(desired.path.to_route(prefix)), is_repeated });
        }
        self.pending_end_of_rib.pop_first().map(|family| Update::EndOfRib(family).into())
    }

    /// Whether all pending withdrawals have been polled.
    #[must_use]
    pub fn is_withdrawn(&self) -> bool {
        self.to_withdraw.is_empty()
    }

    /// Whether any polled withdrawal still needs an offset from [`Self::record_offset`].
    #[must_use]
    pub(crate) const fn has_withdrawals_without_offset(&self) -> bool {
        !self.withdrawals_without_offset.is_empty()
    }

    /// Records the stream offset just past all updates polled so far. The offset must not decrease.
    pub(crate) fn record_offset(&mut self, offset: u64) {
        for prefix in self.advertisements_without_offset.drain(..) {
            if let Some(sent) = self.sent.get_mut(&prefix) {
                sent.offset.get_or_insert(offset);
            }
            let first = self.undelivered.map_or(offset, |offsets| offsets.first);
            self.undelivered = Some(Offsets { first, last: offset });
        }

        for prefix in self.withdrawals_without_offset.drain(..) {
            if let Some(withdrawn) = self.withdrawn.get_mut(&prefix) {
                withdrawn.offset.get_or_insert(offset);
                self.first_withdrawal_offset.get_or_insert(offset);
            }
        }
    }

    /// Records the stream offset acknowledged by the peer's TCP. Returns whether any update was newly delivered.
    pub fn delivered(&mut self, acknowledged: u64) -> bool {
        let is_acknowledged = |offset: Option<u64>| offset.is_some_and(|offset| offset <= acknowledged);
        self.acknowledged = self.acknowledged.max(acknowledged);
        let mut has_delivered_advertisement = false;
        if let Some(Offsets { first, last }) = self.undelivered
            && first <= acknowledged
        {
            has_delivered_advertisement = true;
            // The offsets in between are not stored, so the next report waits for the last one.
            self.undelivered = (last > acknowledged).then_some(Offsets { first: last, last });
        }

        if !is_acknowledged(self.first_withdrawal_offset) {
            return has_delivered_advertisement;
        }

        self.withdrawn.retain(|_, withdrawn| !is_acknowledged(withdrawn.offset));
        self.first_withdrawal_offset = self.withdrawn.values().filter_map(|withdrawn| withdrawn.offset).min();
        self.expiry = self.earliest_expiry();
        true
    }

    /// Whether [`Self::poll`] has no pending updates.
    #[must_use]
    pub(crate) fn is_drained(&self) -> bool {
        let is_announced = self.to_announce.is_empty() && self.to_resend.is_empty();
        self.to_withdraw.is_empty() && is_announced && self.pending_end_of_rib.is_empty()
    }

    /// Whether any sent update is unacknowledged.
    #[must_use]
    pub fn awaits_delivery(&self) -> bool {
        !self.withdrawn.is_empty() || self.undelivered.is_some()
    }

    /// The earliest lease expiry among routes that the peer may hold. Nothing may be written from then on.
    #[must_use]
    pub(crate) const fn expiry(&self) -> Option<Instant> {
        self.expiry
    }

    fn earliest_expiry(&self) -> Option<Instant> {
        let sent = self.sent.values().map(|sent| sent.until);
        sent.chain(self.withdrawn.values().map(|withdrawn| withdrawn.until)).filter_map(Until::end).min()
    }

    /// The prefixes that the peer holds, may still hold, or is about to receive.
    #[must_use]
    pub fn outstanding(&self) -> BTreeSet<IpNetwork> {
        self.sent.keys().chain(self.withdrawn.keys()).chain(&self.to_announce).copied().collect()
    }

    /// The advertised prefixes not pending withdrawal, each with its term once the desired attributes are delivered.
    #[must_use]
    pub fn announced(&self) -> BTreeMap<IpNetwork, Option<u64>> {
        let kept = self.sent.iter().filter(|(prefix, _)| !self.to_withdraw.contains(prefix));
        kept.map(|(prefix, sent)| (*prefix, self.delivered_term(prefix, sent))).collect()
    }

    /// The route's term, if the peer has acknowledged its advertisement and no newer one is pending.
    fn delivered_term(&self, prefix: &IpNetwork, sent: &Entry) -> Option<u64> {
        let is_delivered = sent.offset.is_some_and(|offset| offset <= self.acknowledged);
        if is_delivered && !self.to_announce.contains(prefix) { sent.term } else { None }
    }

    /// The desired routes that cannot be advertised to this peer, with the reasons.
    #[must_use]
    pub const fn unsendable(&self) -> &BTreeMap<IpNetwork, Unsendable> {
        &self.unsendable
    }
}

impl Path {
    fn to_route(&self, prefix: IpNetwork) -> Route {
        let Self { next_hop, med, local_pref, .. } = *self;
        let as_path = self.as_path.clone();
        let communities = self.communities.clone();
        Route { prefix, next_hop, as_path, med, local_pref, communities }
    }
}

impl Profile {
    fn path(&self, prefix: IpNetwork, announcement: &Announcement, routes: &RouteSet) -> Result<Path, Unsendable> {
        if !announcement.attributes.is_for(&self.peer) {
            return Err(Unsendable::OtherPeers);
        }

        let family = Family::of(prefix);
        if !self.families.contains(&family) {
            return Err(Unsendable::FamilyNotNegotiated);
        }

        let next_hop = match family {
            Family::Ipv4Unicast => self.next_hop_v4,
            Family::Ipv6Unicast => self.next_hop_v6,
        };

        let next_hop = next_hop.ok_or(Unsendable::NoNextHop)?;
        let address = next_hop.address();
        if routes.contains_key(&IpNetwork::from(address)) {
            return Err(Unsendable::NextHopIsVip);
        }

        if is_martian(address) && !(self.loopback_next_hop && address.is_loopback()) {
            return Err(Unsendable::MartianNextHop);
        }
        let attributes = announcement.attributes.over(&self.attributes);
        let Preference { med, local_pref, prepend } = announcement.preference;
        Ok(Path {
            next_hop,
            as_path: self.as_path(attributes.prepend.unwrap_or(0), prepend),
            med: attributes.med.or(med),
            // RFC 4271 §5.1.5: LOCAL_PREF is mandatory for internal peers and forbidden for external ones.
            local_pref: self.ibgp.then(|| attributes.local_pref.or(local_pref).unwrap_or(DEFAULT_LOCAL_PREF)),
            communities: attributes.communities,
        })
    }

    /// Builds the AS_PATH (RFC 4271 §5.1.2): empty for iBGP, the local AS for eBGP. The prepend counts of the
    /// configuration and of the route's preference are added together.
    fn as_path(&self, configured_prepend: u8, fence_prepend: u8) -> Vec<u32> {
        let times = if self.ibgp { 0 } else { 1 + usize::from(configured_prepend) + usize::from(fence_prepend) };
        vec![self.local_as; times]
    }
}

/// Adds the GRACEFUL_SHUTDOWN community (RFC 8326 §4.1). For iBGP it also sets LOCAL_PREF to 0, so that the peer needs
/// no policy.
fn with_graceful_shutdown(path: Path) -> Path {
    let communities = path.communities.with(Community::GRACEFUL_SHUTDOWN);
    Path { local_pref: path.local_pref.map(|_| 0), communities, ..path }
}

/// Whether the address is invalid as a unicast host address (RFC 4271 §6.3, RFC 1812 §5.3.7).
const fn is_martian(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => matches!(v4.octets(), [0 | 127 | 224..=255, ..]),
        IpAddr::V6(v6) => v6.is_unspecified() || v6.is_loopback() || v6.is_multicast() || v6.to_ipv4_mapped().is_some(),
    }
}

#[cfg(test)]
mod tests;
