//! The state of placed addresses on this node, as the announcer and the BGP sessions report it. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;

use vipcast_base::keyed::Map;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::vip::Vip;
use vipcast_ownership_core::placement::demand::Demand;
use vipcast_ownership_core::placement::progress::LocalState;
use vipcast_protocols::bgp::adj_out::Unsendable;
use vipcast_protocols::bgp::{PeerKey, PeerStatus};

/// Derives the [`LocalState`] of each address, which the agent reports to the coordinator.
#[derive(Clone, Debug, Default)]
pub(super) struct LocalStates {
    /// The announcer's state as of the last update.
    announcer: AnnouncerState,
    /// For each established session, the routes that it cannot carry.
    unsendable: Vec<Map<IpNetwork, Unsendable>>,
}

impl LocalStates {
    /// Applies the current state, and returns the addresses for which [`Self::get`] may have changed.
    pub(super) fn update(
        &mut self,
        announcer: &AnnouncerState,
        peers: &BTreeMap<PeerKey, PeerStatus>,
    ) -> BTreeSet<IpAddr> {
        let sessions = peers.values().filter(|peer| peer.established());
        let unsendable = sessions.map(|peer| peer.unsendable.clone()).collect();
        let earlier = std::mem::replace(self, Self { announcer: announcer.clone(), unsendable });

        let backend = &announcer.backend;
        let mut vips: Vec<&Vip> = announcer.bound.changed_keys(&earlier.announcer.bound).collect();
        vips.extend(announcer.failures.changed_keys(&earlier.announcer.failures));
        vips.extend(backend.lan_errors.changed_keys(&earlier.announcer.backend.lan_errors));
        vips.extend(backend.route_errors.changed_keys(&earlier.announcer.backend.route_errors));
        vips.extend(backend.advertised.changed_keys(&earlier.announcer.backend.advertised));
        vips.extend(backend.outstanding.changed_keys(&earlier.announcer.backend.outstanding));
        let mut changed: BTreeSet<IpAddr> = vips.into_iter().map(|vip| vip.address()).collect();

        if self.unsendable.len() == earlier.unsendable.len() {
            for (new, old) in self.unsendable.iter().zip(&earlier.unsendable) {
                changed.extend(new.changed_keys(old).map(IpNetwork::ip));
            }
        } else {
            // A session has come or gone, so the lists cannot be compared in pairs.
            let all = self.unsendable.iter().chain(&earlier.unsendable);
            changed.extend(all.flat_map(|routes| routes.keys()).map(IpNetwork::ip));
        }
        changed
    }

    /// The state of an address that the plan gives to this node.
    pub(super) fn get(&self, address: IpAddr, demand: Option<&Demand>) -> LocalState {
        if let Some(problem) = demand.and_then(|demand| demand.local_problem.as_ref()) {
            return LocalState::Failed(problem.clone());
        }

        let state = &self.announcer;
        let vip = Vip::new(address);
        let is_bound = state.bound.contains(&vip);
        if !is_bound && let Some(failure) = state.failures.get(&vip) {
            let reason = format!("failed to {failure}");
            return if failure.is_everywhere() { LocalState::Conflict(reason) } else { LocalState::Failed(reason) };
        }
        if let Some(reason) = state.backend.lan_errors.get(&vip) {
            return LocalState::Failed(format!("failed to announce by ARP or NDP: {reason}"));
        }
        if let Some(reason) = state.backend.route_errors.get(&vip) {
            return LocalState::Failed(format!("failed to {reason}"));
        }
        if let Some(reason) = self.advertisement_failure(vip.network()) {
            return LocalState::Failed(format!("failed to advertise to any peer: {reason}"));
        }

        match state.backend.advertised.get(&vip) {
            Some(term) => LocalState::Announced(*term),
            None if is_bound || state.backend.outstanding.contains(&vip) => LocalState::Partial,
            None if demand.is_some() => LocalState::Absent,
            None => LocalState::Failed("the node reserves the address, or has not seen its Service".into()),
        }
    }

