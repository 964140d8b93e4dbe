//! The BGP backend: passes routes to the speaker and reads their delivery state from the peers' status.
//!
//! Routes have two sources. A VIP with a directive gets a host route. A BGPAdvertisement names the routes of its
//! Services itself, and may aggregate several into one prefix.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use crate::announcer::backend::{Backend, Directive, Directives};
use crate::base::keyed::{Map, Set};
use crate::base::observed::BackendStatus;
use crate::base::publish;
use crate::base::time::Until;
use crate::base::vip::{Announcement, Claim, Interface, Preference, Route, Via, Vip};
use crate::protocols::bgp::adj_out::Unsendable;
use crate::protocols::bgp::{Advertised, PeerKey, PeerStatus, RouteSet};
use crate::settings::Config;
use crate::wire::bgp::Origin;

/// Just below the LOCAL_PREF that routers give to routes from eBGP peers.
const YIELDING_LOCAL_PREF: u32 = 99;

/// The announcer's handle to the BGP speaker.
#[derive(Debug)]
pub(crate) struct BgpBackend {
    /// Whether the flags enable BGP. Otherwise only the claims that name their routes are advertised.
    is_enabled_by_flags: bool,
    overrides: Overrides,
    /// The directives from which `routes` was derived.
    applied: Map<Vip, Directive>,
    /// The routes that BGPAdvertisements name.
    prefixes: Prefixes,
    /// Passes all routes to the speaker.
    routes: publish::Sender<RouteSet>,
    peers: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    /// Tracks which peers have received each route.
    delivery: Delivery,
}

impl BgpBackend {
    /// Creates the backend and the route receiver for the speaker.
    pub(crate) fn new(peers: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>) -> (Self, publish::Receiver<RouteSet>) {
        let (routes, routes_rx) = publish::channel(RouteSet::default());
        let backend = Self {
            is_enabled_by_flags: true,
            overrides: Overrides::default(),
            applied: Map::new(),
            prefixes: Prefixes::default(),
            routes,
            peers,
            delivery: Delivery::default(),
        };
        (backend, routes_rx)
    }

    pub(super) fn with_overrides(self, overrides: Overrides) -> Self {
        Self { overrides, ..self }
    }

    /// Leaves the VIPs that follow the flags to the other backends.
    pub(super) fn for_routed_claims_only(self) -> Self {
        Self { is_enabled_by_flags: false, ..self }
    }

    /// Updates one route. A VIP's own host route takes precedence over that of an advertisement, because it may carry
    /// the term and the deadline of a leader.
    fn update_route(&self, route_set: &mut RouteSet, prefix: IpNetwork) {
        let vip = Vip::new(prefix.ip());
        let mut route = match self.applied.get(&vip) {
            Some(Directive::Announce(announcement)) if vip.network() == prefix => {
                Some(Announcement::clone(announcement))
            }
            Some(_) | None => self.prefixes.get(prefix),
        };
        if let Some(route) = &mut route {
            route.preference = self.overrides.apply(route.preference);
        }
        route_set.put(prefix, route.as_ref());
    }
}

impl Backend for BgpBackend {
    fn apply(&mut self, directives: &Directives) {
        let mut route_set =
            RouteSet { routes: self.routes.get().routes.clone(), deadlines: directives.deadlines.clone() };
        let mut affected = self.prefixes.update(&directives.routed);
        if self.is_enabled_by_flags {
            affected.extend(directives.vips.changed_keys(&self.applied).map(|vip| vip.network()));
            self.applied.clone_from(&directives.vips);
        }
        for prefix in affected {
            self.update_route(&mut route_set, prefix);
        }
        // Publishing blocks while a peer is applying the previous set. Afterwards, that peer's status lists those
        // routes, so `status` misses none that are in flight.
        self.routes.set(route_set);
    }

    fn status(&mut self) -> Option<BackendStatus> {
        // The backend then counts as disabled, so that the other backends' VIPs do not wait for it.
        if !self.is_enabled_by_flags {
            return None;
        }
        self.delivery.update(&self.routes.get(), &self.peers.get_and_update());
        Some(self.delivery.status())
    }

