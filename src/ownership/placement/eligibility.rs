//! Decides whether a node can serve an address.

use std::net::IpAddr;

use super::demand::Demand;
use super::hints::{INTERFACE, Labels, NODE_SELECTOR};
use super::report::{Attachment, Profile};

/// How many nodes with an endpoint an explanation names.
const MAX_NAMED_NODES: usize = 3;

/// Why a node cannot serve an address, in the order of the checks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Obstacle {
    NoEndpoint,
    NotAdvertised,
    NotSelected,
    NoInterface(String),
    /// Other nodes are attached to the address's subnet.
    OtherNetwork,
    NoCarrier(String),
}

/// A node as eligibility sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate<'a> {
    pub(crate) name: &'a str,
    pub(crate) profile: &'a Profile,
    /// `None` if the Node object is unknown.
    pub(crate) labels: Option<&'a Labels>,
}

impl Candidate<'_> {
    /// The first reason why the node cannot serve `demand`. `is_on_a_lan` tells whether any node is attached to the
    /// address's subnet; if none is, a router delivers it and any node will do.
    pub(crate) fn obstacle(&self, demand: &Demand, is_on_a_lan: impl FnOnce() -> bool) -> Option<Obstacle> {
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
        let named = demand.interface.as_deref().and_then(|name| profile.link(name));
        if named.is_none()
            && let Some(name) = &demand.interface
        {
            return Some(Obstacle::NoInterface(name.to_string()));
        }
        if profile.interface.is_empty() {
            // BGP delivers the address over any network.
            return None;
        }

        let attached = || profile.links.iter().filter(|link| link.contains(address));
        let configured = named.or_else(|| profile.link(&profile.interface));

        // An unnumbered interface may be on any network. For one that the Service names, only this family counts.
        let is_unnumbered = match named {
            Some(link) => !has_family_of(link, address),
            None => configured.is_some_and(|link| link.subnets.is_empty()),
        };
        let is_attached = attached().next().is_some();
        if !is_attached && !is_unnumbered && is_on_a_lan() {
            return Some(Obstacle::OtherNetwork);
        }

        let link = match named {
            Some(link) => link,
            None => attached().max_by_key(|link| link.has_carrier).or(configured)?,
        };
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
pub(crate) fn explain(demand: &Demand, obstacle: Option<&Obstacle>) -> String {
    let address: IpAddr = demand.address;
    let nodes = if demand.endpoints.is_some() { "node with a ready endpoint" } else { "node" };

    let reason = match obstacle {
        None => "no node is available; check the vipcast pods".to_owned(),
        Some(Obstacle::NoEndpoint) => {
            let all = demand.endpoints.iter().flatten();
            let names: Vec<&str> = all.clone().take(MAX_NAMED_NODES).map(String::as_str).collect();
            let more = if all.count() > names.len() { " and others" } else { "" };
            format!(
                "externalTrafficPolicy is Local and the endpoints are on {}{more}; run vipcast there, or move the pods",
                names.join(", ")
            )
        }
        Some(Obstacle::NotAdvertised) => {
            format!("no L2Advertisement selects an available {nodes}; check its nodeSelectors and the vipcast pods")
        }
        Some(Obstacle::NotSelected) => {
            format!("no {nodes} matches {NODE_SELECTOR}; label a node, and allow vipcast to list Nodes")
        }
        Some(Obstacle::NoInterface(name)) => format!("no {nodes} has the interface {name}; correct {INTERFACE}"),
        Some(Obstacle::OtherNetwork) => {
            format!("no available {nodes} is attached to its subnet; restore such a node, or choose another address")
        }
        Some(Obstacle::NoCarrier(name)) => format!("{name} has no carrier on any eligible node; check the links"),
    };

    format!("no node can serve {address}: {reason}")
}
