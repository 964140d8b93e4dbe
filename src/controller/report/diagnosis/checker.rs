//! Decides what is wrong with one Service, from what this node knows by itself. Performs no I/O.

use std::net::IpAddr;

use super::{Context, Members, Observations};
use crate::findings::{
    INVALID_REQUEST, NO_ADDRESS, NO_ELIGIBLE_NODE, NO_USABLE_POOL, NODE_ADDRESS_DOWN, NODE_REPORTS_VIP, OUTSIDE_POOL,
    POOL_FULL, STATUS_OVERWRITTEN, STOP_OTHER_CONTROLLER, service_error, service_warning, similar,
};
use crate::pools::Pools;
use crate::pools::config_map::PoolError;
use crate::pools::model::Model;
use crate::reconcile::ServiceVerdict;
use crate::reconcile::output::Overwrites;
use crate::report::reported_vips;
use crate::request::AddressSource;
use crate::request::pooled::RequestedAddresses;
use crate::request::readiness::local_policy_reason;
use crate::writer::view::View;
use vipcast_base::findings::{Finding, Severity};
use vipcast_base::message::Message;
use vipcast_settings::shortened;

/// One Service, and all that this node knows about it.
pub(crate) struct Checker<'a> {
    pub(crate) view: &'a View,
    pub(crate) observed: &'a Observations,
    pub(crate) members: &'a Members,
    pub(crate) verdict: &'a ServiceVerdict,
}

