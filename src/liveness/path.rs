//! Finds this node's address and its witnesses on the path that clients use, and starts the detector there.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use tokio::sync::watch;

use super::client::Liveness;
use super::thread::{self, Channels, Settings};
use crate::bgp::{PeerKey, PeerStatus};
use crate::config::{Config, Features};
use crate::net::{BEYOND_THE_GATEWAY, Link, Links, is_routable};
use crate::publish;
use crate::tasks::Tasks;

/// The maximum number of routers that serve as witnesses.
const MAX_ROUTERS: usize = 2;

type Statuses = BTreeMap<PeerKey, PeerStatus>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DataPath {
    /// This node's address, or why it has none.
    pub(super) address: Result<IpAddr, String>,
    /// The only interface that counts, in ARP mode.
    pub(super) link: Option<u32>,
    /// Destinations whose next hop is a gateway or a router.
    pub(super) witnesses: BTreeSet<IpAddr>,
}

/// Starts the failure detector, unless it is off or nothing is elected. `interface` carries the VIPs. `fenced` is set
/// while a lease is fenced.
pub(crate) fn start(
    tasks: &mut Tasks,
    (config, features): (&Config, &Features),
    interface: &str,
    (mut links, mut peers): (watch::Receiver<Links>, watch::Receiver<Statuses>),
    fenced: watch::Sender<bool>,
) -> Liveness {
    let is_elected = config.election.is_some() || config.services.as_ref().is_some_and(|it| it.lease.is_some());
    let interval = match features.heartbeat_interval {
        None => Err("heartbeats are off (--heartbeatInterval 0)"),
        Some(_) if !is_elected => Err("there is no election"),
        Some(_) if config.arp.is_none() && !config.bgp.is_on => Err("heartbeats require --arp or --bgp"),
        Some(interval) => Ok(interval),
    };
    let (liveness, interests, evidence) = Liveness::new(interval.err().unwrap_or("starting"), fenced);
    let Ok(interval) = interval else { return liveness };
    let lan = config.arp.as_ref().map(|_| interface.to_owned());
    let prefers_v6 = config.vips.first().is_some_and(|vip| vip.address().is_ipv6());
    let find = move |links: &Links, peers: &Statuses, before: Option<&DataPath>| match &lan {
        Some(name) => on_lan(links, name, prefers_v6, before),
        None => by_sessions(links, peers, before),
    };
    let path = watch::Sender::new(find(&links.borrow(), &peers.borrow(), None));
    let settings = Settings { node: config.node_name.to_lowercase(), port: features.heartbeat_port, interval };
    tasks.spawn("heartbeats", thread::run(settings, Channels { path: path.subscribe(), interests, evidence }));
    tokio::spawn(async move {
        loop {
            tokio::select! {
                Ok(()) = links.changed() => {}
                Ok(()) = peers.changed() => {}
                else => return,
            }
            let found = find(&links.borrow(), &peers.borrow(), Some(&path.borrow()));
            publish::set(&path, found);
        }
    });
    liveness
}

/// In ARP mode, the node's address on the VIPs' interface. The family never changes, so that losing the address counts
/// as a failure.
fn on_lan(links: &Links, name: &str, prefers_v6: bool, before: Option<&DataPath>) -> DataPath {
    let link = links.iter().find(|(_, link)| link.is_named(name));
    let own: Vec<IpAddr> = link.into_iter().flat_map(|(_, link)| link.subnet_addresses()).map(|net| net.ip()).collect();
    let family = before.and_then(|path| path.witnesses.first()).map(IpAddr::is_ipv6);
    let kept = before.and_then(|path| path.address.clone().ok()).filter(|ip| own.contains(ip));
    let of_family = |is_v6| own.iter().copied().find(|ip| ip.is_ipv6() == is_v6);
    let address =
        kept.or_else(|| of_family(family.unwrap_or(prefers_v6))).or(own.first().copied().filter(|_| family.is_none()));
    let family = address.map(|ip| ip.is_ipv6()).or(family);
    DataPath {
        address: address
            .ok_or_else(|| format!("{name} has no address for heartbeats; give the node one in the VIPs' subnet")),
        link: link.map(|(index, _)| *index),
        witnesses: BEYOND_THE_GATEWAY.into_iter().filter(|ip| Some(ip.is_ipv6()) == family).collect(),
    }
}

/// With BGP, the local address of a session, in IPv4 if any peer has that family so that all nodes choose alike. It
/// stays in use if the session goes down. Unnumbered sessions use an address on `lo`.
fn by_sessions(links: &Links, peers: &Statuses, before: Option<&DataPath>) -> DataPath {
    let is_own = |ip: &IpAddr| links.values().any(|link| link.has(*ip));
    let sessions = || peers.iter().filter(|(_, peer)| peer.established());
    let locals = || sessions().filter_map(|(_, peer)| Some(peer.local?.ip().to_canonical())).filter(is_own);
    let loopback = || links.values().filter(|link| link.name == "lo").flat_map(Link::own).find(is_routable);
    let kept = before.and_then(|path| path.address.clone().ok()).filter(is_own);
    let has_v4_peer = peers.keys().any(|key| key.host.address().is_some_and(|ip| ip.is_ipv4()));
    let used = || locals().filter(|ip| ip.is_ipv4() || !has_v4_peer).find(is_routable);
    let address = kept.or_else(used).or_else(|| locals().find(|ip| !is_routable(ip)).and_then(|_| loopback()));
    let routers: BTreeSet<IpAddr> = sessions().filter_map(|(key, _)| key.host.address()).take(MAX_ROUTERS).collect();
    DataPath {
        address: address.ok_or_else(|| "no BGP session has a routable local address for heartbeats".to_owned()),
        link: None,
        witnesses: before.filter(|_| routers.is_empty()).map_or(routers, |path| path.witnesses.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_other_family_does_not_replace_a_lost_address() {
        let with = |all: &[&str], before: Option<&DataPath>| {
            let networks: Vec<ipnetwork::IpNetwork> = all.iter().map(|text| text.parse().unwrap()).collect();
            on_lan(&[(2, Link::new("eth0", true, &networks))].into(), "eth0", false, before)
        };
        let first = with(&["fe80::1/64", "2001:db8::1/64", "10.0.0.9/32", "10.0.0.1/24"], None);
        assert_eq!(first.address, Ok([10, 0, 0, 1].into()));
        let lost = with(&["2001:db8::1/64"], Some(&first));
        assert!(lost.address.is_err() && with(&["2001:db8::1/64"], Some(&lost)).address.is_err());
        assert_eq!(with(&["10.0.0.2/24"], Some(&lost)).address, Ok([10, 0, 0, 2].into()));
        assert_eq!(with(&["2001:db8::1/64"], Some(&with(&[], None))).address, Ok("2001:db8::1".parse().unwrap()));
    }
}
