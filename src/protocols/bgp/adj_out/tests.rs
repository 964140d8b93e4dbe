mod delivery;
mod incremental;

use std::net::IpAddr;
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use vipcast_base::time::Until;
use vipcast_base::vip::{Announcement, PeerHost, Preference};
use vipcast_wire::bgp::{Communities, Community, NextHop, Origin, Route};

const T0: Instant = Instant::from_boot(Duration::from_secs(1000));

fn at(s: u64) -> Instant {
    T0 + Duration::from_secs(s)
}

fn net(text: &str) -> IpNetwork {
    text.parse().unwrap()
}

fn ebgp() -> Profile {
    Profile {
        peer: PeerHost::Address([10, 0, 0, 2].into()),
        local_as: 65001,
        ibgp: false,
        families: [Family::Ipv4Unicast, Family::Ipv6Unicast].into(),
        next_hop_v4: hop("10.0.0.1"),
        next_hop_v6: hop("2001:db8::1"),
        attributes: Attributes::default(),
        loopback_next_hop: false,
    }
}

fn hop(address: &str) -> Option<NextHop> {
    Some(address.parse::<IpAddr>().unwrap().into())
}

fn announcement(until: Until, med: u32) -> Announcement {
    let preference = Preference { med: Some(med), local_pref: Some(7), ..Preference::default() };
    Announcement { term: Some(9), preference, ..Announcement::new(until) }
}

fn routes<const N: usize>(routes: [(&str, Announcement); N]) -> RouteSet {
    routes.into_iter().map(|(prefix, announcement)| (net(prefix), announcement)).collect()
}

fn poll_all(adj: &mut AdjOut, now: Instant) -> Vec<Update> {
    std::iter::from_fn(|| adj.poll(now)).map(|sent| sent.update).collect()
}

fn outstanding(adj: &AdjOut) -> BTreeSet<IpNetwork> {
    adj.outstanding().iter().copied().collect()
}

/// The expiry, computed from every route that the peer may hold.
fn earliest_expiry(adj: &AdjOut) -> Option<Instant> {
    let sent = adj.sent.values().map(|sent| &sent.deadline);
    let held = sent.chain(adj.withdrawn.values().map(|withdrawn| &withdrawn.deadline));
    held.filter_map(|deadline| adj.desired.deadlines().resolve(deadline).end()).min()
}

/// An eBGP route with default attributes.
fn route(prefix: &str, next_hop: &str) -> Route {
    Route {
        prefix: net(prefix),
        origin: Origin::Igp,
        next_hop: next_hop.parse::<IpAddr>().unwrap().into(),
        as_path: vec![65001],
        med: None,
        local_pref: None,
        communities: Communities::default(),
    }
}

fn announce(prefix: &str, next_hop: &str, med: u32) -> Update {
    Update::Announce(Route { med: Some(med), ..route(prefix, next_hop) })
}

/// An iBGP route.
fn internal(prefix: &str, med: Option<u32>, local_pref: u32) -> Route {
    Route { as_path: vec![], med, local_pref: Some(local_pref), ..route(prefix, "10.0.0.1") }
}

fn withdraw(prefix: &str) -> Update {
    Update::Withdraw(net(prefix))
}

const V4_END: Update = Update::EndOfRib(Family::Ipv4Unicast);
const V6_END: Update = Update::EndOfRib(Family::Ipv6Unicast);
const A: &str = "10.88.0.40/32";
const B: &str = "10.88.0.41/32";
const C: &str = "2001:db8:88::40/128";

/// A session over which A and B were announced and confirmed.
fn with_a_and_b() -> AdjOut {
    let mut adj = AdjOut::new(ebgp());
    adj.set_routes(T0, &routes([(A, announcement(Until::At(at(10)), 5)), (B, announcement(Until::At(at(10)), 5))]));
    assert_eq!(poll_all(&mut adj, T0), [announce(A, "10.0.0.1", 5), announce(B, "10.0.0.1", 5), V4_END, V6_END]);
    adj
}

