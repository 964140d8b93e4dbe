//! Tests the table of docs/concepts/security.md: what the author of a Service can and cannot do.

mod boundary;

use super::assignments::{assigned, pool};
use super::*;
use crate::reconcile::admission::ClusterNetwork;
use crate::request::StatusCondition;
use crate::request::evidence::Mark;
use vipcast_base::annotations::VIP_HOST;
use vipcast_ownership_core::placement::demand::History;
use vipcast_ownership_core::placement::eligibility::{Candidate, Obstacle};

const INTERFACE: &str = "kube-vip.io/serviceInterface";

fn web(last: u8) -> ServiceObject {
    object("web", 5, last, 80, "Cluster")
}

/// An older Service that requests the address of `web(1)`.
fn newcomer(namespace: &str) -> ServiceObject {
    ServiceObject { namespace: namespace.to_owned(), ..object("old", 1, 1, 81, "Cluster") }
}

fn marked(service: ServiceObject, mark: Mark) -> ServiceObject {
    let mut service = assigned(service);
    service.status.conditions.push(StatusCondition { kind: mark.condition_type() });
    service
}

/// A cache in ARP mode, in which no Service has pods.
fn idle(objects: &[ServiceObject]) -> ServiceCache {
    let mut cache = services(Election::Each, &[], &[]);
    cache.config.interface = Interface::Usual;
    cache.admission.probes_lan = true;
    cache.replace(objects.iter().cloned());
    cache
}

fn running(objects: &[ServiceObject]) -> ServiceCache {
    let mut cache = idle(objects);
    let mut readiness = Readiness::default();
    readiness.add_endpoint(Some("n1"), true, true);
    cache.replace_endpoints(objects.iter().map(|one| (one.full_name(), "slice".to_owned(), readiness.clone())));
    cache
}

/// The verdict of the oldest Service.
fn verdict(mut cache: ServiceCache, host: &HostState) -> ServiceVerdict {
    cache.desired_for(host).verdicts.remove(0)
}

#[test]
fn no_annotation_gets_an_unprobed_address_into_the_status() {
    let forgeries: [&[(&str, &str)]; 6] = [
        &[],
        &[(VIP_HOST, "n1")],
        &[(INTERFACE, "missing")],
        &[("vipcast.io/options", "?")],
        &[(ADDRESSES, "0.0.0.0"), ("vipcast.io/dhcp-ipv4", "10.0.0.1")],
        &[(ADDRESSES, "10.0.0.1"), ("vipcast.io/allocated-ips", "10.0.0.1")],
    ];
    for annotations in forgeries {
        let annotations = annotations.iter().map(|(key, text)| ((*key).to_owned(), (*text).to_owned())).collect();
        let objects = [ServiceObject { annotations, ..web(1) }];
        assert_eq!(verdict(idle(&objects), &host()).new_ingress(), None, "{objects:?}");
        assert_eq!(verdict(running(&objects), &host()).new_ingress(), None, "{objects:?}");

        let probed = verdict(idle(&objects), &HostState { vacant: [ip(1)].into(), ..host() });
        assert_eq!(probed.new_ingress(), Some(vec![ip(1)]));
        assert_eq!(probed.marks(&[ip(1)]), [Mark::Unannounced(ip(1))].into());
    }
}

#[test]
fn an_edit_to_an_unprobed_address_leaves_the_status_alone() {
    let edited = ServiceObject { status: assigned(web(2)).status, ..with(&web(1), VIP_HOST, "n1") };
    assert_eq!(verdict(idle(&[edited]), &host()).new_ingress(), None);
}

#[test]
fn vip_host_does_not_skip_the_probe() {
    let forged = [with(&marked(web(1), Mark::Unannounced(ip(1))), VIP_HOST, "n2")];
    assert!(running(&forged).desired_for(&host()).claims[0].is_new);
    let taken = HostState { answered_elsewhere: [(ip(1), "in use".to_owned())].into(), ..host() };
    assert_eq!(verdict(running(&forged), &taken).new_ingress(), Some(Vec::new()));

    // Only an announcement removes the mark.
    assert_eq!(verdict(running(&forged), &host()).marks(&[ip(1)]).len(), 1);
    let bound = HostState { bound: [Vip::new(ip(1))].into(), ..host() };
    assert_eq!(verdict(running(&forged), &bound).marks(&[ip(1)]).len(), 0);
}

#[test]
fn the_status_of_another_controller_vouches_for_nothing() {
    let mut foreign = [with(&assigned(web(1)), VIP_HOST, "n1")];
    foreign[0].status.conditions.clear();
    assert_eq!(verdict(idle(&foreign), &host()).new_ingress(), None);
    assert_eq!(running(&foreign).reconcile(&host()).demands[&ip(1)][0].history, History::Unknown);
    let of_node = HostState { nodes: Some([ip(1)].into()), ..host() };
    assert_eq!(running(&foreign).desired_for(&of_node).claims, []);
}

