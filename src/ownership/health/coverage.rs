//! Determines how many of its assigned VIPs the node has bound and advertised. Performs no I/O.
//!
//! A node is assigned a VIP if it has a *claim* for the address, and the *grant* that the claim depends on, such as
//! that of a lease, allows advertising. A node that fails to serve its VIPs hands them over.
//!
//! Only the addresses that a change affects are evaluated again. A renewal affects none.

use std::collections::{BTreeMap, BTreeSet};

use ipnetwork::IpNetwork;

use vipcast_base::keyed::Map;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Claim, Facts, Grant, Interface, Nodes, Owner, Vip};
use vipcast_ownership_core::health::Coverage;
use vipcast_protocols::bgp::adj_out::Unsendable;
use vipcast_protocols::bgp::{Advertised, PeerKey, PeerStatus};
use vipcast_wire::bgp::Family;

/// Follows the VIPs of one kind of owner that this node should advertise.
#[derive(Clone)]
pub struct CoverageTracker {
    /// Selects the claims: those of the control plane, or those of Services.
    selects_owner: fn(&Owner) -> bool,

    // The inputs of the last update.
    facts: Facts,
    announcer: AnnouncerState,
    sessions: Vec<SessionRoutes>,

    /// The families of the selected control-plane VIPs, whichever node serves them.
    families: BTreeSet<Family>,
    /// The one of two such families that no session carries. All nodes may lack it, so it causes no error.
    missing_family: Option<Family>,
    /// The addresses that depend on each grant. A grant is identified by the [`Nodes`] that may serve under it.
    vips_by_grant: BTreeMap<Nodes, BTreeSet<Vip>>,
    /// The grants that currently allow advertising.
    active_grants: ActiveGrants,
    /// The addresses that have no error, or that clients reach despite one.
    served: BTreeSet<Vip>,
    /// The addresses that are yet to be bound.
    unbound: BTreeSet<Vip>,
    /// The errors, worded to follow "failed to ".
    errors: BTreeMap<Vip, String>,
}

/// The routes of one established session.
#[derive(Clone)]
struct SessionRoutes {
    peer: PeerKey,
    /// The routes that the peer has been sent.
    announced: Map<IpNetwork, Advertised>,
    /// The routes that cannot be sent to the peer, each with the reason.
    unsendable: Map<IpNetwork, Unsendable>,
}

impl CoverageTracker {
    pub fn new(selects_owner: fn(&Owner) -> bool) -> Self {
        Self {
            selects_owner,
            facts: Facts::default(),
            announcer: AnnouncerState::default(),
            sessions: Vec::new(),
            families: BTreeSet::new(),
            missing_family: None,
            vips_by_grant: BTreeMap::new(),
            active_grants: ActiveGrants::default(),
            served: BTreeSet::new(),
            unbound: BTreeSet::new(),
            errors: BTreeMap::new(),
        }
    }

    /// Applies the current inputs, and returns how many addresses were evaluated.
    pub fn update(
        &mut self,
        now: Instant,
        facts: &Facts,
        announcer: &AnnouncerState,
        peers: &BTreeMap<PeerKey, PeerStatus>,
    ) -> usize {
        let mut dirty = BTreeSet::new();
        self.apply_claims(facts, &mut dirty);
        if !dirty.is_empty() {
            let claims = facts.control_plane.iter().filter(|claim| (self.selects_owner)(&claim.owner));
            self.families = claims.map(|claim| Family::of(claim.vip.network())).collect();
        }
        self.apply_grants(now, facts, &mut dirty);
        self.facts = facts.clone();
        self.apply_announcer(announcer, &mut dirty);
        self.apply_peers(peers, &mut dirty);
        self.apply_families(peers, &mut dirty);

        for vip in &dirty {
            self.evaluate(*vip);
        }
        dirty.len()
    }

    /// How many of its VIPs the node serves. `None` while binding is in progress.
    pub fn coverage(&self) -> Option<Coverage> {
        let first_error = self.errors.values().next().cloned();
        match first_error {
            Some(error) if self.served.is_empty() => Some(Coverage::Failed(error)),
            Some(error) => Some(Coverage::Partial(error)),
            None if self.served.is_empty() => Some(Coverage::Idle),
            None if self.unbound.is_empty() => Some(Coverage::Complete),
            // It is too early to report a success, which would end the penalty for an earlier failure.
            None => None,
        }
    }

    /// Whether the sessions carry only one of the two families of the VIPs. A follower knows that too.
    pub(crate) const fn lacks_family(&self) -> bool {
        self.missing_family.is_some()
    }

