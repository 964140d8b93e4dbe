//! The decisions of a process for Services, against an API server in memory and a control plane's socket.

use serde_json::json;

use super::*;
use crate::daemon::control::Controllable as _;
use crate::daemon::status::document::{NamesHidden, NodeStatus, Peer, Vip, health_state};
use crate::daemon::testing::{Dir, api_failure, api_server, peer, serve_statuses, status};
use vipcast_host::namespace::{expect, ip, isolate};
use vipcast_integrations::kube::mock::{Etcd, ServerMode};
use vipcast_integrations::kube::{Endpoint, Endpoints};

const ROUTER: &str = "10.0.0.1:179";
const LEASE: &str = "plndr-svcs-lock-sharing.node-1";

/// Its status port is the default one, so it does not look for the control plane there.
fn config(dir: &Dir) -> Config {
    let flags = [("controlplane", "false"), ("address", ""), ("services", "true"), ("interface", "lo")];
    Config {
        control_socket: Some(dir.0.join("services.sock")),
        http: Some(([127, 0, 0, 1], crate::daemon::http::DEFAULT_PORT).into()),
        prefers_workers: true,
        ..vipcast_settings::testing::config(&flags, &[])
    }
}

fn store(config: &Config, endpoint: Endpoint) -> RecordStore {
    let lease = services_lease(config, config.services.as_ref().unwrap());
    RecordStore::new(Endpoints::fixed(vec![endpoint]), &lease, &config.node_name)
}

async fn serve(etcd: &Etcd) -> Endpoint {
    etcd.serve(publish::constant(ServerMode::Serves)).await
}

/// `are_control_planes` has an entry for this node, and one for each other node.
fn sharing(config: &Config, endpoint: Endpoint, are_control_planes: &[bool]) -> Sharing {
    let nodes = (1..).zip(are_control_planes).map(|(number, is_control_plane)| {
        let labels = is_control_plane.then(|| (CONTROL_PLANE_LABELS[0].to_owned(), String::new()));
        (format!("node-{number}"), NodeInfo { labels: labels.into_iter().collect(), ..NodeInfo::default() })
    });
    let (notices, _) = tokio::sync::mpsc::channel(1);
    Sharing {
        kubernetes: Kubernetes { api: Endpoints::fixed(vec![endpoint.clone()]), notices },
        inventory: publish::constant(Some(Arc::new(nodes.collect()))),
        store: store(config, endpoint),
        memory: Memory::new(Record::default(), now()),
        log_throttle: LogThrottle::default(),
        relayed: BTreeSet::new(),
    }
}

/// A control-plane process without Services.
fn control_plane(peers: Vec<Peer>) -> NodeStatus {
    NodeStatus { vips: vec![Vip::default()], peers, ignores_services: true, ..status(health_state::HEALTHY) }
}

#[tokio::test]
async fn only_a_control_plane_node_yields_to_workers() {
    let dir = Dir::new("sharing-workers");
    for (nodes, prefers_workers, expected) in [
        ([true, false], true, Some(Idleness::Workers)),
        ([true, false], false, None),
        ([true, true], true, None),
        ([false, false], true, None),
    ] {
        let config = Config { prefers_workers, ..config(&dir) };
        let mut sharing = sharing(&config, serve(&Etcd::empty()).await, &nodes);
        assert_eq!(sharing.review(&config, Stage::Unconfigured).await, expected, "{nodes:?} {prefers_workers}");
    }
}

#[tokio::test]
async fn nothing_is_decided_without_the_nodes_or_the_record() {
    let dir = Dir::new("sharing-undecided");
    let config = config(&dir);
    let (unavailable, _) = api_server(|_| api_failure(503, "ServiceUnavailable"));
    let mut without_record = sharing(&config, unavailable, &[true]);
    assert_eq!(without_record.review(&config, Stage::Unconfigured).await, Some(Idleness::Undecided));

    let endpoint = serve(&Etcd::empty()).await;
    let mut without_nodes = Sharing { inventory: publish::constant(None), ..sharing(&config, endpoint, &[]) };
    assert_eq!(without_nodes.review(&config, Stage::Unconfigured).await, Some(Idleness::Undecided));
}

#[tokio::test]
async fn the_next_process_waits_for_a_control_plane_that_served_the_services() {
    let etcd = Etcd::empty();
    let dir = Dir::new("sharing-superseded");
    let config = config(&dir);
    let with_services = NodeStatus { ignores_services: false, pool: Some("a/b".to_owned()), ..control_plane(vec![]) };
    let socket = serve_statuses(&dir, "vipcast.sock", vec![with_services]);
    let mut first = sharing(&config, serve(&etcd).await, &[true]);
    assert_eq!(first.review(&config, Stage::Unconfigured).await, Some(Idleness::Superseded));

    std::fs::remove_file(socket).unwrap();
    let mut next = sharing(&config, serve(&etcd).await, &[true]);
    assert_eq!(next.review(&config, Stage::Unconfigured).await, Some(Idleness::AwaitingControlPlane));
}

