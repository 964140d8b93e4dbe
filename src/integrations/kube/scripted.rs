//! An API server without a socket, for tests of any resource. A closure chooses the responses.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::convert::Infallible;
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame};
use kube::client::Body;
use serde_json::{Value, json};

use super::startup::READYZ;
use super::{Endpoint, Endpoints};
use vipcast_runtime::publish;

#[derive(Clone, Debug, PartialEq)]
pub struct Received {
    /// The path and the decoded query.
    pub uri: String,
    /// Null without a body.
    pub body: Value,
}

impl Received {
    pub fn is_watch(&self) -> bool {
        self.uri.contains("watch=true")
    }
}

/// A server that is always ready.
pub struct ScriptedApi {
    pub endpoints: Endpoints,
    /// All requests but those for `/readyz`.
    pub requests: publish::Receiver<Vec<Received>>,
}

impl ScriptedApi {
    /// `respond` returns the status and the body. The body of a watch is an array of events, after which it stays open.
    pub fn new(respond: impl Fn(&Received) -> (u16, Value) + Send + Sync + 'static) -> Self {
        let (log, requests) = publish::channel(Vec::new());
        let respond = Arc::new(respond);
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let respond = respond.clone();
            let log = log.clone();
            async move {
                let uri = crate::http::percent_decode(&request.uri().to_string());
                let body = request.into_body().collect_bytes().await.unwrap();
                let received = Received { uri, body: serde_json::from_slice(&body).unwrap_or_default() };
                let (status, body) = if received.uri == READYZ { (200, json!("ok")) } else { respond(&received) };
                if received.uri != READYZ {
                    log.update(|log| log.push(received));
                }
                let (documents, rest) = match body {
                    Value::Array(events) => (events, stream::pending().boxed()),
                    document => (vec![document], stream::empty().boxed()),
                };
                let frames = stream::iter(documents).chain(rest);
                let frames = frames.map(|line| Ok::<_, Infallible>(Frame::data(Bytes::from(format!("{line}\n")))));
                http::Response::builder().status(status).body(StreamBody::new(frames))
            }
        });
        let client = kube::Client::new(service, "default");
        let endpoint = Endpoint { name: "scripted".to_owned(), client, is_on_other_node: false };
        Self { endpoints: Endpoints::fixed(vec![endpoint]), requests }
    }

    /// A server on which every list has these items, and nothing changes.
    pub fn listing(items: Value) -> Self {
        Self::new(move |request| unchanging(request, &items))
    }
}

/// The response to a list or watch of objects that never change.
pub fn unchanging(request: &Received, items: &Value) -> (u16, Value) {
    let list = json!({"metadata": {"resourceVersion": "1"}, "items": items});
    (200, if request.is_watch() { json!([]) } else { list })
}

pub fn failure(code: u16) -> (u16, Value) {
    (code, json!({"kind": "Status", "status": "Failure", "code": code}))
}
