mod tls;

use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use kube::Client;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::http::error_chain;
use crate::http::tls::Trust;
use crate::http::tls::testing::client_subject;
use crate::http::url::BaseUrl;
use crate::kube::{Endpoint, Endpoints, call_error, credentials};
use vipcast_base::call::{CallError, Fault, ServerFailure};
use vipcast_host::namespace::closed_port;
use vipcast_runtime::publish;

/// A temporary directory.
pub(in crate::kube) struct Dir(pub(crate) PathBuf);

impl Dir {
    pub(crate) fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("vipcast-kube-{name}-{}", std::process::id()));
        fs::create_dir_all(&path).unwrap();
        Self(path)
    }

    /// Writes the kubeconfig.
    pub(crate) fn file(&self, text: &str) -> PathBuf {
        let path = self.0.join("admin.conf");
        fs::write(&path, text).unwrap();
        path
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Gets the number of earlier requests and the request head. Returns the status of the response, and any headers.
pub(crate) type Status = fn(usize, &str) -> &'static str;

async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    subject: Option<String>,
    status: Status,
    log: publish::Sender<Vec<String>>,
) {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while stream.read_line(&mut head).await.is_ok_and(|length| length > 0) {
        if head.ends_with("\r\n\r\n") {
            head.extend(subject.iter().map(|subject| format!("subject: {subject}\r\n")));
            let rest = if head.starts_with("CONNECT") { "\r\n" } else { "content-length: 2\r\n\r\nok" };
            let response = format!("HTTP/1.1 {}\r\n{rest}", status(log.get().len(), &head));
            log.update(|log| log.push(std::mem::take(&mut head)));
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    }
}

/// An HTTP server that records request heads. After a CONNECT it also acts as the tunnel's destination.
pub(crate) struct Server {
    pub(crate) url: String,
    requests: publish::Receiver<Vec<String>>,
}

impl Server {
    pub(crate) async fn start(status: Status) -> Self {
        Self::listen(None, status).await
    }

    /// The subject of a client's certificate appears in its requests as the header `subject`.
    pub(crate) async fn with_tls(acceptor: TlsAcceptor, status: Status) -> Self {
        Self::listen(Some(acceptor), status).await
    }

    async fn listen(tls: Option<TlsAcceptor>, status: Status) -> Self {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let (log, requests) = publish::channel(Vec::new());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let log = log.clone();
                let tls = tls.clone();
                tokio::spawn(async move {
                    let Some(tls) = tls else { return serve(stream, None, status, log).await };
                    let Ok(stream) = tls.accept(stream).await else { return };
                    let subject = client_subject(stream.get_ref().1);
                    serve(stream, subject, status, log).await;
                });
            }
        });
        Self { url, requests }
    }

    pub(crate) fn requests(&self) -> Vec<String> {
        self.requests.get().to_vec()
    }

    pub(crate) fn endpoint(&self) -> Endpoint {
        Endpoint { name: self.url.clone(), client: anonymous(&self.url, Vec::new()), is_on_other_node: false }
    }

    pub(crate) fn headers(&self, name: &str) -> Vec<String> {
        let heads = self.requests().concat();
        let headers = heads.lines().filter_map(|line| line.split_once(": "));
        headers.filter(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.to_owned()).collect()
    }
}

/// A client without a server. `respond` gets the path of each request, and returns the status and the body.
pub(in crate::kube) fn scripted_client(mut respond: impl FnMut(&str) -> (u16, String) + Send + 'static) -> Client {
    let service = tower::service_fn(move |request: Request<Body>| {
        let (code, body) = respond(request.uri().path());
        std::future::ready(Response::builder().status(code).body(Body::from(body.into_bytes())))
    });
    Client::new(service, "default")
}

fn anonymous(url: &str, vips: Vec<IpAddr>) -> Client {
    let options = ClientOptions::new(BaseUrl::server(url, "http").unwrap(), Trust::Insecure);
    api_client(options, "default", publish::constant(vips)).unwrap()
}

pub(in crate::kube) fn kubeconfig(dir: &Dir, cluster: &str, user: &str) -> PathBuf {
    dir.file(&format!("clusters: [{{cluster: {{server: {cluster}}}}}]\nusers: [{{user: {{{user}}}}}]"))
}

fn client(dir: &Dir, cluster: &str, user: &str) -> Client {
    let options = credentials::load(&kubeconfig(dir, cluster, user)).unwrap().options;
    api_client(options, "default", publish::constant(Vec::new())).unwrap()
}

