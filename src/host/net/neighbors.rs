//! Tests whether neighbors answer ARP or NDP. The kernel sends the probes, so this needs only CAP_NET_ADMIN, and no
//! IP firewall affects IPv4. All functions block.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use rtnetlink::packet_core::{NLM_F_CREATE, Parseable as _};
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteType, RouteVia};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::sys::protocols::NETLINK_ROUTE;

use super::netlink::Socket;
use super::routing::route_lookup;
use vipcast_runtime::clock::now;

/// How often the state of a probed entry is read.
const POLL_INTERVAL: Duration = Duration::from_millis(4);

/// A neighbor on a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NextHop {
    /// The index of the interface.
    pub link: u32,
    pub address: IpAddr,
}

impl NextHop {
    /// The neighbor that receives packets for `destination`. `None` without a route to another host.
    pub fn towards(destination: IpAddr) -> Option<Self> {
        let request = RouteNetlinkMessage::GetRoute(route_lookup(destination));
        let mut socket = Socket::open(NETLINK_ROUTE).ok()?;
        let route: RouteMessage = socket.get(request).ok()??;
        if route.header.kind != RouteType::Unicast {
            return None;
        }

        let mut link = None;
        let mut address = destination;
        for attribute in route.attributes {
            match attribute {
                RouteAttribute::Oif(index) => link = Some(index),
                RouteAttribute::Gateway(RouteAddress::Inet(v4)) => address = v4.into(),
                RouteAttribute::Gateway(RouteAddress::Inet6(v6)) | RouteAttribute::Via(RouteVia::Inet6(v6)) => {
                    address = v6.into();
                }
                _ => {}
            }
        }
        Some(Self { link: link?, address })
    }

    fn message(self) -> NeighbourMessage {
        let mut message = NeighbourMessage::default();
        let (family, address) = match self.address {
            IpAddr::V4(v4) => (AddressFamily::Inet, NeighbourAddress::Inet(v4)),
            IpAddr::V6(v6) => (AddressFamily::Inet6, NeighbourAddress::Inet6(v6)),
        };
        message.header.family = family;
        message.header.ifindex = self.link;
        message.attributes.push(NeighbourAttribute::Destination(address));
        message
    }

