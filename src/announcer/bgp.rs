//! The BGP backend: passes routes to the speaker and reads their delivery state from the peers' status.

use std::collections::{BTreeMap, BTreeSet};

use ipnetwork::IpNetwork;
use tokio::sync::watch;

use super::backend::{Backend, Directive, Directives};
use crate::base::observed::BackendStatus;
use crate::base::publish;
use crate::base::vip::Vip;
use crate::protocols::bgp::{PeerKey, PeerStatus, RouteSet};

/// The announcer's handle to the BGP speaker.
#[derive(Debug)]
pub struct BgpBackend {
    routes: watch::Sender<RouteSet>,
    peers: watch::Receiver<BTreeMap<PeerKey, PeerStatus>>,
}

impl BgpBackend {
    /// Creates the backend and the route receiver for the speaker.
    #[must_use]
    pub fn new(peers: watch::Receiver<BTreeMap<PeerKey, PeerStatus>>) -> (Self, watch::Receiver<RouteSet>) {
        let (routes, routes_rx) = watch::channel(RouteSet::new());
        (Self { routes, peers }, routes_rx)
    }
}

impl Backend for BgpBackend {
    fn apply(&mut self, directives: &Directives) {
        let mut wanted = RouteSet::new();
        for (vip, directive) in directives {
            if let Directive::Announce(announcement) = directive {
                wanted.insert(vip.network(), announcement.clone());
            }
        }
        publish::set(&self.routes, wanted);
    }

    fn status(&mut self) -> Option<BackendStatus> {
        // The peers also lock the routes first.
        Some(delivery_status(&self.routes.borrow(), &self.peers.borrow_and_update()))
    }

    async fn changed(&mut self) -> bool {
        self.peers.changed().await.is_ok()
    }
}

/// Derives from the peers' status which VIPs are advertised, and which may still attract traffic.
fn delivery_status(routes: &RouteSet, peers: &BTreeMap<PeerKey, PeerStatus>) -> BackendStatus {
    let mut status = BackendStatus::default();
    for peer in peers.values() {
        status.outstanding.extend(peer.outstanding.iter().map(|route| Vip::new(route.ip())));
    }

    let established: Vec<(&PeerKey, &PeerStatus)> = peers.iter().filter(|(_, peer)| peer.established()).collect();
    let delivered = established.iter().flat_map(|(_, peer)| peer.announced.values());
    let delivered_terms: BTreeSet<u64> = delivered.filter_map(|route| route.term).collect();

    for (route, announcement) in routes {
        // A route that no peer can receive must not hold up a handover, but only if some other route of its term arrived.
        let Some(term) = announcement.term.filter(|term| delivered_terms.contains(term)) else { continue };
        let mut recipients = established.iter().filter(|(key, _)| announcement.attributes.is_for(&key.host)).peekable();
        if recipients.peek().is_some() && recipients.all(|(_, peer)| is_delivered(route, term, peer)) {
            status.advertised.insert(Vip::new(route.ip()), term);
        }
    }
    status
}

/// Whether the peer has received the route in this term, or cannot receive it at all.
fn is_delivered(route: &IpNetwork, term: u64, peer: &PeerStatus) -> bool {
    peer.announced.get(route).is_some_and(|sent| sent.term == Some(term)) || peer.unsendable.contains_key(route)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::time::{Instant, Until};
    use crate::base::vip::Announcement;
    use crate::protocols::bgp::adj_out::Unsendable;
    use crate::protocols::bgp::fsm::StateName;
    use crate::protocols::bgp::{Advertised, PeerHost};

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

    #[test]
    fn a_vip_is_advertised_once_every_possible_recipient_has_it_in_its_term() {
        let (peers, peers_rx) = watch::channel(BTreeMap::new());
        let (mut bgp, routes) = BgpBackend::new(peers_rx);
        let directive = |term| Directive::Announce(Announcement { term, ..Announcement::new(Until::Forever) });
        bgp.apply(
            &[
                (vip(1), directive(Some(7))),
                (vip(2), directive(Some(8))),
                (vip(3), directive(None)),
                (vip(4), Directive::HandsOff),
            ]
            .into(),
        );
        assert_eq!(routes.borrow().keys().copied().collect::<Vec<_>>(), [1, 2, 3].map(|last| vip(last).network()));
        let mut out = |all: &[(PeerKey, PeerStatus)]| {
            peers.send_replace(all.iter().cloned().collect());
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