#[test]
fn the_first_set_ends_with_the_end_of_rib_of_each_family() {
    let mut adj = AdjOut::new(ebgp());
    adj.set_routes(T0, &routes([(A, announcement(Until::Forever, 5)), (C, announcement(Until::Forever, 6))]));
    let expected = [announce(A, "10.0.0.1", 5), announce(C, "2001:db8::1", 6), V4_END, V6_END];
    assert_eq!(poll_all(&mut adj, T0), expected);
    assert_eq!(poll_all(&mut adj, T0), []);
    let mut empty = AdjOut::new(Profile { families: [Family::Ipv4Unicast].into(), ..ebgp() });
    assert_eq!(poll_all(&mut empty, T0), [V4_END]);
}

#[test]
fn ibgp_routes_have_an_empty_path_and_local_pref() {
    let mut adj = AdjOut::new(Profile { ibgp: true, ..ebgp() });
    let unspecified = Announcement { preference: Preference::default(), ..announcement(Until::Forever, 0) };
    adj.set_routes(T0, &routes([(A, announcement(Until::Forever, 5)), (B, unspecified)]));
    let a = Update::Announce(internal(A, Some(5), 7));
    let b = Update::Announce(internal(B, None, 100));
    assert_eq!(poll_all(&mut adj, T0), [a, b, V4_END, V6_END]);
}

fn communities(text: &str) -> Communities {
    text.split(' ').map(|one| one.parse::<Community>().unwrap()).collect()
}

/// The route that is advertised for these peer and route attributes.
fn sent(profile: Profile, attributes: Attributes) -> Vec<Update> {
    let mut adj = AdjOut::new(Profile { families: [Family::Ipv4Unicast].into(), ..profile });
    adj.set_routes(T0, &routes([(A, Announcement { attributes, ..announcement(Until::Forever, 5) })]));
    poll_all(&mut adj, T0)
}

#[test]
fn route_attributes_override_peer_attributes_and_both_override_the_fence() {
    let of_peer = Attributes {
        communities: communities("65000:2 no-export"),
        med: Some(20),
        local_pref: Some(200),
        prepend: Some(1),
        peers: None,
    };
    let of_route = Attributes {
        communities: communities("65000:1 65000:2 65000:1:1"),
        med: Some(10),
        local_pref: Some(100),
        prepend: Some(3),
        peers: None,
    };
    let none = Attributes::default;
    let external = |attributes| Profile { attributes, ..ebgp() };
    let expected = |med, asns: usize, communities| {
        let med = Some(med);
        let as_path = vec![65001; asns];
        vec![Update::Announce(Route { med, as_path, communities, ..route(A, "10.0.0.1") }), V4_END]
    };
    let both = communities("65000:1 65000:2 no-export 65000:1:1");
    assert_eq!(sent(external(none()), none()), expected(5, 1, none().communities));
    assert_eq!(sent(external(of_peer.clone()), none()), expected(20, 2, of_peer.communities.clone()));
    assert_eq!(sent(external(none()), of_route.clone()), expected(10, 4, of_route.communities.clone()));
    assert_eq!(sent(external(of_peer.clone()), of_route.clone()), expected(10, 4, both.clone()));
    // For iBGP, LOCAL_PREF follows the same precedence and nothing is prepended.
    let inside = |attributes| Profile { ibgp: true, attributes, ..ebgp() };
    let expected = |med, local_pref, communities| {
        vec![Update::Announce(Route { communities, ..internal(A, Some(med), local_pref) }), V4_END]
    };
    assert_eq!(sent(inside(none()), none()), expected(5, 7, none().communities));
    assert_eq!(sent(inside(of_peer.clone()), none()), expected(20, 200, of_peer.communities.clone()));
    assert_eq!(sent(inside(of_peer), of_route), expected(10, 100, both));
}

#[test]
fn a_route_for_other_peers_is_withdrawn_and_reported() {
    let peers = |last: u8| Attributes {
        peers: Some([PeerHost::Address([10, 0, 0, last].into())].into_iter().collect::<BTreeSet<_>>().into()),
        ..Attributes::default()
    };
    let mut adj = with_a_and_b();
    let announcement = |attributes| Announcement { attributes, ..announcement(Until::At(at(10)), 5) };
    adj.set_routes(T0, &routes([(A, announcement(peers(2))), (B, announcement(peers(3)))]));
    assert_eq!(poll_all(&mut adj, T0), [withdraw(B)]);
    assert_eq!(adj.unsendable(), &[(net(B), Unsendable::OtherPeers)].into());
}

