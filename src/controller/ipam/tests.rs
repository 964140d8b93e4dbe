//! The allocator and the DHCP client against an API server in memory, whose watch and faults the test controls.

mod allocation;
mod dhcp;
mod pool_watch;
mod recording;
mod usage;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use kube::client::Body;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::pools::Pools;
use crate::pools::config_map::Pool;
use crate::reconcile::tests::{self as reconcile, host};
use crate::reconcile::{DesiredServices, HostState, ServiceCache};
use crate::request::watched::WatchedService;
use crate::writer::ServiceWriter;
use vipcast_base::time::Until;
use vipcast_base::vip::{Facts, Grant, Interface, Leftovers, Nodes, ObjectName, Preference, Tenure};
use vipcast_host::namespace::{expect, expect_idle};
use vipcast_integrations::kube::events::Notice;
use vipcast_integrations::kube::{Endpoint, Endpoints};
use vipcast_runtime::captured_log::CapturedLog;
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;
use vipcast_settings::{Election, PoolName, ServicesConfig};

/// The addresses of the cluster's Nodes.
const NODES: [&str; 2] = ["10.0.0.201", "10.0.0.202"];

/// A request for one Service, or for the list of all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request<'a> {
    List,
    Read(&'a str),
    /// The Service or its status is replaced.
    Write(&'a str),
}

pub(crate) enum Response {
    Normal,
    Failure(u16),
    /// The request takes effect, but is not answered.
    Lost,
}

/// Decides how a request is answered, and may change the stored Services first.
type Faults = Box<dyn FnMut(Request<'_>, &mut Services) -> Response + Send>;
/// By name.
pub(crate) type Services = BTreeMap<String, Value>;

/// Each change of a Service gives it a new `resourceVersion`.
#[derive(Clone)]
pub(crate) struct Api {
    services: publish::Sender<Services>,
    /// The Lease of the allocator.
    lease: publish::Sender<Value>,
    faults: Arc<Mutex<Faults>>,
}

pub(crate) fn failure(code: u16) -> (u16, Value) {
    let reason = if code == 404 { "NotFound" } else { "Test" };
    (code, json!({"kind": "Status", "status": "Failure", "code": code, "reason": reason, "message": "refused"}))
}

/// A Service in the namespace `a` with TCP port 80, created at this second.
pub(crate) fn load_balancer(name: &str, second: u8, annotations: &Value) -> Value {
    let created = format!("2026-01-01T00:00:{second:02}Z");
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {
            "name": name, "namespace": "a", "uid": name, "creationTimestamp": created, "annotations": annotations,
        },
        "spec": {"type": "LoadBalancer", "ipFamilies": ["IPv4"], "ports": [{"protocol": "TCP", "port": 80}]},
        "status": {},
    })
}

/// A server that answers by the method, the URI and the body of a request, or else never.
pub(crate) fn server(
    respond: impl Fn(&str, &http::Uri, Value) -> Option<(u16, Value)> + Clone + Send + 'static,
) -> Endpoints {
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let respond = respond.clone();
        async move {
            let (head, body) = request.into_parts();
            let body = serde_json::from_slice(&body.collect_bytes().await.unwrap()).unwrap_or_default();
            let response = respond(head.method.as_str(), &head.uri, body);
            let Some((code, body)) = response else { return std::future::pending().await };
            let body = Body::from(body.to_string().into_bytes());
            Ok::<_, Infallible>(http::Response::builder().status(code).body(body).unwrap())
        }
    });
    Endpoints::fixed(vec![Endpoint {
        name: "test".to_owned(),
        client: kube::Client::new(service, "a"),
        is_on_other_node: false,
    }])
}

impl Api {
    pub(crate) fn new() -> Self {
        Self {
            services: publish::Sender::default(),
            lease: publish::Sender::new(json!({"metadata": {}, "spec": {"leaseTransitions": 0}})),
            faults: Arc::new(Mutex::new(Box::new(|_, _| Response::Normal))),
        }
    }

