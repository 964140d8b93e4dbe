//! The VIPs and Services of the status document, and why they are not served.

use std::collections::{BTreeMap, BTreeSet};

use ipnetwork::IpNetwork;

use super::Report;
use crate::announcer::ElasticIpStatuses;
use crate::base::time::Until;
use crate::base::vip::{Announcement, Claim, DesiredVip, Grant, Leftovers, NodeHealth, Nodes, Owner, Route, Via, Vip};
use crate::controller::ServiceVerdict;
use crate::daemon::status::document::{self, Announced, Since};
use crate::ownership::election::Leadership;
use crate::protocols::bgp::adj_out::Unsendable;
use crate::protocols::bgp::{PeerKey, PeerStatus};

/// Why a VIP is not announced under the bootstrap rule.
const BOOTSTRAP: &str = "access to the lease is forbidden, so the VIP is bound for local use only (bootstrap)";

impl Report<'_> {
    pub(super) fn vips(&self) -> Vec<document::Vip> {
        let claims = self.snapshot.claims();
        let mut services = BTreeMap::<Vip, Vec<String>>::new();
        for claim in &claims {
            if let Owner::Service(name) = &claim.owner {
                let names = services.entry(claim.vip).or_default();
                names.push(name.to_string());
                // A Service that uses both ARP and BGP has two claims, which are adjacent.
                names.dedup();
            }
        }

        // Several Services may share a VIP. It gets one entry, based on its first claim.
        let mut seen = BTreeSet::new();
        let mut vips = Vec::new();
        for claim in claims {
            if seen.insert(claim.vip) {
                let services = services.remove(&claim.vip).unwrap_or_default();
                vips.push(document::Vip { services, ..self.vip(claim.vip, Some(claim)) });
            }
        }
        // An address that is still bound stays visible after its last claim has gone.
        for vip in self.snapshot.announcer.bound.iter().filter(|vip| !seen.contains(vip)) {
            vips.push(self.vip(*vip, None));
        }
        vips
    }

    /// The Services that are not served or have rejected settings.
    pub(super) fn services(&self) -> Vec<document::Service> {
        let mut services = Vec::new();
        for verdict in self.snapshot.services.by_age() {
            if verdict.why_not.is_some() || !verdict.refusals.is_empty() {
                services.push(service(verdict));
            }
        }
        services
    }

    /// The Services that are down on all nodes, the oldest first.
    pub(super) fn services_down(&self) -> Vec<String> {
        let down = self.snapshot.services.by_age().into_iter().filter(|verdict| self.is_down(verdict));
        down.map(|verdict| verdict.name.to_string()).collect()
    }

    fn is_down(&self, verdict: &ServiceVerdict) -> bool {
        // A Service that only waits for its address, or is being deleted, has no refusal.
        let is_refused = verdict.addresses.is_empty() && !verdict.refusals.is_empty();

        let has_invalid_options = verdict.request.attributes.is_none() && !verdict.refusals.is_empty();
        let is_unannounced = self.snapshot.unannounced.contains(&verdict.name);
        // Other nodes may serve what this one does not, so only reasons that apply to all nodes count.
        let is_unserved = verdict.why_not.is_some() && (verdict.is_general || has_invalid_options || is_unannounced);

        let is_placed_without_owner = self.snapshot.placements.services.get(&verdict.name) == Some(&None);
        // The control plane's leader announces a VIP that it shares, so no placed address has to exist.
        let has_no_owner = !verdict.served.is_empty() && is_placed_without_owner;

        is_refused || is_unserved || has_no_owner
    }

    /// A VIP's status, without its Services. `claim` is `None` if the VIP is no longer configured.
    fn vip(&self, vip: Vip, claim: Option<&Claim>) -> document::Vip {
        let desired = self.snapshot.facts.desired(vip, self.moment.now);
        let bound = self.snapshot.announcer.bound.contains(&vip);
        let routes: Vec<&Route> = self.snapshot.facts.routed(vip).flat_map(|claim| claim.via.routes()).collect();

        let why_not = if desired.is_none() && !routes.is_empty() {
            // The VIP is served only through its routes, which `why_unrouted` covers.
            None
        } else {
            self.why_unannounced(vip, desired.as_ref(), claim)
        };
        let reasons: Vec<String> = why_not.into_iter().chain(self.why_unrouted(vip, &routes)).collect();

        let wanted = desired.is_some() || !routes.is_empty();
        let prefixes = self.prefixes(vip);
        document::Vip {
            address: vip.address().to_string(),
            services: Vec::new(),
            wanted,
            bound,
            announced_to: self.announced_to(vip, &routes),
            withdrawing_from: if wanted { Vec::new() } else { self.withdrawing_from(&prefixes) },
            why_not: join_reasons(&reasons),
        }
    }

    /// Why the VIP itself is not fully announced. `None` if it is.
    fn why_unannounced(&self, vip: Vip, desired: Option<&DesiredVip>, claim: Option<&Claim>) -> Option<String> {
        let bound = self.snapshot.announcer.bound.contains(&vip);
        match (desired, claim) {
            (Some(DesiredVip::Bind { .. }), _) => Some(BOOTSTRAP.to_owned()),
            (Some(desired), _) if desired.is_bound() && !bound => Some(self.why_unbound(vip)),
            (Some(DesiredVip::Announce(announcement)), _) => self.why_incomplete(vip, announcement),
            (None, None) if self.snapshot.facts.is_incomplete => {
                Some("left by a previous vipcast process; waiting for the Service list".to_owned())
            }
            (None, None) => Some("no longer requested".to_owned()),
            (None, Some(claim)) => Some(self.why_unwanted(claim)),
        }
    }

    /// The host route of a VIP, and the prefixes that its claims name.
    fn prefixes(&self, vip: Vip) -> BTreeSet<IpNetwork> {
        let routes = self.snapshot.facts.claims_of(vip).flat_map(|claim| claim.via.routes());
        routes.map(|route| route.prefix(vip)).chain([vip.network()]).collect()
    }

    /// Why the routes that the VIP's claims name have not reached all their peers. `None` if they have.
    fn why_unrouted(&self, vip: Vip, routes: &[&Route]) -> Option<String> {
        let mut is_advertised = false;
        let mut missing = Vec::new();
        for (key, peer) in &self.snapshot.peers {
            for route in routes.iter().filter(|route| route.is_for(&peer.names)) {
                let prefix = route.prefix(vip);
                if peer.announced.contains_key(&prefix) {
                    is_advertised = true;
                } else {
                    missing.push((key, peer, prefix));
                }
            }
        }
        if !routes.is_empty() && !is_advertised && missing.is_empty() {
            return Some("the BGPAdvertisements select none of this node's peers".to_owned());
        }

        // A dual-stack cluster usually has a session for each family.
        if is_advertised {
            missing.retain(|(_, peer, prefix)| peer.unsendable.get(prefix) != Some(&Unsendable::FamilyNotNegotiated));
        }
        let mut reasons: Vec<String> =
            missing.into_iter().map(|(key, peer, prefix)| why_not_advertised(prefix, key, peer)).collect();
        reasons.dedup();
        join_reasons(&reasons)
    }

    /// The peers, LANs and routing tables that have the VIP, or one of its `routes`.
    fn announced_to(&self, vip: Vip, routes: &[&Route]) -> Vec<Announced> {
        let mut all = Vec::new();
        for (key, peer) in &self.snapshot.peers {
            let prefixes = routes.iter().filter(|route| route.is_for(&peer.names)).map(|route| route.prefix(vip));
            let received = prefixes.chain([vip.network()]).filter_map(|prefix| peer.announced.get(&prefix));
            if let Some(route) = received.min_by_key(|route| route.since) {
                all.push(Announced { peer: key.to_string(), since: Since::new(route.since, &self.moment) });
            }
        }
        for recipient in self.snapshot.announcer.backend.recipients.get(&vip).into_iter().flatten() {
            all.push(Announced { peer: recipient.name.clone(), since: Since::new(recipient.since, &self.moment) });
        }
        all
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

    /// Why this node should not announce the VIP.
    fn why_unwanted(&self, claim: &Claim) -> String {
        let snapshot = self.snapshot;
        if claim.nodes.is_placed() {
            return self.why_not_assigned(claim.vip);
        }

        let election = claim.nodes.lease().and_then(|lease| snapshot.elections.all.get(lease));
        let holder = election.and_then(|election| match &election.leadership {
            Leadership::Follower { holder, .. } => holder.as_deref(),
            Leadership::Held { .. } => None,
        });
        if snapshot.drains.is_wanted() && holder.is_none() {
            return "this node is drained".to_owned();
        }

        let is_holder_stale = election.is_some_and(|election| election.is_old(self.moment.now));
        let health = snapshot.condition.health;
        let reason = &snapshot.condition.reason;
        match (snapshot.facts.grant(&claim.nodes), holder) {
            (Grant::Withdraw(Leftovers::Remove), Some(_)) if is_holder_stale => {
                "the lease has no known holder".to_owned()
            }
            (Grant::Withdraw(Leftovers::Foreign), _) => {
                "another process on this node holds the lease under this node's name".to_owned()
            }
            (Grant::Withdraw(Leftovers::Remove), Some(holder)) => format!("{holder} holds the lease"),
            (Grant::Withdraw(Leftovers::Remove), None)
                if claim.nodes == Nodes::Healthy && health == NodeHealth::Unhealthy =>
            {
                format!("this node is unhealthy: {reason}")
            }
            (Grant::Withdraw(Leftovers::Remove), None) => "this node is shutting down".to_owned(),
            (Grant::Withdraw(Leftovers::Keep), _) if claim.nodes.lease().is_none() => reason.clone(),
            (Grant::Withdraw(Leftovers::Keep), _) => "the lease has no known holder".to_owned(),
            (Grant::Advertise { until: Until::Forever, .. }, _) => "announcement pending".to_owned(),
            (Grant::Advertise { term: Some(_), .. }, _) => "the lease was not renewed in time".to_owned(),
            (Grant::Advertise { term: None, .. }, _) => "the leader has not renewed the lease in time".to_owned(),
            (Grant::Bind { .. }, _) => "access to the lease is forbidden".to_owned(),
        }
    }

    /// Why this node should not announce a VIP that is placed.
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
        if *via == Via::Lan {
            return warning;
        }

        if let Some(elastic_ips) = &self.snapshot.elastic_ips {
            return why_elastic_ip_unassigned(elastic_ips, vip, *term);
        }
        if self.has_only_routed_peers {
            return warning;
        }

        let route = vip.network();
        let selected_peers = || self.snapshot.peers.iter().filter(|(key, _)| attributes.is_for(&key.host));
        if selected_peers().next().is_none() && !self.snapshot.peers.is_empty() {
            return Some("the VIP's peers option matches none of this node's peers".to_owned());
        }

        let is_advertised = selected_peers().any(|(_, peer)| peer.announced.contains_key(&route));
        let mut reasons = Vec::new();
        for (key, peer) in selected_peers() {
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

fn join_reasons(reasons: &[String]) -> Option<String> {
    if reasons.is_empty() { None } else { Some(reasons.join("; ")) }
}

fn service(verdict: &ServiceVerdict) -> document::Service {
    document::Service {
        name: verdict.name.to_string(),
        addresses: verdict.addresses.iter().map(ToString::to_string).collect(),
        why_not: verdict.why_not.clone(),
        refused: verdict.refusals.clone(),
    }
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
