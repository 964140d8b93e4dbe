//! Tests of the statuses that ServiceLB leaves behind, and of the foreign statuses that resemble them.

use super::assignments::pool;
use super::*;
use crate::request::evidence::Mark;
use crate::request::{Ingress, StatusCondition};
use vipcast_base::annotations::{ALLOCATED_FROM, VIP_HOST};

/// The Nodes have 10.0.0.11, 10.0.0.12, fd00::11 and the external address 192.0.2.11.
fn host() -> HostState {
    let nodes = ["10.0.0.11", "10.0.0.12", "fd00::11", "192.0.2.11"].map(|text| text.parse::<IpAddr>().unwrap());
    HostState { nodes: Some(nodes.into()), ..super::host() }
}

/// A Service that requests nothing, and has a status of another controller.
fn listing(ingress: &[&str]) -> ServiceObject {
    let mut web = object("web", 1, 1, 80, "Cluster");
    web.spec.load_balancer_ip = None;
    web.status.load_balancer.ingress = ingress.iter().map(|ip| Ingress { ip: Some((*ip).to_owned()) }).collect();
    web
}

fn without_pool(service: &ServiceObject) -> ServiceCache {
    services(Election::None, std::slice::from_ref(service), &[("web", &["n1"])])
}

fn with_config_map(service: &ServiceObject) -> ServiceCache {
    let mut cache = pooled(std::slice::from_ref(service));
    cache.set_pool(&pool(&[("range-global", "10.0.0.1-10.0.0.5")]));
    cache
}

fn with_objects(service: &ServiceObject) -> ServiceCache {
    let mut cache = services(Election::Each, &[], &[("web", &["n1"])]);
    cache.use_pool_objects();
    cache.set_pools(&pool_objects::numbered_model(1));
    cache.apply(service);
    cache
}

/// Like [`with_objects`], for a Service with the cleanup finalizer.
fn with_finalizer(service: &ServiceObject) -> ServiceCache {
    let mut cache = with_objects(service);
    cache.apply(&ServiceObject { has_cleanup_finalizer: true, ..service.clone() });
    cache
}

fn verdict(cache: &mut ServiceCache, host: &HostState) -> ServiceVerdict {
    cache.desired_for(host).verdicts.remove(0)
}

#[test]
fn a_list_of_nodes_is_no_request() {
    // No Node has the addresses that end in 13 any more.
    let lists: [&[&str]; 6] = [
        &["10.0.0.11"],
        &["10.0.0.11", "10.0.0.12"],
        &["10.0.0.13", "10.0.0.11"],
        &["10.0.0.13", "fd00::11"],
        &["10.0.0.11", "fd00::11", "fd00::13"],
        &["192.0.2.11", "192.0.2.13"],
    ];
    for list in lists {
        let web = listing(list);
        for (mut cache, has_pool) in
            [(with_config_map(&web), true), (with_objects(&web), true), (without_pool(&web), false)]
        {
            let all = cache.reconcile(&host());
            assert!(all.desired.claims.is_empty() && all.demands.is_empty(), "{list:?}");
            let verdict = &all.desired.verdicts[&name("web")];
            assert_eq!((verdict.needs_address, verdict.new_ingress()), (has_pool, None), "{list:?}");
            assert_eq!(verdict.refusals.len(), usize::from(!has_pool), "{list:?}");
        }
    }
}

#[test]
fn the_status_remembers_a_node_that_is_deleted_before_there_is_a_pool() {
    let mut web = listing(&["10.0.0.12"]);
    let marks = verdict(&mut without_pool(&web), &host()).marks(&[ip(12)]);
    assert_eq!(marks, [Mark::Listed(ip(12))].into());

    web.status.conditions = marks.iter().map(|mark| StatusCondition { kind: mark.condition_type() }).collect();
    let waiting = verdict(&mut without_pool(&web), &super::host());
    assert_eq!((waiting.marks(&[ip(12)]), waiting.addresses), (marks, vec![]));
    assert!(verdict(&mut with_config_map(&web), &super::host()).needs_address);
}

#[test]
fn a_served_address_is_given_up_when_its_node_returns() {
    for list in [&["10.0.0.12"][..], &["10.0.0.11", "10.0.0.12"]] {
        let mut cache = with_config_map(&with(&listing(list), VIP_HOST, "n1"));
        let before = HostState { bound: [Vip::new(ip(12))].into(), ..super::host() };
        assert!(verdict(&mut cache, &before).addresses.contains(&ip(12)));

        let mut after = HostState { nodes: host().nodes, ..before };
        if list.len() == 1 {
            // The node's own process shows that it is no VIP.
            after.cluster.addresses.insert(ip(12), ReservedBy::Node);
        }
        let replaced = verdict(&mut cache, &after);
        assert_eq!((replaced.addresses, replaced.needs_address), (vec![], true), "{list:?}");
    }
}

#[test]
fn a_status_without_the_address_of_a_node_is_served() {
    let web = listing(&["10.0.0.50", "10.0.0.51"]);
    for mut cache in [with_config_map(&web), without_pool(&web)] {
        let served = verdict(&mut cache, &host());
        assert_eq!((served.new_ingress(), served.needs_address, served.served), (None, false, vec![ip(50), ip(51)]));
    }
}

#[test]
fn an_adopted_vip_that_a_kubelet_reports_stays_served() {
    let from_status = with(&listing(&["10.0.0.12"]), VIP_HOST, "n2");
    let mut requested = from_status.clone();
    requested.spec.load_balancer_ip = Some(ip(12).to_string());
    for web in [from_status, requested] {
        let mut cache = with_config_map(&web);
        cache.reconcile(&super::host());
        let mut host = host();
        host.cluster.addresses.insert(ip(12), ReservedBy::Node);
        host.cluster.floating.insert(ip(12));
        let adopted = verdict(&mut cache, &host);
        assert_eq!((adopted.served, adopted.needs_address), (vec![ip(12)], false));
    }
}

