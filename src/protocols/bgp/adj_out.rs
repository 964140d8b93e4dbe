//! The Adj-RIB-Out (RFC 4271 §3.2): the routes that a peer should have, compared with those sent in this session. Pure.
//!
//! ```text
//! set_routes ─► queued ─► poll ─► record_offset ─► record_acknowledged
//! ```
//!
//! Each step visits only the routes that it changes, and a renewal visits none. Each route that the peer may hold has a
//! deadline. The caller must check [`AdjOut::expiry`] before every write.
//!
//! A *stream offset* counts the bytes queued on the connection. An update is *delivered* once the peer's TCP has
//! acknowledged its offset. Only then is a withdrawn route known to be gone.

mod desired;
mod path;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use super::RouteSet;
use super::next_hops::NextHops;
use vipcast_base::keyed::{Map, Set};
use vipcast_base::peer::PeerNames;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Attributes, Deadline, Deadlines};
use vipcast_wire::bgp::{Family, Update};

use desired::{DesiredRoute, DesiredRoutes, Policy};
pub use path::Path;
pub use path::Unsendable;
pub(crate) use path::{Profile, configured_attributes};

/// The routes that one session should advertise, those that it has advertised, and the updates in between.
#[derive(Clone, Debug)]
pub(crate) struct AdjOut {
    /// The policy for the next route set.
    policy: Policy,
    desired: DesiredRoutes,

    /// The prefixes whose withdrawal has not been polled yet.
    to_withdraw: BTreeSet<IpNetwork>,
    /// The prefixes whose advertisement has not been polled yet.
    to_announce: BTreeSet<IpNetwork>,
    /// The families whose End-of-RIB marker has not been polled yet.
    pending_end_of_rib: BTreeSet<Family>,
    /// Families with a pending route refresh. Repeated requests are coalesced.
    to_resend: BTreeSet<Family>,

    /// The routes advertised to the peer.
    sent: BTreeMap<IpNetwork, SentRoute>,
    /// Withdrawals that the peer may not have received yet.
    withdrawn: BTreeMap<IpNetwork, WithdrawnRoute>,
    /// The deadlines of `sent` and `withdrawn`.
    deadline_counts: DeadlineCounts,
    /// The earliest expiry in `deadline_counts`, cached because every write checks it.
    expiry: Option<Instant>,

    /// The prefixes of polled updates without a stream offset.
    without_offset: Vec<IpNetwork>,
    /// Whether one of those updates is a withdrawal.
    has_withdrawals_without_offset: bool,
    /// The batches that the peer has not acknowledged, ordered by offset. The connection's buffers bound their number.
    unacknowledged: VecDeque<Batch>,
    /// The stream offset that the peer has acknowledged at the TCP level.
    acknowledged: u64,

    // The peer's status, described at the accessors of the same names. These are edited in place, so that readers find
    // the changes without visiting the other routes.
    outstanding: Set<IpNetwork>,
    announced: Map<IpNetwork, Advertised>,
    paths: Map<IpNetwork, Arc<Path>>,
    unsendable: Map<IpNetwork, Unsendable>,
}

impl AdjOut {
    /// Creates an empty Adj-RIB-Out for a new session, with an End-of-RIB pending for each family.
    pub(crate) fn new(profile: Profile) -> Self {
        let pending_end_of_rib = profile.families.clone();
        let policy = Policy { profile, names: PeerNames::default(), graceful_shutdown: false };
        Self {
            desired: DesiredRoutes::new(policy.clone()),
            policy,
            to_withdraw: BTreeSet::new(),
            to_announce: BTreeSet::new(),
            pending_end_of_rib,
            to_resend: BTreeSet::new(),
            sent: BTreeMap::new(),
            withdrawn: BTreeMap::new(),
            deadline_counts: DeadlineCounts::default(),
            expiry: None,
            without_offset: Vec::new(),
            has_withdrawals_without_offset: false,
            unacknowledged: VecDeque::new(),
            acknowledged: 0,
            outstanding: Set::new(),
            announced: Map::new(),
            paths: Map::new(),
            unsendable: Map::new(),
        }
    }

    /// Sets whether subsequent route sets carry GRACEFUL_SHUTDOWN (RFC 8326 §4.1), so that the peer moves to another
    /// path while this one still works.
    pub(crate) const fn set_graceful_shutdown(&mut self, graceful_shutdown: bool) {
        self.policy.graceful_shutdown = graceful_shutdown;
    }

    /// Sets the peer's configured attributes for subsequent route sets.
    pub(crate) fn set_attributes(&mut self, attributes: Attributes) {
        self.policy.profile.attributes = attributes;
    }

    /// Sets the names by which subsequent route sets select this session.
    pub(super) fn set_names(&mut self, names: PeerNames) {
        self.policy.names = names;
    }

