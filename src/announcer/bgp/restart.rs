//! Decides when the routes after a Graceful Restart are complete, so that routers may remove the remaining stale ones.
//!
//! Routers keep the previous process's routes until they receive End-of-RIB (RFC 4724 §4.2). Sent too early, it would
//! withdraw the Services that this process has not loaded yet. A *declared* peer is one from a MetalLB BGPPeer object.

use std::convert::Infallible;
use std::time::Duration;

use vipcast_base::observed::AnnouncerState;
use vipcast_base::time::Instant;
use vipcast_base::vip::{DesiredVip, Facts, Grant, Nodes, ServiceClaims, Via, Vip};
use vipcast_protocols::bgp::{GracefulRestart, Loading, RouteSet, Speaker};
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::Config;

/// How long a declared peer retains the routes: the default of FRR, which MetalLB does not change.
const DECLARED_RESTART_TIME: Duration = Duration::from_secs(120);

/// Whether declared peers may have Graceful Restart. A shutdown unbinds the control-plane VIP unless the flags enable
/// Graceful Restart too, so its route must not stay.
pub fn is_allowed_for_declared_peers(config: &Config) -> bool {
    let has_control_plane_routes = config.bgp.is_on && !config.vips.is_empty();
    config.metallb_namespace.is_some() && (!has_control_plane_routes || config.graceful_restart.is_some())
}

/// Enables Graceful Restart on the speaker, for the peers that may have it.
pub fn enable(
    tasks: &mut Tasks,
    mut speaker: Speaker,
    config: &Config,
    facts: &publish::Receiver<Facts>,
    announcer: &publish::Receiver<AnnouncerState>,
    routes: &publish::Receiver<RouteSet>,
) -> Speaker {
    let applies_to_declared_peers = is_allowed_for_declared_peers(config);
    if config.graceful_restart.is_none() && !applies_to_declared_peers {
        return speaker;
    }
    let (loading_tx, loading) = publish::channel(Loading::Incomplete);
    let check = CompletenessCheck { has_only_named_routes: !config.bgp.is_on, resume_at: None };
    let deferral = await_routes(check, facts.clone(), announcer.clone(), routes.clone(), loading_tx);
    tasks.spawn("End-of-RIB deferral", deferral);

    if applies_to_declared_peers {
        let restart = GracefulRestart { time: DECLARED_RESTART_TIME, loading: loading.clone() };
        speaker = speaker.with_declared_restart(restart);
    }
    match config.graceful_restart {
        Some(time) => speaker.with_graceful_restart(GracefulRestart { time, loading }),
        None => speaker,
    }
}

/// Sets `loading` to complete once, and then does nothing.
async fn await_routes(
    mut check: CompletenessCheck,
    mut facts: publish::Receiver<Facts>,
    mut announcer: publish::Receiver<AnnouncerState>,
    mut routes: publish::Receiver<RouteSet>,
    loading: publish::Sender<Loading>,
) -> Infallible {
    loop {
        let is_complete =
            check.is_complete(&facts.get_and_update(), &announcer.get_and_update(), &routes.get_and_update(), now());
        if is_complete {
            loading.send(Loading::Complete);
            tracing::info!(event = "graceful_restart_complete", "all Services are loaded; sending End-of-RIB");
            // A supervised task that returns shuts the daemon down.
            return std::future::pending().await;
        }

        tokio::select! {
            Ok(()) = facts.changed() => {}
            Ok(()) = announcer.changed() => {}
            Ok(()) = routes.changed() => {}
            else => std::future::pending().await,
        }
    }
}

/// Searches for an address that keeps the route set incomplete.
#[derive(Debug, Default)]
struct CompletenessCheck {
    /// Whether the flags leave BGP off, so that only the routes that BGPAdvertisements name are advertised.
    has_only_named_routes: bool,
    /// The Service address at which the last search stopped. Resuming there avoids a full pass for each route that
    /// loads.
    resume_at: Option<Vip>,
}

