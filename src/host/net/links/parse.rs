//! Converts netlink link and address messages to [`Link`] and [`Address`].

use ipnetwork::IpNetwork;
use rtnetlink::packet_route::address::{AddressHeaderFlags, AddressMessage};
use rtnetlink::packet_route::link::{InfoKind, LinkAttribute, LinkFlags, LinkInfo, LinkMessage, Prop};

use super::{Address, Link, Rank};
use crate::host::net::interface::link_name;
use crate::host::net::mark::{address_of, is_host, is_never_source, owner_of};
use crate::wire::arp::Mac;

/// Returns the index and the link, without addresses: those arrive in messages of their own.
pub(super) fn parse_link(message: &LinkMessage) -> Option<(u32, Link)> {
    let name = link_name(message)?;
    let has_carrier = message.header.flags.contains(LinkFlags::Up | LinkFlags::LowerUp);
    let mut link = Link { mac: mac_of(message), ..Link::new(name, has_carrier, &[]) };
    link.has_arp = !message.header.flags.intersects(LinkFlags::Loopback | LinkFlags::Noarp);
    link.is_port = message.attributes.iter().any(|attribute| matches!(attribute, LinkAttribute::Controller(_)));
    let kind = kind_of(message);
    // These link types connect pods and virtual machines.
    let is_external = !matches!(kind, Some(InfoKind::Veth | InfoKind::Tun | InfoKind::Netkit | InfoKind::Dummy));

    for attribute in &message.attributes {
        match attribute {
            LinkAttribute::PropList(properties) => link.altnames = properties.iter().filter_map(altname).collect(),
            LinkAttribute::Controller(index) if is_external => link.uplink_of = Some(*index),
            LinkAttribute::Link(index) if kind == Some(&InfoKind::Vlan) => link.vlan_of = Some(*index),
            _ => {}
        }
    }
    Some((message.header.index, link))
}

fn altname(property: &Prop) -> Option<String> {
    match property {
        Prop::AltIfName(name) => Some(name.clone()),
        _ => None,
    }
}

/// The type of a virtual link, or `None` for a physical device.
pub(in crate::host::net) fn kind_of(message: &LinkMessage) -> Option<&InfoKind> {
    let infos = message.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::LinkInfo(infos) => Some(infos),
        _ => None,
    })?;
    infos.iter().find_map(|info| match info {
        LinkInfo::Kind(kind) => Some(kind),
        _ => None,
    })
}

/// The Ethernet address of a link; others have addresses of other lengths.
pub(in crate::host::net) fn mac_of(message: &LinkMessage) -> Option<Mac> {
    message.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Address(octets) => octets.as_slice().try_into().ok().map(Mac),
        _ => None,
    })
}

pub(super) fn network(message: &AddressMessage) -> Option<IpNetwork> {
    IpNetwork::new(address_of(message)?, message.header.prefix_len).ok()
}

/// Returns `None` for vipcast's VIPs, which are known by their mark or, on kernels that do not store it, by their form.
pub(super) fn parse_address(message: &AddressMessage) -> Option<Address> {
    if owner_of(message).is_some() || (is_host(message) && is_never_source(message)) {
        return None;
    }

    let flags = message.header.flags;
    let is_tentative = flags.contains(AddressHeaderFlags::Tentative) && !flags.contains(AddressHeaderFlags::Optimistic);
    let is_deprecated = flags.contains(AddressHeaderFlags::Deprecated);
    let rank = if is_tentative || flags.contains(AddressHeaderFlags::Dadfailed) {
        Rank::Unusable
    } else if is_host(message) && flags.contains(AddressHeaderFlags::Permanent) {
        Rank::Floating
    } else if is_deprecated {
        Rank::Deprecated
    } else if flags.contains(AddressHeaderFlags::Secondary) {
        Rank::Secondary
    } else {
        Rank::Primary
    };
    let is_vip = is_host(message) && is_deprecated;
    Some(Address { network: network(message)?, rank, is_vip })
}
