//! The parts of the announcer that only release `c922dc6` exported.
//!
//! Preserves them in `vipcast::announce`. Each is computed by the released `orders` and `Bgp`, and so by the daemon's
//! announcer.
//!
//! The released names cannot change. A *wish* is the desired state of a VIP, an *order* is a backend's instruction for
//! it, and `Stand` is the desired assignment of an Elastic IP.

#![allow(deprecated, reason = "the items of this module refer to each other")]

use std::collections::{BTreeMap, BTreeSet};

use ipnetwork::IpNetwork;
use tokio::sync::watch;

use super::eip::Stand;
use super::{Bgp, Medium, Order, Orders, View, orders};
use crate::base::time::Until;
use crate::compat::bgp::{PeerKey, PeerStatus, RouteSet};
use crate::compat::vip::{Announcement, Attributes, Claim, Facts, Holder, Nodes, Standing, Vip, VipSet, Wish};

/// Reports which routes the peers may still hold.
#[doc(hidden)]
#[deprecated(note = "use `Medium`")]
pub trait Held: Send + 'static {
    /// The routes that are advertised, or withdrawn without confirmation.
    fn outstanding(&mut self) -> BTreeSet<IpNetwork>;
    /// Waits until they may have changed. Returns `false` if the speaker has stopped.
    fn changed(&mut self) -> impl Future<Output = bool> + Send;
}

impl Held for watch::Receiver<BTreeMap<PeerKey, PeerStatus>> {
    fn outstanding(&mut self) -> BTreeSet<IpNetwork> {
        // Marking comes before reading, so that a concurrent update is reported again instead of being lost.
        self.mark_unchanged();
        let (mut backend, _) = Bgp::new(self.clone());
        let status = backend.told().unwrap_or_default();
        status.outstanding.into_iter().map(Vip::network).collect()
    }

    async fn changed(&mut self) -> bool {
        Self::changed(self).await.is_ok()
    }
}

/// Which unwanted addresses stay bound.
#[doc(hidden)]
#[deprecated(note = "use `vip::Leftovers`")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// None.
    Nothing,
    /// Those from a previous run.
    Leftover,
    /// All, because they belong to another process on this node.
    All,
}

impl From<Standing> for Keep {
    fn from(standing: Standing) -> Self {
        match standing {
            Standing::Follower(Holder::Unknown) => Self::Leftover,
            Standing::Follower(Holder::Twin) => Self::All,
            Standing::Follower(Holder::Elsewhere)
            | Standing::Everyone
            | Standing::LastResort
            | Standing::Unfit
            | Standing::Holder { .. }
            | Standing::Standby { .. }
            | Standing::Bootstrap { .. } => Self::Nothing,
        }
    }
}

/// Converts configured attributes for the speaker.
#[doc(hidden)]
#[deprecated(note = "the speaker takes `vip::Attributes`")]
#[must_use]
pub fn attributes(configured: &Attributes) -> Attributes {
    configured.clone()
}

/// The routes to advertise. A VIP that needs binding is included only after this process has bound it.
#[doc(hidden)]
#[deprecated(note = "use `orders` with `Bgp`")]
#[must_use]
pub fn routes(desired: &VipSet, view: &View) -> RouteSet {
    let (_, peers) = watch::channel(BTreeMap::new());
    let (mut backend, routes) = Bgp::new(peers);
    backend.tell(&orders_for(desired, view));
    routes.borrow().clone()
}

/// The Elastic IPs to reconcile: those that are claimed or `held`, except those that must be bound first.
#[doc(hidden)]
#[deprecated(note = "use `orders` with `ElasticIps`")]
#[must_use]
pub fn due(facts: &Facts, bound: &BTreeSet<Vip>, stand: Stand, held: &BTreeSet<Vip>) -> BTreeSet<Vip> {
    let claimed: BTreeSet<Vip> = facts.claims.iter().map(|claim| claim.vip).collect();
    let desired = match stand {
        Stand::Have { until, .. } => {
            let announce = Wish::Announce(Announcement::new(Until::At(until)));
            claimed.iter().map(|vip| (*vip, announce.clone())).collect()
        }
        Stand::GiveUp => VipSet::new(),
        Stand::HandsOff => return BTreeSet::new(),
    };

    let view = View { bound: bound.clone(), ..View::default() };
    let directives = orders_for(&desired, &view);
    let all = claimed.union(held).copied();
    all.filter(|vip| directives.get(vip) != Some(&Order::HandsOff)).collect()
}