    async fn changed(&mut self) -> bool {
        self.peers.changed().await.is_ok()
    }
}

// Derives from the peers' status which VIPs are advertised, and which may still attract traffic.
//
// A VIP is *advertised* once every established peer that can receive its route has it in the current leadership term.
// A handover waits for that. It is *outstanding* while any peer may still have the route, and is not unbound until
// then.

/// The delivery state of all routes. An update evaluates only the routes that it affects.
#[derive(Debug, Default)]
struct Delivery {
    /// The inputs of the last update.
    route_set: RouteSet,
    peers: BTreeMap<PeerKey, PeerRoutes>,
    /// The number of delivered advertisements in each term.
    delivered_terms: BTreeMap<u64, usize>,
    /// The routes that none of their recipients can receive, by term.
    undeliverable: BTreeMap<u64, BTreeSet<IpNetwork>>,
    /// The VIPs whose route any peer may still have.
    outstanding: Set<Vip>,
    /// The advertised VIPs, each with its term.
    advertised: Map<Vip, u64>,
}

/// The part of a peer's status that concerns routes.
#[derive(Debug, Default)]
struct PeerRoutes {
    is_established: bool,
    /// The prefixes that the peer may have.
    outstanding: Set<IpNetwork>,
    /// Empty unless the session is established.
    announced: Map<IpNetwork, Advertised>,
    /// The prefixes that this session cannot carry, with the reason.
    unsendable: Map<IpNetwork, Unsendable>,
}

/// How far a route has come with the established peers that it is meant for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// There is no such peer, or one of them has yet to receive it.
    Pending,
    /// None of them can receive it.
    Undeliverable,
    /// All that can receive it have it.
    Delivered,
}

impl PeerRoutes {
    fn new(status: &PeerStatus) -> Self {
        let is_established = status.established();
        Self {
            is_established,
            outstanding: status.outstanding.clone(),
            announced: if is_established { status.announced.clone() } else { Map::new() },
            unsendable: status.unsendable.clone(),
        }
    }
}

impl Delivery {
    fn status(&self) -> BackendStatus {
        BackendStatus {
            outstanding: self.outstanding.clone(),
            advertised: self.advertised.clone(),
            ..BackendStatus::default()
        }
    }

    fn update(&mut self, route_set: &RouteSet, peers: &BTreeMap<PeerKey, PeerStatus>) {
        for prefix in self.replace_inputs(route_set, peers) {
            self.evaluate(prefix);
        }
    }

    /// Stores the inputs, and returns the prefixes that their changes affect.
    fn replace_inputs(&mut self, route_set: &RouteSet, peers: &BTreeMap<PeerKey, PeerStatus>) -> BTreeSet<IpNetwork> {
        let mut affected = BTreeSet::new();
        let old_route_set = std::mem::replace(&mut self.route_set, route_set.clone());
        for change in route_set.routes.changes_since(&old_route_set.routes) {
            affected.insert(*change.key);
            // `evaluate` knows only the new term, so the entry of the old one is removed here.
            if let Some(term) = change.old.and_then(|route| route.term) {
                self.set_undeliverable(term, *change.key, false);
            }
        }

        let mut old_peers = std::mem::take(&mut self.peers);
        for (key, status) in peers {
            let new = PeerRoutes::new(status);
            let old = old_peers.remove(key).unwrap_or_default();
            self.compare_peer(&old, &new, &mut affected);
            self.peers.insert(key.clone(), new);
        }
        for removed in old_peers.values() {
            self.compare_peer(removed, &PeerRoutes::default(), &mut affected);
        }
        affected
    }

