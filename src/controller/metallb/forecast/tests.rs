//! The forecast for one Service, in a cluster with the nodes n1, n2 and the excluded n3.

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;
use crate::ipam::tests::load_balancer;
use crate::metallb::Kind;
use vipcast_integrations::kube::WatchUpdate;

fn parse<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

/// The Service has the address 192.0.2.1 and a pod on n2. Only n1 has a peer, which is at `peer_address`.
fn snapshot(advertisement: Kind, peer_address: &str, edit: fn(&mut Value)) -> Snapshot {
    let peer = json!({
        "myASN": 1, "peerASN": 2, "peerAddress": peer_address, "nodeSelectors": [{"matchLabels": {"rack": "1"}}],
    });
    let mut store = Store::default();
    for (kind, spec) in
        [(Kind::Pool, json!({"addresses": ["192.0.2.0/29"]})), (advertisement, json!({})), (Kind::Peer, peer)]
    {
        store.apply(kind, WatchUpdate::Added(parse(json!({"metadata": {"name": "x"}, "spec": spec}))));
    }
    let labels = [("n1", json!({"rack": "1"})), ("n2", json!({})), ("n3", json!({EXCLUDE_LABEL: ""}))];
    let nodes = labels.map(|(name, labels)| parse(json!({"metadata": {"name": name, "labels": labels}})));

    let mut service = load_balancer("web", 1, &json!({}));
    service["status"] = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
    edit(&mut service);
    let slice = json!({
        "metadata": {"name": "web", "namespace": "a", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4",
        "endpoints": [{"addresses": ["10.244.2.5"], "nodeName": "n2"}],
    });
    Snapshot { store, nodes: nodes.into(), services: vec![parse(service)], slices: vec![parse(slice)] }
}

fn describe(forecast: &Forecast) -> String {
    match forecast.rejection {
        Some(Rejection::OtherClass) => return "other class".to_owned(),
        Some(Rejection::OtherNamespace) => return "other namespace".to_owned(),
        Some(Rejection::Refused(_)) => return "refused".to_owned(),
        None => {}
    }
    let mut parts = Vec::new();
    for (protocol, outcomes) in &forecast.nodes {
        parts.extend(outcomes.iter().map(|(node, outcome)| match outcome {
            Outcome::Announces => format!("{node} {protocol:?}"),
            Outcome::Excluded => format!("{node} excluded"),
            Outcome::OtherFamily => format!("{node} other family"),
            Outcome::Withholds(_) => format!("{node} withholds"),
        }));
    }
    parts.join(", ")
}

#[test]
fn the_forecast_names_the_nodes_that_would_announce_and_what_keeps_the_others_from_it() {
    const L2: Kind = Kind::L2Advertisement;
    const BGP: Kind = Kind::BgpAdvertisement;
    const ROUTER: &str = "10.0.0.254";
    type Edit = fn(&mut Value);
    let cases: [(_, _, Edit, &[&str]); 10] = [
        (L2, ROUTER, |_| (), &["n1 L2, n2 L2, n3 excluded"]),
        (L2, ROUTER, |web| web["spec"]["externalTrafficPolicy"] = json!("Local"), &["n2 L2"]),
        (
            L2,
            ROUTER,
            |web| web["metadata"]["annotations"][NODE_SELECTOR] = json!("rack=1"),
            &["n1 L2, n2 withholds, n3 excluded"],
        ),
        (BGP, ROUTER, |_| (), &["n1 Bgp"]),
        (BGP, "fd00::1", |_| (), &["n1 other family"]),
        (L2, ROUTER, |web| web["spec"]["ipFamilies"] = json!(["IPv6"]), &["refused"]),
        (L2, ROUTER, |web| web["spec"]["loadBalancerClass"] = json!("other"), &["other class"]),
        (L2, ROUTER, |web| web["metadata"]["namespace"] = json!("b"), &["other namespace"]),
        (L2, ROUTER, |web| web["spec"]["type"] = json!("ClusterIP"), &[]),
        (L2, ROUTER, |web| web["metadata"]["deletionTimestamp"] = json!("2026-01-02T00:00:00Z"), &[]),
    ];
    let flags = [("services", "true"), ("metallbNamespace", "lb"), ("svc_namespace", "a")];
    let mut config = vipcast_settings::testing::config(&flags, &[]);
    config.bgp.peers.clear();
    for (case, (advertisement, peer_address, edit, expected)) in cases.into_iter().enumerate() {
        let forecasts =
            predict(&config, config.services.as_ref().unwrap(), snapshot(advertisement, peer_address, edit));
        assert_eq!(Vec::from_iter(forecasts.iter().map(describe)), expected, "case {case}");
        assert!(forecasts.iter().all(|forecast| forecast.is_in_pool && !forecast.is_allocated), "case {case}");
    }
}
