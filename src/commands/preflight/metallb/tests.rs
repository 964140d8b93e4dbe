use serde_json::json;

use super::*;
use crate::commands::preflight::Verdict;
use vipcast_settings::options::OPTIONS;
use vipcast_settings::{Command, HostFacts, RawConfig, check};

const IGNORE_LABEL: (&str, &str) = ("servicesHonorExcludeLabel", "false");
const KEPT: &str = "ok: with vipcast on every node, 1 addresses are kept and 1 announced";
const EXCLUDED: &str = "the label node.kubernetes.io/exclude-from-external-load-balancers applies";

/// The nodes n1 and n2, and the Service `web` at 192.0.2.1 with an endpoint on n1.
struct Cluster {
    protocol: Protocol,
    advertisement: Value,
    peer: Value,
    /// Those of the pool.
    annotations: Value,
    nodes: Value,
    service: Value,
    endpoints: Value,
    present: Present,
}

fn parse<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

impl Cluster {
    fn new(protocol: Protocol) -> Self {
        Self {
            protocol,
            advertisement: json!({}),
            peer: json!({"myASN": 1, "peerASN": 2, "peerAddress": "198.51.100.1"}),
            annotations: json!({}),
            nodes: json!([{"metadata": {"name": "n1"}}, {"metadata": {"name": "n2"}}]),
            service: json!({
                "metadata": {"name": "web", "namespace": "shop", "annotations": {"metallb.io/ip-allocated-from-pool": "p"}},
                "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]},
                "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}},
            }),
            endpoints: json!([{"nodeName": "n1"}]),
            present: Present::default(),
        }
    }

    fn exclude(&mut self, index: usize) {
        self.nodes[index]["metadata"]["labels"] =
            json!({"node.kubernetes.io/exclude-from-external-load-balancers": ""});
    }

    fn report(&mut self, service: &str, node: &str) {
        let status = json!({"serviceNamespace": "shop", "serviceName": service, "node": node, "peers": ["p"]});
        self.present.add_statuses(self.protocol, &[parse(json!({"metadata": {}, "status": status}))]);
    }

    fn run_speakers(&mut self, nodes: &[&str], args: &[&str]) {
        for node in nodes {
            let spec = json!({"nodeName": node, "containers": [{"name": "frr"}, {"name": "speaker", "args": args}]});
            self.present.add_pods(&[parse(json!({"metadata": {}, "spec": spec}))]);
        }
    }

    fn check(&self, flags: &[(&str, &str)]) -> Vec<String> {
        self.checks(flags).iter().map(|check| format!("{}: {}", check.verdict, check.finding)).collect()
    }

    fn checks(&self, flags: &[(&str, &str)]) -> Vec<Check> {
        let flags = [&[("metallbNamespace", "lb"), ("nodeName", "laptop")], flags].concat().into_iter();
        let flags =
            flags.map(|(flag, text)| (*OPTIONS.iter().find(|spec| spec.flag == flag).unwrap(), text.to_owned()));
        let config = check(&RawConfig::new(flags, []), Command::Manager, &HostFacts::default()).unwrap().config;

        let mut store = Store::default();
        let kind = if self.protocol == Protocol::L2 { Kind::L2Advertisement } else { Kind::BgpAdvertisement };
        let pool = json!({"addresses": ["192.0.2.0/29"]});
        for (kind, spec) in [(Kind::Pool, &pool), (kind, &self.advertisement), (Kind::Peer, &self.peer)] {
            let object = json!({"metadata": {"name": "p", "annotations": self.annotations}, "spec": spec});
            store.apply(kind, WatchUpdate::Added(after_handover(parse(object))));
        }
        let metadata = json!({"name": "web-1", "namespace": "shop", "labels": {"kubernetes.io/service-name": "web"}});
        let slices = parse(json!([{"metadata": metadata, "addressType": "IPv4", "endpoints": self.endpoints}]));
        let snapshot =
            Snapshot { store, nodes: parse(self.nodes.clone()), services: parse(json!([self.service])), slices };

        let checks = migration::compare(&config, config.services.as_ref().unwrap(), snapshot, &self.present);
        assert!(checks.iter().all(|check| check.verdict == Verdict::Pass || check.remedy.is_some()));
        checks
    }
}

#[test]
fn excluding_every_node_is_an_error_without_further_evidence() {
    for (protocol, verb) in [(Protocol::L2, "answered"), (Protocol::Bgp, "advertised")] {
        let mut cluster = Cluster::new(protocol);
        cluster.exclude(0);
        assert_eq!(cluster.check(&[]), [KEPT]);
        cluster.exclude(1);
        assert_eq!(cluster.check(&[]), [format!("ERROR: 192.0.2.1 would be {verb} by no node: on n1, n2, {EXCLUDED}")]);
        assert_eq!(cluster.check(&[IGNORE_LABEL]), [KEPT]);
    }
}