    /// Adds the prefixes that a peer's change affects, and updates the count of deliveries.
    fn compare_peer(&mut self, old: &PeerRoutes, new: &PeerRoutes, affected: &mut BTreeSet<IpNetwork>) {
        // Every route gains or loses a possible recipient.
        if old.is_established != new.is_established {
            affected.extend(self.route_set.routes.keys());
        }
        affected.extend(new.outstanding.changed_keys(&old.outstanding));
        affected.extend(new.unsendable.changed_keys(&old.unsendable));

        for change in new.announced.changes_since(&old.announced) {
            affected.insert(*change.key);
            if let Some(term) = change.new.and_then(|route| route.term) {
                self.count_delivery(term, affected);
            }
            if let Some(term) = change.old.and_then(|route| route.term) {
                self.discount_delivery(term, affected);
            }
        }
    }

    /// The first delivery in a term affects the term's undeliverable routes.
    fn count_delivery(&mut self, term: u64, affected: &mut BTreeSet<IpNetwork>) {
        let count = self.delivered_terms.entry(term).or_default();
        *count += 1;
        if *count == 1 {
            affected.extend(self.undeliverable.get(&term).into_iter().flatten());
        }
    }

    /// The end of the last delivery in a term affects the term's undeliverable routes.
    fn discount_delivery(&mut self, term: u64, affected: &mut BTreeSet<IpNetwork>) {
        let Some(count) = self.delivered_terms.get_mut(&term) else { return };
        *count -= 1;
        if *count == 0 {
            self.delivered_terms.remove(&term);
            affected.extend(self.undeliverable.get(&term).into_iter().flatten());
        }
    }

    /// Updates the status of the VIP with this host prefix. A shorter prefix belongs to no single VIP.
    fn evaluate(&mut self, prefix: IpNetwork) {
        let vip = Vip::new(prefix.ip());
        if vip.network() != prefix {
            return;
        }
        // A claim that yields only routes does not need the address, so its route must not delay unbinding.
        let is_independent = self.route_set.routes.get(&prefix).is_some_and(|route| route.via.is_routes());
        let is_outstanding = self.peers.values().any(|peer| peer.outstanding.contains(&prefix));
        self.outstanding.put(vip, is_outstanding && !is_independent);

        // Only the route of an elected leader has a term to report.
        let Some(term) = self.route_set.routes.get(&prefix).and_then(|route| route.term) else {
            self.advertised.put(vip, None);
            return;
        };
        let progress = self.progress(prefix, term);
        self.set_undeliverable(term, prefix, progress == Progress::Undeliverable);
        let is_advertised = match progress {
            Progress::Pending => false,
            // Such a route must not hold up a handover, but only if some other route of its term has arrived.
            Progress::Undeliverable => self.delivered_terms.contains_key(&term),
            Progress::Delivered => true,
        };
        self.advertised.put(vip, is_advertised.then_some(term));
    }

    /// How far the route of this term has come.
    fn progress(&self, prefix: IpNetwork, term: u64) -> Progress {
        let Some(route) = self.route_set.routes.get(&prefix) else { return Progress::Pending };
        let mut progress = Progress::Pending;
        for (key, peer) in &self.peers {
            if !peer.is_established || !route.attributes.is_for(&key.host) {
                continue;
            }
            let has_route = peer.announced.get(&prefix).is_some_and(|sent| sent.term == Some(term));
            let can_receive = !peer.unsendable.contains_key(&prefix);
            if has_route {
                progress = Progress::Delivered;
            } else if can_receive {
                return Progress::Pending;
            } else if progress != Progress::Delivered {
                progress = Progress::Undeliverable;
            }
        }
        progress
    }

    fn set_undeliverable(&mut self, term: u64, prefix: IpNetwork, is_undeliverable: bool) {
        if is_undeliverable {
            self.undeliverable.entry(term).or_default().insert(prefix);
        } else if let Some(prefixes) = self.undeliverable.get_mut(&term) {
            prefixes.remove(&prefix);
            if prefixes.is_empty() {
                self.undeliverable.remove(&term);
            }
        }
    }
}

/// How the settings change the preference of routes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Overrides {
    #[default]
    None,
    /// `--bgpOrigin` is set.
    PinOrigin(Origin),
    /// The AS-path fence is on. iBGP carries no prepends, so a leaf would prefer its failed node's route to any from the
    /// spine. A route that beats no stale one therefore gets a LOCAL_PREF that loses to those.
    YieldAtRest,
}

