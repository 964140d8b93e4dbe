//! Stand-ins for the tests of the daemon and the subcommands: a directory, a control socket and an API server.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;

use kube::client::Body;
use serde_json::{Value, json};

use super::control::protocol::{Request, Response};
use super::status::document::{NodeStatus, Peer, VERSION};
use vipcast_integrations::kube::Endpoint;
use vipcast_runtime::publish;

/// A temporary directory.
pub(crate) struct Dir(pub(crate) PathBuf);

impl Dir {
    pub(crate) fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("vipcast-test-{name}-{}", std::process::id()));
        fs::create_dir(&path).unwrap();
        Self(path)
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// The status of the node `n1` in this health state.
pub(crate) fn status(state: &str) -> NodeStatus {
    let mut status = NodeStatus { version: VERSION, node: "n1".to_owned(), ..NodeStatus::default() };
    status.health.state = state.to_owned();
    status
}

/// A session in this state.
pub(crate) fn peer(name: &str, state: &str) -> Peer {
    let example = super::status::document::tests::example().peers.remove(0);
    Peer { peer: name.to_owned(), state: state.to_owned(), local: None, ..example }
}

/// Listens on a new control socket, and passes the first `count` requests to `answer`.
pub(crate) fn serve(
    dir: &Dir,
    name: &str,
    count: usize,
    mut answer: impl FnMut(serde_json::Result<Request>, &mut UnixStream) + Send + 'static,
) -> PathBuf {
    let socket = dir.0.join(name);
    let listener = UnixListener::bind(&socket).unwrap();
    thread::spawn(move || {
        for mut stream in listener.incoming().take(count).map(Result::unwrap) {
            let line = BufReader::new(&stream).lines().next().unwrap().unwrap();
            answer(serde_json::from_str(&line), &mut stream);
        }
    });
    socket
}

pub(crate) fn respond(stream: &mut UnixStream, response: &Response) {
    stream.write_all(&serde_json::to_vec(response).unwrap()).unwrap();
}

/// A control socket that answers with each of the `statuses` in turn, and then repeats the last one.
pub(crate) fn serve_statuses(dir: &Dir, name: &str, mut statuses: Vec<NodeStatus>) -> PathBuf {
    serve(dir, name, usize::MAX, move |_, stream| {
        let status = if statuses.len() > 1 { statuses.remove(0) } else { statuses[0].clone() };
        respond(stream, &Response::Status(Box::new(status)));
    })
}

#[derive(Clone, Debug)]
pub(crate) struct ApiRequest {
    /// The method and the target, such as `GET /readyz`.
    pub(crate) line: String,
    /// `null` without a body.
    pub(crate) body: Value,
}

/// An API server without a socket, and the requests that it has received. `answer` returns a code and a body.
pub(crate) fn api_server(
    answer: impl Fn(&ApiRequest) -> (u16, Value) + Send + Sync + 'static,
) -> (Endpoint, publish::Receiver<Vec<ApiRequest>>) {
    let answer = Arc::new(answer);
    let (log, requests) = publish::channel(Vec::new());
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let answer = answer.clone();
        let log = log.clone();
        async move {
            let line = format!("{} {}", request.method(), request.uri());
            let bytes = request.into_body().collect_bytes().await.unwrap();
            let request = ApiRequest { line, body: serde_json::from_slice(&bytes).unwrap_or_default() };
            let (code, body) = answer(&request);
            log.update_if(|requests| {
                requests.push(request);
                true
            });
            http::Response::builder().status(code).body(Body::from(body.to_string().into_bytes()))
        }
    });
    let client = kube::Client::new(service, "default");
    (Endpoint { name: "api".to_owned(), client, is_on_other_node: false }, requests)
}

/// The response of an API server that rejects a request.
pub(crate) fn api_failure(code: u16, reason: &str) -> (u16, Value) {
    (code, json!({"status": "Failure", "code": code, "reason": reason, "message": reason}))
}
