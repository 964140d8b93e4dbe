pub(super) mod reading;

use std::future::{pending, ready};

use futures::FutureExt as _;
use serde_json::{Value, from_value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::nodes::{Attempt, NodeError, first_success};
use super::*;
use crate::daemon::status::document::NodeStatus;
use crate::daemon::status::report::tests::largest::{MAX_LINE, SEEDS, largest_status};
use vipcast_ownership::status_page::StatusKey;

const NOW: Duration = Duration::from_secs(1_800_000_000);

/// A Lease time, `seconds` before [`NOW`].
fn before(seconds: i64) -> String {
    format!("{:.6}", jiff::Timestamp::from_second(1_800_000_000 - seconds).unwrap())
}

fn candidate(lease: &str, node: &str, page: &str, age: i64) -> Lease {
    let annotations =
        json!({"vipcast.io/instance": format!("{node}/1"), "vipcast.io/fitness": "fit", "vipcast.io/page": page});
    let metadata = json!({"labels": {"vipcast.io/lease": lease}, "annotations": annotations});
    from_value(json!({"metadata": metadata, "spec": {"renewTime": before(age)}})).unwrap()
}

fn pod(name: &str, node: &str, container: Value) -> Pod {
    let spec = json!({"hostNetwork": true, "nodeName": node, "containers": [container]});
    from_value(json!({"metadata": {"name": name}, "spec": spec, "status": {"podIP": "10.1.0.9"}})).unwrap()
}

fn vip(address: &str, services: &[&str], wanted: bool, why_not: Option<&str>) -> Value {
    json!({"address": address, "services": services, "wanted": wanted, "bound": wanted, "announced_to": [],
           "withdrawing_from": [], "why_not": why_not})
}

/// A healthy node whose status has these fields.
fn reachable(node: &str, fields: Value) -> NodeResponse {
    let mut status = NodeStatus { node: node.to_owned(), vipcast: "0.1.0".to_owned(), ..NodeStatus::default() };
    status.health.state = "fit".to_owned();
    let mut document = serde_json::to_value(status).unwrap();
    document.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    let instance = Instance::at(Address::parse(node).unwrap());
    NodeResponse { instance, status: Ok(from_value(document).unwrap()) }
}

/// A node that wrote its Lease `age` seconds ago.
fn unreachable(node: &str, age: i64) -> NodeResponse {
    let instance = discovery::instances(&[candidate("lock", node, "http://10.0.0.3:2112/", age)], &[], "ns").remove(0);
    NodeResponse {
        instance,
        status: Err(NodeError::Direct {
            address: Address::parse("10.0.0.3").unwrap(),
            source: api::Error::Timeout(Duration::from_secs(5)),
        }),
    }
}

/// The state and the owners of the only VIP.
fn verdict(responses: Vec<NodeResponse>) -> Value {
    let overview =
        serde_json::to_value(Overview::new(&ClusterData { responses, ..ClusterData::default() }, NOW)).unwrap();
    let [vip] = &overview["vips"].as_array().unwrap()[..] else { panic!("{overview}") };
    json!([vip["state"], vip["owners"], vip["reasons"][0]["text"]])
}

#[test]
fn leases_and_pods_of_one_process_are_merged() {
    let leases = [
        candidate("cp", "n1", "http://10.0.0.1:2112/", 1),
        candidate("svc", "n1", "http://10.0.0.1:2112/", 2),
        candidate("cp", "n2", "http://[fd00::2]:9000/", 1),
        candidate("cp", "n3", "http://elsewhere.example:80/", 1),
    ];
    let pods = [
        pod("a", "n1", json!({"name": "kube-vip"})),
        pod("b", "n1", json!({"image": "r:5000/vipcast:1", "env": [{"name": "prometheus_server", "value": ":2113"}]})),
        pod("c", "n2", json!({"name": "kube-vip", "args": ["manager", "--config-file", "/c"]})),
        pod("d", "n3", json!({"name": "kube-vip", "args": ["manager", "--prometheusHTTPServer=127.0.0.1:2112"]})),
        pod("e", "n4", json!({"name": "kube-vip-cloud-provider", "image": "kube-vip/kube-vip-cloud-provider:1"})),
    ];
    let describe = |it: &Instance| {
        let address = it.address.as_ref().map(ToString::to_string).unwrap_or_default();
        format!("{} {address} {}", it.node.as_ref().unwrap(), it.proxy_path().unwrap_or_default())
    };
    let expected = [
        "n1 10.0.0.1:2112 /api/v1/namespaces/ns/pods/a:2112/proxy/status",
        "n1 10.1.0.9:2113 /api/v1/namespaces/ns/pods/b:2113/proxy/status",
        "n2 [fd00::2]:9000 /api/v1/namespaces/ns/pods/c:9000/proxy/status",
        "n3  ",
    ];
    assert_eq!(discovery::instances(&leases, &pods, "ns").iter().map(describe).collect::<Vec<_>>(), expected);
}

#[test]
fn an_address_has_a_default_port() {
    let parsed = ["cp1", "10.0.0.1:2113", "fd00::1", "[fd00::1]", "[fd00::1]:9"]
        .map(|it| Address::parse(it).unwrap().to_string());
    assert_eq!(parsed, ["cp1:2112", "10.0.0.1:2113", "[fd00::1]:2112", "[fd00::1]:2112", "[fd00::1]:9"]);
    assert!(["", "cp1:0", "cp1:70000", "http://cp1:2112"].iter().all(|text| Address::parse(text).is_err()));
}

#[test]
fn each_referred_candidate_is_queried_once() {
    let other = |node: &str, page: &str| json!({"node": node, "state": "fit", "reason": null, "page": page});
    let others = json!({"other_nodes": [other("n2", "http://10.0.0.2:2112/"), other("n4", "http://10.0.0.4:2112/")]});
    let new = discovery::unqueried_candidates(&[reachable("n1", others.clone()), reachable("n2", others)]);
    assert_eq!(new, [Instance { node: Some("n4".to_owned()), ..Instance::at(Address::parse("10.0.0.4").unwrap()) }]);
}

#[test]
fn a_node_that_is_not_meant_to_run_vipcast_is_not_listed() {
    let is_listed = |has_pods: bool, response: NodeResponse| {
        let mut first = reachable("n1", json!({}));
        if has_pods {
            first.instance = discovery::instances(&[], &[pod("a", "n1", json!({"name": "vipcast"}))], "ns").remove(0);
        }
        Overview::new(&ClusterData { responses: vec![first, response], ..ClusterData::default() }, NOW).nodes.len() == 2
    };
    let mentioned = |state: &str, is_refused: bool| {
        let other = json!({"node": "n2", "state": state, "reason": null, "page": "http://10.0.0.2:2112/"});
        let instance = discovery::unqueried_candidates(&[reachable("n1", json!({"other_nodes": [other]}))]).remove(0);
        NodeResponse { instance, status: Err(NodeError::AllPaths { errors: Vec::new(), is_refused }) }
    };
    let (timed_out, refused) = (false, true);
    assert!(!is_listed(true, mentioned("unknown", timed_out)));
    assert!(!is_listed(false, mentioned("unknown", refused)));
    assert!(!is_listed(true, unreachable("n2", 9000)));

    assert!(is_listed(false, mentioned("unknown", timed_out)));
    assert!(is_listed(true, mentioned("fit", refused)));
    assert!(is_listed(true, unreachable("n2", 1)));
    assert!(is_listed(false, unreachable("n2", 9000)));
}

#[test]
fn equal_findings_are_merged_and_errors_come_first() {
    let finding = |severity: &str, kind: &str, name: &str| {
        let object = json!({"kind": kind, "name": name});
        json!({"severity": severity, "object": object, "code": "test", "cause": "bad\n", "remedy": "fix it"})
    };
    let shared = finding("warning", "pool", "lan");
    let responses = vec![
        reachable("n1", json!({"findings": [shared]})),
        reachable("n2", json!({"findings": [shared, finding("error", "of a later release", "thing")]})),
    ];
    let text = render(&Overview::new(&ClusterData { responses, ..ClusterData::default() }, NOW));
    let expected = [
        r"ERROR   thing: bad\n (from n2) [test]",
        "        → fix it",
        r"WARNING pool lan: bad\n (from n1, n2) [test]",
        "        → fix it",
        "0 of 0 VIPs up, 2 of 2 processes reachable; 1 error, 1 warning",
    ];
    assert_eq!(text.rsplit_once("\n\n").unwrap().1.lines().collect::<Vec<_>>(), expected);
}

#[test]
fn the_error_of_a_peer_is_printed_once_for_all_nodes() {
    let example = crate::daemon::status::document::tests::example();
    let peer = &example.peers[1];
    let error = peer.last_error.as_ref().unwrap();
    let object = json!({"kind": "peer", "name": peer.peer});
    let finding = json!({"severity": "error", "object": object, "code": "test", "cause": error, "remedy": "fix it"});
    let vips = [vip("10.0.0.9", &[], true, Some(&format!("{} is Idle: {error}", peer.peer)))];
    let health = json!({"state": "unchecked", "since": peer.since, "reason": null, "last_error": null});
    let fields =
        json!({"peers": [peer], "findings": [finding], "vips": vips, "fitness": health, "build": "0123456789abcdef"});
    let responses = ["n1", "n2", "n3"].map(|node| reachable(node, fields.clone())).into();

    let text = render(&Overview::new(&ClusterData { responses, ..ClusterData::default() }, NOW));
    assert_eq!(text.matches("MD5").count(), 1, "{text}");
    assert!(text.contains("\n  n1, n2, n3: peer 10.77.0.2:179 is Idle\n"), "{text}");
    assert!(text.contains("  healthy  0.1.0 01234567  "), "{text}");
}

#[test]
fn a_vip_is_up_only_if_an_owner_confirms_it() {
    let node = |name, wanted, why_not| reachable(name, json!({"vips": [vip("10.0.0.9", &[], wanted, why_not)]}));
    let follower = || {
        let vips = [vip("10.0.0.9", &[], false, Some("n1 holds the lease"))];
        reachable("n2", json!({"vips": vips, "reason_codes": {"owned_by": {"n1": ["10.0.0.9"]}}}))
    };
    let standby = || reachable("n3", json!({"vips": [vip("10.0.0.9", &[], true, None)], "standby": ["10.0.0.9"]}));
    let failed = "failed to bind the VIP";
    let named = "n1 holds the lease";
    assert_eq!(verdict(vec![node("n1", true, None), follower(), standby()]), json!(["up", ["n1"], null]));
    assert_eq!(
        verdict(vec![node("n1", true, Some(failed)), follower(), unreachable("n4", 1)]),
        json!(["down", [], failed])
    );
    assert_eq!(verdict(vec![unreachable("n1", 1), follower()]), json!(["unknown", ["n1"], named]));
    assert_eq!(verdict(vec![unreachable("n1", 9000), follower()]), json!(["down", [], named]));
    assert_eq!(verdict(vec![standby()]), json!(["degraded", [], "no reachable node owns it"]));
    let hooks = crate::daemon::status::features::tests::example().hooks;
    let failing = reachable("n1", json!({"vips": [vip("10.0.0.9", &[], true, None)], "hooks": hooks}));
    let reason = "gain hook for 10.0.0.9 failed (attempt 2, retrying): HTTP 423 Locked";
    assert_eq!(verdict(vec![failing, follower()]), json!(["degraded", ["n1"], reason]));
}

#[test]
fn a_degraded_vip_counts_as_up_but_not_as_ready() {
    let verdicts = |vips: Value| {
        let responses = vec![reachable("n1", json!({"vips": vips, "standby": ["10.0.0.2"]}))];
        let overview = Overview::new(&ClusterData { responses, ..ClusterData::default() }, NOW);
        [render(&overview).lines().last().unwrap().to_owned(), overview.unready_reason().unwrap()]
    };
    let up = vip("10.0.0.1", &[], true, None);
    let degraded = vip("10.0.0.2", &[], true, None);
    let down = vip("10.0.0.3", &[], true, Some("failed to bind the VIP"));
    assert_eq!(
        verdicts(json!([up, degraded])),
        ["2 of 2 VIPs up (1 degraded), 1 of 1 processes reachable; no findings", "1 of 2 VIPs are degraded"]
    );
    assert_eq!(
        verdicts(json!([up, degraded, down])),
        [
            "2 of 3 VIPs up (1 degraded), 1 of 1 processes reachable; no findings",
            "1 of 3 VIPs are not up, and 1 are degraded"
        ]
    );
}

#[test]
fn a_blocked_egress_tunnel_degrades_the_vip() {
    let with_state = |state: &str| {
        let owner = reachable("n1", json!({"vips": [vip("10.0.0.1", &["a/web"], true, None)]}));
        let egress = json!({"service": "a/web", "address": "10.0.0.1", "owner": "n1", "state": state, "pods": 1});
        verdict(vec![owner, reachable("n2", json!({"service_features": {"egress": [egress]}}))])
    };
    let reason = "the egress tunnel to the owner is blocked; allow its UDP port (--egressTunnelPort) between the nodes";
    assert_eq!(with_state("forwarded"), json!(["up", ["n1"], null]));
    assert_eq!(with_state("blocked"), json!(["degraded", ["n1"], reason]));
}

#[test]
fn a_rejected_second_address_has_its_own_row() {
    let refused = "10.0.0.2 is the address of a node; choose a different address";
    let services = json!([{"name": "a/web", "addresses": ["10.0.0.1"], "why_not": null, "refused": [refused]}]);
    let vips = [vip("10.0.0.1", &["a/web"], true, None)];
    let status = json!({"vips": vips, "services": services, "reason_codes": {"address_rejected": ["a/web"]}});
    let responses = vec![reachable("n1", status)];
    let overview =
        serde_json::to_value(Overview::new(&ClusterData { responses, ..ClusterData::default() }, NOW)).unwrap();
    let rows = overview["vips"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| json!([it["address"], it["state"], it["reasons"][0]["text"]]));
    assert_eq!(rows.collect::<Vec<_>>(), [json!(["10.0.0.1", "up", null]), json!([null, "down", refused])]);
}

#[test]
fn the_table_explains_what_is_not_up_and_escapes_foreign_text() {
    let service = |name: &str, address: &str, class: Option<&str>| {
        let metadata = json!({"namespace": "a", "name": name, "annotations": {"kube-vip.io/loadbalancerIPs": address}});
        from_value(json!({"metadata": metadata, "spec": {"type": "LoadBalancer", "loadBalancerClass": class}})).unwrap()
    };
    let pending = json!([{"name": "a/new", "addresses": [], "why_not": "no address\u{1b}[2J", "refused": []}]);
    let vips = [vip("10.0.0.9", &[], true, None), vip("10.0.0.1", &["a/web"], false, Some("not assigned to any node"))];
    let lease =
        json!({"metadata": {"name": "plndr-cp-lock"}, "spec": {"holderIdentity": "n1", "renewTime": before(1)}});
    let cluster = ClusterData {
        responses: vec![unreachable("n3", 4000), reachable("n1", json!({"vips": vips, "services": pending}))],
        leases: vec![from_value(lease).unwrap()],
        services: vec![
            service("web", "10.0.0.1", None),
            service("lost", "10.0.0.2", None),
            service("x", "10.0.0.3", Some("b/c")),
        ],
        pool_objects: Vec::new(),
        pools: [("a/pool".to_owned(), [("cidr-global".to_owned(), "10.0.0.0/29,fd00::/64".to_owned())].into())].into(),
        warnings: vec!["failed to list pods: not found".to_owned()],
        is_limited: false,
    };
    let overview = Overview::new(&cluster, NOW);
    let expected = r"time    2027-01-15T08:00:00.000Z
lease   plndr-cp-lock: held by n1, renewed 1 s ago
page    n1: http://n1:2112/

VIP       FOR            STATE  OWNER
10.0.0.9  control plane  up     n1
10.0.0.1  a/web          DOWN   -
10.0.0.2  a/lost         DOWN   -
-         a/new          DOWN   -
  10.0.0.1: not assigned to any node (from n1)
  10.0.0.2: no reachable node serves it
  a/new: no address\u{1b}[2J (from n1)

NODE  ADDRESS        HEALTH       VERSION  PRIORITY  VIPS  BGP
n1    n1:2112        healthy      0.1.0    -         1     -
n3    10.0.0.3:2112  UNREACHABLE  -        -         -     -
  n3: 10.0.0.3:2112: timed out after 5 s
  n3: last reported 1 h 6 min ago in its Lease: healthy

POOL         CONFIGMAP  FAMILY  USED  FREE
cidr-global  a/pool     IPv4    3     4
cidr-global  a/pool     IPv6    0     1.8e19

warning failed to list pods: not found
1 of 4 VIPs up, 1 of 2 processes reachable; no findings
";
    assert_eq!(render(&overview), expected);
    assert_eq!(overview.unready_reason().unwrap(), "3 of 4 VIPs are not up");
}

#[test]
fn the_view_from_a_pod_has_the_pools_that_the_processes_report() {
    let pools = [(4, 3, 8), (6, 0, u64::MAX)].map(
        |(family, used, size)| json!({"name": "cidr-global", "ip_version": family, "assigned": used, "size": size}),
    );
    let responses = ["n1", "n2"].map(|node| reachable(node, json!({"pool": "a/pool", "pools": pools}))).into();
    let text = render(&Overview::new(&ClusterData { responses, is_limited: true, ..ClusterData::default() }, NOW));
    let expected = "
POOL         CONFIGMAP  FAMILY  USED  FREE
cidr-global  a/pool     IPv4    3     5
cidr-global  a/pool     IPv6    0     1.8e19

note    in a pod, this view omits Services, pools and processes that no Lease or process reports
0 of 0 VIPs up, 2 of 2 processes reachable; no findings
";
    assert!(text.ends_with(expected), "{text}");
}

#[tokio::test]
async fn the_proxy_is_used_only_if_the_direct_request_fails_or_is_slow() {
    let answers = |value: u8| -> Attempt<u8> { Box::new(move || ready(Ok(value)).boxed()) };
    let fails = |error: fn() -> NodeError| -> Attempt<u8> { Box::new(move || ready(Err(error())).boxed()) };
    let hangs: Attempt<u8> = Box::new(|| pending().boxed());
    let unused: Attempt<u8> = Box::new(|| panic!("the proxy was used"));
    let run = async |attempts: [Attempt<u8>; 2]| {
        first_success(&attempts, Duration::from_secs(5)).await.map_err(|error| error.to_string())
    };

    assert_eq!(run([answers(1), unused]).await, Ok(1));
    assert_eq!(run([fails(|| NodeError::NoAddress), answers(2)]).await, Ok(2));
    assert_eq!(run([hangs, answers(2)]).await, Ok(2));
    let both = run([fails(|| NodeError::NoAddress), fails(|| NodeError::Proxy(api::Error::NotFound))]).await;
    let expected = "no status address is known; see --prometheusHTTPServer; through the API server: not found";
    assert_eq!(both, Err(expected.to_owned()));
}

/// Answers one request with the status of `node`.
fn serve_status(listener: TcpListener, node: &str) {
    let body = serde_json::to_string(&NodeStatus { node: node.to_owned(), ..NodeStatus::default() }).unwrap();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        assert_ne!(stream.read(&mut [0; 4096]).await.unwrap(), 0);
        let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        stream.write_all(response.as_bytes()).await.unwrap();
    });
}

