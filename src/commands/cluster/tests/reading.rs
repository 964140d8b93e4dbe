//! Reads a cluster over HTTP. One server stands in for the API server and for the status port of the node `n1`.

use std::net::SocketAddr;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;

use super::*;
use crate::daemon::status::document::NamesHidden;
use vipcast_host::namespace::TIMEOUT;
use vipcast_integrations::http::Client;

const KEY: &str = "0123456789abcdef0123456789abcdef";

/// The code and the body of a response.
type Reply = (u16, Value);

/// Starts a server. `answer` gets the server's address too.
pub(in crate::commands::cluster) async fn serve_api(
    answer: impl Fn(SocketAddr, &http::Request<()>) -> (u16, String) + Copy + Send + 'static,
) -> Api {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let service = hyper::service::service_fn(move |request: http::Request<_>| {
        let (code, body) = answer(address, &request.map(drop));
        ready(http::Response::builder().status(code).body(Full::new(Bytes::from(body))))
    });
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    let server = format!("http://{address}");
    Api { client: Client::for_origin(&server, None).unwrap(), server, timeout: TIMEOUT }
}

fn list(item: impl serde::Serialize) -> Reply {
    (200, json!({"metadata": {}, "items": [item]}))
}

/// A cluster whose process has its key in the namespace `keys`.
fn answer(server: SocketAddr, request: &http::Request<()>) -> Reply {
    let path = request.uri().path();
    let has_key = request.headers().get(StatusKey::HEADER).is_some_and(|key| key == KEY);
    match path.rsplit_once("/namespaces/").map_or(path, |(_, rest)| rest) {
        "/status" => {
            let names_hidden = (!has_key).then(|| NamesHidden { lease_namespace: "keys".to_owned() });
            let pool = Some("edge/pool".to_owned());
            (200, json!(NodeStatus { node: "n1".to_owned(), names_hidden, pool, ..NodeStatus::default() }))
        }
        "ns/leases" => list(candidate("lock", "n1", &format!("http://{server}/"), 1)),
        "keys/leases" => list(key_lease("n1", "10.0.0.1", server.port(), KEY, 1)),
        "/api/v1/services" => list(json!({"metadata": {"name": "internal"}, "spec": {"type": "ClusterIP"}})),
        "edge/configmaps/pool" => (200, json!({"metadata": {}, "data": {"range-global": "10.0.0.1-10.0.0.9"}})),
        _ => (200, json!({"metadata": {}})),
    }
}

/// Reads the cluster, whose server responds with `code` to each path that ends with one of `failing`.
async fn read(account: Account, code: u16, failing: &'static [&str]) -> Result<ClusterData, Error> {
    let api = serve_api(move |server, request| {
        let is_failing = failing.iter().any(|end| request.uri().path().ends_with(end));
        let (code, body) = if is_failing { (code, Value::Null) } else { answer(server, request) };
        (code, body.to_string())
    });
    read_through_api(&api.await, "ns", account, Scope::Everything).await
}

#[tokio::test]
async fn the_reader_follows_a_process_to_its_key_and_its_pool() {
    let cluster = read(Account::User, 200, &[]).await.unwrap();
    assert_eq!(cluster.warnings, [""; 0]);
    assert_eq!(cluster.responses[0].status.as_ref().unwrap().names_hidden, None);
    assert_eq!(Vec::from_iter(cluster.pools.keys()), ["edge/pool"]);
    assert!(cluster.services.is_empty());
}

#[tokio::test]
async fn whatever_cannot_be_read_is_a_warning() {
    let cases: [(&[&str], &[&str]); 4] = [
        (&["/pods"], &["failed to list pods"]),
        (&["/services"], &["failed to list Services"]),
        (&["/pool"], &["failed to read the pool ConfigMap edge/pool"]),
        (&["/keys/leases"], &["failed to list leases in keys", "names and details from n1 are hidden"]),
    ];
    for (failing, expected) in cases {
        let cluster = read(Account::User, 404, failing).await.unwrap();
        assert_eq!(Vec::from_iter(cluster.warnings.iter().map(|text| text.split(':').next().unwrap())), expected);
    }
}

#[tokio::test]
async fn without_the_services_no_pool_appears_unused() {
    assert!(read(Account::User, 500, &["/services"]).await.unwrap().pools.is_empty());
}

#[tokio::test]
async fn only_the_account_of_a_daemon_is_expected_to_lack_permissions() {
    for (account, code, expected) in
        [(Account::Daemon, 403, (0, true)), (Account::Daemon, 500, (1, false)), (Account::User, 403, (1, false))]
    {
        let cluster = read(account, code, &["/pods"]).await.unwrap();
        assert_eq!((cluster.warnings.len(), cluster.is_limited), expected, "{account:?} {code}");
    }
}

#[tokio::test]
async fn a_cluster_without_a_known_process_is_an_error() {
    assert!(matches!(read(Account::User, 500, &["/leases", "/pods"]).await, Err(Error::List { .. })));
    assert!(matches!(read(Account::User, 500, &["/leases"]).await, Err(Error::NoInstances { .. })));
}

#[tokio::test]
async fn a_list_ends_at_a_repeated_token() {
    let api = serve_api(|_, _| (200, json!({"metadata": {"continue": "a&b"}, "items": [1]}).to_string())).await;
    let items = vipcast_host::namespace::expect("the end of the list", api.list::<u8>("/numbers")).await;
    assert_eq!(items.unwrap(), [1, 1]);
}

#[tokio::test]
async fn an_error_quotes_no_unexpected_response_and_little_of_a_message() {
    let api = serve_api(|_, request| match request.uri().path() {
        "/text" => (200, json!("Sesame").to_string()),
        _ => (500, json!({"message": "x".repeat(1000)}).to_string()),
    });
    let api = api.await;
    assert!(!api.get::<u8>("/text").await.unwrap_err().to_string().contains("Sesame"));
    let expected = format!("HTTP 500 Internal Server Error: {}", "x".repeat(198));
    assert_eq!(api.get::<u8>("/failure").await.unwrap_err().to_string(), expected);
}