impl Overrides {
    pub(super) const fn of(config: &Config) -> Self {
        match config.bgp_origin {
            Some(origin) => Self::PinOrigin(origin),
            // A leader must not yield to another rack's standby route.
            None if config.bgp.as_path_fence.is_some() && !config.bgp.standby => Self::YieldAtRest,
            None => Self::None,
        }
    }

    fn apply(self, preference: Preference) -> Preference {
        match self {
            Self::PinOrigin(origin) => Preference { origin, ..preference },
            // Within one AS the ORIGIN is IGP, and the term's LOCAL_PREF is the fence.
            Self::YieldAtRest if preference.origin == Origin::Incomplete => {
                let local_pref = preference.local_pref.min(Some(YIELDING_LOCAL_PREF));
                Preference { local_pref, ..preference }
            }
            Self::YieldAtRest | Self::None => preference,
        }
    }
}

// Derives the prefixes that BGPAdvertisements call for.
//
// Their claims name routes, and a route *yields* the prefix to which it masks the claimed address. An aggregate is
// yielded by many addresses. Each prefix therefore counts its distinct routes, so that a change visits no other address.

/// The prefixes that claims yield.
#[derive(Debug, Default)]
struct Prefixes {
    /// The claims as of the last update.
    claims: Map<Vip, Arc<[Claim]>>,
    contributions: BTreeMap<IpNetwork, Contributions>,
}

/// What the claims contribute to one prefix.
#[derive(Debug, Default)]
struct Contributions {
    /// The distinct routes. There is at most one per advertisement, so a linear search suffices.
    routes: Vec<CountedRoute>,
    /// The sum of the claims' weights.
    weight: u64,
}

#[derive(Debug)]
struct CountedRoute {
    route: Route,
    /// How often the claims name it.
    count: usize,
}

impl Contributions {
    fn add_route(&mut self, route: &Route) {
        match self.routes.iter_mut().find(|counted| counted.route == *route) {
            Some(counted) => counted.count += 1,
            None => self.routes.push(CountedRoute { route: route.clone(), count: 1 }),
        }
    }

    fn remove_route(&mut self, route: &Route) {
        if let Some(counted) = self.routes.iter_mut().find(|counted| counted.route == *route) {
            counted.count -= 1;
        }
        self.routes.retain(|counted| counted.count > 0);
    }
}

impl Prefixes {
    /// Follows the claims, and returns the prefixes for which [`Self::get`] may have changed.
    fn update(&mut self, claims: &Map<Vip, Arc<[Claim]>>) -> BTreeSet<IpNetwork> {
        let before = std::mem::replace(&mut self.claims, claims.clone());
        let mut affected = BTreeSet::new();
        for change in claims.changes_since(&before) {
            for claim in change.new.into_iter().flat_map(|claims| claims.iter()) {
                self.add(claim, &mut affected);
            }
            for claim in change.old.into_iter().flat_map(|claims| claims.iter()) {
                self.remove(claim, &mut affected);
            }
        }
        affected
    }

    /// The advertisement of a prefix, if any claim yields it.
    fn get(&self, prefix: IpNetwork) -> Option<Announcement> {
        let contributions = self.contributions.get(&prefix)?;
        let via = Via::Routes(contributions.routes.iter().map(|counted| counted.route.clone()).collect());
        // A sum of zero means that no claim is weighted.
        let weight = NonZeroU32::new(u32::try_from(contributions.weight).unwrap_or(u32::MAX));
        Some(Announcement { interface: Interface::None, via, weight, ..Announcement::new(Until::Forever) })
    }

    /// Counts the routes of a claim, and adds their prefixes to `affected`.
    fn add(&mut self, claim: &Claim, affected: &mut BTreeSet<IpNetwork>) {
        for (prefix, routes) in routes_by_prefix(claim) {
            let contributions = self.contributions.entry(prefix).or_default();
            contributions.weight += weight_of(claim);
            for route in routes {
                contributions.add_route(route);
            }
            affected.insert(prefix);
        }
    }

