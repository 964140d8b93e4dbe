//! Keeps the findings about each Service current. The status and the Events both show these. Performs no I/O.
//!
//! A finding is held back while it may be a normal step, such as pods that are starting.
//!
//! A node does not watch all others. If it has a *doubt* that any node announces a Service, it asks for a *survey*: one
//! list of the member Leases.
//!
//! [`Checker`] decides what is wrong with one Service now. The daemon and `vipcast check` both run it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::base::findings::{Finding, Findings, Severity};
use crate::base::message::Message;
use crate::base::schedule::Schedule;
use crate::base::time::Instant;
use crate::base::vip::{Interface, Nodes, ObjectName};
use crate::controller::findings::{
    INVALID_REQUEST, NO_ADDRESS, NO_BGP_SESSION, NO_ELIGIBLE_NODE, NO_USABLE_POOL, NODE_ADDRESS_DOWN, OUTSIDE_POOL,
    POOL_FULL, STATUS_OVERWRITTEN, STOP_OTHER_CONTROLLER, service_error, service_warning, similar,
};
use crate::controller::ipam::ledger::PoolErrors;
use crate::controller::ipam::pool::PoolError;
use crate::controller::ipam::pools::Pools;
use crate::controller::model::Model;
use crate::controller::readiness::local_policy_reason;
use crate::controller::reconciled::{Overwrites, Reconciled};
use crate::controller::request::pooled::RequestedAddresses;
use crate::controller::writer::view::View;
use crate::controller::{AddressSource, ServiceVerdict};
use crate::integrations::kube::inventory::Inventory;
use crate::integrations::kube::nodes::NodeAddresses;
use crate::ownership::placement::demand::Demand;
use crate::ownership::placement::eligibility::{Candidate, announcement_problem, explain};
use crate::ownership::placement::report::{Impairment, MemberState, Report};
use crate::ownership::placement::roster::ObservedLease;
use crate::settings::{PoolName, shortened};

/// How long a fault has to last: pods or sessions may be starting, or an address may be moving.
const DELAY: Duration = Duration::from_secs(10);
/// How long a Service may wait for the allocator or a DHCP server without a known cause.
const ALLOCATION_DELAY: Duration = Duration::from_secs(60);
/// How long a status has to stay as vipcast wrote it, before another controller counts as stopped.
const OVERWRITE_HOLD: Duration = Duration::from_secs(60);
/// The time between the surveys of two nodes, which keeps the load on the API linear in the size of the cluster.
const SURVEY_SPACING: Duration = Duration::from_secs(1);
/// How long a survey can dispel doubts.
const SURVEY_LIFETIME: Duration = Duration::from_secs(300);

/// A member Lease of this age has no running writer, even if the clocks differ by minutes.
const ABANDONED_AFTER: Duration = Duration::from_secs(600);

/// The findings about all Services.
#[derive(Debug, Default)]
pub(super) struct Diagnosis {
    observed: Observations,
    entries: BTreeMap<ObjectName, Box<[Entry]>>,
    /// The findings that are due.
    reported: Findings,
    /// When each Service has to be checked although its inputs have not changed.
    schedule: Schedule<ObjectName>,
    /// The Services in doubt, each with the time from which a survey counts against it.
    doubts: Schedule<ObjectName>,
    /// The Services whose status is being overwritten, each with the time when that counts as over.
    overwritten_until: Schedule<ObjectName>,
    /// The result of the last survey, and when it began.
    members: Members,
    surveyed_at: Option<Instant>,
}

impl Diagnosis {
    /// Checks the `changed` Services, and adds those to them that `observed` or the time affect.
    pub(super) fn update(
        &mut self,
        now: Instant,
        view: &View,
        observed: Observations,
        changed: &mut BTreeSet<ObjectName>,
    ) {
        let earlier = std::mem::replace(&mut self.observed, observed);
        let Observations { reconciled, pool_errors, context } = &self.observed;
        if *context != earlier.context {
            changed.extend(view.desired.verdicts.keys().cloned());
        }
        changed.extend(pool_errors.changed_keys(&earlier.pool_errors).cloned());
        for change in reconciled.remarks.changes_since(&earlier.reconciled.remarks) {
            changed.insert(change.key.clone());
            let [old, new] = [change.old, change.new].map(|remarks| remarks.and_then(|remarks| remarks.overwrites));
            // A single overwrite may be the last act of a predecessor.
            if old != new && new.is_some_and(|overwrites| overwrites.count > 1) {
                self.overwritten_until.insert(change.key.clone(), now + OVERWRITE_HOLD);
            }
        }
        while let Some(service) = self.overwritten_until.pop_due(now) {
            changed.insert(service);
        }
        for change in reconciled.demands.changes_since(&earlier.reconciled.demands) {
            let demands = change.old.into_iter().chain(change.new).flat_map(|demands| demands.iter());
            changed.extend(demands.map(|demand| demand.service.clone()));
        }
        while let Some(service) = self.schedule.pop_due(now) {
            changed.insert(service);
        }

        for service in changed.iter() {
            let entries = self.check(now, view, service);
            self.store(now, service, entries);
        }
    }

