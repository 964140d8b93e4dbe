//! Runs all elections of a node against an in-memory API server.

use std::pin::pin;
use std::sync::Arc;

use futures::future::poll_immediate;
use serde_json::{Value, json};

use super::*;
use crate::election::ShutdownCommand;
use crate::election::store::kubernetes::KubernetesStore;
use vipcast_base::vip::{Condition, Leftovers, NodeHealth, ObjectName};
use vipcast_host::namespace::{TIMEOUT, expect};
use vipcast_integrations::kube::Endpoints;
use vipcast_integrations::kube::mock::{Etcd, ServerMode};
use vipcast_ownership_core::election::agreement::SharedSettings;
use vipcast_ownership_core::election::candidates::{HEALTH, PAGE};
use vipcast_ownership_core::election::grant_without_election;
use vipcast_ownership_core::election::record::INSTANCE;
use vipcast_ownership_core::health::Health;
use vipcast_runtime::clock::now;
use vipcast_settings::testing::config;

const CONTROL_PLANE: &str = "plndr-cp-lock";
const SERVICES: &str = "plndr-svcs-lock";
/// No timer of these elections expires during a test, so each step is the effect of an input.
const ELECTION: [(&str, &str); 4] =
    [("leaderElection", "true"), ("leaseDuration", "600"), ("leaseRenewDuration", "400"), ("leaseRetry", "100")];

fn lease(name: &str) -> ObjectName {
    ObjectName::new("kube-system", name)
}

fn elected(flags: &[(&str, &str)]) -> Config {
    config(&[&ELECTION, flags].concat(), &[])
}

fn condition(health: NodeHealth) -> Condition {
    Condition { health, ..Condition::default() }
}

/// A healthy node, and the inputs of its elections.
struct Node {
    handle: ElectionsHandle,
    facts: publish::Sender<Facts>,
    config: publish::Sender<Config>,
    announcer: publish::Sender<AnnouncerState>,
    for_control_plane: publish::Sender<Condition>,
    for_services: publish::Sender<Condition>,
    drained: publish::Sender<bool>,
    leases: publish::Sender<Leases>,
    _tasks: Tasks,
}

impl Node {
    async fn start(config: &Config, etcd: &Etcd) -> Self {
        // The URL of a page on all addresses would depend on the routes of this host.
        let config = &Config { http: config.http.filter(|address| !address.ip().is_unspecified()), ..config.clone() };
        let server = etcd.serve(publish::constant(ServerMode::Serves)).await;
        let store = Arc::new(KubernetesStore::new(Endpoints::fixed(vec![server])));
        let control_plane = claims::of_control_plane(config).into();
        let facts = publish::Sender::new(Facts { control_plane, ..Facts::default() });
        let running_config = publish::Sender::new(config.clone());
        let announcer = publish::Sender::default();
        let for_control_plane = publish::Sender::new(condition(NodeHealth::Healthy));
        let for_services = publish::Sender::new(condition(NodeHealth::Healthy));
        let drained = publish::Sender::new(false);
        let leases = publish::Sender::default();
        let conditions = Conditions {
            for_control_plane: for_control_plane.subscribe(),
            for_services: for_services.subscribe(),
            shown: for_control_plane.subscribe(),
            health: publish::constant(Health::OFF),
        };
        let inputs = Subscriptions {
            config: running_config.subscribe(),
            announcer: announcer.subscribe(),
            is_synced: publish::constant(true),
            sessions: publish::constant(BTreeMap::new()),
            drained: drained.subscribe(),
            liveness: Liveness::default(),
            survey: None,
        };
        let mut tasks = Tasks::default();
        let required = leases.subscribe();
        let handle = ElectionsHandle::start(&mut tasks, config, &facts, Some(store), required, &conditions, inputs);
        let config = running_config;
        Self { handle, facts, config, announcer, for_control_plane, for_services, drained, leases, _tasks: tasks }
    }

    async fn wait_for_grant(&self, nodes: &Nodes, is_wanted: impl Fn(Option<&Grant>) -> bool) {
        let mut facts = self.facts.subscribe();
        expect(&format!("the grant of {nodes:?}"), facts.wait_for(|facts| is_wanted(facts.grants.get(nodes))))
            .await
            .unwrap();
    }

