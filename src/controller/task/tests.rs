//! The whole controller with its elections, against an API server in memory and in a network namespace.

pub(crate) mod cluster;
mod features;
mod placement;
mod pools;
mod reservations;
mod watches;

use std::fmt::Debug;

use serde_json::{Value, json};

use self::cluster::{Cluster, Fault};
use super::*;
use crate::dataplane::tests::isolated;
use crate::ipam::tests::load_balancer;
use crate::placement::proxy::Proxy;
use crate::reconcile::tests::name;
use vipcast_base::annotations::ADDRESSES;
use vipcast_base::vip::{Condition, Grant, Interface, NodeHealth};
use vipcast_host::namespace::{TIMEOUT, expect, ip, run, until};
use vipcast_host::net::LinkWatch;
use vipcast_integrations::kube::Endpoint;
use vipcast_ownership::election::groups::{ElectionsHandle, Subscriptions};
use vipcast_ownership::health::monitor::Conditions;
use vipcast_ownership::placement::ShutdownHandle;
use vipcast_ownership_core::health::Health;
use vipcast_protocols::bgp::fsm::StateName;
use vipcast_runtime::clock::now;

type Flags<'a> = &'a [(&'a str, &'a str)];

/// Every node advertises every Service.
const ECMP: Flags<'_> = &[];
/// One node answers for each Service.
const ARP: Flags<'_> = &[("bgp", "false"), ("arp", "true"), ("leaderElection", "true"), ("servicesElection", "true")];

const NOTHING: [&str; 0] = [];

/// Runs a test on a host that has 10.0.0.11/24 on eth0, and the gateway 10.0.0.254.
fn on_lan(test: impl AsyncFnOnce(Cluster)) {
    isolated(async {
        ip("link add eth0 up type veth peer name switch");
        ip("link set switch up");
        ip("address add 10.0.0.11/24 dev eth0");
        ip("route add default via 10.0.0.254");
        test(Cluster::new().await).await;
    });
}

/// Waits until `read` returns the expected value.
pub(crate) async fn expect_eq<T: PartialEq<E> + Debug, E: Debug>(mut read: impl FnMut() -> T, expected: E) {
    let waiting = until("a value", || read() == expected);
    // The earlier timeout lets the failure show both values.
    if tokio::time::timeout(TIMEOUT * 9 / 10, waiting).await.is_err() {
        assert_eq!(read(), expected);
    }
}

impl Cluster {
    /// Creates a Service with a ready pod on n1.
    fn create(&self, service: &str, annotations: &Value) {
        self.put_slice(service);
        self.put("services", load_balancer(service, 1, annotations));
    }

    fn put_slice(&self, service: &str) {
        let labels = json!({"kubernetes.io/service-name": service});
        let metadata = json!({"name": format!("{service}-pods"), "namespace": "a", "labels": labels});
        let endpoints = json!([{"addresses": ["10.244.1.5"], "nodeName": "n1"}]);
        self.put("endpointslices", json!({"metadata": metadata, "addressType": "IPv4", "endpoints": endpoints}));
    }

    /// The first address in the status of a Service.
    fn ingress(&self, service: &str) -> Value {
        self.get(service)["status"]["loadBalancer"]["ingress"][0]["ip"].clone()
    }

    /// The JSON in an annotation of a Lease.
    fn record(&self, lease: &str, key: &str) -> Value {
        let lease = self.get(lease);
        serde_json::from_str(lease["metadata"]["annotations"][key].as_str().unwrap_or("null")).unwrap()
    }

    fn owner_uid(&self, lease: &str) -> Value {
        self.get(lease)["metadata"]["ownerReferences"][0]["uid"].clone()
    }
}

/// The channels that the rest of the daemon has.
#[derive(Default)]
struct Daemon {
    facts: publish::Sender<Facts>,
    announcer: publish::Sender<AnnouncerState>,
    peers: publish::Sender<BTreeMap<PeerKey, PeerStatus>>,
    declared_peers: publish::Sender<Vec<DeclaredPeer>>,
    vips: publish::Sender<Vec<IpAddr>>,
    data_plane: publish::Sender<DataPlane>,
    condition: publish::Sender<Condition>,
    findings: publish::Sender<Findings>,
    servers: publish::Sender<Vec<Endpoint>>,
}

impl Daemon {
    /// A healthy node with a session to 10.0.0.253.
    fn new(config: &Config) -> Self {
        let daemon = Self::default();
        daemon.add_peer("10.0.0.253:179");
        daemon.vips.send(config.vip_addresses());
        daemon.data_plane.send(DataPlane { is_cilium: false, state: Proxy::Healthy });
        let healthy = Condition { health: NodeHealth::Healthy, established_sessions: 1, ..Condition::default() };
        daemon.condition.send(healthy);
        daemon
    }

    fn add_peer(&self, address: &str) {
        let key = PeerKey::from(address.parse::<std::net::SocketAddr>().unwrap());
        let mut status = PeerStatus::unknown(now(), false);
        status.state = StateName::Established;
        self.peers.update(|peers| _ = peers.insert(key, status));
    }

