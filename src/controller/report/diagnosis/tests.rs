use std::net::IpAddr;
use std::sync::Arc;

use serde_json::{Value, json};

use super::*;
use crate::findings::IGNORED_INPUT;
use crate::ipam::ledger::initial_errors;
use crate::metallb::{Kind, NodeView, Store, Translator};
use crate::pools::Pools;
use crate::pools::config_map::Pool;
use crate::pools::model::EXCLUDE_LABEL;
use crate::reconcile::tests::{config, host, name, numbered_services, object, services};
use crate::reconcile::{Reconciled, ServiceCache};
use crate::report::events::notices_of;
use crate::request::{Ingress, Readiness, ServiceObject};
use vipcast_base::annotations::ADDRESSES;
use vipcast_base::inventory::{Inventory, NodeInfo};
use vipcast_base::vip::{Interface, Nodes};
use vipcast_integrations::kube::WatchUpdate;
use vipcast_ownership_core::election::record::{MicroTime, Version};
use vipcast_ownership_core::placement::report::Stored;
use vipcast_ownership_core::placement::roster::ObservedLease;
use vipcast_settings::{Election, PoolName, ServicesConfig};

/// The diagnosis on n1, and its inputs.
struct Node {
    diagnosis: Diagnosis,
    view: View,
    reconciled: Reconciled,
    context: Context,
}

fn at(second: u64) -> Instant {
    Instant::from_boot(Duration::from_secs(second))
}

impl Node {
    fn new(reconciled: Reconciled) -> Self {
        Self {
            diagnosis: Diagnosis::default(),
            view: View::new("n1".to_owned()),
            reconciled,
            context: Context::default(),
        }
    }

    /// A node in ARP mode with two LANs. Another node has a third. The Service has an endpoint on n2.
    fn on_lan(service: &ServiceObject, pools: Pools) -> Self {
        let pool_name = PoolName { namespace: "kube-system".to_owned(), name: "kubevip".to_owned() };
        let has_objects = matches!(pools, Pools::Objects(_));
        let pool = if has_objects { None } else { Some(pool_name.clone()) };
        let mut cache =
            ServiceCache::empty(ServicesConfig { interface: Interface::Usual, pool, ..config(Election::One) });
        if has_objects {
            cache.use_pool_objects();
        }
        cache.interfaces.default_lan = Some("eth0".into());
        cache.set_pools(&pools);
        let attachments = [("10.0.0.11/24", "eth0"), ("10.0.1.11/24", "eth1")];
        cache.set_attachments(attachments.map(|(subnet, name)| (subnet.parse().unwrap(), name.into())).into());
        cache.replace([service.clone()].into_iter());
        let mut readiness = Readiness::default();
        readiness.add_endpoint(Some("n2"), true, true);
        cache.replace_endpoints([(name("web"), "slice".to_owned(), readiness)].into_iter());

        // The other nodes become known after the Service.
        let mut host = host();
        cache.reconcile(&host);
        host.cluster.subnets = ["10.0.0.0/24"].map(|subnet| subnet.parse().unwrap()).into();
        cache.reconcile(&host);
        host.cluster.subnets.insert("10.0.2.0/24".parse().unwrap());
        host.cluster.node_names = ["n1", "n2"].map(str::to_owned).into();
        let context = Context { pools: Some(pools), pool_name: Some(pool_name), ..Context::default() };
        Self { context, ..Self::new(cache.reconcile(&host)) }
    }

    /// Returns the number of Services that were checked.
    fn update(&mut self, second: u64) -> usize {
        let desired = &self.reconciled.desired;
        let mut changed = self.view.update(desired, &self.view.placements.clone(), &self.view.terms.clone());
        let errors = self.context.pools.as_ref().map(|pools| initial_errors(at(second), desired, pools));
        let observed = Observations {
            reconciled: self.reconciled.clone(),
            pool_errors: errors.unwrap_or_default(),
            context: self.context.clone(),
        };
        self.diagnosis.update(at(second), &self.view, observed, &mut changed);
        changed.len()
    }