    /// Waits until the node leads, and returns its term.
    async fn leads(&self, name: &str) -> u64 {
        let nodes = Nodes::Holder(lease(name));
        self.wait_for_grant(&nodes, |grant| grant.is_some_and(|grant| grant.term().is_some())).await;
        self.facts.get().grant(&nodes).term().unwrap()
    }

    async fn follows(&self, name: &str) {
        let withdraw = Grant::Withdraw(Leftovers::Remove);
        self.wait_for_grant(&Nodes::Holder(lease(name)), |grant| grant == Some(&withdraw)).await;
    }

    async fn knows_a_successor(&mut self, name: &str) {
        let has_candidate = |all: &Elections| all.all.get(&lease(name)).is_some_and(|it| !it.candidates.is_empty());
        expect("a candidate", self.handle.elections.wait_for(has_candidate)).await.unwrap();
    }

    /// Reports the control plane's VIP as bound, and as advertised in `term`.
    fn advertise(&self, term: u64) {
        let vip = self.config.get().vips[0];
        self.announcer.update(|state| {
            state.bound.insert(vip);
            state.backend.advertised.insert(vip, term);
        });
    }

    fn require(&self, name: &str, eligible: &[&str]) {
        let eligible = eligible.iter().map(|node| (*node).to_owned()).collect();
        self.leases.update(|leases| _ = leases.insert(lease(name), Some(eligible)));
    }
}

async fn stored(etcd: &Etcd, name: &str) -> Value {
    expect(name, etcd.until(name, |_| true)).await
}

/// Empty if the Lease is released.
fn holder(lease: &Value) -> &str {
    lease["spec"]["holderIdentity"].as_str().unwrap_or_default()
}

/// Waits until a candidate Lease has this health, and returns its annotations.
async fn candidate(etcd: &Etcd, name: &str, health: &str) -> Value {
    let has_health = |lease: &Value| lease["metadata"]["annotations"][HEALTH] == health;
    expect(health, etcd.until(name, has_health)).await["metadata"]["annotations"].take()
}

#[tokio::test]
async fn without_an_election_health_decides_the_control_plane_and_only_a_drain_stops_services() {
    for fail_open in [false, true] {
        let mut config = config(&[("services", "true")], &[]);
        config.health.as_mut().unwrap().fail_open = fail_open;
        let node = Node::start(&config, &Etcd::empty()).await;
        let expect_grant = async |nodes, health| {
            let expected = grant_without_election(health, fail_open);
            node.wait_for_grant(&nodes, |grant| grant == Some(&expected)).await;
        };
        expect_grant(Nodes::Healthy, NodeHealth::Healthy).await;

        node.for_control_plane.send(condition(NodeHealth::Unhealthy));
        expect_grant(Nodes::Healthy, NodeHealth::Unhealthy).await;
        expect_grant(Nodes::All, NodeHealth::Healthy).await;

        node.drained.send(true);
        expect_grant(Nodes::All, NodeHealth::Drained).await;
        node.drained.send(false);
        expect_grant(Nodes::All, NodeHealth::Healthy).await;
    }
}

#[tokio::test]
async fn each_lease_of_the_control_plane_is_acquired_with_the_configured_timers_and_released() {
    let etcd = Etcd::empty();
    let config = elected(&[("address", "10.88.0.40,10.88.0.41"), ("vipOptions", "10.88.0.41;lease=second")]);
    let mut node = Node::start(&config, &etcd).await;
    for name in [CONTROL_PLANE, "second"] {
        node.leads(name).await;
        let lease = stored(&etcd, name).await;
        let stale_seconds = &lease["metadata"]["annotations"]["vipcast.io/stale"];
        let fields = json!([holder(&lease), lease["spec"]["leaseDurationSeconds"], stale_seconds]);
        assert_eq!(fields, json!(["node-1", 600, "600"]));
    }
    assert_eq!(node.facts.get().grants.len(), 2, "no VIP may be served without its lease");

    expect("the release", node.handle.release(now() + TIMEOUT)).await;
    for name in [CONTROL_PLANE, "second"] {
        assert_eq!(holder(&stored(&etcd, name).await), "");
        assert_eq!(node.facts.get().grant(&Nodes::Holder(lease(name))).until(), None);
    }
}

