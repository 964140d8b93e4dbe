//! Describes this node for placement: its health and its networks.
//!
//! The node publishes this [`Profile`] in its member Lease, from which the coordinator decides what it can serve.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::proxy::Proxy;
use super::service_links::LinkStatus;
use crate::pools::model::EXCLUDE_LABEL;
use vipcast_base::inventory::Inventory;
use vipcast_base::vip::{NodeHealth, Peering};
use vipcast_host::net::{Links, without_carrier};
use vipcast_ownership_core::placement::demand::Demand;
use vipcast_ownership_core::placement::report::{Attachment, Impairment, Profile};

/// The maximum number of interfaces in a profile.
const MAX_LINKS: usize = 64;

/// The interfaces that Services name, each with the number of its demands.
#[derive(Clone, Debug, Default)]
pub(crate) struct NamedInterfaces(BTreeMap<Arc<str>, usize>);

impl NamedInterfaces {
    /// Replaces the demands of one address. Returns whether an interface was added or removed.
    pub(super) fn replace(&mut self, old: Option<&Arc<[Demand]>>, new: Option<&Arc<[Demand]>>) -> bool {
        let mut is_changed = false;
        for name in interfaces_of(new) {
            let count = self.0.entry(name.clone()).or_default();
            is_changed |= *count == 0;
            *count += 1;
        }
        for name in interfaces_of(old) {
            let Some(count) = self.0.get_mut(name) else { continue };
            *count -= 1;
            if *count == 0 {
                self.0.remove(name);
                is_changed = true;
            }
        }
        is_changed
    }
}

fn interfaces_of(demands: Option<&Arc<[Demand]>>) -> impl Iterator<Item = &Arc<str>> {
    demands
        .into_iter()
        .flat_map(|demands| demands.iter())
        .flat_map(|demand| demand.interface.iter().chain(&demand.listed_interfaces).chain(&demand.hints.vlan_parent))
}

/// The inputs of a profile that change at run time.
pub(crate) struct ProfileInputs<'a> {
    pub(crate) health: NodeHealth,
    /// The number of established BGP sessions whose router is not silent.
    pub(crate) sessions: usize,
    pub(crate) peering: Option<Peering>,
    /// The health of kube-proxy on this node.
    pub(crate) proxy: Proxy,
    /// This node's name.
    pub(crate) node: &'a str,
    pub(crate) inventory: &'a Inventory,
    pub(crate) honors_exclude_label: bool,
    /// Whether the process is shutting down.
    pub(crate) is_leaving: bool,
    pub(crate) links: &'a Links,
    pub(crate) link_status: &'a LinkStatus,
    /// The interfaces that Services name.
    pub(crate) named: &'a NamedInterfaces,
}

impl ProfileInputs<'_> {
    /// Completes `static_profile`, which has the parts that never change. `None` until the node's health is known.
    pub(crate) fn profile(&self, static_profile: &Profile) -> Option<Profile> {
        if self.proxy == Proxy::Unknown {
            return None;
        }

        let mut impairments = match self.health {
            NodeHealth::Unknown => return None,
            NodeHealth::Healthy => BTreeSet::new(),
            NodeHealth::Starting | NodeHealth::Disconnected | NodeHealth::Unhealthy => {
                BTreeSet::from([Impairment::Disconnected])
            }
            NodeHealth::Drained => BTreeSet::from([Impairment::Drained]),
        };
        let is_labelled = self.inventory.get(self.node).is_some_and(|node| node.labels.contains_key(EXCLUDE_LABEL));
        if self.honors_exclude_label && is_labelled {
            impairments.insert(Impairment::Excluded);
        }
        if self.proxy == Proxy::Down || self.proxy.has_only_agent() {
            impairments.insert(Impairment::NoProxy);
        }
        if !is_ready(self.node, self.inventory) {
            impairments.insert(Impairment::NotReady);
        }
        if self.is_leaving {
            impairments.insert(Impairment::Leaving);
        }

        // These faults have begun, but have not lasted long enough to count as impairments.
        let mut suspected = BTreeSet::new();
        if matches!(self.proxy, Proxy::Suspect | Proxy::AgentSuspect) {
            suspected.insert(Impairment::NoProxy);
        }
        let uses_bgp = static_profile.asn.is_some();
        if self.health == NodeHealth::Healthy && uses_bgp && self.sessions == 0 {
            suspected.insert(Impairment::Disconnected);
        }

        Some(Profile {
            impairments,
            suspected,
            has_only_agent: self.proxy.has_only_agent(),
            lacks_session: !uses_bgp && self.sessions == 0,
            peering: self.peering.clone(),
            links: self.attachments(&static_profile.interface),
            link_reports: self.link_status.reports.clone(),
            ..static_profile.clone()
        })
    }

    /// The interfaces that matter for placement. Those of pods come and go, and are left out. `default` is the default
    /// interface, or empty without ARP.
    fn attachments(&self, default: &str) -> Vec<Attachment> {
        let mut attachments = Vec::new();
        let mut unnamed = Vec::new();
        for (index, link) in self.links {
            // Without ARP there is no default interface, and subnets do not matter.
            let mut subnets = BTreeSet::new();
            if !default.is_empty() {
                subnets.extend(link.subnet_addresses().map(|subnet| (subnet.network(), subnet.prefix())));
            }
            let is_named = link.names().any(|name| name == default || self.named.0.contains_key(name.as_str()));
            if !is_named && subnets.is_empty() {
                continue;
            }

            let is_dead = self.link_status.dead.contains(&link.name);
            let has_carrier = !is_dead && without_carrier(self.links, *index).is_none();
            let attachment = Attachment { names: link.names().cloned().collect(), has_carrier, subnets };
            if is_named {
                attachments.push(attachment);
            } else {
                unnamed.push(attachment);
            }
        }

        // The limit drops the interfaces that nothing names first.
        attachments.append(&mut unnamed);
        attachments.truncate(MAX_LINKS);
        attachments
    }
}

/// Whether the node's Node is ready. One that was deleted is not. An empty inventory shows nothing, because the account
/// may be unable to list Nodes.
fn is_ready(name: &str, inventory: &Inventory) -> bool {
    match inventory.get(name) {
        Some(node) => node.is_ready,
        None => inventory.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_base::inventory::{HOSTNAME_LABEL, NodeInfo};

    #[test]
    fn a_node_is_ready_if_its_node_is_or_if_no_nodes_are_known() {
        let node = |hostname: &str, is_ready| {
            let labels = [(HOSTNAME_LABEL.to_owned(), hostname.to_owned())].into();
            (format!("{hostname}.example"), NodeInfo { labels, is_ready, ..NodeInfo::default() })
        };
        let inventory = Inventory::from_iter([node("n1", true), node("n2", false)]);
        let names = ["n1.example", "n1", "n2.example", "n2", "deleted"];
        assert_eq!(names.map(|name| is_ready(name, &inventory)), [true, true, false, false, false]);
        assert!(is_ready("n1", &Inventory::default()));
    }
}
