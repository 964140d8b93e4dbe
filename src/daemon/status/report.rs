//! Builds the status document from a snapshot of the node's components: health, elections, peers, Services and VIPs.
//!
//! A VIP is listed if the control plane or a Service requests it, which is called a *claim*, or if it is still bound. A
//! claim from MetalLB's BGPAdvertisements names its own *routes*, which may be shorter prefixes for some peers only.
//! Any other claim is announced as a host route, or on the LAN.
//!
//! The `why_not` field explains why a VIP is not fully announced. A VIP passes three stages, and the first that is
//! incomplete gives the reason:
//!
//! 1. The election, placement or health check gives this node a [`Grant`] to serve it.
//! 2. The announcer binds it.
//! 3. Every peer or LAN receives the announcement.
//!
//! The routes that MetalLB's BGPAdvertisements name need no binding, and are explained separately.
//! Other programs read the reason codes instead of these sentences.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use ipnetwork::IpNetwork;

use super::document::{self, Announced, LastHolder, Mode, NodeStatus, Role, Since, VERSION, health_state, seconds};
use super::history::EventLog;
use super::sent_attributes::SentAttributes;
use super::snapshot::{Snapshot, has_no_api_server};
use super::timestamps::{Moment, Utc};
use crate::announcer::ElasticIpStatuses;
use crate::base::clock::{now, wall};
use crate::base::findings::{Kind, Severity};
use crate::base::time::{Instant, Until};
use crate::base::vip::{
    Announcement, Claim, Condition, DesiredVip, Grant, Leftovers, NodeHealth, Nodes, ObjectName, Owner, Route, Vip,
};
use crate::controller::ServiceVerdict;
use crate::daemon::balance::Backend;
use crate::daemon::balance::setup::Balancer;
use crate::daemon::reload::ReloadStatus;
use crate::ownership::election::groups::ElectionState;
use crate::ownership::election::history::{History, ObservedHolder};
use crate::ownership::election::{self, Leadership, candidates};
use crate::ownership::health::HealthState;
use crate::protocols::bfd;
use crate::protocols::bgp::adj_out::{Path, Unsendable};
use crate::protocols::bgp::{Direction, PeerKey, PeerStatus, StatusMessage};

/// Why a member of the election is not ready.
const NOT_VOTING: &str = "this election member is not voting yet";
const NO_HOLDER: &str = "the lease has no known holder";
/// Why a VIP is not announced under the bootstrap rule.
const BOOTSTRAP: &str = "access to the lease is forbidden, so the VIP is bound for local use only (bootstrap)";

/// The inputs of the status document, apart from failover and the optional features.
pub(crate) struct Report<'a> {
    pub(crate) node: &'a str,
    pub(crate) started: Instant,
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) log: &'a EventLog,
    /// The configured peer descriptions.
    pub(crate) descriptions: &'a BTreeMap<PeerKey, String>,
    pub(crate) netlink_failures: u64,
    /// Whether all peers come from MetalLB's BGPPeers. They receive only the routes of its BGPAdvertisements.
    pub(crate) has_only_routed_peers: bool,
    /// The reading of the clocks to which all times in the document refer.
    pub(crate) moment: Moment,
}

