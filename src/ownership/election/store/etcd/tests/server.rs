//! An etcd in memory, over real gRPC: ranges, transactions, watches, and leases that expire when the test says so.

use std::collections::BTreeMap;
use std::convert::Infallible;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::either::Either;
use tonic::Status;
use tonic::body::Body;
use tonic::server::Grpc;
use tonic_prost::ProstCodec;

use crate::election::store::etcd::proto::*;
use vipcast_integrations::http::tls::testing::client_subject;
use vipcast_runtime::publish;

#[derive(Clone, Default)]
pub(super) struct State {
    revision: i64,
    keys: BTreeMap<Vec<u8>, KeyValue>,
    /// Every write so far.
    history: Vec<KeyValue>,
    /// The TTL that is left of each lease, and the one that was granted.
    pub(super) leases: BTreeMap<i64, (i64, i64)>,
    /// The prefix that clients may not write.
    pub(super) read_only: Option<&'static str>,
    after_next_read: Option<fn(&mut State)>,
    /// For each connection, the subject of the client's certificate, or an empty string.
    clients: Vec<String>,
}

fn contains(start: &[u8], end: &[u8], key: &[u8]) -> bool {
    if end.is_empty() { key == start } else { (start..end).contains(&key) }
}

impl State {
    pub(super) fn get(&self, key: &str) -> Option<&KeyValue> {
        self.keys.get(key.as_bytes())
    }

    /// Writes a key in a revision of its own.
    pub(super) fn put(&mut self, key: &str, value: &str, lease: i64) {
        self.revision += 1;
        self.write(PutRequest { key: key.into(), value: value.into(), lease });
    }

    /// Ends a lease, and with it its keys.
    pub(super) fn expire(&mut self, lease: i64) {
        self.revision += 1;
        self.leases.remove(&lease);
        self.keys.retain(|_, stored| stored.lease != lease);
    }

    fn write(&mut self, PutRequest { key, value, lease }: PutRequest) {
        let create_revision = self.keys.get(&key).map_or(self.revision, |stored| stored.create_revision);
        let stored = KeyValue { key: key.clone(), create_revision, mod_revision: self.revision, value, lease };
        self.history.push(stored.clone());
        self.keys.insert(key, stored);
    }

    fn between(&self, start: &[u8], end: &[u8]) -> Vec<KeyValue> {
        self.keys.values().filter(|stored| contains(start, end, &stored.key)).cloned().collect()
    }

    fn read(&self, request: &RangeRequest) -> RangeResponse {
        let header = ResponseHeader { revision: self.revision };
        RangeResponse { header, kvs: self.between(&request.key, &request.range_end) }
    }

    fn finish_read(&mut self) {
        if let Some(edit) = self.after_next_read.take() {
            edit(self);
        }
    }

    /// The numbers are those of etcd's `rpc.proto`. A missing key has zero in every field.
    fn holds(&self, compare: &Compare) -> bool {
        let mut keys = self.between(&compare.key, &compare.range_end);
        if keys.is_empty() {
            keys.push(KeyValue::default());
        }
        keys.iter().all(|stored| match (compare.target, compare.result) {
            (1, 2) => Some(stored.create_revision) < compare.create_revision,
            (2, 0) => Some(stored.mod_revision) == compare.mod_revision,
            (4, 0) => Some(stored.lease) == compare.lease,
            _ => panic!("unexpected: {compare:?}"),
        })
    }

    fn txn(&mut self, request: TxnRequest) -> Result<TxnResponse, Status> {
        // Both branches are authorized.
        let mut puts = request.success.iter().chain(&request.failure).filter_map(|op| op.request_put.as_ref());
        if self.read_only.is_some_and(|prefix| puts.any(|put| put.key.starts_with(prefix.as_bytes()))) {
            return Err(Status::permission_denied("etcdserver: permission denied"));
        }

        let succeeded = request.compare.iter().all(|compare| self.holds(compare));
        let operations = if succeeded { request.success } else { request.failure };
        if operations.iter().any(|operation| operation.request_range.is_none()) {
            self.revision += 1;
        }
        let mut responses = Vec::new();
        for operation in operations {
            if let Some(put) = operation.request_put {
                assert!(put.lease == 0 || self.leases.contains_key(&put.lease), "the lease was not granted");
                self.write(put);
            }
            if let Some(delete) = operation.request_delete_range {
                self.keys.remove(&delete.key);
            }
            responses.push(ResponseOp { response_range: operation.request_range.map(|range| self.read(&range)) });
        }

        let header = ResponseHeader { revision: self.revision };
        if responses.iter().any(|response| response.response_range.is_some()) {
            self.finish_read();
        }
        Ok(TxnResponse { header, succeeded, responses })
    }

    fn range(&mut self, request: RangeRequest) -> Result<RangeResponse, Status> {
        let response = self.read(&request);
        self.finish_read();
        Ok(response)
    }

