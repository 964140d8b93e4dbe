mod interlock;
mod server;

use self::server::Server;
use super::*;
use crate::election::store::tests::{
    NAMESPACE, check_compare_and_swap, check_watch, held_by, holder, new_lease, next_list, object, watch,
};
use vipcast_host::namespace::{TIMEOUT, expect};
use vipcast_integrations::http::tls::testing::{acceptor, testdata};

const STORED: &str = concat!(
    r#"{"apiVersion":"coordination.k8s.io/v1","kind":"Lease","#,
    r#""metadata":{"name":"vip","namespace":"ns","resourceVersion":"7","uid":"3"},"spec":{"holderIdentity":"n1"}}"#
);

fn stored() -> KeyValue {
    KeyValue { create_revision: 3, mod_revision: 7, value: STORED.into(), ..KeyValue::default() }
}

#[test]
fn the_stored_key_and_value_keep_their_format() {
    let txn = compare_and_swap(&decode(&stored()).unwrap()).unwrap();
    assert_eq!(txn.compare, [Compare::modified_at("/vipcast/leases/ns/vip", 7)]);
    assert_eq!(txn.success, [RequestOp::put("/vipcast/leases/ns/vip", STORED, None)]);
}

#[test]
fn oversized_certificate_files_are_rejected() {
    let file = || "/dev/zero".into();
    let vips = publish::constant(Vec::new());
    for (authority, certificate, flag) in
        [(Some(file()), None, "--etcdCACert"), (None, Some((file(), file())), "--etcdKey")]
    {
        let config = EtcdConfig { endpoints: Vec::new(), authority, certificate };
        let error = EtcdStore::new(&config, None, &vips).unwrap_err().to_string();
        assert!(error.contains(flag) && error.contains("/dev/zero: the file exceeds the size limit"), "{error}");
    }
}

