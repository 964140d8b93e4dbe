//! Feeds the shipped `ServiceCache` from the simulated watch, as the controller's task does. No status is written.

use std::sync::Arc;

use serde_json::json;

use super::settings::{INTERFACE, SECOND_INTERFACE, Settings, node_name};
use crate::churn::{Service, Services};
use crate::defect::Defect;
use crate::scenario::Topology;
use vipcast_base::keyed::Set;
use vipcast_base::labels::Labels;
use vipcast_controller::reconcile::{HostState, Reconciled, ServiceCache};
use vipcast_controller::request::{Readiness, ServiceObject};

const SLICE: &str = "slice";

/// What the watch of the Services and their EndpointSlices delivers.
#[derive(Clone)]
pub(crate) enum ServiceEvent {
    List(Services),
    /// The Services after one edit.
    Edit(Services),
}

/// What one process knows about the Services.
#[derive(Clone)]
pub(super) struct ServiceView {
    cache: ServiceCache,
    host: HostState,
    known: Services,
    defect: Option<Defect>,
    has_second_link: bool,
    pub(super) reconciled: Arc<Reconciled>,
}

impl ServiceView {
    pub(super) fn new(node: usize, settings: &Settings) -> Self {
        let interfaces = [INTERFACE, SECOND_INTERFACE].map(str::to_owned).into();
        let host = HostState { node: node_name(node), nodes: Some(Set::new()), interfaces, ..HostState::default() };
        let mut cache = ServiceCache::empty(settings.services().clone());
        let reconciled = Arc::new(cache.reconcile(&host));
        let Topology { defect, has_second_link, .. } = settings.topology;
        let mut view = Self { cache, host, known: Services::default(), defect, has_second_link, reconciled };
        // Services that never change need no watch.
        if !settings.topology.has_churn {
            view.handle_event(ServiceEvent::List(Services::initial()));
        }
        view
    }

    pub(super) fn handle_event(&mut self, event: ServiceEvent) {
        match event {
            ServiceEvent::List(services) => self.replace(services),
            ServiceEvent::Edit(services) => self.apply_changes(services),
        }
        self.reconciled = Arc::new(self.cache.reconcile(&self.host));
    }

    fn replace(&mut self, services: Services) {
        let has_second_link = self.has_second_link;
        let object = |service: &Service| object(service, has_second_link);
        let slice = |service| (object(service).full_name(), SLICE.to_owned(), readiness(service));
        self.cache.replace_labelled(services.0.iter().map(|service| (object(service), Labels::new())));
        self.cache.replace_endpoints(services.0.iter().map(slice));
        self.known = services;
    }

    /// Passes on only the objects that have changed, so that the cache has to find what they affect.
    fn apply_changes(&mut self, services: Services) {
        let has_second_link = self.has_second_link;
        let object = |service: &Service| object(service, has_second_link);
        for service in &self.known.0 {
            if services.get(service.id).is_none() && self.defect != Some(Defect::IgnoredDeletion) {
                let name = object(service).full_name();
                self.cache.remove(&name);
                self.cache.apply_endpoints(name, SLICE.to_owned(), None);
            }
        }
        for service in &services.0 {
            let known = self.known.get(service.id);
            if known.is_none_or(|known| known.address != service.address || known.policy != service.policy) {
                self.cache.apply(&object(service));
            }
            if known.is_none_or(|known| known.pods != service.pods) {
                self.cache.apply_endpoints(object(service).full_name(), SLICE.to_owned(), Some(readiness(service)));
            }
        }
        self.known = services;
    }
}

fn object(service: &Service, has_second_link: bool) -> ServiceObject {
    let address = Settings::vip(service.address).address();
    let spec = json!({
        "type": "LoadBalancer",
        "loadBalancerIP": address,
        "externalTrafficPolicy": format!("{:?}", service.policy),
        "ports": [{"protocol": "TCP", "port": 80}],
    });
    let mut object = ServiceObject {
        name: format!("web-{}", service.id),
        namespace: "default".to_owned(),
        uid: service.id.to_string(),
        created: service.id.try_into().unwrap(),
        spec: serde_json::from_value(spec).unwrap(),
        ..ServiceObject::default()
    };
    if has_second_link {
        object.annotations.insert("kube-vip.io/serviceInterface".to_owned(), SECOND_INTERFACE.to_owned());
    }
    if service.has_status {
        let status =
            json!({"loadBalancer": {"ingress": [{"ip": address}]}, "conditions": [{"type": "vipcast.io/Assigned"}]});
        object.status = serde_json::from_value(status).unwrap();
        object.annotations.insert("kube-vip.io/vipHost".to_owned(), node_name(0));
    }
    object
}

fn readiness(service: &Service) -> Readiness {
    let mut readiness = Readiness::default();
    for node in &service.pods {
        readiness.add_endpoint(Some(&node_name(*node)), true, true);
    }
    readiness
}
