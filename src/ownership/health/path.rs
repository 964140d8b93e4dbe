//! Derives the state of the paths that advertise the VIPs from the links and the BGP sessions. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::{PathState, Sessions};
use crate::host::net::{Links, without_carrier};
use crate::protocols::bgp::{PeerKey, PeerStatus};

/// Follows the links and the sessions. It searches the links only when they or the set of sessions change.
pub(super) struct PathTracker {
    /// The interface that needs carrier, in ARP mode.
    lan_interface: Option<String>,
    /// Whether a BGP session is required.
    needs_session: bool,
    /// The established sessions and their local addresses.
    established: BTreeMap<PeerKey, SocketAddr>,
    session_links: SessionLinks,
    /// The result of the last update.
    state: PathState,
}

impl PathTracker {
    pub(super) fn new(lan_interface: Option<String>, needs_session: bool) -> Self {
        Self {
            lan_interface,
            needs_session,
            established: BTreeMap::new(),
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
            self.state.sessions = Some(self.session_links.sessions(&self.established, links));
        }
    }

    pub(super) fn set_peers(&mut self, peers: &BTreeMap<PeerKey, PeerStatus>, links: &Links) {
        let established_peers = peers.iter().filter(|(_, status)| status.established());
        self.state.established_sessions = established_peers.clone().count();

        // A peer's status also changes with each route, so the links are searched only if the sessions have changed.
        let established: BTreeMap<_, _> =
            established_peers.filter_map(|(key, status)| Some((key.clone(), status.local?))).collect();
        if established != self.established {
            self.established = established;
            self.set_links(links);
        }
    }
}

/// Why the named interface cannot send.
fn interface_error(links: &Links, name: &str) -> Option<String> {
    match links.iter().find(|(_, link)| link.is_named(name)) {
        Some((index, _)) => without_carrier(links, *index).map(|link| format!("no carrier on {link}")),
        None => Some(format!("interface {name} does not exist")),
    }
}

/// The link that has each session's local address. It is remembered, because a link that goes down can lose its
/// addresses.
#[derive(Debug, Default)]
struct SessionLinks(BTreeMap<PeerKey, SessionLink>);

/// The link that had a session's local address when it was last seen.
#[derive(Debug)]
struct SessionLink {
    local: SocketAddr,
    /// The interface index.
    index: u32,
}

impl SessionLinks {
    /// The combined state of the `established` sessions. One works unless its link is known to have no carrier.
    fn sessions(&mut self, established: &BTreeMap<PeerKey, SocketAddr>, links: &Links) -> Sessions {
        self.locate_sessions(established, links);

        let mut link_down = BTreeSet::new();
        let mut has_working_session = false;
        for key in established.keys() {
            match self.0.get(key).and_then(|session_link| without_carrier(links, session_link.index)) {
                Some(link) => {
                    link_down.insert(link);
                }
                // This includes a session whose link is unknown.
                None => has_working_session = true,
            }
        }

        if has_working_session {
            return Sessions::Established;
        }
        if link_down.is_empty() {
            return Sessions::None;
        }
        let links = link_down.into_iter().collect::<Vec<_>>().join(", ");
        Sessions::LinkDown(format!("no carrier on {links}, used by the BGP sessions"))
    }

    /// Finds the link of each established session, and forgets the sessions that have ended.
    fn locate_sessions(&mut self, established: &BTreeMap<PeerKey, SocketAddr>, links: &Links) {
        self.0.retain(|key, session_link| established.get(key) == Some(&session_link.local));
        for (key, local) in established {
            if !self.is_unchanged(key, links)
                && let Some(index) = link_of(local, links)
            {
                self.0.insert(key.clone(), SessionLink { local: *local, index });
            }
        }
    }

    /// Whether the session's known link still has carrier and its address. That saves a search of all links, one of
    /// which has every Service address in IPVS mode.
    fn is_unchanged(&self, key: &PeerKey, links: &Links) -> bool {
        let Some(SessionLink { local, index }) = self.0.get(key) else { return false };
        links.get(index).is_some_and(|link| link.has_carrier && link.has(local.ip()))
    }
}

/// The index of the link that has `local`. A link-local address carries it as its scope.
fn link_of(local: &SocketAddr, links: &Links) -> Option<u32> {
    match local {
        SocketAddr::V6(local) if local.scope_id() != 0 => Some(local.scope_id()),
        _ => {
            // If several links have the address, one with carrier is enough.
            let owners = links.iter().filter(|(_, link)| link.has(local.ip()));
            owners.max_by_key(|(_, link)| link.has_carrier).map(|(index, _)| *index)
        }
    }
}

#[cfg(test)]
mod tests {
    use ipnetwork::IpNetwork;

    use super::*;
    use crate::host::net::Link;
    use crate::protocols::bgp::PeerHost;

    fn key(last: u8) -> PeerKey {
        PeerKey { host: PeerHost::Address([10, 0, 0, last].into()), port: 179 }
    }

    fn local(last: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, last, 1], 40000))
    }

    fn link_down(links: &str) -> Sessions {
        Sessions::LinkDown(format!("no carrier on {links}, used by the BGP sessions"))
    }

    /// A link that has the local address of the session with this peer.
    fn link(name: &str, last: u8, has_carrier: bool) -> Link {
        Link::new(name, has_carrier, &[IpNetwork::new(local(last).ip(), 24).unwrap()])
    }

    #[test]
    fn a_session_is_down_if_its_link_has_no_carrier() {
        let sessions_with = |peers: &[u8], links: &[(u32, Link)]| {
            let established = peers.iter().map(|n| (key(*n), local(*n))).collect();
            SessionLinks::default().sessions(&established, &links.iter().cloned().collect())
        };
        let both = |one, two| [(1, link("eth0", 1, one)), (2, link("eth1", 2, two))];
        assert_eq!(sessions_with(&[], &both(true, true)), Sessions::None);
        assert_eq!(sessions_with(&[1, 2], &both(false, true)), Sessions::Established);
        assert_eq!(sessions_with(&[1], &both(false, true)), link_down("eth0"));
        assert_eq!(sessions_with(&[1, 2], &both(false, false)), link_down("eth0, eth1"));
        // The link of the third session is unknown.
        assert_eq!(sessions_with(&[1, 2, 3], &both(false, false)), Sessions::Established);
    }

    #[test]
    fn a_recreated_link_carries_its_sessions_again() {
        let mut session_links = SessionLinks::default();
        let mut sessions_with = |links: &[(u32, Link)]| {
            session_links.sessions(&[(key(1), local(1))].into(), &links.iter().cloned().collect())
        };
        let bare = |has_carrier| Link::new("eth0", has_carrier, &[]);
        assert_eq!(sessions_with(&[(1, link("eth0", 1, true))]), Sessions::Established);
        assert_eq!(sessions_with(&[(1, bare(false))]), link_down("eth0"));
        assert_eq!(sessions_with(&[]), link_down("the link with index 1"));
        assert_eq!(sessions_with(&[(7, bare(true))]), link_down("the link with index 1"));
        assert_eq!(sessions_with(&[(7, link("eth0", 1, true))]), Sessions::Established);
        assert_eq!(sessions_with(&[(7, bare(false))]), link_down("eth0"));
    }
}