#[test]
fn a_nodes_address_needs_its_ports_in_the_pool() {
    for protocol in [Protocol::L2, Protocol::Bgp] {
        let mut cluster = Cluster::new(protocol);
        cluster.nodes[1]["status"] = json!({"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]});
        cluster.report("web", "n1");
        assert_eq!(cluster.check(&[]), ["ERROR: 192.0.2.1 would not be served: 192.0.2.1 belongs to a node"]);
        assert!(cluster.checks(&[])[0].remedy.as_ref().unwrap().contains(PORTS_ANNOTATION));
        cluster.annotations = json!({PORTS_ANNOTATION: "443"});
        assert!(cluster.check(&[])[0].ends_with("IPAddressPool p does not list port 80"));
        cluster.annotations = json!({PORTS_ANNOTATION: "80,443"});
        assert_eq!(cluster.check(&[]), [KEPT.replace("1 announced", "0 announced")]);
    }
}

#[test]
fn a_speakers_node_needs_a_toleration_in_one_of_vipcasts_daemon_sets() {
    let mut cluster = Cluster::new(Protocol::L2);
    cluster.run_speakers(&["n1"], &[]);
    let taints = json!([
        {"key": "edge", "value": "yes", "effect": "NoSchedule"},
        {"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"},
        {"key": "slow", "effect": "PreferNoSchedule"},
    ]);
    let nodes = ["n1", "n2"].map(|name| parse(json!({"metadata": {"name": name}, "spec": {"taints": taints}})));
    let verdicts = |present: &Present, tolerations: &[Value]| -> Vec<Verdict> {
        let daemon_set = |variable: &str, toleration: &Value| -> Object {
            let pod = json!({"containers": [{"env": [{"name": variable}]}], "tolerations": [toleration]});
            parse(json!({"metadata": {}, "spec": {"template": {"spec": pod}}}))
        };
        let mut daemon_sets: Vec<Object> = tolerations.iter().map(|one| daemon_set("metallb_namespace", one)).collect();
        // Those for the control plane neither cause an error nor hide one.
        daemon_sets.push(daemon_set("cp_enable", &json!({"key": "control-plane"})));
        daemon_sets.push(daemon_set("cp_enable", &json!({"operator": "Exists"})));
        taints::check(&nodes, &daemon_sets, present).iter().map(|check| check.verdict).collect()
    };
    let other = json!({"key": "edge", "value": "no"});
    assert_eq!(verdicts(&cluster.present, &[]), [Verdict::Pass]);
    for toleration in [json!({"operator": "Exists", "effect": "NoSchedule"}), json!({"key": "edge", "value": "yes"})] {
        assert_eq!(verdicts(&cluster.present, &[other.clone(), toleration]), []);
    }
    assert_eq!(verdicts(&cluster.present, &[json!({"operator": "Exists", "effect": "NoExecute"})]), [Verdict::Warning]);
    cluster.report("web", "n1");
    assert_eq!(verdicts(&cluster.present, &[other]), [Verdict::Error]);
}

#[test]
fn a_local_service_needs_the_node_of_its_endpoint() {
    let mut cluster = Cluster::new(Protocol::L2);
    cluster.service["spec"]["externalTrafficPolicy"] = "Local".into();
    cluster.exclude(0);
    let finding = format!("192.0.2.1 would be answered by no node: on n1, {EXCLUDED}");
    assert_eq!(cluster.check(&[]), [format!("ERROR: {finding}")]);

    // MetalLB writes statuses, but none for this Service.
    cluster.report("other", "n2");
    assert_eq!(cluster.check(&[])[0], format!("WARNING: {finding}"));
}

#[test]
fn losing_one_node_is_an_error_for_bgp_and_a_move_for_l2() {
    let check = |protocol| {
        let mut cluster = Cluster::new(protocol);
        cluster.exclude(0);
        cluster.report("web", "n1");
        cluster.report("web", "deleted");
        assert_eq!(cluster.check(&[IGNORE_LABEL]), [KEPT]);
        cluster.check(&[])
    };
    assert_eq!(
        check(Protocol::Bgp),
        [format!("ERROR: 192.0.2.1 would be advertised by fewer nodes: on n1, {EXCLUDED}")]
    );
    assert_eq!(
        check(Protocol::L2),
        [&format!("WARNING: 192.0.2.1 would move to another node: on n1, {EXCLUDED}"), KEPT]
    );
}

#[test]
fn the_speakers_stand_in_for_missing_statuses() {
    let mut cluster = Cluster::new(Protocol::Bgp);
    cluster.exclude(0);
    cluster.run_speakers(&["n1"], &["--ignore-exclude-lb=false"]);
    assert_eq!(cluster.check(&[]), ["WARNING: vipcast would also announce from n2, where no speaker runs", KEPT]);

    let warning = format!("WARNING: n1 would announce nothing: {EXCLUDED}");
    let error = format!("ERROR: 192.0.2.1 would be advertised by fewer nodes: on n1, {EXCLUDED}");
    for flag in ["--ignore-exclude-lb", "-ignore-exclude-lb=1"] {
        cluster.run_speakers(&["n1", "n2"], &[flag]);
        assert_eq!(cluster.check(&[]), [warning.as_str(), &error]);
    }
    cluster.endpoints = json!([]);
    assert_eq!(cluster.check(&[]), [&warning, "ok: with vipcast on every node, 1 addresses are kept and 0 announced"]);
}

#[test]
fn an_unmanaged_service_is_an_error_only_if_it_is_metallbs() {
    let mut cluster = Cluster::new(Protocol::L2);
    let error = |cause| [format!("ERROR: 192.0.2.1 would not be served: {cause}")];
    assert_eq!(cluster.check(&[("lbClassName", "a")]), error("it has no loadBalancerClass"));
    assert_eq!(cluster.check(&[("svc_namespace", "other")]), error("its namespace is not watched"));
    cluster.service["spec"]["loadBalancerClass"] = "a".into();
    assert_eq!(cluster.check(&[]), error("its loadBalancerClass is \"a\""));
    assert_eq!(cluster.check(&[("lbClassName", "a")]), [KEPT]);

    cluster.service["metadata"]["annotations"] = json!({});
    assert_eq!(cluster.check(&[]), ["ok: with vipcast on every node, 0 addresses are kept and 0 announced"]);
    cluster.run_speakers(&["n1"], &["--lb-class", "a"]);
    assert_eq!(cluster.check(&[]), error("its loadBalancerClass is \"a\""));
}

#[test]
fn a_reserved_address_is_an_error() {
    let error = |owner| [format!("ERROR: 192.0.2.1 would not be served: 192.0.2.1 belongs to {owner}")];
    let mut cluster = Cluster::new(Protocol::L2);
    cluster.nodes[1]["status"] = json!({"addresses": [{"type": "InternalIP", "address": "192.0.2.2"}]});
    assert_eq!(cluster.check(&[]), [KEPT]);
    cluster.nodes[1]["status"]["addresses"][0]["address"] = "192.0.2.1".into();
    assert_eq!(cluster.check(&[]), error("a node"));

    let mut cluster = Cluster::new(Protocol::L2);
    cluster.peer["peerAddress"] = "192.0.2.1".into();
    assert_eq!(cluster.check(&[]), error("a router; choose a different address"));
}

#[test]
fn a_route_needs_a_session_of_its_family() {
    let mut cluster = Cluster::new(Protocol::Bgp);
    cluster.peer["peerAddress"] = "2001:db8::1".into();
    let error = "ERROR: 192.0.2.1 would be advertised by no node: on n1, n2, no BGP session carries its IP family";
    assert_eq!(cluster.check(&[]), [error]);
    cluster.peer["dualStackAddressFamily"] = true.into();
    assert_eq!(cluster.check(&[]), [KEPT]);
}

#[test]
fn an_annotation_that_metallb_ignores_can_cost_all_nodes() {
    let mut cluster = Cluster::new(Protocol::L2);
    cluster.service["metadata"]["annotations"]["vipcast.io/node-selector"] = "edge".into();
    let cause = "vipcast.io/node-selector of shop/web does not match";
    assert_eq!(cluster.check(&[]), [format!("ERROR: 192.0.2.1 would be answered by no node: on n1, n2, {cause}")]);
}

#[test]
fn a_pool_needs_no_advertisement_unless_a_speaker_still_announces_it() {
    let mut cluster = Cluster::new(Protocol::L2);
    cluster.advertisement = json!({"ipAddressPools": ["other"]});
    assert_eq!(cluster.check(&[]), ["ok: with vipcast on every node, 1 addresses are kept and 0 announced"]);
    cluster.report("web", "n2");
    let cause = "no valid advertisement, BGPPeer or endpoint selects it";
    assert_eq!(cluster.check(&[]), [format!("ERROR: 192.0.2.1 would be answered by no node: on n2, {cause}")]);
    cluster.service["status"]["loadBalancer"]["ingress"][0]["ip"] = "192.0.2.99".into();
    assert_eq!(cluster.check(&[]), ["ERROR: 192.0.2.99 is in no pool, and no node would announce it"]);
}

#[test]
fn the_selectors_of_a_handover_in_progress_do_not_count() {
    let mut cluster = Cluster::new(Protocol::Bgp);
    cluster.report("web", "n1");
    let requirement = json!({"key": "vipcast.io/speaker", "operator": "DoesNotExist"});
    cluster.peer["nodeSelectors"] = json!([{"matchExpressions": [requirement]}]);
    assert_eq!(cluster.check(&[]), [KEPT]);
}

#[test]
fn only_ipvs_needs_strict_arp() {
    assert!(lacks_strict_arp("ipvs:\n  strictARP: false\nmode: \"ipvs\"\n"));
    assert!(lacks_strict_arp("mode: ipvs"));
    assert!(!lacks_strict_arp("ipvs:\n  strictARP: true\nmode: ipvs\n"));
    assert!(!lacks_strict_arp("ipvs:\n  strictARP: false\nmode: \"\"\n"));
}

#[test]
fn only_added_interface_exclusions_are_reported() {
    let configuration = "announcedInterfacesToExclude: [^veth.*, ^lo$, ^storage.*, eth2]";
    assert_eq!(added_exclusions("AnnouncedInterfacesToExclude: [eth3]"), ["\"eth3\""]);
    assert_eq!(added_exclusions(configuration), ["\"^storage.*\"", "\"eth2\""]);
}