    /// Sets the next hops for subsequent route sets. Returns whether they changed.
    pub(crate) fn set_next_hops(&mut self, hops: NextHops) -> bool {
        let profile = &mut self.policy.profile;
        let has_changed = profile.next_hop_v4 != hops.v4 || profile.next_hop_v6 != hops.v6;
        profile.next_hop_v4 = hops.v4;
        profile.next_hop_v6 = hops.v6;
        has_changed
    }

    /// Replaces the desired routes, ignoring expired ones.
    pub(crate) fn set_routes(&mut self, now: Instant, routes: &RouteSet) {
        let previous_deadlines = self.desired.deadlines().clone();
        let affected_prefixes = self.desired.update(now, &self.policy, routes);
        for prefix in affected_prefixes {
            let desired = self.desired.get(prefix);
            let unsendable_reason = match &desired {
                Some(Err(reason)) => Some(*reason),
                Some(Ok(_)) | None => None,
            };
            self.unsendable.put(prefix, unsendable_reason);

            match desired {
                Some(Ok(route)) => self.queue_advertisement(prefix, route),
                Some(Err(_)) | None => self.queue_withdrawal(prefix, &previous_deadlines),
            }
            self.update_status(prefix);
        }
        self.update_expiry();
    }

    /// Queues the route unless the peer has it with these attributes.
    fn queue_advertisement(&mut self, prefix: IpNetwork, route: DesiredRoute) {
        self.to_withdraw.remove(&prefix);
        let Some(sent) = self.sent.get_mut(&prefix) else {
            self.to_announce.insert(prefix);
            return;
        };

        // Another deadline needs no UPDATE: a lease covers the prefix regardless of its current attributes.
        self.deadline_counts.replace(&mut sent.deadline, route.deadline);
        if *sent.path == route.path {
            sent.term = route.term;
        } else {
            // The route keeps its old term until the new attributes are advertised.
            self.to_announce.insert(prefix);
        }
    }

    /// Queues a withdrawal if the peer has the route.
    fn queue_withdrawal(&mut self, prefix: IpNetwork, previous_deadlines: &Deadlines) {
        self.to_announce.remove(&prefix);
        let Some(sent) = self.sent.get_mut(&prefix) else { return };
        self.to_withdraw.insert(prefix);

        // The route keeps the time that it had while it was desired. A renewal for other routes must not extend it, and
        // a grant that has disappeared must not reset the session before the withdrawal can arrive.
        let fixed_deadline = Deadline::Fixed(previous_deadlines.resolve(&sent.deadline));
        self.deadline_counts.replace(&mut sent.deadline, fixed_deadline);
    }

    /// Handles a ROUTE-REFRESH (RFC 2918): queues the family's routes, followed by an End-of-RIB.
    pub(crate) fn resend(&mut self, family: Family) {
        if self.policy.profile.families.contains(&family) {
            self.to_resend.insert(family);
        }
    }

    /// Queues an End-of-RIB for each family, behind the pending routes.
    pub(super) fn queue_end_of_rib(&mut self) {
        self.pending_end_of_rib.clone_from(&self.policy.profile.families);
    }

    /// Returns the next update: withdrawals first (never delayed, RFC 4271 §9.2.1.1), then advertisements, then
    /// End-of-RIB markers (RFC 4724 §2). A marker covers the routes desired at that moment. If the session comes up
    /// before the addresses are bound, the initial set is empty and the marker precedes the routes.
    pub(crate) fn poll(&mut self, now: Instant) -> Option<PendingUpdate> {
        while let Some(family) = self.to_resend.pop_first() {
            self.queue_refresh(family);
        }

        if let Some(prefix) = self.to_withdraw.pop_first() {
            return Some(self.withdraw(prefix));
        }

        while let Some(prefix) = self.to_announce.pop_first() {
            if let Some(Ok(route)) = self.desired.get(prefix)
                && !self.desired.deadlines().resolve(&route.deadline).is_over(now)
            {
                return Some(self.advertise(now, prefix, route));
            }
            // The route expired in the queue. A renewal visits no routes, so force a full evaluation to requeue it.
            self.desired.invalidate();
            self.update_status(prefix);
        }
        self.pending_end_of_rib.pop_first().map(|family| Update::EndOfRib(family).into())
    }

    /// Queues the family's advertised routes again, followed by an End-of-RIB.
    fn queue_refresh(&mut self, family: Family) {
        let advertised = self.announced.clone();
        for prefix in advertised.keys().filter(|prefix| Family::of(**prefix) == family) {
            self.to_announce.insert(*prefix);
            self.update_status(*prefix);
        }
        self.pending_end_of_rib.insert(family);
    }

