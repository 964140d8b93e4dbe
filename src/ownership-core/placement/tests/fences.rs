//! The route attributes that the plan gives to an address.

use super::super::report::{Impairment, OriginSource};
use super::cluster::Cluster;
use super::{FAILOVER, SECOND, SETTLE, Strategy, address, demand, on, owners};
use crate::session::{REST_DELAY, STALE_ROUTE_LIFETIME};
use vipcast_base::vip::Peering;
use vipcast_settings::OriginFence;
use vipcast_wire::bgp::Origin::{self, Egp, Igp, Incomplete};

/// Starts one node for each pair of its own AS and its router's. The first owns the only address.
fn start(step: Option<u8>, ases: &[(u32, u32)]) -> Cluster {
    start_with(step, OriginFence::Auto, ases)
}

fn start_with(step: Option<u8>, origin: OriginFence, ases: &[(u32, u32)]) -> Cluster {
    let mut cluster = Cluster::new(ases.len(), Strategy::Pack, vec![demand(0)]);
    cluster.fences.step = step;
    cluster.fences.origin = origin;
    for (index, &(local_as, router_as)) in ases.iter().enumerate() {
        let node = &mut cluster.nodes[index];
        node.is_synced = true;
        node.profile.asn = Some(local_as);
        node.profile.origin = Some(OriginSource::Plan);
        node.profile.peering = Some(Peering { local_as, router_as: [router_as].into(), ..Peering::default() });
        node.profile.stale_seconds = 18;
        cluster.start(index, false);
        cluster.run(SETTLE);
    }
    cluster.run(FAILOVER);
    cluster
}

/// Four nodes with an AS per rack.
fn racks(step: Option<u8>) -> Cluster {
    start(step, &[(65000, 65101), (65000, 65102), (65000, 65103), (65000, 65104)])
}

/// The prepend count and the ORIGIN in the stored plan.
fn route(cluster: &Cluster) -> Option<(u8, Origin)> {
    let entry = cluster.plan.as_ref().unwrap().value.entries.get(&address(0))?;
    Some((entry.fence.prepend, entry.fence.origin))
}

fn med(cluster: &Cluster) -> u8 {
    cluster.plan.as_ref().unwrap().value.entries[&address(0)].fence.med.unwrap()
}

/// Kills the owner, waits for its successor, and returns the failed node.
fn fail_owner(cluster: &mut Cluster) -> usize {
    let owner = owners(cluster)[0].unwrap();
    cluster.kill(owner);
    cluster.run(FAILOVER);
    assert!(owners(cluster)[0].is_some_and(|successor| successor != owner));
    owner
}

#[test]
fn origin_fences_where_med_cannot_and_only_a_step_prepends() {
    // The step, the second node's AS and its router's, and the routes before and after the failover.
    let cases = [
        (None, (65000, 65101), [(0, Igp), (0, Igp)]),
        (None, (65001, 65101), [(0, Incomplete), (0, Egp)]),
        (None, (65000, 65102), [(0, Incomplete), (0, Egp)]),
        (Some(2), (65000, 65101), [(8, Igp), (6, Igp)]),
        (Some(3), (65000, 65102), [(12, Incomplete), (9, Egp)]),
    ];
    for (step, second, expected) in cases {
        let mut cluster = start(step, &[(65000, 65101), second]);
        let before = route(&cluster);
        fail_owner(&mut cluster);
        assert_eq!([before, route(&cluster)], expected.map(Some), "{step:?} {second:?}");
    }
}

#[test]
fn a_stale_route_is_beaten_for_ten_minutes_also_by_the_next_coordinator() {
    let mut cluster = racks(Some(3));
    cluster.demands = vec![on(&[0, 3], demand(0))];
    fail_owner(&mut cluster);
    cluster.run(SECOND * 100);
    // This is the coordinator.
    cluster.kill(1);
    cluster.run(STALE_ROUTE_LIFETIME - SECOND * 100);
    assert_eq!((owners(&cluster), route(&cluster)), (vec![Some(3)], Some((9, Egp))));
    cluster.run(SECOND * 100 + FAILOVER);
    assert_eq!(route(&cluster), Some((12, Incomplete)));
}

#[test]
fn owners_that_return_never_exhaust_the_margin() {
    let mut cluster = racks(None);
    for failure in 0..10 {
        let failed = fail_owner(&mut cluster);
        assert_eq!(route(&cluster), Some((0, Egp)), "failure {failure}");
        cluster.start(failed, true);
        cluster.run(FAILOVER * 2);
        assert_eq!(route(&cluster), Some((0, Incomplete)), "failure {failure}");
    }
}

#[test]
fn a_node_that_returns_without_its_sessions_confirms_nothing() {
    let mut cluster = racks(None);
    let first = fail_owner(&mut cluster);
    let second = fail_owner(&mut cluster);
    assert_eq!(route(&cluster), Some((0, Igp)));
    cluster.nodes[first].is_synced = false;
    cluster.start(first, true);
    cluster.start(second, true);
    cluster.run(SECOND * 60);
    assert_ne!(route(&cluster), Some((0, Incomplete)));
    cluster.nodes[first].is_synced = true;
    cluster.run(FAILOVER * 2);
    assert_eq!(route(&cluster), Some((0, Incomplete)));
}