    fn grant(&mut self, LeaseGrantRequest { ttl, id }: LeaseGrantRequest) -> Result<(), Status> {
        match self.leases.insert(id, (ttl, ttl)) {
            None => Ok(()),
            Some(_) => Err(Status::failed_precondition("etcdserver: lease already exists")),
        }
    }

    fn keep_alive(&mut self, request: LeaseKeepAliveRequest) -> Result<LeaseKeepAliveResponse, Status> {
        let Some((left, granted)) = self.leases.get_mut(&request.id) else { return Ok(Default::default()) };
        *left = *granted;
        Ok(LeaseKeepAliveResponse { ttl: *granted })
    }
}

#[derive(Clone)]
pub(super) struct Server {
    pub(super) url: String,
    state: publish::Sender<State>,
}

impl Server {
    pub(super) async fn start(tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let server = Self { url, state: publish::Sender::new(State { revision: 1, ..State::default() }) };
        let handle = server.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(server.clone().serve(stream, tls.clone()));
            }
        });
        handle
    }

    pub(super) fn state(&self) -> State {
        State::clone(&self.state.get())
    }

    pub(super) fn clients(&self) -> Vec<String> {
        self.state().clients
    }

    pub(super) fn edit<T>(&self, edit: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state();
        let result = edit(&mut state);
        self.state.send(state);
        result
    }

    /// Acts as another client between a read and the request that follows it.
    pub(super) fn after_next_read(&self, edit: fn(&mut State)) {
        self.edit(|state| state.after_next_read = Some(edit));
    }

    async fn serve(self, stream: TcpStream, tls: Option<TlsAcceptor>) {
        stream.set_nodelay(true).unwrap();
        let (stream, subject) = match tls {
            None => (Either::Left(stream), None),
            Some(tls) => {
                let Ok(stream) = tls.accept(stream).await else { return };
                let subject = client_subject(stream.get_ref().1);
                (Either::Right(stream), subject)
            }
        };
        self.edit(|state| state.clients.push(subject.unwrap_or_default()));
        let service = hyper::service::service_fn(move |request| self.clone().respond(request));
        let _ = http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await;
    }

    async fn respond(self, request: http::Request<Incoming>) -> Result<http::Response<Body>, Infallible> {
        // Without this header, a member that has no Raft leader would stall the request.
        assert_eq!(request.headers()["hasleader"], "true");
        Ok(match request.uri().path() {
            "/etcdserverpb.KV/Range" => self.unary(request, State::range).await,
            "/etcdserverpb.KV/Txn" => self.unary(request, State::txn).await,
            "/etcdserverpb.Lease/LeaseGrant" => self.unary(request, State::grant).await,
            "/etcdserverpb.Lease/LeaseKeepAlive" => self.unary(request, State::keep_alive).await,
            "/etcdserverpb.Watch/Watch" => streaming(request, move |message| Ok(self.watch(message))).await,
            path => panic!("unexpected: {path}"),
        })
    }

    async fn unary<M: Message + Default + 'static, R: Message + 'static>(
        self,
        request: http::Request<Incoming>,
        method: fn(&mut State, M) -> Result<R, Status>,
    ) -> http::Response<Body> {
        let respond = move |message| Ok(stream::iter([Ok(self.edit(|state| method(state, message))?)]).boxed());
        streaming(request, respond).await
    }

    /// Reports writes, but no deletions.
    fn watch(&self, WatchRequest { create_request }: WatchRequest) -> Responses<WatchResponse> {
        let WatchCreateRequest { key, range_end, start_revision, .. } = create_request;
        let writes = stream::unfold((self.state.subscribe(), 0), async |(mut states, index)| {
            let state = states.wait_for(|state| state.history.len() > index).await.ok()?;
            Some((state.history[index].clone(), (states, index + 1)))
        });
        let responses = writes.map(move |kv| {
            let is_selected = kv.mod_revision >= start_revision && contains(&key, &range_end, &kv.key);
            let events = Vec::from_iter(is_selected.then(|| Event { kv, ..Event::default() }));
            Ok(WatchResponse { events, ..WatchResponse::default() })
        });
        responses.boxed()
    }
}

type Responses<R> = BoxStream<'static, Result<R, Status>>;

/// Decodes the one message of a request, and encodes the responses.
async fn streaming<M: Message + Default + 'static, R: Message + 'static>(
    request: http::Request<Incoming>,
    respond: impl Fn(M) -> Result<Responses<R>, Status> + Send,
) -> http::Response<Body> {
    let service = tower::service_fn(move |request: tonic::Request<M>| {
        std::future::ready(respond(request.into_inner()).map(tonic::Response::new))
    });
    Grpc::new(ProstCodec::<R, M>::default()).server_streaming(service, request).await
}
