//! Derives from the peers' status which VIPs are advertised, and which may still attract traffic.
//!
//! A VIP is *advertised* once every established peer that can receive its route has it in the current leadership term.
//! A handover waits for that. It is *outstanding* while any peer may still have the route, and is not unbound until
//! then.

use std::collections::{BTreeMap, BTreeSet};

use ipnetwork::IpNetwork;

use crate::base::keyed::{Map, Set};
use crate::base::observed::BackendStatus;
use crate::base::vip::Vip;
use crate::protocols::bgp::adj_out::Unsendable;
use crate::protocols::bgp::{Advertised, PeerKey, PeerStatus, RouteSet};

/// The delivery state of all routes. An update evaluates only the routes that it affects.
#[derive(Debug, Default)]
pub(super) struct Delivery {
    /// The inputs of the last update.
    route_set: RouteSet,
    peers: BTreeMap<PeerKey, PeerRoutes>,
    /// The number of delivered advertisements in each term.
    delivered_terms: BTreeMap<u64, usize>,
    /// The routes that none of their recipients can receive, by term.
    undeliverable: BTreeMap<u64, BTreeSet<IpNetwork>>,
    /// The VIPs whose route any peer may still have.
    outstanding: Set<Vip>,
    /// The advertised VIPs, each with its term.
    advertised: Map<Vip, u64>,
}

/// The part of a peer's status that concerns routes.
#[derive(Debug, Default)]
struct PeerRoutes {
    is_established: bool,
    /// The prefixes that the peer may have.
    outstanding: Set<IpNetwork>,
    /// Empty unless the session is established.
    announced: Map<IpNetwork, Advertised>,
    /// The prefixes that this session cannot carry, with the reason.
    unsendable: Map<IpNetwork, Unsendable>,
}

/// How far a route has come with the established peers that it is meant for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    /// There is no such peer, or one of them has yet to receive it.
    Pending,
    /// None of them can receive it.
    Undeliverable,
    /// All that can receive it have it.
    Delivered,
}

impl PeerRoutes {
    fn new(status: &PeerStatus) -> Self {
        let is_established = status.established();
        Self {
            is_established,
            outstanding: status.outstanding.clone(),
            announced: if is_established { status.announced.clone() } else { Map::new() },
            unsendable: status.unsendable.clone(),
        }
    }
}

impl Delivery {
    pub(super) fn status(&self) -> BackendStatus {
        BackendStatus {
            outstanding: self.outstanding.clone(),
            advertised: self.advertised.clone(),
            ..BackendStatus::default()
        }
    }

    pub(super) fn update(&mut self, route_set: &RouteSet, peers: &BTreeMap<PeerKey, PeerStatus>) {
        for prefix in self.replace_inputs(route_set, peers) {
            self.evaluate(prefix);
        }
    }

    /// Stores the inputs, and returns the prefixes that their changes affect.
    fn replace_inputs(&mut self, route_set: &RouteSet, peers: &BTreeMap<PeerKey, PeerStatus>) -> BTreeSet<IpNetwork> {
        let mut affected = BTreeSet::new();
        let old_route_set = std::mem::replace(&mut self.route_set, route_set.clone());
        for change in route_set.routes.changes_since(&old_route_set.routes) {
            affected.insert(*change.key);
            // `evaluate` knows only the new term, so the entry of the old one is removed here.
            if let Some(term) = change.old.and_then(|route| route.term) {
                self.set_undeliverable(term, *change.key, false);
            }
        }

        let mut old_peers = std::mem::take(&mut self.peers);
        for (key, status) in peers {
            let new = PeerRoutes::new(status);
            let old = old_peers.remove(key).unwrap_or_default();
            self.compare_peer(&old, &new, &mut affected);
            self.peers.insert(key.clone(), new);
        }
        for removed in old_peers.values() {
            self.compare_peer(removed, &PeerRoutes::default(), &mut affected);
        }
        affected
    }