#[test]
fn prepend_counts_are_added_for_ebgp_only() {
    let attributes = Attributes { prepend: Some(2), ..Attributes::default() };
    let wanted = |prepend| {
        let preference = Preference { med: Some(5), local_pref: Some(7), prepend, ..Preference::default() };
        let announcement = Announcement { preference, ..Announcement::new(Until::Forever) };
        routes([A, B].map(|prefix| (prefix, announcement.clone())))
    };
    let external = |prefix, asns| {
        Update::Announce(Route { med: Some(5), as_path: vec![65001; asns], ..route(prefix, "10.0.0.1") })
    };
    let mut adj = AdjOut::new(Profile { attributes: attributes.clone(), ..ebgp() });
    adj.set_routes(T0, &wanted(12));
    assert_eq!(poll_all(&mut adj, T0), [external(A, 15), external(B, 15), V4_END, V6_END]);
    // The attributes are equal, so the routes share one message.
    let [a, b] = [A, B].map(|prefix| adj.sent[&net(prefix)].path.clone());
    assert!(Arc::ptr_eq(&a, &b));
    adj.set_routes(T0, &wanted(9));
    assert_eq!(poll_all(&mut adj, T0), [external(A, 12), external(B, 12)]);
    let mut inside = AdjOut::new(Profile { ibgp: true, attributes, ..ebgp() });
    inside.set_routes(T0, &wanted(12));
    let expected = [A, B].map(|prefix| Update::Announce(internal(prefix, Some(5), 7)));
    assert_eq!(poll_all(&mut inside, T0), [&expected[..], &[V4_END, V6_END]].concat());
    inside.set_routes(T0, &wanted(9));
    assert_eq!(poll_all(&mut inside, T0), []);
}

#[test]
fn attributes_that_changed_are_announced_at_once() {
    let mut adj = with_a_and_b();
    let attributes = Attributes { communities: communities("65000:1"), ..Attributes::default() };
    let tagged = Announcement { attributes: attributes.clone(), ..announcement(Until::At(at(10)), 5) };
    adj.set_routes(T0, &routes([(A, tagged), (B, announcement(Until::At(at(10)), 5))]));
    let communities = attributes.communities;
    let expected = Update::Announce(Route { communities, med: Some(5), ..route(A, "10.0.0.1") });
    assert_eq!(poll_all(&mut adj, T0), [expected]);
}

#[test]
fn an_ipv4_route_may_have_an_ipv6_next_hop() {
    let next_hop_v4 = hop("2001:db8::1");
    let expected = Update::Announce(Route { med: Some(5), ..route(A, "2001:db8::1") });
    assert_eq!(sent(Profile { next_hop_v4, ..ebgp() }, Attributes::default()), [expected, V4_END]);
}

#[test]
fn graceful_shutdown_readvertises_routes_with_the_lowest_preference() {
    let mut adj = AdjOut::new(Profile { ibgp: true, ..ebgp() });
    let wanted = routes([(A, announcement(Until::At(at(10)), 5))]);
    adj.set_routes(T0, &wanted);
    assert_eq!(poll_all(&mut adj, T0), [Update::Announce(internal(A, Some(5), 7)), V4_END, V6_END]);
    adj.set_graceful_shutdown(true);
    adj.set_routes(T0, &wanted);
    let communities = [Community::GRACEFUL_SHUTDOWN].into_iter().collect();
    let last_choice = Update::Announce(Route { communities, ..internal(A, Some(5), 0) });
    assert_eq!((poll_all(&mut adj, T0), adj.expiry()), (vec![last_choice], Some(at(10))));
    // Lease expiry is unaffected.
    adj.set_routes(T0, &routes([(A, announcement(Until::At(at(20)), 5))]));
    assert_eq!((poll_all(&mut adj, T0), adj.expiry()), (vec![], Some(at(20))));
    // The operator cancels the drain.
    adj.set_graceful_shutdown(false);
    adj.set_routes(T0, &routes([(A, announcement(Until::At(at(20)), 5))]));
    assert_eq!(poll_all(&mut adj, T0), [Update::Announce(internal(A, Some(5), 7))]);
    adj.set_routes(at(20), &routes([(A, announcement(Until::At(at(20)), 5))]));
    assert_eq!(poll_all(&mut adj, at(20)), [withdraw(A)]);
}

