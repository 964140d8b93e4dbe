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
    routes: watch::Sender<RouteSet>,
    peers: watch::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    inner: BgpBackend,
    inner_routes: publish::Receiver<bgp::RouteSet>,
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
        let peers =
            self.peers.borrow_and_update().iter().map(|(key, peer)| (key.clone(), peer.to_internal())).collect();
        self.inner_peers.send(peers);
        self.inner.status()
    }

    async fn changed(&mut self) -> bool {
        self.peers.changed().await.is_ok()
    }
}

fn export_routes(set: &bgp::RouteSet) -> RouteSet {
    let fixed = set.routes.iter().map(|(prefix, route)| (*prefix, route.as_ref().clone().fixed(&set.deadlines)));
    fixed.map(|(prefix, route)| (prefix, Announcement::from_internal(&route))).collect()
}