    /// Adds the prefixes that a peer's change affects, and updates the count of deliveries.
    fn compare_peer(&mut self, old: &PeerRoutes, new: &PeerRoutes, affected: &mut BTreeSet<IpNetwork>) {
        // Every route gains or loses a possible recipient.
        if old.is_established != new.is_established {
            affected.extend(self.route_set.routes.keys());
        }
        affected.extend(new.outstanding.changed_keys(&old.outstanding));
        affected.extend(new.unsendable.changed_keys(&old.unsendable));

        for change in new.announced.changes_since(&old.announced) {
            affected.insert(*change.key);
            if let Some(term) = change.new.and_then(|route| route.term) {
                self.count_delivery(term, affected);
            }
            if let Some(term) = change.old.and_then(|route| route.term) {
                self.discount_delivery(term, affected);
            }
        }
    }

    /// The first delivery in a term affects the term's undeliverable routes.
    fn count_delivery(&mut self, term: u64, affected: &mut BTreeSet<IpNetwork>) {
        let count = self.delivered_terms.entry(term).or_default();
        *count += 1;
        if *count == 1 {
            affected.extend(self.undeliverable.get(&term).into_iter().flatten());
        }
    }

    /// The end of the last delivery in a term affects the term's undeliverable routes.
    fn discount_delivery(&mut self, term: u64, affected: &mut BTreeSet<IpNetwork>) {
        let Some(count) = self.delivered_terms.get_mut(&term) else { return };
        *count -= 1;
        if *count == 0 {
            self.delivered_terms.remove(&term);
            affected.extend(self.undeliverable.get(&term).into_iter().flatten());
        }
    }

    /// Updates the status of the VIP with this host prefix. A shorter prefix belongs to no single VIP.
    fn evaluate(&mut self, prefix: IpNetwork) {
        let vip = Vip::new(prefix.ip());
        if vip.network() != prefix {
            return;
        }
        // A claim that yields only routes does not need the address, so its route must not delay unbinding.
        let is_independent = self.route_set.routes.get(&prefix).is_some_and(|route| route.via.is_routes());
        let is_outstanding = self.peers.values().any(|peer| peer.outstanding.contains(&prefix));
        self.outstanding.put(vip, is_outstanding && !is_independent);

        // Only the route of an elected leader has a term to report.
        let Some(term) = self.route_set.routes.get(&prefix).and_then(|route| route.term) else {
            self.advertised.put(vip, None);
            return;
        };
        let progress = self.progress(prefix, term);
        self.set_undeliverable(term, prefix, progress == Progress::Undeliverable);
        let is_advertised = match progress {
            Progress::Pending => false,
            // Such a route must not hold up a handover, but only if some other route of its term has arrived.
            Progress::Undeliverable => self.delivered_terms.contains_key(&term),
            Progress::Delivered => true,
        };
        self.advertised.put(vip, is_advertised.then_some(term));
    }

    /// How far the route of this term has come.
    fn progress(&self, prefix: IpNetwork, term: u64) -> Progress {
        let Some(route) = self.route_set.routes.get(&prefix) else { return Progress::Pending };
        let mut progress = Progress::Pending;
        for (key, peer) in &self.peers {
            if !peer.is_established || !route.attributes.is_for(&key.host) {
                continue;
            }
            let has_route = peer.announced.get(&prefix).is_some_and(|sent| sent.term == Some(term));
            let can_receive = !peer.unsendable.contains_key(&prefix);
            if has_route {
                progress = Progress::Delivered;
            } else if can_receive {
                return Progress::Pending;
            } else if progress != Progress::Delivered {
                progress = Progress::Undeliverable;
            }
        }
        progress
    }

    fn set_undeliverable(&mut self, term: u64, prefix: IpNetwork, is_undeliverable: bool) {
        if is_undeliverable {
            self.undeliverable.entry(term).or_default().insert(prefix);
        } else if let Some(prefixes) = self.undeliverable.get_mut(&term) {
            prefixes.remove(&prefix);
            if prefixes.is_empty() {
                self.undeliverable.remove(&term);
            }
        }
    }
}

#[cfg(test)]
mod tests;
