//! Derives the state of the paths that advertise the VIPs from the links and the BGP sessions. Performs no I/O.
//!
//! ARP and NDP need carrier on the interface of the VIPs, and BGP needs a session. A session stays Established until
//! its hold timer expires even if its link is down, so the carrier of that link is checked too.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use vipcast_host::net::{Links, index_of, without_carrier};
use vipcast_ownership_core::health::{PathState, Sessions};
use vipcast_protocols::bgp::{PeerKey, PeerStatus};

/// The scope ID of an IPv6 address that is not link-local.
const NO_SCOPE: u32 = 0;

/// Follows the links and the sessions. It searches the links only when they or the set of sessions change.
pub(super) struct PathTracker {
    /// The interface that needs carrier, in ARP mode.
    lan_interface: Option<String>,
    /// Whether a BGP session is required.
    needs_session: bool,
    /// The local address of each established session.
    local_addresses: BTreeMap<PeerKey, SocketAddr>,
    session_links: SessionLinks,
    /// The result of the last update.
    state: PathState,
}

impl PathTracker {
    pub(super) fn new(lan_interface: Option<String>, needs_session: bool) -> Self {
        Self {
            lan_interface,
            needs_session,
            local_addresses: BTreeMap::new(),
            session_links: SessionLinks::default(),
            state: PathState::default(),
        }
    }

    pub(super) const fn state(&self) -> &PathState {
        &self.state
    }

    pub(super) fn set_links(&mut self, links: &Links) {
        self.state.lan_error = self.lan_interface.as_ref().and_then(|name| interface_error(links, name));
        if self.needs_session {
            self.state.sessions = Some(self.session_links.sessions(&self.local_addresses, links));
        }
    }

    pub(super) fn set_peers(&mut self, peers: &BTreeMap<PeerKey, PeerStatus>, links: &Links) {
        let established_peers = peers.iter().filter(|(_, status)| status.established());
        self.state.established_sessions = established_peers.clone().count();

        // A peer's status also changes with each route, so the links are searched only if the sessions have changed.
        let local_addresses: BTreeMap<_, _> =
            established_peers.filter_map(|(key, status)| Some((key.clone(), status.local?))).collect();
        if local_addresses != self.local_addresses {
            self.local_addresses = local_addresses;
            self.set_links(links);
        }
    }
}

/// Why the named interface cannot send.
fn interface_error(links: &Links, name: &str) -> Option<String> {
    match index_of(links, name) {
        Some(index) => without_carrier(links, index).map(|link| format!("no carrier on {link}")),
        None => Some(format!("interface {name} does not exist")),
    }
}

/// The link that has each session's local address. It is remembered, because a link that goes down can lose its
/// addresses.
#[derive(Debug, Default)]
struct SessionLinks {
    by_peer: BTreeMap<PeerKey, SessionLink>,
}

/// The link that had a session's local address when it was last seen.
#[derive(Debug)]
struct SessionLink {
    local: SocketAddr,
    /// The interface index.
    index: u32,
}

impl SessionLinks {
    /// The combined state of the sessions with these addresses. One works unless its link is known to have no carrier.
    fn sessions(&mut self, local_addresses: &BTreeMap<PeerKey, SocketAddr>, links: &Links) -> Sessions {
        self.locate_sessions(local_addresses, links);

        let mut links_without_carrier = BTreeSet::new();
        let mut has_working_session = false;
        for key in local_addresses.keys() {
            match self.by_peer.get(key).and_then(|session_link| without_carrier(links, session_link.index)) {
                Some(link) => {
                    links_without_carrier.insert(link);
                }
                // This includes a session whose link is unknown.
                None => has_working_session = true,
            }
        }

        if has_working_session {
            return Sessions::Established;
        }
        if links_without_carrier.is_empty() {
            return Sessions::None;
        }
        let link_names = links_without_carrier.into_iter().collect::<Vec<_>>().join(", ");
        Sessions::LinkDown(format!("no carrier on {link_names}, used by the BGP sessions"))
    }

    /// Finds the link of each established session, and forgets the sessions that have ended.
    fn locate_sessions(&mut self, local_addresses: &BTreeMap<PeerKey, SocketAddr>, links: &Links) {
        self.by_peer.retain(|key, session_link| local_addresses.get(key) == Some(&session_link.local));
        for (key, local) in local_addresses {
            // If no link has the address any more, the last known one stays.
            if !self.is_unchanged(key, links)
                && let Some(index) = link_of(local, links)
            {
                self.by_peer.insert(key.clone(), SessionLink { local: *local, index });
            }
        }
    }

    /// Whether the session's known link still has carrier and its address. That saves a search of all links, one of
    /// which has every Service address in IPVS mode.
    fn is_unchanged(&self, key: &PeerKey, links: &Links) -> bool {
        let Some(SessionLink { local, index }) = self.by_peer.get(key) else { return false };
        links.get(index).is_some_and(|link| link.has_carrier && link.has(local.ip()))
    }
}

/// The index of the link that has `local`. A link-local address carries it as its scope.
fn link_of(local: &SocketAddr, links: &Links) -> Option<u32> {
    if let SocketAddr::V6(local) = local
        && local.scope_id() != NO_SCOPE
    {
        return Some(local.scope_id());
    }
    // If several links have the address, one with carrier is enough.
    let links_with_address = links.iter().filter(|(_, link)| link.has(local.ip()));
    links_with_address.max_by_key(|(_, link)| link.has_carrier).map(|(index, _)| *index)
}