#[tokio::test]
async fn a_leaving_leader_serves_until_its_successor_advertises() {
    let etcd = Etcd::empty();
    let mut old = Node::start(&elected(&[("nodeName", "old")]), &etcd).await;
    let old_term = old.leads(CONTROL_PLANE).await;
    old.advertise(old_term);
    let new = Node::start(&elected(&[("nodeName", "new")]), &etcd).await;
    new.follows(CONTROL_PLANE).await;
    old.knows_a_successor(CONTROL_PLANE).await;
    assert_eq!(Vec::from_iter(old.handle.other_nodes.get().iter().map(|other| other.node.clone())), ["new"]);

    let old_facts = old.facts.subscribe();
    let old_grant = || old_facts.get().grant(&Nodes::Holder(lease(CONTROL_PLANE)));
    let mut handover = pin!(old.handle.hand_over(async {}));
    assert_eq!(poll_immediate(&mut handover).await, None);
    let new_term = new.leads(CONTROL_PLANE).await;
    candidate(&etcd, "plndr-cp-lock.old", "drained").await;
    assert!(new_term > old_term);
    assert_eq!((poll_immediate(&mut handover).await, old_grant().term()), (None, Some(old_term)));

    new.advertise(new_term);
    expect("the end of the handover", handover).await;
    assert_eq!(old_grant(), Grant::Withdraw(Leftovers::Remove));
}

#[tokio::test]
async fn a_drained_leader_hands_over_to_a_healthy_node() {
    let etcd = Etcd::empty();
    let mut old = Node::start(&elected(&[("nodeName", "old")]), &etcd).await;
    old.leads(CONTROL_PLANE).await;
    let new = Node::start(&elected(&[("nodeName", "new")]), &etcd).await;
    old.knows_a_successor(CONTROL_PLANE).await;

    old.for_control_plane.send(condition(NodeHealth::Drained));
    new.advertise(new.leads(CONTROL_PLANE).await);
    old.follows(CONTROL_PLANE).await;
}

#[tokio::test]
async fn each_group_publishes_its_own_health_instance_and_settings() {
    let etcd = Etcd::empty();
    let flags = [
        ("services", "true"),
        ("servicesElection", "true"),
        ("nodePriority", "150"),
        ("prometheusHTTPServer", "192.0.2.1:2112"),
    ];
    let config = elected(&flags);
    let node = Node::start(&config, &etcd).await;
    node.for_services.send(condition(NodeHealth::Disconnected));
    let control_plane = candidate(&etcd, "plndr-cp-lock.node-1", "fit").await;
    let services = candidate(&etcd, "plndr-svcs-lock.node-1", "unheard").await;

    let decode = |annotations: &Value, key: &str| serde_json::from_str::<Value>(annotations[key].as_str()?).ok();
    for (annotations, priority, settings) in [
        (&control_plane, Some(json!(150)), SharedSettings::of_control_plane(&config)),
        (&services, None, SharedSettings::of_services(&config)),
    ] {
        assert_eq!(annotations[PAGE], "http://192.0.2.1:2112/");
        assert_eq!(decode(annotations, "vipcast.io/priority").map(|mut stored| stored["priority"].take()), priority);
        assert_eq!(decode(annotations, "vipcast.io/settings"), Some(json!([annotations[INSTANCE], settings])));
        assert_eq!(decode(annotations, "vipcast.io/peering").unwrap()[1]["localAs"], 65000);
    }
    assert_eq!(services[INSTANCE], node.handle.services.instance);
    assert_ne!(services[INSTANCE], control_plane[INSTANCE]);
}

