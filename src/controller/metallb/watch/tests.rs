//! The watch against an API server in memory.

use futures::future::join_all;
use secrecy::ExposeSecret as _;
use serde_json::{Value, json};

use super::*;
use crate::ipam::tests::{failure, server};
use crate::task::tests::cluster::{Cluster, Fault};
use crate::task::tests::expect_eq;
use vipcast_host::namespace::expect;

/// The watch on n1, for the namespace `lb`.
struct Node {
    model: publish::Receiver<Option<Arc<Model>>>,
    peers: publish::Sender<Vec<DeclaredPeer>>,
    peer_problems: publish::Sender<PeerProblems>,
    findings: publish::Sender<Findings>,
    notices: mpsc::Receiver<Notice>,
    _tasks: Tasks,
}

impl Node {
    fn start(api: Endpoints) -> Self {
        let mut tasks = Tasks::default();
        let (nodes, node_watch) = NodeWatch::new("n1".to_owned());
        tasks.spawn("Node watch", node_watch);
        let (notices_tx, notices) = mpsc::channel(10);
        let peers = publish::Sender::default();
        let peer_problems = publish::Sender::default();
        let findings = publish::Sender::default();
        let inputs = Inputs {
            namespace: "lb".to_owned(),
            honors_exclude_label: true,
            api,
            nodes,
            notices: notices_tx,
            peers: peers.clone(),
            peer_problems: peer_problems.subscribe(),
            findings: findings.clone(),
        };
        Self { model: start(&mut tasks, inputs), peers, peer_problems, findings, notices, _tasks: tasks }
    }

    /// Starts in a cluster without objects, where the list of `resource` fails with this status.
    fn start_with((resource, code): (&'static str, u16)) -> Self {
        Self::start(server(move |_, uri, _| match uri.query() {
            Some(query) if query.contains("watch=true") => None,
            _ if uri.path().ends_with(resource) => Some(failure(code)),
            _ => Some((200, json!({"metadata": {"resourceVersion": "1"}, "items": []}))),
        }))
    }

    fn pools(&self) -> Vec<String> {
        self.model.get().iter().flat_map(|model| &model.pools).map(|pool| pool.name.to_string()).collect()
    }

    fn passwords(&self) -> Vec<String> {
        let peers = self.peers.get();
        let passwords = peers.iter().filter_map(|peer| peer.settings.password.as_ref());
        passwords.map(|password| password.expose_secret().to_owned()).collect()
    }

    fn findings(&self) -> Vec<String> {
        self.findings.get().iter().map(|finding| format!("{:?} {}", finding.severity, finding.object)).collect()
    }

    /// The reason and the subject of the next Event.
    async fn notice(&mut self) -> (&'static str, Subject) {
        let notice = expect("an Event", self.notices.recv()).await.unwrap();
        (notice.reason, notice.about)
    }
}

/// An object that was created in February.
fn object(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name, "uid": name, "creationTimestamp": "2026-02-01T00:00:00Z"}, "spec": spec})
}

fn put_pool(cluster: &Cluster, name: &str, range: &str) {
    cluster.put("ipaddresspools", object(name, json!({"addresses": [range]})));
}

/// A model without the objects that cannot be listed would withdraw their addresses.
#[tokio::test]
async fn there_is_no_model_while_a_kind_may_have_unknown_objects() {
    let unknown = [("/ipaddresspools", 403), ("/bgppeers", 500), ("/secrets", 500)].map(Node::start_with);

    // These start later, so the others have had as much time.
    let mut harmless = [("/bfdprofiles", 404), ("/secrets", 403), ("/namespaces", 403)].map(Node::start_with);
    let waits = harmless.iter_mut().map(|node| node.model.wait_for(Option::is_some));
    let models = expect("the models", join_all(waits)).await;
    assert!(models.iter().all(Result::is_ok));
    assert_eq!(unknown.map(|node| node.model.get().is_some()), [false; 3]);
}

