//! Tests that a Service gets a node's address only as far as its pool allows, and that nothing announces it.

use super::assignments::{assigned, pool};
use super::*;
use crate::pools::model;
use crate::pools::model::{AddressPool, Model, PoolScope};
use crate::request::StatusCondition;
use crate::request::evidence::Mark;
use vipcast_base::annotations::{ALLOCATED, EGRESS, FLUSH, KEEP_CONNECTIONS};

const OPEN: [(&str, &str); 2] = [("range-global", "10.0.0.1-10.0.0.5"), ("node-address-ports-global", "80,443")];

/// Another node has 10.0.0.1.
fn host() -> HostState {
    HostState { nodes: Some([ip(1)].into()), ..super::host() }
}

fn web(port: u16) -> ServiceObject {
    object("web", 1, 1, port, "Cluster")
}

/// The Service after vipcast has written its status.
fn running(service: ServiceObject) -> ServiceObject {
    let mut service = assigned(service);
    service.status.conditions.push(StatusCondition { kind: Mark::OnNode(ip(1)).condition_type() });
    service
}

fn with_pool(data: &[(&str, &str)], service: ServiceObject) -> ServiceCache {
    let mut cache = pooled(&[service]);
    cache.set_pool(&pool(data));
    cache
}

/// The verdict, which has to be the same after a second pass, and must lead to no announcement.
fn verdict(mut cache: ServiceCache, host: &HostState) -> ServiceVerdict {
    let first = cache.reconcile(host);
    cache.dirty.is_all = true;
    assert_eq!(cache.reconcile(host), first);
    assert!(first.desired.claims.is_empty() && first.demands.is_empty() && first.needs.egress.is_empty());
    assert!(first.needs.flushes.is_empty());
    ServiceVerdict::clone(&first.desired.verdicts[&name("web")])
}

#[test]
fn only_the_pool_of_the_namespace_opens_its_listed_ports() {
    let [range, ports] = OPEN;
    let own_range = ("cidr-a", "10.0.0.1/32");
    let cases: [(&[_], _, _); 9] = [
        (&OPEN, 80, ""),
        (&OPEN, 22, "the pool key node-address-ports-global does not list port 22"),
        (&[range], 80, "in the pool key node-address-ports-global"),
        (&[range, ports, own_range], 80, "in the pool key node-address-ports-a"),
        (&[own_range, ("Node-Address-Ports-A", "22 80,x")], 22, ""),
        (&[range, ports, ("node-address-ports-a", "443")], 80, "node-address-ports-a does not list port 80"),
        (&[range, ("node-address-ports-b", "80")], 80, "in the pool key node-address-ports-global"),
        (&[range, ports, ("cidr-a", "10.0.1.0/24"), ("node-address-ports-a", "80")], 80, "a node; choose a different"),
        (&[ports], 80, "a node; choose a different"),
    ];
    for (data, port, refusal) in cases {
        let new = verdict(with_pool(data, web(port)), &host());
        let old = verdict(with_pool(data, running(web(port))), &host());
        if refusal.is_empty() {
            assert_eq!((new.new_ingress(), old.new_ingress()), (Some(vec![ip(1)]), None), "{data:?}");
            assert_eq!(new.marks(&[ip(1)]), [Mark::OnNode(ip(1))].into());
        } else {
            assert!(refusals_of(&new).concat().contains(refusal), "{data:?}: {:?}", new.refusals);
            assert_eq!((new.new_ingress(), old.new_ingress()), (None, Some(Vec::new())), "{data:?}");
        }
    }
}

#[test]
fn an_error_in_another_range_revokes_nothing() {
    let data = [("range-global", "10.0.0.1, 10.0.0.200-10.0.0.320"), ("node-address-ports-global", "80")];
    let kept = verdict(with_pool(&data, running(web(80))), &host());
    assert_eq!((kept.new_ingress(), kept.addresses), (None, vec![ip(1)]));
    assert_eq!(verdict(with_pool(&data, running(web(22))), &host()).new_ingress(), Some(Vec::new()));
}