#[test]
fn withdrawals_come_before_announcements() {
    let mut adj = with_a_and_b();
    adj.set_routes(T0, &routes([(A, announcement(Until::At(at(10)), 4)), (C, announcement(Until::At(at(10)), 4))]));
    assert_eq!(poll_all(&mut adj, T0), [withdraw(B), announce(A, "10.0.0.1", 4), announce(C, "2001:db8::1", 4)]);
}

#[test]
fn a_withdrawal_overtakes_pending_advertisements() {
    let mut adj = AdjOut::new(ebgp());
    adj.set_routes(T0, &routes([(A, announcement(Until::Forever, 5)), (B, announcement(Until::Forever, 5))]));
    assert_eq!(adj.poll(T0), Some(announce(A, "10.0.0.1", 5).into()));
    adj.set_routes(T0, &routes([]));
    assert_eq!(outstanding(&adj), [net(A)].into());
    assert_eq!(poll_all(&mut adj, T0), [withdraw(A), V4_END, V6_END]);
}

#[test]
fn a_later_expiry_needs_no_update_but_a_changed_metric_does() {
    let mut adj = with_a_and_b();
    assert_eq!(adj.expiry(), Some(at(10)));
    adj.set_routes(T0, &routes([(A, announcement(Until::At(at(20)), 5)), (B, announcement(Until::At(at(15)), 5))]));
    assert_eq!((poll_all(&mut adj, T0), adj.expiry()), (vec![], Some(at(15))));
    adj.set_routes(T0, &routes([(A, announcement(Until::Forever, 4)), (B, announcement(Until::Forever, 5))]));
    assert_eq!((poll_all(&mut adj, T0), adj.expiry()), (vec![announce(A, "10.0.0.1", 4)], None));
    // LOCAL_PREF is not sent over eBGP, so changing it needs no UPDATE.
    let preferred = Announcement {
        preference: Preference { med: Some(5), local_pref: Some(9), ..Preference::default() },
        ..announcement(Until::Forever, 5)
    };
    adj.set_routes(T0, &routes([(A, announcement(Until::Forever, 4)), (B, preferred)]));
    assert_eq!(poll_all(&mut adj, T0), []);
}

#[test]
fn expired_routes_are_ignored() {
    let mut adj = with_a_and_b();
    adj.set_routes(at(10), &routes([(A, announcement(Until::At(at(10)), 5)), (B, announcement(Until::At(at(11)), 5))]));
    assert_eq!(poll_all(&mut adj, at(10)), [withdraw(A)]);
    // A route that expires before it is polled is not advertised.
    let mut late = AdjOut::new(ebgp());
    late.set_routes(T0, &routes([(A, announcement(Until::At(at(1)), 5))]));
    assert_eq!(poll_all(&mut late, at(1)), [V4_END, V6_END]);
    assert_eq!((outstanding(&late), late.expiry()), (BTreeSet::new(), None));
}

#[test]
fn a_route_that_comes_back_before_its_withdrawal_is_delivered_is_announced_again() {
    let mut adj = with_a_and_b();
    adj.set_routes(T0, &routes([]));
    assert_eq!(poll_all(&mut adj, T0), [withdraw(A), withdraw(B)]);
    adj.set_routes(T0, &routes([(A, announcement(Until::At(at(30)), 5))]));
    assert_eq!(poll_all(&mut adj, T0), [announce(A, "10.0.0.1", 5)]);
    adj.record_offset(200);
    assert!(adj.record_acknowledged(200));
    assert_eq!((outstanding(&adj), adj.expiry()), ([net(A)].into(), Some(at(30))));
}