pub(in crate::kube) async fn get(client: &Client) -> kube::Result<String> {
    client.request_text(Request::get("/version").body(Vec::new()).unwrap()).await
}

#[tokio::test]
async fn a_name_that_resolves_to_a_vip_is_not_called() {
    let server = Server::start(|_, _| "200 OK").await;
    let vips = ["127.0.0.1", "::1"].map(|text| text.parse().unwrap()).into();
    let client = anonymous(&server.url.replace("127.0.0.1", "localhost"), vips);
    assert!(error_chain(&get(&client).await.unwrap_err()).contains("localhost resolves to the virtual IP"));
}

#[tokio::test]
async fn requests_carry_the_path_prefix_user_agent_and_impersonation() {
    let dir = Dir::new("headers");
    let server = Server::start(|_, _| "200 OK").await;
    let user = "as: vip, as-groups: [a, b], as-user-extra: {a/b: [c]}";
    get(&client(&dir, &format!("{}/k8s/", server.url), user)).await.unwrap();
    assert_eq!(server.requests()[0].lines().next(), Some("GET /k8s/version HTTP/1.1"));
    let names = ["user-agent", "impersonate-user", "impersonate-group", "impersonate-extra-a%2fb"];
    assert_eq!(
        names.map(|name| server.headers(name).join(",")),
        [concat!("vipcast/", env!("CARGO_PKG_VERSION")), "vip", "a,b", "c"]
    );
}

fn revokes_the_old_token(count: usize, head: &str) -> &'static str {
    if count == 0 || head.contains("Bearer new") { "200 OK" } else { "401 Unauthorized" }
}

#[tokio::test]
async fn the_first_401_reloads_the_token_and_repeats_the_request() {
    for user in ["tokenFile: token", "token: old"] {
        let dir = Dir::new("rotation");
        let server = Server::start(revokes_the_old_token).await;
        fs::write(dir.0.join("token"), "old").unwrap();
        let client = client(&dir, &server.url, user);
        get(&client).await.unwrap();
        // An unchanged token is not sent twice.
        get(&client).await.unwrap_err();
        fs::write(dir.0.join("token"), "new\n").unwrap();
        kubeconfig(&dir, &server.url, &user.replace("old", "new"));
        get(&client).await.unwrap();
        get(&client).await.unwrap();
        assert_eq!(
            server.headers("authorization"),
            ["old", "old", "old", "new", "new"].map(|token| format!("Bearer {token}"))
        );
    }
}

#[tokio::test]
async fn the_token_of_another_cluster_is_not_sent() {
    let dir = Dir::new("moved");
    let server = Server::start(|_, _| "401 Unauthorized").await;
    let client = client(&dir, &server.url, "token: old");
    kubeconfig(&dir, &format!("{}/other", server.url), "token: new");
    get(&client).await.unwrap_err();
    assert_eq!(server.headers("authorization"), ["Bearer old"]);
}

#[tokio::test]
async fn an_exec_plugin_runs_once_for_many_requests() {
    let dir = Dir::new("exec");
    let server = Server::start(|_, _| "200 OK").await;
    let script = r#"echo run >> "$LOG"; echo "{\"status\": {\"token\": \"issued\"}}""#;
    let log = dir.0.join("log");
    let user = format!("exec: {{command: sh, args: [-c, '{script}'], env: [{{name: LOG, value: {log:?}}}]}}");
    let client = client(&dir, &server.url, &user);
    tokio::try_join!(get(&client), get(&client)).unwrap();
    assert_eq!(server.headers("authorization"), ["Bearer issued"; 2]);
    assert_eq!(fs::read_to_string(log).unwrap(), "run\n");
}

#[tokio::test]
async fn proxy_url_opens_a_tunnel() {
    let dir = Dir::new("proxy");
    let proxy = Server::start(|_, _| "200 OK").await;
    let cluster = format!("{}, proxy-url: '{}'", proxy.url, proxy.url.replace("//", "//u:p%40@"));
    get(&client(&dir, &cluster, "")).await.unwrap();
    assert!(proxy.requests()[0].starts_with(&proxy.url.replace("http://", "CONNECT ")));
    assert_eq!(proxy.headers("proxy-authorization"), ["Basic dTpwQA=="]);
}

/// The result of one write, and the request lines that the server received.
async fn write_to(status: Status) -> (Result<String, CallError>, Vec<String>) {
    let server = Server::start(status).await;
    let request = Request::put("/lease").body(Vec::new()).unwrap();
    let result = server.endpoint().client.request_text(request).await.map_err(call_error);
    let lines = server.requests().iter().map(|head| head.split(" HTTP/").next().unwrap().to_owned()).collect();
    (result, lines)
}

