//! Copies routes and peer status between the released `watch` channels and those of the daemon's speaker.
//!
//! The released API promises that a route is listed as outstanding before a peer can advertise it. A plain copy would
//! lag behind and break that promise, so the mirror adds the desired routes to the status that it publishes.

use std::collections::BTreeMap;

use tokio::sync::watch;

use crate::base::clock::{now, sleep_until};
use crate::base::publish;
use crate::base::time::Instant;
use crate::compat::bgp::{PeerKey, PeerStatus, RouteSet, import_routes};
use crate::compat::convert::Released;
use crate::protocols::bgp;
use crate::protocols::bgp::fsm::StateName;

/// Copies the status of the peers to the released channel.
#[derive(Clone, Debug)]
pub(super) struct StatusMirror {
    /// The desired routes, as the peers receive them.
    routes: publish::Receiver<bgp::RouteSet>,
    /// The status that the daemon's peers report.
    source: publish::Receiver<BTreeMap<PeerKey, bgp::PeerStatus>>,
    /// The released channel.
    sink: watch::Sender<BTreeMap<PeerKey, PeerStatus>>,
}

impl StatusMirror {
    pub(super) fn new(
        routes: publish::Receiver<bgp::RouteSet>,
        source: publish::Receiver<BTreeMap<PeerKey, bgp::PeerStatus>>,
    ) -> Self {
        Self { routes, source, sink: watch::Sender::default() }
    }

    /// Subscribes to the released channel.
    pub(super) fn subscribe(&self) -> watch::Receiver<BTreeMap<PeerKey, PeerStatus>> {
        self.sink.subscribe()
    }

    /// Copies the current status, and wakes the receivers if it has changed.
    pub(super) fn refresh(&self) {
        // The snapshot is taken under the channel's lock, so that concurrent calls cannot publish an older one last.
        self.sink.send_if_modified(|published| {
            let peers = self.snapshot();
            let is_changed = *published != peers;
            *published = peers;
            is_changed
        });
    }

    /// The status in the released type.
    ///
    /// The copy lags behind the peers, and could miss an advertisement. Each unexpired desired route is therefore
    /// listed as outstanding for every connected peer, even before the peer has read it.
    fn snapshot(&self) -> BTreeMap<PeerKey, PeerStatus> {
        // A status that is read after a route set covers all earlier route sets.
        let desired = self.routes.get();
        let unexpired_routes =
            desired.routes.iter().filter(|(_, route)| !route.until(&desired.deadlines).is_over(now()));
        let prefixes: Vec<_> = unexpired_routes.map(|(prefix, _)| *prefix).collect();

        let mut peers = BTreeMap::new();
        for (key, internal) in self.source.get().iter() {
            let mut peer = PeerStatus::from_internal(internal);
            // States are ordered as a session passes through them, and a connection exists from OpenSent on.
            if peer.state >= StateName::OpenSent {
                let sendable_prefixes = prefixes.iter().filter(|prefix| !internal.unsendable.contains_key(*prefix));
                peer.outstanding.extend(sendable_prefixes);
            }
            peers.insert(key.clone(), peer);
        }
        peers
    }

    /// Passes a route set to the peers. The caller's borrow blocks the next one until the status covers this one.
    pub(super) fn pass_routes(&self, source: &mut watch::Receiver<RouteSet>, sink: &publish::Sender<bgp::RouteSet>) {
        let routes = source.borrow_and_update();
        sink.send(import_routes(&routes));
        self.refresh();
    }

    /// Passes on routes until their sender is gone, which the peers then see. Never completes.
    pub(super) async fn follow_routes(
        &self,
        mut source: watch::Receiver<RouteSet>,
        sink: publish::Sender<bgp::RouteSet>,
    ) {
        while source.changed().await.is_ok() {
            self.pass_routes(&mut source, &sink);
        }
        sink.send(bgp::RouteSet::default());
        drop(sink);
        self.refresh();
        std::future::pending().await
    }

    /// Refreshes the copy when the status changes, and when a route expires, which a peer may not report. Never
    /// completes.
    pub(super) async fn follow_status(&self) {
        let mut source = self.source.clone();
        let mut routes = self.routes.clone();
        loop {
            let expiry = next_expiry(&routes.get_and_update(), now());
            self.refresh();
            let expired = async {
                match expiry {
                    Some(at) => sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                Ok(()) = source.changed() => {}
                Ok(()) = routes.changed() => {}
                () = expired => {}
            }
        }
    }
}

/// When the next route that has not expired yet will do so.
fn next_expiry(set: &bgp::RouteSet, now: Instant) -> Option<Instant> {
    let ends = set.routes.values().filter_map(|route| route.until(&set.deadlines).end());
    ends.filter(|end| now < *end).min()
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};
    use std::time::Duration;

    use super::*;
    use crate::base::peer::BGP_PORT;
    use crate::base::time::Until;
    use crate::compat::vip::{Announcement, Vip};

    const TIMEOUT: Duration = Duration::from_secs(20);

    fn vip() -> Vip {
        Vip::new([192, 0, 2, 1].into())
    }

    fn peer_key() -> PeerKey {
        SocketAddr::from((Ipv4Addr::LOCALHOST, BGP_PORT)).into()
    }

    #[test]
    fn a_connected_peer_lists_a_route_before_it_has_read_it() {
        let key = peer_key();
        let routes = RouteSet::from([(vip().network(), Announcement::new(Until::Forever))]);
        for (state, count) in [(StateName::Idle, 0), (StateName::OpenSent, 1), (StateName::Established, 1)] {
            let status = bgp::PeerStatus { state, ..bgp::PeerStatus::unknown(now(), false) };
            let (_, source) = publish::channel(BTreeMap::from([(key.clone(), status)]));
            let sink = publish::Sender::default();
            let mirror = StatusMirror::new(sink.subscribe(), source);
            mirror.pass_routes(&mut watch::channel(routes.clone()).1, &sink);
            assert_eq!(mirror.sink.borrow()[&key].outstanding.len(), count, "{state}");
        }
    }

    #[tokio::test]
    async fn a_route_that_the_peer_never_read_is_not_outstanding_after_it_expires() {
        let key = peer_key();
        let status = bgp::PeerStatus { state: StateName::Established, ..bgp::PeerStatus::unknown(now(), false) };
        let (_statuses, source) = publish::channel(BTreeMap::from([(key.clone(), status)]));
        let sink = publish::Sender::default();
        let mirror = StatusMirror::new(sink.subscribe(), source);

        let until = now() + Duration::from_millis(50);
        let routes = RouteSet::from([(vip().network(), Announcement::new(Until::At(until)))]);
        mirror.pass_routes(&mut watch::channel(routes).1, &sink);
        let mut published = mirror.sink.subscribe();
        tokio::select! {
            _ = tokio::time::timeout(TIMEOUT, mirror.follow_status()) => panic!("the route is still outstanding"),
            result = published.wait_for(|peers| peers[&key].outstanding.is_empty()) => assert!(result.is_ok()),
        }
        assert!(now() >= until);
    }
}