    fn check(&mut self, now: Instant, view: &View, service: &ObjectName) -> Vec<Entry> {
        let doubted_from = self.doubts.get(service).unwrap_or(now + DELAY);
        self.doubts.remove(service);
        let Some(verdict) = view.desired.verdicts.get(service) else { return Vec::new() };
        let checker = Checker { view, observed: &self.observed, members: &self.members, verdict };

        let mut entries = Vec::new();
        for finding in checker.findings() {
            let due = if is_certain(&finding) { now } else { now + DELAY };
            entries.push(Entry { finding, due });
        }

        if self.overwritten_until.get(service).is_some() {
            entries.extend(checker.overwrite_finding().map(|finding| Entry { finding, due: now }));
        }

        // The remaining findings are less specific, so they apply only if nothing else explains the outage.
        if entries.iter().any(|entry| entry.finding.severity == Severity::Error) {
            return entries;
        }
        if let Some(finding) = checker.still_waiting() {
            entries.push(Entry { finding, due: now + ALLOCATION_DELAY });
        } else if checker.is_in_doubt() {
            self.doubts.insert(service.clone(), doubted_from);
            if self.surveyed_at.is_some_and(|at| doubted_from <= at) {
                entries.extend(checker.explain_outage().map(|finding| Entry { finding, due: now }));
            }
        }
        entries
    }

    /// Replaces the entries of a Service. A finding that it had before keeps its time.
    fn store(&mut self, now: Instant, service: &ObjectName, mut entries: Vec<Entry>) {
        for earlier in self.entries.remove(service).unwrap_or_default() {
            match entries.iter_mut().find(|entry| entry.finding == earlier.finding) {
                Some(entry) => entry.due = entry.due.min(earlier.due),
                None => _ = self.reported.remove(&earlier.finding),
            }
        }
        self.reported.extend(entries.iter().filter(|entry| entry.due <= now).map(|entry| entry.finding.clone()));

        match entries.iter().map(|entry| entry.due).filter(|due| now < *due).min() {
            Some(due) => self.schedule.insert(service.clone(), due),
            None => self.schedule.remove(service),
        }
        if !entries.is_empty() {
            self.entries.insert(service.clone(), entries.into());
        }
    }

    /// Applies a survey that began `at` this time. The next update checks the Services that it affects.
    pub(super) fn set_members(&mut self, at: Instant, view: &View, members: Members) {
        let affected: Vec<&ObjectName> =
            if members == self.members { self.doubts.keys().collect() } else { view.desired.verdicts.keys().collect() };
        for service in affected {
            self.schedule.insert(service.clone(), at);
        }
        self.members = members;
        self.surveyed_at = Some(at);
    }

    /// When the member Leases have to be listed. `None` if this node has never had a lasting doubt.
    pub(super) fn next_survey(&self, view: &View) -> Option<Instant> {
        let spacing = |nodes: usize| SURVEY_SPACING * u32::try_from(nodes).unwrap_or_default();
        let interval = DELAY.max(spacing(self.observed.context.inventory.len()));
        let Some(doubted_from) = self.doubts.next() else {
            return self.surveyed_at.map(|at| at + interval.max(SURVEY_LIFETIME));
        };
        let turn = doubted_from + spacing(view.placements.write_position.unwrap_or_default());
        Some(self.surveyed_at.map_or(turn, |at| turn.max(at + interval)))
    }

    pub(super) const fn members(&self) -> &Members {
        &self.members
    }

    /// When the next finding is due.
    pub(super) fn next(&self) -> Option<Instant> {
        self.schedule.next().into_iter().chain(self.overwritten_until.next()).min()
    }

    pub(super) const fn findings(&self) -> &Findings {
        &self.reported
    }

    pub(super) fn findings_of(&self, service: &ObjectName) -> impl Iterator<Item = &Finding> {
        let all = self.entries.get(service).into_iter().flatten().map(|entry| &entry.finding);
        all.filter(|finding| self.reported.contains(*finding))
    }

    pub(super) const fn sessions(&self) -> Sessions {
        self.observed.context.sessions
    }
}

/// The inputs besides the [`View`].
#[derive(Debug, Default)]
pub(super) struct Observations {
    pub(super) reconciled: Reconciled,
    pub(super) pool_errors: PoolErrors,
    /// A change of this affects all Services.
    pub(super) context: Context,
}

/// A finding that applies now.
#[derive(Debug)]
struct Entry {
    finding: Finding,
    /// When it has lasted long enough to be reported.
    due: Instant,
}

/// Whether a finding is never a normal step, so that it is reported at once.
pub(super) fn is_certain(finding: &Finding) -> bool {
    [INVALID_REQUEST, OUTSIDE_POOL, POOL_FULL, NO_USABLE_POOL].contains(&finding.code)
}

