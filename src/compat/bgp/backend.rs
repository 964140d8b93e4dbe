//! The BGP backend of the announcer.
//!
//! Preserves the released `vipcast::announce::Bgp`. It wraps the daemon's `BgpBackend`, and converts routes and peer
//! status to `watch` channels.

use std::collections::BTreeMap;

use tokio::sync::watch;

use super::{PeerKey, PeerStatus, RouteSet};
use crate::announcer::{Backend, BgpBackend, Directives};
use crate::base::observed::BackendStatus;
use crate::base::publish;
use crate::compat::convert::Released;
use crate::compat::vip::Announcement;
use crate::protocols::bgp;

/// The announcer's handle to the BGP speaker.
// Each call copies between the channels itself. With a forwarding task, the status could miss an advertisement.
#[derive(Debug)]
pub struct Bgp {
    /// The released channel on which the speaker receives the routes.
    routes: watch::Sender<RouteSet>,
    /// The released channel on which the speaker reports its peers.
    peers: watch::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    inner: BgpBackend,
    /// The output of `inner`, which is copied to `routes`.
    inner_routes: publish::Receiver<bgp::RouteSet>,
    /// The input of `inner`, which is copied from `peers`.
    inner_peers: publish::Sender<BTreeMap<PeerKey, bgp::PeerStatus>>,
}

impl Bgp {
    /// Creates the backend and the route receiver for the speaker.
    #[must_use]
    pub fn new(peers: watch::Receiver<BTreeMap<PeerKey, PeerStatus>>) -> (Self, watch::Receiver<RouteSet>) {
        let inner_peers = publish::Sender::default();
        let (inner, inner_routes) = BgpBackend::new(inner_peers.subscribe());
        let (routes, receiver) = watch::channel(RouteSet::new());
        (Self { routes, peers, inner, inner_routes, inner_peers }, receiver)
    }
}

impl Backend for Bgp {
    fn apply(&mut self, directives: &Directives) {
        self.inner.apply(directives);
        crate::compat::publish::set(&self.routes, export_routes(&self.inner_routes.get()));
    }

    fn status(&mut self) -> Option<BackendStatus> {
        let mut peers = BTreeMap::new();
        for (key, peer) in self.peers.borrow_and_update().iter() {
            peers.insert(key.clone(), peer.to_internal());
        }
        self.inner_peers.send(peers);
        self.inner.status()
    }

    async fn changed(&mut self) -> bool {
        self.peers.changed().await.is_ok()
    }
}

/// Converts routes to the released type, in which each carries its own deadline instead of a shared one.
fn export_routes(set: &bgp::RouteSet) -> RouteSet {
    let mut routes = RouteSet::new();
    for (prefix, route) in set.routes.iter() {
        routes.insert(*prefix, Announcement::from_internal(&route.fixed(&set.deadlines)));
    }
    routes
}