    /// Why no established session can carry a route.
    fn advertisement_failure(&self, prefix: IpNetwork) -> Option<&Unsendable> {
        let (first, others) = self.unsendable.split_first()?;
        let reason = first.get(&prefix)?;
        let fails_everywhere = others.iter().all(|routes| routes.contains_key(&prefix));
        if fails_everywhere { Some(reason) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use super::*;
    use vipcast_base::observed::BindFailure;
    use vipcast_base::time::Instant;
    use vipcast_protocols::bgp::fsm::StateName;

    fn vip(number: u8) -> Vip {
        Vip::new([10, 0, 0, number].into())
    }

    #[test]
    fn every_change_of_the_announcer_names_its_address_and_no_other() {
        let mut announcer = AnnouncerState { bound: (10..200).map(vip).collect(), ..AnnouncerState::default() };
        let mut states = LocalStates::default();
        assert_eq!(states.update(&announcer, &BTreeMap::new()).len(), 190);

        announcer.bound.insert(vip(1));
        announcer.failures.insert(vip(2), BindFailure::local("bind"));
        announcer.backend.lan_errors.insert(vip(3), "no carrier".to_owned());
        announcer.backend.advertised.insert(vip(4), 7);
        announcer.backend.outstanding.insert(vip(5));
        announcer.backend.warnings.insert(vip(6), "slow".into());
        let expected: BTreeSet<IpAddr> = (1..=5).map(|number| vip(number).address()).collect();
        assert_eq!(states.update(&announcer, &BTreeMap::new()), expected);
        assert_eq!(states.update(&announcer, &BTreeMap::new()), BTreeSet::new());
    }

    #[test]
    fn a_bound_address_fails_once_its_route_cannot_be_installed() {
        let mut announcer = AnnouncerState { bound: [vip(1)].into(), ..AnnouncerState::default() };
        let mut states = LocalStates::default();
        states.update(&announcer, &BTreeMap::new());
        let address = vip(1).address();
        assert_eq!(states.get(address, None), LocalState::Partial);

        announcer.backend.route_errors.insert(vip(1), "add the route".to_owned());
        assert_eq!(states.update(&announcer, &BTreeMap::new()), [address].into());
        assert_eq!(states.get(address, None), LocalState::Failed("failed to add the route".to_owned()));
    }

    #[test]
    fn the_coordinator_learns_why_an_address_is_not_announced() {
        let mut announcer = AnnouncerState { bound: [vip(3), vip(4)].into(), ..AnnouncerState::default() };
        announcer.failures.insert(vip(1), BindFailure::local("bind"));
        announcer.failures.insert(vip(2), BindFailure::everywhere("probe"));
        announcer.backend.lan_errors.insert(vip(3), "no carrier".to_owned());
        announcer.backend.advertised.extend([(vip(3), 7), (vip(4), 7)]);
        announcer.backend.outstanding.insert(vip(5));
        let mut states = LocalStates::default();
        states.update(&announcer, &BTreeMap::new());
        let expected = [
            LocalState::Failed("failed to bind".to_owned()),
            LocalState::Conflict("failed to probe".to_owned()),
            LocalState::Failed("failed to announce by ARP or NDP: no carrier".to_owned()),
            LocalState::Announced(7),
            LocalState::Partial,
            LocalState::Failed("the node reserves the address, or has not seen its Service".to_owned()),
        ];
        assert_eq!([1, 2, 3, 4, 5, 6].map(|number| states.get(vip(number).address(), None)), expected);
    }

    #[test]
    fn an_address_fails_only_if_no_established_session_can_carry_it() {
        let peer = |port, state, unsendable: &[u8]| {
            let mut status = PeerStatus::unknown(Instant::from_boot(Duration::ZERO), false);
            status.state = state;
            status.unsendable =
                unsendable.iter().map(|number| (vip(*number).network(), Unsendable::NoNextHop)).collect();
            (PeerKey::from(SocketAddr::from(([10, 0, 0, 254], port))), status)
        };
        let peers = [
            peer(1, StateName::Established, &[1, 2]),
            peer(2, StateName::Established, &[1]),
            peer(3, StateName::Idle, &[]),
        ];
        let announcer = AnnouncerState { bound: [vip(1), vip(2)].into(), ..AnnouncerState::default() };
        let mut states = LocalStates::default();
        states.update(&announcer, &BTreeMap::new());
        let addresses = [1, 2].map(|number| vip(number).address());
        assert_eq!(states.update(&announcer, &peers.into()), addresses.into());
        let failure = LocalState::Failed(format!("failed to advertise to any peer: {}", Unsendable::NoNextHop));
        assert_eq!(addresses.map(|address| states.get(address, None)), [failure, LocalState::Partial]);
    }
}
