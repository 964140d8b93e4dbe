//! Explains from a list of the member Leases why no node announces a Service. Performs no I/O.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use super::{Checker, Sessions};
use crate::findings::{LAST_NODE_DRAINED, NO_BGP_SESSION, NO_ELIGIBLE_NODE, service_error};
use crate::pools::Pools;
use crate::reconcile::ServiceVerdict;
use crate::request::readiness::local_policy_reason;
use vipcast_base::findings::{Finding, Severity};
use vipcast_base::message::Message;
use vipcast_base::vip::{Interface, Nodes};
use vipcast_ownership_core::placement::demand::Demand;
use vipcast_ownership_core::placement::eligibility::{Candidate, announcement_problem, explain};
use vipcast_ownership_core::placement::report::{Impairment, MemberState, Report};
use vipcast_ownership_core::placement::roster::ObservedLease;

/// A member Lease of this age has no running writer, even if the clocks differ by minutes.
const ABANDONED_AFTER: Duration = Duration::from_secs(600);
/// A member that has not renewed for this long has failed, unless the clocks differ. An idle one renews every 12 s.
const SILENT_AFTER: Duration = Duration::from_secs(40);

/// The nodes that run vipcast. Empty if they are unknown.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Members {
    reports: Vec<Report>,
    /// The members whose report is older than [`SILENT_AFTER`].
    silent: BTreeSet<String>,
}

impl Members {
    /// `now` is the time since 1970.
    pub(crate) fn new(leases: Vec<ObservedLease>, now: Duration) -> Self {
        let mut members = Self::default();
        for ObservedLease { renewed, report, .. } in leases {
            let is_older = |age| renewed.is_some_and(|time| time.seconds() <= now.saturating_sub(age).as_secs());
            if is_older(ABANDONED_AFTER) {
                continue;
            }
            if is_older(SILENT_AFTER) {
                members.silent.insert(report.value.node.clone());
            }
            members.reports.push(report.value);
        }
        members
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.reports.is_empty()
    }

    /// Counts `node` as running. An idle node learns only at its next renewal that its Lease has been revoked.
    pub(super) fn assume_running(&mut self, node: &str) {
        for report in &mut self.reports {
            if *report.node == *node && report.state == MemberState::Revoked {
                report.state = MemberState::Idle;
            }
        }
    }

    fn running(&self) -> impl Iterator<Item = &Report> {
        self.reports.iter().filter(|report| report.state != MemberState::Revoked)
    }

    fn is_silent(&self, report: &Report) -> bool {
        self.silent.contains(&report.node)
    }
}

