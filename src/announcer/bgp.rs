//! The BGP backend: passes routes to the speaker and reads their delivery state from the peers' status.
//!
//! Routes have two sources. A VIP with a directive gets a host route. A BGPAdvertisement names the routes of its
//! Services itself, and may aggregate several into one prefix ([`prefixes`]).

mod delivery;
mod prefixes;

use std::collections::BTreeMap;

use ipnetwork::IpNetwork;

use self::delivery::Delivery;
use self::prefixes::Prefixes;
use super::backend::{Backend, Directive, Directives};
use crate::base::keyed::Map;
use crate::base::observed::BackendStatus;
use crate::base::publish;
use crate::base::vip::Vip;
use crate::protocols::bgp::{PeerKey, PeerStatus, RouteSet};

/// The announcer's handle to the BGP speaker.
#[derive(Debug)]
pub(crate) struct BgpBackend {
    /// Whether the flags enable BGP. Otherwise only the claims that name their routes are advertised.
    is_enabled_by_flags: bool,
    /// The directives from which `routes` was derived.
    applied: Map<Vip, Directive>,
    /// The routes that BGPAdvertisements name.
    prefixes: Prefixes,
    /// Passes all routes to the speaker.
    routes: publish::Sender<RouteSet>,
    peers: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    /// Tracks which peers have received each route.
    delivery: Delivery,
}

impl BgpBackend {
    /// Creates the backend and the route receiver for the speaker.
    pub(crate) fn new(peers: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>) -> (Self, publish::Receiver<RouteSet>) {
        let (routes, routes_rx) = publish::channel(RouteSet::default());
        let backend = Self {
            is_enabled_by_flags: true,
            applied: Map::new(),
            prefixes: Prefixes::default(),
            routes,
            peers,
            delivery: Delivery::default(),
        };
        (backend, routes_rx)
    }

    /// Leaves the VIPs that follow the flags to the other backends.
    pub(super) fn for_routed_claims_only(self) -> Self {
        Self { is_enabled_by_flags: false, ..self }
    }

    /// Updates one route. A VIP's own host route takes precedence over that of an advertisement, because it may carry
    /// the term and the deadline of a leader.
    fn update_route(&self, route_set: &mut RouteSet, prefix: IpNetwork) {
        let vip = Vip::new(prefix.ip());
        match self.applied.get(&vip) {
            Some(Directive::Announce(announcement)) if vip.network() == prefix => {
                route_set.put(prefix, Some(announcement))
            }
            Some(_) | None => route_set.put(prefix, self.prefixes.get(prefix).as_ref()),
        }
    }
}

impl Backend for BgpBackend {
    fn apply(&mut self, directives: &Directives) {
        let mut route_set =
            RouteSet { routes: self.routes.get().routes.clone(), deadlines: directives.deadlines.clone() };
        let mut affected = self.prefixes.update(&directives.routed);
        if self.is_enabled_by_flags {
            affected.extend(directives.vips.changed_keys(&self.applied).map(|vip| vip.network()));
            self.applied.clone_from(&directives.vips);
        }
        for prefix in affected {
            self.update_route(&mut route_set, prefix);
        }
        // Publishing blocks while a peer is applying the previous set. Afterwards, that peer's status lists those
        // routes, so `status` misses none that are in flight.
        self.routes.set(route_set);
    }

    fn status(&mut self) -> Option<BackendStatus> {
        if !self.is_enabled_by_flags {
            return None;
        }
        self.delivery.update(&self.routes.get(), &self.peers.get_and_update());
        Some(self.delivery.status())
    }

