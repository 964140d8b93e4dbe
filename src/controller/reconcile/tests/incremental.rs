//! Tests that evaluating the affected Services gives the same result as evaluating all of them.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::reconcile::admission::ClusterNetwork;
use crate::request::vlan::MAX_VLANS;
use crate::request::{ASSIGNED, Ingress};
use vipcast_base::annotations::{ALLOCATED, EGRESS, FLUSH, VIP_HOST, VLAN};

/// So few Services and addresses that most of them meet.
const SERVICES: u8 = 6;
const ADDRESS_COUNT: u8 = 7;

const ANNOTATIONS: [(&str, &str); 12] = [
    (VIP_HOST, "n1"),
    (VIP_HOST, "n2"),
    (EGRESS, "true"),
    (FLUSH, "true"),
    (VLAN, "eth0.7"),
    (VLAN, "7"),
    ("kube-vip.io/serviceInterface", "eth1"),
    ("kube-vip.io/leaseName", "shared"),
    ("kube-vip.io/ignore", "true"),
    ("vipcast.io/share-with", "*"),
    ("vipcast.io/options", "peers=10.0.0.98"),
    (ALLOCATED, "10.0.0.1"),
];

#[derive(Clone, Debug)]
enum Step {
    Apply(Box<ServiceObject>),
    Remove(u8),
    Relist(Vec<ServiceObject>),
    Endpoints(u8, Option<Vec<u8>>),
    RelistEndpoints,
    DenyEndpoints,
    ApiServer(u8),
    /// Adds an address to one part of the host state, or removes it.
    Host(u8, u8),
    Strict(bool),
    Subnet(u8),
    Model(u8),
}

fn service_name(number: u8) -> ObjectName {
    ObjectName::new(if number < 4 { "a" } else { "b" }, &format!("web-{number}"))
}

fn any_service() -> impl Strategy<Value = ServiceObject> {
    let addresses = || prop::collection::vec(1..=ADDRESS_COUNT, 0..3);
    let identity = (0..SERVICES, 0..3_i64, 80..83_u16, 0..10_u8);
    let annotations = prop::sample::subsequence(ANNOTATIONS.to_vec(), 0..3);
    (identity, addresses(), addresses(), annotations).prop_map(|(identity, requested, ingress, annotations)| {
        let (number, created, port, variant) = identity;
        let full_name = service_name(number);
        let (namespace, name) = full_name.parts();
        let mut service = object(name, created, 1, port, if variant < 3 { "Local" } else { "Cluster" });
        service.namespace = namespace.to_owned();
        service.spec.load_balancer_ip = None;
        service.annotations = annotations.iter().map(|(key, text)| ((*key).to_owned(), (*text).to_owned())).collect();
        let texts: Vec<String> = requested.iter().map(|last| ip(*last).to_string()).collect();
        let typo = if variant == 4 { ",10.0.0.2100" } else { "" };
        service.annotations.insert(ADDRESSES.to_owned(), texts.join(",") + typo);

        let ingress = if variant % 3 == 0 { requested } else { ingress };
        let ingress = ingress.into_iter().map(|last| Ingress { ip: Some(ip(last).to_string()) });
        service.status.load_balancer.ingress = ingress.collect();
        if variant % 2 == 0 {
            service.status.conditions = vec![crate::request::StatusCondition { kind: ASSIGNED.to_owned() }];
        }
        match variant {
            3 | 6 => {
                let kinds = texts.iter().map(|address| format!("joined.vipcast.io/{address}"));
                service.status.conditions.extend(kinds.map(|kind| crate::request::StatusCondition { kind }));
            }
            2 | 9 => {
                let kinds = texts.iter().map(|address| format!("node.vipcast.io/{address}"));
                service.status.conditions.extend(kinds.map(|kind| crate::request::StatusCondition { kind }));
            }
            5 => {
                let kind = format!("listed.vipcast.io/{}", ip(number + 1));
                service.status.conditions.push(crate::request::StatusCondition { kind });
            }
            7 => service.spec.cluster_ips = vec![ip(number + 1).to_string()],
            8 => service.spec.load_balancer_class = Some("other".to_owned()),
            _ => {}
        }
        service
    })
}