#[test]
fn the_subnet_of_the_nodes_overrides_an_unused_pod_network() {
    use ClusterNetwork::{PodCidr, Pods, Services};
    let cases: [(&str, _, &[&str], bool); 8] = [
        ("10.0.0.0/24", PodCidr, &["10.0.0.0/24"], true),
        ("10.0.0.16/28", PodCidr, &["10.0.0.0/24"], true),
        ("10.0.0.0/16", Pods, &["10.0.0.0/24"], true),
        ("10.0.0.16/28", Pods, &["10.0.0.0/24"], false),
        ("10.0.0.0/16", Services, &["10.0.0.0/24"], false),
        // A bridge for pods has the smaller subnet.
        ("10.0.0.16/28", PodCidr, &["10.0.0.16/28"], false),
        ("10.0.0.16/28", PodCidr, &["10.0.0.0/24", "10.0.0.16/28"], false),
        ("10.0.0.0/24", PodCidr, &[], false),
    ];
    for (network, kind, subnets, is_accepted) in cases {
        let mut host = HostState { nodes: Some(Set::new()), ..host() };
        host.cluster.networks = [(network.parse().unwrap(), kind)].into();
        host.cluster.subnets = subnets.iter().map(|text| text.parse::<IpNetwork>().unwrap()).collect();
        // The Node's address arrives last.
        let mut cache = running(&[web(17)]);
        cache.reconcile(&host);
        host.nodes = Some([ip(200)].into());
        assert_eq!(verdict(cache, &host).addresses == [ip(17)], is_accepted, "{network} {kind:?} {subnets:?}");
    }
}

#[test]
fn what_any_node_reserves_is_refused() {
    let mut host = host();
    host.cluster.addresses =
        [(ip(1), ReservedBy::Node), (ip(2), ReservedBy::Router), (ip(3), ReservedBy::ControlPlane)].into();
    let networks = [("10.0.0.16/28", ClusterNetwork::Pods), ("10.0.0.32/28", ClusterNetwork::Services)];
    host.cluster.networks = networks.map(|(text, kind)| (text.parse().unwrap(), kind)).into();
    for (last, reason, is_kept) in [
        (1, "belongs to a node", true),
        (2, "belongs to a router", false),
        (3, "is a control-plane VIP", true),
        (17, "is in the pod network 10.0.0.16/28", true),
        (33, "is in the Service network 10.0.0.32/28", true),
    ] {
        // The list arrives after the Service.
        let mut cache = running(&[web(last)]);
        cache.reconcile(&super::host());
        let remedy = if last == 3 { SHARING_REMEDY } else { "choose a different address" };
        assert_eq!(verdict(cache, &host).refusals, [format!("{} {reason}; {remedy}", ip(last))]);
        let earlier = verdict(running(&[assigned(web(last))]), &host);
        assert_eq!(earlier.new_ingress(), if is_kept { None } else { Some(Vec::new()) }, "{reason}");
    }
    let skipped_by_pools: Vec<_> = pooled(&[]).desired_for(&host).reserved.keys().copied().collect();
    assert_eq!(skipped_by_pools, [1, 2, 3, 99].map(ip));

    let mut cache = pooled(&[web(17)]);
    cache.set_pool(&pool(&[("range-a", "10.0.0.17-10.0.0.18")]));
    assert_eq!(verdict(cache, &host).addresses, [ip(17)]);
}

#[test]
fn a_pool_object_may_contain_a_floating_ip_but_no_other_address_of_a_node() {
    let mut cache = idle(&[]);
    cache.use_pool_objects();
    cache.set_pools(&pool_objects::numbered_model(1));
    let mut host = HostState { addresses: [ip(1)].into(), floating: [ip(1)].into(), ..host() };
    host.cluster.addresses = [1, 2, 3, 9].map(|last| (ip(last), ReservedBy::Node)).into();
    host.cluster.floating = [1, 2, 9].map(ip).into();
    assert_eq!(Vec::from_iter(cache.desired_for(&host).reserved.keys().copied()), [3, 9, 99].map(ip));

    // A Service that has such an address keeps it, unless a Node reports it.
    cache.apply(&assigned(web(3)));
    host.addresses.insert(ip(3));
    assert_eq!(verdict(cache.clone(), &host).addresses, [ip(3)]);
    host.nodes = Some([ip(3)].into());
    assert_eq!(verdict(cache, &host).addresses.len(), 0);
}

#[test]
fn bgp_grants_any_address_that_is_not_reserved() {
    let verdict = verdict(services(Election::None, &[web(200)], &[]), &host());
    assert_eq!(verdict.new_ingress(), Some(vec![ip(200)]));
}

