//! Derives the claims, demands and verdict of one Service whose addresses have been admitted.

use std::net::IpAddr;

use super::addresses::Admitted;
use super::{EndpointSync, HostState, Reconciliation, ReservedBy, ServiceCache, ServiceVerdict};
use crate::base::vip::{Attributes, Claim, Interface, Nodes, ObjectName, Owner, Vip};
use crate::controller::request::{ADDRESSES, OPTIONS, family_name};
use crate::controller::{Origin, Readiness, ServiceRequest};
use crate::ownership::placement::demand::{Demand, History};

/// Why this node cannot serve an address.
enum Absence {
    /// No node can.
    Everywhere(String),
    /// The Service has no usable address, for a reason that is temporary or reported elsewhere.
    NoAddress(&'static str),
    /// The Service's BGP options are invalid, which is reported as a refusal.
    InvalidOptions,
    /// Placement sees this from the node's interfaces or the Service's endpoints.
    Ineligible(String),
    /// Only this node knows.
    Here(String),
}

impl Absence {
    /// Whether the reason applies to all nodes and is not reported elsewhere.
    const fn is_general(&self) -> bool {
        matches!(self, Self::Everywhere(_))
    }

    fn into_reason(self) -> String {
        match self {
            Self::Everywhere(reason) | Self::Ineligible(reason) | Self::Here(reason) => reason,
            Self::NoAddress(reason) => reason.to_owned(),
            Self::InvalidOptions => format!("annotation {OPTIONS} is invalid"),
        }
    }
}

impl ServiceCache {
    /// Adds the claims, the demands and the verdict of one Service.
    pub(super) fn add_service(&self, outcome: &mut Reconciliation, host: &HostState, service: Admitted<'_>) {
        let Admitted { name, wanted, nodes, mut addresses, mut refusals } = service;
        // Any node may report on a Service that has no address.
        let nodes = if addresses.is_empty() { Nodes::All } else { nodes };
        self.join_election(&mut outcome.desired, name, wanted, &nodes, &addresses);

        let mut served = Vec::new();
        let mut why_not = None;
        for address in &addresses {
            // The control plane's leader announces a VIP that it shares.
            if outcome.desired.reserved.contains_key(address) {
                continue;
            }
            match self.add_address(outcome, name, wanted, host, &nodes, *address) {
                None => served.push(*address),
                Some(_) if why_not.is_some() || host.answered_elsewhere.contains_key(address) => {}
                Some(absence) => why_not = Some(absence),
            }
        }

        // A conflicting address stays claimed, because the other host may release it. Only a status that vipcast wrote
        // is retracted: the other host may be its author.
        let others = addresses.iter().filter_map(|address| host.answered_elsewhere.get(address));
        let has_conflict = others.clone().next().is_some();
        refusals.extend(others.cloned());
        for all in [&mut addresses, &mut served] {
            all.retain(|address| !host.answered_elsewhere.contains_key(address));
        }
        if addresses.is_empty() {
            why_not = Some(self.no_address_reason(wanted, refusals.is_empty()));
        }
        refusals.extend(self.add_needs(&mut outcome.needs, name, wanted, &nodes, &addresses));

        let may_write = self.config.writes_status && (!has_conflict || wanted.is_assigned);
        let is_outdated = may_write && is_status_wrong(wanted, &addresses, outcome);
        if is_outdated {
            outcome.outdated.insert(name.clone());
        }
        // Under a lease, the other host may also be the node that still serves the Service.
        let is_served_elsewhere = has_conflict && wanted.vip_host.as_ref().is_some_and(|node| *node != host.node);
        let interface = self.interface(name, wanted, addresses.first().copied());
        let is_bound = interface == Interface::None || served.iter().all(|address| host.bound.contains(address));
        // Conflicts are detected while binding. Until then, the status must not make kube-proxy capture the traffic.
        let is_awaited = !is_bound && served.iter().any(|address| !wanted.was_served_at(*address));

        outcome.desired.verdicts.push(ServiceVerdict {
            name: name.clone(),
            wanted: wanted.clone(),
            nodes,
            is_general: why_not.as_ref().is_some_and(Absence::is_general),
            why_not: why_not.map(Absence::into_reason),
            refusals,
            is_status_wrong: is_outdated && !is_served_elsewhere && !is_awaited,
            is_here: !served.is_empty() && is_bound,
            needs_address: self.config.pool.is_some() && self.needs_allocation(name, wanted, &addresses, host),
            awaits_cleanup: wanted.awaits_cleanup && self.config.pool.is_some(),
            addresses,
            interface,
            served,
        });
    }