impl CompletenessCheck {
    /// Whether all Services are known, and each address that this node serves has a route or has failed to bind.
    /// Remembers the first Service address that is pending.
    fn is_complete(&mut self, facts: &Facts, announcer: &AnnouncerState, route_set: &RouteSet, now: Instant) -> bool {
        let needs_host_routes = !self.has_only_named_routes;
        let is_pending = |vip: Vip| {
            is_undecided(facts, vip)
                || (needs_host_routes && lacks_host_route(facts, announcer, vip, route_set, now))
                || lacks_prefix(facts, vip, route_set)
        };

        if facts.is_incomplete || facts.control_plane.iter().any(|claim| is_pending(claim.vip)) {
            return false;
        }
        let has_pending_service = self.search_pending(&facts.services, is_pending);
        !has_pending_service
    }

    /// Whether any address is pending. Visits all of them before it reports that none is.
    fn search_pending(&mut self, services: &ServiceClaims, is_pending: impl Fn(Vip) -> bool) -> bool {
        // The search resumes where it stopped, and then starts over.
        let rest = self.resume_at.into_iter().flat_map(|from| services.range(from..));
        let mut vips = rest.chain(services).map(|(vip, _)| *vip);
        self.resume_at = vips.find(|vip| is_pending(*vip));
        self.resume_at.is_some()
    }
}

/// Whether the address depends on a health check that has no result yet.
fn is_undecided(facts: &Facts, vip: Vip) -> bool {
    let mut unelected_claims = facts.claims_of(vip).filter(|claim| matches!(claim.nodes, Nodes::Healthy | Nodes::All));
    unelected_claims.any(|claim| facts.grant(&claim.nodes) == Grant::UNKNOWN)
}

/// Whether a host route that the flags call for is missing from the route set. A VIP that has failed to bind does not
/// count, because its route may never come.
fn lacks_host_route(facts: &Facts, announcer: &AnnouncerState, vip: Vip, route_set: &RouteSet, now: Instant) -> bool {
    is_announced(facts, vip, now)
        && !route_set.routes.contains_key(&vip.network())
        && !announcer.failures.contains_key(&vip)
}

/// Whether this node is to announce the address by the backends that the flags enable.
fn is_announced(facts: &Facts, vip: Vip, now: Instant) -> bool {
    matches!(facts.desired(vip, now), Some(DesiredVip::Announce(announcement)) if announcement.via == Via::Configured)
}