#[tokio::test]
async fn a_record_replaces_only_its_annotation_and_is_written_once() {
    let etcd = Etcd::empty();
    let dir = Dir::new("sharing-record");
    let config = config(&dir);
    etcd.put(json!({"metadata": {"name": LEASE, "annotations": {"team": "net"}}}));
    let mut sharing = sharing(&config, serve(&etcd).await, &[true]);
    sharing.review(&config, Stage::Unconfigured).await;
    sharing.memory.record.has_served = true;
    for _ in 0..2 {
        sharing.review(&config, Stage::Unconfigured).await;
    }

    assert_eq!(etcd.requests().iter().filter(|request| !request.starts_with("GET")).count(), 1);
    let record = r#"{"reserved":[],"isSuperseded":false,"hasServed":true}"#;
    let lease = etcd.until(LEASE, |_| true).await;
    assert_eq!(lease["metadata"]["annotations"], json!({"team": "net", "vipcast.io/sharing": record}));
}

#[tokio::test]
async fn a_temporary_drain_keeps_a_process_idle() {
    let dir = Dir::new("sharing-drain");
    let config = config(&dir);
    let loader = ConfigLoader::new(|_| panic!("the test ends before the next review"));
    let mut sharing = sharing(&config, serve(&Etcd::empty()).await, &[false]);
    let node = IdleNode::new(&config);
    expect("the start", sharing.leave_idleness(config.clone(), &loader, &node)).await;

    node.drain(false).unwrap();
    let waiting = futures::FutureExt::now_or_never(sharing.leave_idleness(config.clone(), &loader, &node));
    assert!(waiting.is_none());
    assert_eq!(node.status().health.reason, Some(Idleness::Drained.to_string()));
}

#[tokio::test]
async fn only_a_process_with_the_control_plane_hosts_sessions() {
    let dir = Dir::new("sharing-relay");
    assert!(matches!(choose_relay(None, &vipcast_settings::testing::config(&[], &[])).await, Relay::Host));
    assert!(matches!(choose_relay(None, &config(&dir)).await, Relay::Off));
}

#[tokio::test]
async fn only_a_started_process_with_a_control_plane_vip_is_the_neighbour() {
    let for_service = Vip { services: vec!["a/web".to_owned()], ..Vip::default() };
    let waiting = NodeStatus { vips: vec![Vip::default()], ..status(health_state::WAITING) };
    let for_services = NodeStatus { vips: vec![for_service], ..control_plane(vec![]) };
    for (status, is_neighbour) in [(control_plane(vec![]), true), (waiting, false), (for_services, false)] {
        let dir = Dir::new("sharing-neighbour");
        let socket = serve_statuses(&dir, "vipcast.sock", vec![status]);
        assert_eq!(neighbour::status(&config(&dir)).await.is_some(), is_neighbour);
        // A process is not its own neighbour.
        assert_eq!(neighbour::status(&Config { control_socket: Some(socket), ..config(&dir) }).await, None);
    }
}

#[test]
fn hidden_names_show_that_the_neighbour_serves_services() {
    let unknown = NodeStatus::default();
    let names_hidden = Some(NamesHidden { lease_namespace: "kube-system".to_owned() });
    let statuses = [control_plane(vec![]), NodeStatus { names_hidden, ..unknown.clone() }, unknown];
    assert_eq!(statuses.each_ref().map(neighbour::serves_services), [Some(false), Some(true), None]);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_session_is_left_to_a_control_plane_that_has_or_may_need_it() {
    isolate();
    ip("link add lan type veth peer name router");
    ip("address add 10.0.0.11/24 dev lan");
    ip("link set lan up");
    ip("link set router up");
    let from = |local: &str| Peer { local: Some(local.to_owned()), ..peer(ROUTER, "Established") };
    for (peer, prefers_workers, is_relayed) in [
        (from("10.0.0.11:40000"), false, true),
        (from("10.0.0.12:40000"), true, false),
        (peer(ROUTER, "Idle"), true, true),
        (peer(ROUTER, "Idle"), false, false),
        (peer("10.0.0.2:179", "Idle"), true, false),
    ] {
        let dir = Dir::new("sharing-sessions");
        let config = Config { prefers_workers, ..config(&dir) };
        let case = format!("{} {:?} {prefers_workers}", peer.peer, peer.local);
        serve_statuses(&dir, "vipcast.sock", vec![control_plane(vec![peer])]);
        let mut sharing = sharing(&config, serve(&Etcd::empty()).await, &[true]);
        let Relay::Guest(relayed) = choose_relay(Some(&mut sharing), &config).await else { panic!("{case}") };
        assert_eq!(relayed.len(), usize::from(is_relayed), "{case}");
    }
}
