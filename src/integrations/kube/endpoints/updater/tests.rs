use std::fs;

use serde_json::json;

use super::*;
use crate::http::tls::testing::{acceptor, testdata};
use crate::kube::client::tests::{Dir, Server, get, kubeconfig};
use crate::kube::mock::{Etcd, REVIEWS, ServerMode};
use crate::kube::scripted::{ScriptedApi, failure};
use vipcast_host::namespace::{TIMEOUT, expect, until};
use vipcast_runtime::captured_log::CapturedLog;

/// An updater on the node of the API server at `url`. The kubeconfig has the token `admin`, and `super-admin.conf`
/// another one.
fn updater(dir: &Dir, url: &str, leases_in: Option<&str>) -> EndpointUpdater {
    fs::rename(kubeconfig(dir, url, "token: super"), dir.0.join("super-admin.conf")).unwrap();
    let settings = EndpointSettings {
        kubeconfig: kubeconfig(dir, url, "token: admin"),
        api_port: BaseUrl::server(url, "http").unwrap().port(),
        kubernetes_addr: None,
        vips: publish::constant(Vec::new()),
        call_limit: TIMEOUT,
        leases_in: leases_in.map(str::to_owned),
    };
    EndpointUpdater::new(settings).1
}

async fn chooses_super_admin(updater: &mut EndpointUpdater) -> bool {
    let super_admin = credentials::load_super_admin(&updater.settings.kubeconfig).unwrap().unwrap();
    updater.credentials().await.unwrap().fingerprint == super_admin.fingerprint
}

#[tokio::test]
async fn super_admin_conf_is_used_from_a_denial_until_the_kubeconfig_may_write_leases() {
    use ServerMode::{Serves, Unavailable};
    let dir = Dir::new("super-admin-bootstrap");
    let etcd = Etcd::empty();
    let mode = publish::Sender::new(Serves);
    let url = etcd.serve(mode.subscribe()).await.name;
    assert!(!chooses_super_admin(&mut updater(&dir, &url, None)).await);

    // The server's state, the namespace in which the kubeconfig may write, and the choice.
    let steps = [
        (Unavailable, "default", false),
        (Serves, "default", true),
        (Unavailable, "kube-system", true),
        (Serves, "kube-system", false),
        (Serves, "default", false),
    ];
    let mut updater = updater(&dir, &url, Some("kube-system"));
    for (step, (server_mode, namespace, is_used)) in steps.into_iter().enumerate() {
        mode.send(server_mode);
        etcd.put(json!({"metadata": {"name": REVIEWS}, "allowed": [namespace]}));
        assert_eq!(chooses_super_admin(&mut updater).await, is_used, "step {step}");
    }
}

#[tokio::test]
async fn a_deleted_super_admin_file_is_no_longer_in_use() {
    let dir = Dir::new("super-admin-deleted");
    let server = Server::start(|_, _| "200 OK").await;
    let mut updater = updater(&dir, &server.url, Some("kube-system"));
    dir.file("");
    fs::remove_file(dir.0.join("super-admin.conf")).unwrap();
    updater.uses_super_admin = true;
    assert!(matches!(updater.credentials().await, Err(UpdateError::Credentials(_))));
    assert!(!updater.uses_super_admin);
}

#[tokio::test]
async fn new_credentials_replace_the_clients() {
    let dir = Dir::new("new-clients");
    let server = Server::start(|_, _| "200 OK").await;
    let mut updater = updater(&dir, &server.url, None);
    for token in ["old", "new"] {
        kubeconfig(&dir, &server.url, &format!("token: {token}"));
        updater.publish().await.unwrap();
        get(&updater.list.get()[0].client).await.unwrap();
    }
    assert_eq!(server.headers("authorization"), ["Bearer old", "Bearer new"]);
}

#[tokio::test]
async fn a_discovered_server_is_reached_directly_and_must_have_the_certificate_of_an_api_server() {
    let dir = Dir::new("discovered");
    let proxy = Server::start(|_, _| "403 Forbidden").await;
    // The server's certificate, the kubeconfig's CA and server, and whether the server is accepted.
    let cases = [
        ("kubernetes.crt", "cluster.crt", "vip.test", true),
        ("kubernetes.crt", "ca.crt", "vip.test", false),
        ("api.crt", "cluster.crt", "vip.test", true),
        ("kubelet.crt", "cluster.crt", "vip.test", false),
        ("kubelet.crt", "cluster.crt", "node.test", true),
    ];
    for (certificate, ca, host, is_accepted) in cases {
        let server = Server::with_tls(acceptor(certificate), |_, _| "200 OK").await;
        let cluster =
            format!("'https://{host}', certificate-authority: {:?}, proxy-url: '{}'", testdata(ca), proxy.url);
        let credentials = credentials::load(&kubeconfig(&dir, &cluster, "token: T")).unwrap();
        let target = Target { url: server.url.clone(), origin: Origin::Discovered, is_other_node: true };
        let endpoint = build_endpoint(&credentials, &target, publish::constant(Vec::new())).unwrap();
        assert_eq!(get(&endpoint.client).await.is_ok(), is_accepted, "{certificate} {ca} {host}");
    }
    assert_eq!(proxy.requests(), [""; 0]);
}

#[tokio::test]
async fn the_updater_waits_for_a_kubeconfig_that_is_written_later() {
    let log = CapturedLog::start();
    let dir = Dir::new("late-kubeconfig");
    let server = Server::start(|_, _| "200 OK").await;
    let updater = updater(&dir, &server.url, None);
    let mut list = updater.list.subscribe();
    dir.file("clusters: [");
    tokio::spawn(updater.run());
    until("the error", || log.count("api_unavailable") == 1).await;

    kubeconfig(&dir, &server.url, "token: admin");
    let list = expect("the list", list.wait_for(|list| !list.is_empty())).await.unwrap();
    assert_eq!(format!("{list:?}"), format!("[{}]", server.url));
}

#[tokio::test]
async fn a_discovered_server_joins_the_list_and_stays_while_discovery_fails() {
    let dir = Dir::new("discovery");
    let [local, other] = [Server::start(|_, _| "200 OK").await, Server::start(|_, _| "200 OK").await];
    let port = BaseUrl::server(&other.url, "http").unwrap().port();
    let slice = json!({"addressType": "IPv4", "endpoints": [{"addresses": ["127.0.0.1"]}], "ports": [{"port": port}]});
    let mut updater = updater(&dir, &local.url, None);
    for api in [ScriptedApi::listing(json!([slice])), ScriptedApi::new(|_| failure(400))] {
        updater.refresh(&mut api.endpoints.background_route("test")).await.unwrap();
        let names = Vec::from_iter(updater.list.get().iter().map(|endpoint| endpoint.name.clone()));
        assert_eq!(names, [local.url.as_str(), &other.url]);
    }
}