#[tokio::test]
async fn reloaded_settings_reach_the_other_nodes() {
    let etcd = Etcd::empty();
    let node = Node::start(&elected(&[]), &etcd).await;
    let other = Node::start(&elected(&[("nodeName", "other")]), &etcd).await;
    candidate(&etcd, "plndr-cp-lock.node-1", "fit").await;

    let reloaded = elected(&[("address", "10.88.0.41")]);
    let expected = SharedSettings::of_control_plane(&reloaded);
    node.config.send(reloaded);
    let mut comparison = other.handle.settings.control_plane.subscribe();
    let has_arrived = |all: &Comparison| all.others.iter().any(|other| *other.settings == expected);
    expect("the new settings", comparison.wait_for(has_arrived)).await.unwrap();
    assert_eq!(*other.handle.settings.get().control_plane.own, SharedSettings::of_control_plane(&elected(&[])));
}

#[tokio::test]
async fn the_election_of_a_service_follows_its_lease_and_its_eligible_nodes() {
    let etcd = Etcd::empty();
    let mut node = Node::start(&elected(&[("services", "true"), ("servicesElection", "true")]), &etcd).await;
    node.require("elsewhere", &["other"]);
    node.require("web", &["node-1"]);
    node.leads("web").await;

    node.leases.update(|leases| _ = leases.remove(&lease("web")));
    node.wait_for_grant(&Nodes::Holder(lease("web")), |grant| grant.is_none()).await;
    expect("the end", node.handle.elections.wait_for(|all| !all.all.contains_key(&lease("web")))).await.unwrap();
    assert_eq!(holder(&stored(&etcd, "web").await), "");
    assert_eq!(node.facts.get().grant(&Nodes::Holder(lease("elsewhere"))).until(), None);

    node.require("elsewhere", &["other", "node-1"]);
    node.require("web", &["node-1"]);
    node.leads("elsewhere").await;
    node.leads("web").await;
}

#[tokio::test]
async fn the_services_lease_is_released_unless_its_addresses_stay_bound() {
    for (is_kept, expected_holder) in [(false, ""), (true, "node-1")] {
        let etcd = Etcd::empty();
        let mut node = Node::start(&elected(&[("services", "true"), ("servicesElection", "true")]), &etcd).await;
        node.leases.send([(lease(SERVICES), ALL_NODES)].into());
        node.leads(SERVICES).await;
        if is_kept {
            node.handle.keep_services();
        }
        expect("the release", node.handle.release(now() + TIMEOUT)).await;
        assert_eq!(holder(&stored(&etcd, SERVICES).await), expected_holder);
    }
}

#[tokio::test]
async fn the_leases_of_services_are_handed_over_only_after_their_addresses() {
    let mut node = Node::start(&config(&[], &[]), &Etcd::empty()).await;
    let (control_plane, control_plane_listener) = Releaser::new();
    let (services, services_listener) = Releaser::new();
    node.handle.control_plane = Some(control_plane);
    node.handle.services.releaser = Some(services);
    let listeners = [control_plane_listener, services_listener];
    let are_handing_over = || listeners.each_ref().map(|it| matches!(*it.command.get(), ShutdownCommand::HandOver));
    let (moved, mut addresses) = publish::channel(());

    let mut handover = pin!(node.handle.hand_over(addresses.changed()));
    assert_eq!((poll_immediate(&mut handover).await, are_handing_over()), (None, [true, false]));
    moved.send(());
    listeners[0].handed_over.send(true);
    assert_eq!((poll_immediate(&mut handover).await, are_handing_over()), (None, [true, true]));
    listeners[1].handed_over.send(true);
    expect("the end of the handover", handover).await;
}

#[test]
fn the_main_lease_is_that_of_the_control_plane_or_else_that_of_all_services() {
    let services = [("controlplane", "false"), ("address", ""), ("services", "true")];
    let with = |flag| config(&[&services[..], &[flag]].concat(), &[]);
    for (config, is_enabled, main) in [
        (config(&[], &[]), false, None),
        (config(&services, &[]), false, None),
        (elected(&[("services", "true")]), true, Some(CONTROL_PLANE)),
        (with(("servicesPool", "kubevip")), true, Some(SERVICES)),
        (with(("servicesElection", "true")), true, Some(SERVICES)),
    ] {
        assert_eq!(initial_elections(&config), Elections { is_enabled, main: main.map(lease), ..Elections::default() });
    }
}