    pub(crate) fn set_faults(&self, faults: impl FnMut(Request<'_>, &mut Services) -> Response + Send + 'static) {
        *self.faults.lock().unwrap() = Box::new(faults);
    }

    pub(crate) fn endpoints(&self) -> Endpoints {
        let api = self.clone();
        server(move |method, uri, body| api.respond(method, uri.path(), body))
    }

    fn respond(&self, method: &str, path: &str, sent: Value) -> Option<(u16, Value)> {
        if path.contains("/leases/") {
            return Some((200, Value::clone(&self.lease.get())));
        }
        let name = path.split("/services/").nth(1).map(|rest| rest.trim_end_matches("/status"));
        let request = match (method, name) {
            ("GET", None) => Request::List,
            ("GET", Some(name)) => Request::Read(name),
            ("PUT", Some(name)) => Request::Write(name),
            _ => panic!("unexpected request: {method} {path}"),
        };
        let fault = self.change(|services| self.faults.lock().unwrap()(request, services));
        let services = self.services.get();
        let response = match (&fault, request) {
            (Response::Failure(code), _) => failure(*code),
            (_, Request::List) => (200, json!({"metadata": {}, "items": Vec::from_iter(services.values())})),
            (_, Request::Read(name)) => services.get(name).map_or(failure(404), |service| (200, service.clone())),
            (_, Request::Write(name)) => {
                self.replace(name, if path.ends_with("/status") { "status" } else { "spec" }, &sent)
            }
        };
        if matches!(fault, Response::Lost) { None } else { Some(response) }
    }

    /// Replaces the metadata and one other `part`. As in Kubernetes, a write without a version is unconditional.
    fn replace(&self, name: &str, part: &str, sent: &Value) -> (u16, Value) {
        let stored_version = self.service(name)["metadata"]["resourceVersion"].take();
        let sent_version = &sent["metadata"]["resourceVersion"];
        if !sent_version.is_null() && *sent_version != stored_version {
            return failure(409);
        }

        self.edit(name, |stored| {
            stored["metadata"] = sent["metadata"].clone();
            stored[part] = sent[part].clone();
        });
        (200, self.service(name))
    }

    fn change<T>(&self, change: impl FnOnce(&mut Services) -> T) -> T {
        let before = self.services.get();
        let mut services = Services::clone(&before);
        let result = change(&mut services);

        for (name, service) in &mut services {
            let earlier = before.get(name).unwrap_or(&Value::Null);
            if service != earlier {
                let version: u64 = earlier["metadata"]["resourceVersion"].as_str().unwrap_or("0").parse().unwrap();
                service["metadata"]["resourceVersion"] = json!((version + 1).to_string());
            }
        }
        self.services.send(services);
        result
    }

    /// Lets another client edit a Service just before each write to it.
    pub(crate) fn edit_before_writes(&self, edit: fn(&mut Value)) {
        self.set_faults(move |request, services| {
            if let Request::Write(name) = request {
                edit(services.get_mut(name).unwrap());
            }
            Response::Normal
        });
    }

    /// Creates a Service of type LoadBalancer. The lowest `second` is the oldest.
    pub(crate) fn create(&self, name: &str, second: u8, annotations: &Value) {
        let service = load_balancer(name, second, annotations);
        self.change(|services| services.insert(name.to_owned(), service));
    }

    pub(crate) fn edit(&self, name: &str, edit: impl FnOnce(&mut Value)) {
        self.change(|services| edit(services.get_mut(name).unwrap()));
    }

    pub(crate) fn service(&self, name: &str) -> Value {
        self.services.get()[name].clone()
    }

    fn annotation(&self, name: &str, key: &str) -> Option<String> {
        self.service(name)["metadata"]["annotations"][key].as_str().map(str::to_owned)
    }

    /// Waits until a Service has the annotation, or no longer has it, and returns its value.
    async fn wait_annotation(&self, name: &str, key: &str, is_present: bool) -> Option<String> {
        let mut services = self.services.subscribe();
        let waiting = services.wait_for(|all| all[name]["metadata"]["annotations"][key].is_string() == is_present);
        expect(&format!("{key} of {name} to change"), waiting).await.unwrap();
        self.annotation(name, key)
    }

    /// The result of reconciling the stored Services.
    pub(crate) fn desired(&self, pools: &Pools) -> DesiredServices {
        let mut cache = ServiceCache::empty(config(pools));
        if matches!(pools, Pools::Objects(_)) {
            cache.use_pool_objects();
        }
        cache.set_pools(pools);
        let services = self.services.get();
        let watched =
            services.values().map(|one| WatchedService::with_labels(serde_json::from_value(one.clone()).unwrap()));
        cache.replace_labelled(watched.map(|service| (service.object, service.labels)));
        cache.replace_endpoints(std::iter::empty());
        let nodes = Some(NODES.map(|address| address.parse::<IpAddr>().unwrap()).into());
        DesiredServices { is_incomplete: false, ..cache.reconcile(&HostState { nodes, ..host() }).desired }
    }
}

fn config(pools: &Pools) -> ServicesConfig {
    match pools {
        Pools::ConfigMap(_) => {
            ServicesConfig { pool: Some(pool_name()), interface: Interface::Usual, ..reconcile::config(Election::None) }
        }
        Pools::Objects(_) => reconcile::config(Election::Each),
    }
}

fn pool_name() -> PoolName {
    PoolName { namespace: "kube-system".to_owned(), name: "kubevip".to_owned() }
}

pub(crate) fn config_map() -> Pools {
    Pools::ConfigMap(Arc::new(range("10.0.0.1-10.0.0.9")))
}

fn range(text: &str) -> Pool {
    Pool::new([("range-global".to_owned(), text.to_owned())].into())
}

fn lease() -> ObjectName {
    ObjectName::new("kube-system", "lock")
}

/// The inputs of a task that writes to Services. At first the node does not hold the lease.
struct Node {
    api: Api,
    /// Shares its request slots with the task.
    endpoints: Endpoints,
    pool: publish::Sender<Pool>,
    desired: publish::Sender<DesiredServices>,
    facts: publish::Sender<Facts>,
    notices: mpsc::Receiver<Notice>,
}

impl Node {
    fn new(pool: Pool) -> (Self, ServiceWriter) {
        let api = Api::new();
        let (desired, desired_rx) = publish::channel(DesiredServices::default());
        let (facts, facts_rx) = publish::channel(Facts::default());
        let (notices_tx, notices) = mpsc::channel(100);
        let endpoints = api.endpoints();
        let writer = ServiceWriter {
            api: endpoints.clone(),
            node: "n1".to_owned(),
            desired: desired_rx,
            facts: facts_rx,
            notices: notices_tx,
        };
        (Self { api, endpoints, pool: publish::Sender::new(pool), desired, facts, notices }, writer)
    }

    /// Delivers the stored Services. The watch shows no write before this.
    fn sync(&self) {
        self.desired.send(self.api.desired(&Pools::ConfigMap(self.pool.get())));
    }

    fn lead(&self, term: u64, tenure: Tenure) {
        let until = Until::At(now() + std::time::Duration::from_secs(3600));
        set_grant(&self.facts, Grant::Advertise { until, term: Some(term), tenure, preference: Preference::default() });
    }

    /// Waits for an Event with this reason, and returns its text.
    async fn notice(&mut self, reason: &str) -> String {
        loop {
            let notice = expect(reason, self.notices.recv()).await.unwrap();
            if notice.reason == reason {
                return notice.text;
            }
        }
    }
}

const FOLLOWER: Grant = Grant::Withdraw(Leftovers::Remove);

fn set_grant(facts: &publish::Sender<Facts>, grant: Grant) {
    facts.update(|facts| facts.grants = [(Nodes::Holder(lease()), grant)].into());
}