#[test]
fn a_pool_that_opens_the_listed_nodes_changes_nothing() {
    for list in [&["10.0.0.11"][..], &["10.0.0.11", "10.0.0.12"]] {
        let mut cache = pooled(&[listing(list)]);
        cache.set_pool(&pool(&[("range-global", "10.0.0.11-10.0.0.12"), ("node-address-ports-global", "80")]));
        let kept = verdict(&mut cache, &host());
        assert_eq!((kept.addresses.len(), kept.needs_address, kept.new_ingress()), (list.len(), false, None));
    }
}

#[test]
fn the_address_of_a_node_that_metallb_has_allocated_is_not_replaced() {
    let host = HostState { nodes: Some([ip(1)].into()), ..host() };
    let allocated = with(&listing(&["10.0.0.1"]), ALLOCATED_FROM, "lan");
    for mut cache in [with_objects(&allocated), with_finalizer(&allocated), with_objects(&listing(&["10.0.0.1"]))] {
        let refused = verdict(&mut cache, &host);
        assert_eq!(refused.assigned(), [ip(1)]);
        assert!(refusals_of(&refused).concat().contains("vipcast.io/node-address-ports"));
    }
}

#[test]
fn a_single_node_inside_a_pool_object_is_a_list_too() {
    let host = HostState { nodes: Some([ip(1)].into()), ..host() };
    let replaced = verdict(&mut with_finalizer(&listing(&["10.0.0.1"])), &host);
    assert_eq!(replaced.marks(&[ip(1)]), [Mark::Listed(ip(1))].into());
    assert_eq!((replaced.assigned(), replaced.needs_address), (vec![], true));
}

#[test]
fn an_annotation_does_not_hide_a_list_with_a_deleted_node() {
    let web = with(&listing(&["192.0.2.11", "192.0.2.13"]), VIP_HOST, "n1");
    let replaced = verdict(&mut with_config_map(&web), &host());
    assert_eq!((replaced.addresses, replaced.needs_address), (vec![], true));
}

#[test]
fn the_address_in_the_spec_replaces_a_dual_stack_list() {
    for (requested, expected) in [("10.0.0.4", Some(vec![ip(4)])), ("10.0.0.50", None), ("10.0.0.500", None)] {
        let mut web = listing(&["10.0.0.11", "fd00::11"]);
        web.spec.load_balancer_ip = Some(requested.to_owned());
        let replaced = verdict(&mut with_config_map(&web), &host());
        assert_eq!((replaced.new_ingress(), replaced.needs_address), (expected, false));
    }
}

#[test]
fn a_list_that_replaces_an_allocation_counts_as_an_overwrite() {
    // The second node's address is in the pool.
    for node in [11, 2] {
        let host = HostState { nodes: Some([ip(node)].into()), ..host() };
        let mut cache = with_objects(&listing(&["10.0.0.1"]));
        cache.reconcile(&host);
        cache.apply(&listing(&[&ip(node).to_string()]));
        let overwrites = cache.reconcile(&host).remarks[&name("web")].overwrites;
        assert_eq!(overwrites, Some(Overwrites { count: 1, address: Some(ip(node)) }));
    }
}

#[test]
fn either_kind_of_pool_lets_a_deleted_service_of_its_class_go() {
    let deleted = ServiceObject { is_deleted: true, has_cleanup_finalizer: true, ..listing(&["10.0.0.11"]) };
    assert!(verdict(&mut with_config_map(&deleted), &host()).awaits_cleanup);
    assert!(verdict(&mut with_objects(&deleted), &host()).awaits_cleanup);
    assert!(!verdict(&mut without_pool(&deleted), &host()).awaits_cleanup);

    let mut other_class = deleted;
    other_class.spec.load_balancer_class = Some("other".to_owned());
    assert_eq!(with_objects(&other_class).desired_for(&host()).verdicts, []);
}

#[test]
fn with_pool_objects_the_finalizer_of_a_cloud_controller_stays() {
    // The provider's address is in a pool, outside the pools, or not assigned yet.
    for ingress in [&["10.0.0.1"][..], &["198.51.100.1"], &[]] {
        let deleted = ServiceObject { is_deleted: true, has_cleanup_finalizer: true, ..listing(ingress) };
        assert!(!verdict(&mut with_finalizer(&deleted), &host()).awaits_cleanup, "{ingress:?}");
        assert!(verdict(&mut with_config_map(&deleted), &host()).awaits_cleanup, "{ingress:?}");
    }
}

#[test]
fn a_service_whose_list_has_been_replaced_can_be_deleted() {
    let marks = verdict(&mut with_finalizer(&listing(&["10.0.0.11", "10.0.0.12"])), &host()).marks(&[ip(1)]);
    assert_eq!(marks, [Mark::Listed(ip(11))].into());

    let mut web = with(&listing(&["10.0.0.1"]), ALLOCATED_FROM, "lan");
    web.status.conditions = marks.iter().map(|mark| StatusCondition { kind: mark.condition_type() }).collect();
    let served = verdict(&mut with_finalizer(&web), &host());
    assert_eq!((served.marks(&[ip(1)]), served.needs_address, served.addresses), (marks, false, vec![ip(1)]));
    assert_eq!(verdict(&mut with_objects(&web), &host()).marks(&[ip(1)]), [].into());

    let deleted = ServiceObject { is_deleted: true, has_cleanup_finalizer: true, ..web };
    assert!(verdict(&mut with_finalizer(&deleted), &host()).awaits_cleanup);
}
