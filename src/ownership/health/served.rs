//! Determines which of its assigned VIPs the node has bound and advertised.

use std::collections::BTreeMap;

use crate::base::observed::AnnouncerState;
use crate::base::time::Instant;
use crate::base::vip::{DesiredVip, Facts, Owner, Vip, VipSet, desired};
use crate::ownership::health::Served;
use crate::ownership::node_state::NodeState;
use crate::protocols::bgp::{PeerKey, PeerStatus};

/// How many of these owners' VIPs are served at `now`; `None` while binding is in progress.
pub(crate) fn current(node_state: &mut NodeState, owners: fn(&Owner) -> bool, now: Instant) -> Option<Served> {
    let facts = owned_facts(&node_state.facts.borrow_and_update(), owners);
    let wanted = to_advertise(desired(&facts, now).0);
    // Only these VIPs are copied out of the channels, which may describe thousands of others.
    let local = LocalStatus::all(&wanted, &node_state.served.borrow_and_update());
    let bgp = BgpStatus::all(&wanted, &node_state.peers.borrow());
    summarize(&local, &bgp)
}

/// The facts with only the claims of `owners`.
fn owned_facts(facts: &Facts, owners: fn(&Owner) -> bool) -> Facts {
    // Placement moves a failing address by itself, so that it does not affect the node's other addresses.
    let claims = facts.claims.iter().filter(|claim| owners(&claim.owner) && !claim.nodes.is_placed());
    Facts { claims: claims.cloned().collect(), mandates: facts.mandates.clone(), ..*facts }
}

/// Leaves out the addresses that are only bound locally, because no other node can take them over.
fn to_advertise(mut wanted: VipSet) -> VipSet {
    wanted.retain(|_, wish| matches!(wish, DesiredVip::Announce(_)));
    wanted
}

/// Both slices have one entry for each VIP, in the same order.
fn summarize(local: &[LocalStatus], bgp: &[BgpStatus]) -> Option<Served> {
    if local.is_empty() {
        return Some(Served::Nothing);
    }

    let mut first_error = None;
    let mut serves_any = false;
    for (local, bgp) in local.iter().zip(bgp) {
        let error = local.bind_error.as_ref().or(local.lan_error.as_ref()).or(bgp.error.as_ref());
        // A VIP that is advertised by only one of ARP and BGP is still partly served.
        let is_reachable = local.bind_error.is_none() && (local.is_on_lan || bgp.is_advertised);
        if error.is_none() || is_reachable {
            serves_any = true;
        }
        first_error = first_error.or(error);
    }

    match first_error.cloned() {
        Some(error) if serves_any => Some(Served::Part(error)),
        Some(error) => Some(Served::None(error)),
        None if local.iter().any(|vip| vip.awaits_binding) => None,
        None => Some(Served::All),
    }
}

/// What the announcer reports about one VIP. The errors are worded to follow "failed to ".
struct LocalStatus {
    awaits_binding: bool,
    bind_error: Option<String>,
    lan_error: Option<String>,
    /// Whether it is advertised by ARP or NDP.
    is_on_lan: bool,
}

impl LocalStatus {
    fn all(wanted: &VipSet, state: &AnnouncerState) -> Vec<Self> {
        wanted.iter().map(|(vip, wish)| Self::new(vip, wish, state)).collect()
    }

    fn new(vip: &Vip, wish: &DesiredVip, state: &AnnouncerState) -> Self {
        let is_bound = state.bound.contains(vip);
        let bind_error = match state.failures.get(vip) {
            // A failure that every node shares is no reason for a handover.
            Some(failure) if !failure.is_everywhere && !is_bound => Some(failure.to_string()),
            Some(_) | None => None,
        };
        let lan_error =
            state.backend.lan_errors.get(vip).map(|reason| format!("advertise {vip} by ARP or NDP: {reason}"));
        let is_on_lan = state.backend.recipients.contains_key(vip) && lan_error.is_none();
        Self { awaits_binding: wish.is_bound() && !is_bound, bind_error, lan_error, is_on_lan }
    }
}

/// What the established BGP sessions report about one VIP.
struct BgpStatus {
    /// Why no peer can be sent the route, worded to follow "failed to ".
    error: Option<String>,
    is_advertised: bool,
}

impl BgpStatus {
    fn all(wanted: &VipSet, peers: &BTreeMap<PeerKey, PeerStatus>) -> Vec<Self> {
        let established: Vec<_> = peers.iter().filter(|(_, status)| status.established()).collect();
        wanted.keys().map(|vip| Self::new(vip, &established)).collect()
    }