    /// Undoes [`Self::add`].
    fn remove(&mut self, claim: &Claim, affected: &mut BTreeSet<IpNetwork>) {
        for (prefix, routes) in routes_by_prefix(claim) {
            let Some(contributions) = self.contributions.get_mut(&prefix) else { continue };
            contributions.weight -= weight_of(claim);
            for route in routes {
                contributions.remove_route(route);
            }
            if contributions.routes.is_empty() {
                self.contributions.remove(&prefix);
            }
            affected.insert(prefix);
        }
    }
}

/// Groups the routes of a claim, so that its weight counts once for each prefix.
fn routes_by_prefix(claim: &Claim) -> BTreeMap<IpNetwork, Vec<&Route>> {
    let mut routes: BTreeMap<IpNetwork, Vec<&Route>> = BTreeMap::new();
    for route in claim.via.routes() {
        routes.entry(route.prefix(claim.vip)).or_default().push(route);
    }
    routes
}

fn weight_of(claim: &Claim) -> u64 {
    claim.weight.map_or(0, |weight| weight.get().into())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::num::NonZeroU32;
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::base::peer::BGP_PORT;
    use crate::base::time::{Instant, Until};
    use crate::base::vip::{Claim, FenceAttributes, Nodes, Route, Via};
    use crate::protocols::bgp::adj_out::Unsendable;
    use crate::protocols::bgp::fsm::StateName;
    use crate::protocols::bgp::{Advertised, PeerHost};
    use crate::settings::tests::config;
    use crate::wire::bgp::Communities;

    fn vip(last: u8) -> Vip {
        Vip::new([192, 0, 2, last].into())
    }

    const OLD_TERM: u64 = 7;
    const NEW_TERM: u64 = 8;

    /// An established peer that has received the `announced` VIPs, each in a term, and cannot receive the `unsendable`.
    fn peer(announced: &[(Vip, u64)], unsendable: &[Vip]) -> PeerStatus {
        let since = Instant::from_boot(Duration::ZERO);
        let mut status = PeerStatus::unknown(since, false);
        status.state = StateName::Established;
        for (vip, term) in announced {
            status.announced.insert(vip.network(), Advertised { since, term: Some(*term) });
            status.outstanding.insert(vip.network());
        }
        status.unsendable = unsendable.iter().map(|vip| (vip.network(), Unsendable::NoNextHop)).collect();
        status
    }

    /// Gives each peer an address of its own.
    fn by_key(peers: &[PeerStatus]) -> BTreeMap<PeerKey, PeerStatus> {
        let keys = (1..).map(|last| PeerKey { host: PeerHost::Address([10, 0, 0, last].into()), port: BGP_PORT });
        keys.zip(peers.iter().cloned()).collect()
    }

    /// A claim with one route for each prefix length. Their LOCAL_PREF is the last byte of the VIP, so that a merged
    /// route shows where it came from.
    fn routed_claim(last: u8, prefix_lengths: &[u8], weight: Option<u32>) -> Arc<[Claim]> {
        let routes = prefix_lengths.iter().map(|&prefix_length| Route {
            prefix_length,
            peers: None,
            communities: Communities::default(),
            local_pref: Some(last.into()),
            prepend: None,
        });
        let via = Via::Routes(routes.collect());
        Arc::new([Claim { via, weight: weight.and_then(NonZeroU32::new), ..Claim::new(vip(last), Nodes::All) }])
    }

    fn describe(prefix: &IpNetwork, announcement: &Announcement) -> String {
        let merged = Route::merge(announcement.via.routes(), &BTreeSet::new()).unwrap();
        let weight = announcement.weight.map_or(0, NonZeroU32::get);
        format!("{prefix} pref={} weight={weight}", merged.local_pref.unwrap())
    }

    #[test]
    fn an_aggregate_has_the_attributes_of_the_claims_that_currently_yield_it() {
        let (bgp, routes) = BgpBackend::new(publish::constant(BTreeMap::new()));
        let mut bgp = bgp.for_routed_claims_only();
        let mut directives = Directives::default();
        // This VIP follows the flags, so it must get no route.
        directives.put(vip(9), Some(Directive::Announce(Announcement::new(Until::Forever).into())));
        let mut set_claims = |last, claims| {
            directives.routed.put(vip(last), claims);
            bgp.apply(&directives);
            routes.get().routes.iter().map(|(prefix, route)| describe(prefix, route)).collect::<Vec<_>>()
        };

        // A claim's weight counts once per prefix. The weights of several claims add up, and the highest LOCAL_PREF wins.
        assert_eq!(set_claims(1, Some(routed_claim(1, &[24, 24], Some(1)))), ["192.0.2.0/24 pref=1 weight=1"]);
        assert_eq!(
            set_claims(2, Some(routed_claim(2, &[24, 32], Some(3)))),
            ["192.0.2.0/24 pref=2 weight=4", "192.0.2.2/32 pref=2 weight=3"]
        );

        // The claims leave the aggregate one after the other.
        assert_eq!(
            set_claims(2, Some(routed_claim(2, &[32], None))),
            ["192.0.2.0/24 pref=1 weight=1", "192.0.2.2/32 pref=2 weight=0"]
        );
        assert_eq!(set_claims(1, None), ["192.0.2.2/32 pref=2 weight=0"]);
        assert_eq!(set_claims(2, None), [""; 0]);
    }

    #[test]
    fn routes_that_claims_name_keep_no_address_bound() {
        let mut status = peer(&[(vip(1), 0)], &[]);
        status.outstanding.insert("192.0.2.0/24".parse().unwrap());
        let (mut bgp, _routes) = BgpBackend::new(publish::constant(by_key(&[status])));

        let routed = [(vip(1), routed_claim(1, &[24, 32], None))].into();
        bgp.apply(&Directives { routed, ..Directives::default() });
        assert_eq!(bgp.status(), Some(BackendStatus::default()));
    }

    #[test]
    fn a_vip_is_advertised_once_every_possible_recipient_has_it_in_its_term() {
        let (peers, peers_rx) = publish::channel(BTreeMap::new());
        let (mut bgp, routes) = BgpBackend::new(peers_rx);
        let [first, second, unelected, unbound] = [1, 2, 3, 4].map(vip);
        let announce = |term| Directive::Announce(Announcement { term, ..Announcement::new(Until::Forever) }.into());
        let vips = [
            (first, announce(Some(OLD_TERM))),
            (second, announce(Some(NEW_TERM))),
            (unelected, announce(None)),
            (unbound, Directive::HandsOff),
        ];
        bgp.apply(&Directives { vips: vips.into(), ..Directives::default() });
        let prefixes: Vec<IpNetwork> = routes.get().routes.keys().copied().collect();
        assert_eq!(prefixes, [first, second, unelected].map(Vip::network));

        let mut advertised = |statuses: &[PeerStatus]| {
            peers.send(by_key(statuses));
            bgp.status().unwrap().advertised.into_iter().collect::<Vec<_>>()
        };
        let first_only = [(first, OLD_TERM)];
        let both = [(first, OLD_TERM), (second, NEW_TERM)];
        assert_eq!(advertised(&[]), []);
        // The peer has the second route from an earlier term.
        assert_eq!(advertised(&[peer(&[(first, OLD_TERM), (second, OLD_TERM)], &[])]), first_only);
        // A peer is waited for only if it can receive the route.
        assert_eq!(advertised(&[peer(&both, &[]), peer(&[(second, NEW_TERM)], &[first])]), both);
        assert_eq!(advertised(&[peer(&both, &[]), peer(&first_only, &[])]), first_only);
        // A route that no peer can receive counts as advertised once another route of its term has arrived.
        assert_eq!(advertised(&[peer(&[], &[first, second])]), []);
        assert_eq!(advertised(&[peer(&[(second, OLD_TERM)], &[first])]), first_only);
    }

    #[test]
    fn only_a_resting_route_under_the_as_path_fence_yields_to_ebgp_routes() {
        let sent = |flags: &[(&str, &str)], origin| {
            let overrides = Overrides::of(&config(&[&[("leaderElection", "true")], flags].concat(), &[]));
            let sent = overrides.apply(Preference::of_term(5000, FenceAttributes { prepend: 0, origin }));
            (sent.origin, sent.local_pref.unwrap())
        };
        let fence = ("bgpASPathFence", "3");
        assert_eq!(sent(&[], Origin::Incomplete), (Origin::Incomplete, 5000));
        assert_eq!(sent(&[fence], Origin::Incomplete), (Origin::Incomplete, 99));
        assert_eq!(sent(&[fence], Origin::Egp), (Origin::Egp, 5000));
        assert_eq!(sent(&[fence], Origin::Igp), (Origin::Igp, 5000));
        assert_eq!(sent(&[fence, ("bgpStandby", "true")], Origin::Incomplete), (Origin::Incomplete, 5000));
        assert_eq!(sent(&[fence, ("bgpOrigin", "igp")], Origin::Incomplete), (Origin::Igp, 5000));
        assert_eq!(sent(&[fence, ("bgpOrigin", "incomplete")], Origin::Igp), (Origin::Incomplete, 5000));
    }
}

