//! Tests of failover and hedging against servers on loopback.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::kube::client::tests::Server;
use crate::kube::policy::SLOTS;
use crate::kube::{Endpoint, Endpoints};

/// The timeout of one call.
const LIMIT: Duration = Duration::from_secs(3);

async fn endpoint(responds: bool) -> (Endpoint, TcpListener) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let client = Client::try_from(kube::Config::new(url.parse().unwrap())).unwrap();
    let name = if responds { "ready" } else { "hanging" }.to_owned();
    (Endpoint { name, client, is_on_other_node: false }, listener)
}

/// Passes `/readyz`, and sends `response` to any other request.
async fn serve(listener: TcpListener, response: &'static str) {
    while let Ok((mut stream, _)) = listener.accept().await {
        let mut request = [0; 4096];
        while stream.read(&mut request).await.is_ok_and(|length| length > 0) {
            let is_ready = request.starts_with(b"GET /readyz ");
            stream.write_all(if is_ready { OK } else { response }.as_bytes()).await.unwrap();
        }
    }
}

const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
const CONFLICT: &str = "HTTP/1.1 409 Conflict\r\nContent-Length: 86\r\n\r\n\
                        {\"kind\":\"Status\",\"status\":\"Failure\",\"message\":\"\",\"reason\":\"Conflict\",\"code\":409,\"x\":0}";

async fn get_root(client: Client) -> kube::Result<String> {
    client.request_text(http::Request::get("/").body(Vec::new()).unwrap()).await
}

/// A route over two servers that hang and one that sends `response`.
async fn route_with_third_server(response: &'static str) -> (Route, TcpListener) {
    let (hanging, open) = endpoint(false).await;
    let (ready, listener) = endpoint(true).await;
    tokio::spawn(serve(listener, response));
    let mut second = hanging.clone();
    second.name.push_str(" too");
    (Endpoints::fixed(vec![hanging, second, ready]).route_in_class("test", Class::Lease), open)
}

#[tokio::test]
async fn a_hedged_request_finds_the_ready_server_and_stays_with_it() {
    let (mut route, _open) = route_with_third_server(OK).await;
    assert_eq!(route.call(LIMIT, get_root).await, Ok("ok".to_owned()));
    assert_eq!(route.next_server().as_deref(), Some("ready"));
}

#[tokio::test]
async fn a_conflict_is_ambiguous_only_if_the_request_was_hedged() {
    let (mut route, _open) = route_with_third_server(CONFLICT).await;
    assert_eq!(route.call(LIMIT, get_root).await, Err(CallError::Rejected(Rejection::OutcomeUnknown)));
    // Only the ready server receives this request.
    assert_eq!(route.call(LIMIT, get_root).await, Err(CallError::Rejected(Rejection::Conflict)));
}

#[tokio::test]
async fn a_call_times_out_if_no_server_is_ready() {
    let (hanging, _open) = endpoint(false).await;
    let mut second = hanging.clone();
    second.name.push_str(" too");
    let mut route = Endpoints::fixed(vec![hanging, second]).route_in_class("test", Class::Lease);
    let limit = LIMIT / 10;
    assert_eq!(route.call(limit, get_root).await, Err(CallError::timeout(limit)));
}

const THROTTLED: &str = "429 Too Many Requests\r\nRetry-After: 200";

#[tokio::test]
async fn a_throttled_route_waits_and_other_routes_do_not() {
    let server = Server::start(|count, _| if count == 0 { THROTTLED } else { "200 OK" }).await;
    let endpoints = Endpoints::fixed(vec![server.endpoint()]);
    let mut list = endpoints.background_route("list");
    assert!(list.call(LIMIT * 10, get_root).await.unwrap_err().to_string().contains("429 Too Many Requests"));
    let error = list.call(LIMIT / 100, get_root).await.unwrap_err();
    assert_eq!(error, CallError::not_sent("throttled by the API server; waiting for Retry-After to pass"));
    assert_eq!(server.requests().len(), 1);
    assert_eq!(endpoints.route_in_class("lease", Class::Lease).call(LIMIT * 10, get_root).await, Ok("ok".to_owned()));
}