    /// Adds the demand for an address if any node can serve it, and the claim if this node can. Otherwise returns why not.
    fn add_address(
        &self,
        outcome: &mut Reconciliation,
        name: &ObjectName,
        wanted: &ServiceRequest,
        host: &HostState,
        nodes: &Nodes,
        address: IpAddr,
    ) -> Option<Absence> {
        let readiness = self.readiness(name, &[address]);
        let absence = absence(&readiness, self.endpoint_sync, wanted, host, address);
        if absence.as_ref().is_some_and(Absence::is_general) {
            return absence;
        }
        let Some(attributes) = &wanted.attributes else { return absence };

        let history = if !self.config.writes_status {
            History::Unknown
        } else if wanted.was_served_at(address) {
            History::Served
        } else {
            History::New
        };
        let binding = self.interface(name, wanted, Some(address));
        if absence.is_none() {
            outcome.desired.claims.push(Claim {
                owner: Owner::Service(name.clone()),
                interface: binding.clone(),
                attributes: attributes.clone(),
                is_new: history == History::New,
                ..Claim::new(Vip::new(address), nodes.clone())
            });
        }
        outcome.demands.push(Demand {
            service: name.clone(),
            address,
            endpoints: wanted.is_local.then(|| readiness.nodes().clone()),
            interface: if let Some(Interface::Named(name)) = &wanted.interface { Some(name.clone()) } else { None },
            hints: self.placement_hints(name, wanted, &readiness),
            group: wanted.lease.clone(),
            history,
            binding,
            local_problem: if let Some(Absence::Here(reason)) = &absence { Some(reason.clone()) } else { None },
        });
        absence
    }

    /// The interface on which this node binds an address.
    fn interface(&self, name: &ObjectName, wanted: &ServiceRequest, address: Option<IpAddr>) -> Interface {
        if let Some(interface) = &wanted.interface {
            return interface.clone();
        }

        let selects = self.selects_interface || self.hints.get(name).is_some_and(|hints| hints.selects_interface);
        if selects
            && self.config.interface != Interface::None
            && let Some(address) = address
        {
            let attached = self.attachments.iter().filter(|(subnet, _)| subnet.contains(address));
            if let Some((_, name)) = attached.max_by_key(|(subnet, _)| subnet.prefix()) {
                return Interface::Named(name.clone());
            }
        }
        self.config.interface.clone()
    }

    /// Why a Service has no address.
    fn no_address_reason(&self, wanted: &ServiceRequest, is_valid: bool) -> Absence {
        match wanted.origin {
            _ if !wanted.by_dhcp.is_empty() && is_valid => Absence::NoAddress("waiting for a DHCP lease"),
            Origin::Over => Absence::NoAddress("the Service is being deleted or is ignored"),
            Origin::Words | Origin::Status => Absence::NoAddress("none of the requested addresses is usable"),
            Origin::None if self.config.pool.is_some() => Absence::NoAddress("waiting for an address from the pool"),
            Origin::None => Absence::Everywhere(format!(
                "no address assigned; set the annotation {ADDRESSES}, or configure a pool with --servicesPool (svc_pool)"
            )),
        }
    }
}

fn absence(
    readiness: &Readiness,
    sync: EndpointSync,
    wanted: &ServiceRequest,
    host: &HostState,
    address: IpAddr,
) -> Option<Absence> {
    let is_denied = sync == EndpointSync::Denied;
    if is_denied && wanted.is_local && !readiness.has_endpoints() {
        let reason =
            "externalTrafficPolicy Local requires permission to list and watch endpointslices.discovery.k8s.io";
        return Some(Absence::Everywhere(reason.to_owned()));
    }
    if !is_denied && !readiness.has_endpoints() && (wanted.is_local || !wanted.without_endpoints) {
        let family = family_name(address.is_ipv6());
        return Some(Absence::Everywhere(format!("no ready {family} endpoints")));
    }

    Some(match (&wanted.interface, &wanted.attributes) {
        (Some(Interface::Named(name)), _) if !host.interfaces.contains(&**name) => {
            Absence::Ineligible(format!("this node has no interface {name}"))
        }
        (_, None) => Absence::InvalidOptions,
        (_, Some(Attributes { peers: Some(peers), .. }))
            if !host.peers.is_empty() && peers.is_disjoint(&host.peers) =>
        {
            Absence::Here(format!("annotation {OPTIONS} selects none of this node's peers"))
        }
        _ if wanted.is_local && !readiness.nodes().contains(&host.node) => {
            let nodes: Vec<&str> = readiness.nodes().iter().take(3).map(String::as_str).collect();
            let more = if readiness.nodes().len() > 3 { " and others" } else { "" };
            let nodes = nodes.join(", ");
            Absence::Ineligible(format!("externalTrafficPolicy is Local and the endpoints are on {nodes}{more}"))
        }
        _ => return None,
    })
}

/// Whether the status needs an update. A status written by another controller is left alone. So is an address that only
/// this host may reject, because other nodes would write it back.
fn is_status_wrong(wanted: &ServiceRequest, addresses: &[IpAddr], outcome: &Reconciliation) -> bool {
    match wanted.origin {
        Origin::None if wanted.addresses.is_empty() => wanted.is_assigned,
        Origin::Words | Origin::None => {
            let is_disputed = |address: &&IpAddr| {
                let reserved_by = outcome.desired.reserved.get(address);
                let is_local_knowledge =
                    matches!(reserved_by, Some(ReservedBy::Router | ReservedBy::ControlPlane | ReservedBy::Node));
                is_local_knowledge && !addresses.contains(address)
            };
            let disputed: Vec<&IpAddr> = wanted.addresses.iter().filter(is_disputed).collect();
            let undisputed = wanted.ingress.iter().filter(|address| !disputed.contains(address));
            let is_mark_wrong = wanted.is_assigned == addresses.is_empty();
            !undisputed.eq(addresses) || (is_mark_wrong && (!addresses.is_empty() || disputed.is_empty()))
        }
        Origin::Status => false,
        Origin::Over => wanted.is_assigned,
    }
}