    /// Moves a route from `sent` to `withdrawn`. Its deadline stays in force until the withdrawal is delivered.
    fn withdraw(&mut self, prefix: IpNetwork) -> PendingUpdate {
        if let Some(sent) = self.sent.remove(&prefix) {
            self.withdrawn.insert(prefix, WithdrawnRoute { deadline: sent.deadline, offset: None });
            self.without_offset.push(prefix);
            self.has_withdrawals_without_offset = true;
        }
        Update::Withdraw(prefix).into()
    }

    /// Records a route as sent, in place of any earlier advertisement or undelivered withdrawal of the prefix.
    fn advertise(&mut self, now: Instant, prefix: IpNetwork, route: DesiredRoute) -> PendingUpdate {
        let DesiredRoute { path, deadline, term } = route;
        let update = Update::Announce(path.to_route(prefix));
        let previous_route = self.sent.get(&prefix);
        let is_repeated = previous_route.is_some_and(|sent| *sent.path == path);
        let since = previous_route.map_or(now, |sent| sent.since);

        // The expiry must cover the route before the caller writes it.
        let until = self.desired.deadlines().resolve(&deadline);
        self.expiry = [self.expiry, until.end()].into_iter().flatten().min();
        self.deadline_counts.add(&deadline);

        let path = self.share_path(prefix, path);
        if let Some(replaced) = self.sent.insert(prefix, SentRoute { path, since, deadline, term, offset: None }) {
            self.deadline_counts.remove(&replaced.deadline);
        }
        if let Some(withdrawn) = self.withdrawn.remove(&prefix) {
            // The withdrawn route may have had the earliest expiry.
            self.deadline_counts.remove(&withdrawn.deadline);
            self.update_expiry();
        }

        self.without_offset.push(prefix);
        self.update_status(prefix);
        PendingUpdate { update, is_repeated }
    }

    /// Reuses the attributes of an adjacent route if they are equal, as they usually are.
    fn share_path(&self, prefix: IpNetwork, path: Path) -> Arc<Path> {
        let below = self.sent.range(..prefix).next_back();
        let above = self.sent.range(prefix..).next();
        match below.into_iter().chain(above).find(|(_, sent)| *sent.path == path) {
            Some((_, sent)) => sent.path.clone(),
            None => Arc::new(path),
        }
    }

    /// Whether all pending withdrawals have been polled.
    pub(crate) fn has_polled_all_withdrawals(&self) -> bool {
        self.to_withdraw.is_empty()
    }

    /// Whether any polled withdrawal still needs an offset from [`Self::record_offset`].
    pub(crate) const fn has_withdrawals_without_offset(&self) -> bool {
        self.has_withdrawals_without_offset
    }

    /// Records the stream offset just past all updates polled so far. The offset must not decrease.
    pub(crate) fn record_offset(&mut self, offset: u64) {
        if self.without_offset.is_empty() {
            return;
        }
        let prefixes = std::mem::take(&mut self.without_offset);
        self.has_withdrawals_without_offset = false;
        for prefix in &prefixes {
            if let Some(sent) = self.sent.get_mut(prefix) {
                sent.offset = Some(offset);
            } else if let Some(withdrawn) = self.withdrawn.get_mut(prefix) {
                withdrawn.offset = Some(offset);
            }
        }
        self.unacknowledged.push_back(Batch { offset, prefixes });
    }

    /// Records the stream offset acknowledged by the peer's TCP. Returns whether any update was newly delivered.
    pub(crate) fn record_acknowledged(&mut self, acknowledged: u64) -> bool {
        self.acknowledged = self.acknowledged.max(acknowledged);
        let delivered_batches = self.unacknowledged.partition_point(|batch| batch.offset <= acknowledged);
        if delivered_batches == 0 {
            return false;
        }

        let batches = self.unacknowledged.drain(..delivered_batches);
        let prefixes: Vec<IpNetwork> = batches.flat_map(|batch| batch.prefixes).collect();
        for prefix in prefixes {
            // The prefix may have been withdrawn again in a later batch.
            if let Some(withdrawn) = self.withdrawn.get(&prefix)
                && withdrawn.offset.is_some_and(|offset| offset <= acknowledged)
            {
                self.deadline_counts.remove(&withdrawn.deadline);
                self.withdrawn.remove(&prefix);
            }
            self.update_status(prefix);
        }
        self.update_expiry();
        true
    }

    /// Whether [`Self::poll`] has no pending updates.
    pub(crate) fn is_drained(&self) -> bool {
        self.to_withdraw.is_empty()
            && self.to_announce.is_empty()
            && self.to_resend.is_empty()
            && self.pending_end_of_rib.is_empty()
    }

    /// Whether any sent update is unacknowledged.
    pub(crate) fn awaits_delivery(&self) -> bool {
        !self.withdrawn.is_empty() || !self.unacknowledged.is_empty()
    }

    /// The earliest lease expiry among routes that the peer may hold. Nothing may be written from then on.
    pub(crate) const fn expiry(&self) -> Option<Instant> {
        self.expiry
    }

