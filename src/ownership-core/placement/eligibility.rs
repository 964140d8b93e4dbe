//! Decides whether a node can serve an address.

use std::net::IpAddr;

use super::demand::{Demand, History};
use super::report::{Attachment, Impairment, Profile, Report};
use vipcast_base::annotations::{INTERFACE, NODE_SELECTOR};
use vipcast_base::labels::Labels;
use vipcast_base::message::Message;

/// How many nodes with an endpoint an explanation names.
const MAX_NAMED_NODES: usize = 3;

/// Why a node cannot serve an address. The variants are in the order of the checks, so of two obstacles the greater is
/// that of the node that has passed more of them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// The traffic policy is Local, and the node has no ready endpoint.
    NoEndpoint,
    /// No L2Advertisement selects the node.
    NotAdvertised,
    /// The node's labels do not match the Service's node selector.
    NotSelected,
    /// The node lacks the parent of the VLAN that the Service names.
    NoVlanParent(String),
    /// The node lacks the interface that the Service names.
    NoInterface(String),
    /// Other nodes are attached to the address's subnet, and this one is not.
    OtherNetwork,
    /// The interface that would carry the address has no carrier.
    NoCarrier(String),
}

/// The properties of a node that decide which addresses it can serve.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a> {
    pub name: &'a str,
    pub profile: &'a Profile,
    /// `None` if the Node object is unknown.
    pub labels: Option<&'a Labels>,
}

impl Candidate<'_> {
    /// The first reason why the node cannot serve `demand`. `is_on_a_lan` tells whether any node is attached to the
    /// address's subnet; if none is, a router delivers it and any node will do.
    pub fn obstacle(&self, demand: &Demand, is_on_a_lan: impl FnOnce() -> bool) -> Option<Obstacle> {
        if !demand.allows(self.name) {
            return Some(Obstacle::NoEndpoint);
        }
        if !demand.hints.is_advertised_from(self.name) {
            return Some(Obstacle::NotAdvertised);
        }
        if !demand.hints.selector.matches(self.labels) {
            return Some(Obstacle::NotSelected);
        }

        self.link_obstacle(demand, is_on_a_lan)
    }

    /// Why none of this node's links can carry the address, if that is so.
    fn link_obstacle(&self, demand: &Demand, is_on_a_lan: impl FnOnce() -> bool) -> Option<Obstacle> {
        let profile = self.profile;
        let address = demand.address;
        let service_link = demand.interface.as_deref().and_then(|name| profile.link(name));
        if service_link.is_none()
            && let Some(name) = &demand.interface
        {
            return Some(match &demand.hints.vlan_parent {
                Some(parent) if profile.link(parent).is_none() => Obstacle::NoVlanParent(parent.to_string()),
                Some(_) | None => Obstacle::NoInterface(name.to_string()),
            });
        }
        if !profile.uses_arp() {
            // BGP delivers the address over any network.
            return None;
        }

        // If several links have the address's subnet, one with carrier is enough.
        let links_in_subnet = profile.links.iter().filter(|link| link.contains(address));
        let attached_link = links_in_subnet.max_by_key(|link| link.has_carrier);
        let listed_links = demand.listed_interfaces.iter().filter_map(|name| profile.link(name));
        let listed_link = listed_links.max_by_key(|link| (link.has_carrier, !has_family_of(link, address)));
        let named_link = service_link.or(listed_link);
        let configured_link = named_link.or_else(|| profile.link(&profile.interface));

        // With L2Advertisements, the administrator has chosen both the pool and the interfaces.
        let is_tenants_choice = service_link.is_some() && demand.hints.groups.is_none();
        // An unnumbered interface may be on any network. For one that is named, only this family counts.
        let is_unnumbered = match named_link {
            // Only a node in the subnet can probe a new address.
            Some(_) if demand.history == History::New && is_tenants_choice => false,
            Some(link) => !has_family_of(link, address),
            None => configured_link.is_some_and(|link| link.subnets.is_empty()),
        };
        if attached_link.is_none() && !is_unnumbered && is_on_a_lan() {
            return Some(Obstacle::OtherNetwork);
        }

        // The link that would carry the address. If the node reports none, nothing is known against it.
        let link = service_link.or(attached_link).or(configured_link)?;
        if link.has_carrier {
            return None;
        }
        let name = link.names.first().cloned().unwrap_or_default();
        Some(Obstacle::NoCarrier(name))
    }
}

/// Whether `link` has a subnet in the IP family of `address`.
fn has_family_of(link: &Attachment, address: IpAddr) -> bool {
    link.subnets.iter().any(|(ip, _)| ip.is_ipv6() == address.is_ipv6())
}

/// Explains why no node can serve `demand`. `obstacle` is that of the node that passed the most checks.
pub fn explain(demand: &Demand, obstacle: Option<&Obstacle>) -> Message {
    let address: IpAddr = demand.address;
    let nodes = if demand.endpoints.is_some() { "node with a ready endpoint" } else { "node" };

    let reason = match obstacle {
        None => Message::new("no node is available", "check the vipcast pods"),
        Some(Obstacle::NoEndpoint) => {
            let endpoint_nodes = demand.endpoints.iter().flatten();
            let names: Vec<&str> = endpoint_nodes.clone().take(MAX_NAMED_NODES).map(String::as_str).collect();
            let more = if endpoint_nodes.count() > names.len() { " and others" } else { "" };
            Message::new(
                format!("externalTrafficPolicy is Local and the endpoints are on {}{more}", names.join(", ")),
                "run vipcast there, or move the pods",
            )
        }
        Some(Obstacle::NotAdvertised) => Message::new(
            format!("no L2Advertisement selects an available {nodes}"),
            "check its nodeSelectors and the vipcast pods",
        ),
        Some(Obstacle::NotSelected) => {
            Message::new(format!("no {nodes} matches {NODE_SELECTOR}"), "label a node, and allow vipcast to list Nodes")
        }
        Some(Obstacle::NoVlanParent(name)) => {
            Message::new(format!("no {nodes} has {name}, the parent of its VLAN"), "correct kube-vip.io/serviceVLAN")
        }
        Some(Obstacle::NoInterface(name)) if demand.hints.vlan_parent.is_some() => Message::new(
            format!("no {nodes} could create the VLAN {name}"),
            "load the 8021q module, and see the Service's other Events",
        ),
        Some(Obstacle::NoInterface(name)) => {
            Message::new(format!("no {nodes} has the interface {name}"), format!("correct {INTERFACE}"))
        }
        Some(Obstacle::OtherNetwork) => Message::new(
            format!("no available {nodes} is attached to its subnet"),
            "restore such a node, or choose another address",
        ),
        Some(Obstacle::NoCarrier(name)) => {
            Message::new(format!("{name} has no carrier on any eligible node"), "check the links")
        }
    };

    reason.prefixed(format!("no node can serve {address}: "))
}

/// Why the member with `report`, which is the best node for an address, does not announce it.
pub fn announcement_problem(report: &Report, address: IpAddr) -> Option<Message> {
    let Report { node, profile, progress, .. } = report;
    if progress.failed.contains(&address) {
        let reason = &progress.failure;
        return Some(Message::new(
            format!("node {node} cannot announce {address}, and no other node is eligible: {reason}"),
            "run vipcast check on that node",
        ));
    }

    if !profile.uses_arp() && profile.impairments.contains(&Impairment::Disconnected) {
        return Some(Message::new(format!("no node that can serve {address} has a BGP session"), "check the peers"));
    }
    None
}