fn any_step() -> impl Strategy<Value = Step> {
    let nodes = prop::option::weighted(0.8, prop::collection::vec(1..4_u8, 0..3));
    prop_oneof![
        12 => any_service().prop_map(|service| Step::Apply(Box::new(service))),
        2 => (0..SERVICES).prop_map(Step::Remove),
        1 => prop::collection::vec(any_service(), 0..6).prop_map(Step::Relist),
        8 => (0..SERVICES, nodes).prop_map(|(number, nodes)| Step::Endpoints(number, nodes)),
        1 => prop_oneof![Just(Step::RelistEndpoints), Just(Step::DenyEndpoints)],
        1 => (1..=ADDRESS_COUNT).prop_map(Step::ApiServer),
        8 => (0..12_u8, 1..=ADDRESS_COUNT).prop_map(|(part, last)| Step::Host(part, last)),
        1 => any::<bool>().prop_map(Step::Strict),
        1 => (1..=ADDRESS_COUNT).prop_map(Step::Subnet),
        1 => any::<u8>().prop_map(Step::Model),
    ]
}

fn toggle<K: Ord + Clone>(set: &mut Set<K>, key: K) {
    let is_member = set.contains(&key);
    set.put(key, !is_member);
}

fn change_host(host: &mut HostState, part: u8, last: u8) {
    let address = ip(last);
    match part {
        0 => toggle(&mut host.addresses, address),
        1 => toggle(&mut host.floating, address),
        2 => toggle(&mut host.bound, Vip::new(address)),
        3 => toggle(host.nodes.get_or_insert_default(), address),
        4 => toggle(&mut host.interfaces, if last < 4 { "eth1" } else { "eth0.7" }.to_owned()),
        5 => host.peers = [PeerHost::Address(ip(97 + last % 2))].into(),
        6 => host.reserved = [(address, ReservedBy::Router)].into(),
        7 => toggle(&mut host.vacant, address),
        8 => toggle(&mut host.cluster.floating, address),
        9 => host.cluster.addresses = [(address, ReservedBy::Node), (ip(last + 2), ReservedBy::Router)].into(),
        10 => host.cluster.networks = [(IpNetwork::new(address, 31).unwrap(), ClusterNetwork::Pods)].into(),
        _ => host.answered_elsewhere = [(address, "in use".to_owned())].into(),
    }
}

fn apply(cache: &mut ServiceCache, host: &mut HostState, step: Step) {
    match step {
        Step::Apply(service) => cache.apply(&service),
        Step::Remove(number) => cache.remove(&service_name(number)),
        Step::Relist(all) => cache.replace(all.into_iter()),
        Step::Endpoints(number, nodes) => {
            let service = service_name(number);
            let pods = nodes.iter().flatten().map(|node| ([10, 244, *node, number].into(), format!("n{node}")));
            let pods: Pods = pods.collect();
            let mut readiness = Readiness::default();
            pods.values().for_each(|node| readiness.add_endpoint(Some(node), node != "n3", false));
            cache.apply_pods(&service, "slice", || pods);
            cache.apply_endpoints(service, "slice".to_owned(), nodes.map(|_| readiness));
        }
        Step::RelistEndpoints => {
            cache.clear_pods();
            cache.replace_endpoints(std::iter::empty());
        }
        Step::DenyEndpoints => cache.mark_endpoints_denied(),
        Step::ApiServer(last) => {
            let servers = Readiness { servers: [ip(last)].into(), ..Readiness::default() };
            cache.apply_endpoints(ObjectName::new("default", "kubernetes"), "api".to_owned(), Some(servers));
        }
        Step::Host(part, last) => change_host(host, part, last),
        Step::Strict(is_strict) => {
            let data = [
                ("strict", is_strict.to_string()),
                ("range-global", "10.0.0.1-10.0.0.5".to_owned()),
                ("node-address-ports-global", "80,81".to_owned()),
            ];
            cache.set_pool(&Pool::new(data.into_iter().map(|(key, text)| (key.to_owned(), text)).collect()));
        }
        Step::Model(number) => cache.set_pools(&pool_objects::numbered_model(number)),
        Step::Subnet(last) => cache.set_attachments([(IpNetwork::new(ip(last), 30).unwrap(), "eth1".into())].into()),
    }
}

