//! Parses a Service for the cache.
//!
//! Unlike [`read`], this knows the previous version of the Service, so an invalid edit can keep the previous setting.

use std::sync::Arc;

use super::ServiceCache;
use crate::base::vip::ObjectName;
use crate::controller::annotations::Annotations;
use crate::controller::hints;
use crate::controller::needs::FeatureRequests;
use crate::controller::request::pooled::{self, PooledService};
use crate::controller::request::{AddressSource, ServiceObject, ServiceRequest, WEIGHTED, read};
use crate::ownership::placement::hints::{Hints, Labels};

impl ServiceCache {
    /// Parses a Service, and stores the settings that are not part of its request. `None` if it is not managed.
    pub(super) fn parse_service(
        &mut self,
        name: &ObjectName,
        object: &ServiceObject,
        labels: Labels,
    ) -> Option<ServiceRequest> {
        let previous_hints = self.hints.remove(name).unwrap_or_default();
        let previous_requests = self.feature_requests.remove(name).unwrap_or_default();
        self.egress_services.remove(name);
        self.weighted_services.remove(name);

        let mut request = match &mut self.pooled {
            Some(pooled) => {
                pooled.requests.remove(name);
                let PooledService { request, pool_request } = pooled::read(object, labels, &self.config)?;
                pooled.requests.insert(name.clone(), Arc::new(pool_request));
                request
            }
            None => self.read_with_names(object)?,
        };

        // Few Services have these settings, so only those that differ from the default are stored.
        let is_weighted = read_weighted(object, &mut request);
        if is_weighted {
            self.weighted_services.insert(name.clone());
        }
        if request.address_source != AddressSource::Withdrawn {
            let requests = FeatureRequests::read(object, previous_requests, &self.config, &mut request);
            if requests.egress.is_some() {
                self.egress_services.insert(name.clone());
            }
            if requests != FeatureRequests::default() {
                self.feature_requests.insert(name.clone(), requests);
            }
        }
        let hints = hints::read(object, &previous_hints, &mut request.errors);
        if hints != Hints::default() {
            self.hints.insert(name.clone(), Arc::new(hints));
        }

        // With invalid BGP options, the routes keep their previous attributes.
        if request.attributes.is_none() {
            request.attributes = self.request(name).and_then(|before| before.attributes.clone());
        }
        if request.address_source == AddressSource::None && !request.addresses.is_empty() && request.interface.is_none()
        {
            // The pool's interface annotation was dropped together with the allocation.
            request.interface = self.request(name).and_then(|before| before.interface.clone());
        }
        Some(request)
    }

    /// Parses a Service with the addresses of its DNS names. Only the names of managed Services are resolved.
    fn read_with_names(&mut self, object: &ServiceObject) -> Option<ServiceRequest> {
        let request = read(object, &self.config);
        if request.as_ref().is_none_or(|request| request.address_source == AddressSource::Withdrawn) {
            self.names.remove(&object.full_name());
            return request;
        }
        let Some((resolved, warnings)) = self.names.substitute(object) else { return request };
        let mut request = read(&resolved, &self.config)?;
        request.errors.extend(warnings);
        Some(request)
    }
}

/// Whether a Service asks for weighted ECMP and can have it. Otherwise a request adds a refusal.
fn read_weighted(object: &ServiceObject, request: &mut ServiceRequest) -> bool {
    let mut annotations = Annotations { object, errors: &mut request.errors };
    if annotations.switch(WEIGHTED) != Some(true) || request.address_source == AddressSource::Withdrawn {
        return false;
    }
    if !request.is_local {
        request.errors.push(format!("{WEIGHTED} has no effect; set externalTrafficPolicy to Local"));
    }
    request.is_local
}