    /// Lists the members n1, n2 and so on, which have these profiles.
    fn survey(&mut self, second: u64, profiles: &[&Value]) {
        self.survey_aged(second, profiles, 0);
    }

    /// By this node's clock, the Leases of the other members are `age` seconds old.
    fn survey_aged(&mut self, second: u64, profiles: &[&Value], age: u64) {
        let wall = Duration::from_secs(1_800_000_000);
        let leases = (1..).zip(profiles).map(|(number, profile)| {
            let node = format!("n{number}");
            let report = json!({
                "node": node, "instance": "", "epoch": 1, "state": "idle", "durationSeconds": 5, "profile": profile,
            });
            let report = Stored { version: Version::default(), value: serde_json::from_value(report).unwrap() };
            let renewed = if number == 1 { wall } else { wall - Duration::from_secs(age) };
            ObservedLease { report, renewed: Some(MicroTime(renewed.as_micros().try_into().unwrap())) }
        });
        self.diagnosis.set_members(at(second), &self.view, Members::new(leases.collect(), wall));
    }

    /// Creates the Nodes n1, n2 and so on.
    fn set_nodes(&mut self, readiness: &[bool]) {
        let nodes = (1..)
            .zip(readiness)
            .map(|(number, &is_ready)| (format!("n{number}"), NodeInfo { is_ready, ..NodeInfo::default() }));
        self.context.inventory = Arc::new(nodes.collect());
    }

    /// There is one finding, which contains `expected`, or none if that is empty.
    #[track_caller]
    fn expect(&mut self, second: u64, expected: &str) {
        self.update(second);
        let describe = |finding: &Finding| format!("{}: {}", finding.severity.name(), finding.message());
        let found: Vec<String> = self.diagnosis.findings().iter().map(describe).collect();
        assert_eq!(found.len(), usize::from(!expected.is_empty()), "expected {expected:?} in {found:?}");
        assert!(found.concat().contains(expected), "expected {expected:?} in {found:?}");
    }

    #[track_caller]
    fn expect_lasting(mut self, expected: &str) {
        self.update(0);
        self.expect(100, expected);
    }
}

fn web(annotations: &[(&str, &str)]) -> ServiceObject {
    let mut service = object("web", 1, 1, 80, "Cluster");
    service.spec.load_balancer_ip = None;
    service.annotations.extend(annotations.iter().map(|(key, value)| (key.to_string(), value.to_string())));
    service
}

fn config_map(data: &[(&str, &str)]) -> Pools {
    Pools::ConfigMap(Arc::new(Pool::new(
        data.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect(),
    )))
}

/// The start of the pool for an advertisement of this kind. A routed one is outside the nodes' subnets.
fn first_address(kind: Kind) -> &'static str {
    if kind == Kind::BgpAdvertisement { "10.9.0.1" } else { "10.0.0.1" }
}

/// The pools `lan` and `broken`, and an advertisement `main`. n2 has the exclusion label.
fn objects(kind: Kind, spec: Value) -> Pools {
    let mut store = Store::default();
    let range = format!("{}-5", first_address(kind));
    for (kind, name, spec) in [
        (Kind::Pool, "lan", json!({"addresses": [range]})),
        (Kind::Pool, "broken", json!({"addresses": ["10.0.0.300"]})),
        (kind, "main", spec),
    ] {
        let object = serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).unwrap();
        store.apply(kind, WatchUpdate::Modified(object));
    }
    let excluded = NodeInfo { labels: [(EXCLUDE_LABEL.to_owned(), String::new())].into(), ..NodeInfo::default() };
    let inventory = Inventory::from_iter([("n1".to_owned(), NodeInfo::default()), ("n2".to_owned(), excluded)]);
    let nodes = NodeView { inventory: &inventory, local: &BTreeMap::new(), honors_exclude_label: true };
    Pools::Objects(Arc::new(Translator::default().translate(&store, &nodes).model))
}

