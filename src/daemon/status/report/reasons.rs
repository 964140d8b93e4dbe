//! Why a VIP is not announced, as sentences and as codes.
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

use std::collections::BTreeSet;

use ipnetwork::IpNetwork;

use super::{Report, join_reasons};
use crate::daemon::status::document;
use crate::daemon::status::snapshot::Snapshot;
use vipcast_announcer::ElasticIpStatuses;
use vipcast_base::time::Until;
use vipcast_base::vip::{Announcement, Claim, DesiredVip, Grant, Leftovers, NodeHealth, Nodes, Route, Vip};
use vipcast_ownership_core::election::Leadership;
use vipcast_protocols::bgp::adj_out::Unsendable;
use vipcast_protocols::bgp::{PeerKey, PeerStatus};

const NO_HOLDER: &str = "the lease has no known holder";
/// Why a VIP is not announced under the bootstrap rule.
const BOOTSTRAP: &str = "access to the lease is forbidden, so the VIP is bound for local use only (bootstrap)";

impl Report<'_> {
    /// Why the VIP itself is not fully announced. `None` if it is.
    ///
    /// `claim` is the request for the VIP by the control plane or a Service. `desired` is what this node should do with
    /// it, and is `None` without an active grant.
    pub(super) fn why_unannounced(
        &self,
        vip: Vip,
        desired: Option<&DesiredVip>,
        claim: Option<&Claim>,
    ) -> Option<String> {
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
        let warning = self.snapshot.announcer.backend.warnings.get(&vip).map(ToString::to_string);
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
    pub(super) fn why_routes_missing(&self, vip: Vip, routes: &[&Route]) -> Option<String> {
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

    pub(super) fn reason_codes(&self) -> document::ReasonCodes {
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