impl Report<'_> {
    /// Builds the whole document. The fields for failover and the optional features are left empty.
    pub(crate) fn document(&self) -> NodeStatus {
        let Self { snapshot, moment, .. } = self;
        let main_election = snapshot.elections.main();
        let other_elections =
            snapshot.elections.all.iter().filter(|(lease, _)| snapshot.elections.main.as_ref() != Some(lease));

        NodeStatus {
            version: VERSION,
            vipcast: env!("CARGO_PKG_VERSION").to_owned(),
            node: self.node.to_owned(),
            time: Utc(moment.wall).to_string(),
            started: Since::new(self.started, moment),
            mode: if snapshot.elections.is_enabled { Mode::Lease } else { Mode::Anycast },
            configuration: report_configuration(&snapshot.reload, moment),
            vips: self.vips(),
            services: self.services(),
            services_down: self.services_down(),
            reason_codes: self.reason_codes(),
            leadership: main_election.map(|(lease, election)| self.leadership(lease, election)),
            other_leases: other_elections.map(|(lease, election)| self.leadership(lease, election)).collect(),
            other_nodes: snapshot.other_nodes.iter().map(report_other_node).collect(),
            balancers: snapshot.balancers.iter().map(report_balancer).collect(),
            health: self.health(),
            drain: self.drain(),
            peers: snapshot.peers.iter().map(|(key, peer)| self.peer(key, peer)).collect(),
            sent_attributes: snapshot.peers.iter().flat_map(|(key, peer)| sent_attributes(key, peer)).collect(),
            events: self.events(),
            event_counts: self.log.events.counts().clone(),
            netlink_failures: self.netlink_failures,
            ..NodeStatus::default()
        }
    }

    fn events(&self) -> Vec<document::Event> {
        let events = self.log.events.iter().map(|event| document::Event {
            at: Since::new(event.at, &self.moment),
            kind: event.kind,
            text: event.text.clone(),
        });
        events.collect()
    }

    pub(crate) fn health(&self) -> document::HealthReport {
        let reasons = self.health_reasons();
        let error = self.snapshot.health.last_error.as_ref();
        document::HealthReport {
            state: self.state_name(),
            since: Since::new(self.log.health_since, &self.moment),
            reason: join_reasons(&reasons),
            last_error: error.map(|error| document::TimedMessage {
                at: Since::new(error.at, &self.moment),
                text: error.text.clone(),
            }),
        }
    }

    /// The value of [`document::HealthReport::state`].
    fn state_name(&self) -> String {
        // Without Kubernetes or etcd, the nodes vote among themselves as *members*. One that does not vote yet is not
        // ready, because restarting another member now could break the quorum.
        if self.snapshot.is_not_voting {
            return health_state::WAITING.to_owned();
        }

        let checks = &self.snapshot.health;
        let is_worker = has_no_api_server(checks);
        let serves_services = self.snapshot.for_services.health == NodeHealth::Healthy;

        let state = match (self.snapshot.condition.health, checks.state) {
            // Without a health check, the node is only assumed to be healthy.
            (NodeHealth::Healthy, HealthState::Off) => health_state::UNCHECKED,
            // A worker always fails the API server check, which must not make it unready.
            (NodeHealth::Unhealthy, _) if is_worker && serves_services => health_state::SERVICES_ONLY,
            (health, _) => candidates::encode_health(health),
        };
        state.to_owned()
    }

    /// The main reason for the state, followed by the problems that do not affect it.
    fn health_reasons(&self) -> Vec<String> {
        let reason = &self.snapshot.condition.reason;
        let mut reasons = Vec::new();
        if self.snapshot.is_not_voting {
            reasons.push(NOT_VOTING.to_owned());
        } else if !reason.is_empty() {
            reasons.push(reason.clone());
        } else if let Some(problem) = &self.snapshot.quorum_problem {
            reasons.push(problem.clone());
        }

        // Lease failures do not change the state: they usually affect all nodes, and must not fail readiness probes.
        reasons.extend(self.snapshot.elections.problem(self.moment.now));
        reasons.extend(self.snapshot.placements.problem.clone());
        reasons.extend(self.snapshot.balancers.iter().filter_map(Balancer::problem));
        reasons
    }

    /// A drain is done once it is in effect, no VIP is bound, and every peer has received the withdrawals.
    fn drain(&self) -> document::Drain {
        let drains = &self.snapshot.drains;
        let is_withdrawn = self.snapshot.peers.values().all(|peer| peer.outstanding.is_empty());
        document::Drain {
            drained: drains.is_wanted(),
            by_hand: drains.manual.is_some(),
            persistent: drains.manual.is_some_and(|manual| manual.persistent),
            cordoned: drains.cordoned,
            since: drains.since.map(|since| Since::new(since, &self.moment)),
            done: drains.is_effective && self.snapshot.announcer.bound_or_retained().is_empty() && is_withdrawn,
        }
    }

    /// Describes the election for `lease`.
    ///
    /// A lease still names its holder after that node has failed. A holder that has stopped renewing is *stale*, and is
    /// reported as the previous holder of a vacant lease.
    fn leadership(&self, lease: &ObjectName, election: &ElectionState) -> document::Leadership {
        let ElectionState { leadership, history, candidates, .. } = election;
        let now = self.moment.now;
        let is_holder_stale = election.is_old(now);

        let standby_until = self.standby_until(lease);
        let holder = self.holder(election);
        // A follower has a deadline only as a standby.
        let (term, until) = match leadership {
            Leadership::Held { until, term, .. } => (Some(*term), Some(*until)),
            Leadership::Follower { .. } => (None, standby_until),
        };
        let role = self.role(leadership, holder.as_deref(), standby_until);

        // A holder that has stopped renewing is reported as gone since its last renewal.
        let since = match &history.renewed {
            Some(renewal) if is_holder_stale => renewal.at,
            Some(_) | None => self.log.leadership_since.get(lease).copied().unwrap_or(self.started),
        };
        let last_renewal = match &history.renewed {
            Some(renewal) if role == Role::Holder => Some(Since::new(renewal.at, &self.moment)),
            Some(_) | None => None,
        };
        let last_holder = if is_holder_stale { &history.holder } else { &history.former };
        let other_candidates =
            candidates.iter().map(|candidate| &candidate.node).filter(|node| Some(*node) != holder.as_ref());

        document::Leadership {
            fit_others: other_candidates.cloned().collect(),
            lease: lease.to_string(),
            role,
            holder,
            term,
            seconds_left: until.map(|until| seconds(until - now)),
            since: Since::new(since, &self.moment),
            last_holder: last_holder.as_ref().map(to_last_holder),
            handover: describe_handover(leadership, history),
            renewed: last_renewal,
            changes: history.changes,
            handovers: history.handovers,
        }
    }

    /// The node that is reported as the holder of the lease.
    fn holder(&self, election: &ElectionState) -> Option<String> {
        match &election.leadership {
            Leadership::Held { .. } => Some(self.node.to_owned()),
            // A holder that has stopped renewing is reported as the last holder instead.
            Leadership::Follower { .. } if election.is_old(self.moment.now) => None,
            Leadership::Follower { holder, .. } => holder.clone(),
        }
    }

    /// This node's role in an election.
    fn role(&self, leadership: &Leadership, holder: Option<&str>, standby_until: Option<Instant>) -> Role {
        match leadership {
            Leadership::Held { .. } => Role::Holder,
            // The lease has this node's name, but this process does not hold it.
            Leadership::Follower { .. } if holder == Some(self.node) => Role::Twin,
            Leadership::Follower { .. } if standby_until.is_some() => Role::Standby,
            Leadership::Follower { .. } => Role::Follower,
        }
    }

    /// Until when this node advertises standby routes for the lease, if it does.
    fn standby_until(&self, lease: &ObjectName) -> Option<Instant> {
        let grant = self.snapshot.facts.grant(&Nodes::Holder(lease.clone()));
        // A standby whose grant has expired announces nothing.
        grant.standby_until().filter(|until| self.moment.now < *until)
    }

    fn peer(&self, key: &PeerKey, peer: &PeerStatus) -> document::Peer {
        let negotiated = peer.session();
        let traffic = peer.traffic.counts();

        document::Peer {
            peer: key.to_string(),
            description: self.descriptions.get(key).cloned(),
            router: peer.found.map(|address| address.to_string()),
            state: peer.state.to_string(),
            since: Since::new(peer.since, &self.moment),
            local: peer.local.map(|local| local.to_string()),
            times_up: peer.established_count,
            hold_time_seconds: negotiated.map(|negotiated| negotiated.hold_time.map_or(0, |hold| hold.as_secs())),
            bfd: peer.bfd.as_ref().map(|bfd| bfd_session(bfd, &self.moment)),
            last_error: peer.last_error.clone(),
            last_down: peer.last_down.as_ref().map(|message| timed_message(message, &self.moment)),
            last_sent: peer.last_sent.as_ref().map(|message| timed_message(message, &self.moment)),
            last_received: peer.last_received.as_ref().map(|message| timed_message(message, &self.moment)),
            announced: peer.announced.keys().map(ToString::to_string).collect(),
            unsendable: unsendable_routes(peer),
            heard: traffic.last_received_at.map(|at| Since::new(at, &self.moment)),
            messages: counts_by_direction(&traffic.messages, |kind| kind.name().to_owned()),
            notifications: counts_by_direction(&traffic.notifications, |(code, subcode)| format!("{code}/{subcode}")),
        }
    }

    /// Why the VIP itself is not fully announced. `None` if it is.
    ///
    /// `claim` is the request for the VIP by the control plane or a Service. `desired` is what this node should do with
    /// it, and is `None` without an active grant.
    fn why_unannounced(&self, vip: Vip, desired: Option<&DesiredVip>, claim: Option<&Claim>) -> Option<String> {
        let is_bound = self.snapshot.announcer.bound.contains(&vip);
        match (desired, claim) {
            (Some(DesiredVip::Bind { .. }), _) => Some(BOOTSTRAP.to_owned()),
            (Some(desired), _) if desired.is_bound() && !is_bound => Some(self.why_unbound(vip)),
            (Some(DesiredVip::Announce(announcement)), _) => self.why_incomplete(vip, announcement),
            // Without a claim, the VIP is listed only because it is still bound.
            (None, None) if self.snapshot.facts.is_incomplete => {
                Some("left by a previous vipcast process; waiting for the Service list".to_owned())
            }
            (None, None) => Some("no longer requested".to_owned()),
            (None, Some(claim)) => Some(self.why_not_granted(claim)),
        }
    }

    /// Why this node should not announce the VIP. A grant to advertise or bind is inactive here, usually because it
    /// has expired.
    fn why_not_granted(&self, claim: &Claim) -> String {
        let snapshot = self.snapshot;
        if claim.nodes.is_placed() {
            return self.why_not_assigned(claim.vip);
        }

        let election = claim.nodes.lease().and_then(|lease| snapshot.elections.all.get(lease));
        let holder = election.and_then(|election| match &election.leadership {
            Leadership::Follower { holder, .. } => holder.as_deref(),
            Leadership::Held { .. } => None,
        });
        // If another node holds the lease, its name is the more useful reason.
        if snapshot.drains.is_wanted() && holder.is_none() {
            return "this node is drained".to_owned();
        }

        let is_holder_stale = election.is_some_and(|election| election.is_old(self.moment.now));
        let health = snapshot.condition.health;
        let reason = &snapshot.condition.reason;
        // What a withdrawal does with bound addresses reveals its cause: `Foreign` means that another local process
        // holds the lease, `Keep` that no other owner is known, and `Remove` covers the rest.
        match (snapshot.facts.grant(&claim.nodes), holder) {
            // The lease still names a holder that has stopped renewing it.
            (Grant::Withdraw(Leftovers::Remove), Some(_)) if is_holder_stale => NO_HOLDER.to_owned(),
            (Grant::Withdraw(Leftovers::Foreign), _) => {
                "another process on this node holds the lease under this node's name".to_owned()
            }
            (Grant::Withdraw(Leftovers::Remove), Some(holder)) => format!("{holder} holds the lease"),
            // Anycast: every healthy node announces the VIP.
            (Grant::Withdraw(Leftovers::Remove), None)
                if claim.nodes == Nodes::Healthy && health == NodeHealth::Unhealthy =>
            {
                format!("this node is unhealthy: {reason}")
            }
            (Grant::Withdraw(Leftovers::Remove), None) => "this node is shutting down".to_owned(),
            // Without an election, the grant depends only on this node's health.
            (Grant::Withdraw(Leftovers::Keep), _) if claim.nodes.lease().is_none() => reason.clone(),
            (Grant::Withdraw(Leftovers::Keep), _) => NO_HOLDER.to_owned(),
            (grant, _) if grant.is_initial_holdover() => NO_HOLDER.to_owned(),
            // A grant without a deadline cannot have expired. Of the others, only the leader's has a term.
            (Grant::Advertise { until: Until::Forever, .. }, _) => "announcement pending".to_owned(),
            (Grant::Advertise { term: Some(_), .. }, _) => "the lease was not renewed in time".to_owned(),
            (Grant::Advertise { term: None, .. }, _) => "the leader has not renewed the lease in time".to_owned(),
            (Grant::Bind { .. }, _) => "access to the lease is forbidden".to_owned(),
        }
    }

    /// Why this node should not announce a Service address that placement assigns to one node.
    fn why_not_assigned(&self, vip: Vip) -> String {
        match self.snapshot.placements.owners.get(&vip.address()) {
            Some(owner) if **owner != *self.node => format!("assigned to {owner}"),
            Some(_) => "assigned to this node, which is not yet or no longer entitled to announce it".to_owned(),
            None => "not assigned to any node".to_owned(),
        }
    }

    fn why_unbound(&self, vip: Vip) -> String {
        match self.snapshot.announcer.failures.get(&vip) {
            Some(error) => format!("failed to bind the VIP: {error}"),
            None => "binding the VIP".to_owned(),
        }
    }

    /// Why a VIP that is bound, or needs no binding, is not fully announced. `None` if it is.
    fn why_incomplete(&self, vip: Vip, announcement: &Announcement) -> Option<String> {
        let Announcement { term, attributes, via, .. } = announcement;
        let warning = self.snapshot.announcer.backend.warnings.get(&vip).cloned();
        // ARP and NDP have no sessions to check.
        if via.is_lan() {
            return warning;
        }

        // Elastic IPs replace BGP.
        if let Some(elastic_ips) = &self.snapshot.elastic_ips {
            return why_elastic_ip_unassigned(elastic_ips, vip, *term);
        }
        // These peers are not meant to receive the VIP itself, so its absence there is no problem.
        if self.has_only_routed_peers {
            return warning;
        }

        let route = vip.network();
        let selected_peers: Vec<_> =
            self.snapshot.peers.iter().filter(|(key, _)| attributes.is_for(&key.host)).collect();
        if selected_peers.is_empty() && !self.snapshot.peers.is_empty() {
            return Some("the VIP's peers option matches none of this node's peers".to_owned());
        }

        let is_advertised = selected_peers.iter().any(|(_, peer)| peer.announced.contains_key(&route));
        let mut reasons = Vec::new();
        for (key, peer) in selected_peers {
            // A peer list that all racks share has routers that this node never reaches.
            let is_unused = is_advertised && !peer.established() && peer.established_count == 0;
            if is_unused || peer.announced.contains_key(&route) {
                continue;
            }
            reasons.push(why_not_advertised(route, key, peer));
        }
        reasons.extend(warning);
        join_reasons(&reasons)
    }

    /// Why the routes that the VIP's claims name have not reached all their peers. `None` if they have.
    fn why_routes_missing(&self, vip: Vip, routes: &[&Route]) -> Option<String> {
        let mut is_advertised = false;
        let mut missing = Vec::new();
        for (key, peer) in &self.snapshot.peers {
            for route in routes.iter().filter(|route| route.is_for(&peer.names)) {
                let prefix = route.prefix(vip);
                if peer.announced.contains_key(&prefix) {
                    is_advertised = true;
                } else {
                    missing.push(MissingRoute { key, peer, prefix });
                }
            }
        }
        if !routes.is_empty() && !is_advertised && missing.is_empty() {
            return Some("the BGPAdvertisements select none of this node's peers".to_owned());
        }

        // A dual-stack cluster usually has a session for each family, so one that lacks this family is no problem.
        if is_advertised {
            missing.retain(|route| route.peer.unsendable.get(&route.prefix) != Some(&Unsendable::FamilyNotNegotiated));
        }
        let mut reasons: Vec<String> =
            missing.into_iter().map(|route| why_not_advertised(route.prefix, route.key, route.peer)).collect();
        reasons.dedup();
        join_reasons(&reasons)
    }

    /// The Services that this node does not serve or that have rejected settings, the oldest first.
    fn services(&self) -> Vec<document::Service> {
        let mut services = Vec::new();
        for verdict in self.snapshot.services.by_age() {
            if verdict.unserved_reason.is_some() || !verdict.refusals.is_empty() {
                services.push(report_service(verdict));
            }
        }
        services
    }

    fn reason_codes(&self) -> document::ReasonCodes {
        let Snapshot { facts, announcer, services, .. } = self.snapshot;
        let mut codes = document::ReasonCodes::default();
        // Evaluating an address visits all its claims, and thousands of Services can share one.
        let mut undesired: BTreeSet<Vip> = facts.claims().map(|claim| claim.vip).collect();
        undesired.retain(|vip| facts.desired(*vip, self.moment.now).is_none());
        for claim in undesired.into_iter().flat_map(|vip| facts.claims_of(vip)) {
            if let Some(owner) = self.other_owner(claim) {
                codes.owned_by.entry(owner.to_owned()).or_default().insert(claim.vip.address().to_string());
            }
        }
        let unclaimed = announcer.bound.iter().filter(|vip| facts.claims_of(**vip).next().is_none());
        codes.leftover = unclaimed.map(|vip| vip.address().to_string()).collect();

        for verdict in services.verdicts.values().filter(|verdict| !verdict.refusals.is_empty()) {
            if verdict.request.addresses.iter().any(|address| !verdict.addresses.contains(address)) {
                codes.address_rejected.insert(verdict.name.to_string());
            }
        }
        codes
    }

    /// The other node that the plan or the lease names for the claim.
    fn other_owner(&self, claim: &Claim) -> Option<&str> {
        let owner: &str = if claim.nodes.is_placed() {
            self.snapshot.placements.owners.get(&claim.vip.address())?
        } else {
            let election = self.snapshot.elections.all.get(claim.nodes.lease()?)?;
            match &election.leadership {
                Leadership::Follower { holder, .. } if !election.is_old(self.moment.now) => holder.as_deref()?,
                Leadership::Follower { .. } | Leadership::Held { .. } => return None,
            }
        };
        if owner == self.node { None } else { Some(owner) }
    }

    /// The Services that are down on all nodes, the oldest first.
    fn services_down(&self) -> Vec<String> {
        let errors = self.snapshot.findings.iter().filter(|finding| finding.severity == Severity::Error);
        let objects = errors.map(|finding| &finding.object).filter(|object| object.kind == Kind::Service);
        let down: BTreeSet<&String> = objects.map(|object| &object.name).collect();
        let names = self.snapshot.services.by_age().into_iter().map(|verdict| verdict.name.to_string());
        names.filter(|name| down.contains(name)).collect()
    }

    fn vips(&self) -> Vec<document::Vip> {
        let claims = self.snapshot.claims();
        let mut services = BTreeMap::<Vip, Vec<String>>::new();
        for claim in &claims {
            if let Owner::Service(name) = &claim.owner {
                let names = services.entry(claim.vip).or_default();
                let name = name.to_string();
                // A Service that uses both ARP and BGP has two claims, which are adjacent.
                if names.last() != Some(&name) {
                    names.push(name);
                }
            }
        }

        // Several Services may share a VIP. It gets one entry, based on its first claim.
        let mut listed_vips = BTreeSet::new();
        let mut vips = Vec::new();
        for claim in claims {
            let is_first_claim = listed_vips.insert(claim.vip);
            if is_first_claim {
                let services = services.remove(&claim.vip).unwrap_or_default();
                vips.push(document::Vip { services, ..self.vip(claim.vip, Some(claim)) });
            }
        }
        // An address that is still bound stays visible after its last claim has gone.
        for vip in self.snapshot.announcer.bound.iter().filter(|vip| !listed_vips.contains(vip)) {
            vips.push(self.vip(*vip, None));
        }
        vips
    }

    /// A VIP's status, without its Services. `claim` is `None` if the VIP is no longer configured.
    fn vip(&self, vip: Vip, claim: Option<&Claim>) -> document::Vip {
        let desired = self.snapshot.facts.desired(vip, self.moment.now);
        let bound = self.snapshot.announcer.bound.contains(&vip);
        let routes: Vec<&Route> = self.snapshot.facts.routed(vip).flat_map(|claim| claim.via.routes()).collect();

        let why_not = if desired.is_none() && !routes.is_empty() {
            // The VIP is served only through its routes, which `why_routes_missing` covers.
            None
        } else {
            self.why_unannounced(vip, desired.as_ref(), claim)
        };
        let mut reasons: Vec<String> = why_not.into_iter().chain(self.why_routes_missing(vip, &routes)).collect();
        if desired.is_none() && self.snapshot.announcer.retained.contains(&vip) {
            reasons.push("retained, because routers may still use this node's route".to_owned());
        }

        let is_desired = desired.is_some() || !routes.is_empty();
        let prefixes = self.prefixes(vip);
        document::Vip {
            address: vip.address().to_string(),
            services: Vec::new(),
            wanted: is_desired,
            bound,
            announced_to: self.announced_to(vip, &routes),
            withdrawing_from: if is_desired { Vec::new() } else { self.withdrawing_from(&prefixes) },
            why_not: join_reasons(&reasons),
        }
    }

    /// The host route of a VIP, and the prefixes that its claims name.
    fn prefixes(&self, vip: Vip) -> BTreeSet<IpNetwork> {
        let routes = self.snapshot.facts.claims_of(vip).flat_map(|claim| claim.via.routes());
        routes.map(|route| route.prefix(vip)).chain([vip.network()]).collect()
    }

    /// The peers, LANs and routing tables that have the VIP, or one of its `routes`.
    fn announced_to(&self, vip: Vip, routes: &[&Route]) -> Vec<Announced> {
        let mut recipients = Vec::new();
        for (key, peer) in &self.snapshot.peers {
            let prefixes = routes.iter().filter(|route| route.is_for(&peer.names)).map(|route| route.prefix(vip));
            let received = prefixes.chain([vip.network()]).filter_map(|prefix| peer.announced.get(&prefix));
            if let Some(route) = received.min_by_key(|route| route.since) {
                recipients.push(Announced { peer: key.to_string(), since: Since::new(route.since, &self.moment) });
            }
        }
        for recipient in self.snapshot.announcer.backend.recipients.get(&vip).into_iter().flatten() {
            let since = Since::new(recipient.since, &self.moment);
            recipients.push(Announced { peer: recipient.name.clone(), since });
        }
        recipients
    }

    /// The peers that may not have received the withdrawal of one of these prefixes yet.
    fn withdrawing_from(&self, prefixes: &BTreeSet<IpNetwork>) -> Vec<String> {
        let mut peers = Vec::new();
        for (key, peer) in &self.snapshot.peers {
            if prefixes.iter().any(|prefix| peer.outstanding.contains(prefix) && !peer.announced.contains_key(prefix)) {
                peers.push(key.to_string());
            }
        }
        peers
    }
}