#[test]
fn the_next_coordinator_accepts_only_a_report_of_withdrawal_that_lasts() {
    for (seconds, expected) in [(1, Egp), (2, Egp), (4, Egp), (8, Incomplete)] {
        for is_last_report in [false, true] {
            let mut cluster = racks(None);
            cluster.demands = vec![on(&[0, 3], demand(0))];
            let owner = fail_owner(&mut cluster);
            let coordinator = 1;
            cluster.kill(coordinator);
            cluster.run(FAILOVER * 2);
            if is_last_report {
                cluster.heal(coordinator);
                cluster.run(SETTLE);
            }

            cluster.start(owner, true);
            cluster.run(SECOND * seconds);
            cluster.nodes[owner].is_synced = false;
            cluster.heal(coordinator);
            cluster.run(SECOND * 60);
            assert_eq!(route(&cluster), Some((0, expected)), "{seconds} s, last report: {is_last_report}");

            cluster.nodes[owner].is_synced = true;
            cluster.run(FAILOVER * 2);
            assert_eq!(route(&cluster), Some((0, Incomplete)), "{seconds} s, last report: {is_last_report}");
        }
    }
}

#[test]
fn the_next_coordinator_beats_a_route_that_its_predecessor_had_yet_to_replace() {
    // The fences, the number of earlier failures, and the successor's route and MED.
    let cases = [
        (None, OriginFence::Auto, 1, ((0, Igp), 6)),
        (Some(3), OriginFence::Auto, 1, ((6, Igp), 6)),
        (Some(3), OriginFence::Off, 1, ((6, Igp), 6)),
        (Some(3), OriginFence::Off, 2, ((3, Igp), 5)),
        (None, OriginFence::Off, 4, ((0, Igp), 3)),
    ];
    let ases: Vec<_> = (65101..65106).map(|router_as| (65000, router_as)).collect();
    let attributes = |cluster: &Cluster| (route(cluster).unwrap(), med(cluster));
    for (step, origin, failures, expected) in cases {
        let mut cluster = start_with(step, origin, &ases);
        let failed: Vec<usize> = (0..failures).map(|_| fail_owner(&mut cluster)).collect();
        let fenced = attributes(&cluster);
        for node in failed {
            cluster.start(node, true);
        }
        cluster.run(FAILOVER + SECOND);
        assert_ne!(attributes(&cluster), fenced, "{step:?} {origin:?}");

        // The owner is also the coordinator.
        fail_owner(&mut cluster);
        assert_eq!(attributes(&cluster), expected, "{step:?} {origin:?}");
        assert!(cluster.plan.as_ref().unwrap().value.replaced_fences.is_empty());
    }
}

#[test]
fn a_planned_move_is_fenced_until_the_withdrawal_is_confirmed() {
    let mut cluster = racks(None);
    cluster.nodes[0].profile.impairments.insert(Impairment::Drained);
    cluster.run(SECOND * 3);
    assert_eq!(route(&cluster), Some((0, Egp)));
    cluster.run(FAILOVER);
    assert_eq!(route(&cluster), Some((0, Incomplete)));
}

#[test]
fn all_routes_are_igp_while_a_member_ignores_the_planned_origin() {
    for origin in [None, Some(OriginSource::Setting)] {
        let mut cluster = racks(None);
        cluster.nodes[3].profile.origin = origin;
        cluster.run(SETTLE);
        assert_eq!(route(&cluster), Some((0, Igp)), "{origin:?}");
        cluster.nodes[3].profile.origin = Some(OriginSource::Plan);
        cluster.run(SETTLE);
        assert_eq!(route(&cluster), Some((0, Incomplete)), "{origin:?}");
    }
}

#[test]
fn a_member_that_knows_no_router_yet_changes_no_origin() {
    let mut cluster = start(None, &[(65000, 65101), (65000, 65101), (65000, 65102)]);
    cluster.nodes[2].profile.peering = Some(Peering { local_as: 65000, ..Peering::default() });
    cluster.run(SETTLE);
    assert_eq!(route(&cluster), Some((0, Incomplete)));
    // Nor does the next coordinator turn the fence off.
    fail_owner(&mut cluster);
    assert_eq!(route(&cluster), Some((0, Egp)));
}

#[test]
fn a_route_from_before_the_end_of_an_upgrade_is_not_made_to_win() {
    let mut cluster = racks(None);
    cluster.nodes[3].profile.origin = None;
    cluster.demands = vec![on(&[0, 2], demand(0))];
    cluster.run(SETTLE);
    fail_owner(&mut cluster);
    // The second coordinator has seen the failure, and restarts.
    cluster.kill(1);
    cluster.run(FAILOVER);
    cluster.start(1, true);
    cluster.nodes[3].profile.origin = Some(OriginSource::Plan);
    cluster.run(SECOND * 60);
    assert_eq!(route(&cluster), Some((0, Igp)));
    cluster.start(0, true);
    cluster.run(FAILOVER * 2);
    assert_eq!(route(&cluster), Some((0, Incomplete)));
}