#[test]
fn a_refresh_sends_the_family_again() {
    let mut adj = with_a_and_b();
    adj.set_routes(T0, &routes([(A, announcement(Until::Forever, 5)), (C, announcement(Until::Forever, 5))]));
    adj.resend(Family::Ipv4Unicast);
    assert_eq!(
        poll_all(&mut adj, T0),
        [withdraw(B), announce(A, "10.0.0.1", 5), announce(C, "2001:db8::1", 5), V4_END]
    );
    adj.resend(Family::Ipv6Unicast);
    // An unchanged route set does not cancel the route refresh.
    adj.set_routes(T0, &routes([(A, announcement(Until::Forever, 5)), (C, announcement(Until::Forever, 5))]));
    assert_eq!(poll_all(&mut adj, T0), [announce(C, "2001:db8::1", 5), V6_END]);
}

#[test]
fn repeated_route_refreshes_are_coalesced() {
    let mut adj = with_a_and_b();
    for _ in 0..1000 {
        adj.resend(Family::Ipv4Unicast);
    }
    // A refresh does no work until it is polled.
    assert_eq!(
        (&adj.to_announce, &adj.pending_end_of_rib, adj.is_drained()),
        (&BTreeSet::new(), &BTreeSet::new(), false)
    );
    let sent: Vec<_> = std::iter::from_fn(|| adj.poll(T0)).collect();
    assert_eq!(sent.iter().map(PendingUpdate::is_change).collect::<Vec<_>>(), [false; 3]);
    let sent: Vec<_> = sent.into_iter().map(|sent| sent.update).collect();
    assert_eq!(sent, [announce(A, "10.0.0.1", 5), announce(B, "10.0.0.1", 5), V4_END]);
    assert!(adj.is_drained());
}

#[test]
fn a_refreshed_route_is_a_change_only_if_its_attributes_differ() {
    let mut adj = with_a_and_b();
    adj.set_routes(T0, &routes([(A, announcement(Until::Forever, 5)), (B, announcement(Until::Forever, 4))]));
    adj.resend(Family::Ipv4Unicast);
    let sent: Vec<_> = std::iter::from_fn(|| adj.poll(T0)).collect();
    assert_eq!(
        sent,
        [
            PendingUpdate { update: announce(A, "10.0.0.1", 5), is_repeated: true },
            PendingUpdate { update: announce(B, "10.0.0.1", 4), is_repeated: false },
            PendingUpdate { update: V4_END, is_repeated: false },
        ]
    );
}

#[test]
fn unsendable_routes_are_reported_with_the_reason() {
    let set = routes([(A, announcement(Until::Forever, 5)), (C, announcement(Until::Forever, 5))]);
    let unsendable = |profile| {
        let mut adj = AdjOut::new(profile);
        adj.set_routes(T0, &set);
        (poll_all(&mut adj, T0), adj.unsendable().clone())
    };
    let v4 = [Family::Ipv4Unicast].into();
    assert_eq!(
        unsendable(Profile { families: v4, ..ebgp() }),
        (vec![announce(A, "10.0.0.1", 5), V4_END], [(net(C), Unsendable::FamilyNotNegotiated)].into())
    );
    assert_eq!(
        unsendable(Profile { next_hop_v6: None, ..ebgp() }),
        (vec![announce(A, "10.0.0.1", 5), V4_END, V6_END], [(net(C), Unsendable::NoNextHop)].into())
    );
    assert_eq!(
        unsendable(Profile { next_hop_v4: hop("10.88.0.40"), ..ebgp() }),
        (vec![announce(C, "2001:db8::1", 5), V4_END, V6_END], [(net(A), Unsendable::NextHopIsVip)].into())
    );
}