/// Reads both clocks. All times in one document refer to one such reading.
pub(crate) fn moment() -> Moment {
    Moment { now: now(), wall: wall() }
}

fn report_balancer(balancer: &Balancer) -> document::Balancer {
    let servers = balancer.servers.all().iter().map(|server| report_backend(server)).collect();
    document::Balancer { port: balancer.port, servers }
}

fn report_backend(server: &Backend) -> document::BalancerServer {
    let [open, total, failures] = server.counts();
    let ready = server.is_ready();
    let reason = if ready { None } else { server.health().last_error.map(|error| error.text) };
    document::BalancerServer { address: server.address.clone(), ready, reason, open, total, failures }
}

fn report_other_node(other_node: &election::OtherNode) -> document::OtherNode {
    let election::OtherNode { node, condition, page } = other_node.clone();
    let Condition { health, reason, .. } = condition;
    let reason = if reason.is_empty() { None } else { Some(reason) };
    document::OtherNode { node, state: candidates::encode_health(health).to_owned(), reason, page }
}

fn report_configuration(reload: &ReloadStatus, moment: &Moment) -> document::Configuration {
    let rejected_config = reload.rejected.as_ref().map(|rejection| document::RejectedConfig {
        since: Since::new(rejection.since, moment),
        mistakes: rejection.errors.clone(),
    });
    document::Configuration {
        since: Since::new(reload.since, moment),
        refused: rejected_config,
        needs_restart: reload.needs_restart.clone(),
    }
}