    /// Moves the addresses whose claims have changed to their new grants, and marks them in `dirty`.
    fn apply_claims(&mut self, facts: &Facts, dirty: &mut BTreeSet<Vip>) {
        for vip in facts.changed_vips(&self.facts) {
            for claim in owned_claims(&self.facts, self.selects_owner, vip) {
                let Some(vips) = self.vips_by_grant.get_mut(&claim.nodes) else { continue };
                vips.remove(&vip);
                if vips.is_empty() {
                    self.vips_by_grant.remove(&claim.nodes);
                }
            }
            for claim in owned_claims(facts, self.selects_owner, vip) {
                self.vips_by_grant.entry(claim.nodes.clone()).or_default().insert(vip);
            }
            dirty.insert(vip);
        }
    }

    /// Marks the addresses of the grants that have started or stopped to allow advertising.
    fn apply_grants(&mut self, now: Instant, facts: &Facts, dirty: &mut BTreeSet<Vip>) {
        let mut changed_grants = self.active_grants.ended(now);
        changed_grants.extend(facts.grants.changed_keys(&self.facts.grants).cloned());
        // A shutdown overrides every grant.
        if facts.is_leaving != self.facts.is_leaving {
            changed_grants.extend(facts.grants.keys().cloned());
        }

        for nodes in changed_grants {
            let has_toggled = self.active_grants.set(now, &nodes, facts.grant(&nodes));
            if has_toggled && let Some(vips) = self.vips_by_grant.get(&nodes) {
                dirty.extend(vips);
            }
        }
    }

    /// Marks the addresses whose binding, announcement on the LAN or kernel route has changed.
    fn apply_announcer(&mut self, new: &AnnouncerState, dirty: &mut BTreeSet<Vip>) {
        let old = std::mem::replace(&mut self.announcer, new.clone());
        dirty.extend(new.bound.changed_keys(&old.bound));
        dirty.extend(new.failures.changed_keys(&old.failures));
        dirty.extend(new.backend.lan_errors.changed_keys(&old.backend.lan_errors));
        dirty.extend(new.backend.route_errors.changed_keys(&old.backend.route_errors));
        dirty.extend(new.backend.recipients.changed_keys(&old.backend.recipients));
    }

    /// Marks the addresses whose routes have changed.
    fn apply_peers(&mut self, peers: &BTreeMap<PeerKey, PeerStatus>, dirty: &mut BTreeSet<Vip>) {
        let established_peers = peers.iter().filter(|(_, status)| status.established());
        let sessions = established_peers.map(|(peer, status)| SessionRoutes {
            peer: peer.clone(),
            announced: status.announced.clone(),
            unsendable: status.unsendable.clone(),
        });
        let old_sessions = std::mem::replace(&mut self.sessions, sessions.collect());

        // An error needs all sessions to agree, so one more or less affects every address.
        let old_peers = old_sessions.iter().map(|session| &session.peer);
        let new_peers = self.sessions.iter().map(|session| &session.peer);
        if !old_peers.eq(new_peers) {
            dirty.extend(self.served.iter().chain(self.errors.keys()));
            return;
        }

        for (old, new) in old_sessions.iter().zip(&self.sessions) {
            let announced = new.announced.changed_keys(&old.announced);
            let unsendable = new.unsendable.changed_keys(&old.unsendable);
            dirty.extend(announced.chain(unsendable).map(|route| Vip::new(route.ip())));
        }
    }

    /// Marks all addresses if the missing family has changed.
    fn apply_families(&mut self, peers: &BTreeMap<PeerKey, PeerStatus>, dirty: &mut BTreeSet<Vip>) {
        let is_carried =
            |family: &Family| peers.values().any(|peer| peer.established() && peer.families.contains(family));
        let mut missing_family = None;
        if self.families.iter().any(is_carried) {
            missing_family = self.families.iter().copied().find(|family| !is_carried(family));
        }
        if missing_family != self.missing_family {
            self.missing_family = missing_family;
            dirty.extend(self.served.iter().chain(self.errors.keys()));
        }
    }

    /// Recomputes the entries of `vip` in `served`, `unbound` and `errors`.
    fn evaluate(&mut self, vip: Vip) {
        self.served.remove(&vip);
        self.unbound.remove(&vip);
        self.errors.remove(&vip);

        let claims = owned_claims(&self.facts, self.selects_owner, vip);
        let mut claims = claims.filter(|claim| self.active_grants.contains(&claim.nodes)).peekable();
        // The address is not assigned to this node.
        if claims.peek().is_none() {
            return;
        }
        // An address whose bind has failed is presumed bound while it is given up, shortly before its grant ends.
        let is_in_doubt = self.announcer.failures.contains_key(&vip) && !self.is_advertised(vip);
        let is_bound = self.announcer.bound.contains(&vip) && !is_in_doubt;
        let needs_binding = claims.all(|claim| claim.interface != Interface::None);
        if needs_binding && !is_bound {
            self.unbound.insert(vip);
        }

        let bind_error = self.bind_error(vip);
        // A VIP that is advertised by only one of ARP and BGP is still partly served.
        let is_reachable = bind_error.is_none() && self.is_advertised(vip);
        let error = bind_error.or_else(|| self.lan_error(vip));
        let error = error.or_else(|| self.route_error(vip)).or_else(|| self.bgp_error(vip));
        if error.is_none() || is_reachable {
            self.served.insert(vip);
        }
        if let Some(error) = error {
            self.errors.insert(vip, error);
        }
    }

