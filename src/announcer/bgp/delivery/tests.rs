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
                let sent = if let RouteState::Sent(term) = state { Some(Advertised { since: T0, term }) } else { None };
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
            let mut recipients = established.iter().filter(|(key, _)| route.attributes.is_for(&key.host)).peekable();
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
