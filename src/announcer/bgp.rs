//! The BGP backend: passes routes to the speaker and reads their delivery state from the peers' status.
//!
//! Routes have two sources. A VIP with a directive gets a host route. A BGPAdvertisement names the routes of its
//! Services itself, and may aggregate several into one prefix.
//!
//! [`prefixes`] derives the routes of BGPAdvertisements, and [`delivery`] tracks which peers have each route. The
//! daemon configures the speaker through [`speaker`], and Graceful Restart through [`restart`].

mod delivery;
mod prefixes;
pub mod restart;
pub mod speaker;

use std::collections::BTreeMap;

use ipnetwork::IpNetwork;

use self::delivery::Delivery;
use self::prefixes::Prefixes;
use crate::backend::{Backend, Directive, Directives};
use vipcast_base::keyed::Map;
use vipcast_base::observed::BackendStatus;
use vipcast_base::vip::{Announcement, Preference, Vip};
use vipcast_protocols::bgp::{PeerKey, PeerStatus, RouteSet};
use vipcast_runtime::publish;
use vipcast_settings::{Config, OriginSetting};
use vipcast_wire::bgp::Origin;

/// Just below the LOCAL_PREF that routers give to routes from eBGP peers.
const YIELDING_LOCAL_PREF: u32 = 99;

/// The announcer's handle to the BGP speaker.
#[derive(Debug)]
pub(crate) struct BgpBackend {
    /// Whether the flags enable BGP. Otherwise only the claims that name their routes are advertised.
    is_enabled_by_flags: bool,
    overrides: Overrides,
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
            overrides: Overrides::default(),
            applied: Map::new(),
            prefixes: Prefixes::default(),
            routes,
            peers,
            delivery: Delivery::default(),
        };
        (backend, routes_rx)
    }

    pub(super) fn with_overrides(self, overrides: Overrides) -> Self {
        Self { overrides, ..self }
    }

    /// Leaves the VIPs that follow the flags to the other backends.
    pub(super) fn for_routed_claims_only(self) -> Self {
        Self { is_enabled_by_flags: false, ..self }
    }

    /// Updates one route. A VIP's own host route takes precedence over that of an advertisement, because it may carry
    /// the term and the deadline of a leader.
    fn update_route(&self, route_set: &mut RouteSet, prefix: IpNetwork) {
        let vip = Vip::new(prefix.ip());
        let mut route = match self.applied.get(&vip) {
            Some(Directive::Announce(announcement)) if vip.network() == prefix => {
                Some(Announcement::clone(announcement))
            }
            Some(_) | None => self.prefixes.get(prefix),
        };
        if let Some(route) = &mut route {
            route.preference = self.overrides.apply(route.preference);
        }
        route_set.put(prefix, route.as_ref());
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
        // The backend then counts as disabled, so that the other backends' VIPs do not wait for it.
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

/// How the settings change the preference of routes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Overrides {
    #[default]
    None,
    /// `--bgpOrigin` is set.
    PinOrigin(Origin),
    /// The AS-path fence is on. iBGP carries no prepends, so a leaf would prefer its failed node's route to any from the
    /// spine. A route that beats no stale one therefore gets a LOCAL_PREF that loses to those.
    YieldAtRest,
}

impl Overrides {
    pub(super) const fn of(config: &Config) -> Self {
        match config.bgp_origin {
            OriginSetting::Pinned(origin) => Self::PinOrigin(origin),
            // A leader must not yield to another rack's standby route.
            OriginSetting::Unset | OriginSetting::Auto if config.bgp.as_path_fence.is_some() && !config.bgp.standby => {
                Self::YieldAtRest
            }
            OriginSetting::Unset | OriginSetting::Auto => Self::None,
        }
    }