    async fn changed(&mut self) -> bool {
        self.peers.changed().await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::num::NonZeroU32;
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::base::time::{Instant, Until};
    use crate::base::vip::{Announcement, Claim, Nodes, Route, Via};
    use crate::protocols::bgp::adj_out::Unsendable;
    use crate::protocols::bgp::fsm::StateName;
    use crate::protocols::bgp::{Advertised, PeerHost};
    use crate::wire::bgp::Communities;

    fn vip(last: u8) -> Vip {
        Vip::new([192, 0, 2, last].into())
    }

    /// A peer that has received these VIPs, each in a term, and cannot receive the others.
    fn peer(number: u8, announced: &[(u8, u64)], unsendable: &[u8]) -> (PeerKey, PeerStatus) {
        let at = Instant::from_boot(Duration::ZERO);
        let mut status = PeerStatus::unknown(at, false);
        status.state = StateName::Established;
        let advertised = |(last, term): &(u8, u64)| (vip(*last).network(), Advertised { since: at, term: Some(*term) });
        status.announced = announced.iter().map(advertised).collect();
        status.outstanding = status.announced.keys().copied().collect();
        status.unsendable = unsendable.iter().map(|last| (vip(*last).network(), Unsendable::NoNextHop)).collect();
        (PeerKey { host: PeerHost::Address([10, 0, 0, number].into()), port: 179 }, status)
    }

    fn routed(last: u8, lengths: &[u8], weight: u32) -> Arc<[Claim]> {
        let route = |length: &u8| Route {
            prefix_length: *length,
            peers: None,
            communities: Communities::default(),
            local_pref: Some(last.into()),
            prepend: None,
        };
        let via = Via::Routes(lengths.iter().map(route).collect());
        Arc::new([Claim { via, weight: NonZeroU32::new(weight), ..Claim::new(vip(last), Nodes::All) }])
    }

    #[test]
    fn an_aggregate_has_the_attributes_of_the_claims_that_currently_yield_it() {
        let (bgp, routes) = BgpBackend::new(publish::channel(BTreeMap::new()).1);
        let mut bgp = bgp.for_routed_claims_only();
        let mut directives = Directives::default();
        directives.put(vip(9), Some(Directive::Announce(Announcement::new(Until::Forever).into())));
        let mut set = |last, claims| {
            directives.routed.put(vip(last), claims);
            bgp.apply(&directives);
            let describe = |(prefix, route): (&IpNetwork, &Arc<Announcement>)| {
                let merged = Route::merge(route.via.routes(), &BTreeSet::new()).unwrap();
                format!("{prefix} {} {}", merged.local_pref.unwrap(), route.weight.map_or(0, NonZeroU32::get))
            };
            routes.get().routes.iter().map(describe).collect::<Vec<_>>()
        };
        assert_eq!(set(1, Some(routed(1, &[24, 24], 1))), ["192.0.2.0/24 1 1"]);
        assert_eq!(set(2, Some(routed(2, &[24, 32], 3))), ["192.0.2.0/24 2 4", "192.0.2.2/32 2 3"]);
        assert_eq!(set(2, Some(routed(2, &[32], 0))), ["192.0.2.0/24 1 1", "192.0.2.2/32 2 0"]);
        assert_eq!(set(1, None), ["192.0.2.2/32 2 0"]);
        assert_eq!(set(2, None), [""; 0]);
    }

    #[test]
    fn routes_that_claims_name_keep_no_address_bound() {
        let (key, mut status) = peer(1, &[(1, 0)], &[]);
        status.outstanding.insert("192.0.2.0/24".parse().unwrap());
        let (mut bgp, _routes) = BgpBackend::new(publish::channel([(key, status)].into()).1);
        bgp.apply(&Directives { routed: [(vip(1), routed(1, &[24, 32], 0))].into(), ..Directives::default() });
        assert_eq!(bgp.status(), Some(BackendStatus::default()));
    }

    #[test]
    fn a_vip_is_advertised_once_every_possible_recipient_has_it_in_its_term() {
        let (peers, peers_rx) = publish::channel(BTreeMap::new());
        let (mut bgp, routes) = BgpBackend::new(peers_rx);
        let directive = |term| Directive::Announce(Announcement { term, ..Announcement::new(Until::Forever) }.into());
        let vips = [
            (vip(1), directive(Some(7))),
            (vip(2), directive(Some(8))),
            (vip(3), directive(None)),
            (vip(4), Directive::HandsOff),
        ];
        bgp.apply(&Directives { vips: vips.into(), ..Directives::default() });
        assert_eq!(routes.get().routes.keys().copied().collect::<Vec<_>>(), [1, 2, 3].map(|last| vip(last).network()));
        let mut out = |all: &[(PeerKey, PeerStatus)]| {
            peers.send(all.iter().cloned().collect());
            bgp.status().map(|status| status.advertised.into_iter().collect::<Vec<_>>())
        };
        assert_eq!(out(&[]), Some(vec![]));
        assert_eq!(out(&[peer(1, &[(1, 7), (2, 7)], &[])]), Some(vec![(vip(1), 7)]));
        assert_eq!(
            out(&[peer(1, &[(1, 7), (2, 8)], &[]), peer(2, &[(2, 8)], &[1])]),
            Some(vec![(vip(1), 7), (vip(2), 8)])
        );
        assert_eq!(out(&[peer(1, &[(1, 7), (2, 8)], &[]), peer(2, &[(1, 7)], &[])]), Some(vec![(vip(1), 7)]));
        assert_eq!(out(&[peer(1, &[], &[1, 2])]), Some(vec![]));
        // A route that no peer can receive counts as advertised.
        assert_eq!(out(&[peer(1, &[(2, 7)], &[1])]), Some(vec![(vip(1), 7)]));
    }
}
