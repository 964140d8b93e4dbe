//! The data path in ARP mode: the node's own address on the interface of the VIPs.
//!
//! The default gateway is the *witness*, whose answers to ARP or NDP show that the link works. The address family never
//! changes, so that losing the address counts as a failure.

use std::net::IpAddr;

use super::DataPath;
use crate::host::net::{BEYOND_THE_GATEWAY, Links};
use crate::ownership::liveness::evidence::Unreachable;
use crate::ownership::liveness::rack::Rack;

/// The path over the interface `name`. `prefers_v6` selects the family, unless the `previous` path had one.
pub(super) fn lan_path(links: &Links, name: &str, prefers_v6: bool, previous: Option<&DataPath>) -> DataPath {
    let link = links.iter().find(|(_, link)| link.is_named(name));
    let networks = link.into_iter().flat_map(|(_, link)| link.subnet_addresses());
    let own_addresses: Vec<IpAddr> = networks.map(|network| network.ip()).collect();

    // The witnesses remember the family while the node has no address.
    let was_v6 = previous.and_then(|path| path.witnesses.first()).map(IpAddr::is_ipv6);
    let previous_address = previous.and_then(|path| path.anchors.first().copied());
    let address = match (previous_address, was_v6) {
        // Other nodes know this address.
        (Some(previous_address), _) if own_addresses.contains(&previous_address) => Some(previous_address),
        (_, Some(was_v6)) => first_of_family(&own_addresses, was_v6),
        // The node has never had an address, so either family will do.
        (_, None) => first_of_family(&own_addresses, prefers_v6).or(own_addresses.first().copied()),
    };

    let is_v6 = address.map(|ip| ip.is_ipv6()).or(was_v6);
    // The witness is the default gateway of that family.
    let witnesses = BEYOND_THE_GATEWAY.into_iter().filter(|ip| Some(ip.is_ipv6()) == is_v6).collect();
    let addresses = match address {
        Some(address) => Ok(vec![address]),
        None => Err(Unreachable::NoLanAddress { interface: name.to_owned() }),
    };
    DataPath {
        anchors: address.into_iter().collect(),
        // All nodes are on one LAN, so no racks are told apart.
        rack: Rack::default(),
        addresses,
        link: link.map(|(index, _)| *index),
        witnesses,
    }
}

fn first_of_family(addresses: &[IpAddr], is_v6: bool) -> Option<IpAddr> {
    addresses.iter().copied().find(|ip| ip.is_ipv6() == is_v6)
}

#[cfg(test)]
mod tests {
    use ipnetwork::IpNetwork;

    use super::*;
    use crate::host::net::Link;

    const INTERFACE: &str = "eth0";
    const INTERFACE_INDEX: u32 = 2;
    const V6_NETWORK: &str = "2001:db8::1/64";

    /// The path of a node with an IPv4 VIP, whose interface has these addresses.
    fn path_with(networks: &[&str], previous: Option<&DataPath>) -> DataPath {
        let networks: Vec<IpNetwork> = networks.iter().map(|text| text.parse().unwrap()).collect();
        let has_carrier = true;
        let links = [(INTERFACE_INDEX, Link::new(INTERFACE, has_carrier, &networks))].into();
        let prefers_v6 = false;
        lan_path(&links, INTERFACE, prefers_v6, previous)
    }

    fn only(address: &str) -> Vec<IpAddr> {
        vec![address.parse().unwrap()]
    }

    #[test]
    fn the_other_family_does_not_replace_a_lost_address() {
        // Neither a link-local address nor a host prefix, as a VIP has, is chosen.
        let initial_path = path_with(&["fe80::1/64", V6_NETWORK, "10.0.0.9/32", "10.0.0.1/24"], None);
        assert_eq!(initial_path.addresses, Ok(only("10.0.0.1")));

        let lost_path = path_with(&[V6_NETWORK], Some(&initial_path));
        assert!(lost_path.addresses.is_err());
        assert!(path_with(&[V6_NETWORK], Some(&lost_path)).addresses.is_err());
        assert_eq!(path_with(&["10.0.0.2/24"], Some(&lost_path)).addresses, Ok(only("10.0.0.2")));
    }

    #[test]
    fn a_node_that_never_had_an_address_takes_either_family() {
        let empty_path = path_with(&[], None);
        assert_eq!(path_with(&[V6_NETWORK], Some(&empty_path)).addresses, Ok(only("2001:db8::1")));
    }
}