fn to_last_holder(former: &ObservedHolder) -> LastHolder {
    LastHolder { node: former.node.clone(), fenced: former.fenced }
}

fn describe_handover(leadership: &Leadership, history: &History) -> Option<String> {
    match leadership {
        Leadership::Held { successor: Some(successor), .. } => {
            Some(format!("{successor} has acquired the lease; this node announces until it takes over"))
        }
        Leadership::Held { successor: None, .. } => {
            history.offered_to.as_ref().map(|to| format!("handover to {to} in progress"))
        }
        Leadership::Follower { .. } => None,
    }
}

/// Groups the routes that a peer was sent by their attributes, in the order of each group's first prefix.
fn sent_attributes(key: &PeerKey, peer: &PeerStatus) -> Vec<SentAttributes> {
    let mut groups: Vec<SentAttributes> = Vec::new();
    let mut positions: HashMap<&Path, usize> = HashMap::new();
    for (prefix, path) in peer.paths.iter() {
        let position = *positions.entry(path).or_insert(groups.len());
        match groups.get_mut(position) {
            Some(group) => group.routes.push(prefix.to_string()),
            None => groups.push(SentAttributes {
                peer: key.to_string(),
                routes: vec![prefix.to_string()],
                origin: path.origin,
                as_path: path.as_path.clone(),
                next_hop: path.next_hop.address().to_string(),
                med: path.med,
                local_pref: path.local_pref,
                communities: path.communities.iter().map(|community| community.to_string()).collect(),
            }),
        }
    }
    groups
}