#[cfg(test)]
mod delivery_tests {
    use std::net::IpAddr;
    use std::sync::Arc;
    use std::time::Duration;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::base::time::{Instant, Until};
    use crate::base::vip::{Announcement, GrantKey, PeerHost};
    use crate::protocols::bgp::fsm::StateName;

    const T0: Instant = Instant::from_boot(Duration::ZERO);

    fn prefix(number: u32) -> IpNetwork {
        IpAddr::from((0x0a40_0000 + number).to_be_bytes()).into()
    }

    fn key(number: u8) -> PeerKey {
        PeerKey { host: PeerHost::Address([10, 0, 0, number].into()), port: 179 }
    }

    fn route(term: Option<u64>) -> Announcement {
        Announcement { term, ..Announcement::new(Until::Forever) }
    }

    #[derive(Default)]
    struct Inputs {
        set: RouteSet,
        peers: BTreeMap<PeerKey, PeerStatus>,
    }

    #[derive(Clone, Debug)]
    enum Step {
        Route { number: u32, term: Option<u64>, only_peer: Option<u8> },
        RemoveRoute(u32),
        Session { peer: u8, state: StateName },
        RemovePeer(u8),
        AtPeer { peer: u8, number: u32, state: RouteState },
    }

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum RouteState {
        Absent,
        Queued,
        Unsendable,
        Sent(Option<u64>),
    }