#[tokio::test]
async fn a_request_is_sent_once_retry_after_has_passed() {
    let server = Server::start(|count, _| if count == 0 { "503 X\r\nRetry-After: 1" } else { "200 OK" }).await;
    let mut route = Endpoints::fixed(vec![server.endpoint()]).route_in_class("test", Class::Lease);
    let start = now();
    route.call(LIMIT * 10, get_root).await.unwrap_err();
    assert_eq!(route.call(LIMIT * 10, get_root).await, Ok("ok".to_owned()));
    assert!(now() - start >= Duration::from_secs(1));
}

#[tokio::test]
async fn failover_skips_a_throttled_server() {
    let busy = Server::start(|_, _| THROTTLED).await;
    let failing = Server::start(|_, _| "500 X").await;
    let mut route = Endpoints::fixed(vec![busy.endpoint(), failing.endpoint()]).background_route("test");
    for _ in 0..4 {
        route.call(LIMIT * 10, get_root).await.unwrap_err();
    }
    let calls =
        [busy, failing].map(|server| server.requests().iter().filter(|head| head.starts_with("GET / ")).count());
    assert_eq!(calls, [1, 3]);
}

#[test]
fn an_outage_does_not_delay_the_report_of_a_missing_permission() {
    let mut log = ErrorLog::default();
    let now = now();
    let faults = [Fault::Unreachable, Fault::Account, Fault::Account, Fault::Unreachable];
    let logged = faults.map(|fault| log.should_log(now, fault, "reason"));
    assert_eq!(logged, [true, true, false, false]);
}

#[tokio::test]
async fn only_a_background_request_waits_for_a_slot() {
    let server = Server::start(|_, _| "200 OK").await;
    let endpoints = Endpoints::fixed(vec![server.endpoint()]);
    let mut background = endpoints.background_route("test");
    let mut slots = Vec::new();
    for _ in 0..SLOTS {
        slots.push(background.servers.acquire_slot().await);
    }

    let error = background.call(LIMIT / 100, get_root).await.unwrap_err();
    assert_eq!(error, CallError::not_sent("not sent, because the API is slow and other requests wait"));
    assert_eq!(server.requests().len(), 0);
    for class in [Class::Lease, Class::Allocation] {
        let mut route = endpoints.route_in_class("test", class);
        assert_eq!(route.call(LIMIT * 10, get_root).await, Ok("ok".to_owned()), "{class:?}");
    }
}

#[tokio::test]
async fn a_request_is_not_sent_before_a_server_is_known() {
    let error = Endpoints::fixed(Vec::new()).background_route("test").call(LIMIT / 100, get_root).await.unwrap_err();
    assert_eq!(error, CallError::not_sent("no API endpoint is known yet"));
}

#[tokio::test]
async fn an_allocation_is_not_sent_if_its_timeout_has_passed_while_it_waited() {
    let (_list, empty) = publish::channel(Vec::new());
    let mut route =
        Route::new("test", Class::Allocation, Servers::new(empty), RefreshTrigger::default(), Staleness::default());
    assert_eq!(route.call(LIMIT / 100, get_root).await, Err(CallError::not_sent("timed out before it was sent")));
}

#[tokio::test]
async fn a_write_is_copied_after_any_answer_to_its_read() {
    // Like "not found", a conflict is a rejection that proves the server to work.
    for (response, expected) in
        [(OK, Ok("ok".to_owned())), (CONFLICT, Err(CallError::Rejected(Rejection::OutcomeUnknown)))]
    {
        let (mut route, _open) = route_with_third_server(response).await;
        let read = |client| get_root(client).map(|result| result.map(drop)).boxed();
        assert_eq!(route.write(LIMIT, get_root, &read).await, expected);
    }
}