    /// Why the address is not bound, if another node could do better.
    fn bind_error(&self, vip: Vip) -> Option<String> {
        let failure = self.announcer.failures.get(&vip)?;
        // A failure that every node shares is no reason for a handover.
        if failure.is_everywhere() || self.announcer.bound.contains(&vip) {
            return None;
        }
        Some(failure.to_string())
    }

    fn lan_error(&self, vip: Vip) -> Option<String> {
        let reason = self.announcer.backend.lan_errors.get(&vip)?;
        Some(format!("advertise {vip} by ARP or NDP: {reason}"))
    }

    /// Why the route is not in the routing table. Without an election it is no reason to give up other addresses,
    /// because the other nodes have their own routes.
    fn route_error(&self, vip: Vip) -> Option<String> {
        let reason = self.announcer.backend.route_errors.get(&vip)?;
        let mut claims = owned_claims(&self.facts, self.selects_owner, vip);
        if claims.any(|claim| claim.nodes.lease().is_some()) { Some(reason.clone()) } else { None }
    }

    /// Why no peer can be sent the route.
    fn bgp_error(&self, vip: Vip) -> Option<String> {
        let route = vip.network();
        if self.missing_family == Some(Family::of(route)) {
            return None;
        }
        let first_session = self.sessions.first()?;
        let reason = first_session.unsendable.get(&route)?;
        let is_unanimous = self.sessions.iter().all(|session| session.unsendable.contains_key(&route));
        if !is_unanimous {
            return None;
        }
        Some(format!("advertise {route} to any peer; {}: {reason}", first_session.peer))
    }

    fn is_advertised(&self, vip: Vip) -> bool {
        let backend = &self.announcer.backend;
        let is_on_lan = backend.recipients.contains_key(&vip) && !backend.lan_errors.contains_key(&vip);
        is_on_lan || self.sessions.iter().any(|session| session.announced.contains_key(&vip.network()))
    }
}

/// The claims for one address whose owner is selected, apart from placed ones. Placement moves a failing address by
/// itself, so that it does not affect the node's other addresses. Neither do the routes of an advertisement, which no
/// other node could take over.
fn owned_claims(facts: &Facts, selects_owner: fn(&Owner) -> bool, vip: Vip) -> impl Iterator<Item = &Claim> {
    let claims = facts.claims_of(vip).filter(move |claim| selects_owner(&claim.owner));
    claims.filter(|claim| !claim.nodes.is_placed() && !claim.via.is_routes())
}

/// The grants that allow advertising, each identified by the [`Nodes`] that may serve under it. One that allows only
/// binding does not count, because no other node could take its addresses over.
///
/// It finds those that run out without a search of all.
#[derive(Clone, Default)]
struct ActiveGrants {
    /// When each ends, if ever.
    ends: BTreeMap<Nodes, Option<Instant>>,
    /// The grants that have an end, ordered by it.
    by_end: BTreeSet<(Instant, Nodes)>,
}

impl ActiveGrants {
    fn contains(&self, nodes: &Nodes) -> bool {
        self.ends.contains_key(nodes)
    }

    /// The grants that have run out since they were set.
    fn ended(&self, now: Instant) -> Vec<Nodes> {
        let ended_grants = self.by_end.iter().take_while(|(end, _)| *end <= now);
        ended_grants.map(|(_, nodes)| nodes.clone()).collect()
    }

    /// Applies the current `grant` for `nodes`. Returns whether it has become active or inactive.
    fn set(&mut self, now: Instant, nodes: &Nodes, grant: Grant) -> bool {
        let was_active = self.contains(nodes);
        let old_end = self.ends.remove(nodes).flatten();
        if let Some(end) = old_end {
            self.by_end.remove(&(end, nodes.clone()));
        }

        // In the initial holdover there is no lease to hand over, and a conflict usually shows that another node leads.
        let is_assigned = matches!(grant, Grant::Advertise { .. }) && !grant.is_initial_holdover();
        let is_active = is_assigned && grant.is_active(now);
        if is_active {
            self.ends.insert(nodes.clone(), grant.end());
            if let Some(end) = grant.end() {
                self.by_end.insert((end, nodes.clone()));
            }
        }
        is_active != was_active
    }
}

#[cfg(test)]
mod tests;