    impl Inputs {
        fn peer(&mut self, number: u8) -> &mut PeerStatus {
            let established = PeerStatus { state: StateName::Established, ..PeerStatus::unknown(T0, false) };
            self.peers.entry(key(number)).or_insert(established)
        }

        fn apply(&mut self, step: Step) {
            match step {
                Step::Route { number, term, only_peer } => {
                    let mut route = route(term);
                    route.attributes.peers = only_peer.map(|peer| Arc::new([key(peer).host].into()));
                    self.set.put(prefix(number), Some(&route));
                }
                Step::RemoveRoute(number) => self.set.put(prefix(number), None),
                Step::Session { peer, state } => self.peer(peer).state = state,
                Step::RemovePeer(peer) => self.peers.retain(|known, _| *known != key(peer)),
                Step::AtPeer { peer, number, state } => {
                    let status = self.peer(peer);
                    let sent =
                        if let RouteState::Sent(term) = state { Some(Advertised { since: T0, term }) } else { None };
                    status.outstanding.put(prefix(number), sent.is_some() || state == RouteState::Queued);
                    status.announced.put(prefix(number), sent);
                    status
                        .unsendable
                        .put(prefix(number), (state == RouteState::Unsendable).then_some(Unsendable::NoNextHop));
                }
            }
        }