/// The directives for `desired`, if nothing else is claimed.
fn orders_for(desired: &VipSet, view: &View) -> Orders {
    let claims = desired.keys().map(|vip| Claim::new(*vip, Nodes::All)).collect();
    orders(&Facts { claims, ..Facts::default() }, desired, view)
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::time::Duration;

    use futures::FutureExt;

    use super::*;
    use crate::base::time::Instant;
    use crate::compat::bgp::PeerHost;

    const EXPIRY: Instant = Instant::from_boot(Duration::from_secs(10));

    fn vip(last: u8) -> Vip {
        Vip::new(IpAddr::from([192, 0, 2, last]))
    }

    fn vips<const N: usize>(lasts: [u8; N]) -> BTreeSet<Vip> {
        lasts.into_iter().map(vip).collect()
    }

    fn peer_holding(address: u8, route: u8) -> (PeerKey, PeerStatus) {
        let key = PeerKey { host: PeerHost::Address(IpAddr::from([198, 51, 100, address])), port: 179 };
        let mut status = PeerStatus::unknown(EXPIRY, false);
        status.outstanding.insert(vip(route).network());
        (key, status)
    }

    #[test]
    fn held_routes_are_those_of_all_peers_and_reading_them_consumes_the_change() {
        let (sender, mut peers) = watch::channel(BTreeMap::new());
        sender.send_replace(BTreeMap::from([peer_holding(1, 1), peer_holding(2, 2)]));
        assert_eq!(peers.outstanding(), BTreeSet::from([vip(1).network(), vip(2).network()]));
        assert_eq!(Held::changed(&mut peers).now_or_never(), None);

        sender.send_replace(BTreeMap::new());
        assert_eq!(Held::changed(&mut peers).now_or_never(), Some(true));

        drop(sender);
        assert_eq!(Held::changed(&mut peers).now_or_never(), Some(false));
    }

    #[test]
    fn addresses_are_kept_only_if_no_other_node_is_known_to_lead() {
        assert_eq!(Keep::from(Standing::Follower(Holder::Unknown)), Keep::Leftover);
        assert_eq!(Keep::from(Standing::Follower(Holder::Twin)), Keep::All);
        assert_eq!(Keep::from(Standing::Follower(Holder::Elsewhere)), Keep::Nothing);
        assert_eq!(Keep::from(Standing::Unfit), Keep::Nothing);
    }

    #[test]
    fn routes_omit_vips_that_are_unbound_left_over_or_only_to_be_bound() {
        let announcement = Announcement::new(Until::Forever);
        let mut desired: VipSet = [1, 2, 3].map(|last| (vip(last), Wish::Announce(announcement.clone()))).into();
        desired.insert(vip(4), Wish::Bind { until: EXPIRY });
        let view = View { bound: vips([1, 3, 4, 5]), leftover: vips([3]) };
        assert_eq!(routes(&desired, &view), RouteSet::from([(vip(1).network(), announcement)]));
    }

    #[test]
    fn elastic_ips_are_due_once_bound_or_no_longer_wanted() {
        let claims = vec![Claim::new(vip(1), Nodes::All), Claim::new(vip(2), Nodes::All)];
        let facts = Facts { claims, ..Facts::default() };
        let due_for = |stand| due(&facts, &vips([1]), stand, &vips([2, 3]));
        assert_eq!(due_for(Stand::Have { term: 1, until: EXPIRY }), vips([1, 3]));
        assert_eq!(due_for(Stand::GiveUp), vips([1, 2, 3]));
        assert_eq!(due_for(Stand::HandsOff), vips([]));
    }
}