impl Checker<'_> {
    /// The addresses that some node has to announce.
    fn announced_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let ServiceVerdict { addresses, evidence, .. } = self.verdict;
        addresses.iter().copied().filter(|address| !evidence.on_nodes.contains(address))
    }

    /// Whether this node has no evidence that any node announces the Service.
    pub(super) fn is_in_doubt(&self) -> bool {
        let Self { view, verdict, observed, members } = self;
        if let Some(owner) = view.placements.services.get(&verdict.name) {
            return !verdict.served.is_empty() && (owner.is_none() || observed.context.is_disconnected);
        }
        if verdict.nodes != Nodes::All || self.announced_addresses().next().is_none() {
            return false;
        }
        let relies_on_others = verdict.unserved_reason.is_some();
        observed.context.sessions.are_down()
            || (relies_on_others && (members.is_empty() || self.explain_outage().is_some()))
    }

    /// Why no member announces the Service, if that is so.
    pub(crate) fn explain_outage(&self) -> Option<Finding> {
        let Self { view, verdict, .. } = self;
        if let Some(finding) = self.announced_addresses().find_map(|address| self.explain_address(address)) {
            return Some(finding);
        }

        // Only the coordinator knows the reasons that involve other Services.
        view.placements.services.get(&verdict.name)?;
        let unplaced = verdict.served.iter().find(|address| !view.placements.owners.contains_key(*address))?;
        let message = Message::new(
            format!("{unplaced} is assigned to no node"),
            "run vipcast status on the holder of the Services lease",
        );
        Some(service_error(NO_ELIGIBLE_NODE, &verdict.name, &message))
    }

    /// The finding for a Service that this drained node would advertise, if no other node does. An address with an owner
    /// needs none, because the owner keeps it until a successor has it. It is only advice if that is not certain.
    pub(super) fn explain_drain(&self) -> Option<Finding> {
        let ServiceVerdict { name, nodes, request, .. } = self.verdict;
        if *nodes != Nodes::All {
            return None;
        }
        let left = self.announced_addresses().filter(|address| self.is_last_node(*address));
        let (uncertain, lost): (Vec<IpAddr>, Vec<IpAddr>) = left.partition(|address| self.has_unknown_node(*address));
        let list = |addresses: &[IpAddr]| Vec::from_iter(addresses.iter().map(IpAddr::to_string)).join(" or ");
        let node = &self.view.node;
        let remedy = if request.is_local {
            "move the Service's pods with kubectl drain, or run vipcast undrain"
        } else {
            "restore another node, or run vipcast undrain"
        };
        if !lost.is_empty() {
            let cause = format!("node {node} is drained, and no other node serves {}", list(&lost));
            return Some(service_error(LAST_NODE_DRAINED, name, &Message::new(cause, remedy)));
        }
        uncertain.first()?;
        let cause = format!("node {node} is drained, and cannot tell whether another node serves {}", list(&uncertain));
        let remedy = format!("if the router has no route to it, {remedy}");
        let finding = service_error(LAST_NODE_DRAINED, name, &Message::new(cause, remedy));
        Some(Finding { severity: Severity::Advice, ..finding })
    }

    /// Whether a node without a recent report could advertise an address. It may run kube-vip or MetalLB, or its clock
    /// may differ. A Node that is not ready counts as failed.
    fn has_unknown_node(&self, address: IpAddr) -> bool {
        let inventory = &self.observed.context.inventory;
        // A member may run under its Node's hostname.
        let node_name = |name: &str| inventory.get_key_value(name).map_or(name, |(name, _)| name.as_str()).to_owned();
        let reporting = self.members.running().filter(|report| !self.members.is_silent(report));
        let mut known: BTreeSet<String> = reporting.map(|report| node_name(&report.node)).collect();
        known.insert(node_name(&self.view.node));
        let is_unknown =
            |name: &String| !known.contains(&node_name(name)) && inventory.get(name).is_none_or(|node| node.is_ready);

        match self.demand(address).map(|demand| &demand.endpoints) {
            Some(Some(endpoints)) => endpoints.iter().any(is_unknown),
            Some(None) => inventory.is_empty() || inventory.keys().any(is_unknown),
            None => self.selected_nodes(address).into_iter().flatten().any(is_unknown),
        }
    }

    /// Whether this node can serve an address, and all other members that can are drained, silent or without a session.
    fn is_last_node(&self, address: IpAddr) -> bool {
        let Some(Ok(eligible)) = self.eligible_members(address) else { return false };
        let is_own = |report: &&Report| *report.node == *self.view.node;
        let is_out = |report: &&Report| {
            !report.profile.is_available() || self.members.is_silent(report) || self.lacks_session(report)
        };
        eligible.iter().any(is_own) && eligible.iter().all(|report| is_own(report) || is_out(report))
    }

    /// Whether a member has no session over which it could advertise the Service.
    fn lacks_session(&self, Report { profile, .. }: &Report) -> bool {
        match profile.asn {
            Some(_) => profile.impairments.contains(&Impairment::Disconnected),
            None => self.verdict.pool_request.is_some() && profile.lacks_session,
        }
    }

    fn explain_address(&self, address: IpAddr) -> Option<Finding> {
        let ServiceVerdict { name, nodes, interface, .. } = self.verdict;
        self.members.running().next()?;
        let eligible = match self.eligible_members(address)? {
            Ok(eligible) => eligible,
            Err(reason) => return Some(service_error(NO_ELIGIBLE_NODE, name, &reason)),
        };

        if *nodes != Nodes::All {
            let problems = eligible.iter().map(|report| announcement_problem(report, address));
            let problems: Vec<Message> = problems.collect::<Option<_>>()?;
            return Some(service_error(NO_ELIGIBLE_NODE, name, problems.first()?));
        }

        let has_advertisements = self.verdict.pool_request.is_some();
        if !eligible.into_iter().all(|report| self.lacks_session(report)) {
            return None;
        }
        let cause = format!("no node that can serve {address} has a BGP session");
        let message = match self.observed.context.sessions {
            _ if has_advertisements => {
                Message::new(cause, "check that a BGPPeer selects them, and the peers in vipcast status")
            }
            // Without a router, a bound address is meant for the LAN.
            Sessions::NoRouter if *interface != Interface::None => return None,
            Sessions::NoRouter => Message::new(
                format!("{cause}, and all peers are cluster nodes"),
                "peer with a router, or set --bgpAttachIPToInterface to serve the address on the LAN as \
                 kube-vip did before v1.2.2",
            ),
            Sessions::NoPeers | Sessions::Established | Sessions::Down => Message::new(cause, "check the peers"),
        };
        Some(service_error(NO_BGP_SESSION, name, &message))
    }

    /// The members that can serve an address, or why there is none. `None` if the address needs none.
    fn eligible_members(&self, address: IpAddr) -> Option<Result<Vec<&Report>, Message>> {
        if let Some(demand) = self.demand(address) {
            return Some(self.members_for(demand));
        }

        let selections = self.selected_nodes(address);
        selections.first()?;
        let is_selected = |report: &&Report| selections.iter().any(|nodes| nodes.contains(&report.node));
        let eligible: Vec<&Report> = self.members.running().filter(is_selected).collect();
        Some(match self.local_advertisers() {
            _ if !eligible.is_empty() => Ok(eligible),
            Some(nodes) => Err(Message::new(local_policy_reason(nodes), "run vipcast there, or move the pods")),
            None => Err(Message::new(
                "no node that its BGPAdvertisements select runs vipcast",
                "correct their nodeSelectors",
            )),
        })
    }

    /// An address that has only BGPAdvertisements has no demand.
    fn demand(&self, address: IpAddr) -> Option<&Demand> {
        let demands = self.observed.reconciled.demands.get(&address)?;
        demands.iter().find(|demand| demand.service == self.verdict.name)
    }

    fn local_advertisers(&self) -> Option<&BTreeSet<String>> {
        self.observed.reconciled.remarks.get(&self.verdict.name)?.local_advertisers.as_ref()
    }

    /// The nodes that should advertise an address without a demand.
    fn selected_nodes(&self, address: IpAddr) -> Vec<&BTreeSet<String>> {
        self.local_advertisers().map_or_else(|| self.advertising_nodes(address), |nodes| vec![nodes])
    }

    fn members_for(&self, demand: &Demand) -> Result<Vec<&Report>, Message> {
        let mut links = self.members.reports.iter().flat_map(|report| &report.profile.links);
        let is_on_a_lan = std::cell::LazyCell::new(|| links.any(|link| link.contains(demand.address)));
        let mut eligible = Vec::new();
        let mut furthest_obstacle = None;
        for report in self.members.running() {
            // Most nodes of a large cluster have no endpoint, and need no lookup.
            let node =
                if demand.allows(&report.node) { self.observed.context.inventory.get(&report.node) } else { None };
            let labels = node.map(|node| &node.labels);
            let candidate = Candidate { name: &report.node, profile: &report.profile, labels };
            match candidate.obstacle(demand, || *is_on_a_lan) {
                None => eligible.push(report),
                obstacle => furthest_obstacle = furthest_obstacle.max(obstacle),
            }
        }
        if eligible.is_empty() { Err(explain(demand, furthest_obstacle.as_ref())) } else { Ok(eligible) }
    }

    /// The nodes of each BGPAdvertisement that covers an address.
    fn advertising_nodes(&self, address: IpAddr) -> Vec<&BTreeSet<String>> {
        let Some(Pools::Objects(model)) = &self.observed.context.pools else { return Vec::new() };
        let (Some(pool), Some(request)) = (model.pool_of(address), &self.verdict.pool_request) else {
            return Vec::new();
        };
        let covering = model.bgp.iter().filter(|bgp| bgp.coverage.covers(&pool.name, &request.labels));
        covering.map(|bgp| &bgp.coverage.nodes).collect()
    }
}
