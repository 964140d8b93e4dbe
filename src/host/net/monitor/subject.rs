//! Which netlink notifications concern each feature. Performs no I/O.

use libc::{
    RTM_DELADDR, RTM_DELLINK, RTM_DELROUTE, RTM_DELRULE, RTM_NEWLINK, RTM_NEWROUTE, RTNLGRP_IPV4_IFADDR,
    RTNLGRP_IPV4_ROUTE, RTNLGRP_IPV4_RULE, RTNLGRP_IPV6_ROUTE, RTNLGRP_IPV6_RULE, RTNLGRP_LINK,
};
use rtnetlink::packet_core::{NlasIterator, Parseable as _};
use rtnetlink::packet_route::address::AddressMessage;
use rtnetlink::packet_route::link::{InfoKind, LinkFlags, LinkMessage};
use rtnetlink::packet_route::route::{RouteHeader, RouteType};
use rtnetlink::packet_route::rule::{RuleAttribute, RuleMessage};
use rtnetlink::sys::protocols::{NETLINK_NETFILTER, NETLINK_ROUTE};

use super::filter::Match;
use crate::host::net::egress::{NAME as EGRESS, TUNNEL_ADDRESS};
use crate::host::net::interface::link_name;
use crate::host::net::links::kind_of;
use crate::host::net::mark::{PROTOCOL, address_of};

const ROUTES: [u32; 2] = [RTNLGRP_IPV4_ROUTE, RTNLGRP_IPV6_ROUTE];
const RULES: [u32; 2] = [RTNLGRP_IPV4_RULE, RTNLGRP_IPV6_RULE];

// From linux/netfilter/nfnetlink.h and nf_tables.h. The high byte of a type is the subsystem.
const NFNLGRP_NFTABLES: u32 = 7;
const NFT_DELTABLE: u16 = 0x0a02;
const NFT_DELCHAIN: u16 = 0x0a05;
const NFT_DELRULE: u16 = 0x0a08;
const NFT_DELSET: u16 = 0x0a0b;
/// The attribute with the table's name, in all these messages.
const NFTA_TABLE: u16 = 1;
/// The length of `struct nfgenmsg`, which precedes the attributes.
const NFT_HEADER_LENGTH: usize = 4;

/// The kernel state of one feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    /// The return path's policy rules and routes, and the default routes that provide its gateways.
    ReturnPath,
    /// The tunnel with its address, routes and policy rules, and the guard table.
    Egress,
    /// VLAN interfaces, including the administrator's, which vipcast has to replace.
    Vlans,
    /// The routes of this protocol number.
    Routes { protocol: u8 },
}

/// The notifications that one socket receives.
#[derive(Debug)]
pub(super) struct Subscription {
    /// The netlink family.
    pub(super) protocol: isize,
    /// The multicast groups to join.
    pub(super) groups: Vec<u32>,
    /// The notifications that the socket filter passes.
    pub(super) matches: Vec<Match>,
    /// Decides from the type and payload of a message that has passed the filter whether it needs a report.
    pub(super) is_relevant: fn(u16, &[u8]) -> bool,
}

impl Subject {
    pub(super) fn subscriptions(self) -> Vec<Subscription> {
        match self {
            Self::ReturnPath => vec![Subscription::return_path()],
            Self::Egress => vec![Subscription::egress_tunnel(), Subscription::egress_guard()],
            Self::Vlans => vec![Subscription::vlans()],
            Self::Routes { protocol } => vec![Subscription::routes(protocol)],
        }
    }
}

impl Subscription {
    fn return_path() -> Self {
        Self {
            protocol: NETLINK_ROUTE,
            groups: [ROUTES, RULES].concat(),
            matches: vec![
                Match::default_route(RTM_NEWROUTE),
                Match::default_route(RTM_DELROUTE),
                Match::any(RTM_DELRULE),
            ],
            is_relevant: concerns_return_path,
        }
    }

    fn egress_tunnel() -> Self {
        let mut matches = Vec::from([RTM_DELRULE, RTM_NEWLINK, RTM_DELLINK, RTM_DELADDR].map(Match::any));
        matches.push(Match::removed_route(PROTOCOL));
        Self {
            protocol: NETLINK_ROUTE,
            groups: [ROUTES, RULES, [RTNLGRP_LINK, RTNLGRP_IPV4_IFADDR]].concat(),
            matches,
            is_relevant: concerns_tunnel,
        }
    }

    fn egress_guard() -> Self {
        Self {
            protocol: NETLINK_NETFILTER,
            groups: vec![NFNLGRP_NFTABLES],
            matches: [NFT_DELTABLE, NFT_DELCHAIN, NFT_DELRULE, NFT_DELSET].map(Match::any).into(),
            is_relevant: concerns_guard,
        }
    }

    fn vlans() -> Self {
        Self {
            protocol: NETLINK_ROUTE,
            groups: vec![RTNLGRP_LINK],
            matches: vec![Match::any(RTM_DELLINK)],
            is_relevant: concerns_vlan,
        }
    }

    fn routes(route_protocol: u8) -> Self {
        Self {
            protocol: NETLINK_ROUTE,
            groups: ROUTES.into(),
            matches: vec![Match::removed_route(route_protocol)],
            // The socket filter passes only these routes.
            is_relevant: |_, _| true,
        }
    }
}

fn concerns_return_path(message_type: u16, payload: &[u8]) -> bool {
    message_type != RTM_DELRULE || is_own_rule(payload)
}

fn concerns_tunnel(message_type: u16, payload: &[u8]) -> bool {
    match message_type {
        RTM_DELRULE => is_own_rule(payload),
        // The local routes of VIPs have the same protocol number.
        RTM_DELROUTE => RouteHeader::parse(payload).is_ok_and(|route| route.kind == RouteType::Unicast),
        RTM_DELLINK => parse_tunnel(payload).is_some(),
        // The kernel removes the IPv4 routes of an interface that goes down, without a notification.
        RTM_NEWLINK => parse_tunnel(payload).is_some_and(|link| !link.header.flags.contains(LinkFlags::Up)),
        RTM_DELADDR => {
            AddressMessage::parse(payload).is_ok_and(|message| address_of(&message) == Some(TUNNEL_ADDRESS.into()))
        }
        _ => false,
    }
}

/// The link in `payload`, if it is the egress tunnel.
fn parse_tunnel(payload: &[u8]) -> Option<LinkMessage> {
    let link = LinkMessage::parse(payload).ok()?;
    let is_tunnel = link_name(&link)? == EGRESS;
    if is_tunnel { Some(link) } else { None }
}

fn concerns_guard(message_type: u16, payload: &[u8]) -> bool {
    if !matches!(message_type, NFT_DELTABLE | NFT_DELCHAIN | NFT_DELRULE | NFT_DELSET) {
        return false;
    }
    let mut attributes = NlasIterator::new(payload.get(NFT_HEADER_LENGTH..).unwrap_or_default()).map_while(Result::ok);
    attributes.any(|attribute| {
        let name = attribute.value().strip_suffix(&[0]);
        attribute.kind() == NFTA_TABLE && name == Some(EGRESS.as_bytes())
    })
}

fn concerns_vlan(_: u16, payload: &[u8]) -> bool {
    LinkMessage::parse(payload).is_ok_and(|link| kind_of(&link) == Some(&InfoKind::Vlan))
}

fn is_own_rule(payload: &[u8]) -> bool {
    RuleMessage::parse(payload).is_ok_and(|rule| rule.attributes.contains(&RuleAttribute::Protocol(PROTOCOL.into())))
}