#[test]
fn a_mistake_in_the_annotations_is_one_finding_and_a_deliberate_choice_none() {
    let cases: [(_, &[_], _); 12] = [
        ("10.0.0.50", &[], ""),
        ("10.0.2.50", &[], ""),
        ("10.0.3.50", &[], "warning: 10.0.3.50 is in no node's subnet"),
        ("10.0.3.50", &[("kube-vip.io/serviceInterface", "eth0")], ""),
        ("10.0.1.50", &[], "warning: 10.0.1.50 is announced on eth0, but its subnet is on eth1"),
        ("10.0.1.50", &[("kube-vip.io/serviceInterface", "auto")], ""),
        ("10.0.0.50", &[("vipcast.io/preferred-nodes", "N2,n1")], ""),
        ("10.0.0.50", &[("vipcast.io/preferred-nodes", "n2,n7")], "no Node is named n7;"),
        ("10.0.0.50", &[("vipcast.io/allocated-ips", "10.0.0.50")], "warning: 10.0.0.50 is no longer in a pool"),
        ("10.0.0.5", &[("vipcast.io/allocated-ips", "10.0.0.5")], ""),
        ("10.0.0.50", &[("kube-vip.io/serviceVLAN", "eth0")], "error: kube-vip.io/serviceVLAN: \"eth0\" is invalid"),
        ("10.0.0.99", &[], "error: 10.0.0.99 belongs to a router"),
    ];
    for (address, annotations, expected) in cases {
        let mut service = web(&[annotations, &[(ADDRESSES, address)]].concat());
        // Without a status, an allocation outside the pools would be replaced.
        if service.annotations.contains_key("vipcast.io/allocated-ips") {
            service.status.load_balancer.ingress = vec![Ingress { ip: Some(address.to_owned()) }];
        }
        let pools = config_map(&[("range-global", "10.0.0.1-10.0.0.5"), ("strict", "false")]);
        Node::on_lan(&service, pools).expect_lasting(expected);
    }
}

#[test]
fn ignored_input_is_advice_while_the_service_works() {
    for (key, value, expected) in [
        ("kube-vip.io/macvlanName", "vip0", "advice: kube-vip.io/macvlanName has no effect"),
        ("kube-vip.io/ddns", "true", "advice: kube-vip.io/ddns has no effect"),
        ("kube-vip.io/ddns", "false", ""),
        ("metallb.io/loadBalancerIPs", "10.0.0.6", "advice: metallb.io/loadBalancerIPs has no effect without"),
        ("metallb.universe.tf/loadBalancerIPs", "10.0.0.6", "advice: metallb.io/loadBalancerIPs has no effect"),
        ("metallb.io/loadBalancerIPs", "10.0.0.5", ""),
    ] {
        let service = web(&[(key, value), (ADDRESSES, "10.0.0.5")]);
        Node::on_lan(&service, config_map(&[("range-global", "10.0.0.5")])).expect_lasting(expected);
    }
}

#[test]
fn external_ips_are_reported_unless_the_service_requests_an_address() {
    let severities = |service: &ServiceObject| {
        let mut cache = services(Election::None, &[], &[("web", &["n1"])]);
        let mut service = service.clone();
        service.spec.external_ips = vec!["10.0.0.7".to_owned()];
        cache.apply(&service);
        let remarks = cache.reconcile(&host()).remarks;
        let findings = remarks.values().flat_map(|remarks| &remarks.findings);
        findings.filter(|finding| finding.code == IGNORED_INPUT).map(|finding| finding.severity).collect::<Vec<_>>()
    };
    let allocated = |address| web(&[(ADDRESSES, address), ("vipcast.io/allocated-ips", address)]);
    assert_eq!(severities(&web(&[])), [Severity::Warning]);
    assert_eq!(severities(&allocated("10.0.0.5")), [Severity::Advice]);
    assert_eq!(severities(&allocated("10.0.0.7")), []);
    assert_eq!(severities(&web(&[(ADDRESSES, "10.0.0.5")])), []);
}