#[tokio::test]
async fn a_closed_port_counts_as_refused() {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
    let lease = candidate("cp", "n1", &format!("http://{}/", socket.local_addr().unwrap()), 1);
    let responses =
        query_all(discovery::instances(&[lease], &[], "ns"), &Keys::default(), None, Duration::from_secs(5)).await;
    assert!(responses[0].status.as_ref().is_err_and(NodeError::is_refused), "{responses:?}");
}

#[tokio::test]
async fn a_renumbered_node_is_found_at_the_address_of_its_pod() {
    let old = TcpListener::bind("127.0.0.2:0").await.unwrap();
    let port = old.local_addr().unwrap().port();
    serve_status(old, "n2");
    serve_status(TcpListener::bind(("127.0.0.3", port)).await.unwrap(), "n1");

    let lease = candidate("cp", "n1", &format!("http://127.0.0.2:{port}/"), 1);
    let container = json!({"name": "kube-vip", "args": [format!("--prometheusHTTPServer=:{port}")]});
    let spec = json!({"hostNetwork": true, "nodeName": "n1", "containers": [container]});
    let pod = from_value(json!({"metadata": {"name": "a"}, "spec": spec, "status": {"podIP": "127.0.0.3"}})).unwrap();

    let responses =
        query_all(discovery::instances(&[lease], &[pod], "ns"), &Keys::default(), None, Duration::from_secs(5)).await;
    let [response] = &responses[..] else { panic!("{responses:?}") };
    assert_eq!(response.status.as_ref().unwrap().node, "n1");
    assert_eq!(response.instance.address.as_ref().unwrap().to_string(), format!("127.0.0.3:{port}"));
}

