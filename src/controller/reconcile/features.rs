//! Derives what a Service needs of the kernel: egress, conntrack flushes and VLANs. Performs no I/O.

use std::net::IpAddr;

use super::ServiceCache;
use crate::pools::choice::Applicant;
use crate::request::ServiceRequest;
use crate::request::endpoints::EndpointSync;
use crate::request::needs::{Holder, ServiceNeeds};
use vipcast_base::annotations::{EGRESS, INTERFACE, VLAN};
use vipcast_base::message::Message;
use vipcast_base::vip::{Nodes, ObjectName};

impl ServiceCache {
    /// Adds the needs of one Service, and returns warnings.
    pub(super) fn add_needs(
        &self,
        needs: &mut ServiceNeeds,
        name: &ObjectName,
        request: &ServiceRequest,
        nodes: &Nodes,
        addresses: &[IpAddr],
    ) -> Vec<Message> {
        let exclusion = self.excluded_interface_warning(name, request, &request.addresses);
        let is_excluded = exclusion.is_some();
        // A Service without an address has no advertisements yet.
        let mut warnings = if addresses.is_empty() { Vec::new() } else { Vec::from_iter(exclusion) };
        let Some(requests) = self.options.features.get(name) else { return warnings };
        let holder = |address| self.holder(name, request, nodes, address);
        let pods = self.egress_pods(name);
        let is_denied = pods.is_some() && self.endpoints.sync == EndpointSync::Denied;
        let egress_warnings = requests.add_to(needs, name, request, addresses, holder, &pods.unwrap_or_default());
        if is_excluded || self.is_vlan_refused(name) {
            needs.vlan = None;
        }
        warnings.extend(self.results.needs.vlan_warning(needs));
        warnings.extend(egress_warnings);
        if is_denied {
            warnings.push(Message::new(
                format!("{EGRESS} requires permission to list and watch endpointslices.discovery.k8s.io"),
                "grant it",
            ));
        }
        warnings
    }

    /// Who announces an address, as far as the Service and its endpoints tell.
    fn holder(&self, name: &ObjectName, request: &ServiceRequest, nodes: &Nodes, address: IpAddr) -> Holder {
        // Egress uses the unspecified address while the Service has none, and no node announces that.
        if address.is_unspecified() {
            return Holder::Elected(None);
        }
        if nodes.lease().is_some() {
            return Holder::Elected(request.vip_host.clone());
        }
        if !request.is_local {
            return Holder::Several;
        }
        match Vec::from_iter(self.readiness(name, &[address]).nodes()).as_slice() {
            [] => Holder::Elected(None),
            [only] => Holder::Sole((*only).clone()),
            [_, _, ..] => Holder::Several,
        }
    }

    /// The warning for a Service that names an interface or a VLAN which its advertisements exclude.
    fn excluded_interface_warning(
        &self,
        name: &ObjectName,
        request: &ServiceRequest,
        admitted: &[IpAddr],
    ) -> Option<Message> {
        request.interface.as_ref()?;
        let pooled = self.pooled.as_ref()?;
        let (namespace, _) = name.parts();
        let applicant = Applicant { namespace, request, pool_request: pooled.requests.get(name)?, admitted };
        let interface = pooled.advertised(&applicant, &self.host.node).excluded_interface(request)?;
        Some(Message::new(
            format!("ignoring the interface {interface}, which no L2Advertisement for this Service allows"),
            format!("remove {INTERFACE} or {VLAN}, or add it to the advertisement's interfaces"),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reconcile::Reconciled;
    use crate::reconcile::tests::{host, name, object, services};
    use crate::request::egress::Pods;
    use vipcast_settings::Election;

    /// An egress Service with an unready pod on each of these nodes.
    fn reconcile(election: Election, policy: &str, nodes: &[&str]) -> Reconciled {
        let mut web = object("web", 0, 1, 80, policy);
        web.annotations.insert(EGRESS.to_owned(), "true".to_owned());
        let mut all = services(election, &[web], &[]);
        let pods = nodes.iter().zip(1..).map(|(node, last)| ([10, 244, 0, last].into(), (*node).to_owned()));
        all.pods.apply(&name("web"), "slice", || pods.collect());
        all.reconcile(&host())
    }

    #[test]
    fn unready_pods_attract_the_address() {
        let local = reconcile(Election::One, "Local", &["n2"]);
        let address = IpAddr::from([10, 0, 0, 1]);
        assert_eq!(local.demands[&address][0].endpoints, Some(["n2".to_owned()].into()));
        let cluster = reconcile(Election::One, "Cluster", &["n2"]);
        let hints = &cluster.demands[&address][0].hints;
        assert!(cluster.demands[&address][0].endpoints.is_none() && hints.preference("n2") < hints.preference("n1"));
        assert_eq!(reconcile(Election::One, "Cluster", &[]).demands.len(), 0);
    }

    #[test]
    fn with_ecmp_only_a_single_announcing_node_translates() {
        let of = |policy, nodes| {
            let all = reconcile(Election::None, policy, nodes);
            (all.needs.egress[0].target.holder.clone(), all.desired.verdicts[&name("web")].refusals.clone())
        };
        let refusal = Message::new(
            "kube-vip.io/egress needs a single announcing node",
            "set --servicesElection or --perServiceElectionOnDemand",
        );
        let shared = (Holder::Several, vec![refusal]);
        assert_eq!(of("Local", &["n2", "n2"]), (Holder::Sole("n2".to_owned()), Vec::new()));
        assert_eq!([of("Local", &["n1", "n2"]), of("Cluster", &["n2"])], [shared.clone(), shared]);
    }

    #[test]
    fn pod_addresses_are_kept_only_while_a_service_has_egress() {
        let mut web = object("web", 0, 1, 80, "Local");
        let mut all = services(Election::One, std::slice::from_ref(&web), &[]);
        assert!(!all.update_pod_cache());
        all.pods.apply(&name("web"), "slice", || [([10, 244, 0, 1].into(), "n1".to_owned())].into());
        assert_eq!(all.pods.of(&name("web")), Pods::new());
        web.annotations.insert(EGRESS.to_owned(), "true".to_owned());
        all.apply(&web);
        assert_eq!([all.update_pod_cache(), all.update_pod_cache()], [true, false]);
    }
}
