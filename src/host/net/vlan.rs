//! Creates and removes the 802.1Q interfaces that Services request.

use std::collections::BTreeMap;
use std::io;

use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_EXCL, Parseable as _};
use rtnetlink::packet_route::RouteNetlinkMessage::{DelLink, GetLink, NewLink};
use rtnetlink::packet_route::link::{InfoData, InfoKind, InfoVlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage};
use rtnetlink::sys::protocols::NETLINK_ROUTE;

use super::interface::{link_lookup, link_name};
use super::mark::PROTOCOL;
use super::netlink::Socket;
use super::step::{StepError, removed};

const REQUIRES: &str = "the module 8021q";

/// A VLAN on a local interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Vlan {
    /// The index of the interface.
    pub(crate) parent: u32,
    pub(crate) tag: u16,
}

/// Creates the `wanted` interfaces that do not exist, and removes the others that have the mark of `instance`. Returns
/// each error with the name of its interface. Blocks.
///
/// The mark is the interface group, which unlike an alias is set by the request that creates the interface.
pub(crate) fn synchronize(instance: u64, wanted: &BTreeMap<String, Vlan>) -> Vec<(String, StepError)> {
    let [low, middle, high, ..] = instance.to_le_bytes();
    let mark = LinkAttribute::Group(u32::from_be_bytes([PROTOCOL, high, middle, low]));
    let select = |payload: &[u8]| {
        let link = LinkMessage::parse(payload).ok()?;
        Some((link_name(&link)?.clone(), link.attributes.contains(&mark)))
    };
    let listed = Socket::open(NETLINK_ROUTE)
        .and_then(|mut socket| Ok((socket.dump(GetLink(LinkMessage::default()), select)?, socket)));
    let (present, mut socket) = match listed {
        Ok(listed) => listed,
        Err(error) => return vec![(String::new(), StepError::of("list interfaces", REQUIRES)(error))],
    };
    let mut errors = Vec::new();
    let mut check = |verb: &str, name: &str, result: io::Result<()>| {
        let failed = StepError::of(format!("{verb} the VLAN interface {name}"), REQUIRES);
        errors.extend(result.err().map(|error| (name.to_owned(), failed(error))));
    };
    for (name, _) in present.iter().filter(|(name, is_ours)| *is_ours && !wanted.contains_key(name)) {
        check("remove", name, removed(socket.request(DelLink(link_lookup(name)), 0, |_| ())));
    }
    for (name, vlan) in wanted.iter().filter(|(name, _)| present.iter().all(|(known, _)| known != *name)) {
        let mut link = link_lookup(name);
        link.header.flags = LinkFlags::Up;
        link.header.change_mask = LinkFlags::Up;
        let info = vec![LinkInfo::Kind(InfoKind::Vlan), LinkInfo::Data(InfoData::Vlan(vec![InfoVlan::Id(vlan.tag)]))];
        link.attributes.extend([LinkAttribute::Link(vlan.parent), mark.clone(), LinkAttribute::LinkInfo(info)]);
        check("create", name, socket.request(NewLink(link), NLM_F_CREATE | NLM_F_EXCL, |_| ()));
    }
    errors
}