    fn apply(self, preference: Preference) -> Preference {
        match self {
            Self::PinOrigin(origin) => Preference { origin, ..preference },
            // Within one AS the ORIGIN is IGP, and LOCAL_PREF is the fence.
            Self::YieldAtRest if preference.origin == Origin::Incomplete => {
                let local_pref = preference.local_pref.min(Some(YIELDING_LOCAL_PREF));
                Preference { local_pref, ..preference }
            }
            Self::YieldAtRest | Self::None => preference,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::num::NonZeroU32;
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use vipcast_base::peer::BGP_PORT;
    use vipcast_base::time::{Instant, Until};
    use vipcast_base::vip::{Claim, FenceAttributes, Nodes, Route, Via};
    use vipcast_protocols::bgp::adj_out::Unsendable;
    use vipcast_protocols::bgp::fsm::StateName;
    use vipcast_protocols::bgp::{Advertised, PeerHost};
    use vipcast_settings::testing::config;
    use vipcast_wire::bgp::Communities;

    fn vip(last: u8) -> Vip {
        Vip::new([192, 0, 2, last].into())
    }

    const OLD_TERM: u64 = 7;
    const NEW_TERM: u64 = 8;

    /// An established peer that has received the `announced` VIPs, each in a term, and cannot receive the `unsendable`.
    fn peer(announced: &[(Vip, u64)], unsendable: &[Vip]) -> PeerStatus {
        let since = Instant::from_boot(Duration::ZERO);
        let mut status = PeerStatus::unknown(since, false);
        status.state = StateName::Established;
        for (vip, term) in announced {
            status.announced.insert(vip.network(), Advertised { since, term: Some(*term) });
            status.outstanding.insert(vip.network());
        }
        status.unsendable = unsendable.iter().map(|vip| (vip.network(), Unsendable::NoNextHop)).collect();
        status
    }

    /// Gives each peer an address of its own.
    fn by_key(peers: &[PeerStatus]) -> BTreeMap<PeerKey, PeerStatus> {
        let keys = (1..).map(|last| PeerKey { host: PeerHost::Address([10, 0, 0, last].into()), port: BGP_PORT });
        keys.zip(peers.iter().cloned()).collect()
    }

    /// A claim with one route for each prefix length. Their LOCAL_PREF is the last byte of the VIP, so that a merged
    /// route shows where it came from.
    fn routed_claim(last: u8, prefix_lengths: &[u8], weight: Option<u32>) -> Arc<[Claim]> {
        let routes = prefix_lengths.iter().map(|&prefix_length| Route {
            prefix_length,
            peers: None,
            communities: Communities::default(),
            local_pref: Some(last.into()),
            prepend: None,
        });
        let via = Via::Routes(routes.collect());
        Arc::new([Claim { via, weight: weight.and_then(NonZeroU32::new), ..Claim::new(vip(last), Nodes::All) }])
    }

    fn describe(prefix: &IpNetwork, announcement: &Announcement) -> String {
        let merged = Route::merge(announcement.via.routes(), &BTreeSet::new()).unwrap();
        let weight = announcement.weight.map_or(0, NonZeroU32::get);
        format!("{prefix} pref={} weight={weight}", merged.local_pref.unwrap())
    }

    #[test]
    fn an_aggregate_has_the_attributes_of_the_claims_that_currently_yield_it() {
        let (bgp, routes) = BgpBackend::new(publish::constant(BTreeMap::new()));
        let mut bgp = bgp.for_routed_claims_only();
        let mut directives = Directives::default();
        // This VIP follows the flags, so it must get no route.
        directives.put(vip(9), Some(Directive::Announce(Announcement::new(Until::Forever).into())));
        let mut set_claims = |last, claims| {
            directives.routed.put(vip(last), claims);
            bgp.apply(&directives);
            routes.get().routes.iter().map(|(prefix, route)| describe(prefix, route)).collect::<Vec<_>>()
        };

        // A claim's weight counts once per prefix. The weights of several claims add up, and the highest LOCAL_PREF wins.
        assert_eq!(set_claims(1, Some(routed_claim(1, &[24, 24], Some(1)))), ["192.0.2.0/24 pref=1 weight=1"]);
        assert_eq!(
            set_claims(2, Some(routed_claim(2, &[24, 32], Some(3)))),
            ["192.0.2.0/24 pref=2 weight=4", "192.0.2.2/32 pref=2 weight=3"]
        );

        // The claims leave the aggregate one after the other.
        assert_eq!(
            set_claims(2, Some(routed_claim(2, &[32], None))),
            ["192.0.2.0/24 pref=1 weight=1", "192.0.2.2/32 pref=2 weight=0"]
        );
        assert_eq!(set_claims(1, None), ["192.0.2.2/32 pref=2 weight=0"]);
        assert_eq!(set_claims(2, None), [""; 0]);
    }

    #[test]
    fn routes_that_claims_name_keep_no_address_bound() {
        let mut status = peer(&[(vip(1), 0)], &[]);
        status.outstanding.insert("192.0.2.0/24".parse().unwrap());
        let (mut bgp, _routes) = BgpBackend::new(publish::constant(by_key(&[status])));

        let routed = [(vip(1), routed_claim(1, &[24, 32], None))].into();
        bgp.apply(&Directives { routed, ..Directives::default() });
        assert_eq!(bgp.status(), Some(BackendStatus::default()));
    }

    #[test]
    fn a_vip_is_advertised_once_every_possible_recipient_has_it_in_its_term() {
        let (peers, peers_rx) = publish::channel(BTreeMap::new());
        let (mut bgp, routes) = BgpBackend::new(peers_rx);
        let [first, second, unelected, unbound] = [1, 2, 3, 4].map(vip);
        let announce = |term| Directive::Announce(Announcement { term, ..Announcement::new(Until::Forever) }.into());
        let vips = [
            (first, announce(Some(OLD_TERM))),
            (second, announce(Some(NEW_TERM))),
            (unelected, announce(None)),
            (unbound, Directive::HandsOff),
        ];
        bgp.apply(&Directives { vips: vips.into(), ..Directives::default() });
        let prefixes: Vec<IpNetwork> = routes.get().routes.keys().copied().collect();
        assert_eq!(prefixes, [first, second, unelected].map(Vip::network));

        let mut advertised = |statuses: &[PeerStatus]| {
            peers.send(by_key(statuses));
            bgp.status().unwrap().advertised.into_iter().collect::<Vec<_>>()
        };
        let first_only = [(first, OLD_TERM)];
        let both = [(first, OLD_TERM), (second, NEW_TERM)];
        assert_eq!(advertised(&[]), []);
        // The peer has the second route from an earlier term.
        assert_eq!(advertised(&[peer(&[(first, OLD_TERM), (second, OLD_TERM)], &[])]), first_only);
        // A peer is waited for only if it can receive the route.
        assert_eq!(advertised(&[peer(&both, &[]), peer(&[(second, NEW_TERM)], &[first])]), both);
        assert_eq!(advertised(&[peer(&both, &[]), peer(&first_only, &[])]), first_only);
        // A route that no peer can receive counts as advertised once another route of its term has arrived.
        assert_eq!(advertised(&[peer(&[], &[first, second])]), []);
        assert_eq!(advertised(&[peer(&[(second, OLD_TERM)], &[first])]), first_only);
    }

    #[test]
    fn only_a_resting_route_under_the_as_path_fence_yields_to_ebgp_routes() {
        let sent = |flags: &[(&str, &str)], origin| {
            let overrides = Overrides::of(&config(&[&[("leaderElection", "true")], flags].concat(), &[]));
            let sent = overrides.apply(Preference::of(FenceAttributes { prepend: 0, origin, med: Some(7) }));
            (sent.origin, sent.local_pref.unwrap())
        };
        let fence = ("bgpASPathFence", "3");
        assert_eq!(sent(&[], Origin::Incomplete), (Origin::Incomplete, 101));
        assert_eq!(sent(&[fence], Origin::Incomplete), (Origin::Incomplete, 99));
        assert_eq!(sent(&[fence], Origin::Egp), (Origin::Egp, 101));
        assert_eq!(sent(&[fence], Origin::Igp), (Origin::Igp, 101));
        assert_eq!(sent(&[fence, ("bgpStandby", "true")], Origin::Incomplete), (Origin::Incomplete, 101));
        assert_eq!(sent(&[fence, ("bgpOrigin", "igp")], Origin::Incomplete), (Origin::Igp, 101));
        assert_eq!(sent(&[fence, ("bgpOrigin", "incomplete")], Origin::Igp), (Origin::Incomplete, 101));
    }
}