    fn inputs(&self, links: publish::Receiver<Links>) -> ControllerInputs {
        ControllerInputs {
            facts: self.facts.clone(),
            announcer: self.announcer.subscribe(),
            links,
            peers: self.peers.subscribe(),
            sessions: self.peers.subscribe(),
            bindings: self.announcer.subscribe(),
            declared_peers: self.declared_peers.clone(),
            peer_problems: publish::constant(PeerProblems::new()),
            vips: self.vips.subscribe(),
            liveness: Liveness::default(),
            data_plane: self.data_plane.subscribe(),
            findings: self.findings.clone(),
        }
    }

    fn elect(
        &self,
        tasks: &mut Tasks,
        config: &Config,
        api: Endpoints,
        outputs: &ControllerOutputs,
    ) -> ElectionsHandle {
        let conditions = Conditions {
            for_control_plane: self.condition.subscribe(),
            for_services: self.condition.subscribe(),
            shown: self.condition.subscribe(),
            health: publish::constant(Health::UNKNOWN),
        };
        let inputs = Subscriptions {
            config: publish::constant(config.clone()),
            announcer: self.announcer.subscribe(),
            is_synced: publish::constant(true),
            sessions: self.peers.subscribe(),
            drained: publish::constant(false),
            liveness: Liveness::default(),
            survey: None,
        };
        let store = outputs.with_owners(config, Arc::new(KubernetesStore::new(api)));
        ElectionsHandle::start(tasks, config, &self.facts, Some(store), outputs.leases.clone(), &conditions, inputs)
    }
}

/// Stands in for the announcer: it reports at once whatever the facts allow for Services.
async fn announce(mut facts: publish::Receiver<Facts>, announcer: publish::Sender<AnnouncerState>) {
    while facts.changed().await.is_ok() {
        let facts = facts.get_and_update();
        let mut state = AnnouncerState::default();
        for claim in facts.services.values().flat_map(|claims| claims.iter()) {
            match facts.grant(&claim.nodes) {
                Grant::Advertise { term, .. } => _ = state.backend.advertised.insert(claim.vip, term.unwrap_or(0)),
                Grant::Bind { .. } => {}
                Grant::Withdraw(_) => continue,
            }
            state.backend.outstanding.put(claim.vip, state.backend.advertised.contains_key(&claim.vip));
            state.bound.put(claim.vip, claim.interface != Interface::None);
        }
        announcer.set(state);
    }
}

/// One process with Services.
struct Node {
    daemon: Daemon,
    outputs: ControllerOutputs,
    elections: ElectionsHandle,
    shutdown: ShutdownHandle,
    notices: mpsc::Receiver<Notice>,
    registry: Registry,
    _tasks: Tasks,
}

impl Node {
    async fn start(cluster: &Cluster, node: &str, flags: Flags<'_>) -> Self {
        let common = [("services", "true"), ("interface", "eth0"), ("nodeName", node)];
        let config = vipcast_settings::testing::config(&[flags, &common].concat(), &[]);
        let daemon = Daemon::new(&config);
        let mut tasks = Tasks::default();
        let (link_watch, links) = LinkWatch::new().await.unwrap();
        tasks.spawn("links", link_watch.run());
        let (nodes, node_watch) = NodeWatch::new(node.to_owned());
        tasks.spawn("Nodes", node_watch);
        tasks.spawn("announcer", announce(daemon.facts.subscribe(), daemon.announcer.clone()));

        let (notices_tx, notices) = mpsc::channel(100);
        // The watch of the host ends with the channel of the API servers, which a fixed list closes.
        let mut api = cluster.endpoints();
        daemon.servers.send(api.list());
        api.list = daemon.servers.subscribe();
        let kubernetes = Kubernetes { api, notices: notices_tx };
        let registry = Registry::new();
        let inputs = daemon.inputs(links);
        let mut outputs = start(&mut tasks, &config, Some(&kubernetes), &nodes, inputs, "eth0", &registry);
        let elections = daemon.elect(&mut tasks, &config, kubernetes.api, &outputs);
        let placement = outputs.placement.take().unwrap();
        let shutdown = placement.start(&mut tasks, daemon.condition.subscribe(), publish::constant(true), &elections);
        Self { daemon, outputs, elections, shutdown, notices, registry, _tasks: tasks }
    }

    fn announced(&self) -> Vec<String> {
        self.daemon.announcer.get().backend.advertised.keys().map(|vip| vip.address().to_string()).collect()
    }

    /// The objects of the findings that have this code.
    fn findings(&self, code: &str) -> Vec<String> {
        let findings = self.daemon.findings.get();
        let of_code = findings.iter().filter(|finding| finding.code.as_str() == code);
        of_code.map(|finding| finding.object.to_string()).collect()
    }

    /// Waits for an Event with this reason.
    async fn notice(&mut self, reason: &str) -> Notice {
        loop {
            let notice = expect(reason, self.notices.recv()).await.unwrap();
            if notice.reason == reason {
                return notice;
            }
        }
    }
}