        /// The status by its definition, from all routes and peers.
        fn oracle(&self) -> BackendStatus {
            let mut status = BackendStatus::default();
            for peer in self.peers.values() {
                status.outstanding.extend(peer.outstanding.iter().map(|prefix| Vip::new(prefix.ip())));
            }

            let established: Vec<_> = self.peers.iter().filter(|(_, peer)| peer.established()).collect();
            let delivered = established.iter().flat_map(|(_, peer)| peer.announced.values());
            let terms: BTreeSet<u64> = delivered.filter_map(|sent| sent.term).collect();
            for (prefix, route) in &self.set.routes {
                let Some(term) = route.term.filter(|term| terms.contains(term)) else { continue };
                let has_it = |peer: &PeerStatus| peer.announced.get(prefix).is_some_and(|sent| sent.term == Some(term));
                let mut recipients =
                    established.iter().filter(|(key, _)| route.attributes.is_for(&key.host)).peekable();
                if recipients.peek().is_some()
                    && recipients.all(|(_, peer)| has_it(peer) || peer.unsendable.contains_key(prefix))
                {
                    status.advertised.insert(Vip::new(prefix.ip()), term);
                }
            }
            status
        }
    }

    fn step() -> impl Strategy<Value = Step> {
        let term = || prop::option::weighted(0.9, 0..2_u64);
        let session = prop::sample::select(vec![StateName::Idle, StateName::Established]);
        let state = prop_oneof![
            1 => Just(RouteState::Absent),
            1 => Just(RouteState::Queued),
            3 => Just(RouteState::Unsendable),
            4 => term().prop_map(RouteState::Sent),
        ];
        let route = (0..3_u32, term(), prop::option::weighted(0.2, 0..2_u8));
        prop_oneof![
            4 => route.prop_map(|(number, term, only_peer)| Step::Route { number, term, only_peer }),
            1 => (0..3_u32).prop_map(Step::RemoveRoute),
            2 => (0..2_u8, session).prop_map(|(peer, state)| Step::Session { peer, state }),
            1 => (0..2_u8).prop_map(Step::RemovePeer),
            12 => (0..2_u8, 0..3_u32, state).prop_map(|(peer, number, state)| Step::AtPeer { peer, number, state }),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 96, ..ProptestConfig::default() })]

        #[test]
        fn incremental_evaluation_agrees_with_a_full_one(rounds in prop::collection::vec(prop::collection::vec(step(), 1..4), 1..40)) {
            let mut inputs = Inputs::default();
            let mut delivery = Delivery::default();
            for steps in rounds {
                for step in steps {
                    inputs.apply(step);
                }
                delivery.update(&inputs.set, &inputs.peers);

                let mut fresh = Delivery::default();
                fresh.update(&inputs.set, &inputs.peers);
                prop_assert_eq!(delivery.status(), inputs.oracle());
                prop_assert_eq!(fresh.status(), inputs.oracle());
                prop_assert_eq!(&delivery.undeliverable, &fresh.undeliverable);
                prop_assert_eq!(&delivery.delivered_terms, &fresh.delivered_terms);
            }
        }
    }

    #[test]
    fn one_change_among_thousands_affects_one_route_and_a_renewal_none() {
        let mut inputs = Inputs::default();
        for number in 0..2000 {
            inputs.apply(Step::Route { number, term: Some(7), only_peer: None });
            let state = if number % 2 == 0 { RouteState::Sent(Some(7)) } else { RouteState::Unsendable };
            inputs.apply(Step::AtPeer { peer: 0, number, state });
        }
        let mut delivery = Delivery::default();
        delivery.update(&inputs.set, &inputs.peers);
        assert_eq!(delivery.status().advertised.len(), 2000);

        inputs.set.deadlines = [(GrantKey::All, Until::At(T0))].into_iter().collect();
        inputs.peer(0).established_count += 1;
        assert_eq!(delivery.replace_inputs(&inputs.set, &inputs.peers), [].into());
        for step in [Step::RemoveRoute(1000), Step::AtPeer { peer: 0, number: 1000, state: RouteState::Absent }] {
            inputs.apply(step);
            assert_eq!(delivery.replace_inputs(&inputs.set, &inputs.peers), [prefix(1000)].into());
        }
    }
}