#[test]
fn only_a_marked_pool_renumbers_and_only_what_it_has_allocated() {
    let range = ("cidr-global", "fd02::/120");
    let marked = ("renumber-global", "true");
    let open = ("strict", "false");
    let allocated = web(&[(ADDRESSES, "fd01::7"), ("vipcast.io/allocated-ips", "fd01::7")]);
    let mut running = allocated.clone();
    running.status.load_balancer.ingress = vec![Ingress { ip: Some("fd01::7".to_owned()) }];
    let mut pinned = allocated.clone();
    pinned.spec.load_balancer_ip = Some("fd01::8".to_owned());
    let cases: [(_, &[_], _); 7] = [
        (&allocated, &[range, marked], ""),
        (&running, &[range], "fd01::7 is outside pool cidr-global"),
        (&running, &[("cidr-a", "fd02::/120"), marked], "fd01::7 is outside pool cidr-a"),
        (&running, &[("cidr-a", "fd02::/120"), ("renumber-a", "True"), ("strict", "true")], ""),
        (&running, &[("cidr-global", "fd02::/120,fd03::/120"), marked], "both fd02::7 and fd03::7 have its host"),
        (
            &pinned,
            &[range, marked, open],
            "fd01::8 is outside its pool but is not renumbered, because the Service requests",
        ),
        (&web(&[(ADDRESSES, "fd01::7")]), &[range, marked, open], "because the Service requests it"),
    ];
    for (service, data, expected) in cases {
        let mut node = Node::on_lan(service, config_map(data));
        node.expect(0, expected);
        if expected.is_empty() {
            assert!(node.reconciled.desired.verdicts[&name("web")].needs_address);
        }
    }
}

#[test]
fn a_status_that_is_overwritten_twice_is_reported_until_that_stops() {
    let with_status = |ingress: &[&str]| {
        let mut service = web(&[(ADDRESSES, "10.0.0.5")]);
        let ingress: Value = ingress.iter().map(|ip| json!({"ip": ip})).collect();
        let status = json!({"loadBalancer": {"ingress": ingress}, "conditions": [{"type": "vipcast.io/Assigned"}]});
        service.status = serde_json::from_value(status).unwrap();
        service
    };
    let ours = with_status(&["10.0.0.5"]);
    for (theirs, expected) in [(&["10.0.0.11"][..], "overwriting the status with 10.0.0.11"), (&[], "removing the")] {
        let mut cache = services(Election::None, std::slice::from_ref(&ours), &[("web", &["n1"])]);
        let mut node = Node::new(cache.reconcile(&host()));
        for (second, expected) in [(0, ""), (5, expected), (60, expected)] {
            cache.apply(&with_status(theirs));
            cache.apply(&ours);
            node.reconciled = cache.reconcile(&host());
            node.expect(second, expected);
        }
        node.expect(119, expected);
        assert_eq!(node.diagnosis.next(), Some(at(120)));
        node.expect(120, "");
    }
}

#[test]
fn the_addresses_that_servicelb_has_written_name_it() {
    let mut service = web(&[]);
    service.status.load_balancer.ingress = vec![Ingress { ip: Some("10.0.0.11".to_owned()) }];
    let mut host = host();
    host.nodes = Some([[10, 0, 0, 11].into()].into());
    let reconciled = services(Election::None, &[service], &[("web", &["n1"])]).reconcile(&host);
    Node::new(reconciled).expect(0, "--disable servicelb");
}

