//! Addresses that stay on one node, while their EndpointSlices change one after the other.

use super::cluster::Cluster;
use super::{FAILOVER, SECOND, SETTLE, address, demand, on, owners, running};
use crate::placement::choice::Strategy;
use crate::placement::demand::Demand;

/// The two addresses of a Service whose pod is on n0.
fn dual_stack(service: usize) -> Vec<Demand> {
    let ipv4 = Demand { address: address(0), ..demand(service) };
    let ipv6 = Demand { address: "2001:db8::1".parse().unwrap(), position: 1, ..demand(service) };
    vec![on(&[0], ipv4), on(&[0], ipv6)]
}

fn move_pod(cluster: &mut Cluster, slice: usize, node: usize) {
    cluster.demands[slice] = on(&[node], cluster.demands[slice].clone());
}

#[test]
fn a_rollout_causes_no_downtime_whichever_family_is_updated_late() {
    for strategy in [Strategy::Pack, Strategy::Spread] {
        for (early, late) in [(0, 1), (1, 0)] {
            let mut cluster = running(3, strategy, dual_stack(0));
            // Each rollout has its own grace period.
            for node in [1, 2, 0] {
                move_pod(&mut cluster, early, node);
                cluster.run(SECOND * 9);
                move_pod(&mut cluster, late, node);
                cluster.run(SETTLE);
                assert_eq!((owners(&cluster), cluster.downtime.len()), (vec![Some(node); 2], 0), "slice {late}");
            }
        }
    }
}

#[test]
fn a_rollout_of_services_that_share_their_addresses_causes_no_downtime() {
    for order in [[0, 1, 2, 3], [0, 2, 1, 3], [3, 2, 1, 0], [1, 3, 0, 2]] {
        let mut cluster = running(3, Strategy::Pack, [dual_stack(0), dual_stack(1)].concat());
        for slice in order {
            move_pod(&mut cluster, slice, 1);
            cluster.run(SETTLE);
        }
        assert_eq!((owners(&cluster), cluster.downtime.len()), (vec![Some(1); 4], 0), "{order:?}");
    }
}

#[test]
fn a_rollout_that_is_undone_before_the_second_slice_causes_no_downtime() {
    for slice in [0, 1] {
        let mut cluster = running(3, Strategy::Pack, dual_stack(0));
        move_pod(&mut cluster, slice, 1);
        cluster.run(SETTLE);
        move_pod(&mut cluster, slice, 0);
        cluster.run(SECOND * 20);
        assert_eq!((owners(&cluster), cluster.downtime.len()), (vec![Some(0); 2], 0), "slice {slice}");
    }
}

#[test]
fn an_address_whose_endpoints_stay_apart_is_reported_at_once_and_released_after_ten_seconds() {
    let mut cluster = running(3, Strategy::Pack, dual_stack(0));
    move_pod(&mut cluster, 0, 1);
    cluster.run(SECOND);
    let unserved = cluster.unserved();
    assert!(unserved[0].starts_with("no node can serve 2001:db8::1 together with"), "{unserved:?}");
    assert_eq!(owners(&cluster), [Some(1), Some(0)]);
    cluster.run(SECOND * 10);
    assert_eq!(owners(&cluster), [Some(1), None]);
}

#[test]
fn a_sharing_service_that_no_node_can_serve_does_not_shorten_the_wait() {
    let mut demands = dual_stack(0);
    demands.push(Demand { address: demands[1].address, interface: Some("eth7".into()), ..demand(1) });
    let mut cluster = running(3, Strategy::Pack, demands);
    for slice in [0, 1] {
        move_pod(&mut cluster, slice, 1);
        cluster.run(SECOND * 5);
    }
    assert_eq!((owners(&cluster), cluster.downtime.len()), (vec![Some(1); 3], 0));
}

#[test]
fn both_addresses_recover_if_the_previous_owner_fails_between_the_slices() {
    let mut cluster = running(3, Strategy::Pack, dual_stack(0));
    move_pod(&mut cluster, 0, 1);
    cluster.run(SETTLE);
    cluster.kill(0);
    move_pod(&mut cluster, 1, 1);
    cluster.run(FAILOVER);
    assert_eq!((owners(&cluster), cluster.downtime.get(&address(0))), (vec![Some(1); 2], None));
}

#[test]
fn a_service_whose_pod_moves_to_a_node_without_vipcast_is_released_promptly() {
    let mut cluster = running(3, Strategy::Pack, dual_stack(0));
    move_pod(&mut cluster, 0, 7);
    move_pod(&mut cluster, 1, 7);
    cluster.run(SETTLE);
    assert_eq!(owners(&cluster), [None, None]);
}
