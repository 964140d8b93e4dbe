//! What the task derives from its inputs. No test here changes the kernel.

use serde_json::json;

use super::*;
use crate::dataplane::tests::ip;
use crate::reconcile::tests::{host, object, services};
use crate::request::ServiceObject;
use vipcast_base::annotations::KEEP_CONNECTIONS;
use vipcast_base::inventory::NodeInfo;
use vipcast_base::vip::PeerHost;
use vipcast_ownership::election::store::kubernetes::KubernetesStore;
use vipcast_ownership_core::placement::report::Impairment;
use vipcast_protocols::bgp::PeerSettings;
use vipcast_protocols::bgp::fsm::StateName;
use vipcast_settings::Election;

const PORT: u16 = 7481;
const LIMIT: Duration = Duration::from_secs(600);

/// A Service at 10.0.0.80 with this value of the annotation.
fn service(name: &str, port: u16, keep: &str) -> ServiceObject {
    let mut service = object(name, port.into(), 80, port, "Cluster");
    service.annotations.insert(KEEP_CONNECTIONS.to_owned(), keep.to_owned());
    service
}

/// The task on n1, which has the address 10.0.0.1. Each Service has its endpoint on `endpoint`.
fn task(election: Election, objects: &[ServiceObject], endpoint: &str) -> Task {
    let nodes = [endpoint];
    let endpoints: Vec<_> = objects.iter().map(|object| (object.name.as_str(), &nodes[..])).collect();
    let addresses = |last: u8| vec![format!("fd00::{last}").parse().unwrap(), ip(last)];
    let mut inventory = Inventory::default();
    for node in ["n1", "n2"] {
        inventory.insert(node.to_owned(), NodeInfo::default());
    }
    let own_networks = ["fd00::1/64", "10.0.0.1/24"].map(|text| text.parse().unwrap());
    let api = Endpoints::fixed(Vec::new());
    let inputs = Inputs {
        config: KeepConnectionsConfig { limit: LIMIT, port: PORT },
        has_return_path: false,
        node: "n1".to_owned(),
        store: Arc::new(KubernetesStore::new(api.clone())),
        api,
        lease: ObjectName::new("kube-system", "n1"),
        reconciled: publish::constant(services(election, objects, &endpoints).reconcile(&host())),
        announcer: publish::constant(AnnouncerState::default()),
        peers: publish::constant(BTreeMap::new()),
        links: publish::constant([(2, Link::new("eth0", true, &own_networks))].into()),
        nodes: publish::constant(Some([("n1".to_owned(), addresses(1)), ("n2".to_owned(), addresses(2))].into())),
        inventory: publish::constant(Some(Arc::new(inventory))),
        effects: Sender::default(),
        carried: Sender::default(),
        findings: Sender::default(),
    };
    let mut task =
        Task::new(inputs, publish::constant(Moves::default()), Sender::default(), records(), Sender::default(), false);
    task.read_records();
    task
}

/// Both nodes have recorded connections to 10.0.0.80, and still advertise it.
fn records() -> Receiver<Records> {
    let record = |node: &str| {
        let record = json!({"node": node, "addresses": {"10.0.0.80": {"since": 0, "until": u64::MAX}}});
        (node.to_owned(), serde_json::from_value(record).unwrap())
    };
    publish::constant(Some(["n1", "n2"].map(record).into()))
}

impl Task {
    fn kept_now(&mut self, moves: &Moves) -> Option<Kept> {
        self.read_sessions();
        self.kept_addresses(moves).remove(&ip(80))
    }

    fn set_session(&mut self, state: StateName, prefixes: &[&str]) {
        let mut status = PeerStatus::unknown(now(), false);
        status.state = state;
        status.outstanding = prefixes.iter().map(|prefix| prefix.parse::<IpNetwork>().unwrap()).collect();
        let key = PeerSettings::new(PeerHost::Address(ip(254)), 179, None).key();
        self.inputs.peers = publish::constant([(key, status)].into());
    }
}

#[tokio::test]
async fn the_configured_limit_applies_with_an_owner_and_with_ecmp_only_on_request() {
    let cases = [
        (Election::Each, "", Some(LIMIT)),
        (Election::Each, "false", None),
        (Election::Each, "30", Some(Duration::from_secs(30))),
        (Election::None, "", None),
        (Election::None, "true", Some(LIMIT)),
    ];
    for (election, keep, limit) in cases {
        let mut task = task(election, &[service("web", 80, keep)], "n1");
        assert_eq!(task.kept_now(&Moves::default()).map(|kept| kept.limit), limit, "{election:?} {keep}");

        // Any node may then open its tunnel, which this node's pods must not reach.
        let nodes = ["10.0.0.1", "10.0.0.2", "fd00::1", "fd00::2"].map(|text| text.parse().unwrap()).into();
        assert_eq!(task.tunnel_guard_rules(), limit.map(|_| Ruleset::TunnelGuard { nodes, port: PORT }));
    }
}