    fn new(vip: &Vip, established: &[(&PeerKey, &PeerStatus)]) -> Self {
        let route = vip.network();
        let mut error = None;
        if let Some((peer, status)) = established.first()
            && let Some(reason) = status.unsendable.get(&route)
            && established.iter().all(|(_, status)| status.unsendable.contains_key(&route))
        {
            error = Some(format!("advertise {route} to any peer; {peer}: {reason}"));
        }
        let is_advertised = established.iter().any(|(_, status)| status.announced.contains_key(&route));
        Self { error, is_advertised }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::observed::{BackendStatus, BindFailure, Recipient};
    use crate::base::time::Until;
    use crate::base::vip::{Claim, Mandate, Nodes, Preference, Tenure};
    use crate::protocols::bgp::adj_out::Unsendable;
    use crate::protocols::bgp::fsm::StateName;
    use crate::protocols::bgp::{Advertised, PeerHost};

    fn served(wanted: VipSet, state: &AnnouncerState, peers: &BTreeMap<PeerKey, PeerStatus>) -> Option<Served> {
        let wanted = to_advertise(wanted);
        summarize(&LocalStatus::all(&wanted, state), &BgpStatus::all(&wanted, peers))
    }

    fn vip(last: u8) -> Vip {
        Vip::new([192, 0, 2, last].into())
    }

    fn peer(last: u8, unsendable: &[u8]) -> (PeerKey, PeerStatus) {
        let mut status = PeerStatus::unknown(Instant::from_boot(Duration::ZERO), false);
        status.state = StateName::Established;
        status.unsendable = unsendable.iter().map(|last| (vip(*last).network(), Unsendable::NoNextHop)).collect();
        (PeerKey { host: PeerHost::Address([10, 0, 0, last].into()), port: 179 }, status)
    }

    #[test]
    fn a_vip_is_missing_if_it_is_not_bound_or_not_advertised() {
        let at = Instant::from_boot(Duration::ZERO);
        let claims = [1, 2].map(|last| Claim::new(vip(last), Nodes::Fit)).to_vec();
        let grant = Mandate::Speak {
            until: Until::Forever,
            term: None,
            tenure: Tenure::Settled,
            preference: Preference::default(),
        };
        let facts = Facts { claims, mandates: [(Nodes::Fit, grant)].into(), ..Facts::default() };
        let served_with = |bound: &[u8], failed: &[u8], peers: &[(PeerKey, PeerStatus)]| {
            let failures = failed
                .iter()
                .map(|last| (vip(*last), BindFailure { text: format!("bind {last}"), is_everywhere: false }))
                .collect();
            let state = AnnouncerState {
                bound: bound.iter().copied().map(vip).collect(),
                failures,
                ..AnnouncerState::default()
            };
            served(desired(&facts, at).0, &state, &peers.iter().cloned().collect())
        };
        assert_eq!(served_with(&[1], &[], &[]), None);
        assert_eq!(served_with(&[1, 2], &[], &[]), Some(Served::All));
        assert_eq!(served_with(&[1], &[2], &[]), Some(Served::Part("bind 2".to_owned())));
        assert_eq!(served_with(&[], &[1, 2], &[]), Some(Served::None("bind 1".to_owned())));
        // A failure does not count while the address is still bound.
        assert_eq!(served_with(&[1, 2], &[1, 2], &[]), Some(Served::All));
        let bgp_error =
            "advertise 192.0.2.2/32 to any peer; 10.0.0.1:179: the session has no next hop for this address family";
        assert_eq!(
            served_with(&[1, 2], &[], &[peer(1, &[1, 2]), peer(2, &[2])]),
            Some(Served::Part(bgp_error.to_owned()))
        );
        assert_eq!(served(VipSet::new(), &AnnouncerState::default(), &BTreeMap::new()), Some(Served::Nothing));
        let told = BackendStatus {
            lan_errors: [1, 2].map(|last| (vip(last), "no right".to_owned())).into(),
            ..BackendStatus::default()
        };
        let state = AnnouncerState { bound: [1, 2].map(vip).into(), backend: told, ..AnnouncerState::default() };
        let lan_error = "advertise 192.0.2.1/32 by ARP or NDP: no right".to_owned();
        let served_with =
            |peers: &[(PeerKey, PeerStatus)]| served(desired(&facts, at).0, &state, &peers.iter().cloned().collect());
        assert_eq!(served_with(&[]), Some(Served::None(lan_error.clone())));
        let (key, mut status) = peer(1, &[]);
        status.announced = [(vip(2).network(), Advertised { since: at, term: None })].into();
        assert_eq!(served_with(&[(key, status)]), Some(Served::Part(lan_error)));
        // Conversely, ARP works and BGP does not.
        let on_lan = |last| (vip(last), vec![Recipient { name: "LAN of eth0".to_owned(), since: at }]);
        let told = BackendStatus { recipients: [1, 2].map(on_lan).into(), ..BackendStatus::default() };
        let state = AnnouncerState { bound: [1, 2].map(vip).into(), backend: told, ..AnnouncerState::default() };
        let peers = [peer(1, &[1, 2])].into();
        let bgp_error = bgp_error.replace(".2/", ".1/");
        assert_eq!(served(desired(&facts, at).0, &state, &peers), Some(Served::Part(bgp_error)));
    }
}
