//! Tests of Services that are served from pool objects and advertisements.

use super::*;
use crate::pools::model::tests::pool;
use crate::pools::model::{AnyOf, BgpAdvertisement, Coverage, L2Advertisement, Model};
use crate::reconcile::LanInterface;
use crate::request::Ingress;
use vipcast_base::annotations::{POOL_LABELS, WEIGHTED};
use vipcast_base::labels::Selector;
use vipcast_base::vip::Via;

/// A node that has a BGP peer.
fn host() -> HostState {
    HostState { peers: [PeerHost::Address(ip(99))].into(), ..super::host() }
}

fn coverage(pool: &str, nodes: &[&str]) -> Coverage {
    let nodes = nodes.iter().map(|node| (*node).to_owned()).collect();
    Coverage { pools: Some([pool.into()].into()), nodes, ..Coverage::default() }
}

fn l2(pool: &str, nodes: &[&str]) -> L2Advertisement {
    L2Advertisement { coverage: coverage(pool, nodes), ..L2Advertisement::default() }
}

fn bgp(pool: &str, nodes: &[&str]) -> BgpAdvertisement {
    BgpAdvertisement {
        coverage: coverage(pool, nodes),
        length_v4: 24,
        length_v6: 128,
        peers: None,
        communities: vipcast_wire::bgp::Communities::default(),
        local_pref: None,
        prepend: None,
    }
}

/// A model with the pool `lan`, which has 10.0.0.1 to 10.0.0.5.
pub(super) fn model(l2: Vec<L2Advertisement>, bgp: Vec<BgpAdvertisement>) -> Pools {
    Pools::Objects(Arc::new(Model { pools: vec![pool("lan", &["10.0.0.1-10.0.0.5"])], l2, bgp, ..Model::default() }))
}

/// One of several models that differ in how they announce.
pub(super) fn numbered_model(number: u8) -> Pools {
    let restricted = L2Advertisement { interfaces: ["eth1".to_owned()].into(), ..l2("lan", &["n1", "n2"]) };
    match number % 4 {
        0 => model(vec![], vec![bgp("lan", &["n1"])]),
        1 => model(vec![l2("lan", &["n1"])], vec![]),
        2 => model(vec![restricted], vec![bgp("lan", &["n1", "n2"])]),
        _ => model(vec![], vec![]),
    }
}

/// The Service `web`, which has 10.0.0.1 from the pool `lan`.
fn allocated(policy: &str) -> ServiceObject {
    let mut service = object("web", 1, 1, 80, policy);
    service.spec.load_balancer_ip = None;
    service.annotations.insert("metallb.io/ip-allocated-from-pool".to_owned(), "lan".to_owned());
    service.status.load_balancer.ingress = vec![Ingress { ip: Some(ip(1).to_string()) }];
    service
}

/// A cache on a node that has eth0 in another subnet and eth1 in that of the pool. `web` has an endpoint on n1.
fn cache(pools: &Pools, service: &ServiceObject) -> ServiceCache {
    let mut cache = services(Election::Each, &[], &[("web", &["n1"])]);
    cache.config.interface = Interface::Usual;
    cache.use_pool_objects();
    cache.set_pools(pools);
    let attachments = [("192.168.0.11/24", "eth0"), ("10.0.0.11/24", "eth1")];
    cache.set_attachments(attachments.map(|(subnet, name)| (subnet.parse().unwrap(), name.into())).into());
    cache.apply(service);
    cache
}

/// Describes each claim, or else why there is none.
fn announced(cache: &mut ServiceCache, host: &HostState) -> Vec<String> {
    let desired = cache.desired_for(host);
    let describe = |claim: &Claim| match (&claim.via, &claim.interface) {
        (Via::Lan(others), Interface::Named(name)) if others.is_empty() => format!("L2 on {name}"),
        (Via::Lan(others), Interface::Named(name)) => format!("L2 on {name} and {}", others.join(", ")),
        (Via::Routes(routes), Interface::None) if claim.nodes == Nodes::All => format!("/{}", routes[0].prefix_length),
        other => format!("{other:?}"),
    };
    desired.claims.iter().map(describe).chain(reason_of(&desired.verdicts[0])).collect()
}

