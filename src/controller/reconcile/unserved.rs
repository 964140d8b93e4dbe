//! Decides whether this node can serve an address of a Service, and why not.
//!
//! The kind of reason decides who reports it: one that applies everywhere becomes an Event, and one that only this node
//! knows is passed to placement.

use std::net::IpAddr;

use super::ServiceCache;
use super::endpoints::EndpointSync;
use crate::base::findings::Code;
use crate::base::vip::Interface;
use crate::controller::findings::{NO_ADDRESS, NO_ELIGIBLE_NODE, NO_ENDPOINTS};
use crate::controller::readiness::local_policy_reason;
use crate::controller::request::{ADDRESSES, ANY_NODE, OPTIONS, family_name};
use crate::controller::{AddressSource, Readiness, ServiceRequest};

/// Why this node cannot serve an address.
#[derive(Clone)]
pub(super) enum UnservedReason {
    /// No node can.
    Everywhere(Code, String),
    /// The Service has no usable address, for a reason that is temporary or reported elsewhere.
    NoAddress(&'static str),
    /// The Service's BGP options are invalid, which is reported as a refusal.
    InvalidOptions,
    /// Placement sees this from the node's interfaces or the Service's endpoints.
    Ineligible(String),
    /// Only this node knows.
    NodeLocal(String),
}

impl UnservedReason {
    /// Whether the reason applies to all nodes and is not reported elsewhere.
    pub(super) const fn is_cluster_wide(&self) -> bool {
        matches!(self, Self::Everywhere(..))
    }

    /// The reason, if other nodes cannot see it.
    pub(super) fn local_problem(&self) -> Option<String> {
        if let Self::NodeLocal(reason) = self { Some(reason.clone()) } else { None }
    }

    pub(super) fn into_reason(self) -> String {
        match self {
            Self::Everywhere(_, reason) | Self::Ineligible(reason) | Self::NodeLocal(reason) => reason,
            Self::NoAddress(reason) => reason.to_owned(),
            Self::InvalidOptions => format!("annotation {OPTIONS} is invalid"),
        }
    }
}

impl ServiceCache {
    /// Why this node cannot serve an address of a Service, if it cannot.
    pub(super) fn obstacle(
        &self,
        readiness: &Readiness,
        request: &ServiceRequest,
        address: IpAddr,
    ) -> Option<UnservedReason> {
        // Without access to endpoints, policy Cluster is announced unchecked, and Local only where it last had one.
        let is_denied = self.endpoints.sync == EndpointSync::Denied;
        if is_denied && request.is_local && !readiness.has_endpoints() {
            let reason =
                "externalTrafficPolicy Local requires permission to list and watch endpointslices.discovery.k8s.io";
            return Some(UnservedReason::Everywhere(NO_ELIGIBLE_NODE, reason.to_owned()));
        }
        let needs_endpoints = request.is_local || !request.allows_no_endpoints;
        if !is_denied && needs_endpoints && !readiness.has_endpoints() {
            let family = family_name(address.is_ipv6());
            return Some(UnservedReason::Everywhere(NO_ENDPOINTS, format!("no ready {family} endpoints")));
        }
        if request.is_local && readiness.nodes().is_empty() {
            return Some(UnservedReason::Everywhere(
                NO_ELIGIBLE_NODE,
                format!(
                    "externalTrafficPolicy is Local and no ready endpoint names a node; use policy Cluster or, if every \
                 node handles the traffic as with Cilium's Gateway, set the annotation {ANY_NODE} to \"true\""
                ),
            ));
        }

        let host = &self.host;
        if let Some(Interface::Named(name)) = &request.interface
            && !host.interfaces.contains(&**name)
        {
            return Some(UnservedReason::Ineligible(format!("this node has no interface {name}")));
        }

        let Some(attributes) = &request.attributes else { return Some(UnservedReason::InvalidOptions) };
        // In ARP mode there are no peers to select.
        if let Some(selected) = &attributes.peers
            && !host.peers.is_empty()
            && selected.is_disjoint(&host.peers)
        {
            return Some(UnservedReason::NodeLocal(format!("annotation {OPTIONS} selects none of this node's peers")));
        }

        if request.is_local && !readiness.nodes().contains(&host.node) {
            return Some(UnservedReason::Ineligible(local_policy_reason(readiness.nodes())));
        }
        None
    }

    /// Why a Service has no address. `is_valid` means that it has no refusals.
    pub(super) fn no_address_reason(&self, request: &ServiceRequest, is_valid: bool) -> UnservedReason {
        if is_valid && !request.dhcp_requests.is_empty() {
            return UnservedReason::NoAddress("waiting for a DHCP lease");
        }
        match request.address_source {
            AddressSource::Withdrawn => UnservedReason::NoAddress("the Service is being deleted or is ignored"),
            AddressSource::Explicit | AddressSource::Status => {
                UnservedReason::NoAddress("none of the requested addresses is usable")
            }
            AddressSource::None if self.has_pools() => {
                UnservedReason::NoAddress("waiting for an address from the pool")
            }
            AddressSource::None => UnservedReason::Everywhere(
                NO_ADDRESS,
                format!(
                    "no address assigned; set the annotation {ADDRESSES}, or configure a pool with --servicesPool \
                 (svc_pool)"
                ),
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::ServiceVerdict;
    use crate::controller::reconcile::tests::{host, name, object, services};
    use crate::settings::Election;

    /// The verdict of n1 on a Service with policy Local, this value of [`ANY_NODE`] and these ready endpoints.
    fn verdict(election: Election, any_node: &str, endpoints: &[Option<&str>]) -> ServiceVerdict {
        let mut gateway = object("gateway", 1, 1, 80, "Local");
        gateway.annotations.insert(ANY_NODE.to_owned(), any_node.to_owned());
        let mut readiness = Readiness::default();
        for node in endpoints {
            readiness.add_endpoint(*node, true, true);
        }
        let mut cache = services(election, &[gateway], &[]);
        cache.apply_endpoints(name("gateway"), "slice".to_owned(), Some(readiness));
        ServiceVerdict::clone(cache.reconcile(&host()).desired.verdicts.get(&name("gateway")).unwrap())
    }

    #[test]
    fn endpoints_without_a_node_are_reported_until_the_service_opts_in() {
        for election in [Election::None, Election::One, Election::Each] {
            let reported = verdict(election, "false", &[None]);
            assert!(reported.served.is_empty() && reported.is_reason_cluster_wide);
            assert!(reported.unserved_reason.unwrap().contains(ANY_NODE));
            assert_eq!(verdict(election, "true", &[None]).served.len(), 1);
        }
    }

    #[test]
    fn an_endpoint_with_a_node_decides_beside_one_without() {
        assert_eq!(verdict(Election::None, "false", &[None, Some("n1")]).served.len(), 1);
        let elsewhere = verdict(Election::None, "false", &[None, Some("n2")]);
        assert!(elsewhere.served.is_empty() && !elsewhere.is_reason_cluster_wide);
    }

    #[test]
    fn the_opt_in_needs_an_endpoint_and_a_valid_value() {
        assert_eq!(verdict(Election::None, "true", &[]).unserved_reason.unwrap(), "no ready IPv4 endpoints");
        let invalid = verdict(Election::None, "yes", &[None]);
        assert!(invalid.served.is_empty());
        assert_eq!(
            invalid.refusals,
            [format!("{ANY_NODE}: \"yes\" is invalid and has no effect; expected true or false")]
        );
    }
}