#[test]
fn a_node_that_reports_a_bound_address_is_named() {
    let mut service = web(&[(ADDRESSES, "fd00::5")]);
    let ingress = json!([{"ip": "fd00::5"}]);
    let status = json!({"loadBalancer": {"ingress": ingress}, "conditions": [{"type": "vipcast.io/Assigned"}]});
    service.status = serde_json::from_value(status).unwrap();
    let reported = "warning: Node n2 reports fd00::5 as its own address, but that is a virtual IP; set --node-ip on \
                    that node to its own addresses, and restart its kubelet, k3s or RKE2; on Talos, exclude the VIPs \
                    in machine.kubelet.nodeIP.validSubnets and cluster.etcd.advertisedSubnets";
    for (interface, addresses, expected) in [
        (Interface::Usual, ["10.0.0.12", "fd00::5"], reported),
        (Interface::Usual, ["10.0.0.12", "fd00::12"], ""),
        (Interface::Usual, ["fd00::12", "fd00::5"], ""),
        (Interface::None, ["10.0.0.12", "fd00::5"], ""),
    ] {
        let addresses = addresses.map(|text| text.parse::<IpAddr>().unwrap());
        let mut cache = services(Election::None, std::slice::from_ref(&service), &[("web", &["n1"])]);
        cache.config.interface = interface;
        let mut host = host();
        cache.reconcile(&host);
        host.nodes = Some(addresses.into());
        let mut node = Node::new(cache.reconcile(&host));
        node.context.nodes = Arc::new(Some([("n2".to_owned(), addresses.to_vec())].into()));
        node.expect_lasting(expected);
    }
}

#[test]
fn a_routed_address_in_the_nodes_subnet_gets_a_warning() {
    let mut host = host();
    host.cluster.subnets.insert("10.0.0.0/24".parse().unwrap());
    for (address, expected) in [("10.0.0.5", "warning: 10.0.0.5 is only routed"), ("10.0.1.5", "")] {
        let mut cache = services(Election::None, &[web(&[(ADDRESSES, address)])], &[("web", &["n1"])]);
        Node::new(cache.reconcile(&host)).expect_lasting(expected);
    }
}

#[test]
fn a_pending_service_has_the_cause_from_its_pool() {
    for (pools, expected) in [
        (config_map(&[]), "error: the pool ConfigMap kube-system/kubevip is missing"),
        (config_map(&[("range-gobal", "10.0.0.1")]), "the similar key range-gobal"),
        (config_map(&[("range-shop-eu", "10.0.0.1")]), "has no pool for namespace a; add range-a"),
        (config_map(&[("range-global", "10.0.0.99")]), "although no Service uses it: 10.0.0.99 belongs to a router"),
        (config_map(&[("range-global", "10.0.0.1")]), "error: no address has been allocated"),
    ] {
        Node::on_lan(&web(&[]), pools).expect_lasting(expected);
    }
    for (pool, expected) in [("lna", "did you mean lan?"), ("broken", "broken is invalid"), ("other", "does not exist")]
    {
        let service = web(&[("metallb.io/address-pool", pool)]);
        Node::on_lan(&service, objects(Kind::L2Advertisement, json!({}))).expect_lasting(expected);
    }
}

#[test]
fn an_advertisement_that_almost_applies_is_named() {
    let l2 = Kind::L2Advertisement;
    let selector = |label: &str| json!([{"matchLabels": {label: ""}}]);
    for (kind, spec, policy, expected) in [
        (l2, json!({}), "Cluster", ""),
        (l2, json!({}), "Local", "the endpoint's node n2 has the label"),
        (Kind::BgpAdvertisement, json!({}), "Local", "the endpoint's node n2 has the label"),
        (
            l2,
            json!({"nodeSelectors": selector(EXCLUDE_LABEL)}),
            "Cluster",
            "L2Advertisement main selects has the label",
        ),
        (l2, json!({"nodeSelectors": selector("edge")}), "Cluster", "L2Advertisement main selects no node"),
        (l2, json!({"serviceSelectors": selector("edge")}), "Cluster", "the serviceSelectors of L2Advertisement main"),
        (l2, json!({"ipAddressPools": ["lna"]}), "Cluster", "\"lna\", which does not exist; did you mean lan?"),
        (l2, json!({"interfaces": 7}), "Cluster", "L2Advertisement main is invalid"),
        (Kind::BgpAdvertisement, json!({"peers": ["tor"]}), "Cluster", "\"tor\", which is no valid BGPPeer"),
    ] {
        let mut service = object("web", 1, 1, 80, policy);
        service.spec.load_balancer_ip = Some(first_address(kind).to_owned());
        service.status.load_balancer.ingress = vec![Ingress { ip: Some(first_address(kind).to_owned()) }];
        Node::on_lan(&service, objects(kind, spec)).expect_lasting(expected);
    }
}