#[test]
fn advertisements_choose_the_mechanisms_and_the_nodes() {
    let unadvertised = "no advertisement covers pool lan; add an L2Advertisement or a BGPAdvertisement";
    let cases = [
        (model(vec![l2("lan", &["n1"])], vec![bgp("other", &["n1"])]), vec!["L2 on eth1"], 1),
        (model(vec![l2("lan", &[])], vec![bgp("lan", &["n1"])]), vec!["/24"], 0),
        (model(vec![l2("lan", &["n1"])], vec![bgp("lan", &["n1"])]), vec!["/24", "L2 on eth1"], 1),
        (
            model(vec![l2("lan", &["n2"])], vec![bgp("lan", &["n1"])]),
            vec!["/24", "no L2Advertisement selects this node"],
            1,
        ),
        (model(vec![], vec![bgp("lan", &["n2"])]), vec!["no BGPAdvertisement selects this node"], 0),
        (model(vec![], vec![]), vec![unadvertised], 0),
    ];
    for (pools, expected, demands) in cases {
        let mut cache = cache(&pools, &allocated("Cluster"));
        assert_eq!(announced(&mut cache, &host()), expected);
        assert_eq!(cache.reconcile(&host()).demands.len(), demands, "{expected:?}");
    }
}

#[test]
fn an_advertisement_selects_services_by_their_labels() {
    let mut advertisement = l2("lan", &["n1"]);
    advertisement.coverage.services = AnyOf(vec![Selector::parse("tier=edge").unwrap()]);
    let object = allocated("Cluster");
    let mut cache = cache(&model(vec![advertisement], vec![bgp("lan", &["n1"])]), &object);
    assert_eq!(announced(&mut cache, &host()), ["/24"]);
    cache.apply_labelled(&object, [("tier".to_owned(), "edge".to_owned())].into());
    assert_eq!(announced(&mut cache, &host()), ["/24", "L2 on eth1"]);
}

#[test]
fn an_l2_address_goes_on_an_allowed_interface_or_that_of_the_node_address() {
    let restricted = L2Advertisement { interfaces: ["eth2".to_owned()].into(), ..l2("lan", &["n1"]) };
    let mut cache = cache(&model(vec![restricted], vec![]), &allocated("Cluster"));
    let mut host = host();
    assert_eq!(announced(&mut cache, &host), ["this node has none of the L2Advertisement's interfaces: eth2"]);
    host.interfaces.insert("eth2".to_owned());
    assert_eq!(announced(&mut cache, &host), ["L2 on eth2"]);

    cache.set_pools(&model(vec![l2("lan", &["n1"])], vec![]));
    cache.set_attachments([("192.168.0.11/24".parse().unwrap(), "eth0".into())].into());
    host.nodes = Some([IpAddr::from([192, 168, 0, 11])].into());
    assert_eq!(announced(&mut cache, &host), ["L2 on eth0"]);
}

fn lan(name: &str, device: &str, has_subnet: bool) -> LanInterface {
    LanInterface { name: name.into(), device: device.into(), has_subnet, has_ipv6: false }
}

#[test]
fn of_a_device_and_its_macvlans_only_one_answers() {
    let cases: [(&[&str], _); 4] = [
        (&[], "L2 on eth1 and eth0, mv4"),
        (&["eth1", "mv1"], "L2 on eth1"),
        (&["eth0", "mv1"], "L2 on mv1 and eth0"),
        (&["a0", "eth0"], "L2 on eth0"),
    ];
    for (listed, expected) in cases {
        let (mut cache, host) = with_interfaces(listed, None);
        let attachments = [("10.0.0.11/24", "eth1"), ("10.0.0.12/24", "mv1"), ("192.168.0.11/24", "mv4")];
        cache.set_attachments(attachments.map(|(subnet, name)| (subnet.parse().unwrap(), name.into())).into());
        let devices = [lan("eth0", "eth0", false), lan("eth1", "eth1", true), lan("eth4", "eth4", false)];
        let macvlans = [lan("a0", "eth0", false), lan("mv1", "eth1", true), lan("mv4", "eth4", true)];
        cache.set_lan_interfaces(devices.into_iter().chain(macvlans));
        assert_eq!(announced(&mut cache, &host), [expected], "{listed:?}");
    }
}

#[test]
fn of_two_interfaces_in_one_subnet_that_with_the_nodes_address_is_primary() {
    let (mut cache, mut host) = with_interfaces(&["eth0", "eth1"], None);
    let attachments = [("10.0.0.11/24", "eth0"), ("10.0.0.21/24", "eth1")];
    cache.set_attachments(attachments.map(|(subnet, name)| (subnet.parse().unwrap(), name.into())).into());
    for (last_octet, expected) in [(11, "L2 on eth0 and eth1"), (21, "L2 on eth1 and eth0")] {
        host.nodes = Some([IpAddr::from([10, 0, 0, last_octet])].into());
        assert_eq!(announced(&mut cache, &host), [expected]);
    }
}

