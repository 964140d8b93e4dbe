//! An API server for all resources, with watches. It keeps them in a server for Leases, and tells them apart by a
//! label.

use std::collections::{BTreeMap, BTreeSet};

use futures::FutureExt as _;
use kube::client::Body;
use serde_json::{Value, json};

use crate::ipam::tests::failure;
use vipcast_integrations::kube::mock::{Etcd, ServerMode};
use vipcast_integrations::kube::{Endpoint, Endpoints};
use vipcast_runtime::publish;

/// The only collection that an [`Etcd`] serves.
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Forbidden,
    /// Requests wait until the fault ends.
    Delayed,
}

/// One account's view of the objects. Their names must be unique across resources and namespaces.
#[derive(Clone)]
pub(crate) struct Cluster {
    store: Etcd,
    server: kube::Client,
    /// By resource.
    pub(crate) faults: publish::Sender<BTreeMap<&'static str, Fault>>,
    /// The path and the selector of each watch so far.
    pub(crate) watches: publish::Sender<BTreeSet<String>>,
}

impl Cluster {
    /// A cluster with the Nodes n1 at 10.0.0.11 and n2 at 10.0.0.12.
    pub(crate) async fn new() -> Self {
        let store = Etcd::empty();
        let server = store.serve(publish::constant(ServerMode::Serves)).await.client;
        let cluster = Self { store, server, faults: publish::Sender::default(), watches: publish::Sender::default() };
        for (name, address) in [("n1", "10.0.0.11"), ("n2", "10.0.0.12")] {
            let metadata = json!({"name": name, "uid": format!("uid-{name}")});
            let status = json!({"addresses": [{"type": "InternalIP", "address": address}]});
            cluster.put("nodes", json!({"metadata": metadata, "status": status}));
        }
        cluster
    }

    /// The same objects, for an account that has a fault with these resources.
    pub(crate) fn with_fault(&self, fault: Fault, resources: &[&'static str]) -> Self {
        let faults = publish::Sender::new(resources.iter().map(|resource| (*resource, fault)).collect());
        Self { faults, watches: publish::Sender::default(), ..self.clone() }
    }

    pub(crate) fn put(&self, resource: &str, mut object: Value) {
        object["metadata"]["labels"]["resource"] = json!(resource);
        self.store.put(object);
    }

    /// Null if the object does not exist.
    pub(crate) fn get(&self, name: &str) -> Value {
        self.store.until(name, |_| true).now_or_never().unwrap_or_default()
    }

    pub(crate) fn edit(&self, name: &str, edit: impl FnOnce(&mut Value)) {
        let mut object = self.get(name);
        edit(&mut object);
        self.store.put(object);
    }

    pub(crate) fn delete(&self, name: &str) {
        self.store.delete_named(name);
    }

    pub(crate) fn client(&self) -> kube::Client {
        let cluster = self.clone();
        kube::Client::new(tower::service_fn(move |request| cluster.clone().forward(request)), "a")
    }

    /// One server, which claims to be at 10.0.0.6.
    pub(crate) fn endpoints(&self) -> Endpoints {
        let client = self.client();
        Endpoints::fixed(vec![Endpoint { name: "https://10.0.0.6:6443".to_owned(), client, is_on_other_node: true }])
    }

    async fn forward(self, mut request: http::Request<Body>) -> kube::Result<http::Response<Body>> {
        let uri = request.uri().clone();
        let (resource, name) = resource_and_name(uri.path());
        let of_resource = format!("labelSelector=resource%3D{resource}");
        let mut parameters: Vec<&str> = uri.query().unwrap_or_default().split('&').collect();
        if parameters.contains(&"watch=true") {
            let selector = parameters.iter().find(|parameter| parameter.contains("Selector="));
            let watch = format!("{} {}", uri.path(), selector.unwrap_or(&"all"));
            self.watches.update(|watches| _ = watches.insert(watch));
        }

        let mut faults = self.faults.subscribe();
        let faults = faults.wait_for(|faults| faults.get(resource) != Some(&Fault::Delayed)).await.unwrap();
        if faults.contains_key(resource) {
            let (code, status) = failure(403);
            let body = Body::from(status.to_string().into_bytes());
            return Ok(http::Response::builder().status(code).body(body).unwrap());
        }

        // The server knows no negation in a selector.
        parameters.retain(|parameter| !parameter.contains("%21"));
        // The first selector applies, so one that the client has sent takes precedence.
        parameters.push(&of_resource);
        let name = name.map(|name| format!("/{name}")).unwrap_or_default();
        *request.uri_mut() = format!("{LEASES}{name}?{}", parameters.join("&")).parse().unwrap();
        self.server.send(request).await
    }
}

/// Splits a path. A subresource counts as its object.
fn resource_and_name(path: &str) -> (&str, Option<&str>) {
    let prefix_length = if path.starts_with("/apis/") { 4 } else { 3 };
    let segments: Vec<&str> = path.split('/').skip(prefix_length).collect();
    match segments.as_slice() {
        ["namespaces", _, resource, rest @ ..] | [resource, rest @ ..] => (*resource, rest.first().copied()),
        [] => panic!("{path} names no resource"),
    }
}