#[test]
fn an_allocated_address_is_replaced_once_no_pool_has_it() {
    let mut allocated = web(80);
    allocated.annotations = [ADDRESSES, ALLOCATED].map(|key| (key.to_owned(), ip(1).to_string())).into();
    for (range, service, expected) in [
        ("10.0.0.7", running(allocated.clone()), true),
        ("10.0.0.7", allocated.clone(), true),
        // The Service requests the address.
        ("10.0.0.7", running(web(80)), false),
        // These are errors that the administrator can still correct.
        ("10.0.0.1", allocated.clone(), false),
        ("10.0.0.1x", allocated, false),
    ] {
        let cache = with_pool(&[("range-global", range)], service);
        assert_eq!(verdict(cache, &host()).needs_address, expected, "{range}");
    }
}

#[test]
fn routers_vips_and_ipvs_override_the_pool() {
    let on_this_node = |reason| HostState { reserved: [(ip(1), reason)].into(), ..host() };
    let on_another_node = |reason| {
        let mut host = on_this_node(ReservedBy::ApiServer);
        host.cluster.addresses.insert(ip(1), reason);
        host
    };
    let mut with_ipvs = host();
    with_ipvs.cluster.has_ipvs = true;
    let mut hosts = vec![with_ipvs];
    hosts.extend([ReservedBy::Router, ReservedBy::ControlPlane].map(on_this_node));
    hosts.extend([ReservedBy::Router, ReservedBy::ControlPlane].map(on_another_node));
    for host in hosts {
        assert_eq!(verdict(with_pool(&OPEN, web(80)), &host).addresses.len(), 0, "{host:?}");
        assert_eq!(verdict(with_pool(&OPEN, running(web(80))), &host).new_ingress(), Some(Vec::new()), "{host:?}");
    }
    assert_eq!(verdict(with_pool(&OPEN, web(80)), &on_another_node(ReservedBy::Node)).addresses, [ip(1)]);
}

#[test]
fn the_address_of_a_deleted_node_is_kept_but_not_announced() {
    let kept = verdict(with_pool(&OPEN, running(web(80))), &super::host());
    assert_eq!((kept.new_ingress(), kept.addresses), (None, vec![ip(1)]));
}

#[test]
fn a_vip_that_a_kubelet_reports_stays_announced() {
    assert_eq!(with_pool(&OPEN, assigned(web(22))).desired_for(&host()).claims.len(), 1);
}

#[test]
fn no_annotation_acts_on_the_nodes_own_traffic() {
    for key in [EGRESS, FLUSH, KEEP_CONNECTIONS] {
        let verdict = verdict(with_pool(&OPEN, with(&web(80), key, "true")), &host());
        assert_eq!(verdict.refusals, [format!("{key} has no effect on a Service with a node's address; remove it")]);
        assert!(verdict.request.keep_connections.limit(std::time::Duration::ZERO).is_zero());
    }
}

#[test]
fn no_edit_keeps_a_port_that_an_ip_address_pool_does_not_allow() {
    let new_ingress = |namespace: &str, service: ServiceObject| {
        let scope = Some(PoolScope { namespaces: Some([namespace.to_owned()].into()), ..PoolScope::default() });
        let pool = AddressPool { node_ports: [80].into(), scope, ..model::tests::pool("lan", &["10.0.0.1-10.0.0.1"]) };
        let mut cache = services(Election::Each, &[], &[("web", &["n1"])]);
        cache.use_pool_objects();
        cache.set_pools(&Pools::Objects(Arc::new(Model { pools: vec![pool], ..Model::default() })));
        cache.apply(&running(service));
        verdict(cache, &host()).new_ingress()
    };
    assert_eq!(new_ingress("a", web(80)), None);
    assert_eq!(new_ingress("b", web(80)), Some(Vec::new()));
    for service in [
        web(22),
        with(&web(22), "metallb.io/loadBalancerIPs", "invalid"),
        with(&web(22), "kube-vip.io/ignore", "true"),
        with(&web(22), "vipcast.io/node-address-ports", "22"),
        // A finalizer keeps it, and kube-proxy goes on serving it.
        ServiceObject { is_deleted: true, ..web(22) },
    ] {
        assert_eq!(new_ingress("a", service.clone()), Some(Vec::new()), "{service:?}");
    }
}