/// The result of a cache with the same history that has no earlier results, and so evaluates all Services together.
fn recomputed(cache: &ServiceCache, host: &HostState) -> Reconciled {
    let mut fresh = ServiceCache { results: Results::default(), services: cache.services.reindexed(), ..cache.clone() };
    fresh.dirty = Dirty { is_all: true, ..Dirty::default() };
    fresh.reconcile(host)
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 60, ..ProptestConfig::default() })]

    #[test]
    fn each_step_agrees_with_a_full_recomputation(
        election in prop::sample::select(vec![Election::None, Election::One, Election::Each]),
        has_pool in any::<bool>(),
        has_pool_objects in any::<bool>(),
        limit in prop::sample::select(vec![3, 5, 100]),
        batches in prop::collection::vec(prop::collection::vec(any_step(), 1..3), 40),
    ) {
        let mut cache = services(election, &[], &[]);
        cache.address_limit = limit;
        cache.admission.probes_lan = true;
        cache.config.interface = Interface::Usual;
        cache.config.pool = has_pool.then(|| PoolName { namespace: "a".to_owned(), name: "pool".to_owned() });
        if has_pool_objects && !has_pool {
            cache.use_pool_objects();
        }
        let mut host = host();
        for steps in batches {
            for step in steps {
                apply(&mut cache, &mut host, step);
            }
            let expected = recomputed(&cache, &host);
            prop_assert_eq!(cache.reconcile(&host), expected);
        }
    }
}

#[test]
fn a_change_evaluates_only_the_services_that_it_affects() {
    let objects: Vec<ServiceObject> = (0..2000).map(numbered).collect();
    let mut cache = services(Election::Each, &objects, &[]);
    let mut host = host();
    cache.reconcile(&host);
    let mut evaluated = |change: &dyn Fn(&mut ServiceCache, &mut HostState)| {
        let before = cache.results.evaluation_count;
        change(&mut cache, &mut host);
        cache.reconcile(&host);
        assert!(!cache.is_dirty());
        cache.results.evaluation_count - before
    };

    let ready = Readiness { is_ready: true, ..Readiness::default() };
    let guest = with(&object("guest", 9000, 1, 443, "Cluster"), ADDRESSES, "10.1.0.7");
    assert_eq!(evaluated(&|_, _| {}), 0);
    assert_eq!(evaluated(&|cache, _| cache.apply(&numbered(2000))), 1);
    assert_eq!(evaluated(&|cache, _| cache.apply_endpoints(name("web-7"), "a".to_owned(), Some(ready.clone()))), 1);
    assert_eq!(evaluated(&|_, host| toggle(&mut host.bound, Vip::new([10, 1, 0, 7].into()))), 1);
    assert_eq!(evaluated(&|_, host| toggle(&mut host.interfaces, "veth1".to_owned())), 0);
    assert_eq!(evaluated(&|cache, _| cache.apply(&guest)), 2);
    assert_eq!(evaluated(&|cache, _| cache.remove(&name("web-7"))), 1);
}

#[test]
fn a_service_beyond_the_limit_gets_its_address_when_another_is_deleted() {
    let objects: Vec<ServiceObject> = (0..3).map(numbered).collect();
    let mut cache = services(Election::None, &objects, &[]);
    cache.address_limit = 2;
    let counts = |cache: &mut ServiceCache| -> Vec<usize> {
        cache.desired_for(&host()).verdicts.iter().map(|verdict| verdict.addresses.len()).collect()
    };
    assert_eq!(counts(&mut cache), [1, 1, 0]);
    cache.remove(&name("web-0"));
    assert_eq!(counts(&mut cache), [1, 1]);
}

#[test]
fn a_vlan_beyond_the_limit_is_created_when_another_is_no_longer_needed() {
    let mut cache = services(Election::None, &[], &[]);
    cache.config.interface = Interface::Usual;
    let last = u16::try_from(MAX_VLANS).unwrap();
    for number in 0..=last {
        let mut service = numbered(number);
        service.annotations.insert(VLAN.to_owned(), format!("eth0.{}", number + 1));
        cache.apply(&service);
    }
    let outcome = |cache: &mut ServiceCache| {
        let all = cache.reconcile(&host());
        let refusals = &all.desired.verdicts[&numbered(last).full_name()].refusals;
        (all.needs.vlans.len(), refusals.iter().filter(|text| text.cause.contains("limit of 32 VLANs")).count())
    };
    assert_eq!(outcome(&mut cache), (MAX_VLANS, 1));
    cache.remove(&name("web-0"));
    assert_eq!(outcome(&mut cache), (MAX_VLANS, 0));
}
