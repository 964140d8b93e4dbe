//! What a client does with its connections, with large responses and with servers that do not answer.

use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tower::ServiceExt as _;

use super::*;
use crate::http::json::{JsonClient, JsonError, JsonRequest, JsonResponse};
use crate::http::keepalive;
use crate::kube::client::tests::Server;
use vipcast_host::namespace::{TIMEOUT, expect};

const GET: JsonRequest<'static> = JsonRequest { method: "GET", path: "/", body: None };

async fn listen() -> (TcpListener, BaseUrl) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = BaseUrl::server(&listener.local_addr().unwrap().to_string(), "http").unwrap();
    (listener, url)
}

async fn json_client(url: &str) -> JsonClient {
    JsonClient::new(url, None, "x-auth-token", &"secret".into()).await.unwrap()
}

#[tokio::test]
async fn a_connection_for_watches_notices_a_dead_server_within_four_seconds() {
    let (listener, url) = listen().await;
    let options = ClientOptions { usage: Usage::Persistent, ..ClientOptions::new(url.clone(), Trust::Insecure) };
    let connector = Connector::new(&options, publish::constant(Vec::new())).unwrap();
    let hyper_rustls::MaybeHttpsStream::Http(to_api) = connector.oneshot(url.uri()).await.unwrap() else {
        panic!("the connector has started TLS")
    };
    let to_etcd = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    keepalive::enable(&to_etcd).unwrap();

    for socket in [to_api.inner(), &to_etcd].map(SockRef::from) {
        let probing = socket.tcp_keepalive_interval().unwrap() * socket.tcp_keepalive_retries().unwrap();
        let limit = socket.tcp_keepalive_time().unwrap() + probing;
        assert_eq!((socket.keepalive().unwrap(), limit), (true, Duration::from_secs(4)));
    }
    assert_eq!(SockRef::from(to_api.inner()).tcp_user_timeout().unwrap(), Some(Duration::from_secs(4)));
}

#[tokio::test]
async fn a_socks_proxy_gets_its_login() {
    let (_server, url) = listen().await;
    let (listener, _) = listen().await;
    let proxy = BaseUrl::proxy(&format!("socks5://u:p%40@{}", listener.local_addr().unwrap())).unwrap();
    let client = Client::new(ClientOptions { proxy: Some(proxy), ..ClientOptions::new(url, Trust::Insecure) }).unwrap();
    tokio::spawn(async move { client.send(Request::new(Vec::new()), 0).await.is_ok() });

    // RFC 1928 §3 and RFC 1929 §2.
    let (mut stream, _) = expect("the client", listener.accept()).await.unwrap();
    let mut greeting = [0; 3];
    stream.read_exact(&mut greeting).await.unwrap();
    assert_eq!(greeting, [5, 1, 2]);
    stream.write_all(&[5, 2]).await.unwrap();
    let mut login = [0; 6];
    stream.read_exact(&mut login).await.unwrap();
    assert_eq!(&login, b"\x01\x01u\x02p@");
}

#[tokio::test]
async fn a_body_counts_as_truncated_only_beyond_the_limit() {
    let server = Server::start(|_, _| "200 OK").await;
    let client = Client::for_origin(&server.url, None).unwrap();
    for (limit, is_truncated) in [(1, true), (2, false)] {
        assert_eq!(client.send(Request::new(Vec::new()), limit).await.unwrap().is_truncated, is_truncated);
    }
}

#[tokio::test]
async fn a_provider_that_never_answers_times_out() {
    let (_listener, url) = listen().await;
    let client = json_client(&url.to_string()).await;
    let result = expect("the timeout", client.request(GET, Duration::from_millis(10))).await;
    assert_eq!(result, Err(JsonError::Failed("timed out after 10ms".into())));
}

#[tokio::test]
async fn an_endless_response_of_a_provider_is_an_error() {
    let (listener, url) = listen().await;
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.read_u8().await.unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        tokio::io::copy(&mut tokio::io::repeat(b' ').take(32 << 20), &mut stream).await
    });
    let result = json_client(&url.to_string()).await.request(GET, TIMEOUT).await.map(|response| response.status);
    assert_eq!(result, Err(JsonError::Failed("failed to read the response: length limit exceeded".into())));
}

#[tokio::test]
async fn a_providers_rate_limit_is_passed_on() {
    let server = Server::start(|count, _| match count {
        0 => "429 X\r\nRetry-After: 7\r\nX-RateLimit-Reset: 9",
        _ => "429 X\r\nX-RateLimit-Reset: 9",
    })
    .await;
    let client = json_client(&server.url).await;
    for seconds in [7, 9] {
        let expected =
            JsonResponse { status: 429, retry_after: Some(Duration::from_secs(seconds)), body: b"ok".into() };
        assert_eq!(client.request(GET, TIMEOUT).await, Ok(expected));
    }
}