#[test]
fn a_deleted_lease_carries_the_revision_of_the_deletion() {
    let kv = KeyValue { mod_revision: 9, ..KeyValue::default() };
    let event = Event { r#type: DELETE, kv, prev_kv: Some(stored()) };
    let Some(WatchUpdate::Deleted(lease)) = watch_update(&event, &Selector::All) else { panic!("not a deletion") };
    assert_eq!(lease.metadata.resource_version.as_deref(), Some("9"));
    assert!(watch_update(&event, &Selector::Labels("app=other".to_owned())).is_none());
}

fn config(server: &Server) -> EtcdConfig {
    EtcdConfig { endpoints: vec![server.url.clone()], authority: Some(testdata("cluster.crt")), certificate: None }
}

/// A store that sends no second copy of a slow request.
fn store_with(config: &EtcdConfig, control_plane: Option<&LeaseConfig>) -> EtcdStore {
    let store = EtcdStore::new(config, control_plane, &publish::constant(Vec::new())).unwrap();
    EtcdStore { failover: Failover::without_hedging(store.failover.endpoints()[0].clone()), ..store }
}

#[tokio::test]
async fn etcd_compares_and_swaps_and_reports_changes() {
    let server = Server::start(None).await;
    let store = store_with(&config(&server), None);
    check_compare_and_swap(store.session("test").as_mut()).await;
    check_watch(|| store.session("test")).await;
}

#[tokio::test]
async fn a_watch_misses_no_write_after_its_list_and_has_its_own_connection() {
    let server = Server::start(None).await;
    let mut store = store_with(&config(&server), None);
    store.get(object("lock"), TIMEOUT).await.unwrap();
    server.after_next_read(|state| state.put("/vipcast/leases/kube-system/vip", STORED, 0));
    let mut updates = watch(store.session("watch"), Selector::All);
    assert_eq!(next_list(&mut updates).await, []);
    assert!(matches!(expect("the write", updates.next()).await, Some(WatchUpdate::Modified(_))));

    store.get(object("lock"), TIMEOUT).await.unwrap();
    assert_eq!(server.clients().len(), 2);
}

#[test]
fn a_watch_that_etcd_has_ended_is_an_error() {
    let error = |response| watch_updates(response, &Selector::All).pop().unwrap().unwrap_err();
    let canceled = WatchResponse { canceled: true, cancel_reason: "no leader".to_owned(), ..WatchResponse::default() };
    assert_eq!(error(canceled.clone()), CallError::unavailable("no leader"));
    assert_eq!(error(WatchResponse { compact_revision: 5, ..canceled }), CallError::Rejected(Rejection::Expired));
}

#[tokio::test]
async fn a_damaged_lease_does_not_count_as_absent() {
    let server = Server::start(None).await;
    server.edit(|state| state.put("/vipcast/leases/kube-system/lock", "damaged", 0));
    let error = store_with(&config(&server), None).get(object("lock"), TIMEOUT).await.unwrap_err();
    assert!(error.to_string().ends_with("delete the key"), "{error}");
}

/// After a `Forbidden`, a node would bind the VIP without a lease, as it must during `kubeadm init`.
#[tokio::test]
async fn a_denied_write_counts_as_an_outage_and_fails_the_preflight_check() {
    let server = Server::start(None).await;
    server.edit(|state| state.read_only = Some("/vipcast/"));
    let mut store = store_with(&config(&server), None);
    assert!(matches!(store.put(new_lease("lock", "n1"), TIMEOUT).await, Err(CallError::Unavailable(_))));
    assert!(matches!(store.probe(TIMEOUT).await[..], [(_, Err(EtcdError::Call(CallError::Forbidden(_))))]));
}

#[tokio::test]
async fn only_a_verified_server_gets_requests_and_the_client_certificate() {
    // The server's certificate, the configured CA, and whether the server is accepted.
    let cases = [
        ("api.crt", Some("cluster.crt"), true),
        ("api.crt", Some("ca.crt"), false),
        ("api.crt", None, false),
        ("kubelet.crt", Some("cluster.crt"), false),
    ];
    for (server_certificate, ca, is_accepted) in cases {
        let server = Server::start(Some(acceptor(server_certificate))).await;
        let certificate = Some((testdata("client.crt"), testdata("leaf.key")));
        let config = EtcdConfig { authority: ca.map(testdata), certificate, ..config(&server) };
        let result = store_with(&config, None).get(object("lock"), TIMEOUT).await;
        assert_eq!(result.is_ok(), is_accepted, "{server_certificate} {ca:?}: {result:?}");
        assert_eq!(server.clients().concat(), if is_accepted { "CN=client" } else { "" });
    }
}

#[tokio::test]
async fn each_connection_presents_the_current_certificate_or_else_the_first() {
    let server = Server::start(Some(acceptor("api.crt"))).await;
    let [certificate, key] = ["crt", "key"]
        .map(|extension| std::env::temp_dir().join(format!("vipcast-etcd-{}.{extension}", std::process::id())));
    let install = |new_certificate, new_key| {
        std::fs::copy(testdata(new_certificate), &certificate).unwrap();
        std::fs::copy(testdata(new_key), &key).unwrap();
    };
    install("client.crt", "leaf.key");
    let config = EtcdConfig { certificate: Some((certificate.clone(), key.clone())), ..config(&server) };
    let store = store_with(&config, None);

    install("renewed.crt", "other.key");
    next_list(&mut watch(store.session("test"), Selector::All)).await;
    for path in [&certificate, &key] {
        std::fs::remove_file(path).unwrap();
    }
    next_list(&mut watch(store.session("test"), Selector::All)).await;
    assert_eq!(server.clients(), ["CN=renewed", "CN=client"]);
}

#[tokio::test]
async fn etcd_is_not_reached_at_a_vip() {
    let server = Server::start(None).await;
    let vips = publish::constant(vec![[127, 0, 0, 1].into()]);
    let mut store = EtcdStore::new(&config(&server), None, &vips).unwrap();
    let error = store.get(object("lock"), TIMEOUT).await.unwrap_err();
    assert!(error.to_string().contains("resolves to the VIP"), "{error}");
}

#[tokio::test]
async fn a_connection_whose_request_has_timed_out_is_replaced() {
    let server = Server::start(None).await;
    let endpoint = store_with(&config(&server), None).failover.endpoints()[0].clone();
    let get = async || endpoint.clone().run(TIMEOUT, |client| read(client, "key".to_owned())).await.unwrap();
    get().await;
    let unanswered = endpoint.clone().run(Duration::ZERO, |_| std::future::pending::<Result<(), EtcdError>>());
    unanswered.await.unwrap_err();
    get().await;
    assert_eq!(server.clients().len(), 2);
}
