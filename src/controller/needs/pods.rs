//! Caches the addresses of endpoints. Only egress needs them, so they are kept only while a Service uses it.

use std::collections::BTreeMap;

use crate::base::vip::ObjectName;
use crate::controller::egress::Pods;

/// The pods of each Service.
#[derive(Clone, Debug)]
pub(in crate::controller) struct PodCache {
    /// By Service, then by EndpointSlice or Endpoints name. `None` while they are not needed.
    by_service: Option<BTreeMap<ObjectName, BTreeMap<String, Pods>>>,
}

impl PodCache {
    /// The cache starts enabled, because the endpoints may be listed before the Services.
    pub(in crate::controller) const fn new() -> Self {
        Self { by_service: Some(BTreeMap::new()) }
    }

    /// Turns the cache on or off. Returns whether it was turned on, so that the endpoints have to be listed again.
    pub(in crate::controller) fn enable(&mut self, is_needed: bool) -> bool {
        let was_off = self.by_service.is_none();
        if !is_needed {
            self.by_service = None;
        } else if was_off {
            self.by_service = Some(BTreeMap::new());
        }
        is_needed && was_off
    }

    pub(in crate::controller) fn clear(&mut self) {
        if let Some(by_service) = &mut self.by_service {
            by_service.clear();
        }
    }

    /// Replaces the pods of one EndpointSlice or Endpoints object.
    pub(in crate::controller) fn apply(&mut self, service: &ObjectName, object: &str, pods: impl FnOnce() -> Pods) {
        let Some(by_service) = &mut self.by_service else { return };
        let objects = by_service.entry(service.clone()).or_default();
        objects.insert(object.to_owned(), pods());
        objects.retain(|_, pods| !pods.is_empty());
        if objects.is_empty() {
            by_service.remove(service);
        }
    }

    /// The pods of a Service, from all its objects.
    pub(in crate::controller) fn of(&self, service: &ObjectName) -> Pods {
        let objects =
            self.by_service.iter().filter_map(|by_service| by_service.get(service)).flat_map(BTreeMap::values);
        objects.flatten().map(|(pod, node)| (*pod, node.clone())).collect()
    }
}
