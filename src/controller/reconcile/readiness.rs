//! Applies changes of endpoints to the cache, and finds the nodes that have endpoints of a Service.

use std::net::IpAddr;

use super::endpoints::EndpointSync;
use super::{ServiceCache, SliceSummary};
use crate::base::vip::ObjectName;
use crate::controller::Readiness;
use crate::controller::readiness::API_SERVICE;

impl ServiceCache {
    /// Replaces all endpoints. Each item has the Service, the name of the object, and its readiness.
    pub fn replace_endpoints(&mut self, all: impl Iterator<Item = (ObjectName, String, Readiness)>) {
        self.endpoints.clear();
        for (service, object, readiness) in all {
            self.apply_endpoints(service, object, Some(readiness));
        }
        self.endpoints.sync = EndpointSync::Synced;
        self.dirty.is_all = true;
    }

    /// Adds or updates an EndpointSlice or Endpoints object, or removes it if `readiness` is `None`.
    pub(crate) fn apply_endpoints(&mut self, service: ObjectName, object: String, readiness: Option<Readiness>) {
        match readiness {
            Some(readiness) => self.apply_slice(service, SliceSummary::new(object, &readiness)),
            None => {
                self.endpoints.remove(&service, &object);
                self.mark_endpoints_changed(service);
            }
        }
    }

    /// Adds or updates an EndpointSlice or Endpoints object.
    pub(in crate::controller) fn apply_slice(&mut self, service: ObjectName, summary: SliceSummary) {
        let service = self.shared_name(service);
        self.endpoints.insert(&service, summary);
        self.mark_endpoints_changed(service);
    }

    fn mark_endpoints_changed(&mut self, service: ObjectName) {
        // The endpoints of default/kubernetes are the API servers, whose addresses are reserved.
        if self.request(&service).is_some() || service.parts() == API_SERVICE {
            self.dirty.services.insert(service);
        }
    }

    /// The readiness of a Service in the IP families of these addresses.
    pub(in crate::controller) fn readiness(&self, service: &ObjectName, addresses: &[IpAddr]) -> Readiness {
        let has_family = |is_v6: bool| addresses.iter().any(|address| address.is_ipv6() == is_v6);
        let mut readiness = self.endpoints.readiness(service, has_family);
        if !readiness.has_endpoints() {
            // A pod may need its egress address to become ready, so it counts as serving although it is not ready.
            for (pod, node) in self.egress_pods(service).unwrap_or_default() {
                if has_family(pod.is_ipv6()) {
                    readiness.add_endpoint(Some(node.as_str()), false, true);
                }
            }
        }
        readiness
    }
}
