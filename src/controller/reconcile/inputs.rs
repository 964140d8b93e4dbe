//! Applies the pools, the host's subnets and the pods of egress Services to the cache.

use std::collections::BTreeMap;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use super::ServiceCache;
use super::advertised::PoolObjects;
use super::endpoints::EndpointSync;
use crate::base::vip::ObjectName;
use crate::controller::egress::Pods;
use crate::controller::ipam::pools::Pools;

#[cfg_attr(not(any(feature = "daemon", test)), expect(dead_code, reason = "only the daemon has these inputs"))]
impl ServiceCache {
    /// Whether an edit may have changed the result of reconciliation.
    pub(in crate::controller) fn is_dirty(&self) -> bool {
        self.dirty.is_all || !self.dirty.services.is_empty() || !self.dirty.addresses.is_empty()
    }

    /// Continues without endpoint updates until the next [`Self::replace_endpoints`]. Services with policy Cluster are
    /// assumed to be ready; those with policy Local stay on the nodes that last had an endpoint.
    pub(in crate::controller) fn mark_endpoints_denied(&mut self) {
        if self.endpoints.sync != EndpointSync::Denied {
            self.endpoints.sync = EndpointSync::Denied;
            self.dirty.is_all = true;
        }
    }

    /// Replaces the pods of one EndpointSlice or Endpoints object. `pods` is called only while a Service has egress.
    pub(in crate::controller) fn apply_pods(
        &mut self,
        service: &ObjectName,
        object: &str,
        pods: impl FnOnce() -> Pods,
    ) {
        self.pods.apply(service, object, pods);
        if self.egress_services.contains(service) {
            self.dirty.services.insert(service.clone());
        }
    }

    pub(in crate::controller) fn clear_pods(&mut self) {
        self.pods.clear();
        self.dirty.services.extend(self.egress_services.iter().cloned());
    }

    /// Serves Services from pool objects and advertisements. It must be called before any Service is added.
    pub(in crate::controller) fn use_pool_objects(&mut self) {
        self.pooled = Some(PoolObjects::default());
    }

    /// Whether the labels of Services have an effect.
    pub(in crate::controller) const fn needs_labels(&self) -> bool {
        self.pooled.is_some()
    }

    pub(in crate::controller) fn set_pools(&mut self, pools: &Pools) {
        if self.admission.awaits_pool {
            self.admission.awaits_pool = false;
            self.dirty.is_all = true;
        }
        match (pools, &mut self.pooled) {
            (Pools::ConfigMap(pool), _) if self.admission.pool != **pool => self.admission.pool.clone_from(pool),
            (Pools::Objects(model), Some(pooled)) if pooled.model != *model => pooled.set_model(model.clone()),
            (Pools::ConfigMap(_) | Pools::Objects(_), _) => return,
        }
        self.dirty.is_all = true;
    }

    /// Sets the interface that is attached to each of this host's subnets.
    pub(in crate::controller) fn set_attachments(&mut self, attachments: BTreeMap<IpNetwork, Arc<str>>) {
        if attachments != self.attachments {
            self.admission.subnets = attachments.keys().copied().collect();
            self.attachments = attachments;
            self.dirty.is_all = true;
        }
    }
}