#[tokio::test]
async fn only_the_tcp_ports_of_services_that_ask_are_kept_and_only_for_their_clients() {
    let mut ssh = service("ssh", 22, "30");
    ssh.spec.source_ranges = vec!["10.1.0.0/16".to_owned(), "fd01::/64".to_owned()];
    let mut dns = service("dns", 53, "true");
    dns.spec.ports = serde_json::from_value(json!([{"protocol": "UDP", "port": 53}])).unwrap();
    let objects = [ssh, dns, service("web", 80, "true"), service("database", 5432, "false")];
    let kept = task(Election::Each, &objects, "n1").kept_now(&Moves::default()).unwrap();
    assert_eq!((kept.ports, kept.limit), ([22, 80].into(), LIMIT));
    assert_eq!(kept.clients, [(22, ["10.1.0.0/16".parse().unwrap()].into())].into());
}

#[tokio::test]
async fn with_policy_local_only_a_node_with_an_endpoint_carries_connections() {
    for (policy, endpoint, can_carry) in [("Local", "n1", true), ("Local", "n2", false), ("Cluster", "n2", true)] {
        let mut task = task(Election::Each, &[object("web", 1, 80, 80, policy)], endpoint);
        assert_eq!(task.kept_now(&Moves::default()).unwrap().can_carry, can_carry, "{policy} {endpoint}");
    }
}

#[tokio::test]
async fn a_node_that_loses_its_sessions_carries_nothing_unless_it_is_stopping() {
    let mut task = task(Election::Each, &[service("web", 80, "")], "n1");
    let steps = [
        (StateName::Connect, Lifecycle::Running, true),
        (StateName::Established, Lifecycle::Running, true),
        (StateName::Connect, Lifecycle::Running, false),
        (StateName::Idle, Lifecycle::Stopping, true),
    ];
    for (step, (state, lifecycle, can_carry)) in steps.into_iter().enumerate() {
        task.set_session(state, &[]);
        assert_eq!(
            task.kept_now(&Moves { lifecycle, ..Moves::default() }).unwrap().can_carry,
            can_carry,
            "step {step}"
        );
    }
}

#[tokio::test]
async fn with_ecmp_a_covering_route_counts_and_a_withdrawal_for_a_fault_ends_the_connections() {
    for (impairment, can_carry) in [(Impairment::Drained, true), (Impairment::NotReady, false)] {
        let mut task = task(Election::None, &[service("web", 80, "true")], "n1");
        let mut moves = Moves::default();
        task.set_session(StateName::Established, &["10.0.0.64/26"]);
        let kept = task.kept_addresses(&moves);
        assert_eq!(kept[&ip(80)].announcement, Announcement::Ecmp { is_advertised_here: true });
        task.ledger.update(wall_now(), &kept);

        task.set_session(StateName::Established, &["10.0.0.0/26"]);
        moves.profile.impairments.extend([impairment]);
        let kept = task.kept_now(&moves).unwrap();
        assert_eq!((kept.announcement, kept.can_carry), (Announcement::Ecmp { is_advertised_here: false }, can_carry));
    }
}

#[tokio::test]
async fn segments_go_by_ipv4_to_other_carriers_and_only_from_an_address_of_this_node() {
    let mut task = task(Election::Each, &[service("web", 80, "")], "n1");
    let kept = task.kept_addresses(&Moves::default());
    let plan = task.route(&kept).plan;
    assert_eq!((plan.peers, plan.nodes.len()), ([Hop { from: ip(1), to: ip(2) }].into(), 4));

    task.inputs.links = publish::constant(Links::new());
    assert_eq!(task.route(&kept).plan, Plan::default());
}

#[tokio::test]
async fn the_tunnel_is_retained_for_the_limit_unless_replies_need_the_return_path() {
    let mut task = task(Election::None, &[service("web", 80, "true")], "n1");
    let kept = task.kept_addresses(&Moves::default());
    assert_eq!(task.retention(&kept), Some(LIMIT));
    task.inputs.has_return_path = true;
    assert_eq!(task.retention(&kept), None);
}
