//! Looks up interfaces by name or index, and builds the netlink requests that refer to one by name.

use std::os::unix::net::UnixDatagram;

use rtnetlink::packet_core::{DefaultNla, Emitable as _, NLA_F_NESTED};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::link::{LinkAttribute, LinkMessage};
use rtnetlink::sys::protocols::NETLINK_ROUTE;
use rustix::net::netdevice::{index_to_name, name_to_index};

use super::{Error, dump, netlink};

/// The name of the loopback interface.
pub const LOOPBACK_NAME: &str = "lo";
/// Its index in every network namespace.
pub const LOOPBACK: u32 = 1;

/// The index and primary name of an interface.
pub(super) struct Interface {
    pub(super) index: u32,
    pub(super) name: String,
}

pub(super) async fn list_interfaces() -> Result<Vec<Interface>, Error> {
    dump::links(|link| Some(Interface { index: link.header.index, name: link_name(link)?.clone() })).await
}

pub(super) fn name_of(interfaces: &[Interface], index: u32) -> Option<&str> {
    let interface = interfaces.iter().find(|interface| interface.index == index)?;
    Some(&interface.name)
}

pub(super) fn names(interfaces: Vec<Interface>) -> Vec<String> {
    interfaces.into_iter().map(|interface| interface.name).collect()
}

/// Resolves an interface altname to the primary name, which socket options, `/proc` and `/sys` need. Any other name is
/// returned unchanged, so that a missing interface is reported by the operation that uses it.
pub fn primary_name(name: &str) -> String {
    resolve_name(name).unwrap_or_else(|| name.to_owned())
}

fn resolve_name(name: &str) -> Option<String> {
    if name.len() < libc::IFNAMSIZ {
        // Unlike netlink, these ioctls do not wait for the kernel's RTNL lock.
        let socket = UnixDatagram::unbound().ok()?;
        let index = name_to_index(&socket, name).ok()?;
        return index_to_name(&socket, index).ok();
    }

    let request = RouteNetlinkMessage::GetLink(link_lookup(name));
    let mut socket = netlink::Socket::open(NETLINK_ROUTE).ok()?;
    let link = socket.get::<LinkMessage>(request).ok()?;
    link_name(&link?).cloned()
}

/// A request for a link by name or altname. IFLA_IFNAME matches both, but only up to 15 bytes.
pub(super) fn link_lookup(name: &str) -> LinkMessage {
    let mut request = LinkMessage::default();
    request.attributes.push(if name.len() < libc::IFNAMSIZ {
        LinkAttribute::IfName(name.to_owned())
    } else {
        LinkAttribute::Other(DefaultNla::new(libc::IFLA_ALT_IFNAME, name.bytes().chain([0]).collect()))
    });
    request
}

/// Sets an `IPV4_DEVCONF_*` option. It uses netlink, because /proc/sys is read-only in an unprivileged container.
pub(super) fn set_ipv4_option(interface: &str, option: u16, value: u32) -> LinkMessage {
    // From linux/socket.h and linux/if_link.h.
    const AF_INET: u16 = 2;
    const IFLA_INET_CONF: u16 = 1;

    let setting = DefaultNla::new(option, value.to_ne_bytes().to_vec());
    let configuration = nest(IFLA_INET_CONF, &setting);
    let family = nest(AF_INET, &configuration);

    let mut link = link_lookup(interface);
    link.attributes.push(LinkAttribute::Other(nest(libc::IFLA_AF_SPEC, &family)));
    link
}

fn nest(kind: u16, inner: &DefaultNla) -> DefaultNla {
    let mut bytes = vec![0; inner.buffer_len()];
    inner.emit(&mut bytes);
    DefaultNla::new(kind | NLA_F_NESTED, bytes)
}

pub(super) fn link_name(link: &LinkMessage) -> Option<&String> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::IfName(name) => Some(name),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::{ip, isolate};

    #[test]
    #[ignore = "needs root"]
    fn a_short_or_a_long_altname_resolves_to_the_name_of_its_link() {
        isolate();
        ip("link property add dev lo altname local altname longer-than-a-link-name");
        let names = ["local", "longer-than-a-link-name", "lo", "missing0"];
        assert_eq!(names.map(primary_name), ["lo", "lo", "lo", "missing0"]);
    }
}
