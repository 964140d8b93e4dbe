//! The whole report, from an API server whose objects have a secret wherever one can be.

use std::net::SocketAddr;

use serde_json::json;

use super::*;
use crate::commands::cluster::Account;
use crate::commands::cluster::tests::reading::serve_api;
use vipcast_host::namespace::TIMEOUT;

const SECRET: &str = "s3cr3t";
const PODS: &str = "/api/v1/namespaces/ns/pods";

/// An object that also has these fields.
fn object(name: &str, mut fields: Value) -> Value {
    let annotations = json!({"kubectl.kubernetes.io/last-applied-configuration": SECRET});
    fields["metadata"] = json!({"name": name, "namespace": "ns", "annotations": annotations});
    fields
}

/// A daemon that has been restarted. The API server's port stands in for its status port.
fn pod(server: SocketAddr) -> Value {
    let args = ["manager", "--peerPass", SECRET, "--metallbNamespace=lb", &format!("--prometheusHTTPServer={server}")];
    let spec = json!({"hostNetwork": true, "nodeName": "n1", "containers": [{"name": "vipcast", "args": args}]});
    let status =
        json!({"podIP": server.ip(), "containerStatuses": [{"lastState": {"terminated": {"message": SECRET}}}]});
    object("the-pod", json!({"spec": spec, "status": status}))
}

/// The body of the response, if the path exists.
fn body(server: SocketAddr, path: &str, query: &str) -> Option<String> {
    let item = match path {
        "/api/v1/nodes" if query.ends_with("continue=") => {
            return Some(
                json!({"metadata": {"continue": "more"}, "items": [object("first-page", json!({}))]}).to_string(),
            );
        }
        "/api/v1/nodes" => object("second-page", json!({})),
        PODS => pod(server),
        "/apis/coordination.k8s.io/v1/namespaces/ns/leases" => object("plndr-the-lease", json!({})),
        "/api/v1/services" => object("the-service", json!({"spec": {"type": "LoadBalancer"}})),
        "/api/v1/events" => object("event", json!({"message": format!("the-event at https://u:{SECRET}@h/")})),
        _ if path.ends_with("/lb/bgppeers") => object("the-peer", json!({"spec": {"password": SECRET}})),
        _ if path == format!("{PODS}/the-pod/log") => {
            let age = if query.contains("previous=true") { "previous" } else { "current" };
            return Some(format!("vipcast: the-{age}-log\npassword={SECRET}\n"));
        }
        _ => return None,
    };
    Some(json!({"metadata": {}, "items": [item]}).to_string())
}

/// The report of an account that may not read the paths that contain `forbidden`.
async fn report(forbidden: &'static str) -> BugReport {
    let api = serve_api(move |server, request| {
        let uri = request.uri();
        match body(server, uri.path(), uri.query().unwrap_or_default()) {
            _ if uri.path().contains(forbidden) => (403, String::new()),
            Some(body) => (200, body),
            None => (404, String::new()),
        }
    });
    let api = api.await;
    let target = Target::Api { api, namespace: "ns".to_owned() };
    ClusterReader { target, account: Account::User, timeout: TIMEOUT }.report().await.unwrap()
}

#[tokio::test]
async fn a_report_has_every_kind_of_object_and_none_of_their_secrets() {
    let text = report("/secrets").await.render("");
    let parts = [
        "first-page",
        "second-page",
        "--peerPass=(hidden)",
        "plndr-the-lease",
        "the-service",
        "the-event",
        "the-peer",
        "the-previous-log",
        "the-current-log",
    ];
    for part in parts {
        assert!(text.contains(part), "{part} is missing from:\n{text}");
    }
    assert!(!text.contains(SECRET) && !text.contains("forbidden"), "{text}");
}

#[tokio::test]
async fn a_report_names_what_it_may_not_read_and_has_the_rest() {
    let report = report("/api/v1/nodes").await;
    let omission = "failed to read the Nodes: forbidden; use an administrator's kubeconfig".to_owned();
    assert!(report.omissions().contains(&omission), "{:?}", report.omissions());
    assert!(report.render("").contains("the-current-log"));
}