/// Serves `web` with this annotation, on a node whose eth3 has no carrier.
fn with_interfaces(listed: &[&str], annotation: Option<(&str, &str)>) -> (ServiceCache, HostState) {
    let interfaces = listed.iter().map(ToString::to_string).collect();
    let mut service = allocated("Cluster");
    service.annotations.extend(annotation.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let mut cache = cache(&model(vec![L2Advertisement { interfaces, ..l2("lan", &["n1"]) }], vec![]), &service);
    let usable = ["cni0", "eth0", "eth1", "eth4", "veth12"];
    cache.set_lan_interfaces(usable.into_iter().map(|name| lan(name, name, false)));
    let interfaces = usable.into_iter().chain(["eth3"]).map(str::to_owned).collect();
    (cache, HostState { interfaces, ..host() })
}

#[test]
fn an_l2_address_is_answered_on_exactly_the_allowed_interfaces() {
    let cases: [(&[&str], _); 6] = [
        (&[], "L2 on eth1 and eth0, eth4"),
        (&["eth0"], "L2 on eth0"),
        (&["eth0", "eth1", "eth9"], "L2 on eth1 and eth0"),
        (&["eth3", "eth4"], "L2 on eth4"),
        (&["eth3"], "L2 on eth3"),
        (&["cni0", "eth1"], "L2 on eth1 and cni0"),
    ];
    for (listed, expected) in cases {
        let (mut cache, host) = with_interfaces(listed, None);
        assert_eq!(announced(&mut cache, &host), [expected], "{listed:?}");
    }
}

#[test]
fn an_annotation_narrows_the_allowed_interfaces_but_never_widens_them() {
    let [interface, vlan] = ["kube-vip.io/serviceInterface", "kube-vip.io/serviceVLAN"];
    let cases: [(&[&str], _, _, _); 6] = [
        (&[], (interface, "eth4"), "L2 on eth4", 0),
        (&["eth0", "eth1"], (interface, "eth0"), "L2 on eth0", 0),
        (&["eth1"], (interface, "eth0"), "L2 on eth1", 1),
        (&["eth1"], (interface, "missing"), "L2 on eth1", 1),
        (&["eth1"], (vlan, "eth0.7"), "L2 on eth1", 1),
        (&[], (interface, "cni0"), "L2 on eth1 and eth0, eth4", 1),
    ];
    for (listed, annotation, expected, warnings) in cases {
        let (mut cache, host) = with_interfaces(listed, Some(annotation));
        assert_eq!(announced(&mut cache, &host), [expected], "{annotation:?}");
        assert_eq!(cache.desired_for(&host).verdicts[0].refusals.len(), warnings, "{annotation:?}");
        assert_eq!(cache.reconcile(&host).needs.vlans, []);
    }
}

#[test]
fn a_service_stays_announced_when_its_pool_is_deleted() {
    let pools = Pools::Objects(Arc::new(Model { l2: vec![l2("lan", &["n1"])], ..Model::default() }));
    let mut cache = cache(&pools, &allocated("Cluster"));
    assert_eq!(announced(&mut cache, &host()), ["L2 on eth1"]);
    let verdict = &cache.desired_for(&host()).verdicts[0];
    assert!(!verdict.needs_address && !verdict.is_status_wrong);
    assert_eq!(verdict.refusals, ["10.0.0.1 is in no IPAddressPool but stays assigned; add it to a pool"]);
}

/// The Service `web` with a record of its pool's labels.
fn with_pool_labels(labels: &str) -> ServiceObject {
    let mut service = allocated("Cluster");
    service.annotations.insert(POOL_LABELS.to_owned(), labels.to_owned());
    service
}

#[test]
fn a_pool_that_was_selected_by_label_and_deleted_stays_announced_after_a_restart() {
    let pool_selectors = AnyOf(vec![Selector::parse("zone=public").unwrap()]);
    let coverage = Coverage { pools: Some([].into()), pool_selectors, ..coverage("lan", &["n1"]) };
    let by_l2 = vec![L2Advertisement { coverage: coverage.clone(), ..L2Advertisement::default() }];
    let by_bgp = vec![BgpAdvertisement { coverage, ..bgp("lan", &[]) }];
    let deleted = Pools::Objects(Arc::new(Model { l2: by_l2.clone(), bgp: by_bgp.clone(), ..Model::default() }));
    let claims =
        |pools: &Pools, labels: &str| cache(pools, &with_pool_labels(labels)).desired_for(&host()).claims.len();

    assert_eq!(claims(&deleted, r#"{"zone":"public"}"#), 2);
    assert_eq!(claims(&deleted, r#"{"zone":"internal"}"#), 0);
    assert_eq!(claims(&deleted, "damaged"), 0);
    // The annotation is a tenant's input, and cannot override a pool that exists.
    assert_eq!(claims(&model(by_l2, by_bgp), r#"{"zone":"public"}"#), 0);
}

#[test]
fn the_allocator_records_the_labels_of_a_selected_pool_while_it_exists() {
    let selected_labels = [("lan".into(), [("zone".to_owned(), "public".to_owned())].into())].into();
    let selected = Model { pools: vec![pool("lan", &["10.0.0.1-10.0.0.5"])], selected_labels, ..Model::default() };
    let needs_write = |model: &Model, service: &ServiceObject| {
        let pools = Pools::Objects(Arc::new(model.clone()));
        cache(&pools, service).desired_for(&host()).verdicts[0].needs_address
    };
    let recorded = with_pool_labels(r#"{"zone":"public"}"#);
    assert!(needs_write(&selected, &allocated("Cluster")));
    assert!(needs_write(&selected, &with_pool_labels("{}")));
    assert!(!needs_write(&selected, &recorded));
    assert!(!needs_write(&Model::default(), &recorded));
}

#[test]
fn another_host_that_answers_does_not_cost_a_service_its_address() {
    let mut cache = cache(&model(vec![l2("lan", &["n1"])], vec![]), &allocated("Cluster"));
    let host = HostState { answered_elsewhere: [(ip(1), "in use".to_owned())].into(), ..host() };
    let verdict = &cache.desired_for(&host).verdicts[0];
    assert!(!verdict.needs_address && !verdict.is_status_wrong);
    assert_eq!(verdict.assigned(), [ip(1)]);
}

#[test]
fn the_weight_of_a_route_is_the_number_of_ready_local_endpoints() {
    let weight = |policy: &str, is_weighted: bool| {
        let mut service = allocated(policy);
        service.annotations.insert(WEIGHTED.to_owned(), is_weighted.to_string());
        let mut cache = cache(&model(vec![], vec![bgp("lan", &["n1"])]), &service);
        let readiness = Readiness { is_ready: true, ready: ["n1".to_owned()].into(), ..Readiness::default() };
        cache.apply_slice(name("web"), SliceSummary::counted("second".to_owned(), &readiness, |_| 2));
        let desired = cache.desired_for(&host());
        (desired.claims[0].weight.map(u32::from), desired.verdicts[0].refusals.len())
    };
    assert_eq!(weight("Local", true), (Some(3), 0));
    assert_eq!(weight("Local", false), (None, 0));
    assert_eq!(weight("Cluster", true), (None, 1));
}

#[test]
fn a_node_without_peers_does_not_count_as_announcing() {
    let mut cache = cache(&model(vec![], vec![bgp("lan", &["n1"])]), &allocated("Cluster"));
    assert_eq!(announced(&mut cache, &super::host()), ["/24", "no BGPPeer selects this node"]);
}

#[test]
fn a_cluster_ip_inside_a_pool_is_not_allocated() {
    let mut other = object("other", 2, 9, 80, "Cluster");
    other.spec.cluster_ips = vec![ip(2).to_string()];
    let mut cache = cache(&model(vec![], vec![]), &other);
    assert_eq!(cache.desired_for(&host()).reserved.get(&ip(2)), Some(&ReservedBy::ClusterIp));
}

#[test]
fn a_node_that_an_advertisement_would_select_names_what_keeps_it_out() {
    let excluded = "this node has the label node.kubernetes.io/exclude-from-external-load-balancers; to serve here, \
                    remove the label, or set --servicesHonorExcludeLabel=false";
    let without_n1 = |pool, nodes| Coverage { excluded_nodes: ["n1".to_owned()].into(), ..coverage(pool, nodes) };
    let routed = |pool, nodes| BgpAdvertisement { coverage: without_n1(pool, nodes), ..bgp(pool, nodes) };
    let on_lan = L2Advertisement { coverage: without_n1("lan", &["n2"]), ..L2Advertisement::default() };
    let unavailable = Model {
        pools: vec![pool("lan", &["10.0.0.1-10.0.0.5"])],
        bgp: vec![bgp("lan", &["n2"])],
        unavailable_nodes: ["n1".to_owned()].into(),
        ..Model::default()
    };
    for (pools, expected) in [
        (model(vec![], vec![routed("lan", &["n2"])]), excluded),
        (model(vec![], vec![bgp("lan", &["n2"]), routed("lan", &[])]), excluded),
        (model(vec![on_lan], vec![]), excluded),
        // Without the label, this node would not be selected either.
        (model(vec![], vec![bgp("lan", &["n2"]), routed("other", &["n2"])]), "no BGPAdvertisement selects this node"),
        (model(vec![l2("lan", &["n2"])], vec![routed("lan", &["n2"])]), "no L2Advertisement selects this node"),
        (Pools::Objects(Arc::new(unavailable)), "this node has the condition NetworkUnavailable"),
    ] {
        assert_eq!(announced(&mut cache(&pools, &allocated("Cluster")), &host()), [expected]);
    }
}
