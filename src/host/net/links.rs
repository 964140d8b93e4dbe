//! The host's network interfaces, with their carrier state and their own addresses.
//!
//! [`LinkWatch`] publishes them, so that readers need no netlink request. vipcast's VIPs are left out, so binding or
//! renewing one wakes no reader.

mod parse;
mod watch;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use super::interface::LOOPBACK_NAME;
use crate::wire::arp::Mac;

pub(super) use self::parse::{kind_of, mac_of};
pub(crate) use self::watch::LinkWatch;

/// A network interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// Its name.
    pub name: String,
    /// Whether the link is up and has carrier.
    pub has_carrier: bool,
    /// Its Ethernet address, if it has one.
    pub mac: Option<Mac>,
    altnames: Vec<String>,
    /// Ordered from oldest to newest. Copies of a link share them, because kube-proxy can add thousands.
    addresses: Arc<Vec<Address>>,
    /// The bridge or bond that this link is an external port of.
    uplink_of: Option<u32>,
    /// The parent link, if this is a VLAN.
    vlan_of: Option<u32>,
    /// Whether it is a port of any other link, such as a bridge, a bond or a VRF.
    is_port: bool,
    /// Whether it resolves addresses by broadcast, unlike a loopback, dummy or tunnel interface.
    has_arp: bool,
}

/// All links by index.
pub type Links = BTreeMap<u32, Link>;

/// Names the interface whose missing carrier disconnects this link, if any. A bridge has carrier while any pod's port
/// does, so only its external ports count.
#[must_use]
pub fn without_carrier(links: &Links, index: u32) -> Option<String> {
    let Some(link) = links.get(&index) else { return Some(format!("the link with index {index}")) };
    if !link.has_carrier {
        return Some(link.name.clone());
    }
    // A VLAN is connected through the ports of its parent.
    let parent = link.vlan_of.unwrap_or(index);
    let uplinks: Vec<&Link> = links.values().filter(|port| port.uplink_of == Some(parent)).collect();
    // A link without external ports is not a bridge or bond that depends on them.
    if uplinks.is_empty() || uplinks.iter().any(|port| port.has_carrier) {
        return None;
    }
    let names: Vec<&str> = uplinks.iter().map(|port| port.name.as_str()).collect();
    let parent = links.get(&parent).unwrap_or(link);
    Some(format!("{} of {}", names.join(" and "), parent.name))
}

/// The dummy interface on which kube-proxy binds Service addresses in IPVS mode.
const IPVS: &str = "kube-ipvs0";
/// The same for kube-router.
const KUBE_ROUTER_IPVS: &str = "kube-dummy-if";

/// An address of a link. vipcast's VIPs and other addresses that cannot be a source are not tracked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Address {
    network: IpNetwork,
    rank: Rank,
    /// Whether it looks like another program's VIP: a deprecated host address, as kube-vip binds them.
    is_vip: bool,
}

/// How suitable an address is for identifying this host, from worst to best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// Duplicate address detection is pending or has failed.
    Unusable,
    /// A /32 or /128 without a lifetime. It may be another program's VIP, which can move to another host at any time.
    Floating,
    /// Its preferred lifetime has ended.
    Deprecated,
    /// A secondary IPv4 address or a temporary IPv6 address.
    Secondary,
    Primary,
}

impl Link {
    /// Creates a link with these addresses, in order of preference.
    #[must_use]
    pub fn new(name: &str, has_carrier: bool, addresses: &[IpNetwork]) -> Self {
        let primary = |network: &IpNetwork| Address { network: *network, rank: Rank::Primary, is_vip: false };
        let addresses = Arc::new(addresses.iter().map(primary).collect());
        Self {
            name: name.to_owned(),
            has_carrier,
            mac: None,
            altnames: Vec::new(),
            addresses,
            uplink_of: None,
            vlan_of: None,
            is_port: false,
            has_arp: true,
        }
    }

    /// The primary name and all altnames.
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.name).chain(&self.altnames)
    }

    /// Whether `name` is the primary name or an altname.
    pub(crate) fn is_named(&self, name: &str) -> bool {
        self.names().any(|candidate| candidate == name)
    }

    /// Whether it exists to hold the Service addresses of IPVS.
    pub(crate) fn is_for_ipvs(&self) -> bool {
        self.name == IPVS || self.name == KUBE_ROUTER_IPVS
    }

    /// Whether ARP and NDP can be answered on it now. The traffic of a port belongs to its bridge or bond, but a member
    /// of a VRF has its own subnets.
    pub(crate) fn is_on_a_lan(&self) -> bool {
        let receives_traffic = !self.is_port || self.subnet_addresses().next().is_some();
        self.has_carrier && self.has_arp && self.mac.is_some() && receives_traffic
    }

    /// Whether it has this address.
    #[must_use]
    pub fn has(&self, address: IpAddr) -> bool {
        self.addresses.iter().any(|entry| entry.network.ip() == address)
    }

    /// This host's own addresses, without the Service addresses of IPVS and of kube-vip.
    pub fn own(&self) -> impl Iterator<Item = IpAddr> + '_ {
        let own_addresses = self.addresses.iter().filter(|address| !address.is_vip && !self.is_for_ipvs());
        own_addresses.map(|address| address.network.ip())
    }

    /// Addresses that may be another program's VIPs: permanent host addresses next to a regular address. Router
    /// loopback addresses look the same, but are alone on their link or on `lo`.
    pub fn floating(&self) -> impl Iterator<Item = IpAddr> + '_ {
        let host_addresses = self.addresses.iter().filter(|address| address.rank == Rank::Floating);
        let ips = host_addresses.map(|address| address.network.ip());
        ips.filter(|ip| self.name != LOOPBACK_NAME && self.has_regular_address_like(*ip))
    }

    /// Whether the link has a regular address of the same family. Every link has an IPv6 link-local one.
    fn has_regular_address_like(&self, ip: IpAddr) -> bool {
        let is_link_local = |ip: IpAddr| matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local());
        let regular_addresses = self.addresses.iter().filter(|address| address.rank > Rank::Floating);
        regular_addresses
            .map(|address| address.network.ip())
            .any(|other| !is_link_local(other) && other.is_ipv4() == ip.is_ipv4())
    }

    /// The usable addresses, in order of preference.
    #[must_use]
    pub fn addresses(&self) -> Vec<IpNetwork> {
        let mut entries: Vec<&Address> = self.addresses.iter().filter(|entry| entry.rank != Rank::Unusable).collect();
        entries.sort_by_key(|entry| Reverse(entry.rank));
        entries.into_iter().map(|entry| entry.network).collect()
    }

    /// The usable, routable addresses that are not host prefixes, in order of preference.
    pub(crate) fn subnet_addresses(&self) -> impl Iterator<Item = IpNetwork> {
        self.addresses().into_iter().filter(|network| {
            let is_host_prefix = *network == IpNetwork::from(network.ip());
            !is_host_prefix && is_routable(&network.ip())
        })
    }
}

/// Whether an address is neither a loopback nor a link-local address.
pub(crate) const fn is_routable(ip: &IpAddr) -> bool {
    match ip {
        IpAddr::V4(v4) => !v4.is_loopback() && !v4.is_link_local(),
        IpAddr::V6(v6) => !v6.is_loopback() && !v6.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests;