#[test]
fn an_address_that_a_node_cannot_announce_delays_no_other() {
    let mut cluster = racks(None);
    cluster.nodes[0].broken = [address(1)].into();
    cluster.demands = vec![on(&[1], demand(0)), on(&[0], demand(1))];
    cluster.run(FAILOVER * 2);
    assert_eq!((owners(&cluster)[0], route(&cluster)), (Some(1), Some((0, Incomplete))));
}

#[test]
fn an_address_keeps_its_fence_while_no_node_can_serve_it() {
    let mut cluster = racks(Some(3));
    cluster.demands = vec![on(&[0], demand(0))];
    cluster.run(SETTLE);
    cluster.kill(0);
    cluster.run(FAILOVER + SETTLE);
    // The coordinator changes again, so only the plan can carry the fence.
    cluster.kill(1);
    cluster.run(FAILOVER);
    cluster.demands = vec![on(&[2], demand(0))];
    cluster.run(SETTLE);
    assert_eq!((owners(&cluster), route(&cluster)), (vec![Some(2)], Some((9, Egp))));

    // The Service loses its endpoints while routers may still have the first owner's route. The second owner confirms
    // its withdrawal.
    cluster.demands.clear();
    cluster.run(SETTLE + FAILOVER);
    assert!(cluster.owners(address(0)).is_empty());
    cluster.demands = vec![on(&[3], demand(0))];
    cluster.run(SETTLE);
    assert_eq!((owners(&cluster), route(&cluster)), (vec![Some(3)], Some((9, Egp))));

    cluster.demands.clear();
    cluster.run(STALE_ROUTE_LIFETIME);
    assert_eq!(route(&cluster), None);
}

#[test]
fn a_configured_origin_fence_does_not_depend_on_the_topology() {
    let on = OriginFence::On { at_rest: Incomplete };
    for (origin, router_as, expected) in [(OriginFence::Off, 65102, [Igp, Igp]), (on, 65101, [Incomplete, Egp])] {
        let mut cluster = start_with(None, origin, &[(65000, 65101), (65000, router_as)]);
        let before = route(&cluster);
        fail_owner(&mut cluster);
        assert_eq!([before, route(&cluster)], expected.map(|origin| Some((0, origin))));
    }
}

#[test]
fn each_owner_takes_one_step_and_the_med_returns_to_rest_after_four() {
    let mut cluster = start_with(None, OriginFence::Off, &[(65000, 65101); 3]);
    let mut meds = vec![med(&cluster)];
    for _ in 0..5 {
        let failed = fail_owner(&mut cluster);
        meds.push(med(&cluster));
        cluster.start(failed, true);
        cluster.run(FAILOVER * 2);
        meds.push(med(&cluster));
    }
    assert_eq!(meds, [8, 7, 7, 6, 6, 5, 5, 4, 8, 7, 7]);
}

#[test]
fn a_new_coordinator_does_not_take_a_kept_med_for_a_stale_route() {
    let mut cluster = racks(None);
    cluster.demands = vec![on(&[0, 3], demand(0))];
    let failed = fail_owner(&mut cluster);
    cluster.start(failed, true);
    cluster.run(FAILOVER * 2);
    // This is the coordinator.
    cluster.kill(1);
    cluster.run(FAILOVER * 2);
    assert_eq!((route(&cluster), med(&cluster)), (Some((0, Incomplete)), 7));
}

#[test]
fn the_med_rests_after_twenty_minutes_with_the_same_owner_and_no_stale_route() {
    for (stale_seconds, delay) in [(18, REST_DELAY), (1300, SECOND * 1300)] {
        let mut cluster = start_with(None, OriginFence::Off, &[(65000, 65101); 2]);
        cluster.nodes[1].profile.stale_seconds = stale_seconds;
        cluster.run(FAILOVER);
        fail_owner(&mut cluster);
        cluster.run(delay - FAILOVER - SECOND);
        assert_eq!(med(&cluster), 7, "stale for {stale_seconds} s");
        cluster.run(FAILOVER * 2);
        assert_eq!(med(&cluster), 8, "stale for {stale_seconds} s");
    }
}

#[test]
fn the_next_coordinator_returns_the_med_to_rest() {
    let mut cluster = racks(None);
    cluster.demands = vec![on(&[0, 3], demand(0))];
    fail_owner(&mut cluster);
    cluster.run(STALE_ROUTE_LIFETIME + FAILOVER);
    let coordinator = 1;
    cluster.kill(coordinator);
    cluster.run(FAILOVER);
    assert_eq!((route(&cluster), med(&cluster)), (Some((0, Incomplete)), 7));
    cluster.run(REST_DELAY + FAILOVER);
    assert_eq!(med(&cluster), 8);
}
