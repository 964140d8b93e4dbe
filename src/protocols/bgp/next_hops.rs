//! Selects the next hops of a session from local addresses or the configuration. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use ipnetwork::IpNetwork;

use super::PeerSettings;
use super::fsm::Negotiated;
use vipcast_wire::bgp::NextHop;

/// This host's addresses and prefix lengths by interface, with the preferred address first.
pub type HostAddresses = BTreeMap<String, Vec<IpNetwork>>;

/// The local addresses on a session's link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OwnAddresses {
    /// The local address of the session.
    pub(crate) session: IpAddr,
    /// An address of the other family on the same interface, if any.
    pub(crate) beside: Option<IpAddr>,
    /// The local link-local address, if the session uses IPv6 and the peer is on-link.
    pub(crate) link_local: Option<Ipv6Addr>,
}

impl OwnAddresses {
    /// Collects addresses from the session's interface only, because the peer may be unable to reach others, such as a
    /// container bridge. `interface` is the bound interface, if any; `is_eligible` selects eligible next hops.
    pub(crate) fn collect(
        local: IpAddr,
        peer: IpAddr,
        interface: Option<&str>,
        host: &HostAddresses,
        is_eligible: impl Fn(IpAddr) -> bool,
    ) -> Self {
        let link_networks = networks_on_link(local, interface, host);
        let mut addresses = link_networks.iter().map(IpNetwork::ip);
        let other_family_address = addresses.find(|&other| {
            let is_other_family = other.is_ipv4() != local.is_ipv4();
            is_other_family && !is_link_local(other) && is_eligible(other)
        });
        let link_local = link_local_next_hop(local, peer, &link_networks);
        Self { session: local, beside: other_family_address, link_local }
    }

    /// The session's address, followed by that of the other family.
    fn candidates(&self) -> impl Iterator<Item = IpAddr> {
        [Some(self.session), self.beside].into_iter().flatten()
    }

    pub(super) fn next_hop_v4(&self) -> Option<NextHop> {
        self.candidates().find_map(|address| match address {
            IpAddr::V4(v4) => Some(NextHop::V4(v4)),
            IpAddr::V6(_) => None,
        })
    }

    /// The IPv6 next hop (RFC 2545 §3): the global address, followed by the link-local one if the peer is on-link. A
    /// link-local session uses only its own address, because the peer might prefer an unreachable global one.
    fn next_hop_v6(&self) -> Option<NextHop> {
        let global = self.candidates().find_map(global_v6);
        match (global, self.link_local) {
            (Some(global), link_local) => Some(NextHop::V6 { global, link_local }),
            // The first field is mandatory, so it carries the link-local address.
            (None, Some(link_local)) => Some(NextHop::V6 { global: link_local, link_local: None }),
            (None, None) => None,
        }
    }
}

/// All addresses of the interfaces that have `local`. `interface` is the one that the session is bound to, if any.
fn networks_on_link(local: IpAddr, interface: Option<&str>, host: &HostAddresses) -> Vec<IpNetwork> {
    let mut link_networks = Vec::new();
    for (name, networks) in host {
        // Several interfaces may have one link-local address: VLANs share that of their device.
        let may_be_link = !is_link_local(local) || interface.is_none_or(|bound| bound == name.as_str());
        // All of 127.0.0.0/8 is local, although the interface lists only 127.0.0.1.
        let mut addresses = networks.iter().map(IpNetwork::ip);
        let has_local = addresses.any(|ip| ip == local || (local.is_loopback() && ip.is_loopback()));
        if may_be_link && has_local {
            link_networks.extend_from_slice(networks);
        }
    }
    link_networks
}

/// The link-local address on the link of `local`, if the session uses IPv6 and `peer` is on-link.
fn link_local_next_hop(local: IpAddr, peer: IpAddr, link_networks: &[IpNetwork]) -> Option<Ipv6Addr> {
    let IpAddr::V6(v6) = local else { return None };
    if v6.is_unicast_link_local() {
        return Some(v6);
    }
    let is_on_link = link_networks.iter().any(|network| network.ip() == local && network.contains(peer));
    if !is_on_link {
        return None;
    }
    link_networks.iter().find_map(|network| match network.ip() {
        IpAddr::V6(v6) if v6.is_unicast_link_local() => Some(v6),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    })
}

pub(super) const fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    }
}

/// The next hops of a session's routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NextHops {
    /// The next hop of IPv4 routes.
    pub(crate) v4: Option<NextHop>,
    /// The next hop of IPv6 routes.
    pub(crate) v6: Option<NextHop>,
}

impl NextHops {
    /// Selects the next hops. Configured ones take precedence over local addresses. IPv4 routes use an IPv6 next hop if
    /// that was negotiated (RFC 8950), the session runs over IPv6, and no IPv4 next hop is configured.
    pub(crate) fn select(own: &OwnAddresses, settings: &PeerSettings, negotiated: &Negotiated) -> Self {
        let v6 = match settings.next_hop_v6 {
            Some(global) => Some(NextHop::V6 { global, link_local: None }),
            None => own.next_hop_v6(),
        };

        let may_use_v6 = negotiated.extended_next_hop && own.session.is_ipv6();
        let v4 = match settings.next_hop_v4 {
            Some(address) => Some(NextHop::V4(address)),
            None if may_use_v6 && v6.is_some() => v6,
            None => own.next_hop_v4(),
        };
        Self { v4, v6 }
    }
}

/// Returns the address if it is IPv6 and valid beyond the link.
fn global_v6(address: IpAddr) -> Option<Ipv6Addr> {
    match address {
        IpAddr::V6(v6) if !v6.is_unicast_link_local() => Some(v6),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    }
}

#[cfg(test)]
mod tests;
