//! Derives from the peers' status which VIPs are advertised, and which may still attract traffic.
//!
//! A VIP is *advertised* once every established peer that can receive its route has it in the current leadership term.
//! A handover waits for that. It is *outstanding* while any peer may still have the route, and is not unbound until
//! then.

use std::collections::{BTreeMap, BTreeSet};

use ipnetwork::IpNetwork;

use vipcast_base::keyed::{Map, Set};
use vipcast_base::observed::BackendStatus;
use vipcast_base::vip::Vip;
use vipcast_protocols::bgp::adj_out::Unsendable;
use vipcast_protocols::bgp::{Advertised, PeerKey, PeerStatus, RouteSet};

/// The delivery state of all routes. An update evaluates only the routes that it affects.
#[derive(Debug, Default)]
pub(super) struct Delivery {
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

impl Delivery {
    pub(super) fn status(&self) -> BackendStatus {
        BackendStatus {
            outstanding: self.outstanding.clone(),
            advertised: self.advertised.clone(),
            ..BackendStatus::default()
        }
    }

    pub(super) fn update(&mut self, route_set: &RouteSet, peers: &BTreeMap<PeerKey, PeerStatus>) {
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

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::sync::Arc;
    use std::time::Duration;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use vipcast_base::time::{Instant, Until};
    use vipcast_base::vip::{Announcement, GrantKey, PeerHost};
    use vipcast_protocols::bgp::fsm::StateName;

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