    /// The state and flags of the kernel's entry, or the defaults if there is none.
    fn query_entry(self, socket: &mut Socket) -> io::Result<(NeighbourState, NeighbourFlags)> {
        let entry = match socket.get::<NeighbourMessage>(RouteNetlinkMessage::GetNeighbour(self.message())) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            result => result?,
        };
        Ok(entry.map(|entry| (entry.header.state, entry.header.flags)).unwrap_or_default())
    }

    /// Makes the kernel send a probe. Returns `false` for an entry that an operator or another program maintains.
    fn solicit(self, socket: &mut Socket, is_urgent: bool) -> io::Result<bool> {
        let (state, flags) = self.query_entry(socket)?;
        if flags.contains(NeighbourFlags::ExtLearned) {
            return Ok(false);
        }

        match state {
            NeighbourState::None | NeighbourState::Incomplete | NeighbourState::Failed => {
                self.start_resolution(socket)?;
            }
            // Restarting resets the kernel's counter, so an entry with an outdated MAC address would never be replaced.
            NeighbourState::Probe if !is_urgent => {}
            // The entry stays valid, so traffic continues. Only a change of state sends a packet.
            NeighbourState::Reachable | NeighbourState::Stale | NeighbourState::Delay | NeighbourState::Probe => {
                self.set_state(socket, NeighbourState::Stale)?;
                self.set_state(socket, NeighbourState::Probe)?;
            }
            // A permanent or NOARP entry is never probed.
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Starts address resolution, as a packet for the neighbor would (NTF_USE).
    fn start_resolution(self, socket: &mut Socket) -> io::Result<()> {
        let mut message = self.message();
        message.header.state = NeighbourState::None;
        message.header.flags = NeighbourFlags::Use;
        socket.request(RouteNetlinkMessage::NewNeighbour(message), NLM_F_CREATE)
    }

    fn set_state(self, socket: &mut Socket, state: NeighbourState) -> io::Result<()> {
        let mut message = self.message();
        message.header.state = state;
        message.header.flags = NeighbourFlags::empty();
        socket.execute(RouteNetlinkMessage::NewNeighbour(message))
    }
}

/// The neighbors that the kernel has resolved on a link. Those in use come first, and routers among equals.
pub fn known(link: u32) -> io::Result<Vec<IpAddr>> {
    let mut filter = NeighbourMessage::default();
    filter.attributes.push(NeighbourAttribute::IfIndex(link));
    let select = |payload: &[u8]| NeighbourMessage::parse(payload).ok().filter(|entry| entry.header.ifindex == link);
    let mut entries = Socket::open(NETLINK_ROUTE)?.dump(RouteNetlinkMessage::GetNeighbour(filter), select)?;

    let resolved = [NeighbourState::Reachable, NeighbourState::Delay, NeighbourState::Probe, NeighbourState::Stale];
    entries.retain(|entry| resolved.contains(&entry.header.state));
    entries.sort_by_key(|entry| {
        (entry.header.state == NeighbourState::Stale, !entry.header.flags.contains(NeighbourFlags::Router))
    });
    let addresses = entries.iter().flat_map(|entry| &entry.attributes).filter_map(|attribute| match attribute {
        NeighbourAttribute::Destination(NeighbourAddress::Inet(v4)) => Some(IpAddr::V4(*v4)),
        NeighbourAttribute::Destination(NeighbourAddress::Inet6(v6)) => Some(IpAddr::V6(*v6)),
        _ => None,
    });
    Ok(addresses.collect())
}

/// Sends one probe to each neighbor, and returns whether it answered in time. Those that cannot be probed are left out.
/// Unless `is_urgent`, a probe that the kernel is still repeating is not restarted.
pub fn probe(neighbors: BTreeSet<NextHop>, timeout: Duration, is_urgent: bool) -> io::Result<BTreeMap<NextHop, bool>> {
    let mut socket = Socket::open(NETLINK_ROUTE)?;
    let mut answers: BTreeMap<NextHop, bool> = BTreeMap::new();
    for neighbor in neighbors {
        let is_probed = neighbor.solicit(&mut socket, is_urgent).unwrap_or(false);
        if is_probed {
            answers.insert(neighbor, false);
        }
    }

    let deadline = now() + timeout;
    while now() < deadline && answers.values().any(|has_answered| !has_answered) {
        std::thread::sleep(POLL_INTERVAL);
        for (neighbor, has_answered) in &mut answers {
            let (state, _) = neighbor.query_entry(&mut socket)?;
            if state == NeighbourState::Reachable {
                *has_answered = true;
            }
        }
    }
    Ok(answers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::{TIMEOUT, ip, isolate};
    use crate::net::testing::{NEIGHBOR_MAC, index, lan, parse};

    fn on_lan(address: &str) -> NextHop {
        NextHop { link: index("eth0"), address: parse(address) }
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn the_next_hop_is_the_gateway_or_the_destination_and_never_this_host() {
        isolate();
        let _router = lan(0).await;
        ip("route add 10.8.0.0/16 via 10.0.0.2");
        ip("route add 10.9.0.0/16 via inet6 fd00::2");
        ip("route add fd09::/64 via fd00::2");
        for (destination, expected) in [
            ("10.0.0.7", Some("10.0.0.7")),
            ("10.8.0.1", Some("10.0.0.2")),
            ("10.9.0.1", Some("fd00::2")),
            ("fd09::1", Some("fd00::2")),
            ("10.0.0.1", None),
            ("10.7.0.1", None),
        ] {
            assert_eq!(NextHop::towards(parse(destination)), expected.map(on_lan), "{destination}");
        }
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn a_probe_needs_a_new_answer_and_leaves_static_entries_alone() {
        isolate();
        let _router = lan(0).await;
        let present = ["10.0.0.2", "fd00::2"].map(on_lan);
        for is_urgent in [false, true] {
            assert_eq!(probe(present.into(), TIMEOUT, is_urgent).unwrap(), present.map(|hop| (hop, true)).into());
        }

        for (host, state) in [(3, "nud reachable"), (4, "nud permanent"), (5, "nud stale extern_learn")] {
            ip(&format!("neighbor add 10.0.0.{host} dev eth0 lladdr {NEIGHBOR_MAC} {state}"));
        }
        let absent = ["10.0.0.3", "10.0.0.4", "10.0.0.5", "10.0.0.6"].map(on_lan);
        let answers = probe(absent.into(), POLL_INTERVAL * 5, true).unwrap();
        assert_eq!(answers, [(absent[0], false), (absent[3], false)].into());
        assert!(ip("neighbor show 10.0.0.4").contains("PERMANENT"));
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn the_resolved_neighbors_of_a_link_are_listed_with_recent_ones_and_routers_first() {
        isolate();
        let _neighbors = (lan(0).await, lan(1).await);
        for entry in [
            "10.0.0.2 dev eth0 nud stale",
            "10.0.0.3 dev eth0 nud reachable",
            "fd00::4 dev eth0 nud reachable router",
            "10.0.0.5 dev eth0 nud permanent",
            "10.0.0.6 dev eth1 nud reachable",
        ] {
            ip(&format!("neighbor add {entry} lladdr {NEIGHBOR_MAC}"));
        }
        assert_eq!(known(index("eth0")).unwrap(), ["fd00::4", "10.0.0.3", "10.0.0.2"].map(parse::<IpAddr>));
    }
}