#[test]
fn ecmp_is_down_only_if_a_recent_survey_finds_no_session() {
    let up = json!({"asn": 1});
    let down = json!({"asn": 1, "impairments": ["disconnected"]});
    let mut node = Node::new(numbered_services(1));
    node.context.sessions = Sessions::Established;
    node.expect(0, "");
    assert_eq!(node.diagnosis.next_survey(&node.view), None);

    node.survey(0, &[&down, &down]);
    node.context.sessions = Sessions::Down;
    node.expect(50, "");
    assert_eq!(node.diagnosis.next_survey(&node.view), Some(at(60)));
    node.survey(60, &[&down, &up]);
    node.expect(60, "");
    node.survey(70, &[&down, &down]);
    node.expect(70, "error: no node that can serve 10.1.0.0 has a BGP session");
    node.context.sessions = Sessions::Established;
    node.expect(71, "");
}

#[test]
fn a_drained_node_reports_at_once_if_no_other_node_is_left() {
    let up = json!({"asn": 1});
    let lost = "error: node n1 is drained, and no other node serves 10.1.0.0";
    for (other, expected) in [
        (up.clone(), ""),
        (json!({"asn": 1, "impairments": ["drained"]}), lost),
        (json!({"asn": 1, "impairments": ["leaving"]}), lost),
        (json!({"asn": 1, "impairments": ["disconnected"]}), lost),
    ] {
        let mut node = Node::new(numbered_services(1));
        node.context.sessions = Sessions::Established;
        node.set_nodes(&[true, true]);
        node.survey(0, &[&up, &other]);
        node.expect(0, "");

        node.context.is_drained = true;
        node.expect(1, "");
        assert_eq!(node.diagnosis.next_survey(&node.view), Some(at(1)));
        node.diagnosis.keep_members(at(1), &node.view);
        node.expect(1, "");
        assert_eq!(node.diagnosis.drain_survey(), DrainSurvey::Failed);
        assert_eq!(node.diagnosis.next_survey(&node.view), Some(at(11)));

        node.survey(11, &[&up, &other]);
        node.expect(11, expected);
        assert_eq!(node.diagnosis.drain_survey(), DrainSurvey::Done);
        node.survey(21, &[&up, &up]);
        node.expect(21, "");

        node.context.is_drained = false;
        node.expect(22, "");
        assert_eq!(node.diagnosis.next_survey(&node.view), None);
        node.survey(31, &[&up, &other]);
        node.expect(31, "");
    }
}

#[test]
fn a_drain_is_an_error_only_if_every_node_that_could_serve_is_known() {
    let lost = "error: node n1 is drained, and no other node serves";
    let uncertain = "advice: node n1 is drained, and cannot tell whether another node serves";
    let (alone, both): (&[&str], &[&str]) = (&["n1"], &["n1", "n2"]);
    let (ready, failed, unlisted): (&[bool], &[bool], &[bool]) = (&[true, true], &[true, false], &[]);
    // The age is that of n2's Lease, if it has one.
    for (policy, pods, nodes, age, expected) in [
        ("Cluster", alone, ready, Some(0), ""),
        // Another program may run on n2.
        ("Cluster", alone, ready, None, uncertain),
        ("Cluster", alone, unlisted, None, uncertain),
        ("Local", both, ready, None, uncertain),
        // The clocks may differ.
        ("Cluster", alone, ready, Some(45), uncertain),
        ("Cluster", alone, ready, Some(3600), uncertain),
        ("Local", both, ready, Some(45), uncertain),
        // n2 has lost power.
        ("Cluster", alone, failed, Some(45), lost),
        ("Cluster", alone, failed, Some(3600), lost),
        ("Local", both, failed, Some(45), lost),
        // No program can serve on n2.
        ("Local", alone, ready, None, lost),
        ("Local", alone, unlisted, None, lost),
        ("Local", alone, ready, Some(45), lost),
    ] {
        println!("{policy} {pods:?} {nodes:?} {age:?}");
        let mut cache = services(Election::None, &[object("web", 1, 1, 80, policy)], &[("web", pods)]);
        let mut node = Node::new(cache.reconcile(&host()));
        node.set_nodes(nodes);
        node.context.sessions = Sessions::Established;
        node.context.is_drained = true;
        node.update(0);
        let up = json!({"asn": 1});
        match age {
            Some(age) => node.survey_aged(0, &[&up, &up], age),
            None => node.survey(0, &[&up]),
        }
        node.expect(0, expected);

        node.view.terms.insert(Nodes::All, None);
        let verdict = node.view.desired.verdicts.get(&name("web")).unwrap();
        let notices = notices_of(verdict, &node.view, &node.diagnosis);
        assert_eq!(notices.iter().any(|it| it.notice.text.contains("is drained")), expected == lost);
    }
}

