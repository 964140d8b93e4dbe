//! Determines which of its assigned VIPs the node has bound and advertised.

use std::collections::BTreeMap;

use crate::announcer::State;
use crate::base::time::Instant;
use crate::base::vip::{Facts, Owner, Vip, VipSet, Wish, desired};
use crate::ownership::health::Served;
use crate::ownership::node_state::NodeState;
use crate::protocols::bgp::{PeerKey, PeerStatus};

/// How many of these owners' VIPs are served at `now`; `None` while binding is in progress.
pub(crate) fn current(node_state: &mut NodeState, owners: fn(&Owner) -> bool, now: Instant) -> Option<Served> {
    let wanted = {
        let facts = node_state.facts.borrow_and_update();
        // Placement moves a failing address by itself, so that it does not affect the node's other addresses.
        let claims = facts.claims.iter().filter(|claim| owners(&claim.owner) && !claim.nodes.is_placed());
        let (claims, mandates) = (claims.cloned().collect(), facts.mandates.clone());
        desired(&Facts { claims, mandates, ..*facts }, now).0
    };
    served(wanted, &node_state.served.borrow_and_update(), &node_state.peers.borrow())
}

fn served(mut wanted: VipSet, state: &State, peers: &BTreeMap<PeerKey, PeerStatus>) -> Option<Served> {
    // No other node can take over an address that is only bound locally.
    wanted.retain(|_, wish| matches!(wish, Wish::Announce(_)));
    // A failure that every node shares is no reason for a handover.
    let unbound = |vip: &Vip| state.failures.get(vip).filter(|why| !why.is_everywhere && !state.bound.contains(vip));
    let in_lan = |vip: &Vip| Some(format!("advertise {vip} by ARP or NDP: {}", state.told.untold.get(vip)?));
    let lacks =
        |vip: &Vip| unbound(vip).map(ToString::to_string).or_else(|| in_lan(vip)).or_else(|| untold(*vip, peers));
    let Some(first) = wanted.keys().find_map(lacks) else {
        let is_bound = wanted.iter().all(|(vip, wish)| !wish.is_bound() || state.bound.contains(vip));
        return if wanted.is_empty() { Some(Served::Nothing) } else { is_bound.then_some(Served::All) };
    };
    // A VIP that is advertised by only one of ARP and BGP is still partly served.
    let has_it = |peer: &PeerStatus, vip: &Vip| peer.established() && peer.announced.contains_key(&vip.network());
    let is_told = |vip: &Vip| state.told.audience.contains_key(vip) && !state.told.untold.contains_key(vip);
    let is_reached =
        |vip: &Vip| unbound(vip).is_none() && (is_told(vip) || peers.values().any(|peer| has_it(peer, vip)));
    let is_any = wanted.keys().any(|vip| lacks(vip).is_none() || is_reached(vip));
    Some(if is_any { Served::Part(first) } else { Served::None(first) })
}

/// Why `vip` cannot be advertised to any established peer, worded to follow "failed to ".
fn untold(vip: Vip, peers: &BTreeMap<PeerKey, PeerStatus>) -> Option<String> {
    let route = vip.network();
    let mut up = peers.iter().filter(|(_, status)| status.established()).peekable();
    let (peer, status) = up.peek()?;
    let why = format!("advertise {route} to any peer; {peer}: {}", status.unsendable.get(&route)?);
    up.all(|(_, status)| status.unsendable.contains_key(&route)).then_some(why)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::announcer::{Audience, Failure, Told};
    use crate::base::time::Until;
    use crate::base::vip::{Claim, Mandate, Nodes, Preference, Tenure};
    use crate::protocols::bgp::adj_out::Unsendable;
    use crate::protocols::bgp::fsm::StateName;
    use crate::protocols::bgp::{Advertised, PeerHost};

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
    fn a_vip_is_missing_where_it_is_not_bound_or_no_peer_takes_it() {
        let at = Instant::from_boot(Duration::ZERO);
        let claims = [1, 2].map(|last| Claim::new(vip(last), Nodes::Fit)).to_vec();
        let speak = Mandate::Speak {
            until: Until::Forever,
            term: None,
            tenure: Tenure::Settled,
            preference: Preference::default(),
        };
        let facts = Facts { claims, mandates: [(Nodes::Fit, speak)].into(), ..Facts::default() };
        let see = |bound: &[u8], failed: &[u8], peers: &[(PeerKey, PeerStatus)]| {
            let failures = failed
                .iter()
                .map(|last| (vip(*last), Failure { text: format!("bind {last}"), is_everywhere: false }))
                .collect();
            let state = State { bound: bound.iter().copied().map(vip).collect(), failures, ..State::default() };
            served(desired(&facts, at).0, &state, &peers.iter().cloned().collect())
        };
        assert_eq!(see(&[1], &[], &[]), None);
        assert_eq!(see(&[1, 2], &[], &[]), Some(Served::All));
        assert_eq!(see(&[1], &[2], &[]), Some(Served::Part("bind 2".to_owned())));
        assert_eq!(see(&[], &[1, 2], &[]), Some(Served::None("bind 1".to_owned())));
        // One that could not be looked at.
        assert_eq!(see(&[1, 2], &[1, 2], &[]), Some(Served::All));
        let untold =
            "advertise 192.0.2.2/32 to any peer; 10.0.0.1:179: the session has no next hop for this address family";
        assert_eq!(see(&[1, 2], &[], &[peer(1, &[1, 2]), peer(2, &[2])]), Some(Served::Part(untold.to_owned())));
        assert_eq!(served(VipSet::new(), &State::default(), &BTreeMap::new()), Some(Served::Nothing));
        let told = Told { untold: [1, 2].map(|last| (vip(last), "no right".to_owned())).into(), ..Told::default() };
        let state = State { bound: [1, 2].map(vip).into(), told, ..State::default() };
        let mute = "advertise 192.0.2.1/32 by ARP or NDP: no right".to_owned();
        let see =
            |peers: &[(PeerKey, PeerStatus)]| served(desired(&facts, at).0, &state, &peers.iter().cloned().collect());
        assert_eq!(see(&[]), Some(Served::None(mute.clone())));
        let (key, mut told) = peer(1, &[]);
        told.announced = [(vip(2).network(), Advertised { since: at, term: None })].into();
        assert_eq!(see(&[(key, told)]), Some(Served::Part(mute)));
        // And the other way round: neighbours hear of them, routers do not.
        let hear = |last| (vip(last), vec![Audience { whom: "LAN of eth0".to_owned(), since: at }]);
        let told = Told { audience: [1, 2].map(hear).into(), ..Told::default() };
        let state = State { bound: [1, 2].map(vip).into(), told, ..State::default() };
        let peers = [peer(1, &[1, 2])].into();
        let untold = untold.replace(".2/", ".1/");
        assert_eq!(served(desired(&facts, at).0, &state, &peers), Some(Served::Part(untold)));
    }
}
