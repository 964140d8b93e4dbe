//! Tests the addresses that a Service had under kube-vip, although vipcast reserves them.

use super::assignments::{assigned, pool};
use super::*;

fn ingress(port: u16, policy: &str) -> ServiceObject {
    object("web", 1, 1, port, policy)
}

/// The Service with its address in a status that kube-vip has written.
fn migrated(service: ServiceObject) -> ServiceObject {
    let mut service = assigned(service);
    service.status.conditions.clear();
    service
}

fn cache(service: ServiceObject) -> ServiceCache {
    let mut cache = services(Election::None, &[service], &[("web", &["n1"])]);
    cache.admission.control_plane_ports = [6443].into();
    cache
}

/// Whether the Service has its address, and whether this node announces that for it.
fn outcome(cache: &mut ServiceCache, host: &HostState) -> (bool, bool) {
    let desired = cache.desired_for(host);
    (desired.verdicts[0].addresses == [ip(1)], !desired.claims.is_empty())
}

const REFUSED: (bool, bool) = (false, false);
const SHARED: (bool, bool) = (true, false);
const ANNOUNCED: (bool, bool) = (true, true);

#[test]
fn a_service_keeps_the_control_plane_vip_in_its_status() {
    let in_this_process = HostState { reserved: [(ip(1), ReservedBy::ControlPlane)].into(), ..host() };
    let mut in_another = host();
    in_another.cluster.addresses = [(ip(1), ReservedBy::ControlPlane)].into();
    let in_the_kubeconfig = HostState { reserved: [(ip(1), ReservedBy::ApiServer)].into(), ..in_another.clone() };
    for host in [in_this_process, in_another, in_the_kubeconfig] {
        for (service, expected) in [
            (migrated(ingress(443, "Cluster")), SHARED),
            (migrated(ingress(443, "Local")), SHARED),
            (assigned(ingress(443, "Cluster")), SHARED),
            (migrated(ingress(6443, "Cluster")), REFUSED),
            (ingress(443, "Cluster"), REFUSED),
        ] {
            assert_eq!(outcome(&mut cache(service.clone()), &host), expected, "{service:?}");
        }

        // The Service that keeps it opens it to no other.
        let mut cache = cache(migrated(ingress(443, "Cluster")));
        cache.apply(&object("new", 2, 1, 80, "Cluster"));
        assert_eq!(cache.desired_for(&host).verdicts[1].addresses.len(), 0);
    }
}

#[test]
fn the_sharing_option_is_no_remedy_for_the_port_of_the_api() {
    let mut cache = cache(migrated(ingress(6443, "Cluster")));
    cache.config.reserved = vec![ip(1)];
    assert_eq!(
        refusals_of(&cache.desired_for(&host()).verdicts[0]),
        ["10.0.0.1 is a control-plane VIP that already uses port 6443/TCP; choose a different address"]
    );
}

#[test]
fn an_address_of_the_option_is_announced_while_it_is_vacant() {
    let named = |service| {
        let mut cache = cache(service);
        cache.config.reserved = vec![ip(1)];
        cache
    };
    let mut vacant = HostState { vacant_vips: [ip(1)].into(), ..host() };
    assert_eq!(outcome(&mut named(ingress(443, "Cluster")), &vacant), REFUSED);

    let mut cache = named(migrated(ingress(443, "Cluster")));
    assert_eq!([&host(), &vacant, &host()].map(|host| outcome(&mut cache, host)), [SHARED, ANNOUNCED, SHARED]);
    let api_server = HostState { reserved: [(ip(1), ReservedBy::ApiServer)].into(), ..vacant.clone() };
    assert_eq!(outcome(&mut cache, &api_server), SHARED);
    vacant.cluster.addresses = [(ip(1), ReservedBy::ControlPlane)].into();
    assert_eq!(outcome(&mut cache, &vacant), SHARED);
}

/// A host that has 10.0.0.1 on `lo`, as all others do.
fn with_loopback() -> HostState {
    let mut host = HostState { addresses: [ip(1)].into(), loopback: [ip(1)].into(), ..host() };
    host.cluster.addresses = [(ip(1), ReservedBy::Node)].into();
    host.cluster.shared_loopback = [ip(1)].into();
    host
}

#[test]
fn a_service_keeps_an_address_on_loopback_unless_a_node_reports_it_or_it_would_be_bound() {
    let running = migrated(ingress(443, "Cluster"));
    assert_eq!(outcome(&mut cache(running.clone()), &with_loopback()), ANNOUNCED);
    assert_eq!(outcome(&mut cache(ingress(443, "Cluster")), &with_loopback()), REFUSED);

    let reported = HostState { nodes: Some([ip(1)].into()), ..with_loopback() };
    assert_eq!(outcome(&mut cache(running.clone()), &reported), REFUSED);
    let naming_lo = with(&running, "kube-vip.io/serviceInterface", "lo");
    assert_eq!(cache(naming_lo).desired_for(&with_loopback()).claims[0].interface, Interface::None);
    let mut binding = cache(running);
    binding.config.interface = Interface::Usual;
    assert_eq!(outcome(&mut binding, &with_loopback()), REFUSED);
}

#[test]
fn a_pool_gives_out_an_address_on_loopback_unless_it_identifies_one_node() {
    let config_map = |range| {
        let mut cache = pooled(&[]);
        cache.set_pool(&pool(&[("range-global", range)]));
        cache
    };
    let mut objects = services(Election::Each, &[], &[]);
    objects.config.interface = Interface::Usual;
    objects.use_pool_objects();
    objects.set_pools(&pool_objects::numbered_model(0));
    let is_reserved =
        |cache: &mut ServiceCache, host: &HostState| cache.desired_for(host).reserved.contains_key(&ip(1));

    let mut unique = with_loopback();
    unique.cluster.shared_loopback = Set::new();
    for mut cache in [config_map("10.0.0.1-10.0.0.9"), objects] {
        assert_eq!([&unique, &with_loopback()].map(|host| is_reserved(&mut cache, host)), [true, false]);
    }
    assert!(is_reserved(&mut config_map("10.0.0.2-10.0.0.9"), &with_loopback()));
}