#[cfg(test)]
mod tests {
    use ipnetwork::IpNetwork;

    use super::*;
    use vipcast_base::peer::BGP_PORT;
    use vipcast_host::net::Link;
    use vipcast_protocols::bgp::PeerHost;
    use vipcast_protocols::bgp::fsm::StateName;
    use vipcast_runtime::clock::now;

    // Each peer is reached from a subnet with its number.
    const ETH0_PEER: u8 = 1;
    const ETH1_PEER: u8 = 2;
    const PEER_WITHOUT_LINK: u8 = 3;

    const ETH0_INDEX: u32 = 1;
    const ETH1_INDEX: u32 = 2;

    const CARRIER: bool = true;
    const NO_CARRIER: bool = false;

    fn local_address(peer: u8) -> SocketAddr {
        const EPHEMERAL_PORT: u16 = 40000;
        SocketAddr::from(([10, 0, peer, 1], EPHEMERAL_PORT))
    }

    /// The local addresses of established sessions with these peers.
    fn sessions_with(peers: &[u8]) -> BTreeMap<PeerKey, SocketAddr> {
        let key = |peer| PeerKey { host: PeerHost::Address([10, 0, 0, peer].into()), port: BGP_PORT };
        peers.iter().map(|peer| (key(*peer), local_address(*peer))).collect()
    }

    fn link_down(links: &str) -> Sessions {
        Sessions::LinkDown(format!("no carrier on {links}, used by the BGP sessions"))
    }

    /// A link that has the local address of the session with `peer`.
    fn link(name: &str, peer: u8, has_carrier: bool) -> Link {
        Link::new(name, has_carrier, &[IpNetwork::new(local_address(peer).ip(), 24).unwrap()])
    }

    /// A node's two links, of which eth0 has no carrier.
    fn links(eth1_has_carrier: bool) -> Links {
        let eth0 = link("eth0", ETH0_PEER, NO_CARRIER);
        let eth1 = link("eth1", ETH1_PEER, eth1_has_carrier);
        [(ETH0_INDEX, eth0), (ETH1_INDEX, eth1)].into()
    }

    #[test]
    fn a_session_is_down_if_its_link_has_no_carrier() {
        let state = |peers: &[u8], links: &Links| SessionLinks::default().sessions(&sessions_with(peers), links);
        let mut working_links = links(CARRIER);
        working_links.insert(ETH0_INDEX, link("eth0", ETH0_PEER, CARRIER));
        assert_eq!(state(&[], &working_links), Sessions::None);

        assert_eq!(state(&[ETH0_PEER, ETH1_PEER], &links(CARRIER)), Sessions::Established);
        assert_eq!(state(&[ETH0_PEER], &links(CARRIER)), link_down("eth0"));
        assert_eq!(state(&[ETH0_PEER, ETH1_PEER], &links(NO_CARRIER)), link_down("eth0, eth1"));
        assert_eq!(state(&[ETH0_PEER, ETH1_PEER, PEER_WITHOUT_LINK], &links(NO_CARRIER)), Sessions::Established);
    }

    #[test]
    fn a_recreated_link_carries_its_sessions_again() {
        const NEW_INDEX: u32 = 7;
        let mut session_links = SessionLinks::default();
        let mut state = |links: Links| session_links.sessions(&sessions_with(&[ETH0_PEER]), &links);
        let working_link = || link("eth0", ETH0_PEER, CARRIER);
        let link_without_address = |has_carrier| Link::new("eth0", has_carrier, &[]);

        // The link goes down, which removes its address, and is deleted.
        assert_eq!(state([(ETH0_INDEX, working_link())].into()), Sessions::Established);
        assert_eq!(state([(ETH0_INDEX, link_without_address(NO_CARRIER))].into()), link_down("eth0"));
        assert_eq!(state(Links::default()), link_down("the link with index 1"));

        // The new link counts once it has the address, and is remembered in its turn.
        assert_eq!(state([(NEW_INDEX, link_without_address(CARRIER))].into()), link_down("the link with index 1"));
        assert_eq!(state([(NEW_INDEX, working_link())].into()), Sessions::Established);
        assert_eq!(state([(NEW_INDEX, link_without_address(NO_CARRIER))].into()), link_down("eth0"));
    }

    #[test]
    fn the_lan_needs_its_interface_and_carrier() {
        let lan_error = |name: &str| {
            let mut tracker = PathTracker::new(Some(name.to_owned()), false);
            tracker.set_links(&links(CARRIER));
            assert_eq!(tracker.state().sessions, None);
            tracker.state().lan_error.clone().unwrap_or_default()
        };
        assert_eq!(
            ["eth0", "eth1", "eth2"].map(lan_error),
            ["no carrier on eth0", "", "interface eth2 does not exist"]
        );
    }

    #[test]
    fn only_an_established_session_is_a_path() {
        let mut tracker = PathTracker::new(None, true);
        for (state, count, sessions) in
            [(StateName::Established, 1, Sessions::Established), (StateName::OpenSent, 0, Sessions::None)]
        {
            let status = |local| PeerStatus { state, local: Some(local), ..PeerStatus::unknown(now(), false) };
            let peers = sessions_with(&[ETH1_PEER]).into_iter().map(|(key, local)| (key, status(local))).collect();
            tracker.set_peers(&peers, &links(CARRIER));
            assert_eq!((tracker.state().established_sessions, &tracker.state().sessions), (count, &Some(sessions)));
        }
    }
}