/// A persistent drain takes effect before the Services are listed.
#[test]
fn a_drained_node_reports_although_its_own_lease_has_just_been_revoked() {
    let mut node = Node::new(numbered_services(1));
    node.set_nodes(&[true]);
    node.context.sessions = Sessions::Established;
    node.context.is_drained = true;
    node.update(0);
    let report = json!({
        "node": "n1", "instance": "", "epoch": 1, "state": "revoked", "durationSeconds": 5, "profile": {"asn": 1},
    });
    let report = Stored { version: Version::default(), value: serde_json::from_value(report).unwrap() };
    let members = Members::new(vec![ObservedLease { report, renewed: None }], Duration::ZERO);
    node.diagnosis.set_members(at(0), &node.view, members);
    node.expect(0, "error: node n1 is drained, and no other node serves 10.1.0.0");
}

#[test]
fn a_drained_node_reports_a_service_that_appears_later() {
    let mut node = Node::new(numbered_services(0));
    node.set_nodes(&[true]);
    node.context.sessions = Sessions::Established;
    node.context.is_drained = true;
    node.expect(0, "");
    assert_eq!(node.diagnosis.next_survey(&node.view), None);

    node.reconciled = numbered_services(1);
    node.expect(1, "");
    assert_eq!(node.diagnosis.next_survey(&node.view), Some(at(1)));
    node.survey(1, &[&json!({"asn": 1, "impairments": ["drained"]})]);
    node.expect(1, "error: node n1 is drained, and no other node serves 10.1.0.0");
}

#[test]
fn a_follower_tells_a_missing_vlan_parent_from_a_failed_creation() {
    let service = web(&[(ADDRESSES, "10.0.9.1"), ("kube-vip.io/serviceVLAN", "eth9.100")]);
    for (link, expected) in [("eth0", "eth9, the parent of its VLAN"), ("eth9", "could create the VLAN eth9.100")] {
        let mut node = Node::on_lan(&service, config_map(&[]));
        let verdict = Arc::make_mut(node.reconciled.desired.verdicts.get_mut(&name("web")).unwrap());
        verdict.served = verdict.addresses.clone();
        node.view.placements.services.insert(name("web"), None);
        node.expect(0, "");
        node.survey(10, &[&json!({"links": [{"names": [link], "hasCarrier": true, "subnets": []}]})]);
        node.expect(10, expected);
    }
}

#[test]
fn starting_pods_raise_no_alarm() {
    let mut node = Node::new(services(Election::None, &[object("web", 1, 1, 80, "Cluster")], &[]).reconcile(&host()));
    node.expect(0, "");
    node.expect(9, "");
    node.expect(10, "error: no ready IPv4 endpoints");
    node.reconciled = Reconciled::default();
    node.expect(11, "");
}

#[test]
fn a_change_checks_only_its_service() {
    let mut node = Node::new(numbered_services(2000));
    assert_eq!(node.update(0), 2000);
    assert_eq!(node.update(100), 0);
    node.reconciled.desired.verdicts.remove(&name("web-7"));
    assert_eq!(node.update(200), 1);
}

