//! The requests of the status writer.

use tokio::sync::mpsc;

use super::*;
use crate::ipam::tests::{failure, server};
use crate::ipam::usage::PoolUsage;
use crate::metallb::tests::declared_peer;
use crate::reconcile::DesiredServices;
use crate::reconcile::tests::name;
use vipcast_base::inventory::NodeInfo;
use vipcast_base::time::Until;
use vipcast_base::vip::{Claim, Facts, Grant, Leftovers, Owner, Preference, Route, Tenure, Via, Vip};
use vipcast_host::namespace::expect;

const L2: &str = "servicel2statuses";
const BGP: &str = "servicebgpstatuses";

#[derive(Clone, Debug, PartialEq)]
struct Request {
    /// The method and the resource.
    action: String,
    query: String,
    body: Value,
}

/// The writer of n1, which answers for the Service `web` and advertises it. The Services are not listed yet.
struct Node {
    desired: publish::Sender<DesiredServices>,
    facts: publish::Sender<Facts>,
    announcer: publish::Sender<AnnouncerState>,
    requests: publish::Sender<Vec<Request>>,
}

/// A server that answers the first request with each of these actions as given, and grants all others.
fn api(requests: publish::Sender<Vec<Request>>, first_responses: Vec<(String, (u16, Value))>) -> Endpoints {
    server(move |method, uri, body| {
        let path = uri.path().strip_prefix("/apis/metallb.io/v1beta1/namespaces/lb/").unwrap();
        let action = format!("{method} {}", path.split('/').next().unwrap());
        let is_first = requests.get().iter().all(|earlier| earlier.action != action);
        let given = first_responses.iter().find(|(given, _)| is_first && *given == action);
        let granted = json!({"metadata": {"uid": "new"}, "items": [], "status": body["status"]});
        let response = given.map_or((200, granted), |(_, response)| response.clone());
        let query = uri.query().unwrap_or_default().to_owned();
        requests.update(|all| all.push(Request { action, query, body }));
        Some(response)
    })
}

impl Node {
    fn start(first_responses: Vec<(String, (u16, Value))>) -> Self {
        let vip = Vip::new([192, 0, 2, 1].into());
        let route =
            Route { prefix_length: 32, peers: None, communities: Default::default(), local_pref: None, prepend: None };
        let claim = |via| Claim { owner: Owner::Service(name("web")), via, ..Claim::new(vip, Nodes::All) };
        let claims = [(vip, [Via::Lan([].into()), Via::Routes([route].into())].map(claim).into())].into();
        let node = Self {
            desired: publish::Sender::new(DesiredServices { claims, is_incomplete: true, ..Default::default() }),
            facts: publish::Sender::default(),
            announcer: publish::Sender::new(AnnouncerState { bound: [vip].into(), ..AnnouncerState::default() }),
            requests: publish::Sender::default(),
        };
        node.grant(Nodes::All, None);

        let info = NodeInfo { uid: "uid-n1".to_owned(), ..NodeInfo::default() };
        let writer = StatusWriter {
            namespace: "lb".to_owned(),
            lease: name("lock"),
            writer: ServiceWriter {
                api: api(node.requests.clone(), first_responses),
                node: "n1".to_owned(),
                desired: node.desired.subscribe(),
                facts: node.facts.subscribe(),
                notices: mpsc::channel(1).0,
            },
            announcer: node.announcer.subscribe(),
            peers: publish::constant(vec![declared_peer(json!({}))]),
            usage: publish::constant([("lan".into(), PoolUsage { assigned_v4: 1, ..PoolUsage::default() })].into()),
            inventory: publish::constant(Some(Arc::new([("n1".to_owned(), info)].into_iter().collect()))),
        };
        tokio::spawn(writer.run());
        node
    }

    fn list_services(&self) {
        self.desired.update(|desired| desired.is_incomplete = false);
    }

    fn grant(&self, nodes: Nodes, term: Option<u64>) {
        let grant = Grant::Advertise {
            until: Until::Forever,
            term,
            tenure: Tenure::Settled,
            preference: Preference::default(),
        };
        self.facts.update(|facts| _ = facts.grants.insert(nodes, grant));
    }