#[tokio::test]
async fn a_deleted_pool_stays_only_if_it_went_with_its_crd_or_namespace() {
    const CRDS: &str = "customresourcedefinitions";
    const CRD: &str = "ipaddresspools.metallb.io";
    const MARCH: &str = "2026-03-01T00:00:00Z";
    type Change = fn(&Cluster);
    let cases: [(Change, &[&str]); 5] = [
        (|_| (), &["later"]),
        (|all| all.faults.send([(CRDS, Fault::Forbidden)].into()), &["later"]),
        (|all| all.delete(CRD), &["first", "later"]),
        (|all| all.edit(CRD, |crd| crd["metadata"]["creationTimestamp"] = json!(MARCH)), &["first", "later"]),
        (|all| all.edit("lb", |lb| lb["metadata"]["deletionTimestamp"] = json!(MARCH)), &["first", "later"]),
    ];
    for (case, (change, expected)) in cases.into_iter().enumerate() {
        let cluster = Cluster::new().await;
        cluster.put(CRDS, object(CRD, json!({})));
        cluster.put("namespaces", object("lb", json!({})));
        put_pool(&cluster, "first", "192.0.2.0/30");
        let node = Node::start(cluster.endpoints());
        expect_eq(|| node.pools(), ["first"]).await;

        change(&cluster);
        cluster.delete("first");
        put_pool(&cluster, "later", "192.0.2.4/30");
        expect_eq(|| node.pools().contains(&"later".to_owned()), true).await;
        assert_eq!(node.pools(), expected, "case {case}");
    }
}

#[tokio::test]
async fn a_peer_follows_its_secret_and_the_labels_of_the_node_and_outlasts_the_node() {
    let cluster = Cluster::new().await;
    let put_secret = |password: &str| {
        let data = json!({"password": password});
        cluster.put("secrets", json!({"metadata": {"name": "s"}, "type": "kubernetes.io/basic-auth", "data": data}));
    };
    put_secret("b25l");
    let spec = json!({
        "myASN": 1, "peerASN": 2, "peerAddress": "192.0.2.1", "passwordSecret": {"name": "s"},
        "nodeSelectors": [{"matchLabels": {"rack": "1"}}],
    });
    cluster.put("bgppeers", object("r", spec));
    let mut node = Node::start(cluster.endpoints());
    expect("the model", node.model.wait_for(Option::is_some)).await.unwrap();
    assert_eq!(node.peers.get().len(), 0);

    cluster.edit("n1", |node| node["metadata"]["labels"]["rack"] = json!("1"));
    expect_eq(|| node.passwords(), ["one"]).await;
    let mut peers = node.peers.subscribe();
    cluster.delete("n1");
    expect("the next translation", peers.changed()).await.unwrap();
    put_secret("dHdv");
    expect_eq(|| node.passwords(), ["two"]).await;

    let secrets = || Vec::from_iter(cluster.watches.get().iter().filter(|watch| watch.contains("secrets")).cloned());
    expect_eq(secrets, ["/api/v1/namespaces/lb/secrets labelSelector=owner%21%3Dhelm"]).await;
}

#[tokio::test]
async fn a_problem_is_one_event_and_a_finding_until_it_is_corrected() {
    let subject = |kind: Kind, name| Subject::namespaced(kind.api_version(), kind.name(), "lb", name, name);
    let cluster = Cluster::new().await;
    put_pool(&cluster, "bad", "192.0.2.0/33");
    let mut node = Node::start(cluster.endpoints());
    assert_eq!(node.notice().await, ("InvalidConfiguration", subject(Kind::Pool, "bad")));

    cluster.put("bgppeers", object("r", json!({"myASN": 1, "peerASN": 2, "peerAddress": "192.0.2.1"})));
    expect_eq(|| node.peers.get().len(), 1).await;
    node.peer_problems.send([("r".into(), "no VRF".into())].into());
    assert_eq!(node.notice().await, ("UnsupportedField", subject(Kind::Peer, "r")));
    expect_eq(|| node.findings(), ["Error IPAddressPool bad", "Warning BGPPeer r"]).await;

    put_pool(&cluster, "bad", "192.0.2.0/30");
    node.peer_problems.send(PeerProblems::new());
    expect_eq(|| node.findings().len(), 0).await;
}