#[test]
fn the_owner_comes_from_the_codes_whatever_the_sentence_says() {
    let vips = [vip("10.0.0.9", &[], false, Some("reworded"))];
    let follower = reachable("n1", json!({"vips": vips, "reason_codes": {"owned_by": {"n2": ["10.0.0.9"]}}}));
    assert_eq!(verdict(vec![follower, unreachable("n2", 1)]), json!(["unknown", ["n2"], "reworded"]));
}

#[test]
fn a_service_is_pending_for_lack_of_a_process_only_if_nothing_else_may_serve_it() {
    let service = |name: &str, spec: Value, ingress: Value| {
        let metadata = json!({"namespace": "a", "name": name});
        json!({"metadata": metadata, "spec": spec, "status": {"loadBalancer": {"ingress": ingress}}})
    };
    let web = service("web", json!({}), json!([]));
    let foreign = service("foreign", json!({"loadBalancerClass": "other"}), json!([]));
    let served = service("served", json!({}), json!([{"ip": "10.0.0.1"}]));
    let summary = |other: Option<NodeResponse>, services: Value| {
        let responses = other.into_iter().chain([reachable("n1", json!({"ignores_services": true}))]).collect();
        let cluster = ClusterData { responses, services: from_value(services).unwrap(), ..ClusterData::default() };
        let overview = Overview::new(&cluster, NOW);
        assert_eq!(overview.unready_reason(), None);
        overview.findings.first().map(|shared| shared.finding.cause.clone())
    };
    assert_eq!(
        summary(None, json!([web, foreign])).unwrap(),
        "no vipcast process serves them, so these stay pending: a/web"
    );
    assert_eq!(summary(None, json!([web, served])), None);
    assert_eq!(summary(Some(reachable("n2", json!({}))), json!([web])), None);
    assert_eq!(summary(Some(unreachable("n2", 1)), json!([web])), None);

    let anycast = |services: &[&str]| {
        let vips = [vip("10.0.0.9", services, true, None)];
        summary(Some(reachable("n2", json!({"mode": "anycast", "vips": vips}))), json!([web]))
    };
    assert!(anycast(&[]).is_some());
    assert_eq!(anycast(&["a/db"]), None);
}