#[test]
fn a_router_among_the_peers_or_on_this_node_is_not_missed() {
    let ip = |last| IpAddr::from([10, 0, 0, last]);
    let nodes = [("n1".to_owned(), vec![ip(1)]), ("n2".to_owned(), vec![ip(2)])].into();
    assert_eq!(Sessions::down(&[Some(ip(2)), Some(ip(1))], &nodes, "n1"), Sessions::NoRouter);
    for peers in [&[Some(ip(1))][..], &[Some(ip(2)), Some(ip(9))], &[Some(ip(2)), None]] {
        assert_eq!(Sessions::down(peers, &nodes, "n1"), Sessions::Down, "{peers:?}");
    }
}

#[test]
fn events_name_the_owner_or_the_reason_for_none() {
    let objects = [
        object("all", 1, 1, 80, "Cluster"),
        object("here", 2, 2, 80, "Local"),
        object("far", 3, 3, 80, "Local"),
        object("idle", 4, 4, 80, "Cluster"),
    ];
    let notices = |election, nodes, term: Option<u64>| -> Vec<String> {
        let endpoints: [(&str, &[&str]); 3] = [("all", &["n2"]), ("here", &["n1"]), ("far", &["n2"])];
        let mut node = Node::new(services(election, &objects, &endpoints).reconcile(&host()));
        node.view.terms = [(nodes, term)].into();
        node.update(0);
        node.update(10);
        let verdicts = node.view.desired.by_age().into_iter();
        let notices = verdicts.flat_map(|verdict| notices_of(verdict, &node.view, &node.diagnosis));
        notices.map(|one| format!("{}: {}", one.notice.reason, one.notice)).collect()
    };
    let idle = "NotServed: Service a/idle: no ready IPv4 endpoints; check the Service's selector and the readiness of \
                its pods";
    let by_all = [
        "Served: Service a/all: 10.0.0.1 announced by at least one node",
        "Served: Service a/here: 10.0.0.2 announced by at least one node with a ready endpoint",
        idle,
    ];
    assert_eq!(notices(Election::None, Nodes::All, None), by_all);
    let by_one = [
        "Served: Service a/all: 10.0.0.1 announced by node n1",
        "Served: Service a/here: 10.0.0.2 announced by node n1",
        "NotServed: Service a/far: node n1 holds the lease but cannot announce the Service: externalTrafficPolicy is \
         Local and the endpoints are on n2; set --servicesElection, or drain that node",
        idle,
    ];
    assert_eq!(notices(Election::One, Nodes::Holder(ObjectName::new("kube-system", "lock")), Some(7)), by_one);
}

#[test]
fn a_service_at_the_address_of_a_node_is_down_with_that_node_or_without_a_pod_there() {
    let address = IpAddr::from([10, 0, 0, 1]);
    // The policy, the node that has the address, and whether n1 is ready. The pod is on n2.
    for (policy, owner, is_ready, expected) in [
        ("Cluster", Some("n1"), true, ""),
        ("Local", Some("n2"), false, ""),
        ("Cluster", Some("n1"), false, "error: 10.0.0.1 belongs to node n1, which is not ready"),
        ("Local", Some("n1"), true, "run a pod on n1, or use policy Cluster"),
        ("Cluster", None, true, "error: no Node has 10.0.0.1 any more"),
    ] {
        let mut cache = services(Election::None, &[], &[("web", &["n2"])]);
        cache.config.pool = Some(PoolName { namespace: "kube-system".to_owned(), name: "kubevip".to_owned() });
        cache.set_pools(&config_map(&[("range-global", "10.0.0.1-10.0.0.5"), ("node-address-ports-global", "80")]));
        cache.replace([object("web", 1, 1, 80, policy)].into_iter());
        let mut host = host();
        host.nodes = Some([address].into());
        let mut node = Node::new(cache.reconcile(&host));
        node.set_nodes(&[is_ready, true]);
        let nodes =
            ["n1", "n2"].map(|name| (name.to_owned(), Vec::from_iter((owner == Some(name)).then_some(address))));
        node.context.nodes = Arc::new(Some(nodes.into()));
        node.expect_lasting(expected);
    }
}