/// One Service, and all that this node knows about it.
pub(super) struct Checker<'a> {
    pub(super) view: &'a View,
    pub(super) observed: &'a Observations,
    pub(super) members: &'a Members,
    pub(super) verdict: &'a ServiceVerdict,
}

impl Checker<'_> {
    /// The findings that need no survey.
    pub(super) fn findings(&self) -> Vec<Finding> {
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

    fn overwrite_finding(&self) -> Option<Finding> {
        let name = &self.verdict.name;
        let Overwrites { address, .. } = self.observed.reconciled.remarks.get(name)?.overwrites?;
        let action = match address {
            Some(address) => format!("overwriting the status with {address}"),
            None => "removing the addresses from the status".to_owned(),
        };
        let message = Message::new(format!("another controller keeps {action}"), STOP_OTHER_CONTROLLER);
        Some(service_error(STATUS_OVERWRITTEN, name, &message))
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

    /// The addresses that some node has to announce.
    fn announced_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let ServiceVerdict { addresses, evidence, .. } = self.verdict;
        addresses.iter().copied().filter(|address| !evidence.on_nodes.contains(address))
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
    fn still_waiting(&self) -> Option<Finding> {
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

    /// Whether this node has no evidence that any node announces the Service.
    fn is_in_doubt(&self) -> bool {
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
    pub(super) fn explain_outage(&self) -> Option<Finding> {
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
        let lacks_session = |Report { profile, .. }: &Report| match profile.asn {
            Some(_) => profile.impairments.contains(&Impairment::Disconnected),
            None => has_advertisements && profile.lacks_session,
        };
        if !eligible.into_iter().all(lacks_session) {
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
        let mut demands = self.observed.reconciled.demands.get(&address).into_iter().flat_map(|all| all.iter());
        if let Some(demand) = demands.find(|demand| demand.service == self.verdict.name) {
            return Some(self.members_for(demand));
        }

        // An address that has only BGPAdvertisements has no demand.
        let remarks = self.observed.reconciled.remarks.get(&self.verdict.name);
        let local_nodes = remarks.and_then(|remarks| remarks.local_advertisers.as_ref());
        let selections = local_nodes.map_or_else(|| self.advertising_nodes(address), |nodes| vec![nodes]);
        selections.first()?;
        let is_selected = |report: &&Report| selections.iter().any(|nodes| nodes.contains(&report.node));
        let eligible: Vec<&Report> = self.members.running().filter(is_selected).collect();
        Some(match local_nodes {
            _ if !eligible.is_empty() => Ok(eligible),
            Some(nodes) => Err(Message::new(local_policy_reason(nodes), "run vipcast there, or move the pods")),
            None => Err(Message::new(
                "no node that its BGPAdvertisements select runs vipcast",
                "correct their nodeSelectors",
            )),
        })
    }

    fn members_for(&self, demand: &Demand) -> Result<Vec<&Report>, Message> {
        let mut links = self.members.0.iter().flat_map(|report| &report.profile.links);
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

/// The inputs that all Services share.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Context {
    pub(super) pools: Option<Pools>,
    pub(super) pool_name: Option<PoolName>,
    pub(super) inventory: Arc<Inventory>,
    pub(super) nodes: Arc<NodeAddresses>,
    pub(super) sessions: Sessions,
    /// Whether this node has no BGP session or carrier, and needs one for elected addresses.
    pub(super) is_disconnected: bool,
}

/// The BGP sessions of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Sessions {
    #[default]
    NoPeers,
    Established,
    Down,
    /// None is established, and none can be: all peers are nodes, and not only this one, which may run a router.
    NoRouter,
}

impl Sessions {
    /// The state of a node without a session. An unnumbered peer has no address.
    pub(super) fn down(peers: &[Option<IpAddr>], nodes: &BTreeMap<String, Vec<IpAddr>>, own_name: &str) -> Self {
        let mut state = Self::NoPeers;
        for peer in peers {
            match nodes.iter().find(|(_, addresses)| peer.is_some_and(|peer| addresses.contains(&peer))) {
                None => return Self::Down,
                Some((node, _)) if node != own_name => state = Self::NoRouter,
                Some(_) if state == Self::NoPeers => state = Self::Down,
                Some(_) => {}
            }
        }
        state
    }

    pub(super) const fn are_down(self) -> bool {
        matches!(self, Self::Down | Self::NoRouter)
    }
}

/// The nodes that run vipcast. Empty if they are unknown.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Members(Vec<Report>);

impl Members {
    /// `now` is the time since 1970.
    pub(super) fn new(leases: Vec<ObservedLease>, now: Duration) -> Self {
        let oldest = now.saturating_sub(ABANDONED_AFTER).as_secs();
        let renewed = leases.into_iter().filter(|lease| lease.renewed.is_none_or(|time| oldest < time.seconds()));
        Self(renewed.map(|lease| lease.report.value).collect())
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn running(&self) -> impl Iterator<Item = &Report> {
        self.0.iter().filter(|report| report.state != MemberState::Revoked)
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

#[cfg(test)]
mod tests;