#[test]
fn the_table_of_the_largest_state_has_bounded_lines() {
    for seed in SEEDS {
        let response = NodeResponse { status: Ok(largest_status(seed)), ..reachable("n1", json!({})) };
        let cluster = ClusterData { responses: vec![response], ..ClusterData::default() };
        let text = render(&Overview::new(&cluster, NOW));
        assert_eq!(text.lines().find(|line| line.len() > MAX_LINE), None, "seed {seed}");
        assert!(text.contains("\n10001 of 10001 VIPs up"), "seed {seed}");
    }
}

/// The Lease in which a process has published `key`, `age` seconds ago.
fn key_lease(node: &str, address: &str, port: u16, key: &str, age: i64) -> Lease {
    let record = json!({"addresses": [address], "statusKey": {"node": node, "port": port, "key": key}});
    let metadata = json!({"annotations": {"vipcast.io/reserved": record.to_string()}});
    from_value(json!({"metadata": metadata, "spec": {"renewTime": before(age)}})).unwrap()
}

#[test]
fn a_process_gets_only_its_own_newest_key() {
    let mut keys = Keys::default();
    keys.add(&[
        key_lease("n1", "10.0.0.1", 2113, "a1", 10),
        key_lease("n1", "10.0.0.1", 2113, "a0", 9000),
        key_lease("removed", "10.0.0.1", 2113, "ff", 1),
        key_lease("n1", "10.0.0.1", 2114, "a2", 10),
        key_lease("renamed", "fd00::2", 2113, "b1", 10),
        key_lease("n3", "10.0.0.3", 2113, "\u{1b}[0m", 10),
    ]);
    for (node, address, expected) in [
        ("n1", "10.0.0.1:2113", "a1"),
        ("n1", "10.0.0.9:2114", "a2"),
        ("n1", "10.0.0.1:2112", ""),
        ("n2", "[fd00::2]:2113", "b1"),
        ("n3", "10.0.0.3:2113", ""),
    ] {
        let instance = Instance { node: Some(node.to_owned()), ..Instance::at(Address::parse(address).unwrap()) };
        assert_eq!(keys.of(&instance), StatusKey::parse(expected), "{node} {address}");
    }
}

#[test]
fn only_the_table_has_a_key_and_only_one_that_has_worked() {
    const KEY: &str = "0123456789abcdef0123456789abcdef";
    let with_key = |mut response: NodeResponse| {
        response.instance.status_key = StatusKey::parse(KEY);
        response
    };
    let responses = vec![
        with_key(reachable("n1", json!({}))),
        with_key(reachable("n2", json!({"names_hidden": {"lease_namespace": "ns"}}))),
        with_key(unreachable("n3", 1)),
        reachable("n4", json!({})),
    ];
    let overview = Overview::new(&ClusterData { responses, ..ClusterData::default() }, NOW);
    let table = render(&overview);
    let links: Vec<&str> = table.lines().filter_map(|line| line.strip_prefix("page    ")).collect();
    assert_eq!(links, [&format!("n1: http://n1:2112/?key={KEY}"), "n2: http://n2:2112/", "n4: http://n4:2112/"]);
    assert!(!serde_json::to_string(&overview).unwrap().contains(KEY));
    assert!(!format!("{overview:?}").contains(KEY));
}