impl Checker<'_> {
    /// The findings that need no survey.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        let ServiceVerdict { name, request, refusals, .. } = self.verdict;
        if request.address_source == AddressSource::Withdrawn {
            return Vec::new();
        }
        let remarks = self.observed.reconciled.remarks.get(name);
        let mut findings = remarks.map(|remarks| remarks.findings.clone()).unwrap_or_default();

        // A remark that the request is invalid only refers to the refusals.
        let is_invalid = findings.extract_if(.., |finding| finding.code == INVALID_REQUEST).count() > 0;
        let refusal = if is_invalid || self.is_refused() { service_error } else { service_warning };
        for message in refusals {
            if findings.iter().all(|finding| finding.cause != message.cause) {
                findings.push(refusal(INVALID_REQUEST, name, message));
            }
        }
        findings.extend(self.pool_finding());
        findings.extend(self.verdict.evidence.on_nodes.iter().filter_map(|address| self.check_node(*address)));
        let reported = remarks.into_iter().flat_map(|remarks| &remarks.reported_vips);
        findings.extend(reported.filter_map(|vip| self.check_reported_vip(*vip)));

        if findings.iter().all(|finding| finding.severity != Severity::Error) {
            findings.extend(self.placement_finding());
        }
        findings
    }

    /// Whether the Service is down because of its refusals.
    fn is_refused(&self) -> bool {
        let ServiceVerdict { request, pool_request, addresses, needs_address, .. } = self.verdict;
        // With MetalLB's objects, the allocator leaves a refused address in the status.
        let is_final = pool_request.as_ref().is_some_and(|pool_request| {
            pool_request.addresses == RequestedAddresses::Invalid || !request.addresses.is_empty()
        });
        let awaits_address = (*needs_address && !is_final) || !request.dhcp_requests.is_empty();
        (addresses.is_empty() && !awaits_address) || request.attributes.is_none()
    }

    fn pool_finding(&self) -> Option<Finding> {
        let ServiceVerdict { name, addresses, needs_address, .. } = self.verdict;
        let error = if *needs_address { self.observed.pool_errors.get(name)? } else { return None };
        let Context { pools, pool_name, .. } = &self.observed.context;
        let detailed = match (error, pools, pool_name) {
            (PoolError::Missing { namespace }, Some(Pools::ConfigMap(pool)), Some(pool_name)) => {
                Some(pool.explain_missing(pool_name, namespace))
            }
            (_, Some(Pools::Objects(model)), _) => explain_missing_object(error, model),
            _ => None,
        };
        let message = detailed.unwrap_or_else(|| error.message());
        let code = match error {
            PoolError::NoFreeAddress { .. }
            | PoolError::Exhausted { .. }
            | PoolError::OnlyOnNodes { .. }
            | PoolError::OnlyReserved { .. } => POOL_FULL,
            PoolError::NotRenumbered { .. } => OUTSIDE_POOL,
            PoolError::Missing { .. }
            | PoolError::Invalid { .. }
            | PoolError::NoRange { .. }
            | PoolError::Unknown { .. }
            | PoolError::NotAdmitted { .. }
            | PoolError::OutsidePools { .. }
            | PoolError::OtherPool { .. }
            | PoolError::InUse { .. }
            | PoolError::RequestedOnNode { .. }
            | PoolError::NoCandidate => NO_USABLE_POOL,
        };
        let finding = if addresses.is_empty() { service_error } else { service_warning };
        Some(finding(code, name, &message))
    }

    pub(super) fn overwrite_finding(&self) -> Option<Finding> {
        let name = &self.verdict.name;
        let Overwrites { address, .. } = self.observed.reconciled.remarks.get(name)?.overwrites?;
        let action = match address {
            Some(address) => format!("overwriting the status with {address}"),
            None => "removing the addresses from the status".to_owned(),
        };
        let message = Message::new(format!("another controller keeps {action}"), STOP_OTHER_CONTROLLER);
        Some(service_error(STATUS_OVERWRITTEN, name, &message))
    }

    fn check_reported_vip(&self, vip: IpAddr) -> Option<Finding> {
        let nodes = Option::as_ref(&self.observed.context.nodes)?;
        let (node, _) = reported_vips::node_ips(nodes).find(|(_, address)| *address == vip)?;
        Some(service_warning(NODE_REPORTS_VIP, &self.verdict.name, &reported_vips::message(node, vip)))
    }

    /// Why the Service is unreachable at a node's own address, which cannot move.
    fn check_node(&self, address: IpAddr) -> Option<Finding> {
        let name = &self.verdict.name;
        let Context { inventory, nodes, .. } = &self.observed.context;
        let remarks = self.observed.reconciled.remarks.get(name);
        let mut local_endpoints = remarks.into_iter().flat_map(|remarks| &remarks.local_endpoints);
        let endpoints = local_endpoints.find(|(own, _)| *own == address).map(|(_, nodes)| nodes);

        // The list is empty if the account cannot read it.
        let nodes = Option::as_ref(nodes).filter(|nodes| !nodes.is_empty())?;
        let owner = nodes.iter().find(|(_, addresses)| addresses.contains(&address)).map(|(node, _)| node);
        let message = match (owner, endpoints) {
            (None, _) => Message::new(
                format!("no Node has {address} any more, and a node's address does not fail over"),
                "restore the node, or give the Service another address",
            ),
            (Some(node), _) if inventory.get(node).is_some_and(|node| !node.is_ready) => Message::new(
                format!("{address} belongs to node {node}, which is not ready, and does not fail over"),
                "repair the node, or give the Service another address",
            ),
            (Some(node), Some(endpoints)) if !endpoints.contains(node) => Message::new(
                format!("{address} belongs to node {node}, but {}", local_policy_reason(endpoints)),
                format!("run a pod on {node}, or use policy Cluster"),
            ),
            (Some(_), _) => return None,
        };
        Some(service_error(NODE_ADDRESS_DOWN, name, &message))
    }

    /// Why the Service is not served, if placement or the election on this node knows that.
    fn placement_finding(&self) -> Option<Finding> {
        let Self { view, verdict, .. } = self;
        let reason = verdict.unserved_reason.as_ref()?;
        if let Some(finding) = reason.finding(&verdict.name) {
            return Some(finding);
        }
        let is_leader = view.terms.get(&verdict.nodes).is_some_and(Option::is_some);
        if !is_leader || verdict.addresses.is_empty() || view.placements.services.contains_key(&verdict.name) {
            return None;
        }
        let remedy = "set --servicesElection, or drain that node";
        let cause = format!("node {} holds the lease but cannot announce the Service: {reason}", view.node);
        Some(service_error(NO_ELIGIBLE_NODE, &verdict.name, &Message::new(cause, remedy)))
    }

    /// The finding for a Service that waits for its first address.
    pub(super) fn still_waiting(&self) -> Option<Finding> {
        let ServiceVerdict { name, request, addresses, needs_address, .. } = self.verdict;
        let message = if !addresses.is_empty() {
            return None;
        } else if !request.dhcp_requests.is_empty() {
            Message::new("no DHCP server has leased an address", "check the server, and see the Service's Events")
        } else if *needs_address {
            Message::new(
                "no address has been allocated",
                "see the Service's Events, and the log of the holder of the Services lease",
            )
        } else {
            return None;
        };
        Some(service_error(NO_ADDRESS, name, &message))
    }
}

/// Names the invalid or misspelled IPAddressPool behind an error that only says that none was found.
fn explain_missing_object(error: &PoolError, model: &Model) -> Option<Message> {
    if let PoolError::Unknown { named } = error {
        if model.rejected_pools.contains(named.as_str()) {
            return Some(Message::new(format!("IPAddressPool {named} is invalid"), "correct it"));
        }
        let intended = similar(named, model.pools.iter().map(|pool| &*pool.name))?;
        return Some(Message::new(
            format!("metallb.io/address-pool: pool {} does not exist", shortened(named)),
            format!("did you mean {intended}?"),
        ));
    }
    if !matches!(error, PoolError::NoCandidate | PoolError::OutsidePools { .. }) {
        return None;
    }
    let rejected = model.rejected_pools.first()?;
    Some(Message::new(
        format!("no valid pool suits this Service, and IPAddressPool {rejected} is invalid"),
        "correct it",
    ))
}