    fn update_expiry(&mut self) {
        self.expiry = self.deadline_counts.earliest(self.desired.deadlines());
    }

    /// The prefixes that the peer holds, may still hold, or is about to receive.
    pub(crate) const fn outstanding(&self) -> &Set<IpNetwork> {
        &self.outstanding
    }

    /// The advertised prefixes not pending withdrawal, each with its term once the desired attributes are delivered.
    pub(crate) const fn announced(&self) -> &Map<IpNetwork, Advertised> {
        &self.announced
    }

    /// The attributes that were last sent for each prefix of [`Self::announced`].
    pub(crate) const fn paths(&self) -> &Map<IpNetwork, Arc<Path>> {
        &self.paths
    }

    /// The desired routes that cannot be advertised to this peer, with the reasons.
    pub(crate) const fn unsendable(&self) -> &Map<IpNetwork, Unsendable> {
        &self.unsendable
    }

    /// The families whose routes the session can carry.
    pub(crate) fn sendable_families(&self) -> impl Iterator<Item = Family> {
        self.policy.profile.sendable_families()
    }

    /// Brings `outstanding`, `announced` and `paths` up to date for one prefix.
    fn update_status(&mut self, prefix: IpNetwork) {
        let sent = self.sent.get(&prefix);
        let is_queued = self.to_announce.contains(&prefix);
        let is_outstanding = sent.is_some() || is_queued || self.withdrawn.contains_key(&prefix);
        self.outstanding.put(prefix, is_outstanding);

        let current = if self.to_withdraw.contains(&prefix) { None } else { sent };
        let advertised = current.map(|sent| {
            // A term counts once the peer has acknowledged its advertisement and no newer one is pending.
            let is_delivered = sent.offset.is_some_and(|offset| offset <= self.acknowledged);
            let term = if is_delivered && !is_queued { sent.term } else { None };
            Advertised { since: sent.since, term }
        });
        self.announced.put(prefix, advertised);
        self.paths.put(prefix, current.map(|sent| sent.path.clone()));
    }
}

/// An update to send to the peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PendingUpdate {
    /// The advertisement, withdrawal or End-of-RIB marker.
    pub(crate) update: Update,
    /// Whether this re-advertises an unchanged route after a ROUTE-REFRESH (RFC 2918).
    pub(crate) is_repeated: bool,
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

/// A route advertised to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advertised {
    /// Since when the route has been continuously advertised.
    pub since: Instant,
    /// The leadership term for which the desired attributes were delivered. `None` if delivery is pending or the route
    /// is not a leader's.
    pub term: Option<u64>,
}

/// An advertised route.
#[derive(Clone, Debug)]
struct SentRoute {
    path: Arc<Path>,
    /// When the prefix was first advertised.
    since: Instant,
    /// When the route expires. It becomes a fixed time once the route is no longer desired, so that lease renewals do
    /// not extend it.
    deadline: Deadline,
    /// The leadership term that requested these attributes.
    term: Option<u64>,
    /// The stream offset just past the advertisement, once known.
    offset: Option<u64>,
}

/// A withdrawn route.
#[derive(Clone, Debug)]
struct WithdrawnRoute {
    /// The deadline that the route had when it ceased to be desired.
    deadline: Deadline,
    /// The stream offset just past the withdrawal, once known.
    offset: Option<u64>,
}

/// Updates that the peer has not acknowledged.
#[derive(Clone, Debug)]
struct Batch {
    /// The stream offset just past the last one.
    offset: u64,
    prefixes: Vec<IpNetwork>,
}

/// The number of routes that have each deadline.
#[derive(Clone, Debug, Default)]
pub(super) struct DeadlineCounts(BTreeMap<Deadline, usize>);

impl DeadlineCounts {
    pub(super) fn add(&mut self, deadline: &Deadline) {
        *self.0.entry(deadline.clone()).or_default() += 1;
    }

    pub(super) fn remove(&mut self, deadline: &Deadline) {
        match self.0.get_mut(deadline) {
            Some(count) if *count > 1 => *count -= 1,
            Some(_) | None => {
                self.0.remove(deadline);
            }
        }
    }

    /// Gives a counted route another deadline.
    fn replace(&mut self, current: &mut Deadline, next: Deadline) {
        self.remove(current);
        self.add(&next);
        *current = next;
    }

    /// The deadlines that at least one route has.
    pub(super) fn in_use(&self) -> impl Iterator<Item = &Deadline> {
        self.0.keys()
    }

    /// When the first route expires.
    fn earliest(&self, deadlines: &Deadlines) -> Option<Instant> {
        self.in_use().filter_map(|deadline| deadlines.resolve(deadline).end()).min()
    }
}

#[cfg(test)]
mod tests;