#[tokio::test]
async fn a_rejection_by_a_starting_server_is_a_server_failure() {
    let failed = |status| {
        let message = format!("the API server is not ready and may be starting (it returned {status})").into();
        Err(CallError::Unavailable(ServerFailure { fault: Fault::Starting, message }))
    };
    let requests = ["PUT /lease", "GET /readyz"].map(str::to_owned).to_vec();
    assert_eq!(write_to(|_, _| "403 Forbidden").await, (failed("403 Forbidden"), requests.clone()));
    assert_eq!(write_to(|_, _| "401 Unauthorized").await, (failed("401 Unauthorized"), requests));
}

#[tokio::test]
async fn a_request_succeeds_if_the_startup_ends_just_after_the_rejection() {
    let (result, requests) = write_to(|count, _| if count == 0 { "403 Forbidden" } else { "200 OK" }).await;
    assert_eq!(result, Ok("ok".to_owned()));
    assert_eq!(requests, ["PUT /lease", "GET /readyz", "PUT /lease"]);
}

#[tokio::test]
async fn a_rejection_by_a_ready_server_counts_at_once() {
    let (result, _) = write_to(|_, head| if head.contains(READYZ) { "200 OK" } else { "403 Forbidden" }).await;
    assert!(matches!(result, Err(CallError::Forbidden(_))), "{result:?}");

    // The credentials are rejected on every path.
    let server = Server::start(|_, head| if head.contains("Bearer") { "401 Unauthorized" } else { "200 OK" }).await;
    let dir = Dir::new("expired");
    let request = Request::get("/lease").body(Vec::new()).unwrap();
    let error = call_error(client(&dir, &server.url, "token: old").request_text(request).await.unwrap_err());
    assert!(matches!(error, CallError::Unavailable(ServerFailure { fault: Fault::Account, .. })), "{error:?}");
}

#[tokio::test]
async fn a_refused_connection_means_that_the_server_is_down() {
    let (_reservation, address) = closed_port();
    let client = anonymous(&format!("http://{address}"), Vec::new());
    let request = Request::get("/version").body(Vec::new()).unwrap();
    let error = call_error(client.request_text(request).await.unwrap_err());
    assert!(matches!(error, CallError::Unavailable(ServerFailure { fault: Fault::Unreachable, .. })), "{error:?}");
}

#[tokio::test]
async fn a_lease_call_leaves_a_load_balancers_failed_backend_for_good() {
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let name = format!("http://{}", listener.local_addr().unwrap());
    let backends = [Server::start(|_, _| "500 X").await, Server::start(|_, _| "200 OK").await];
    let addresses = backends.each_ref().map(|backend| backend.url.replace("http://", ""));
    // Only the first connection leads to the failed backend.
    tokio::spawn(async move {
        let mut address = &addresses[0];
        while let Ok((mut near, _)) = listener.accept().await {
            let mut far = tokio::net::TcpStream::connect(address.as_str()).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
            address = &addresses[1];
        }
    });

    let endpoint = Endpoint { client: anonymous(&name, Vec::new()), name, is_on_other_node: false };
    let mut route = Endpoints::fixed(vec![endpoint]).route_in_class("test", crate::kube::policy::Class::Lease);
    for _ in 0..3 {
        route.call(Duration::from_secs(60), |client| async move { get(&client).await }).await.unwrap();
    }
    assert_eq!(backends.map(|backend| backend.requests().len()), [1, 3]);
}

#[tokio::test]
async fn retry_after_counts_only_with_an_overload_and_up_to_five_minutes() {
    let throttled = |seconds| Some(Fault::Throttled(Duration::from_secs(seconds)));
    let cases: [(Status, _); 5] = [
        (|_, _| "429 X\r\nRetry-After: 7", throttled(7)),
        (|_, _| "503 X\r\nRetry-After: 7", throttled(7)),
        (|_, _| "429 X\r\nRetry-After: 99999999999", throttled(300)),
        (|_, _| "503 X", Some(Fault::Other)),
        (|_, _| "200 OK\r\nRetry-After: 7", None),
    ];
    for (status, expected) in cases {
        let fault = match write_to(status).await.0 {
            Ok(_) => None,
            Err(CallError::Unavailable(failure)) => Some(failure.fault),
            Err(error) => panic!("{error:?}"),
        };
        assert_eq!(fault, expected, "{}", status(0, ""));
    }
}