    /// Waits for these writes, which follow the two lists and `earlier` writes, and returns their bodies.
    async fn expect_writes(&self, earlier: usize, expected: &[(&str, &str)]) -> Vec<Value> {
        let range = 2 + earlier..2 + earlier + expected.len();
        let mut requests = self.requests.subscribe();
        let requests = expect("the writes", requests.wait_for(|all| all.len() >= range.end)).await.unwrap();
        let writes = &requests[range];
        let actions = Vec::from_iter(writes.iter().map(|write| write.action.split_once(' ').unwrap()));
        assert_eq!(actions, expected);
        writes.iter().map(|write| write.body.clone()).collect()
    }
}

#[tokio::test]
async fn a_node_lists_only_its_own_objects_and_deletes_them_by_uid_when_it_stops_announcing() {
    let node = Node::start(Vec::new());
    node.list_services();
    let bodies = node.expect_writes(0, &[("POST", L2), ("PATCH", L2), ("POST", BGP), ("PATCH", BGP)]).await;
    let writer_id = format!("{:x}", ObjectName::new("", "").hash_with("n1"));
    let metadata = json!({
        "name": format!("l2-{:x}", name("web").hash_with("")),
        "labels": {
            "app.kubernetes.io/managed-by": "vipcast",
            "vipcast.io/writer": writer_id,
            "metallb.io/node": "n1",
            "metallb.io/service-name": "web",
            "metallb.io/service-namespace": "a",
        },
        "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "uid-n1"}],
    });
    assert_eq!(bodies[0], json!({"apiVersion": "metallb.io/v1beta1", "kind": "ServiceL2Status", "metadata": metadata}));
    assert_eq!(
        bodies[3]["status"],
        json!({"node": "n1", "serviceName": "web", "serviceNamespace": "a", "peers": ["r"]})
    );
    for list in &node.requests.get()[..2] {
        assert!(list.query.contains(&format!("labelSelector=vipcast.io%2Fwriter%3D{writer_id}")), "{list:?}");
    }

    node.announcer.send(AnnouncerState::default());
    assert_eq!(node.expect_writes(4, &[("DELETE", L2)]).await, [json!({"preconditions": {"uid": "new"}})]);
    // The node is drained.
    node.facts.update(|facts| _ = facts.grants.insert(Nodes::All, Grant::Withdraw(Leftovers::Remove)));
    node.expect_writes(5, &[("DELETE", BGP)]).await;

    node.grant(Nodes::Holder(name("lock")), Some(1));
    let status = json!({"assignedIPv4": 1, "assignedIPv6": 0, "availableIPv4": 0, "availableIPv6": 0});
    assert_eq!(node.expect_writes(6, &[("PATCH", "ipaddresspools")]).await, [json!({"status": status})]);
}

#[tokio::test]
async fn the_object_of_an_earlier_process_is_deleted_only_after_the_services_are_listed() {
    let list = json!({"metadata": {}, "items": [{"metadata": {"name": "a", "uid": "old"}, "status": {"node": "n1"}}]});
    let node = Node::start(vec![(format!("GET {L2}"), (200, list))]);
    // This one starts later, so the first has had as much time.
    let other = Node::start(Vec::new());
    other.list_services();
    other.expect_writes(0, &[("POST", L2)]).await;
    assert_eq!(*node.requests.get(), []);

    node.list_services();
    assert_eq!(node.expect_writes(0, &[("DELETE", L2)]).await, [json!({"preconditions": {"uid": "old"}})]);
}

#[tokio::test]
async fn a_failure_with_one_object_or_kind_does_not_keep_the_others_from_being_written() {
    let mut exists = failure(409);
    exists.1["reason"] = json!("AlreadyExists");
    let cases: [(_, _, &[_]); 3] = [
        // The object of the previous owner is replaced.
        ("POST", exists, &[("POST", L2), ("DELETE", L2), ("POST", L2), ("PATCH", L2), ("POST", BGP)]),
        ("POST", failure(422), &[("POST", L2), ("POST", BGP)]),
        // The kind has no CRD.
        ("GET", failure(404), &[("POST", BGP)]),
    ];
    for (method, response, expected) in cases {
        let node = Node::start(vec![(format!("{method} {L2}"), response)]);
        node.list_services();
        node.expect_writes(0, expected).await;
    }
}
