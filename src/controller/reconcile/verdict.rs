//! Derives the claims, demands and verdict of one Service whose addresses have been admitted.

use std::net::IpAddr;
use std::sync::Arc;

use super::{EndpointSync, Host, Outcome, Services, Verdict, Whose};
use crate::base::vip::{Attributes, Claim, Interface, Nodes, ObjectName, Owner, Vip};
use crate::controller::demand::{Demand, History};
use crate::controller::request::OPTIONS;
use crate::controller::{Origin, Readiness, Wanted};

/// Why this node cannot serve an address.
enum Absence {
    /// No node can.
    Everywhere(String),
    /// The Service's BGP options are invalid, which is reported as a refusal.
    InvalidOptions,
    /// Placement sees this from the node's interfaces or the Service's endpoints.
    Ineligible(String),
    /// Only this node knows.
    Here(String),
}

impl Absence {
    /// The reason, and whether it applies to all nodes and is not reported elsewhere.
    fn explain(self) -> (String, bool) {
        match self {
            Self::Everywhere(reason) => (reason, true),
            Self::InvalidOptions => (format!("annotation {OPTIONS} is invalid"), false),
            Self::Ineligible(reason) | Self::Here(reason) => (reason, false),
        }
    }
}

impl Services {
    /// Adds the claims, the demands and the verdict of one Service.
    pub(super) fn add_service(
        &self,
        outcome: &mut Outcome,
        (name, wanted): (&ObjectName, &Arc<Wanted>),
        host: &Host,
        nodes: Nodes,
        (mut addresses, mut refusals): (Vec<IpAddr>, Vec<String>),
    ) {
        // Any node may report on a Service that has no address.
        let nodes = if addresses.is_empty() { Nodes::All } else { nodes };
        self.join_election(&mut outcome.asked, (name, wanted), &nodes, &addresses);
        let (mut served, mut why_not) = (Vec::new(), None);
        for address in &addresses {
            // The control plane's leader announces a VIP that it shares.
            if outcome.asked.reserved.contains_key(address) {
                continue;
            }
            match self.add_address(outcome, (name, wanted), host, &nodes, *address) {
                None => served.push(*address),
                Some(_) if host.answered_elsewhere.contains_key(address) => {}
                Some(absence) => drop(why_not.get_or_insert(absence.explain())),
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
        refusals.extend(self.add_needs(&mut outcome.needs, (name, wanted), &nodes, &addresses));
        let may_write = self.config.writes_status && (!has_conflict || wanted.is_assigned);
        let is_outdated = may_write && is_status_wrong(wanted, &addresses, outcome);
        outcome.outdated.extend(is_outdated.then(|| name.clone()));
        // Under a lease, the other host may also be the node that still serves the Service.
        let is_served_elsewhere = has_conflict && wanted.vip_host.as_ref().is_some_and(|node| *node != host.node);
        let interface = self.interface(name, wanted, addresses.first().copied());
        let is_bound = interface == Interface::None || served.iter().all(|address| host.bound.contains(address));
        // Conflicts are detected while binding. Until then, the status must not make kube-proxy capture the traffic.
        let is_awaited = !is_bound && served.iter().any(|address| !wanted.was_served_at(*address));
        let (why_not, is_general) = why_not.unzip();
        outcome.asked.verdicts.push(Verdict {
            name: name.clone(),
            wanted: wanted.clone(),
            nodes,
            why_not,
            is_general: is_general == Some(true),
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
        outcome: &mut Outcome,
        (name, wanted): (&ObjectName, &Wanted),
        host: &Host,
        nodes: &Nodes,
        address: IpAddr,
    ) -> Option<Absence> {
        let readiness = self.readiness(name, &[address]);
        let absence = absence(&readiness, self.endpoint_sync, wanted, host, address);
        let Some(attributes) = wanted.attributes.as_ref().filter(|_| !matches!(absence, Some(Absence::Everywhere(_))))
        else {
            return absence;
        };
        let history = match wanted.was_served_at(address) {
            _ if !self.config.writes_status => History::Unknown,
            true => History::Served,
            false => History::New,
        };
        let binding = self.interface(name, wanted, Some(address));
        outcome.asked.claims.extend(absence.is_none().then(|| Claim {
            owner: Owner::Service(name.clone()),
            interface: binding.clone(),
            attributes: attributes.clone(),
            is_new: history == History::New,
            ..Claim::new(Vip::new(address), nodes.clone())
        }));
        outcome.demands.push(Demand {
            service: name.clone(),
            address,
            endpoints: wanted.is_local.then(|| readiness.nodes().clone()),
            interface: if let Some(Interface::Named(name)) = &wanted.interface { Some(name.clone()) } else { None },
            hints: self.placement_hints((name, wanted), &readiness),
            group: wanted.lease.clone(),
            history,
            binding,
            local_problem: if let Some(Absence::Here(reason)) = &absence { Some(reason.clone()) } else { None },
        });
        absence
    }

    /// The interface on which this node binds an address.
    fn interface(&self, name: &ObjectName, wanted: &Wanted, address: Option<IpAddr>) -> Interface {
        let selects = self.selects_interface || self.hints.get(name).is_some_and(|hints| hints.selects_interface);
        let address = address.filter(|_| selects && self.config.interface != Interface::None);
        let attached = self.attachments.iter().filter(|(subnet, _)| address.is_some_and(|ip| subnet.contains(ip)));
        let attached =
            attached.max_by_key(|(subnet, _)| subnet.prefix()).map(|(_, name)| Interface::Named(name.clone()));
        wanted.interface.clone().or(attached).unwrap_or_else(|| self.config.interface.clone())
    }
}

fn absence(
    readiness: &Readiness,
    sync: EndpointSync,
    wanted: &Wanted,
    host: &Host,
    address: IpAddr,
) -> Option<Absence> {
    let is_denied = sync == EndpointSync::Denied;
    if is_denied && wanted.is_local && !readiness.is_there() {
        let reason =
            "externalTrafficPolicy Local requires permission to list and watch endpointslices.discovery.k8s.io";
        return Some(Absence::Everywhere(reason.to_owned()));
    }
    if !is_denied && !readiness.is_there() && (wanted.is_local || !wanted.without_endpoints) {
        let family = if address.is_ipv6() { "IPv6" } else { "IPv4" };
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
fn is_status_wrong(wanted: &Wanted, addresses: &[IpAddr], outcome: &Outcome) -> bool {
    match wanted.origin {
        Origin::None if wanted.addresses.is_empty() => wanted.is_assigned,
        Origin::Words | Origin::None => {
            let is_disputed = |address: &&IpAddr| {
                let whose = outcome.asked.reserved.get(address).filter(|_| !addresses.contains(address));
                whose.is_some_and(|whose| ![Whose::ApiServer, Whose::ClusterIp].contains(whose))
            };
            let disputed: Vec<&IpAddr> = wanted.addresses.iter().filter(is_disputed).collect();
            let there = wanted.ingress.iter().filter(|address| !disputed.contains(address));
            let is_mark_wrong = wanted.is_assigned == addresses.is_empty();
            !there.eq(addresses) || (is_mark_wrong && (!addresses.is_empty() || disputed.is_empty()))
        }
        Origin::Status => false,
        Origin::Over => wanted.is_assigned,
    }
}
