//! Creates and removes the 802.1Q interfaces that Services request.

use std::collections::BTreeMap;
use std::io;

use rtnetlink::packet_core::Parseable as _;
use rtnetlink::packet_route::RouteNetlinkMessage::{DelLink, GetLink, NewLink};
use rtnetlink::packet_route::link::{InfoData, InfoKind, InfoVlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage};
use rtnetlink::sys::protocols::NETLINK_ROUTE;

use super::interface::{link_lookup, link_name};
use super::mark::PROTOCOL;
use super::netlink::Socket;
use super::step::{StepError, ignore_missing};

/// What the kernel needs for VLANs, as shown in errors.
const REQUIRES: &str = "the module 8021q";

/// A VLAN on a local interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vlan {
    /// The index of the interface.
    pub parent: u32,
    pub tag: u16,
}

/// Creates the `desired` interfaces that do not exist, and removes the others that have the mark of `instance`. Returns
/// each error with the name of its interface, which is empty if the interfaces could not be listed. Blocks.
///
/// The mark is the interface group, which unlike an alias is set by the request that creates the interface.
pub fn synchronize(instance: u64, desired: &BTreeMap<String, Vlan>) -> Vec<(String, StepError)> {
    let mark = mark_of(instance);
    let (mut socket, existing) = match list_links(&mark) {
        Ok(listed) => listed,
        Err(error) => return vec![(String::new(), StepError::of("list interfaces", REQUIRES)(error))],
    };

    let mut errors = Vec::new();
    for link in &existing {
        if !link.is_ours || desired.contains_key(&link.name) {
            continue;
        }
        if let Err(error) = ignore_missing(socket.execute(DelLink(link_lookup(&link.name)))) {
            errors.push(vlan_error("remove", &link.name, error));
        }
    }
    for (name, vlan) in desired {
        if existing.iter().any(|link| link.name == *name) {
            continue;
        }
        if let Err(error) = create(&mut socket, name, vlan, &mark) {
            errors.push(vlan_error("create", name, error));
        }
    }
    errors
}

/// The interface group of this instance: vipcast's protocol number, followed by the low 24 bits of `instance`.
fn mark_of(instance: u64) -> LinkAttribute {
    let [low, middle, high, ..] = instance.to_le_bytes();
    LinkAttribute::Group(u32::from_be_bytes([PROTOCOL, high, middle, low]))
}

/// An interface of any kind that the kernel has listed.
struct ExistingLink {
    name: String,
    /// Whether it has the mark of this instance.
    is_ours: bool,
}

/// Also returns the socket, for the changes that follow.
fn list_links(mark: &LinkAttribute) -> io::Result<(Socket, Vec<ExistingLink>)> {
    let mut socket = Socket::open(NETLINK_ROUTE)?;
    let links = socket.dump(GetLink(LinkMessage::default()), |payload| {
        let link = LinkMessage::parse(payload).ok()?;
        let name = link_name(&link)?.clone();
        Some(ExistingLink { name, is_ours: link.attributes.contains(mark) })
    })?;
    Ok((socket, links))
}

fn create(socket: &mut Socket, name: &str, vlan: &Vlan, mark: &LinkAttribute) -> io::Result<()> {
    let mut link = link_lookup(name);
    link.header.flags = LinkFlags::Up;
    link.header.change_mask = LinkFlags::Up;
    let info = vec![LinkInfo::Kind(InfoKind::Vlan), LinkInfo::Data(InfoData::Vlan(vec![InfoVlan::Id(vlan.tag)]))];
    link.attributes.extend([LinkAttribute::Link(vlan.parent), mark.clone(), LinkAttribute::LinkInfo(info)]);
    socket.create(NewLink(link))
}

fn vlan_error(verb: &str, name: &str, error: io::Error) -> (String, StepError) {
    let step = format!("{verb} the VLAN interface {name}");
    (name.to_owned(), StepError::of(step, REQUIRES)(error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::{ip, isolate};

    /// Bridges stand in for the VLANs, because a kernel may lack the module.
    #[test]
    #[ignore = "needs root"]
    fn only_the_unrequested_interfaces_of_this_instance_are_removed() {
        isolate();
        let group = |instance| match mark_of(instance) {
            LinkAttribute::Group(group) => group,
            other => panic!("{other:?}"),
        };
        let links = [("requested", group(1)), ("obsolete", group(1)), ("neighbor", group(2)), ("manual", 0)];
        for (name, group) in links {
            let mut link = link_lookup(name);
            let kind = LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Bridge)]);
            link.attributes.extend([LinkAttribute::Group(group), kind]);
            Socket::open(NETLINK_ROUTE).unwrap().create(NewLink(link)).unwrap();
        }

        let errors = synchronize(1, &[("requested".to_owned(), Vlan { parent: 1, tag: 10 })].into());
        assert!(errors.is_empty(), "{errors:?}");
        assert_eq!(links.map(|(name, _)| ip("link").contains(name)), [true, false, true, true]);
    }
}