#[test]
fn a_martian_next_hop_is_never_sent() {
    let set = routes([(A, announcement(Until::Forever, 5)), (C, announcement(Until::Forever, 5))]);
    let sent = |profile| {
        let mut adj = AdjOut::new(profile);
        adj.set_routes(T0, &set);
        (poll_all(&mut adj, T0), adj.unsendable().clone())
    };
    for hop in ["0.0.0.0", "0.1.2.3", "127.0.0.1", "127.255.255.255", "224.0.0.5", "240.0.0.1", "255.255.255.255"] {
        assert_eq!(
            sent(Profile { next_hop_v4: self::hop(hop), ..ebgp() }),
            (vec![announce(C, "2001:db8::1", 5), V4_END, V6_END], [(net(A), Unsendable::MartianNextHop)].into()),
            "{hop}"
        );
    }
    for hop in ["::", "::1", "ff02::5", "::ffff:10.0.0.1"] {
        assert_eq!(
            sent(Profile { next_hop_v6: self::hop(hop), ..ebgp() }),
            (vec![announce(A, "10.0.0.1", 5), V4_END, V6_END], [(net(C), Unsendable::MartianNextHop)].into()),
            "{hop}"
        );
    }
    let local = Profile { next_hop_v4: hop("127.0.0.1"), loopback_next_hop: true, ..ebgp() };
    let expected = vec![announce(A, "127.0.0.1", 5), announce(C, "2001:db8::1", 5), V4_END, V6_END];
    assert_eq!(sent(local.clone()), (expected, Map::new()));
    let nowhere = Profile { next_hop_v4: hop("0.0.0.0"), ..local };
    assert_eq!(sent(nowhere).1, [(net(A), Unsendable::MartianNextHop)].into());
}

/// Applies updates to a model of the peer's Adj-RIB-In.
fn apply(rib: &mut BTreeMap<IpNetwork, Route>, updates: &[Update]) {
    for update in updates {
        match update {
            Update::Announce(route) => {
                rib.insert(route.prefix, route.clone());
            }
            Update::Withdraw(prefix) => {
                assert!(rib.remove(prefix).is_some(), "withdrew {prefix}, which was never sent");
            }
            Update::EndOfRib(_) => {}
        }
    }
}

proptest! {
    /// For any sequence of route sets and polls, every route that the peer holds is outstanding and covered by an
    /// expiry, and the peer eventually holds exactly the desired routes.
    #[test]
    fn the_peer_ends_up_with_the_desired_routes(
        steps in prop::collection::vec((0_u8..16, 0_u32..3, 1_u64..30, 0_usize..5, 0_u64..4), 1..40),
    ) {
        let mut withdrawn = BTreeMap::new();
        let mut acknowledged = 0;
        let mut adj = AdjOut::new(ebgp());
        let mut rib = BTreeMap::new();
        let prefixes = [A, B, C, "10.88.0.42/32"];
        let mut now = T0;
        let mut wanted = RouteSet::default();
        for (position, (mask, med, length, polls, unacknowledged)) in (1..).zip(steps) {
            now = now + Duration::from_secs(1);
            wanted = prefixes
                .iter()
                .enumerate()
                .filter(|(i, _)| mask & (1 << i) != 0)
                .map(|(_, prefix)| (net(prefix), announcement(Until::At(now + Duration::from_secs(length)), med)))
                .collect();
            adj.set_routes(now, &wanted);
            let sent: Vec<_> = (0..polls).map_while(|_| adj.poll(now)).map(|sent| sent.update).collect();
            apply(&mut rib, &sent);
            adj.record_offset(position);
            withdrawn.extend(sent.iter().filter_map(|update| match update {
                Update::Withdraw(prefix) => Some((*prefix, position)),
                Update::Announce(_) | Update::EndOfRib(_) => None,
            }));
            acknowledged = acknowledged.max(position.saturating_sub(unacknowledged));
            adj.record_acknowledged(acknowledged);
            let on_its_way = withdrawn.iter().filter(|(_, position)| **position > acknowledged).map(|(prefix, _)| prefix);
            let held: BTreeSet<_> = rib.keys().chain(on_its_way).copied().collect();
            prop_assert!(outstanding(&adj).is_superset(&held));
            prop_assert_eq!(&outstanding(&adj) - &adj.to_announce, &held - &adj.to_announce);
            prop_assert!(held.is_empty() || adj.expiry().is_some());
            prop_assert_eq!(adj.expiry(), earliest_expiry(&adj));
        }
        apply(&mut rib, &poll_all(&mut adj, now));
        let routes: BTreeMap<_, _> = wanted.routes.iter().map(|(prefix, route)| (*prefix, route.preference.med)).collect();
        prop_assert_eq!(rib.into_iter().map(|(prefix, route)| (prefix, route.med)).collect::<BTreeMap<_, _>>(), routes);
    }
}