/// Splits counters into sent and received ones. `name` turns a key into its name in the document.
fn counts_by_direction<K>(all: &BTreeMap<(Direction, K), u64>, name: fn(&K) -> String) -> document::Counts {
    let mut counts = document::Counts::default();
    for ((direction, key), count) in all {
        let by_name = match direction {
            Direction::Sent => &mut counts.sent,
            Direction::Received => &mut counts.received,
        };
        by_name.insert(name(key), *count);
    }
    counts
}

fn unsendable_routes(peer: &PeerStatus) -> Vec<document::Unsendable> {
    // A route that is meant for other peers is not a problem of this one.
    let unsendable = peer.unsendable.iter().filter(|(_, why)| **why != Unsendable::OtherPeers);
    unsendable.map(|(route, why)| document::Unsendable { route: route.to_string(), why: why.to_string() }).collect()
}

fn timed_message(message: &StatusMessage, moment: &Moment) -> document::TimedMessage {
    document::TimedMessage { at: Since::new(message.at, moment), text: message.text.clone() }
}

fn bfd_session(bfd: &bfd::SessionStatus, moment: &Moment) -> document::Bfd {
    document::Bfd {
        state: bfd.view.state.to_string(),
        since: Since::new(bfd.since, moment),
        detection_ms: bfd.view.detection_time.map(|time| time.as_secs_f64() * 1000.0),
        failures: bfd.failures,
        last_failure: bfd.last_failure.map(|cause| cause.to_string()),
        trouble: bfd.error.clone(),
    }
}