#[test]
fn a_guest_cannot_change_how_an_address_is_announced() {
    let alone = running(&[assigned(web(1))]).reconcile(&host());
    for (key, value) in [
        (INTERFACE, "eth1"),
        (INTERFACE, "auto"),
        ("kube-vip.io/serviceVLAN", "eth0.7"),
        ("vipcast.io/node-selector", "rack=b"),
        ("vipcast.io/preferred-nodes", "n2"),
        ("vipcast.io/options", "community=65535:666"),
        ("kube-vip.io/leaseName", "other"),
        ("kube-vip.io/forcePerServiceElection", "true"),
        ("kube-vip.io/ignore-service-security", "true"),
        ("kube-vip.io/egress", "true"),
        ("kube-vip.io/flush-conntrack", "true"),
    ] {
        // It asks as it joins, or afterwards while no vipcast runs.
        for guest in [newcomer("b"), marked(newcomer("b"), Mark::Joined(ip(1)))] {
            let all = running(&[with(&guest, key, value), assigned(web(1))]).reconcile(&host());
            assert_eq!((&all.desired.claims, &all.demands), (&alone.desired.claims, &alone.demands), "{key}");
            let refusals = &all.desired.verdicts[&guest.full_name()].refusals;
            assert!(
                refusals[0].cause.starts_with("10.0.0.1 is held by a Service of another namespace, "),
                "{key}: {refusals:?}"
            );
        }
    }
}

#[test]
fn a_guest_cannot_draw_a_local_address_to_its_own_pods() {
    let mut objects = [newcomer("b"), assigned(web(1))];
    for service in &mut objects {
        service.spec.external_traffic_policy = Some("Local".to_owned());
    }
    assert!(
        verdict(running(&objects), &host()).refusals[0]
            .cause
            .contains("its own pods under externalTrafficPolicy Local")
    );
}

#[test]
fn a_guest_may_use_a_port_until_the_holder_needs_it() {
    let joining = verdict(running(&[newcomer("b"), assigned(web(1))]), &host());
    assert_eq!(joining.marks(&joining.addresses), [Mark::Joined(ip(1))].into());

    let guest = marked(newcomer("b"), Mark::Joined(ip(1)));
    let mut cache = running(&[guest.clone(), assigned(web(1))]);
    cache.apply(&assigned(object("web", 5, 1, 81, "Cluster")));
    let addresses: Vec<_> = cache.desired_for(&host()).verdicts.into_iter().map(|one| one.addresses).collect();
    assert_eq!(addresses, [vec![], vec![ip(1)]]);

    // It becomes the holder once that has left.
    assert_eq!(verdict(running(&[guest]), &host()).marks(&[ip(1)]), BTreeSet::new());
}

#[test]
fn the_holder_comes_first_unless_the_services_are_equals() {
    let host = HostState { interfaces: ["eth1".to_owned()].into(), ..host() };
    let joined = marked(newcomer("a"), Mark::Joined(ip(1)));
    let eth1 = Interface::Named("eth1".into());
    for (other, expected) in
        [(newcomer("a"), Interface::Usual), (joined, Interface::Usual), (assigned(newcomer("b")), eth1)]
    {
        let all = running(&[with(&other, INTERFACE, "eth1"), assigned(web(1))]).reconcile(&host);
        let claims = &all.desired.claims[&Vip::new(ip(1))];
        assert_eq!((claims.len(), &claims[0].interface, &all.demands[&ip(1)][0].binding), (2, &expected, &expected));
    }
}

#[test]
fn a_dual_stack_service_shares_each_address_whatever_their_leases() {
    let mut lease_counts = BTreeSet::new();
    for last in 1..=16 {
        let six = with(&object("six", 6, 1, 80, "Cluster"), ADDRESSES, "fd00::1");
        let both = with(&object("both", 7, last, 81, "Cluster"), ADDRESSES, &format!("{},fd00::1", ip(last)));
        let before = running(&[web(last), six.clone()]).desired_for(&host());
        let after = running(&[web(last), six, both]).desired_for(&host());
        let leases = |all: &Listing| Vec::from_iter(all.claims.iter().map(|claim| (claim.vip, claim.nodes.clone())));
        assert_eq!(leases(&after), [leases(&before), leases(&before)].concat());
        lease_counts.insert(before.leases.len());
    }
    assert!(lease_counts.contains(&2));
}

#[test]
fn asking_for_another_address_for_a_moment_removes_no_mark() {
    for mark in [Mark::Joined(ip(1)), Mark::Unannounced(ip(1))] {
        let edited = with(&marked(newcomer("b"), mark), ADDRESSES, "10.0.0.2");
        // The Service stays at the address, where it remains a guest only while there is a holder.
        let holder = marked(web(1), Mark::Unannounced(ip(1)));
        assert_eq!(verdict(running(&[edited, holder]), &host()).marks(&[ip(1)]), [mark].into());
    }
}

#[test]
fn an_unnumbered_interface_does_not_move_the_probe_off_the_lan() {
    let links = serde_json::json!([{"names": ["eth1"], "hasCarrier": true, "subnets": []}]);
    let profile = serde_json::from_value(serde_json::json!({"interface": "eth0", "links": links})).unwrap();
    let node = Candidate { name: "n1", profile: &profile, labels: None };
    let mut demand = running(&[with(&web(1), INTERFACE, "eth1")]).reconcile(&host()).demands[&ip(1)][0].clone();
    assert_eq!(node.obstacle(&demand, || true), Some(Obstacle::OtherNetwork));
    assert_eq!(node.obstacle(&demand, || false), None);
    demand.history = History::Served;
    assert_eq!(node.obstacle(&demand, || true), None);
}