/// Whether a route that a claim names has yet to reach the route set.
fn lacks_prefix(facts: &Facts, vip: Vip, route_set: &RouteSet) -> bool {
    let mut routes = facts.routed(vip).flat_map(|claim| claim.via.routes());
    routes.any(|route| !route_set.routes.contains_key(&route.prefix(vip)))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeSet;
    use std::net::{IpAddr, Ipv4Addr};
    use std::sync::Arc;

    use super::*;
    use vipcast_base::observed::BindFailure;
    use vipcast_base::time::Until;
    use vipcast_base::vip::{Announcement, Claim, Leftovers, ObjectName, Preference, Route, Tenure};

    const CONTROL_PLANE: Vip = Vip::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)));
    const SERVICE: Vip = Vip::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2)));

    /// Both VIPs are claimed under this grant, and all Services are listed.
    fn facts(grant: Grant) -> Facts {
        Facts {
            control_plane: vec![Claim::new(CONTROL_PLANE, Nodes::All)].into(),
            services: [(SERVICE, [Claim::new(SERVICE, Nodes::All)].into())].into(),
            grants: [(Nodes::All, grant)].into(),
            ..Facts::default()
        }
    }

    fn serving() -> Facts {
        let preference = Preference::default();
        facts(Grant::Advertise { until: Until::Forever, term: None, tenure: Tenure::First, preference })
    }

    /// Runs the check while the `advertised` VIPs have a route and the `failed` ones could not be bound.
    fn is_complete(facts: &Facts, advertised: &[Vip], failed: &[Vip]) -> bool {
        let routes = advertised.iter().map(|vip| (vip.network(), Announcement::new(Until::Forever))).collect();
        let failures = failed.iter().map(|vip| (*vip, BindFailure::local("bind"))).collect();
        let announcer = AnnouncerState { failures, ..AnnouncerState::default() };
        CompletenessCheck::default().is_complete(facts, &announcer, &routes, now())
    }

    #[test]
    fn routes_are_complete_when_every_served_address_is_advertised_or_has_failed() {
        let serving = serving();
        assert!(!is_complete(&serving, &[CONTROL_PLANE], &[]));
        assert!(!is_complete(&serving, &[SERVICE], &[]));
        assert!(is_complete(&serving, &[CONTROL_PLANE], &[SERVICE]));
        assert!(is_complete(&serving, &[CONTROL_PLANE, SERVICE], &[]));

        let still_listing = Facts { is_incomplete: true, ..serving };
        assert!(!is_complete(&still_listing, &[CONTROL_PLANE, SERVICE], &[]));

        // A node that serves nothing is complete once its health check has a result.
        assert!(!is_complete(&facts(Grant::UNKNOWN), &[], &[]));
        assert!(is_complete(&facts(Grant::Withdraw(Leftovers::Remove)), &[], &[]));
    }

    #[test]
    fn the_search_resumes_where_it_stopped_and_misses_no_earlier_address() {
        let first = Ipv4Addr::new(10, 64, 0, 0).to_bits();
        let vips: Vec<Vip> = (first..first + 2000).map(|bits| Vip::new(Ipv4Addr::from_bits(bits).into())).collect();
        let services: ServiceClaims = vips.iter().map(|vip| (*vip, Arc::from([]))).collect();
        let mut pending: BTreeSet<Vip> = vips.iter().copied().collect();
        let mut check = CompletenessCheck::default();
        for vip in &vips {
            let visits = Cell::new(0);
            let is_pending = |vip| {
                visits.set(visits.get() + 1);
                pending.contains(&vip)
            };
            assert!(check.search_pending(&services, is_pending));
            // The address at which the last search stopped, and the next one.
            assert!(visits.get() <= 2, "{} addresses were visited", visits.get());
            pending.remove(vip);
        }

        // An address before the resume point is pending again.
        assert!(check.search_pending(&services, |vip| vip == vips[5]));
        assert!(!check.search_pending(&services, |_| false));
    }

    #[tokio::test]
    async fn the_last_route_or_the_last_failure_completes_the_set() {
        let serving = serving();
        let route = |vip: Vip| (vip.network(), Announcement::new(Until::Forever));
        for is_bound in [true, false] {
            let routes = publish::Sender::new(RouteSet::from_iter([route(CONTROL_PLANE)]));
            let announcer = publish::Sender::<AnnouncerState>::default();
            let (loading, state) = publish::channel(Loading::Incomplete);
            let facts = publish::constant(serving.clone());
            let check = CompletenessCheck::default();
            let mut task = Box::pin(await_routes(check, facts, announcer.subscribe(), routes.subscribe(), loading));
            futures::future::poll_immediate(&mut task).await;
            assert_eq!(*state.get(), Loading::Incomplete);
            if is_bound {
                routes.send(RouteSet::from_iter([CONTROL_PLANE, SERVICE].map(route)));
            } else {
                announcer.update(|state| state.failures = [(SERVICE, BindFailure::local("bind"))].into());
            }
            futures::future::poll_immediate(&mut task).await;
            assert_eq!(*state.get(), Loading::Complete);
        }
    }

    #[test]
    fn neither_an_undecided_election_nor_an_address_that_uses_arp_delays_the_end_of_rib() {
        let elected = Nodes::Holder(ObjectName::new("kube-system", "lock"));
        let undecided = Facts { control_plane: vec![Claim::new(CONTROL_PLANE, elected)].into(), ..Facts::default() };
        assert!(is_complete(&undecided, &[], &[]));

        let serving = serving();
        let mut without_bgp = CompletenessCheck { has_only_named_routes: true, resume_at: None };
        assert!(without_bgp.is_complete(&serving, &AnnouncerState::default(), &RouteSet::default(), now()));

        // A route that an advertisement names does.
        let route =
            Route { prefix_length: 24, peers: None, communities: Default::default(), local_pref: None, prepend: None };
        let routed = Claim { via: Via::Routes([route].into()), ..Claim::new(SERVICE, Nodes::All) };
        let serving = Facts { services: [(SERVICE, [routed].into())].into(), ..serving };
        assert!(!without_bgp.is_complete(&serving, &AnnouncerState::default(), &RouteSet::default(), now()));
    }
}
