//! Which servers receive credentials, and which certificate a client presents.

use tokio_rustls::rustls::ALL_VERSIONS;

use super::*;
use crate::http::json::{JsonClient, JsonError, JsonRequest};
use crate::http::tls::testing::{acceptor, acceptor_with, testdata};
use vipcast_host::namespace::TIMEOUT;

/// Whether the server gets the token of a kubeconfig with this CA and these further fields of its cluster.
async fn receives_token(acceptor: TlsAcceptor, ca: Option<&str>, fields: &str) -> bool {
    let dir = Dir::new(&format!("trust-{}", rand::random::<u64>()));
    let server = Server::with_tls(acceptor, |_, _| "200 OK").await;
    let ca = ca.map(testdata).unwrap_or_default();
    let cluster = format!("{}, certificate-authority: {ca:?}, {fields}", server.url);
    let result = get(&client(&dir, &cluster, "token: secret")).await;

    let is_received = server.headers("authorization") == ["Bearer secret"];
    assert_eq!(result.is_ok(), is_received, "{result:?}");
    is_received
}

#[tokio::test]
async fn a_token_goes_only_to_a_verified_server_unless_the_kubeconfig_says_otherwise() {
    // The server's certificate, the kubeconfig's CA, its further fields, and whether the token is sent.
    let cases = [
        ("api.crt", Some("cluster.crt"), "", true),
        ("api.crt", Some("cluster.crt"), "insecure-skip-tls-verify: false", true),
        ("api.crt", Some("ca.crt"), "", false),
        ("api.crt", Some("ca.crt"), "insecure-skip-tls-verify: false", false),
        ("api.crt", Some("ca.crt"), "insecure-skip-tls-verify: null", false),
        ("api.crt", None, "", false),
        ("api.crt", None, "insecure-skip-tls-verify: false", false),
        ("api.crt", None, "insecure-skip-tls-verify: true", true),
        ("api.crt", Some("cluster.crt"), "tls-server-name: other.test", false),
        ("kubelet.crt", Some("cluster.crt"), "", false),
        ("kubelet.crt", Some("cluster.crt"), "tls-server-name: node.test", true),
        // A bundle can name the server's own certificate, which then vouches for no other.
        ("api.crt", Some("api.crt"), "", true),
        ("api.crt", Some("kubelet.crt"), "", false),
    ];
    for (certificate, ca, fields, is_sent) in cases {
        assert_eq!(receives_token(acceptor(certificate), ca, fields).await, is_sent, "{certificate} {ca:?} {fields}");
    }
}

#[tokio::test]
async fn a_server_must_have_the_key_of_its_certificate_in_every_version_of_tls() {
    for version in ALL_VERSIONS {
        for (key, is_sent) in [("leaf.key", true), ("other.key", false)] {
            let acceptor = acceptor_with("api.crt", key, &[version]);
            assert_eq!(receives_token(acceptor, Some("cluster.crt"), "").await, is_sent, "{key} {version:?}");
        }
    }
}

#[tokio::test]
async fn an_https_proxy_gets_its_login_only_if_the_clusters_ca_vouches_for_it() {
    for (ca, logins) in [("cluster.crt", 1), ("ca.crt", 0)] {
        let dir = Dir::new("tls-proxy");
        let proxy = Server::with_tls(acceptor("api.crt"), |_, _| "200 OK").await;
        let server = proxy.url.replace("https", "http");
        let proxy_url = proxy.url.replace("//", "//u:p@");
        let cluster = format!("{server}, certificate-authority: {:?}, proxy-url: '{proxy_url}'", testdata(ca));
        let result = get(&client(&dir, &cluster, "")).await;
        assert_eq!((result.is_ok(), proxy.headers("proxy-authorization").len()), (logins > 0, logins), "{ca}");
    }
}

#[tokio::test]
async fn a_renewed_client_certificate_replaces_the_open_connections() {
    let dir = Dir::new("renewal");
    let revokes = |count, head: &str| if count == 0 || head.contains("CN=renewed") { "200 OK" } else { "401 X" };
    let server = Server::with_tls(acceptor("api.crt"), revokes).await;
    let cluster = format!("{}, certificate-authority: {:?}", server.url, testdata("cluster.crt"));
    let user =
        |certificate, key| format!("client-certificate: {:?}, client-key: {:?}", testdata(certificate), testdata(key));
    let client = client(&dir, &cluster, &user("client.crt", "leaf.key"));
    get(&client).await.unwrap();

    kubeconfig(&dir, &cluster, &user("renewed.crt", "other.key"));
    get(&client).await.unwrap();
    assert_eq!(server.headers("subject"), ["CN=client", "CN=client", "CN=renewed"]);
}

#[tokio::test]
async fn a_health_check_or_a_hook_verifies_its_server() {
    let server = Server::with_tls(acceptor("api.crt"), |_, _| "200 OK").await;
    for (ca, is_trusted) in [(Some("cluster.crt"), true), (Some("ca.crt"), false), (None, false)] {
        let client = crate::http::Client::for_origin(&server.url, ca.map(testdata).as_deref()).unwrap();
        let result = client.send(Request::new(Vec::new()), 100).await;
        assert_eq!(result.is_ok(), is_trusted, "{ca:?}");
    }
}

#[tokio::test]
async fn a_providers_token_goes_only_to_a_verified_server_and_follows_no_redirect() {
    let server = Server::with_tls(acceptor("api.crt"), |_, _| "307 X\r\nLocation: /elsewhere").await;
    let send = async |ca: Option<&str>| {
        // Without a scheme, the API is reached by HTTPS.
        let base = server.url.trim_start_matches("https://");
        let client = JsonClient::new(base, ca.map(testdata), "x-auth-token", &"secret".into()).await.unwrap();
        assert!(!format!("{client:?}").contains("secret"));
        client.request(JsonRequest { method: "GET", path: "/", body: None }, TIMEOUT).await
    };
    for ca in [None, Some("ca.crt")] {
        let result = send(ca).await;
        assert!(matches!(result, Err(JsonError::Certificate(_))), "{result:?}");
    }

    assert_eq!(send(Some("cluster.crt")).await.unwrap().status, 307);
    assert_eq!(server.headers("x-auth-token"), ["secret"]);
}