fn report_service(verdict: &ServiceVerdict) -> document::Service {
    document::Service {
        name: verdict.name.to_string(),
        addresses: verdict.addresses.iter().map(ToString::to_string).collect(),
        why_not: verdict.unserved_reason.clone(),
        refused: verdict.refusals.clone(),
    }
}

/// A prefix that a peer should have, but does not.
struct MissingRoute<'a> {
    key: &'a PeerKey,
    peer: &'a PeerStatus,
    prefix: IpNetwork,
}

/// Why an Elastic IP is not assigned to this device. `None` if it is.
fn why_elastic_ip_unassigned(elastic_ips: &ElasticIpStatuses, vip: Vip, term: Option<u64>) -> Option<String> {
    let elastic_ip = elastic_ips.get(&vip).cloned().unwrap_or_default();
    if let Some(error) = &elastic_ip.failure {
        return Some(format!("failed to {error}"));
    }

    // An assignment is valid only for the term in which it was observed.
    let is_assigned = match term {
        Some(term) => elastic_ip.is_here_in(term),
        None => elastic_ip.here == Some(true),
    };
    if is_assigned {
        return None;
    }
    Some("the Elastic IP is being assigned to this device".to_owned())
}

/// Why a peer does not have a route.
fn why_not_advertised(prefix: IpNetwork, key: &PeerKey, peer: &PeerStatus) -> String {
    if !peer.established() {
        return match &peer.last_error {
            Some(error) => format!("{key} is {}: {error}", peer.state),
            None => format!("{key} is {}", peer.state),
        };
    }
    match peer.unsendable.get(&prefix) {
        Some(reason) => format!("not sent to {key}: {reason}"),
        None => format!("advertising to {key}"),
    }
}

fn join_reasons(reasons: &[String]) -> Option<String> {
    if reasons.is_empty() { None } else { Some(reasons.join("; ")) }
}

#[cfg(test)]
pub(crate) mod tests;
